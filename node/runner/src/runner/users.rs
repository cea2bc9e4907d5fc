//! Looks up task users in `/etc/passwd` and `/etc/group`. Directory services are not supported, because they need the C
//! library's resolver, which may block for seconds.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

use crate::error::UserError;
use crate::project::PROJECT_USERS;

/// The files of users and of groups.
const DATABASE: [&str; 2] = ["/etc/passwd", "/etc/group"];

/// A user that a task may run as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct User {
    /// The login name.
    pub(super) name: String,
    /// The user ID.
    pub(super) uid: u32,
    /// The primary group ID.
    pub(super) gid: u32,
    /// The IDs of all the user's groups.
    pub(super) groups: Vec<u32>,
    /// The home directory.
    pub(super) home: String,
}

impl User {
    /// Makes this user the owner of a file or directory.
    pub(super) fn own(&self, path: &Path) -> io::Result<()> {
        chown(path, Some(self.uid), Some(self.gid))
    }

    /// Whether the user has supplementary groups.
    pub(super) fn has_groups(&self) -> bool {
        self.groups.iter().any(|gid| *gid != self.gid)
    }
}

/// The user that was found last. It is valid until one of the files changes.
#[derive(Debug, Default)]
pub(super) struct UserCache(Option<(String, [Option<FileVersion>; 2], User)>);

/// A file's inode, size and time of last change.
type FileVersion = (u64, u64, i64, i64);

impl UserCache {
    /// Finds a user by name or ID.
    pub(super) fn find(&mut self, wanted: &str) -> Result<User, UserError> {
        self.find_with(wanted, DATABASE.map(Path::new))
    }

    fn find_with(&mut self, wanted: &str, files: [&Path; 2]) -> Result<User, UserError> {
        if let Some(uid) = wanted
            .parse()
            .ok()
            .filter(|uid| PROJECT_USERS.contains(uid))
        {
            return Ok(User {
                name: uid.to_string(),
                uid,
                gid: uid,
                groups: Vec::new(),
                home: "/tmp".to_owned(),
            });
        }
        let versions = files.map(|file| {
            let meta = fs::metadata(file).ok()?;
            Some((meta.ino(), meta.len(), meta.ctime(), meta.ctime_nsec()))
        });
        if let Some((name, cached, user)) = &self.0
            && (name.as_str(), *cached) == (wanted, versions)
        {
            return Ok(user.clone());
        }
        let passwd = fs::read_to_string(files[0]).map_err(UserError::Read)?;
        let groups = fs::read_to_string(files[1]).unwrap_or_default();
        let user = find_in(wanted, &passwd, &groups);
        let user = user.ok_or_else(|| UserError::NotFound(wanted.to_owned()))?;
        self.0 = Some((wanted.to_owned(), versions, user.clone()));
        Ok(user)
    }
}

/// Finds a user by name or ID.
pub(super) fn find(wanted: &str) -> Result<User, UserError> {
    UserCache::default().find(wanted)
}

/// The user ID and primary group ID of a local user, or of an isolated project.
pub fn user_ids(wanted: &str) -> Result<(u32, u32), UserError> {
    find(wanted).map(|user| (user.uid, user.gid))
}

/// The ID of a local group, if it exists.
pub fn group_number(name: &str) -> Option<u32> {
    let groups = fs::read_to_string(DATABASE[1]).ok()?;
    groups.lines().find_map(|line| {
        let mut fields = line.split(':');
        (fields.next()? == name).then(|| fields.nth(1)?.parse().ok())?
    })
}

/// The group IDs of a user, if the user exists.
pub(crate) fn groups_of(uid: u32) -> Option<Vec<u32>> {
    find(&uid.to_string()).ok().map(|user| user.groups)
}

fn find_in(wanted: &str, passwd: &str, group: &str) -> Option<User> {
    let mut user = passwd.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        let [name, _, uid, gid, _, home, ..] = fields[..] else {
            return None;
        };
        (name == wanted || uid == wanted).then_some(User {
            name: name.to_owned(),
            uid: uid.parse().ok()?,
            gid: gid.parse().ok()?,
            groups: Vec::new(),
            home: home.to_owned(),
        })
    })?;
    for line in group.lines() {
        let fields: Vec<&str> = line.split(':').collect();
        let [_, _, gid, members] = fields[..] else {
            continue;
        };
        if let Ok(gid) = gid.parse::<u32>()
            && members.split(',').any(|member| member == user.name)
        {
            user.groups.push(gid);
        }
    }
    if !user.groups.contains(&user.gid) {
        user.groups.push(user.gid);
    }
    Some(user)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_by_name_and_number_with_groups() {
        let passwd = "root:x:0:0::/root:/bin/sh\nbroken\nann:x:1001:100::/home/ann:/bin/sh\n";
        let group = "users:x:100:\nvideo:x:44:bob,ann\nbad line\n";
        let ann = find_in("ann", passwd, group).unwrap();
        assert_eq!(
            (ann.uid, ann.gid, ann.groups.as_slice()),
            (1001, 100, &[44, 100][..])
        );
        assert_eq!(find_in("1001", passwd, group), Some(ann));
        assert_eq!(find_in("", passwd, group), None);
        assert_eq!(find_in("carl", passwd, group), None);
    }

    #[test]
    fn a_cached_user_follows_changes_of_the_files() {
        let dir = tempfile::tempdir().unwrap();
        let (passwd, group) = (dir.path().join("passwd"), dir.path().join("group"));
        let mut cache = UserCache::default();
        let mut groups = |name| Some(cache.find_with(name, [&passwd, &group]).ok()?.groups);
        fs::write(&passwd, "ann:x:1001:100::/home/ann:/bin/sh\n").unwrap();
        assert_eq!(groups("ann"), Some(vec![100]));
        assert_eq!(groups("bob"), None);
        fs::write(&group, "video:x:44:ann\n").unwrap();
        assert_eq!(groups("ann"), Some(vec![44, 100]));
        fs::write(&passwd, "").unwrap();
        assert_eq!(groups("ann"), None);
    }
}

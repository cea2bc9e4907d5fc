//! The users that tasks run as, and the host files that virtual machines may use. Permission to submit a job must not
//! grant root access or access to the node's private files.

use std::path::{Path, PathBuf};

use starling_exec::{Launch, PROJECT_USERS, UserError, user_ids};
use starling_sorted::SortedSet;
use starling_transfer::ImageDirs;
use starling_volumes::dirs::VolumeDirs;
use starling_wire::JobSpec;

/// The user that tasks run as.
pub const TASK_USER: &str = "starling-task";
/// The fallback if [`TASK_USER`] does not exist.
const NOBODY: &str = "nobody";

/// The flags of `starling up` that restrict tasks.
pub struct TaskSettings<'a> {
    pub task_user: Option<&'a str>,
    pub allow_user: &'a [String],
    pub vm_images: &'a [PathBuf],
}

/// A flag of [`TaskSettings`] that is invalid on this machine.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("--task-user: {0}")]
    TaskUser(#[source] UserError),
    #[error("--allow-user: {0}")]
    AllowUser(#[source] UserError),
}

/// A node's restrictions on tasks.
#[derive(Clone, Debug, Default)]
pub struct TaskRules {
    /// The user for process tasks whose job names none. `None` means the daemon's user.
    user: Option<String>,
    /// The user IDs that jobs may request. `None` allows all.
    allowed: Option<SortedSet<u32>>,
    /// Whether tasks run with different permissions from the daemon.
    is_isolated: bool,
    /// The directories of virtual machine disks and kernels.
    images: ImageDirs,
    /// The directories of process volumes.
    volumes: VolumeDirs,
    /// The directories that the processes of isolated projects do not see.
    hidden: Vec<PathBuf>,
}

impl TaskRules {
    /// Resolves the flags on this machine. `isolates` is the data directory's default for task isolation.
    pub fn new(
        settings: &TaskSettings<'_>,
        data_dir: &Path,
        isolates: bool,
    ) -> Result<Self, SettingsError> {
        let images = ImageDirs::new(settings.vm_images);
        let open = Self {
            images,
            volumes: VolumeDirs::of(data_dir),
            // The directory of volumes may be a link to another disk.
            hidden: [data_dir, &VolumeDirs::of(data_dir).path("")]
                .into_iter()
                .flat_map(std::path::absolute)
                .collect(),
            ..Self::default()
        };
        if !rustix::process::geteuid().is_root() {
            // The kernel enforces the permissions of a daemon that is not root.
            return Ok(open);
        }
        let usual = || {
            if user_ids(TASK_USER).is_ok() {
                TASK_USER
            } else {
                NOBODY
            }
        };
        let user = settings.task_user.map(str::to_owned);
        let Some(user) = user.or_else(|| isolates.then(|| usual().to_owned())) else {
            tracing::warn!(
                "tasks run as root, as in earlier versions; to change this, use `--task-user {TASK_USER}` or set \
                 `task_user` in the configuration"
            );
            return Ok(open);
        };
        let (uid, _) = user_ids(&user).map_err(SettingsError::TaskUser)?;
        if uid == 0 {
            return Ok(open);
        }
        let mut allowed = Some(SortedSet::from([uid]));
        for other in settings.allow_user {
            if other == "*" {
                allowed = None;
                break;
            }
            let (uid, _) = user_ids(other).map_err(SettingsError::AllowUser)?;
            allowed.iter_mut().for_each(|all| all.extend([uid]));
        }
        Ok(Self {
            user: Some(user),
            allowed,
            is_isolated: true,
            ..open
        })
    }

    /// The ID of the default user of processes, unless they run as the daemon's user.
    pub fn task_user(&self) -> Option<u32> {
        Some(user_ids(self.user.as_ref()?).ok()?.0)
    }

    /// The directories of process volumes.
    pub fn volumes(&self) -> VolumeDirs {
        self.volumes.clone()
    }

    pub fn images(&self) -> ImageDirs {
        self.images.clone()
    }

    /// Applies the restrictions to a launch. The error explains to users why the task may not run.
    pub(crate) fn apply(&self, launch: &mut Launch, spec: &JobSpec) -> Result<(), String> {
        if launch.container.is_some() {
            // A container's users come from its image.
            return Ok(());
        }
        let number = launch.user.as_ref().and_then(|user| user.parse().ok());
        if let Some(project) = &mut launch.isolation.project {
            if launch.user.replace(project.user.to_string()).is_some() {
                return Err("the tasks of an isolated project run as the project's user; remove `user` from the job".to_owned());
            }
            project.hidden.clone_from(&self.hidden);
            let files = spec.vm.iter().flat_map(|vm| vm.files()).map(Path::new);
            let files = files.filter(|file| file.is_absolute() && file.is_file());
            project.paths.extend(files.map(Path::to_owned));
        } else if let Some(uid) = number.filter(|uid| PROJECT_USERS.contains(uid)) {
            return Err(format!(
                "the user ID {uid} is reserved for isolated projects; choose another `user`"
            ));
        } else if let (Some(user), Some(allowed)) = (&launch.user, &self.allowed) {
            let (uid, _) = user_ids(user).map_err(|error| error.to_string())?;
            if !allowed.contains(&uid) {
                return Err(format!(
                    "this node does not allow tasks to run as `{user}`; start it with `--allow-user {user}` or set \
                     `allow_user` in its configuration"
                ));
            }
        }
        if launch.machine.is_none() {
            launch.user = launch.user.take().or_else(|| self.user.clone());
            return self.volumes.give(launch, &spec.volumes);
        }
        let files = spec.vm.iter().flat_map(|vm| vm.files());
        let mut own = files.filter(|file| file.starts_with('/') && Path::new(file).exists());
        match own.find(|file| self.is_isolated && !self.images.hold(Path::new(file))) {
            None => Ok(()),
            Some(file) => Err(format!(
                "`{file}` is outside the directories that this node allows for virtual machines; start it with \
                 `--vm-images DIR` or set `vm_images` in its configuration"
            )),
        }
    }
}

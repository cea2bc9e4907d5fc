//! Converts between the roles of the API and those of the membership log.

use starling_api::{AddUser, ApiError, Permission, UserAccess, UserRole, clipped};
use starling_spec::runtime::is_host;
use starling_wire::trust;

/// Maximum length of a user's name, in bytes.
const MAX_NAME: usize = 64;
/// Maximum of `valid_for_ms`: 100 years.
const MAX_VALIDITY_MS: u64 = 100 * 366 * 24 * 3_600_000;
/// The prefix of a permission in the log that is a host name.
const HOST: &str = "host=";

/// Validates a request, and returns its role.
pub(super) fn check(request: &AddUser) -> Result<trust::UserRole, ApiError> {
    let (name, access) = (&request.name, &request.access);
    let is_letter = |c: char| c.is_ascii_alphanumeric();
    let is_name =
        name.starts_with(is_letter) && name.chars().all(|c| is_letter(c) || "-_.@".contains(c));
    let is_deployer = access.role == UserRole::Deployer;
    let has_scope =
        !(access.projects.is_empty() && access.allow.is_empty() && access.hosts.is_empty());
    let is_project =
        |it: &String| !it.is_empty() && !it.contains(|c: char| c == '/' || c.is_control());
    let is_pattern = |it: &&String| *it == "*" || is_host(it.strip_prefix("*.").unwrap_or(it));
    let invalid =
        |field, problem: &str, remedy: &str| Err(ApiError::invalid(field, problem, remedy));
    if !is_name || name.len() > MAX_NAME {
        let remedy = format!(
            "use up to {MAX_NAME} letters, digits and `-_.@`, starting with a letter or digit"
        );
        return invalid(
            "name",
            &format!("`{}` is not a valid user name", clipped(name)),
            &remedy,
        );
    }
    if is_deployer && (access.projects.is_empty() || !access.projects.iter().all(is_project)) {
        return invalid(
            "projects",
            "a deployer needs the names of its projects",
            "specify --project NAME",
        );
    }
    if !is_deployer && has_scope {
        let problem = "only a deployer has projects, permissions and host names";
        return invalid("role", problem, "specify --role deployer, or omit them");
    }
    if let Some(host) = access.hosts.iter().find(|host| !is_pattern(host)) {
        let problem = format!("`{}` is not a host name", clipped(host));
        return invalid("hosts", &problem, "write NAME, *.DOMAIN or *");
    }
    if request.token && access.role == UserRole::Admin {
        let problem =
            "an admin cannot have a token, because a server that receives one can reuse it";
        return invalid(
            "token",
            problem,
            "omit --token and use a context, or choose another role",
        );
    }
    if request
        .valid_for_ms
        .is_some_and(|it| !(1..=MAX_VALIDITY_MS).contains(&it))
    {
        return invalid(
            "valid_for_ms",
            "the duration is out of range",
            "specify up to 100 years, or omit it",
        );
    }
    let allowed = access.allow.iter().map(|it| it.name().to_owned());
    let hosts = access
        .hosts
        .iter()
        .map(|host| format!("{HOST}{}", host.to_ascii_lowercase()));
    Ok(match access.role {
        UserRole::Admin => trust::UserRole::Admin,
        UserRole::Deployer => trust::UserRole::Deployer {
            projects: access.projects.iter().cloned().collect(),
            permissions: allowed.chain(hosts).collect(),
        },
        _ => trust::UserRole::Viewer,
    })
}

/// Permissions of a later version grant nothing.
pub(super) fn access(role: &trust::UserRole) -> UserAccess {
    match role {
        trust::UserRole::Admin => UserRole::Admin.into(),
        trust::UserRole::Deployer {
            projects,
            permissions,
        } => {
            let mut access = UserAccess::from(UserRole::Deployer);
            access.projects = projects.iter().cloned().collect();
            let all = Permission::ALL.iter().copied();
            access.allow = all.filter(|it| permissions.contains(it.name())).collect();
            let hosts = permissions.iter().filter_map(|it| it.strip_prefix(HOST));
            access.hosts = hosts.map(str::to_owned).collect();
            access
        }
        _ => UserRole::Viewer.into(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn deployer() -> AddUser {
        let mut request = AddUser {
            name: "ci@example.org".into(),
            access: UserRole::Deployer.into(),
            ..AddUser::default()
        };
        request.access.projects = vec!["blog".into(), "shop".into()];
        request.access.allow = Permission::ALL.to_vec();
        request.access.hosts = vec!["*".into(), "*.example.org".into(), "example.org".into()];
        request
    }

    #[test]
    fn a_role_survives_the_log() {
        let request = deployer();
        assert_eq!(access(&check(&request).unwrap()), request.access);
    }

    #[test]
    fn errors_name_the_invalid_field() {
        type Mutation = fn(&mut AddUser);
        let cases: [(&str, Mutation); 8] = [
            ("name", |it| it.name = "unix:root".into()),
            ("name", |it| it.name = "-".into()),
            ("projects", |it| it.access.projects.clear()),
            ("projects", |it| it.access.projects.push(String::new())),
            ("role", |it| it.access.role = UserRole::Viewer),
            ("hosts", |it| it.access.hosts.push("*example.org".into())),
            ("token", |it| {
                (it.access, it.token) = (UserRole::Admin.into(), true)
            }),
            ("valid_for_ms", |it| it.valid_for_ms = Some(u64::MAX)),
        ];
        for (field, mutate) in cases {
            let mut request = deployer();
            mutate(&mut request);
            assert_eq!(check(&request).unwrap_err().field.unwrap(), field);
        }
    }
}

//! The key file: the variables that restic needs, and the key of the sealed secrets.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use starling_api::ApiError;
use starling_secrets::{SealingKey, parse_variables, random};

const REPOSITORY: &str = "RESTIC_REPOSITORY";
const PASSWORD: &str = "RESTIC_PASSWORD";
const SEED: &str = "STARLING_SECRETS_KEY";
/// Other variables could make restic run programs. S3 needs the first two.
const VARIABLES: [&str; 4] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_DEFAULT_REGION",
];

/// All that opens a repository. Stored data depends on its fields.
#[derive(Clone, Serialize, Deserialize)]
pub struct Access {
    pub repository: String,
    password: String,
    pub(crate) variables: BTreeMap<String, String>,
}

/// Whether a shell reads the text between single quotes as it is.
fn is_quotable(text: &str) -> bool {
    (1..=4_096).contains(&text.len()) && !text.contains(|it: char| it == '\'' || it.is_control())
}

impl Access {
    /// With a random password.
    pub fn new(repository: String) -> Result<Self, ApiError> {
        Ok(Self {
            repository,
            password: HEXLOWER.encode(&random::<32>()?),
            variables: BTreeMap::new(),
        })
    }

    /// Whether every node can reach the repository in the same way.
    pub fn is_s3(&self) -> bool {
        self.repository.starts_with("s3:")
    }

    /// Identifies the repository.
    pub fn id(&self) -> String {
        blake3::hash(self.password.as_bytes()).to_hex()[..16].to_owned()
    }

    pub fn set_variables(&mut self, text: &str) -> Result<(), ApiError> {
        let remedy = format!("write lines of NAME=VALUE for {}", VARIABLES.join(", "));
        self.variables = parse_variables(text.as_bytes())
            .map_err(|problem| ApiError::invalid("variables", problem, remedy))?;
        Ok(())
    }

    pub fn check(&self) -> Result<(), ApiError> {
        let is_valid = match self.repository.split_once(':') {
            _ if self.repository.starts_with('/') => true,
            Some(("s3", url)) => !url.contains('@'),
            // ssh must not take the host or the user for an option.
            Some(("sftp", rest)) => {
                !rest.trim_start_matches('/').starts_with(['-', '%']) && !rest.contains("@-")
            }
            _ => false,
        };
        if !is_valid || !is_quotable(&self.repository) {
            let remedy =
                "write an absolute directory, sftp:USER@HOST:/PATH or s3:https://HOST/BUCKET";
            return Err(ApiError::invalid(
                "repository",
                "the location is not supported",
                remedy,
            ));
        }
        let is_allowed =
            |(name, value): (&String, &String)| VARIABLES.contains(&&**name) && is_quotable(value);
        let problem = if !self.variables.iter().all(is_allowed) || !is_quotable(&self.password) {
            "a variable is unknown or empty, or contains a quote"
        } else if self.is_s3()
            && !VARIABLES[..2]
                .iter()
                .all(|it| self.variables.contains_key(*it))
        {
            "S3 needs an access key and its ID"
        } else {
            return Ok(());
        };
        Err(ApiError::invalid(
            "variables",
            problem,
            format!("pass --env-file with some of {}", VARIABLES.join(", ")),
        ))
    }

    pub(crate) fn environment(&self) -> impl Iterator<Item = (&str, &str)> {
        let others = self
            .variables
            .iter()
            .map(|(name, value)| (&**name, &**value));
        [(REPOSITORY, &*self.repository), (PASSWORD, &*self.password)]
            .into_iter()
            .chain(others)
    }

    /// Lines that a shell can read.
    pub fn text(&self) -> String {
        self.environment()
            .fold(String::new(), |mut text, (name, value)| {
                let _ = writeln!(text, "export {name}='{value}'");
                text
            })
    }

    /// The inverse of [`Self::text`].
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        let mut variables = parse_variables(text.as_bytes()).map_err(|it| invalid_key(&it))?;
        variables.remove(SEED);
        let mut take = |name| {
            variables
                .remove(name)
                .ok_or_else(|| invalid_key(&format!("it lacks {name}")))
        };
        Ok(Self {
            repository: take(REPOSITORY)?,
            password: take(PASSWORD)?,
            variables,
        })
    }
}

fn invalid_key(problem: &str) -> ApiError {
    ApiError::invalid(
        "key",
        problem,
        "use the file that `starling backup init` printed",
    )
}

/// A new key for secrets, and its seed.
pub fn generate() -> Result<([u8; 32], SealingKey), ApiError> {
    let seed = random()?;
    Ok((seed, SealingKey::from_seed(&seed)))
}

/// The text of a key file.
pub fn file(access: &Access, seed: &[u8; 32]) -> String {
    format!(
        "# The key of Starling's backups. Store it outside the cluster.\n{}export {SEED}='{}'",
        access.text(),
        HEXLOWER.encode(seed)
    )
}

/// The key for secrets in a key file.
pub fn sealing_key(text: &str) -> Result<SealingKey, ApiError> {
    let variables = parse_variables(text.as_bytes()).map_err(|it| invalid_key(&it))?;
    let seed = variables
        .get(SEED)
        .and_then(|it| HEXLOWER.decode(it.as_bytes()).ok()?.try_into().ok());
    seed.map(|it| SealingKey::from_seed(&it))
        .ok_or_else(|| invalid_key(&format!("{SEED} is missing or incomplete")))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_also_as_an_editor_saves_it() {
        let mut access = Access::new("s3:https://nas/b".into()).unwrap();
        assert!(access.check().is_err());
        access
            .set_variables("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=\"b $c=\"")
            .unwrap();
        let (seed, key) = generate().unwrap();
        let text = format!("\u{feff}{}\r\n", file(&access, &seed).replace('\n', "\r\n"));
        let read = Access::parse(&text).unwrap();
        read.check().unwrap();
        assert_eq!(read.text(), access.text());
        assert_eq!(sealing_key(&text).unwrap().public(), key.public());
        assert!(sealing_key(&access.text()).is_err());
    }

    #[test]
    fn no_setting_makes_restic_run_a_program() {
        for location in [
            "",
            "relative",
            "rclone:x:",
            "sftp:-oProxyCommand=x:/p",
            "sftp://-x//p",
            "sftp:a@-x:/p",
            "/a'b",
            "s3:https://a:b@c/d",
        ] {
            assert_eq!(
                Access::new(location.into())
                    .unwrap()
                    .check()
                    .unwrap_err()
                    .field
                    .unwrap(),
                "repository"
            );
        }
        let mut access = Access::new("/srv/backups".into()).unwrap();
        access
            .set_variables("RESTIC_PASSWORD_COMMAND=true")
            .unwrap();
        assert!(access.check().is_err());
    }
}

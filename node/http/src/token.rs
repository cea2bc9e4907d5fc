//! The bearer token of the TCP API, created on first use and stored in the data directory.

use std::fs;
use std::io::{self};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use data_encoding::BASE32_NOPAD;
use rand::TryRng;
use rand::rngs::SysRng;
use starling_api::TOKEN_FILE;

/// Number of random bytes in a token.
const TOKEN_BYTES: usize = 20;
/// Minimum length of a manually written token.
const MIN_TOKEN: usize = 16;

/// Loads the token from `data_dir`, creating it if necessary.
pub(crate) fn load_or_create(data_dir: &Path) -> io::Result<String> {
    let path = data_dir.join(TOKEN_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => {
            // Tighten the file's permissions instead of failing if they are too open.
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
            let token = text.trim();
            if token.len() < MIN_TOKEN || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!(
                        "the token must have at least {MIN_TOKEN} visible ASCII characters; delete the file to generate a new one"
                    ),
                ));
            }
            Ok(token.to_owned())
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => make(data_dir),
        Err(error) => Err(error),
    }
}

fn make(data_dir: &Path) -> io::Result<String> {
    let token = random()?;
    write_file(data_dir, TOKEN_FILE, &format!("{token}\n"))?;
    Ok(token)
}

/// Returns a text that cannot be guessed.
pub(crate) fn random() -> io::Result<String> {
    let mut bytes = [0; TOKEN_BYTES];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(|error| io::Error::other(error.to_string()))?;
    Ok(BASE32_NOPAD.encode(&bytes).to_lowercase())
}

/// Replaces a file atomically, with mode 0600.
pub(crate) fn write_file(data_dir: &Path, name: &str, text: &str) -> io::Result<()> {
    starling_replace::replace_private(&data_dir.join(name), text.as_bytes())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_created_once_with_mode_0600() {
        let directory = tempfile::tempdir().unwrap();
        let token = load_or_create(directory.path()).unwrap();
        assert_eq!(token.len(), 32);
        assert_eq!(load_or_create(directory.path()).unwrap(), token);
        let path = directory.path().join(TOKEN_FILE);
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        fs::write(&path, "short").unwrap();
        assert!(load_or_create(directory.path()).is_err());
    }
}

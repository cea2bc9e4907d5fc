//! Variables whose values are secret. The launch of a group is saved on disk, so it holds only the path of each value,
//! which is read when the container is created.

use std::borrow::Cow;
use std::path::Path;

use starling_runner::Launch;

/// Starts the key of such a variable. The name of an ordinary one cannot contain it.
const MARK: char = '=';

/// The entry of a container's `env` for a variable whose value is in a file.
pub fn secret_variable(name: &str, file: &Path) -> (String, String) {
    (format!("{MARK}{name}"), file.display().to_string())
}

/// Replaces those entries by the variables. The error is a message for users.
pub(super) fn resolve(launch: &Launch) -> Result<Cow<'_, Launch>, String> {
    let mut resolved = Cow::Borrowed(launch);
    for (key, file) in &launch.env {
        if let Some(name) = key.strip_prefix(MARK) {
            let value = std::fs::read_to_string(file).map_err(|error| {
                format!("cannot read the secret of the variable {name}: {error}")
            })?;
            let env = &mut resolved.to_mut().env;
            env.remove(key);
            env.entry(name.to_owned()).or_insert(value);
        }
    }
    Ok(resolved)
}

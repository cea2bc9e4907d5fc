//! Variables and words whose values are secret. The launch of a group is saved on disk, so it holds only the path of each
//! value, which is read when the container is created.

use std::collections::BTreeMap;
use std::path::Path;

use starling_runner::Launch;
use starling_wire::Container;
use starling_wire::options::{ContainerOptions, Storage};
use starling_wire::secrets::SEALED_WORD;

/// Starts the key of such a variable. The name of an ordinary one cannot contain it.
const MARK: char = '=';

/// The entry of a container's `env` for a variable whose value is in a file.
pub fn secret_variable(name: &str, file: &Path) -> (String, String) {
    (format!("{MARK}{name}"), file.display().to_string())
}

/// Replaces those entries by the variables, and the sealed words by their values. The error is a message for users.
pub(super) fn resolve(launch: &Launch, container: &mut Container) -> Result<Launch, String> {
    let mut resolved = launch.clone();
    for (key, file) in &launch.env {
        let Some(name) = key.strip_prefix(MARK) else {
            continue;
        };
        let value = read(name, file)?;
        resolved.env.remove(key);
        if !name.starts_with(SEALED_WORD) {
            resolved.env.entry(name.to_owned()).or_insert(value);
            continue;
        }
        let words = (resolved.command.iter_mut())
            .chain(container.entrypoint.iter_mut().flatten())
            .chain(
                container
                    .health
                    .iter_mut()
                    .flat_map(|check| &mut check.test),
            )
            .chain(container.runtime.labels.values_mut());
        for word in words.filter(|word| *word == name) {
            word.clone_from(&value);
        }
    }
    Ok(resolved)
}

/// The entries of all containers of a task for the sealed mount options of its shares. The sandbox mounts those.
pub(super) fn of_shares(task: &Launch, main: &Container) -> BTreeMap<String, String> {
    let steps = task.steps.iter().map(|step| &step.env);
    let mut options = main.options();
    let keys = sealed_options(&mut options).map(|word| format!("{MARK}{word}"));
    keys.filter_map(|key| {
        let file = steps
            .clone()
            .chain([&task.env])
            .find_map(|env| env.get(&key))?;
        Some((key, file.clone()))
    })
    .collect()
}

/// The options of a sandbox, with the values of sealed mount options.
pub(super) fn with_shares(
    launch: &Launch,
    sandbox: &Container,
) -> Result<ContainerOptions, String> {
    let mut options = sandbox.options();
    for word in sealed_options(&mut options) {
        if let Some(file) = launch.env.get(&format!("{MARK}{word}")) {
            *word = read(word, file)?;
        }
    }
    Ok(options)
}

fn sealed_options(options: &mut ContainerOptions) -> impl Iterator<Item = &mut String> {
    options
        .storage
        .values_mut()
        .filter_map(|storage| match storage {
            Storage::Remote { options, .. } if options.starts_with(SEALED_WORD) => Some(options),
            _ => None,
        })
}

fn read(name: &str, file: &str) -> Result<String, String> {
    std::fs::read_to_string(file)
        .map_err(|error| format!("cannot read the secret of the variable {name}: {error}"))
}

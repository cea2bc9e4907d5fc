//! One-off containers. Their main process is the idle program of a sandbox, and the arguments that it ignores are the
//! container's command. An exec session runs that command, so it has input and a terminal, and ends with its client.

use bollard::Docker;
use bollard::models::ContainerCreateBody;
use bollard::query_parameters::InspectImageOptions;

use super::client::{RuntimeClient, StartError, request_failed};
use super::sandbox::PROGRAM;
use crate::{CommandError, InsideError};

/// The anonymous volume that has the idle program. The root file system may be read-only.
pub(super) const DIRECTORY: &str = "/.starling";

/// Puts the idle program before the entrypoint and the command that a container would run.
pub(super) async fn defer_command(
    client: &RuntimeClient,
    body: &mut ContainerCreateBody,
) -> Result<(), StartError> {
    let image = client
        .docker
        .inspect_image(
            body.image.as_deref().unwrap_or_default(),
            None::<InspectImageOptions>,
        )
        .await;
    let image = image.map_err(|error| StartError::of("cannot inspect the image: ", &error))?;
    let defaults = image.config.unwrap_or_default();
    // Another entrypoint also discards the image's command.
    let (entrypoint, command) = match body
        .entrypoint
        .replace(vec![format!("{DIRECTORY}/{PROGRAM}")])
    {
        None => (defaults.entrypoint, body.cmd.take().or(defaults.cmd)),
        entrypoint => (entrypoint, body.cmd.take()),
    };
    let entrypoint = entrypoint.filter(|words| *words != [""]);
    body.cmd = Some(
        [entrypoint, command]
            .into_iter()
            .flatten()
            .flatten()
            .collect(),
    );
    body.volumes
        .get_or_insert_default()
        .push(DIRECTORY.to_owned());
    Ok(())
}

/// The entrypoint and the command of a one-off container.
pub(super) async fn deferred_command(
    docker: &Docker,
    name: &str,
) -> Result<Vec<String>, CommandError> {
    let container = docker
        .inspect_container(name, None)
        .await
        .map_err(request_failed)?;
    let command = container.config.and_then(|config| config.cmd);
    Ok(command
        .filter(|words| !words.is_empty())
        .ok_or(InsideError::EmptyCommand)?)
}

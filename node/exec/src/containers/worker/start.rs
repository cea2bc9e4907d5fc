//! Creates and starts a worker's container.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bollard::query_parameters::{CreateContainerOptions, StartContainerOptions};
use starling_runner::launch::Launch;
use starling_runner::protocol::clip;
use starling_wire::{Container, Outcome, Step, TaskId};
use tokio::time::{Instant, sleep};

use super::{RETRY_DELAY, Role, START_TIMEOUT, Worker, stop_requested};
use crate::containers::client::{
    CgroupDriver, RuntimeClient, StartError, is_missing, is_name_conflict,
};
use crate::containers::image::Image;
use crate::containers::notes::Note;
use crate::containers::output::Output;
use crate::containers::{
    Containers, MAX_CONCURRENT_STARTS, Shared, Sockets, anonymous, create, exits, identity, image,
    isolated, labels, mounts, networks, one_off, remove, resolvers, sandbox, secrets, slices,
    storage, subpaths,
};

/// How long a start waits for a runtime that has not responded since the daemon started. It may be starting too.
const BOOT_TIMEOUT: Duration = Duration::from_mins(10);

impl Worker {
    /// Starts the container once its image and those of `steps` are present. Returns whether the runtime stayed
    /// reachable throughout.
    pub(in crate::containers) async fn start(
        &mut self,
        launch: &Launch,
        steps: &[(&Step, Container)],
    ) -> Result<bool, Outcome> {
        let Some(container) = &launch.container else {
            return Err(Outcome::NotStarted(
                "the task is not a container".to_owned(),
            ));
        };
        let shared = Arc::clone(&self.shared);
        let mut stop = self.stop.clone();
        // The deadline is set by the first connection failure. Until then, the image fetch may take any time.
        let mut until = None;
        let problem = loop {
            // Keeps one fetch from evicting the result of another.
            let mut step_images = Vec::new();
            // A stop cancels the preparation but not the creation: once the container may be running, it gets its grace
            // period.
            let prepared = async {
                anonymous::await_slot(&shared, self.key, container, self.grace).await;
                let (client, image) = prepare(&shared, self.key.0, container, until).await?;
                for (step, container) in steps {
                    let fetched = image::ensure(&shared, &client, container, self.key.0).await;
                    step_images.push(fetched.map_err(|error| match error {
                        StartError::Refused(why) => {
                            StartError::Refused(clip(&format!("{step}: {why}")))
                        }
                        unreachable @ StartError::Unreachable(_) => unreachable,
                    })?);
                }
                Ok((client, image))
            };
            let ready = tokio::select! {
                biased;
                outcome = stop_requested(&mut stop) => Err(outcome),
                ready = prepared => Ok(ready),
            };
            let made = match ready {
                Err(outcome) => break outcome,
                Ok(Ok((client, image))) => {
                    self.create_and_start(&client, launch, container, &image)
                        .await
                }
                Ok(Err(error)) => Err(error),
            };
            let Err(error) = made else {
                shared.isolated.open_ports(self.key).await;
                return Ok(until.is_none());
            };
            shared.recheck.notify_one();
            match error {
                StartError::Refused(why) if shared.is_in_service().await => {
                    break Outcome::NotStarted(why);
                }
                // A refusal from a runtime that is shutting down is not final.
                StartError::Refused(why) | StartError::Unreachable(why) => {
                    let until = *until.get_or_insert_with(|| Instant::now() + START_TIMEOUT);
                    if Instant::now() < until {
                        sleep(RETRY_DELAY).await;
                    } else if self.start_sent {
                        // The container may be running. Its state is checked when the runtime returns.
                        return Ok(false);
                    } else {
                        // The task has not failed. It can run elsewhere, or here later.
                        break Outcome::Moved(why);
                    }
                }
            }
        };
        // Remove any partly created container, now or when the exit is acknowledged.
        if self.role.is_leader() {
            shared.remove(self.key).await;
        }
        Err(problem)
    }

    /// Creates and starts the container. Safe to retry after a connection failure.
    async fn create_and_start(
        &mut self,
        client: &Arc<RuntimeClient>,
        launch: &Launch,
        container: &Container,
        image: &Image<'_>,
    ) -> Result<(), StartError> {
        let shared = Arc::clone(&self.shared);
        let permits = match subpaths::must_start_alone(container) {
            true => MAX_CONCURRENT_STARTS,
            false => 1,
        };
        let _permits = shared.starts.acquire_many(permits).await;
        if self.continues_earlier_attempt(client).await? {
            return Ok(());
        }
        let leader = labels::name(self.key, &shared.node);
        let container = &mut container.clone();
        container.image.clone_from(&image.reference);
        mounts::keep_prepared_empty(container);
        storage::resolve(client, &leader, container).await?;
        anonymous::mount(&shared, self.key, container, &image.volumes)?;
        super::super::foreign::check_start(client, container).await?;
        let _pins = subpaths::resolve(client, shared.home.as_ref(), &self.name, container).await?;
        let container = &mut resolvers::ensure(&shared, client, self.key, container).await?;
        let options = secrets::with_shares(launch, container).map_err(StartError::Refused)?;
        let launch = &mut secrets::resolve(launch, container).map_err(StartError::Refused)?;
        let address = self.own_address(container).await?;
        identity::fill_in(launch, container, address);
        if launch.isolation.is_best_effort && client.can.cgroups == Some(CgroupDriver::Systemd) {
            shared.idle_slices.get_or_init(slices::make_idle).await;
        }
        let (mut body, unsupported) = create::body(launch, container, shared.origin(), client.can);
        if let Some(parent) = isolated::confine(&shared, client, launch, container).await? {
            body.host_config.get_or_insert_default().cgroup_parent = Some(parent);
        }
        match self.role {
            Role::Only => {}
            Role::Sandbox => sandbox::offer(&mut body, &options),
            Role::Main | Role::Step => sandbox::join(client, &mut body, container, &leader),
        }
        if container.is_one_off() {
            one_off::defer_command(client, &mut body).await?;
        }
        for what in unsupported {
            shared
                .warn_once(format!(
                    "the container runtime cannot enforce a {what} limit on this node; containers run without it"
                ))
                .await;
        }
        let note = Note {
            boot: shared.boot.clone(),
            launch: launch.note.clone(),
            ..Note::default()
        };
        if self.role.is_leader()
            && let Err(error) = shared.notes.begin(self.key, &note)
        {
            return Err(StartError::Refused(format!(
                "cannot save container state: {error}"
            )));
        }
        let options = CreateContainerOptions {
            name: Some(self.name.clone()),
            ..CreateContainerOptions::default()
        };
        let create = || {
            let (options, body) = (Some(options.clone()), body.clone());
            client.docker.create_container(options, body)
        };
        let created = match create().await {
            Ok(created) => created,
            Err(error) if is_name_conflict(&error) => {
                let found = exits::inspect(client, &self.name, &shared.node).await;
                let found = found.map_err(|error| StartError::of("", &error))?;
                if found.is_worth_keeping(&shared.boot, false) {
                    // An earlier attempt started the container. It must not run twice.
                    return Ok(());
                }
                // The container never ran, or was terminated by a reboot.
                remove(client, &self.name).await;
                create().await.map_err(|error| StartError::of("", &error))?
            }
            Err(error) => return Err(networks::explain(&error, &container.runtime)),
        };
        if let Some(name) = container.runtime.labels.get(labels::NAME) {
            self.take_name(client, created.id, name).await;
        }
        networks::join_rest(client, &self.name, &container.runtime, &shared.node).await?;
        if self.role == Role::Sandbox {
            sandbox::install(client, &self.name, "/").await?;
        } else if container.is_one_off() {
            sandbox::install(client, &self.name, one_off::DIRECTORY).await?;
        }
        self.start_sent = true;
        self.output = Some(Output::from_start(client, self.target()).await);
        let started = client
            .docker
            .start_container(&self.name, None::<StartContainerOptions>)
            .await;
        match started {
            // An earlier attempt may have started it.
            Ok(_) => Ok(()),
            Err(error) => Err(networks::explain(&error, &container.runtime)),
        }
    }

    /// Whether an earlier attempt has renamed and started the container. One that never ran is removed.
    async fn continues_earlier_attempt(
        &mut self,
        client: &RuntimeClient,
    ) -> Result<bool, StartError> {
        let (shared, key) = (&self.shared, self.key);
        let Some(id) = shared.main_id(key).filter(|_| self.role.is_main()) else {
            return Ok(false);
        };
        match exits::inspect(client, &id, &shared.node).await {
            Ok(found) if found.is_worth_keeping(&shared.boot, false) => {
                self.name = id;
                return Ok(true);
            }
            Err(error) if !is_missing(&error) => return Err(StartError::of("", &error)),
            _ => remove(client, &id).await,
        };
        shared.notes.change(key, |note| note.main_id = None);
        self.name = match self.role {
            Role::Main => labels::member_name(key, &shared.node, None),
            _ => labels::name(key, &shared.node),
        };
        Ok(false)
    }

    /// Gives the container its name, once the note and the guard of its lease know its ID.
    async fn take_name(&mut self, client: &RuntimeClient, id: String, name: &str) {
        self.shared
            .notes
            .change(self.key, |note| note.main_id = Some(id));
        if let Some(id) = self.shared.main_id(self.key) {
            self.containers().repeat_lease(self.key);
            identity::rename(client, &id, name).await;
            self.name = id;
        }
    }

    /// The address of the sandbox, if the container asks for it.
    async fn own_address(&self, container: &Container) -> Result<Option<String>, StartError> {
        if !identity::needs_address(container) || container.runtime.host_network {
            return Ok(None);
        }
        let address = self.containers().address_of(self.key).await;
        let missing = || {
            StartError::Refused("the container runtime reports no address for the task".to_owned())
        };
        Ok(Some(address.ok_or_else(missing)?.to_string()))
    }

    fn containers(&self) -> Containers {
        Containers {
            shared: Arc::clone(&self.shared),
        }
    }
}

/// Waits for the runtime and fetches the image, which is protected from eviction until the result is dropped.
async fn prepare<'a>(
    shared: &'a Arc<Shared>,
    task: TaskId,
    container: &Container,
    until: Option<Instant>,
) -> Result<(Arc<RuntimeClient>, Image<'a>), StartError> {
    let max_wait = match until {
        _ if shared.sockets == Sockets::Off => Duration::ZERO,
        Some(until) => until.saturating_duration_since(Instant::now()),
        None if !shared.has_connected.load(Ordering::Relaxed) => BOOT_TIMEOUT,
        None => START_TIMEOUT,
    };
    let Some(client) = shared.await_client(max_wait).await else {
        let why = shared.unavailable_reason();
        return Err(match shared.sockets {
            Sockets::Off => StartError::Refused(why),
            _ => StartError::Unreachable(why),
        });
    };
    let image = image::ensure(shared, &client, container, task).await?;
    Ok((client, image))
}

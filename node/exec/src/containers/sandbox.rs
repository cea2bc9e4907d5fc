//! The sandbox of a group: a container that does nothing, and holds the network namespace, ports and volumes while the
//! others start and exit. It uses the main image with a program that the daemon supplies, so it needs no image of its
//! own and nothing from the main image.

use bollard::body_full;
use bollard::models::ContainerCreateBody;
use bollard::query_parameters::UploadToContainerOptions;
use starling_runner::launch::Launch;
use starling_wire::options::ContainerOptions;
use starling_wire::{Container, HealthCheck, Runtime};

use super::client::{RuntimeClient, StartError};
use super::{mounts, secrets, storage};

/// The name of the program in the sandbox's root directory.
pub(super) const PROGRAM: &str = "starling-sandbox";
/// The address at which the program is loaded. It is aligned for all page sizes.
const BASE: u64 = 0x40_0000;

/// The launch of the sandbox of a task, which has the task's network settings.
pub(super) fn launch(task: &Launch, main: &Container) -> Launch {
    let mut runtime = Runtime {
        cap_drop: vec!["ALL".to_owned()],
        no_new_privileges: true,
        stop_signal: Some("SIGKILL".to_owned()),
        networks: main.runtime.networks.clone(),
        sysctls: main.runtime.sysctls.clone(),
        ..Runtime::default()
    };
    runtime.sysctls.retain(|key, _| is_network_sysctl(key));
    copy_host_settings(&main.runtime, &mut runtime);
    let (options, asked) = (&mut runtime.options, &main.runtime.options);
    options.no_network = asked.no_network;
    options
        .external_networks
        .clone_from(&asked.external_networks);
    options
        .internal_networks
        .clone_from(&asked.internal_networks);
    options.network_options.clone_from(&asked.network_options);
    options.extended_aliases.clone_from(&asked.extended_aliases);
    options.runtime.clone_from(&asked.runtime);
    let of_task = main.options();
    // It reaps the orphans of the other containers.
    runtime.init = of_task.shares_pids;
    runtime.shm_size = main.runtime.shm_size.filter(|_| of_task.shares_ipc);
    let steps = task.steps.iter().flat_map(|step| &step.container);
    ContainerOptions {
        domain: of_task.domain,
        expose: steps
            .flat_map(|it| it.options().expose)
            .chain(of_task.expose)
            .collect(),
        storage: of_task.storage,
        shares_ipc: of_task.shares_ipc,
        ..ContainerOptions::default()
    }
    .write(&mut runtime.labels);
    let container = Container {
        image: main.image.clone(),
        pull: main.pull,
        resolved: main.resolved.clone(),
        entrypoint: Some(vec![format!("/{PROGRAM}")]),
        volumes: mounts::held_by_sandbox(task),
        ports: main.ports.clone(),
        health: Some(HealthCheck {
            test: vec!["NONE".to_owned()],
            ..HealthCheck::default()
        }),
        runtime,
        ..Container::default()
    };
    Launch {
        user: Some("0:0".to_owned()),
        dir: Some("/".to_owned()),
        env: secrets::of_shares(task, main),
        note: task.note.clone(),
        ..task.for_member(container)
    }
}

/// Copies the host name and the settings for name resolution, and whether the node's network is used.
pub(super) fn copy_host_settings(from: &Runtime, to: &mut Runtime) {
    to.host_network = from.host_network;
    to.hostname.clone_from(&from.hostname);
    to.extra_hosts.clone_from(&from.extra_hosts);
    to.options.dns.clone_from(&from.options.dns);
    to.options.dns_search.clone_from(&from.options.dns_search);
    to.options.dns_options.clone_from(&from.options.dns_options);
}

/// Removes the settings that a container gets from the sandbox. Runtimes refuse them in a shared network namespace.
pub(super) fn remove_network_settings(container: &mut Container) {
    container.ports.clear();
    let runtime = &mut container.runtime;
    runtime.networks.clear();
    runtime.sysctls.retain(|key, _| !is_network_sysctl(key));
    runtime.options.extended_aliases.clear();
    if !runtime.host_network {
        let hostname = runtime.hostname.take();
        copy_host_settings(&Runtime::default(), runtime);
        runtime.hostname = hostname;
    }
}

/// Copies the options for the namespaces that a task's containers share.
pub(super) fn copy_sharing(main: &Container, to: &mut Container) {
    let task = main.options();
    ContainerOptions::edit(&mut to.runtime.labels, |it| {
        (it.shares_ipc, it.shares_pids) = (task.shares_ipc, task.shares_pids);
    });
}

/// Adds to a sandbox what the other containers use beside its network.
pub(super) fn offer(body: &mut ContainerCreateBody, options: &ContainerOptions) {
    let host = body.host_config.get_or_insert_default();
    host.ipc_mode = options.shares_ipc.then(|| "shareable".to_owned());
    host.mounts
        .get_or_insert_default()
        .extend(storage::mounts(&options.storage));
}

/// Puts a container into the namespaces of the sandbox with this name.
pub(super) fn join(
    client: &RuntimeClient,
    body: &mut ContainerCreateBody,
    container: &Container,
    sandbox: &str,
) {
    let (host, mode) = (
        body.host_config.get_or_insert_default(),
        format!("container:{sandbox}"),
    );
    let options = container.options();
    if options.shares_ipc && host.ipc_mode.is_none() {
        (host.ipc_mode, host.shm_size) = (Some(mode.clone()), None);
    }
    if options.shares_pids {
        host.pid_mode.get_or_insert_with(|| mode.clone());
    }
    if !container.runtime.host_network {
        // Podman would name the container after its own ID, and resolve that name to 127.0.0.1.
        if client.is_podman() && body.hostname.is_none() {
            host.uts_mode.get_or_insert_with(|| mode.clone());
        }
        host.network_mode = Some(mode);
        (body.exposed_ports, body.domainname) = (None, None);
        // Docker passes the host name on with the network, and refuses another. Podman does neither.
        body.hostname.take_if(|_| !client.is_podman());
    }
}

fn is_network_sysctl(key: &str) -> bool {
    key.starts_with("net.") || key.starts_with("net/")
}

/// Copies the program into a directory of a container that has been created.
pub(super) async fn install(
    client: &RuntimeClient,
    name: &str,
    directory: &str,
) -> Result<(), StartError> {
    let arch = &client.facts.arch;
    let program = program(arch).ok_or_else(|| {
        StartError::Refused(format!(
            "init steps, sidecars, claims, `exec --new`, `fs_group` and `subpath` are not supported on {arch}"
        ))
    })?;
    let mut header = tar::Header::new_ustar();
    header.set_size(program.len() as u64);
    header.set_mode(0o555);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    let mut archive = tar::Builder::new(Vec::new());
    let added = archive.append_data(&mut header, PROGRAM, &program[..]);
    let archive = added.and_then(|()| archive.into_inner());
    let archive = archive.map_err(|error| {
        StartError::Refused(format!("cannot pack the sandbox's program: {error}"))
    })?;
    let options = UploadToContainerOptions {
        path: directory.to_owned(),
        ..UploadToContainerOptions::default()
    };
    let uploaded =
        client
            .docker
            .upload_to_container(name, Some(options), body_full(archive.into()));
    uploaded
        .await
        .map_err(|error| StartError::of("cannot prepare the task's sandbox: ", &error))
}

/// A static executable that sleeps forever, for an OCI architecture.
fn program(arch: &str) -> Option<Vec<u8>> {
    let words = |words: &[u32]| words.iter().flat_map(|word| word.to_le_bytes()).collect();
    // The ELF machine and flags, the size of an address, and the instructions.
    let (machine, flags, width, code): (u64, u64, usize, Vec<u8>) = match arch {
        // mov eax, 34 (pause); syscall; jmp to the start
        "amd64" => (62, 0, 8, vec![0xb8, 34, 0, 0, 0, 0x0f, 0x05, 0xeb, 0xf7]),
        // mov x0..x3, 0; mov x8, 73 (ppoll); svc 0; b to the start
        "arm64" => (
            183,
            0,
            8,
            words(&[
                0xd280_0000,
                0xd280_0001,
                0xd280_0002,
                0xd280_0003,
                0xd280_0928,
                0xd400_0001,
                0x17ff_fffa,
            ]),
        ),
        // mov r7, 29 (pause); svc 0; b to the start. The flags select EABI version 5.
        "arm" => (
            40,
            0x0500_0000,
            4,
            words(&[0xe3a0_701d, 0xef00_0000, 0xeaff_fffc]),
        ),
        _ => return None,
    };
    let (header, segment) = if width == 8 { (64, 56) } else { (52, 32) };
    let size = header + segment + code.len() as u64;
    let mut file = b"\x7fELF".to_vec();
    let mut put = |bytes: usize, values: &[u64]| {
        for value in values {
            file.extend(&value.to_le_bytes()[..bytes]);
        }
    };
    // Class, little endian, version, and padding.
    put(1, &[width as u64 / 4, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    // An executable of ELF version 1.
    put(2, &[2, machine]);
    put(4, &[1]);
    // The entry point, and the offsets of the segment and section tables.
    put(width, &[BASE + header + segment, header, 0]);
    put(4, &[flags]);
    // One segment and no sections.
    put(2, &[header, segment, 1, 0, 0, 0]);
    // The segment loads the whole file, readable and executable (5). The place of that field depends on the class.
    put(4, if width == 8 { &[1, 5] } else { &[1] });
    put(width, &[0, BASE, BASE, size, size]);
    put(4, if width == 8 { &[] } else { &[5] });
    put(width, &[0x1_0000]);
    file.extend(code);
    Some(file)
}

#[cfg(test)]
mod tests {
    use starling_wire::options::Storage;

    use super::*;

    #[test]
    fn a_share_is_mounted_with_its_sealed_options_which_no_label_has() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "password=hunter2").unwrap();
        let share = |options: &str| Storage::Remote {
            kind: "cifs".to_owned(),
            device: "//nas/films".to_owned(),
            options: options.to_owned(),
        };
        let mut main = Container::default();
        ContainerOptions::edit(&mut main.runtime.labels, |options| {
            options
                .storage
                .insert("films".to_owned(), share("SEALED_WORD_SHARE_1"))
        });
        let variables = ["SEALED_WORD_SHARE_1", "PASSWORD"];
        let task = Launch {
            env: variables
                .map(|name| secrets::secret_variable(name, file.path()))
                .into(),
            ..crate::containers::tests::launch()
        };
        let sandbox = launch(&task, &main);
        assert_eq!(sandbox.env.len(), 1);
        let mut container = sandbox.container.as_deref().unwrap().clone();
        let options = secrets::with_shares(&sandbox, &container).unwrap();
        assert_eq!(options.storage["films"], share("password=hunter2"));
        let resolved = secrets::resolve(&sandbox, &mut container).unwrap();
        assert!(!format!("{resolved:?}{container:?}").contains("hunter2"));
    }

    #[test]
    fn the_code_follows_the_headers() {
        for (arch, start, first) in [("amd64", 120, 0xb8), ("arm64", 120, 0), ("arm", 84, 0x1d)] {
            let file = program(arch).unwrap();
            assert_eq!(
                file[24..28],
                (0x40_0000 + start as u32).to_le_bytes(),
                "{arch}"
            );
            assert_eq!(file[start], first, "{arch}");
        }
        assert_eq!(program("s390x"), None);
    }
}

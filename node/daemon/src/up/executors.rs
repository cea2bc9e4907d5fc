//! Configures the executors from the flags and the data directory.

use std::path::{Path, PathBuf};

use starling_driver::launch;
use starling_engine::RecoveredTask;
use starling_exec::{
    ContainersConfig, ExecConfig, ExecError, ExecEvents, Executors, Qemu, Sockets,
};
use starling_local::identity::DataDir;

use crate::cli::UpArgs;

/// Opens the executors, and returns the tasks that they still hold.
pub(super) async fn open(
    args: &UpArgs,
    data: &DataDir,
    node: String,
) -> Result<(Executors, Vec<RecoveredTask>, ExecEvents), ExecError> {
    let sockets = match &args.docker_host {
        _ if args.no_containers => Sockets::Off,
        Some(path) => Sockets::Only(path.clone()),
        None => Sockets::from_environment(),
    };
    let containers = ContainersConfig {
        node,
        sockets,
        image_cache: args.image_cache,
        docker_config: args.docker_config.clone(),
    };
    let qemu = match &args.qemu {
        _ if args.no_vms => Qemu::Off,
        Some(path) => Qemu::Only(path.clone()),
        None => Qemu::Usual,
    };
    let mut processes = processes(data.path());
    processes.clean_environment = data.isolates() && !args.inherit_env;
    processes.log_limit = args.output_limit;
    (processes.logs_bytes, processes.logs_tasks) = (args.output_total, args.output_tasks);
    let opened = Executors::open(processes, containers, &qemu).await;
    let (executors, held, events) = opened?;
    Ok((
        executors,
        held.into_iter().map(launch::held_task).collect(),
        events,
    ))
}

fn processes(data_dir: &Path) -> ExecConfig {
    // `/proc/self/exe` still refers to this program after an upgrade has replaced the file.
    let exe = PathBuf::from("/proc/self/exe");
    let exe = std::fs::read_link(&exe)
        .ok()
        .filter(|path| path.exists())
        .map_or(exe, crate::runner_program::beside);
    let dir = data_dir.join("tasks");
    let mut config = ExecConfig::new(&dir, exe);
    config.runner_args = vec!["runner".into(), dir.into()];
    config.enter_args = vec!["enter".into()];
    config
}

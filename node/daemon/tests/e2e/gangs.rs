//! Runs the Open MPI recipe of docs/batch/gangs.md on three nodes in network namespaces, while batch work competes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use starling_testing::has_programs;

use crate::partitions::wires;
use crate::world::{EXE, World, all_succeeded_once, program};

const PAGE: &str = include_str!("../../../../docs/batch/gangs.md");
const NODES: usize = 3;
/// Each rank contributes its number plus one, and prints the sum with the member that it runs in.
const ALLREDUCE: &str = r#"
#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>

int main(int argc, char **argv) {
    int rank, own, sum;
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    own = rank + 1;
    MPI_Allreduce(&own, &sum, 1, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
    printf("rank %d in member %s: sum %d\n", rank, getenv("STARLING_INDEX"), sum);
    return MPI_Finalize();
}
"#;

/// The code block that the page marks with this name.
fn block(name: &str) -> &'static str {
    let (_, rest) = PAGE
        .split_once(&format!("<!-- test: {name} -->\n"))
        .unwrap();
    let (_, rest) = rest.split_once('\n').unwrap();
    rest.split_once("```").unwrap().0
}

fn write_script(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
}

/// Writes the job's files to `dir`, and returns the path of the job file.
async fn write_job(dir: &Path) -> String {
    let path = |name: &str| dir.join(name).display().to_string();
    fs::write(path("allreduce.c"), ALLREDUCE).unwrap();
    program("mpicc", &["-o", &path("allreduce"), &path("allreduce.c")])
        .await
        .ok();
    write_script(&dir.join("mpi-gang"), block("mpi-gang"));
    // The nodes share one file system, so each task needs the data directory of its own node.
    let root = dir.display();
    let client = format!("#!/bin/sh\nSTARLING_DATA_DIR={root}/$STARLING_NODE exec {EXE} \"$@\"\n");
    write_script(&dir.join("starling"), &client);
    let env = format!(
        "[env]\nPATH = \"{root}:{}\"\nOMPI_ALLOW_RUN_AS_ROOT = \"1\"\nOMPI_ALLOW_RUN_AS_ROOT_CONFIRM = \"1\"\n",
        std::env::var("PATH").unwrap()
    );
    fs::write(path("mpi.toml"), [block("mpi.toml"), &env].concat()).unwrap();
    path("mpi.toml")
}

#[tokio::test]
async fn open_mpi_runs_on_three_nodes_while_batch_work_competes() {
    if !has_programs(&["mpicc", "mpirun"]) {
        return;
    }
    let Some(wires) = wires(NODES) else { return };
    let world = World::on(&wires, NODES).await;
    let file = write_job(world.root()).await;

    // Four tasks fill a node, and more are always waiting. A member needs the capacity of several at once.
    let cores = std::thread::available_parallelism().unwrap().get();
    let cpu = format!("{}m", cores * 250);
    let flags = [
        "--count",
        "5000",
        "--cpu",
        &cpu,
        "--",
        "sh",
        "-c",
        "sleep 2.$((STARLING_INDEX % 10))",
    ];
    let batch = world.submit(1, &flags).await;
    world
        .job_when(1, &batch, |job| job.summary.running as usize > 3 * NODES)
        .await;

    let applied = world.cli(0, &["apply", "--wait", "-f", &file]).await;
    let output = world.cli(0, &["logs", "mpi.0"]).await;
    assert_eq!(applied.code, 0, "{applied:#?}\n{output:#?}");
    let mut lines: Vec<&str> = output.out.lines().collect();
    lines.sort_unstable();
    assert_eq!(
        lines,
        [0, 1, 2].map(|rank| format!("rank {rank} in member {rank}: sum 6")),
        "{output:#?}"
    );
    let jobs = world.client(0).jobs().await.unwrap().items;
    let gang = jobs.iter().find(|job| job.name == "mpi").unwrap();
    let gang = world.over(0, &gang.id).await;
    all_succeeded_once(&gang, 3);
    let mut nodes: Vec<_> = gang
        .tasks
        .iter()
        .map(|task| &task.node.as_ref().unwrap().name)
        .collect();
    nodes.sort();
    assert_eq!(nodes, ["node-0", "node-1", "node-2"]);

    let competing = world.client(1).job_summary(&batch).await.unwrap();
    assert!(
        competing.pending > 0 && competing.failed == 0,
        "{competing:?}"
    );
    world.cli(1, &["stop", &batch]).await.ok();
    world.over(1, &batch).await;
    world.end().await;
}

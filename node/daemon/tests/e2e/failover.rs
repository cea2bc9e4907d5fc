//! Nodes are killed permanently, with their tasks. The remaining owners take over, and every survivor reports the same
//! result for each task, once.

use starling_api::{JobDetail, NodeState, TaskState};

use crate::completions::Completions;
use crate::world::{SOON, World, all_succeeded_once, until};

/// Waits until `owners` nodes have a complete replica of the job.
async fn wait_for_replicas(world: &World, at: usize, job: &str, owners: usize) {
    let client = world.client(at);
    until("the job is replicated", SOON, async || {
        let detail = client.job(job).await.map_err(|error| error.to_string())?;
        if detail.owners.len() == owners && detail.copies as usize == owners {
            Ok(())
        } else {
            Err(format!("{} of {:?}", detail.copies, detail.owners))
        }
    })
    .await;
}

/// A node's role in a job.
#[derive(Clone, Copy, Debug)]
enum Role {
    /// Accepted the job and is its acting owner.
    ActingOwner,
    /// Stores a job replica.
    Owner,
    /// Runs some of the tasks.
    Host,
}

/// A cluster whose members are killed one by one.
struct ShrinkingCluster {
    world: World,
    /// The surviving members.
    left: Vec<usize>,
}

impl ShrinkingCluster {
    async fn of(count: usize) -> Self {
        Self {
            world: World::of(count).await,
            left: (0..count).collect(),
        }
    }

    /// Kills a node of this role while a job of a hundred tasks runs.
    async fn kill(&mut self, role: Role) {
        let world = &mut self.world;
        let acting_owner = self.left[0];
        // Size the tasks so that all run at once and every node gets some.
        let nodes = world.client(acting_owner).nodes().await.unwrap().items;
        let living = nodes.iter().filter(|node| node.state == NodeState::Alive);
        let capacity: u32 = living.map(|node| node.capacity.cpu_millis).sum();
        let cpu = format!("{}m", capacity * 8 / 10 / 100);
        // No task ends before the kill: an owner can die between replicating a result and reporting it.
        let gate = tempfile::NamedTempFile::new_in(world.root()).unwrap();
        gate.as_file().lock().unwrap();
        let wait = ["flock", "--shared", gate.path().to_str().unwrap(), "true"];
        let args = [&["--count", "100", "--cpu", &cpu, "--"], &wait[..]].concat();
        let ends = Completions::at_each(world, &self.left).await;
        let job = world.submit(acting_owner, &args).await;
        wait_for_replicas(world, acting_owner, &job, self.left.len().min(3)).await;
        let all_run = |job: &JobDetail| job.summary.running == 100;
        let seen = world.job_when(acting_owner, &job, all_run).await;
        let owns = |at: &usize| seen.owners.iter().any(|o| o.name == world.member(*at).name);
        let victim = match role {
            Role::ActingOwner => Some(&acting_owner),
            Role::Owner => self.left[1..].iter().find(|at| owns(at)),
            Role::Host => self.left.iter().find(|at| !owns(at)),
        };
        let victim = *victim.unwrap();
        let name = world.member(victim).name.clone();
        let there = |task: &starling_api::TaskView| {
            task.state == TaskState::Running
                && task.node.as_ref().is_some_and(|node| node.name == name)
        };
        assert!(seen.tasks.iter().any(there), "{name} runs none");
        world.fleet.kill(victim, false);
        gate.as_file().unlock().unwrap();
        self.left.retain(|at| *at != victim);

        for at in &self.left {
            world
                .node_when(*at, &name, SOON, |node| node.state == NodeState::Dead)
                .await;
            let finished = world.over(*at, &job).await;
            all_succeeded_once(&finished, 100);
            assert_ne!(
                finished.summary.owner.name, name,
                "a dead node is the acting owner"
            );
            let mut tasks = seen.tasks.iter().zip(&finished.tasks);
            assert!(tasks.any(|(before, after)| after.epoch > before.epoch));
            let page = world.cli(*at, &["inspect", &job]).await.ok();
            assert!(page.contains(" acting"), "{page}");
            let jobs = world.client(*at).jobs().await.unwrap().items;
            let listed = jobs.iter().filter(|listed| listed.id == job).count();
            assert_eq!(listed, 1, "{jobs:?}");
        }
        let of_survivors = self.left.iter().map(|at| world.member(*at).name.as_str());
        for name in of_survivors {
            let ends = ends.iter().find(|ends| ends.member() == name).unwrap();
            ends.assert_reported_once(&job, 100).await;
        }
    }
}

#[tokio::test]
async fn jobs_survive_the_loss_of_a_host_an_owner_and_the_acting_owner() {
    let mut cluster = ShrinkingCluster::of(4).await;
    cluster.kill(Role::Host).await;
    cluster.kill(Role::Owner).await;
    cluster.kill(Role::ActingOwner).await;
    cluster.world.end().await;
}

#[tokio::test]
async fn a_job_can_be_stopped_at_the_surviving_node() {
    let mut world = World::of(2).await;
    let job = world
        .submit(0, &["--count", "3", "--", "sleep", "600"])
        .await;
    wait_for_replicas(&world, 0, &job, 2).await;
    world.fleet.kill(0, false);
    world.cli(1, &["stop", &job]).await.ok();
    let finished = world.over(1, &job).await;
    assert_eq!(finished.summary.stopped, 3, "{finished:?}");
    world.end().await;
}

//! The simulated cluster, its faults, and the commands of its user.

use std::time::Duration;

use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use starling_engine::declared::{Apply, Change, Edit, Provenance};
use starling_engine::{Command, Engine};
use starling_sim::sim::{Options, World};
use starling_sorted::SortedMap;
use starling_wire::declared::{Entry, Name, Repository};
use starling_wire::{JobSpec, NodeId, Restart, Time};

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// The projects that the user applies.
pub(super) const MANUAL: [&str; 2] = ["home", "wiki"];
pub(super) const FOLLOWED: &str = "shop";
/// The error of a wrong clock, in seconds.
const CLOCK_ERROR: i64 = 30 * 86_400;

/// The state that the user has last asked for.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Goal {
    Runs(u32),
    /// Only its database is stopped.
    Stopped(u32),
    /// Its services have the versions of a backup, which may have been taken during an update.
    Restored {
        versions: [u32; 2],
        is_stopped: bool,
    },
    /// It runs the head of the branch, or the version of a restore.
    Follows,
    Down,
}

pub(super) struct Cluster {
    pub(super) world: World,
    pub(super) rng: ChaCha8Rng,
    pub(super) seed: u64,
    /// The number of the latest commit.
    pub(super) head: u32,
    /// The version of the secret that the followed project uses.
    pub(super) secret: u32,
    pub(super) goals: SortedMap<&'static str, Goal>,
    /// The head at the time of the last restore of the followed project, and the versions that it has restored.
    pub(super) restored: Option<(u32, [u32; 2])>,
    /// Whether no further faults come.
    pub(super) is_calm: bool,
    /// The nodes on the small side of the partition.
    apart: Vec<NodeId>,
    /// For each project, the time of the user's last command.
    last_commands: SortedMap<&'static str, Time>,
    versions: u32,
}

pub(super) fn volumes(project: &str) -> [String; 2] {
    ["data", "wal"].map(|name| format!("{project}_{name}"))
}

/// A database with two volumes, and a service without any.
pub(super) fn jobs(project: &str, version: u32) -> Vec<JobSpec> {
    let job = |name: &str, volumes: &[String]| {
        let mut spec = JobSpec {
            project: project.to_owned(),
            name: name.to_owned(),
            command: ["sim", "360000000", "0"].map(str::to_owned).into(),
            env: [("VERSION".to_owned(), version.to_string())].into(),
            count: 1,
            attempts: u32::MAX,
            restart: Restart::Always,
            volumes: volumes.to_vec(),
            ..JobSpec::default()
        };
        spec.need.cpu = 10;
        spec
    };
    vec![job("db", &volumes(project)), job("web", &[])]
}

pub(super) fn version_of(spec: &JobSpec) -> u32 {
    spec.env["VERSION"].parse().unwrap()
}

fn database(project: &str) -> Name {
    (project.to_owned(), "db".to_owned())
}

/// The times of the commands for a project that a node's table has.
fn stamps(engine: &Engine, project: &str) -> Vec<Time> {
    let stamps = engine
        .declarations()
        .entries()
        .filter_map(|entry| match entry {
            Entry::Project(it) if it.name == project => Some(it.down.stamp),
            Entry::Follow(it) if it.project == project => Some(it.stamp),
            Entry::Revision(it) if it.project == project => Some(it.stamp),
            Entry::Service(it) if it.name.0 == project => Some(it.run.stamp),
            _ => None,
        });
    stamps.map(|stamp| stamp.at).collect()
}

impl Cluster {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut options = Options::new(rng.random_range(3..=5));
        for machine in &mut options.machines {
            let labels = [("process-volumes", "kept"), ("volume-copies", "made")];
            machine
                .labels
                .extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
        }
        let mut world = World::new(seed, options);
        assert!(world.run_until(20 * SECOND, World::is_formed));
        world.lock(&world.nodes(), &[]);
        world.run_for(20 * SECOND);
        Self {
            world,
            rng,
            seed,
            head: 1,
            secret: 1,
            goals: SortedMap::new(),
            restored: None,
            is_calm: false,
            apart: Vec::new(),
            last_commands: SortedMap::new(),
            versions: 1_000,
        }
    }

    pub(super) fn live(&self) -> Vec<NodeId> {
        let mut nodes = self.world.nodes();
        nodes.retain(|node| self.world.engine(*node).is_some());
        nodes
    }

    /// The engine of a node, if a call from another one reaches it.
    pub(super) fn reach(&self, from: NodeId, to: NodeId) -> Option<&Engine> {
        let is_connected = self.apart.contains(&from) == self.apart.contains(&to);
        self.world
            .engine(from)
            .and_then(|_| self.world.engine(to))
            .filter(|_| is_connected)
    }

    /// The node and the spec of each running task of a project.
    pub(super) fn tasks(&self, project: &str) -> Vec<(NodeId, &JobSpec)> {
        let machines = self.world.machines.iter();
        let tasks =
            machines.flat_map(|machine| machine.tasks.values().map(|task| (machine.node, task)));
        let running =
            tasks.filter(|(_, task)| task.ended.is_none() && task.spec.project == project);
        running.map(|(node, task)| (node, &*task.spec)).collect()
    }

    /// Returns whether the node has accepted the command.
    pub(super) fn ask(&mut self, node: NodeId, command: Command) -> bool {
        let shown = format!("{command:?}");
        let request = self.world.command(node, command);
        self.world
            .run_until(20 * SECOND, |world| world.replies.contains_key(&request));
        let reply = self.world.replies.get(&request);
        println!(
            "{:?} {}: {shown:.300} -> {reply:?}",
            self.world.now(),
            node.short()
        );
        matches!(reply, Some(Ok(_)))
    }

    /// Lets time pass while the repository is polled.
    pub(super) fn pass(&mut self, time: Duration) {
        let end = self.world.now() + time;
        while self.world.now() < end {
            self.world.run_for(2 * SECOND);
            self.poll();
        }
    }

    /// Causes or ends a fault, and lets time pass.
    pub(super) fn disturb(&mut self) {
        let nodes = self.world.nodes();
        let node = *nodes.choose(&mut self.rng).unwrap();
        let is_up = self.world.engine(node).is_some();
        match self.rng.random_range(0..14) {
            _ if self.is_calm => return,
            0..6 if !is_up => self.world.boot(node),
            0 => self.world.kill(node, false),
            1 => self.world.unplug(node),
            2 if self.apart.is_empty() => {
                self.apart = vec![node];
                let others = Vec::from_iter(nodes.into_iter().filter(|other| *other != node));
                self.world.cut(&[node], &others);
            }
            2 | 3 | 6 => self.repair(),
            4 | 7 if is_up => {
                let on = self.rng.random_ratio(2, 3);
                let deadline = on.then_some(SECOND);
                self.ask(node, Command::Drain { on, deadline });
            }
            5 => self.world.set_clock(
                node,
                *[CLOCK_ERROR, -CLOCK_ERROR, 0]
                    .choose(&mut self.rng)
                    .unwrap(),
            ),
            _ => {}
        }
        let seconds = *[0, 0, 2, 10, 30].choose(&mut self.rng).unwrap();
        self.pass(seconds * SECOND);
    }

    pub(super) fn repair(&mut self) {
        self.apart.clear();
        self.world.heal();
        for node in self.world.nodes() {
            if self.world.engine(node).is_none() {
                self.world.boot(node);
            }
        }
    }

    /// Ends all faults but the wrong clocks, and waits for the cluster to settle.
    pub(super) fn recover(&mut self) {
        self.is_calm = true;
        self.repair();
        self.world.run_for(5 * SECOND);
        for node in self.world.nodes() {
            self.ask(
                node,
                Command::Drain {
                    on: false,
                    deadline: None,
                },
            );
        }
        self.pass(150 * SECOND);
    }

    /// A node that knows the user's last command for a project. The order of the user's commands is then beyond doubt,
    /// while the polls are concurrent to them.
    pub(super) fn informed(&mut self, project: &str) -> Option<NodeId> {
        let last = self.last_commands.get(project).copied();
        let mut nodes = self.live();
        nodes.retain(|node| {
            last.is_none_or(|last| {
                stamps(self.world.engine(*node).unwrap(), project).contains(&last)
            })
        });
        nodes.choose(&mut self.rng).copied()
    }

    /// Returns whether the node has accepted the user's command.
    pub(super) fn command_on(
        &mut self,
        node: NodeId,
        project: &'static str,
        change: Change,
    ) -> bool {
        let is_accepted = self.ask(node, Command::Declare(change));
        if is_accepted {
            let stamps = stamps(self.world.engine(node).unwrap(), project);
            self.last_commands
                .insert(project, stamps.into_iter().max().unwrap());
        }
        is_accepted
    }

    fn command(&mut self, project: &'static str, change: Change, goal: Goal) {
        if let Some(node) = self.informed(project)
            && self.command_on(node, project, change)
        {
            self.goals.insert(project, goal);
        }
    }

    pub(super) fn deploy(&mut self, project: &'static str) {
        self.versions += 1;
        let apply = Apply {
            project: project.to_owned(),
            jobs: jobs(project, self.versions),
            provenance: Some(Provenance::default()),
            ..Apply::default()
        };
        self.command(project, Change::Apply(apply), Goal::Runs(self.versions));
    }

    pub(super) fn stop_database(&mut self, project: &'static str) {
        if let Some(Goal::Runs(version)) = self.goals.get(project).cloned() {
            self.command(
                project,
                Change::Edit(database(project), Edit::stop()),
                Goal::Stopped(version),
            );
        }
    }

    pub(super) fn take_down(&mut self, project: &'static str) {
        self.command(project, Change::Down(project.to_owned()), Goal::Down);
    }

    pub(super) fn follow(&mut self) {
        if self.goals.get(FOLLOWED) != Some(&Goal::Follows) {
            let change = Change::Follow(FOLLOWED.to_owned(), Some(Repository::default()));
            self.command(FOLLOWED, change, Goal::Follows);
            self.restored = None;
        }
    }

    /// Ends the following, and applies a version by hand.
    pub(super) fn unfollow_and_fix(&mut self) {
        if self.goals.get(FOLLOWED) == Some(&Goal::Follows)
            && let Some(node) = self.informed(FOLLOWED)
            && self.command_on(node, FOLLOWED, Change::Follow(FOLLOWED.to_owned(), None))
        {
            self.deploy(FOLLOWED);
            assert!(matches!(self.goals[FOLLOWED], Goal::Runs(_)));
        }
    }

    /// The names and versions of the tasks that a project runs.
    pub(super) fn running(&self, project: &str) -> Vec<(&str, u32)> {
        let tasks = self.tasks(project).into_iter();
        let mut running = Vec::from_iter(tasks.map(|(_, spec)| (&*spec.name, version_of(spec))));
        running.sort_unstable();
        running
    }

    /// No poll has undone a command, and none is missing.
    pub(super) fn check_goals(&self) {
        for (project, goal) in &self.goals {
            let both = |version: u32| vec![("db", version), ("web", version)];
            let expected = match (goal, self.restored) {
                (Goal::Runs(version), _) => both(*version),
                (Goal::Stopped(version), _) => vec![("web", *version)],
                (
                    Goal::Restored {
                        versions: [_, web],
                        is_stopped: true,
                    },
                    _,
                ) => vec![("web", *web)],
                (
                    Goal::Restored {
                        versions: [db, web],
                        ..
                    },
                    _,
                ) => vec![("db", *db), ("web", *web)],
                (Goal::Follows, Some((head, [db, web]))) if head == self.head => {
                    vec![("db", db), ("web", web)]
                }
                (Goal::Follows, _) => both(self.head),
                (Goal::Down, _) => Vec::new(),
            };
            assert_eq!(
                self.running(project),
                expected,
                "seed {}: {project} is {goal:?}",
                self.seed
            );
        }
    }
}

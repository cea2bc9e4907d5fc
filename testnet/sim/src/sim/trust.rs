//! Clusters with a membership log.

use std::time::Duration;

use starling_engine::trust::{Log, TrustCommand};
use starling_engine::{Command, CommandError, Saved};
use starling_wire::NodeId;
use starling_wire::trust::{Action, GrantedLabels, NodeRole};

use super::signer::SimSigner;
use super::world::World;

impl World {
    /// The signer of a node, a token or a recovery key. Any 32 bytes are a key in a simulation.
    pub fn signer(&self, key: NodeId) -> SimSigner {
        self.signers[0].of(key)
    }

    /// Gives the listed machines the log of a locked cluster, which the first admin has founded. Other machines are
    /// strangers to them.
    ///
    /// # Panics
    /// Panics if there is no admin.
    pub fn lock(&mut self, admins: &[NodeId], workers: &[NodeId]) {
        self.lock_with(admins, workers, Vec::new());
    }

    /// Like [`World::lock`], with further entries.
    pub(crate) fn lock_with(&mut self, admins: &[NodeId], workers: &[NodeId], more: Vec<Action>) {
        let founder = self.signer(admins[0]);
        let genesis = Action::Genesis {
            cluster: [0; 8],
            proof: None,
            admins: admins[1..].to_vec(),
            locked: true,
        };
        let grants = workers.iter().map(|node| Action::Grant {
            node: *node,
            role: NodeRole::Worker,
            labels: GrantedLabels::new(),
        });
        // In a cluster with workers, the admins would record the names within seconds.
        let members = admins.iter().chain(workers).filter(|_| !workers.is_empty());
        let names =
            members.filter_map(|node| Some((*node, self.machines.get(node)?.fixed.name.clone())));
        let names: Vec<_> = names.collect();
        let names = names
            .chunks(32)
            .map(|it| Action::Names(it.iter().cloned().collect()));
        let mut log = Log::default();
        for action in [genesis].into_iter().chain(grants).chain(names).chain(more) {
            let appended = log.append(&founder, self.now, action);
            appended.expect("the founder is an admin");
        }
        let saves = Saved::default().set_trust_log(&log);
        for node in admins.iter().chain(workers) {
            if let Some(machine) = self.machines.get_mut(node) {
                let rows = saves.iter().map(|it| (it.key.clone(), it.value.clone()));
                machine.disk.write(rows);
            }
            self.command(*node, Command::Trust(TrustCommand::Adopt(log.signed())));
        }
        self.run_for(Duration::ZERO);
    }

    /// Changes the log on one node, and runs until the change is on its disk.
    ///
    /// # Panics
    /// Panics if the node does not reply within five seconds.
    pub fn trust(&mut self, node: NodeId, command: TrustCommand) -> Result<(), CommandError> {
        let request = self.command(node, Command::Trust(command));
        let has_reply = |world: &Self| world.replies.contains_key(&request);
        assert!(
            self.run_until(Duration::from_secs(5), has_reply),
            "{node:?} did not reply"
        );
        self.replies[&request].clone().map(drop)
    }
}

//! Spreads the table among admins, and answers a command when its rows are on enough disks.

use std::time::Duration;

use rand::RngExt;
use rand::seq::{IteratorRandom, SliceRandom};
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::declared::{DeclaredMessage, Entry, Verb};
use starling_wire::job::MAX_COUNT;
use starling_wire::replicas::MAX_OWNERS;
use starling_wire::{JobId, NodeId};

use super::{is_holder, other_holders};
use crate::config::REPLICATION_TIMEOUT;
use crate::context::Ctx;
use crate::declared::{Key, name_of};
use crate::effect::{Effect, Event, EventKind, Reply};
use crate::input::RequestId;
use crate::owner::Owner;
use crate::owner::timers::Timer;
use crate::table::{Row, chunks};

/// Maximum number of times that a command waits for another admin.
const MAX_WAITS: u32 = 3;
/// Number of bytes after which a comparison sends no further bucket.
const MAX_TRANSFER: usize = 1 << 20;
/// Time for a comparison with another owner.
const CONFIRMATION_TIME: Duration = Duration::from_secs(1);
/// Number of members up to which a node compares its table with every peer that differs.
const SMALL_CLUSTER: usize = 16;
/// Minimum time between comparisons in a larger cluster.
const COMPARISON_PAUSE: Duration = Duration::from_secs(5);

/// A command whose rows are being stored.
pub(super) struct PendingCommand {
    reply: Reply,
    rows: Vec<Entry>,
    /// The number of its first message.
    first: u64,
    /// The unacknowledged messages to each node that was asked, including this one.
    missing: SortedMap<NodeId, SortedSet<u64>>,
    waits: u32,
}

const fn command_name(verb: Verb) -> &'static str {
    match verb {
        Verb::Apply => "apply",
        Verb::Rollback => "rollback",
        Verb::Scale => "scale",
        Verb::Start => "start",
        Verb::Stop => "stop",
        Verb::Down => "down",
    }
}

impl Owner {
    pub(crate) fn declared_message(
        &mut self,
        from: NodeId,
        message: DeclaredMessage,
        ctx: &mut Ctx<'_>,
    ) {
        let table = self.declarations();
        match message {
            DeclaredMessage::Fetched(job, error) => self.on_fetched(from, job, error, ctx),
            DeclaredMessage::HandOver(job) if !ctx.is_admin(&ctx.me) => {
                _ = self.request_admin(job, ctx)
            }
            _ if !is_holder(&ctx.me, ctx.gossip) => {}
            DeclaredMessage::Sum(sum) if sum != table.sum() => self.begin_comparison(from, ctx),
            DeclaredMessage::Buckets(sums, is_reply) => {
                let (mut buckets, mut rows, mut size) = (table.differing(&sums), Vec::new(), 0);
                buckets.shuffle(ctx.rng);
                while size < MAX_TRANSFER
                    && let Some(bucket) = buckets.pop()
                {
                    size += bucket.iter().map(Row::size).sum::<usize>();
                    rows.extend(bucket);
                }
                ctx.send_rows(&table.rows(rows.iter().map(Row::key).collect()), from);
                if !is_reply {
                    ctx.send(
                        from,
                        DeclaredMessage::Buckets(table.bucket_sums(), true).into(),
                    );
                }
            }
            DeclaredMessage::Entries(rows) => self.receive_rows(from, rows, ctx),
            DeclaredMessage::Store(number, rows) => {
                self.receive_rows(from, rows, ctx);
                ctx.send_after(from, DeclaredMessage::Stored(number).into());
            }
            DeclaredMessage::Stored(number) => {
                let mut commands = self.reconciler.commands.iter_mut();
                if let Some(request) = commands.find_map(|(request, it)| {
                    it.missing
                        .get_mut(&from)?
                        .remove(&number)
                        .then_some(*request)
                }) {
                    self.answer_if_stored(request, ctx);
                }
            }
            DeclaredMessage::Locate(jobs) => self.on_locate(from, jobs, ctx),
            DeclaredMessage::Located(jobs) => self.on_located(&jobs),
            DeclaredMessage::Orphans(orphans) => self.on_orphans(from, &orphans, ctx),
            _ => {}
        }
    }

    /// While many rows spread, all checksums differ, and each new link would transfer much of the table.
    fn begin_comparison(&mut self, peer: NodeId, ctx: &mut Ctx<'_>) {
        if ctx.gossip.live_count() > SMALL_CLUSTER
            && !self.replication.co_owners().contains(&peer)
            && !ctx.gossip.is_metered(&peer)
        {
            if ctx.now < self.reconciler.next_comparison {
                return;
            }
            self.reconciler.next_comparison = ctx.now + COMPARISON_PAUSE;
        }
        ctx.send(
            peer,
            DeclaredMessage::Buckets(self.declarations().bucket_sums(), false).into(),
        );
    }

    fn receive_rows(&mut self, from: NodeId, mut rows: Vec<Entry>, ctx: &mut Ctx<'_>) {
        rows.retain(|row| match row {
            Entry::Definition(_, spec) => spec.check().is_ok(),
            Entry::Orders(it) => it.scaled.1 <= MAX_COUNT,
            Entry::Service(it) => it.current.iter().all(|it| it.owners.len() <= MAX_OWNERS),
            _ => true,
        });
        let (me, gossip) = (ctx.me, ctx.gossip);
        let name = |node: NodeId| {
            gossip
                .member(&node)
                .and_then(|it| it.fixed)
                .map_or_else(|| node.short(), |it| it.name.clone())
        };
        let conflicts = rows
            .iter()
            .flat_map(|row| self.declarations().conflicts(row, me));
        let conflicts: SortedMap<_, _> = conflicts.map(|it| (it.0.name.clone(), it)).collect();
        for (service, lost, won, stamp) in conflicts.into_values() {
            let (lost, won, there) = (
                command_name(lost),
                command_name(won),
                name(stamp.node.unwrap_or(from)),
            );
            let detail = format!(
                "`{lost}` on {} and `{won}` on {there} were concurrent; the later `{won}` applies",
                name(me)
            );
            let job = service.current.as_ref().map(|it| it.job);
            ctx.event(Event {
                kind: EventKind::JobUpdated,
                job,
                task: None,
                node: None,
                detail,
            });
        }
        let changed = self.reconciler.merge(rows, ctx);
        if !changed.is_empty() {
            ctx.push_rows(&self.declarations().rows(changed), Some(from));
        }
    }

    /// Sends the rows that this node has written to the linked admins, and to the acting owners.
    pub(super) fn push_declarations(&mut self, ctx: &mut Ctx<'_>) {
        let keys = std::mem::take(&mut self.reconciler.unsent);
        let rows = self.declarations().rows(keys);
        if rows.is_empty() {
            return;
        }
        ctx.push_rows(&rows, None);
        let actors = rows.iter().filter_map(|row| match row {
            Entry::Service(it) => Some(it.current.as_ref()?.actor),
            _ => None,
        });
        for actor in actors.collect::<SortedSet<_>>() {
            if actor != ctx.me
                && !ctx.gossip.is_linked(&actor)
                && ctx.is_alive(&actor)
                && is_holder(&actor, ctx.gossip)
            {
                ctx.send_rows(&rows, actor);
            }
        }
    }

    /// Among many workers, admins are seldom linked to each other.
    pub(super) fn compare_with_unlinked(&mut self, ctx: &mut Ctx<'_>) {
        let gossip = ctx.gossip;
        if !is_holder(&ctx.me, gossip)
            || self.declarations().is_empty()
            || gossip.live().all(|it| ctx.is_admin(&it))
        {
            return;
        }
        self.seek_admins(ctx);
        let peers = other_holders(gossip)
            .filter(|it| !gossip.is_metered(it) && !gossip.is_metered(&ctx.me));
        if let Some(peer) = peers.choose(ctx.rng) {
            ctx.send(peer, DeclaredMessage::Sum(self.declarations().sum()).into());
        }
    }

    /// Keeps the next admins in the order of IDs in a partial view.
    pub(super) fn seek_admins(&mut self, ctx: &Ctx<'_>) {
        let members = ctx.gossip.roster().members();
        let ring = members
            .range(ctx.me..)
            .chain(members.range(..ctx.me))
            .map(|it| *it.0);
        for admin in ring
            .filter(|it| *it != ctx.me && ctx.is_admin(it))
            .take(MAX_OWNERS)
        {
            self.reconciler.keep_in_view(admin, ctx);
        }
    }

    /// Another owner has stopped or scaled a job. This node must not undo that only because it lacks the command.
    pub(in crate::owner) fn confirm_with(&mut self, from: NodeId, id: JobId, ctx: &mut Ctx<'_>) {
        let Some(job) = self.jobs.get(&id).filter(|job| self.is_declared(&job.spec)) else {
            return;
        };
        self.reconciler.note_change(job);
        if job.actor == ctx.me || job.is_stopping() {
            self.reconciler
                .unconfirmed
                .insert(name_of(&job.spec), ctx.reply_deadline(CONFIRMATION_TIME));
        }
        if job.actor == ctx.me {
            self.compare_declarations(from, ctx);
        }
    }

    pub(crate) fn compare_declarations(&self, peer: NodeId, ctx: &mut Ctx<'_>) {
        if !self.declarations().is_empty()
            && is_holder(&ctx.me, ctx.gossip)
            && is_holder(&peer, ctx.gossip)
        {
            ctx.send(peer, DeclaredMessage::Sum(self.declarations().sum()).into());
        }
    }

    /// Answers a command when this node and another admin have stored these rows.
    pub(super) fn reply_when_declared(
        &mut self,
        request: RequestId,
        reply: Reply,
        keys: SortedSet<Key>,
        ctx: &mut Ctx<'_>,
    ) {
        // An acknowledgement from before a restart must not count.
        let first = ctx.rng.random::<u64>() >> 1;
        ctx.send_after(ctx.me, DeclaredMessage::Stored(first).into());
        let (rows, missing) = (
            self.declarations().rows(keys),
            [(ctx.me, [first].into())].into(),
        );
        self.reconciler.commands.insert(
            request,
            PendingCommand {
                reply,
                rows,
                first,
                missing,
                waits: 0,
            },
        );
        self.send_command_rows(request, ctx);
    }

    /// Sends the rows of an unanswered command to further admins, or again.
    pub(in crate::owner) fn send_command_rows(&mut self, request: RequestId, ctx: &mut Ctx<'_>) {
        let Some(command) = self.reconciler.commands.get_mut(&request) else {
            return;
        };
        command.waits += 1;
        if command.waits > MAX_WAITS {
            return self.answer_if_stored(request, ctx);
        }
        let mut peers: Vec<_> = other_holders(ctx.gossip).collect();
        peers.order_by_key(|it| {
            (
                command.missing.contains_key(it),
                !ctx.gossip.is_linked(it),
                ctx.gossip.is_metered(it),
            )
        });
        for peer in peers.into_iter().take(MAX_OWNERS - 1) {
            let messages: Vec<_> = (command.first..).zip(chunks(&command.rows)).collect();
            let missing = command
                .missing
                .entry(peer)
                .or_insert_with(|| messages.iter().map(|it| it.0).collect());
            for (number, rows) in messages.into_iter().filter(|it| missing.contains(&it.0)) {
                ctx.send(peer, DeclaredMessage::Store(number, rows.to_vec()).into());
            }
        }
        self.timers.set(
            ctx.reply_deadline(REPLICATION_TIMEOUT),
            Timer::Declaration(request),
        );
    }

    fn answer_if_stored(&mut self, request: RequestId, ctx: &mut Ctx<'_>) {
        let Some(command) = self.reconciler.commands.get(&request) else {
            return;
        };
        let copies = command.missing.values().filter(|it| it.is_empty()).count();
        let is_due = copies >= command.missing.len().min(2) || command.waits > MAX_WAITS;
        if is_due && let Some(command) = self.reconciler.commands.remove(&request) {
            // Without a copy, the reply waits for the local disk, and fails with it.
            let effects = if copies > 0 {
                &mut ctx.fx.now
            } else {
                &mut ctx.fx.after
            };
            effects.push(Effect::Reply {
                request,
                reply: Ok(command.reply),
            });
        }
    }
}

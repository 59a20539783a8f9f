//! Commands such as `FLUSHALL` and `DBSIZE`, which every shard runs on its own keyspace.

use crate::base::metrics::Timing;
use crate::command::{
    CATALOG_CHANGE_ID, Combine, Rng, combine_replies, run_with_owned_reply, shard_for_cursor,
};
use crate::net::resp::{Args, Reply};

use super::execute::{CallerListener, Command, ExecResources, Host, finish_command};
use super::loan::{PartialReply, ShardMessage};
use super::recording_host::RecordingHost;
use super::worker::{Shard, StepOutcome};

impl Shard {
    /// Advances a command that every shard runs at this log position. Shard 0 combines the replies. After running the
    /// command, a shard suspends all other work until every shard has run it. Otherwise a fast shard could acknowledge
    /// writes that the command missed, while the command sees writes that a slow shard has not yet made visible. `SCAN`
    /// is exempt: it promises nothing about keys that change meanwhile, and clients send it in long series.
    pub(super) fn step_all_shard_command(
        &mut self,
        command: &Command<'_>,
        args: Args<'_>,
        combine: Combine,
        host: &mut impl Host,
    ) -> StepOutcome {
        if combine == Combine::ShardInCursor {
            if shard_for_cursor(args, self.shards) == self.id {
                if self.keyspace.has_lent_slots() {
                    return StepOutcome::Stalled;
                }
                self.execute(command, &mut [], host);
            }
            return StepOutcome::Done;
        }
        // Wait for lent slots. Otherwise the command would miss their keys or pops, or those would reappear after a flush.
        if self.keyspace.has_lent_slots() {
            return StepOutcome::Stalled;
        }
        if combine == Combine::Unsynchronized {
            let reply = self.run_on_own_keyspace(command, args, host);
            if self.id == 0 {
                let timing = host.start_timing(command.spec, args);
                finish_command(command, args, timing, &reply, host);
            }
            return StepOutcome::Done;
        }
        if super::unowned::needs_finished_key_drop(command.spec)
            && !self.drop_remaining_unowned_keys(host)
        {
            return StepOutcome::Stalled;
        }
        let suspends_shards = combine != Combine::ScanPage;
        if self.id != 0 {
            let reply = self.partial_reply(command, args, host);
            let woke_waiters = self.notify_coordinator_when_served(command.id, host);
            host.send(
                0,
                ShardMessage::PartialReply {
                    id: command.id,
                    reply,
                    woke_waiters,
                },
            );
            self.suspended_by = suspends_shards.then_some(command.id);
            return StepOutcome::Done;
        }
        if !self.cursor.has_run_locally {
            let reply = self.partial_reply(command, args, host);
            self.partial_replies
                .entry(command.id)
                .or_default()
                .push(reply);
            self.cursor.has_run_locally = true;
        }
        if self.partial_replies.get(&command.id).map_or(0, Vec::len) < self.shards {
            return StepOutcome::Stalled;
        }
        let partial_replies = self.partial_replies.remove(&command.id).unwrap_or_default();
        let elapsed_ns = partial_replies.iter().map(|part| part.elapsed_ns).sum();
        let partial_replies = partial_replies.into_iter().map(|part| part.reply).collect();
        let timing = host.start_timing(command.spec, args).including(elapsed_ns);
        let mut log_rng = Rng::new(command.seed);
        let rng = command.rng(&mut self.rng, &mut log_rng);
        let reply = combine_replies(combine, partial_replies, rng);
        match self.waiting.holds.contains(command.id) {
            true => self.reply_after_waiters(command, args, timing, &reply, host),
            false => finish_command(command, args, timing, &reply, host),
        }
        for shard in (1..self.shards).filter(|_| suspends_shards) {
            host.send(shard, ShardMessage::Release { id: command.id });
        }
        StepOutcome::Done
    }

    fn partial_reply(
        &mut self,
        command: &Command<'_>,
        args: Args<'_>,
        host: &mut impl Host,
    ) -> PartialReply {
        let timing = Timing::now();
        let reply = self.run_on_own_keyspace(command, args, host);
        let elapsed_ns = timing.end().map_or(0, |(ns, _)| ns);
        if self.id != 0 {
            // Shard 0 is charged when it records the command.
            host.charge_work_ns(elapsed_ns);
        }
        PartialReply { reply, elapsed_ns }
    }

    /// Runs an all-shard command on this shard's keyspace, and returns this shard's partial reply.
    fn run_on_own_keyspace(
        &mut self,
        command: &Command<'_>,
        args: Args<'_>,
        host: &mut impl Host,
    ) -> Reply<'static> {
        if command.spec.id == CATALOG_CHANGE_ID {
            return self.change_catalog(args, command.version, host);
        }
        let mut log_rng = Rng::new(command.seed);
        let rng = command.rng(&mut self.rng, &mut log_rng);
        let shard_position = (self.id, self.shards);
        let resources = ExecResources {
            others: &mut [],
            catalog: &self.catalog,
            changed_catalog: &mut self.changed_catalog,
            sink: &mut self.sink,
        };
        let mut context = command.context(&mut self.keyspace, resources, rng, shard_position);
        let caller = command.caller;
        let version = context.version;
        if !self.waiting.has_waiters() {
            let reply = run_with_owned_reply(
                command.spec,
                &mut context,
                args,
                &mut CallerListener { host, caller },
            );
            self.adopt_changed_catalog(version, host);
            return reply;
        }
        let mut recorder = RecordingHost::new(host, false);
        let mut listener = CallerListener {
            host: &mut recorder,
            caller,
        };
        let reply = run_with_owned_reply(command.spec, &mut context, args, &mut listener);
        let ready = recorder.ready_keys;
        self.adopt_changed_catalog(version, host);
        self.wake_after_all_shard_command(command.id, ready, host);
        reply
    }
}

//! The steps of an iteration that are neither requests nor messages.

use std::time::Duration;

use crate::clock;
use crate::limits::STANDING_AFTER_MS;
use crate::metrics::Stage;
use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::node::raft_core::Raft;
use crate::node::raft_status::Authority;
use crate::rt::Parker;
use crate::shard::Shard;

/// Parts of the keyspace that are looked at for holes ten times a second, whatever else happens: 1 ms.
const COMPACTED_WHEN_IDLE: usize = 8;

impl Engine {
    /// Looks at the clock. Once a turn.
    pub fn begin_turn(&mut self) {
        self.now_ms = clock::now_ms();
        self.metrics.turn.begin();
        self.barrier.end_pause_when_due();
    }

    /// Whether the node began to serve since the last call.
    pub fn take_open(&mut self) -> bool {
        std::mem::take(&mut self.startup.is_news)
    }

    /// Whether requests are held back that a pause's end lets go.
    pub fn is_paused(&self) -> bool {
        self.barrier.pause().is_some()
    }

    /// The node has its state: every core may serve.
    pub(super) fn open_everywhere(&mut self) {
        self.startup.serve();
        for core in (0..self.layout.cores).filter(|core| *core != self.core) {
            self.out.mail.mesh.send(core, Message::Open);
        }
    }

    /// About ten times a second.
    pub fn tick(&mut self) {
        crate::rt::allocator::keep_up();
        if let Some(raft) = &self.raft {
            self.memory.sample();
            raft.tick(self.config.checkpoint_log_bytes());
            match self.startup.is_serving {
                true => self.write_catalog(),
                false => self.open_when_settled(),
            }
        }
        let is_cut_off = !self.has_quorum();
        self.out.tracking.look_at_leader(is_cut_off, self.now_ms);
        // The change feed may have postponed a progress report.
        self.forget_delivered();
        self.tell_new_leader();
        self.tick_groups();
        self.out
            .psync
            .tick(&self.config, self.now_ms, &mut self.out.mail);
        self.eventual.tick(&mut self.out.mail);
        self.left.removals.look();
        self.report_reads();
        self.fill_holes(COMPACTED_WHEN_IDLE);
        self.rate
            .sample(self.now_ms, self.metrics.counters.commands_processed);
    }

    /// Raft core: publishes a change of leader, as Redis Sentinel does.
    fn tell_new_leader(&mut self) {
        let Some([before, now]) = self.raft.as_ref().and_then(|raft| raft.new_leader()) else {
            return;
        };
        let name = crate::escape::field(self.config.sentinel_master_name());
        let message = format!(
            "{name} {} {} {} {}",
            before.host, before.port, now.host, now.port
        );
        self.out.pubsub.tell(b"+switch-master", message.as_bytes());
    }

    /// Continues a `CLUSTER GETKEYSINSLOT` or `COUNTKEYSINSLOT`. Returns whether there was one.
    pub(super) fn scan_slot(&mut self) -> bool {
        let now_ms = self.leader_ms();
        self.gathers
            .scan_slot(self.shard.as_ref(), now_ms, &mut self.out)
    }

    /// Whether this turn's replies have to wait, because they may reveal a change of users that is not on disk yet.
    #[inline]
    pub fn holds_replies(&mut self) -> bool {
        self.user_source.holds_replies()
    }

    /// What was written to connections was handed to their sockets.
    pub fn flushed(&mut self) {
        if let Some(applied) = self.metrics.turn.take_applied() {
            self.metrics.stages.record_since(Stage::Reply, applied);
        }
    }

    /// A write of the log has ended on this core.
    pub fn log_write_ended(&mut self) {
        if let Some(raft) = &self.raft {
            raft.sequencer.write_ended();
        }
    }

    /// Sends what the turn gathered: to other cores, and to the log. Answers whether an entry was
    /// proposed on this core.
    pub fn end_turn(&mut self) -> bool {
        self.publish_memory();
        self.hand_over();
        self.hand_over_forwards();
        self.out.pubsub.send_to_peers(&mut self.out.mail);
        if let Some(shard) = &mut self.shard {
            self.out.psync.collect(shard, &mut self.out.mail);
        }
        self.look_for_room();
        let proposed = self.raft.as_ref().is_some_and(Raft::send_on);
        self.tell_stand();
        if self.eventual.is_on() {
            self.eventual.flush(&mut self.out.mail);
        }
        self.out.flush();
        self.fill_holes(2);
        proposed
    }

    /// Whether all that comes to this core lately waits for the log, which is here, and no other node
    /// for this one: while the log is written it has nothing to do.
    pub fn waits_for_log_alone(&self) -> bool {
        let recent = self.now_ms.abs_diff(self.free_ms) < STANDING_AFTER_MS;
        self.raft.is_some() && self.stand.standing.authority == Authority::Alone && !recent
    }

    /// Whether the Raft tasks of this executor have an entry on its way.
    pub fn is_proposing(&self) -> bool {
        let raft = self.raft.as_ref();
        raft.is_some_and(|raft| raft.sequencer.is_proposing())
    }

    /// Readies the node for its end, on the Raft core. Answers whether it is ready.
    pub fn leave(&self, parker: &Parker) -> bool {
        self.raft.as_ref().is_none_or(|raft| raft.leave(parker))
    }

    /// Whether there is work that no wake would announce.
    pub fn has_work(&self) -> bool {
        self.out.mail.mesh.has_mail()
            || !self.out.mail.to_self.is_empty()
            || !self.left.reads.is_empty()
            || !self.out.partition.forwards.is_empty()
            || self.eventual.has_commands()
            || self.out.mail.mesh.is_backed_up()
            || !self.gathers.worked.is_empty()
            || self.out.has_messages()
            || self.raft.as_ref().is_some_and(Raft::has_work)
            || self.shard.as_ref().is_some_and(Shard::is_interrupted)
    }

    /// How long the core may sleep, `longest` at most.
    pub fn may_sleep(&self, longest: Duration) -> Duration {
        let raft = self.raft.as_ref();
        let gathers = raft.and_then(|raft| raft.sequencer.collects_for());
        let pause = self.barrier.pause_ms_left().map(Duration::from_millis);
        // Nothing wakes the core when memory has been freed, or another core has saved the users.
        let polls = self.barrier.oom.waited_ms == self.now_ms || self.user_source.is_holding();
        let poll = polls.then_some(Duration::from_millis(1));
        let sooner = gathers
            .into_iter()
            .chain(pause)
            .chain(poll)
            .chain(self.eventual.next_sync_ms().map(Duration::from_millis))
            .chain(self.waits_for())
            .chain(self.next_slice_in())
            .chain(self.shard.as_ref().and_then(Shard::next_drop_in))
            .min();
        sooner.map_or(longest, |sooner| sooner.min(longest))
    }
}

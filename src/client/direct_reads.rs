//! Keeps a pipeline's *direct reads* in order. They bypass the log, and run on several shards at once.
//!
//! Each is sent with the log position that the shards had been given by then, which no later read can precede. A read
//! that may have seen more than that is *late* ([`CallerPath::Late`]): the reads behind it may have run before it, and
//! seen less. Their replies are discarded, and they are repeated in log order.
//!
//! Invariants
//! - The reads behind a late one have not been answered, because replies leave in order.
//! - No later write of the connection has been sent: it waits for the direct reads, and then for the repetition.

use crate::command::mutation;
use crate::shard::{Caller, CallerPath};

use super::request::is_seq_before;
use super::script_attempt::RerunQueue;

/// Keeps the reads that a client has sent while an earlier one was in flight.
#[derive(Default)]
pub struct DirectReads {
    /// The number of all direct reads without a reply.
    pub(super) in_flight: u32,
    /// In the order of the requests.
    callers: Vec<Caller>,
    /// One for each caller, in the log's encoding.
    pub(super) commands: Vec<u8>,
    /// The number of callers at which those with a reply are dropped.
    trim_at: usize,
    /// The sequence number of the first late read that has others behind it.
    late_seq: Option<u32>,
    /// Where the client asks its core for the repetition.
    repetitions: Option<RerunQueue>,
}

fn command_len(commands: &[u8]) -> usize {
    mutation::parse_header(commands).map_or(commands.len(), |header| header.length)
}

impl DirectReads {
    #[inline]
    pub fn is_any_in_flight(&self) -> bool {
        self.in_flight > 0
    }

    /// Forgets the reads, once none is in flight.
    #[inline]
    pub fn clear(&mut self) {
        self.callers.clear();
        self.commands.clear();
    }

    /// The size of the commands that are kept.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.commands.len()
    }

    /// Keeps a read, whose command must then be added. The replies before `oldest_seq` have left.
    #[inline]
    pub(super) fn keep(&mut self, caller: Caller, oldest_seq: u32, repetitions: &RerunQueue) {
        if self.callers.len() >= self.trim_at {
            self.trim(oldest_seq, repetitions);
        }
        self.callers.push(caller);
    }

    /// Amortized O(1) for each read.
    #[cold]
    fn trim(&mut self, oldest_seq: u32, repetitions: &RerunQueue) {
        self.repetitions.get_or_insert_with(|| repetitions.clone());
        self.drop_through(oldest_seq);
        self.trim_at = self.trim_at.max(2 * self.callers.len() + 1);
    }

    /// Drops the reads up to and including `seq`.
    fn drop_through(&mut self, seq: u32) {
        let count = self
            .callers
            .partition_point(|one| !is_seq_before(seq, one.seq));
        let bytes = (0..count).fold(0, |end, _| end + command_len(&self.commands[end..]));
        self.callers.drain(..count);
        self.commands.drain(..bytes);
    }

    /// Whether reads have to be repeated. The client's further requests wait meanwhile.
    #[inline]
    pub(super) fn is_overtaken(&self) -> bool {
        self.late_seq.is_some()
    }

    /// Whether the reply to `caller` is discarded, because its read will be repeated.
    pub(super) fn is_repeated(&self, caller: &Caller) -> bool {
        let index = (self.callers).partition_point(|one| is_seq_before(one.seq, caller.seq));
        self.late_seq
            .is_some_and(|late| is_seq_before(late, caller.seq))
            && self
                .callers
                .get(index)
                .is_some_and(|one| one.seq == caller.seq)
    }

    /// Records that read `seq` is late. Returns the sequence numbers of the reads that now have to be repeated too.
    pub(super) fn on_late_read(&mut self, seq: u32) -> Vec<u32> {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::KeepOvertakingReads) {
            return Vec::new();
        }
        let through = |seq| {
            self.callers
                .partition_point(|one| !is_seq_before(seq, one.seq))
        };
        let (start, end) = (
            through(seq),
            self.late_seq.map_or(self.callers.len(), through),
        );
        let behind = self.callers.get(start..end).unwrap_or_default();
        if !behind.is_empty() {
            self.late_seq = Some(seq);
        }
        behind.iter().map(|one| one.seq).collect()
    }

    /// Counts a reply. After the last, asks for the repetition if there is to be one.
    #[inline]
    pub(super) fn on_reply(&mut self, client_id: u64) {
        self.in_flight -= 1;
        if self.in_flight == 0 && self.is_overtaken() {
            let repetitions = self.repetitions.as_ref().expect("a read was kept");
            repetitions.borrow_mut().push(client_id);
        }
    }

    /// Passes each read that has to be repeated to `repeat`, with whether any of them has relied on the leader's lease.
    pub(super) fn take_repeated(&mut self, mut repeat: impl FnMut(Caller, &[u8], bool)) {
        let Some(late_seq) = self.late_seq.take() else {
            return;
        };
        self.drop_through(late_seq);
        let is_leased = self
            .callers
            .iter()
            .any(|one| one.path == CallerPath::Leased);
        let mut commands = &self.commands[..];
        for caller in &self.callers {
            let command;
            (command, commands) = commands.split_at(command_len(commands));
            let path = CallerPath::Ordered;
            repeat(Caller { path, ..*caller }, command, is_leased);
        }
        self.clear();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.commands.capacity() + self.callers.capacity() * size_of::<Caller>()
    }
}

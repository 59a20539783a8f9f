//! What became of recent *calls*: the RPCs in which other nodes send commands for this group's leader to run and answer.
//!
//! Every replica computes the replies to a logged call, and keeps them until a later call of the same sender shows that
//! they have arrived. A sender that loses the response asks the members of the group (`cluster::settle`). Outcomes
//! never affect how commands run, so no checkpoint holds them; replaying the log rebuilds them.
//!
//! Invariants
//! - A call is reported as not logged only if it is not in the log and never will be.
//! - A node has a record of every call beyond its *horizon* that it has accepted or applied, and that has not ended
//!   without effect, unless the sender has lost interest. The horizon rises when the node skips entries by loading a
//!   checkpoint, or evicts a record.
//! - Finished records are bounded by [`CALL_OUTCOME_BYTES_MAX`] and [`CALL_OUTCOME_MS_MAX`].

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::limits::{CALL_OUTCOME_BYTES_MAX, CALL_OUTCOME_MS_MAX};
use crate::raft::{epoch_of, group_of};
use crate::storage::log::Position;

use super::call_id::CallId;

/// The approximate size of a record without its replies.
const RECORD_BYTES: usize = 128;

/// What one node knows about a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallOutcome {
    /// The call has run. Holds the response, in the format that `remote` describes.
    Replied(Bytes),
    /// The call has had no effect, and never will.
    NotLogged,
    /// This node may know later.
    Pending,
    /// This node cannot tell.
    Unknown,
}

struct Record {
    id: CallId,
    /// Identifies the collection of replies that may finish this record.
    collector: u64,
    outcome: CallOutcome,
    finished_ms: u64,
}

impl Record {
    fn bytes(&self) -> usize {
        match &self.outcome {
            CallOutcome::Pending => 0,
            CallOutcome::Replied(response) => RECORD_BYTES + response.len(),
            CallOutcome::NotLogged | CallOutcome::Unknown => RECORD_BYTES,
        }
    }
}

#[derive(Default)]
pub(super) struct CallOutcomes {
    /// Keyed by sender and number.
    records: BTreeMap<(u64, u64), Record>,
    bytes: usize,
    /// A call whose term and `after_index` are below this pair may have run without a record.
    horizon: (u64, u64),
}

impl CallOutcomes {
    /// Records that a call is running, and that `collector` collects its replies.
    pub fn start(&mut self, id: CallId, collector: u64) {
        let unwanted = (id.sender, 0)..(id.sender, id.oldest_pending);
        while let Some((&key, _)) = self.records.range(unwanted.clone()).next() {
            self.remove(key);
        }
        self.remove((id.sender, id.number));
        let record = Record {
            id,
            collector,
            outcome: CallOutcome::Pending,
            finished_ms: 0,
        };
        self.records.insert((id.sender, id.number), record);
    }

    /// Records a call's outcome, unless another collector has taken the call over.
    pub fn finish(&mut self, id: CallId, collector: u64, outcome: CallOutcome, now_ms: u64) {
        let key = (id.sender, id.number);
        let record = self.records.get_mut(&key);
        let Some(record) = record.filter(|record| record.collector == collector) else {
            return;
        };
        assert!(
            record.outcome == CallOutcome::Pending,
            "a call has one outcome"
        );
        record.outcome = match outcome {
            CallOutcome::NotLogged => return self.remove(key),
            CallOutcome::Replied(response) if response.len() > CALL_OUTCOME_BYTES_MAX / 2 => {
                CallOutcome::Unknown
            }
            other => other,
        };
        record.finished_ms = now_ms;
        self.bytes += record.bytes();
        if self.bytes > CALL_OUTCOME_BYTES_MAX {
            self.evict_oldest();
        }
    }

    /// Records that the entries up to `position` were not applied one by one.
    pub fn skip_to(&mut self, position: Position) {
        self.horizon = self.horizon.max((position.term, position.index));
    }

    /// Evicts the records that are too old. Called about ten times a second.
    pub fn expire(&mut self, now_ms: u64) {
        let is_due = |record: &Record| {
            record.bytes() > 0 && record.finished_ms + CALL_OUTCOME_MS_MAX < now_ms
        };
        let due = self.records.values().filter(|record| is_due(record));
        for id in Vec::from_iter(due.map(|record| record.id)) {
            self.evict(id);
        }
    }

    /// The outcome of a call that was sent to node `leader`. `applied` is this node's log position. `is_fenced` says
    /// that this node is that leader, still in the call's term, and can no longer receive the call.
    pub fn lookup(
        &self,
        id: CallId,
        leader: u64,
        applied: Position,
        is_fenced: bool,
    ) -> CallOutcome {
        let record = self.records.get(&(id.sender, id.number));
        #[cfg(feature = "sim")]
        let record = record
            .filter(|_| is_fenced || !crate::rt::sim::has_bug(crate::rt::sim::Bug::ForgetOutcomes));
        if let Some(record) = record {
            return record.outcome.clone();
        }
        let is_forgotten = (id.term, id.after_index) < self.horizon;
        #[cfg(feature = "sim")]
        let is_forgotten =
            is_forgotten && !crate::rt::sim::has_bug(crate::rt::sim::Bug::IgnoreOutcomeHorizon);
        // A split or a forced recovery continues only a prefix of the log.
        let history = |term| (epoch_of(term), group_of(term));
        if is_forgotten || history(applied.term) > history(id.term) {
            return CallOutcome::Unknown;
        }
        match is_fenced || (applied.term, applied.leader) > (id.term, leader) {
            true => CallOutcome::NotLogged,
            false => CallOutcome::Pending,
        }
    }

    /// Evicts finished records, the oldest first, until a quarter of the space is free.
    fn evict_oldest(&mut self) {
        let finished = self.records.values().filter(|record| record.bytes() > 0);
        let mut finished = Vec::from_iter(finished.map(|record| (record.finished_ms, record.id)));
        finished.sort_unstable_by_key(|(finished_ms, id)| (*finished_ms, id.after_index));
        for (_, id) in finished {
            if self.bytes > CALL_OUTCOME_BYTES_MAX / 4 * 3 {
                self.evict(id);
            }
        }
    }

    fn evict(&mut self, id: CallId) {
        self.horizon = self
            .horizon
            .max((id.term, id.after_index.saturating_add(1)));
        self.remove((id.sender, id.number));
    }

    fn remove(&mut self, key: (u64, u64)) {
        self.bytes -= self.records.remove(&key).map_or(0, |record| record.bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::encode_term;
    use CallOutcome::{NotLogged, Pending, Replied, Unknown};

    const LEADER: u64 = 5;

    /// A call in term 2 that is logged after index `number`.
    fn call(number: u64) -> CallId {
        CallId {
            sender: 9,
            number,
            oldest_pending: 0,
            term: 2,
            after_index: number,
        }
    }

    fn at(term: u64, leader: u64, index: u64) -> Position {
        Position {
            term,
            leader,
            index,
        }
    }

    fn after_failover(outcomes: &CallOutcomes, id: CallId) -> CallOutcome {
        outcomes.lookup(id, LEADER, at(3, 1, 1_000_000), false)
    }

    fn reply(outcomes: &mut CallOutcomes, id: CallId, bytes: usize) {
        outcomes.start(id, 1);
        outcomes.finish(id, 1, Replied(vec![0; bytes].into()), id.number);
    }

    #[test]
    fn absent_call_is_not_logged_only_after_a_fence_or_a_later_leader_of_the_same_history() {
        let outcomes = CallOutcomes::default();
        for (applied, is_fenced, expected) in [
            (at(1, 9, 50), false, Pending),
            (at(2, LEADER, 50), false, Pending),
            (at(2, LEADER, 50), true, NotLogged),
            (at(2, LEADER + 1, 50), false, NotLogged),
            (at(3, 1, 50), false, NotLogged),
            (at(encode_term(100, 0, 1), 1, 50), false, Unknown),
            (at(encode_term(0, 100, 3), 1, 50), false, Unknown),
        ] {
            assert_eq!(
                outcomes.lookup(call(1), LEADER, applied, is_fenced),
                expected,
                "{applied:?}"
            );
        }
    }

    #[test]
    fn call_that_a_checkpoint_may_contain_is_unknown() {
        let mut outcomes = CallOutcomes::default();
        outcomes.skip_to(at(2, LEADER, 10));
        assert_eq!(after_failover(&outcomes, call(9)), Unknown);
        assert_eq!(after_failover(&outcomes, call(10)), NotLogged);
    }

    #[test]
    fn replies_are_kept_until_the_sender_has_them() {
        let mut outcomes = CallOutcomes::default();
        reply(&mut outcomes, call(1), 1);
        reply(&mut outcomes, call(2), 2);
        let third = CallId {
            oldest_pending: 2,
            ..call(3)
        };
        outcomes.start(third, 1);
        assert_eq!(
            after_failover(&outcomes, call(2)),
            Replied(vec![0; 2].into())
        );
        assert_eq!(after_failover(&outcomes, third), Pending);
        assert_eq!(
            (outcomes.records.len(), outcomes.bytes),
            (2, RECORD_BYTES + 2)
        );
    }

    #[test]
    fn timeout_of_a_call_that_has_committed_meanwhile_is_ignored() {
        let mut outcomes = CallOutcomes::default();
        outcomes.start(call(1), 1);
        outcomes.start(call(1), 2);
        outcomes.finish(call(1), 1, Unknown, 0);
        assert_eq!(after_failover(&outcomes, call(1)), Pending);
    }

    #[test]
    fn evicted_calls_are_unknown_and_the_size_is_bounded() {
        let mut outcomes = CallOutcomes::default();
        for number in 1..=20 {
            reply(&mut outcomes, call(number), CALL_OUTCOME_BYTES_MAX / 8);
            assert!(outcomes.bytes <= CALL_OUTCOME_BYTES_MAX);
        }
        reply(&mut outcomes, call(21), CALL_OUTCOME_BYTES_MAX);
        assert_eq!(after_failover(&outcomes, call(1)), Unknown);
        assert!(matches!(after_failover(&outcomes, call(20)), Replied(_)));
        assert_eq!(after_failover(&outcomes, call(21)), Unknown);
        outcomes.expire(22 + CALL_OUTCOME_MS_MAX);
        assert_eq!((outcomes.records.len(), outcomes.bytes), (0, 0));
        assert_eq!(after_failover(&outcomes, call(20)), Unknown);
        assert_eq!(after_failover(&outcomes, call(22)), NotLogged);
    }
}

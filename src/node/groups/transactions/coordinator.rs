//! Runs one request over several slots.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::join_all;

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::error::ErrorCode;
use crate::base::limits::{
    CONTENTION_MS, FORWARD_BACKOFF_MS_MAX, FORWARD_BACKOFF_MS_MIN, FORWARD_BYTES_PER_MS,
    LOCK_TIMEOUT_MS, LOCKED_BYTES_MAX, OPTIMISTIC_READS_MAX, RECOVERY_EPOCH_STEP,
};
use crate::base::retry::{Backoff, Deadline};
use crate::base::slot_set::SlotSet;
use crate::catalog::{Attempt, Feature, GroupPosition};
use crate::command::cross_group::{
    COLLECT_ID, DECIDE_ID, Division, EAGER_MARK, FINISH_ID, LIST_LOCKS_ID, PREPARE_ID, Part,
    StepHead, key_slots,
};
use crate::command::fan_out::is_flush;
use crate::command::{EXEC_ID, by_id, decode_queued_command, mutation};
use crate::net::resp::{Error, Failure, Protocol, Token, is_null_reply, parse_int};
use crate::node::groups::ForwardedCommandReply;
use crate::node::order::abandoned::AbandonedRequests;
use crate::rt;
use crate::shard::{Caller, ForwardedCommand};

use super::Transactions;
use super::commit::{AbortCause, Action, Commit, StepResult};

const TIMEOUT_MESSAGE: &str =
    "the command has not run: its slots are contended or moving, or a group is slow";
const REPLY_LOST_MESSAGE: &str =
    "the command has committed, but one of its groups has not confirmed its part";

/// Why an attempt has no result.
enum Interruption {
    /// Nothing has run, and the next attempt may succeed.
    Retry,
    /// The client gets this reply: an error, or null for a condition that does not hold.
    Reply(ForwardedCommandReply),
}

/// Whom a transaction serves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Request,
    /// A blocking command, which must go on with its other keys while a group is down. So it is
    /// [revocable](Attempt::is_revocable): a pop writes in one group only, and entries of a stream stay pending.
    Wait,
}

struct Coordinator<'g> {
    purpose: Purpose,
    transactions: &'g Rc<Transactions>,
    caller: Caller,
    durability: Durability,
    /// See [`Forwarder::push`](crate::node::groups::forwarder::Forwarder::push).
    is_overdue: bool,
    /// No further attempt begins after it, unless the request has waited for a working group.
    deadline: Deadline,
    lock_timeout_ms: u64,
    optimistic_read_count: usize,
    /// An eager attempt has met a lock.
    is_contended: bool,
    undecided: Option<oneshot::Sender<()>>,
}

fn is_encoded_flush(request: &[u8]) -> bool {
    let spec = mutation::parse_header(request).and_then(|header| by_id(header.id));
    spec.is_some_and(is_flush)
}

impl Transactions {
    /// Whether a keyspace-wide command is a flush that runs as a transaction, because several groups have slots.
    pub fn is_flush_over_groups(&self, request: &ForwardedCommand) -> bool {
        let map = self.node.map();
        is_encoded_flush(&request.command)
            && self.node.catalog().supports(Feature::AtomicFlush)
            && !map.routed_slots(map.owner_of(0)).is_all()
    }

    /// A group whose split may still be aborted is not up: as a decider, it would leave locks that nobody can resolve.
    pub(super) fn is_up(&self, group: u16) -> bool {
        self.node.leader_of(group).is_some() && self.node.map().epoch(group).is_some()
    }

    /// Drops `undecided` as soon as the request has committed or failed.
    pub(super) async fn coordinate(
        self: &Rc<Self>,
        request: &ForwardedCommand,
        purpose: Purpose,
        is_overdue: bool,
        undecided: Option<oneshot::Sender<()>>,
    ) -> ForwardedCommandReply {
        let transfer_ms = request.command.len() as u64 / FORWARD_BYTES_PER_MS;
        let coordinator = Coordinator {
            purpose,
            transactions: self,
            caller: request.caller,
            durability: request.durability,
            is_overdue,
            deadline: Deadline::in_ms(
                self.node.rpc().sequencer.no_quorum_timeout().0 + transfer_ms,
            ),
            lock_timeout_ms: LOCK_TIMEOUT_MS + transfer_ms,
            optimistic_read_count: 0,
            is_contended: false,
            undecided,
        };
        ForwardedCommandReply {
            caller: request.caller,
            ..coordinator.run(&request.command).await
        }
    }
}

/// How an attempt has ended.
#[derive(Clone, Copy)]
pub(super) enum Verdict {
    /// Holds a position in the decider's log at or after the decision, if it is known.
    Commit(Option<GroupPosition>),
    Abort,
}

pub(super) fn encode_finish(attempt: &Attempt, verdict: Verdict) -> Vec<u8> {
    let (is_commit, decision) = match verdict {
        Verdict::Commit(decision) => (1, decision),
        Verdict::Abort => (0, None),
    };
    let mut command = Vec::new();
    mutation::write_slices(
        &mut command,
        FINISH_ID,
        mutation::NO_SINGLE_SLOT,
        0,
        &[
            &attempt.id,
            &[is_commit],
            &GroupPosition::encode_list(&decision),
        ],
    );
    command
}

/// The encoded elements of a reply, if it is an array.
pub(super) fn elements(mut reply: &[u8]) -> Option<&[u8]> {
    matches!(Token::take(&mut reply)?, Token::Array(_)).then_some(reply)
}

/// Takes the integer at the start of encoded replies.
fn take_int(replies: &mut &[u8]) -> Option<i64> {
    match Token::take(replies)? {
        Token::Int(digits) => parse_int(digits),
        _ => None,
    }
}

/// Passes the reply to a step on if that step has succeeded.
fn check(reply: ForwardedCommandReply) -> Result<ForwardedCommandReply, Interruption> {
    match StepResult::of(&reply) {
        StepResult::Replies | StepResult::Number(_) => Ok(reply),
        StepResult::Misrouted | StepResult::Locked => Err(Interruption::Retry),
        StepResult::Rejected | StepResult::Unknown { .. } => Err(Interruption::Reply(reply)),
    }
}

impl Coordinator<'_> {
    async fn run(mut self, request: &[u8]) -> ForwardedCommandReply {
        let mut spans = Vec::new();
        let (spec, _, args) =
            decode_queued_command(request, &mut spans).expect("an encoded command");
        let mut slots = match is_flush(spec) {
            true => SlotSet::all().iter().collect(),
            false => key_slots(spec, args),
        };
        if slots.is_empty() {
            // The ACL has denied all queued commands at `EXEC`, so any group can reply.
            slots.push(0);
        }
        let mut backoff = Backoff::new(
            self.deadline,
            FORWARD_BACKOFF_MS_MIN,
            FORWARD_BACKOFF_MS_MAX,
        );
        loop {
            match self.attempt(request, &slots).await {
                Err(Interruption::Reply(reply))
                    if spec.id == EXEC_ID && reply.bytes().starts_with(b"-OOM ") =>
                {
                    return self.error(Error::OUT_OF_MEMORY.discarding_transaction());
                }
                Ok(reply) | Err(Interruption::Reply(reply)) => return reply,
                Err(Interruption::Retry) => backoff.postpone(self.earliest_deadline(&slots)),
            }
            match backoff.next_delay(clock::monotonic_ms()) {
                Some(Duration::ZERO) => {}
                Some(delay) => rt::sleep(delay).await,
                None => return self.error(ErrorCode::TryAgain.with(TIMEOUT_MESSAGE)),
            }
        }
    }

    fn earliest_deadline(&self, slots: &[u16]) -> Deadline {
        let map = self.transactions.node.map();
        let groups = slots.iter().map(|slot| map.owner_of(*slot));
        self.transactions.forwarding.earliest_deadline(groups)
    }

    fn error(&self, error: impl Into<Failure>) -> ForwardedCommandReply {
        ForwardedCommandReply::failed(self.caller, error)
    }

    fn send(
        &self,
        slot: u16,
        command: Vec<u8>,
        durability: Option<Durability>,
    ) -> impl Future<Output = ForwardedCommandReply> + use<> {
        self.transactions.forwarding.forward_part(
            slot,
            command,
            durability,
            self.caller,
            self.is_overdue,
        )
    }

    /// A step is always synced: a group that lost one would keep half of a transaction from running.
    fn step_durability(&self) -> Option<Durability> {
        Some(match self.caller.is_read {
            true => Durability::High,
            false => self.durability.max(Durability::High),
        })
    }

    async fn attempt(
        &mut self,
        request: &[u8],
        slots: &[u16],
    ) -> Result<ForwardedCommandReply, Interruption> {
        if self.transactions.forwarding.is_abandoned(&self.caller) {
            return Ok(self.error(AbandonedRequests::refusal()));
        }
        let owner_of = |slot| self.transactions.node.map().owner_of(slot);
        let (first, last) = slots
            .iter()
            .map(|slot| owner_of(*slot))
            .fold((u16::MAX, 0), |(first, last), group| {
                (first.min(group), last.max(group))
            });
        if first == last && is_encoded_flush(request) {
            return Ok(self.error(ErrorCode::TryAgain.with(TIMEOUT_MESSAGE)));
        }
        if first == last {
            let durability = (!self.caller.is_read).then_some(self.durability);
            return check(self.send(slots[0], request.to_vec(), durability).await);
        }
        if request.len() > LOCKED_BYTES_MAX {
            return Ok(self.error(Error::new(format!(
                "ERR a request over several groups may take {} MiB at most",
                LOCKED_BYTES_MAX >> 20
            ))));
        }
        let Some(division) = Division::new(request, &owner_of, last) else {
            return Ok(self.error(Error::from_static(
                "ERR the request cannot be divided among its groups",
            )));
        };
        while division.is_plain_read && self.optimistic_read_count < OPTIMISTIC_READS_MAX {
            if let Some(reply) = self.read_optimistically(&division).await? {
                return Ok(ForwardedCommandReply::new(self.caller, reply.into()));
            }
            self.optimistic_read_count += 1;
        }
        match self.commit(&division).await {
            Err(Interruption::Reply(reply))
                if division.is_only_if_absent && is_null_reply(reply.bytes()) =>
            {
                Ok(ForwardedCommandReply::new(
                    self.caller,
                    Bytes::from_static(b":0\r\n"),
                ))
            }
            result => result,
        }
    }

    /// Reads all parts, and then their versions again. If none has changed, the replies all held at any instant between
    /// the two rounds. Otherwise returns `None`.
    async fn read_optimistically(
        &self,
        division: &Division<'_>,
    ) -> Result<Option<Vec<u8>>, Interruption> {
        let collect = async |is_first: bool| -> Result<Vec<ForwardedCommandReply>, Interruption> {
            let send = |part: &Part| {
                self.send(
                    part.slots[0],
                    division.encode_step(COLLECT_ID, &[is_first.into()], part),
                    None,
                )
            };
            join_all(division.parts.values().map(send))
                .await
                .into_iter()
                .map(check)
                .collect()
        };
        let (first, second) = (collect(true).await?, collect(false).await?);
        let replies = first.iter().zip(&second).map(|(first, second)| {
            let mut replies = elements(first.bytes())?;
            let is_unchanged = take_int(&mut replies)? == take_int(&mut elements(second.bytes())?)?;
            #[cfg(feature = "sim")]
            let is_unchanged = is_unchanged || rt::sim::has_bug(rt::sim::Bug::SkipReadValidation);
            is_unchanged.then_some(replies)
        });
        let replies: Option<Vec<&[u8]>> = replies.collect();
        Ok(replies.and_then(|replies| division.combine(replies.into_iter())))
    }

    /// Waits for the owner of `slot`, which is `group` unless the map is outdated.
    async fn await_group(&self, group: u16, slot: u16) -> Result<(), Interruption> {
        let mut probe = Vec::new();
        mutation::write_slices(&mut probe, LIST_LOCKS_ID, mutation::NO_SINGLE_SLOT, 0, &[]);
        check(self.send(slot, probe, None).await)?;
        if !self.transactions.is_up(group) {
            self.transactions.gossip.poll_group(group, true).await;
        }
        Ok(())
    }

    async fn commit(
        &mut self,
        division: &Division<'_>,
    ) -> Result<ForwardedCommandReply, Interruption> {
        let (mut participants, mut parts): (Vec<u16>, Vec<&Part>) = division.parts.iter().unzip();
        let (decider, last_part) = participants.pop().zip(parts.pop()).expect("several parts");
        let state = self.transactions;
        let turn = state
            .turns
            .wait(parts.iter().flat_map(|part| &part.slots).copied().collect())
            .await;
        let groups = division.parts.keys().copied();
        if self.deadline.has_passed() && state.forwarding.earliest_deadline(groups).has_passed() {
            return Ok(self.error(ErrorCode::TryAgain.with(TIMEOUT_MESSAGE)));
        }
        // Nothing is locked for a group that is known to be down.
        if let Some((group, part)) = division
            .parts
            .iter()
            .find(|(group, _)| !state.is_up(**group))
        {
            drop(turn);
            self.await_group(*group, part.slots[0]).await?;
            return Err(Interruption::Retry);
        }
        let attempt = Attempt {
            id: rand::random(),
            epoch: state.epoch.get(),
            timeout_ms: self.lock_timeout_ms,
            is_resp3: self.caller.protocol == Protocol::Resp3,
            is_only_if_absent: division.is_only_if_absent,
            is_revocable: self.purpose == Purpose::Wait,
            participants,
            decider,
        };
        let (decided, verdict) = self
            .prepare_and_decide(division, &attempt, &parts, last_part)
            .await?;
        rt::failpoint("transaction-decided");
        self.is_overdue = false;
        let finish = |part: &&Part| {
            self.send(
                part.slots[0],
                encode_finish(&attempt, verdict),
                self.step_durability(),
            )
        };
        let finished = join_all(parts.iter().map(finish));
        // The next transaction's steps queue behind these.
        drop((turn, self.undecided.take()));
        let mut replies = finished.await;
        replies.push(decided);
        let reply = self.combine(division, &attempt, replies).await;
        if reply.result.is_err() {
            // At durability `all`, one missing voter is enough for a refusal.
            self.finish_in_background(&attempt, &parts, verdict);
        }
        Ok(reply)
    }

    /// Returns the decider's reply if it has committed.
    async fn prepare_and_decide(
        &mut self,
        division: &Division<'_>,
        attempt: &Attempt,
        parts: &[&Part],
        decider_part: &Part,
    ) -> Result<(ForwardedCommandReply, Verdict), Interruption> {
        let node = &self.transactions.node;
        // All groups must run the scripts with the same users and libraries.
        let catalog = node.catalog();
        let send_step = |id: u16, group: u16, part: &Part, causes: &[u8]| {
            let head = StepHead::encode(attempt, part.script_fingerprint(&catalog), causes);
            let step = division.encode_step(id, &head, part);
            // Read before the step, so that an index from before a forced recovery never gets the later generation.
            let generation = node.map().epoch(group).unwrap_or(0) / RECOVERY_EPOCH_STEP;
            let reply = self.send(part.slots[0], step, self.step_durability());
            reply.map(move |reply| {
                let position = reply.write_position.map(|(group, index)| GroupPosition {
                    group,
                    generation,
                    index,
                });
                (reply, position)
            })
        };
        let prepare = |index: usize, mark: &[u8]| {
            send_step(PREPARE_ID, attempt.participants[index], parts[index], mark)
        };
        let is_eager = parts.len() > 1 && self.may_be_eager();
        let eager_count = if is_eager { parts.len() } else { 0 };
        let eager = join_all((0..eager_count).map(|index| prepare(index, EAGER_MARK)));
        let mut eager = eager.await.into_iter();
        let (mut commit, mut action) = Commit::start(parts.len(), is_eager);
        let (mut prepares, mut last_position) = (Vec::new(), None);
        let mut last_reply = ForwardedCommandReply::new(self.caller, Bytes::new());
        loop {
            prepares.extend(last_position);
            (last_reply, last_position) = match action {
                Action::Prepare(index) => match eager.next() {
                    Some(result) => result,
                    None => prepare(index, &[]).await,
                },
                Action::Decide => {
                    rt::failpoint("transaction-prepared");
                    let causes = GroupPosition::encode_list(&prepares);
                    send_step(DECIDE_ID, attempt.decider, decider_part, &causes).await
                }
                Action::Finish => return Ok((last_reply, Verdict::Commit(last_position))),
                Action::LeaveToResolvers => return Err(Interruption::Reply(last_reply)),
                Action::Abort {
                    prepared_count,
                    cause,
                } => {
                    self.finish_in_background(attempt, &parts[..prepared_count], Verdict::Abort);
                    return Err(self.on_abort(attempt, cause, last_reply));
                }
            };
            action = commit.step(StepResult::of(&last_reply));
        }
    }

    /// An eager attempt that meets a lock is wasted, so none follows soon after one that has.
    fn may_be_eager(&self) -> bool {
        !self.is_contended && clock::monotonic_ms() >= self.transactions.contended_until_ms.get()
    }

    fn on_abort(
        &mut self,
        attempt: &Attempt,
        cause: AbortCause,
        last_reply: ForwardedCommandReply,
    ) -> Interruption {
        match cause {
            AbortCause::Transient => Interruption::Retry,
            AbortCause::Contended => {
                let until_ms = clock::monotonic_ms() + CONTENTION_MS;
                self.transactions.contended_until_ms.set(until_ms);
                self.is_contended = true;
                Interruption::Retry
            }
            AbortCause::Rejected => Interruption::Reply(last_reply),
            AbortCause::TooLate { epoch } => {
                self.transactions.epoch.update(|known| known.max(epoch));
                if epoch <= attempt.epoch {
                    self.lock_timeout_ms *= 2;
                }
                Interruption::Retry
            }
            AbortCause::Unresponsive(index) => {
                let message = format!("group {} does not respond", attempt.participants[index]);
                Interruption::Reply(ForwardedCommandReply {
                    has_timed_out: true,
                    ..self.error(ErrorCode::ClusterDown.with(message))
                })
            }
        }
    }

    /// If this fails, the participants' leaders end the locks.
    fn finish_in_background(&self, attempt: &Attempt, parts: &[&Part], verdict: Verdict) {
        for part in parts {
            drop(self.send(
                part.slots[0],
                encode_finish(attempt, verdict),
                Some(Durability::High),
            ));
        }
    }

    /// Builds the reply to a committed transaction from those to `__finish` and, last, to `__decide`.
    async fn combine(
        &self,
        division: &Division<'_>,
        attempt: &Attempt,
        mut replies: Vec<ForwardedCommandReply>,
    ) -> ForwardedCommandReply {
        for (group, reply) in attempt.participants.iter().zip(&mut replies) {
            if is_null_reply(reply.bytes()) {
                reply.result = Ok(self
                    .transactions
                    .resolver
                    .fetch_resolved_reply(*group, &attempt.id)
                    .await
                    .unwrap_or_default());
            }
        }
        let arrays: Option<Vec<&[u8]>> = replies
            .iter()
            .map(|reply| elements(reply.bytes()))
            .collect();
        match arrays.and_then(|arrays| division.combine(arrays.into_iter())) {
            Some(combined) => ForwardedCommandReply {
                fan_out_write_positions: replies
                    .iter()
                    .filter_map(|reply| reply.write_position)
                    .collect(),
                ..ForwardedCommandReply::new(self.caller, combined.into())
            },
            None => ForwardedCommandReply {
                has_timed_out: replies.iter().any(|reply| reply.has_timed_out),
                ..self.error(ErrorCode::Uncertain.with(REPLY_LOST_MESSAGE))
            },
        }
    }
}

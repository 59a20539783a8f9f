//! The task that runs one remote wait.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::{LocalBoxFuture, join_all};
use futures::stream::FuturesUnordered;

use crate::base::clock;
use crate::base::error::{ErrorCode, Unavailable};
use crate::base::limits::{REMOTE_WAIT_ORDER_MS, REMOTE_WAIT_RETRY_MS};
use crate::base::slot::Placement;
use crate::command::mutation::{self, Trailer};
use crate::command::wait_parts::{
    Readiness, WaitPart, check_divisible, divide, join_stream_replies,
};
use crate::command::{Group, Spec, decode_queued_command, placement, pops};
use crate::net::resp::{Args, encode, is_null_reply};
use crate::node::groups::events::EventKind;
use crate::node::groups::events::wait_queues::{Action, QueueKind, Waiter};
use crate::node::groups::{ForwardedCommandReply, GroupOutput};
use crate::rt::{self, net};
use crate::shard::{RemoteWait, UnblockReason};

use super::RemoteWaits;

/// How often a sleeping task checks whether the node has stopped.
const STOP_POLL_MS: u64 = 1000;

const RETRY_INTERVAL: Duration = Duration::from_millis(REMOTE_WAIT_RETRY_MS);

/// `Break` ends the wait with that reply.
type Progress<T = ()> = ControlFlow<ForwardedCommandReply, T>;

struct Task {
    waits: Rc<RemoteWaits>,
    waiter: Rc<Waiter>,
    spec: &'static Spec,
    parts: Vec<WaitPart>,
    pop_id: Option<u64>,
    is_no_touch: bool,
    /// False for a stream read without `BLOCK`.
    may_block: bool,
    /// An id means the end of its stream at the time of the request, so it cannot be resolved after an outage.
    has_relative_ids: bool,
    /// An `XREADGROUP` reads pending entries, so it replies at once, with all its streams.
    reads_history: bool,
    /// Entries become claimable by time alone, so the parts are probed periodically.
    claims_idle_entries: bool,
    probes: FuturesUnordered<LocalBoxFuture<'static, (usize, ForwardedCommandReply)>>,
    /// The parts that have a probe in `probes`.
    probed_parts: BTreeSet<usize>,
    /// The parts that have yet to be found empty once. Until then the wait does not time out.
    unchecked_parts: BTreeSet<usize>,
    /// The parts whose first probe holds attempts back: a pop takes its keys in order, and a read takes all at once.
    awaited_parts: BTreeSet<usize>,
    /// The parts whose first check or attempt an outage has prevented, and the last such error.
    skipped_parts: BTreeSet<usize>,
    outage: Option<ForwardedCommandReply>,
    write_positions: Vec<(u16, u64)>,
}

impl RemoteWaits {
    /// Runs a blocking command. Its connection has no other request in flight.
    pub fn start_remote_wait(self: &Rc<Self>, request: RemoteWait) {
        let (command, mut spans) = (request.command.clone(), Vec::new());
        let header = mutation::parse_header(&command).expect("an encoded command");
        let (spec, db, args) =
            decode_queued_command(&command, &mut spans).expect("an encoded command");
        if placement(spec, args) == Placement::CrossSlot
            && let Err(error) = check_divisible(spec, args, clock::now_ms())
        {
            return self
                .output
                .push_output(GroupOutput::Reply(ForwardedCommandReply::failed(
                    request.caller,
                    error,
                )));
        }
        let blocking = spec.blocking.expect("a blocking command");
        let group_reader = blocking.consumer_group_wakeups.as_ref();
        let waiter = Waiter {
            id: (self.count.replace(self.count.get() + 1), 0),
            request,
            db,
            queue: QueueKind {
                family: spec.group,
                name: (blocking.queue_name)(args),
                is_consuming: spec.writes(),
            },
            actions: Default::default(),
            is_idle: false.into(),
            was_woken: false.into(),
            is_reported_blocked: false.into(),
            unblock_reason: None.into(),
            waker: Default::default(),
        };
        let task = Task {
            waits: self.clone(),
            waiter: waiter.into(),
            spec,
            parts: divide(spec, db, args),
            pop_id: pops::pop_id(&command, header),
            is_no_touch: header.is_no_touch(),
            may_block: spec.blocks(args),
            has_relative_ids: blocking.has_relative_ids(args),
            reads_history: group_reader.is_some() && has_history_id(spec, args),
            claims_idle_entries: group_reader
                .is_some_and(|reader| (reader.min_idle_ms)(args).is_some()),
            probes: FuturesUnordered::new(),
            probed_parts: BTreeSet::new(),
            unchecked_parts: BTreeSet::new(),
            awaited_parts: BTreeSet::new(),
            skipped_parts: BTreeSet::new(),
            outage: None,
            write_positions: Vec::new(),
        };
        self.wait_queues.add(&task.waiter, &task.parts);
        if task.may_block {
            self.listener.listen(EventKind::ReadyKey);
        }
        rt::spawn(task.run());
    }
}

fn has_history_id(spec: &Spec, args: Args<'_>) -> bool {
    let mut stream_count = 0;
    spec.for_each_key(args, |_| stream_count += 1);
    args.iter_from(args.len() - stream_count)
        .any(|id| id != b">")
}

/// Whether the reply is a temporary refusal.
fn is_outage(reply: &ForwardedCommandReply) -> bool {
    use ErrorCode::{Busy, ClusterDown, Loading, TryAgain};
    let is_temporary =
        |reason: &Unavailable| matches!(reason.code(), Busy | ClusterDown | Loading | TryAgain);
    matches!(&reply.result, Err(reason) if reason.had_no_effect() && is_temporary(reason))
}

impl Task {
    async fn run(mut self) {
        let reply = match self.wait_cancellably().await {
            Continue(reason) => self.unserved_reply(&reason),
            Break(reply) => reply,
        };
        let (waits, caller) = (self.waits, self.waiter.request.caller);
        waits.wait_queues.remove(&self.waiter, &self.parts);
        waits.report_unblock_result(self.waiter.unblock_reason.take().as_ref(), false);
        waits
            .output
            .push_output(GroupOutput::Reply(ForwardedCommandReply {
                caller,
                fan_out_write_positions: self.write_positions,
                ..reply
            }));
        if caller.is_tracked() && !self.spec.writes() {
            let keys = self.parts.into_iter().flat_map(|part| part.keys);
            waits
                .output
                .push_output(GroupOutput::UntrackedRead(caller, keys.collect()));
        }
    }

    /// A client counts as blocked once its keys are found empty, or once that takes long: it may leave meanwhile.
    async fn wait_cancellably(&mut self) -> Progress<UnblockReason> {
        let (waits, waiter, may_block) = (self.waits.clone(), self.waiter.clone(), self.may_block);
        let mut wait = pin!(self.wait());
        if may_block {
            match net::with_timeout(RETRY_INTERVAL, &mut wait).await {
                Some(outcome) => return outcome,
                None => waiter.report_blocked(&waits.output),
            }
        }
        wait.await
    }

    async fn wait(&mut self) -> Progress<UnblockReason> {
        let (waiter, started_ms) = (self.waiter.clone(), clock::monotonic_ms());
        let deadline_ms = if self.may_block {
            waiter.request.deadline_ms.unwrap_or(u64::MAX)
        } else {
            0
        };
        let mut claim_due_ms = if self.claims_idle_entries {
            started_ms + REMOTE_WAIT_RETRY_MS
        } else {
            u64::MAX
        };
        self.start_first_checks();
        loop {
            let (now_ms, is_checked) = (clock::monotonic_ms(), self.unchecked_parts.is_empty());
            if is_checked && self.may_block {
                waiter.report_blocked(&self.waits.output);
            }
            match waiter.unblock_reason.take() {
                Some(reason) => return Continue(reason),
                None if is_checked && now_ms >= deadline_ms => {
                    return Continue(UnblockReason::TimedOut);
                }
                None if self.waits.node.has_stopped() => {
                    return Continue(UnblockReason::Failed(Unavailable::Stopping.into()));
                }
                None => {}
            }
            if now_ms >= started_ms + REMOTE_WAIT_ORDER_MS && !self.needs_all_parts() {
                self.awaited_parts.clear();
            }
            if now_ms >= claim_due_ms {
                claim_due_ms = now_ms + REMOTE_WAIT_RETRY_MS;
                (0..self.parts.len()).for_each(|part| self.start_probe(part, Duration::ZERO));
            }
            let sleep_ms = if is_checked {
                deadline_ms.min(claim_due_ms) - now_ms
            } else {
                REMOTE_WAIT_RETRY_MS
            };
            match self.next_action() {
                None => self.sleep(sleep_ms).await?,
                Some((part, Action::Probe)) => {
                    waiter.actions.borrow_mut().remove(&part);
                    self.start_probe(part, Duration::ZERO);
                }
                Some(_) if self.waits.is_paused.get() && self.spec.writes() => {
                    rt::sleep(RETRY_INTERVAL.min(Duration::from_millis(sleep_ms))).await;
                }
                // The client's user may have lost the permission. Without a lease, no leader is within reach anyway.
                Some((part, _)) if self.may_block && !self.waits.user_lease.is_current() => {
                    waiter.actions.borrow_mut().remove(&part);
                    let error = ForwardedCommandReply {
                        result: Err(Unavailable::NoLeader),
                        ..ForwardedCommandReply::new(waiter.request.caller, Bytes::new())
                    };
                    self.skip_attempt(part, error)?;
                }
                Some((first, Action::Attempt)) => {
                    let last = if self.is_stream_read() {
                        self.parts.len()
                    } else {
                        first
                    };
                    let is_attempt = |_: &usize, action: &mut Action| *action == Action::Attempt;
                    let parts = Vec::from_iter(
                        waiter
                            .actions
                            .borrow_mut()
                            .extract_if(first..=last, is_attempt)
                            .map(|(part, _)| part),
                    );
                    self.attempt(&parts).await?;
                }
            }
        }
    }

    fn is_stream_read(&self) -> bool {
        self.spec.group == Group::Stream
    }

    /// Whether the command fails if it cannot check a part, instead of going on without it.
    fn needs_all_parts(&self) -> bool {
        !self.may_block || self.has_relative_ids || self.reads_history
    }

    /// Probes keep an idle worker out of the log, resolve `$`, and find a missing consumer group before another stream
    /// has delivered entries. Unlike an attempt, a probe of a group that is down holds up no other part.
    fn start_first_checks(&mut self) {
        self.unchecked_parts.extend(0..self.parts.len());
        let is_idle_worker = self.waiter.request.is_likely_to_block && !self.is_stream_read();
        if self.parts.len() == 1 && !self.has_relative_ids && !is_idle_worker {
            self.waiter.actions.borrow_mut().insert(0, Action::Attempt);
            return;
        }
        for part in 0..self.parts.len() {
            let group = self.waits.node.map().owner_of(self.parts[part].slot);
            if self.needs_all_parts() || self.waits.node.leader_of(group).is_some() {
                self.awaited_parts.insert(part);
            }
            self.start_probe(part, Duration::ZERO);
        }
    }

    fn next_action(&self) -> Option<(usize, Action)> {
        let end = match self.awaited_parts.first() {
            Some(_) if self.is_stream_read() => 0,
            first => first.copied().unwrap_or(self.parts.len()),
        };
        let actions = self.waiter.actions.borrow();
        let mut actions = actions.range(..end).map(|(part, action)| (*part, *action));
        // A part has one probe at a time, so that none pile up for a group that is down.
        actions
            .find(|(part, action)| *action == Action::Attempt || !self.probed_parts.contains(part))
    }

    /// Waits until the waiter is woken, or a probe returns.
    async fn sleep(&mut self, timeout_ms: u64) -> Progress {
        self.waiter.is_idle.set(self.awaited_parts.is_empty());
        let event = poll_fn(|context| {
            self.waiter.waker.register(context.waker());
            match self.probes.poll_next_unpin(context) {
                Poll::Ready(Some(probe)) => Poll::Ready(Some(probe)),
                _ if self.next_action().is_some()
                    || self.waiter.unblock_reason.borrow().is_some() =>
                {
                    Poll::Ready(None)
                }
                _ => Poll::Pending,
            }
        });
        let probe =
            net::with_timeout(Duration::from_millis(timeout_ms.min(STOP_POLL_MS)), event).await;
        self.waiter.is_idle.set(false);
        probe.flatten().map_or(Continue(()), |(part, reply)| {
            self.on_probe_reply(part, reply)
        })
    }

    fn start_probe(&mut self, index: usize, delay: Duration) {
        if self.probed_parts.insert(index) {
            let (part, caller) = (&self.parts[index], self.waiter.request.caller);
            let (waits, slot, probe) = (
                self.waits.clone(),
                part.slot,
                part.encode_probe(self.waiter.db),
            );
            self.probes.push(Box::pin(async move {
                if !delay.is_zero() {
                    rt::sleep(delay).await;
                }
                (
                    index,
                    waits
                        .forwarding
                        .forward_part(slot, probe, None, caller, false)
                        .await,
                )
            }));
        }
    }

    fn on_probe_reply(&mut self, part: usize, reply: ForwardedCommandReply) -> Progress {
        self.probed_parts.remove(&part);
        self.awaited_parts.remove(&part);
        let is_first = self.unchecked_parts.contains(&part) || self.skipped_parts.contains(&part);
        // A first attempt also reports a key of another type, creates a consumer, or reads its history.
        let needed = match is_first {
            true if self.is_stream_read() => Readiness::Missing,
            true if !self.waiter.request.has_blocked => Readiness::Exists,
            _ => Readiness::Ready,
        };
        match self.parts[part].apply_probe_reply(reply.bytes()) {
            Some(readiness) if readiness >= needed => drop(
                self.waiter
                    .actions
                    .borrow_mut()
                    .insert(part, Action::Attempt),
            ),
            Some(_) => self.on_part_empty(part),
            None if is_outage(&reply) || reply.is_uncertain() => self.skip(part, reply)?,
            None => return Break(reply),
        }
        Continue(())
    }

    fn on_part_empty(&mut self, part: usize) {
        self.unchecked_parts.remove(&part);
        self.skipped_parts.remove(&part);
    }

    /// Goes on without a part until its group responds again.
    fn skip(&mut self, part: usize, error: ForwardedCommandReply) -> Progress {
        #[cfg(feature = "sim")]
        rt::sim::count_interrupted_wait();
        if self.unchecked_parts.remove(&part) {
            if self.needs_all_parts() {
                return Break(error);
            }
            self.outage = Some(error);
            self.skipped_parts.insert(part);
        }
        self.start_probe(part, RETRY_INTERVAL);
        Continue(())
    }

    /// Like [`Task::skip`], for a part that may have data.
    fn skip_attempt(&mut self, part: usize, error: ForwardedCommandReply) -> Progress {
        // An attempt with an unknown outcome is a read, or is undone.
        let error = match error.is_uncertain() && self.spec.writes() {
            true => ForwardedCommandReply::failed(error.caller, Unavailable::NoLeader),
            false => error,
        };
        if !self.unchecked_parts.contains(&part) {
            self.skipped_parts.insert(part);
            self.outage = Some(ForwardedCommandReply {
                result: error.result.clone(),
                ..ForwardedCommandReply::new(error.caller, Bytes::new())
            });
        }
        self.skip(part, error)
    }

    fn send_attempt(&self, part: usize) -> impl Future<Output = ForwardedCommandReply> + use<> {
        let (part, request) = (&self.parts[part], &self.waiter.request);
        let mut command = part.command.clone();
        if self.is_no_touch {
            mutation::set_no_touch(&mut command);
        }
        if let Some(id) = self.pop_id {
            mutation::add_trailer(&mut command, 0, Trailer::PopId, &id.to_le_bytes());
        }
        let durability = self
            .spec
            .writes()
            .then(|| request.durability.expect("set by the client's core"));
        self.waits
            .forwarding
            .forward_part(part.slot, command, durability, request.caller, false)
    }

    /// Runs `parts` concurrently. The wait continues if they find nothing.
    async fn attempt(&mut self, parts: &[usize]) -> Progress {
        assert!(
            parts.len() == 1 || self.is_stream_read(),
            "a pop has one attempt in flight"
        );
        assert!(
            self.waits.wait_queues.contains(self.waiter.id),
            "a waiter is queued before its first attempt"
        );
        let replies = join_all(parts.iter().map(|part| self.send_attempt(*part))).await;
        let (caller, mut found, mut failure) = (self.waiter.request.caller, Vec::new(), None);
        for (part, reply) in parts.iter().zip(replies) {
            let is_uncertain = reply.is_uncertain();
            if is_uncertain && let Some(id) = &mut self.pop_id {
                *id = rand::random();
                self.waits
                    .output
                    .push_output(GroupOutput::PopAbandoned(caller, *id));
            } else if is_uncertain && self.spec.writes() {
                return Break(reply);
            }
            if is_uncertain || is_outage(&reply) {
                failure = failure.or(self.skip_attempt(*part, reply).break_value());
            } else if reply.result.is_err() || reply.bytes().starts_with(b"-") {
                failure.get_or_insert(reply);
            } else if is_null_reply(reply.bytes()) {
                self.on_part_empty(*part);
            } else {
                self.write_positions.extend(reply.write_position);
                found.extend(reply.result);
            }
        }
        let reply = match (&found[..], failure) {
            // Entries that a consumer group has delivered must reach the client, whatever became of the other streams.
            (_, Some(error)) if found.is_empty() || !self.spec.writes() => return Break(error),
            ([], _) => return Continue(()),
            ([reply], _) => reply.clone(),
            (replies, _) => join_stream_replies(replies, caller.protocol).into(),
        };
        Break(ForwardedCommandReply::new(caller, reply))
    }

    fn unserved_reply(&mut self, reason: &UnblockReason) -> ForwardedCommandReply {
        self.waits.report_unblock_result(Some(reason), true);
        // A null would claim that the skipped keys are empty.
        let is_unread = *reason == UnblockReason::TimedOut && !self.skipped_parts.is_empty();
        self.outage.take().filter(|_| is_unread).unwrap_or_else(|| {
            let (caller, mut bytes) = (self.waiter.request.caller, Vec::new());
            reason
                .reply()
                .inspect(|reply| encode(reply, caller.protocol, &mut bytes));
            ForwardedCommandReply::new(caller, Bytes::from(bytes))
        })
    }
}

//! The task that runs one remote wait.

mod attempt;
mod timeout;

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::clock;
use crate::base::error::{ErrorCode, Unavailable};
use crate::base::limits::{REMOTE_WAIT_ORDER_MS, REMOTE_WAIT_RETRY_MS};
use crate::base::slot::Placement;
use crate::catalog::Feature;
use crate::command::mutation;
use crate::command::wait_parts::{Readiness, WaitPart, check_divisible, divide};
use crate::command::{Group, Spec, decode_queued_command, placement, pops};
use crate::net::resp::{Args, encode};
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
    /// Equal for waiters with the same keys in the same order.
    keys_hash: u64,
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
    /// The parts whose probe holds attempts back: a pop takes its keys in order, and a read takes all at once.
    awaited_parts: BTreeSet<usize>,
    /// Since when, on the monotonic clock.
    awaited_since_ms: u64,
    /// The parts whose groups may be down, until a probe succeeds. The attempts of other parts leave them out.
    silent_parts: BTreeSet<usize>,
    /// The parts have been probed since the last attempt, and the task has not been idle since.
    has_fresh_probes: bool,
    /// There are several parts, and the cluster version lets an attempt be a transaction.
    is_transactional: bool,
    /// A transaction has found nothing in any part.
    has_seen_all_empty: bool,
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
        let parts = divide(spec, db, args);
        let task = Task {
            keys_hash: hash_keys(&parts),
            is_transactional: parts.len() > 1 && self.node.catalog().supports(Feature::OneInstant),
            waits: self.clone(),
            waiter: waiter.into(),
            spec,
            parts,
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
            awaited_since_ms: 0,
            silent_parts: BTreeSet::new(),
            has_fresh_probes: false,
            has_seen_all_empty: false,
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

fn hash_keys(parts: &[WaitPart]) -> u64 {
    let keys = parts.iter().flat_map(|part| &part.keys);
    keys.fold(0, |hash, key| xxh3_64_with_seed(key, hash))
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
        waits.claims.release(self.waiter.id);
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
        self.start_first_checks().await?;
        loop {
            let (now_ms, is_checked) = (clock::monotonic_ms(), self.unchecked_parts.is_empty());
            if is_checked && self.may_block {
                waiter.report_blocked(&self.waits.output);
            }
            match waiter.unblock_reason.take() {
                Some(reason) => return Continue(reason),
                None if is_checked && now_ms >= deadline_ms && self.may_time_out() => {
                    return Continue(UnblockReason::TimedOut);
                }
                None if self.waits.node.has_stopped() => {
                    return Continue(UnblockReason::Failed(Unavailable::Stopping.into()));
                }
                None if is_checked && now_ms >= deadline_ms && self.awaited_parts.is_empty() => {
                    self.check_all_parts().await?;
                    continue;
                }
                None => {}
            }
            if self.are_awaited_parts_silent(now_ms) && (is_checked || !self.needs_all_parts()) {
                self.awaited_parts.clear();
            }
            if now_ms >= claim_due_ms {
                claim_due_ms = now_ms + REMOTE_WAIT_RETRY_MS;
                (0..self.parts.len()).for_each(|part| self.start_probe(part, Duration::ZERO));
            }
            let sleep_ms = if is_checked && self.awaited_parts.is_empty() {
                deadline_ms.min(claim_due_ms).saturating_sub(now_ms)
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
                    if self.await_user_lease().await {
                        continue;
                    }
                    waiter.actions.borrow_mut().remove(&part);
                    let error = ForwardedCommandReply {
                        result: Err(Unavailable::NoLeader),
                        ..ForwardedCommandReply::new(waiter.request.caller, Bytes::new())
                    };
                    self.skip_attempt(part, error)?;
                }
                Some((first, Action::Attempt)) => self.attempt(first).await?,
            }
        }
    }

    /// A long command makes the lease lapse without an outage. Returns whether it has been renewed.
    async fn await_user_lease(&self) -> bool {
        let (node, is_current) = (&self.waits.node, || self.waits.user_lease.is_current());
        node.leader_of(node.group().id()).is_some()
            && node.wait_until(REMOTE_WAIT_ORDER_MS, is_current).await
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
    async fn start_first_checks(&mut self) -> Progress {
        self.unchecked_parts.extend(0..self.parts.len());
        let is_idle_worker = self.waiter.request.is_likely_to_block && !self.is_stream_read();
        if self.parts.len() == 1 && !self.has_relative_ids && !is_idle_worker {
            self.waiter.actions.borrow_mut().insert(0, Action::Attempt);
            return Continue(());
        }
        if self.is_transactional && self.has_relative_ids {
            return self.resolve_ids().await;
        }
        self.await_probes(0..self.parts.len());
        Continue(())
    }

    /// Probes `parts`, and holds attempts back until their groups have responded or are taken to be down.
    fn await_probes(&mut self, parts: impl IntoIterator<Item = usize>) {
        self.has_fresh_probes = true;
        self.awaited_since_ms = clock::monotonic_ms();
        for part in parts {
            if self.needs_all_parts() && self.unchecked_parts.contains(&part)
                || self.waits.node.leader_of(self.group_of(part)).is_some()
            {
                self.awaited_parts.insert(part);
            }
            self.silent_parts.insert(part);
            self.start_probe(part, Duration::ZERO);
        }
    }

    fn are_awaited_parts_silent(&self, now_ms: u64) -> bool {
        let groups = self.awaited_parts.iter().map(|part| self.group_of(*part));
        let working_ms = self.waits.forwarding.working_ms(groups);
        now_ms >= self.awaited_since_ms.max(working_ms) + REMOTE_WAIT_ORDER_MS
    }

    fn group_of(&self, part: usize) -> u16 {
        self.waits.node.map().owner_of(self.parts[part].slot)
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
        self.has_fresh_probes &= !self.awaited_parts.is_empty();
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
        self.silent_parts.remove(&part);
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
        self.silent_parts.insert(part);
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
            self.outage = Some(error.error_for(error.caller));
        }
        self.skip(part, error)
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

//! Runs the attempts of a remote wait.
//!
//! Over several slots, an attempt is a transaction. A pop has the earlier keys as its guards, and a stream read has all
//! its streams. Both leave out the groups that may be down, so those are probed before a transaction locks anything.

use std::collections::BTreeSet;
use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use futures::future::join_all;

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::limits::FORWARD_BACKOFF_MS_MIN;
use crate::base::slot::Placement;
use crate::command::mutation::{self, Trailer};
use crate::command::wait_parts::{encode_guards, join_stream_replies};
use crate::net::resp::is_null_reply;
use crate::node::groups::events::wait_queues::Action;
use crate::node::groups::{ForwardedCommandReply, GroupOutput};
use crate::rt;
use crate::shard::{Caller, ForwardedCommand};

use super::{Progress, Task, is_outage};

impl Task {
    /// Attempts the part `first`, and for a stream read the others too. The wait continues if they find nothing.
    pub(super) async fn attempt(&mut self, first: usize) -> Progress {
        assert!(
            self.waits.wait_queues.contains(self.waiter.id),
            "a waiter is queued before its first attempt"
        );
        if self.is_stream_read() && self.silent_parts.contains(&first) {
            // Its probe is in flight, and asks for another attempt if it finds entries.
            self.waiter.actions.borrow_mut().remove(&first);
            return Continue(());
        }
        let others = self.parts_seen_with(first);
        if !self.is_stream_read() && !self.take_turn(first, !others.is_empty()) {
            rt::sleep(Duration::from_millis(FORWARD_BACKOFF_MS_MIN)).await;
            return Continue(());
        }
        let is_remote = |part: &usize| self.group_of(*part) != self.group_of(first);
        let remote = Vec::from_iter(others.iter().copied().filter(is_remote));
        if !remote.is_empty() && !self.has_fresh_probes {
            self.await_probes(remote);
            return Continue(());
        }
        self.has_fresh_probes = false;
        let mut parts = self.take_attempts(first);
        if others.is_empty() {
            parts.retain(|part| *part == first || !self.silent_parts.contains(part));
            let replies = join_all(parts.iter().map(|part| self.send_alone(*part))).await;
            return self.on_attempt_replies(&parts, replies);
        }
        let guards = if self.is_stream_read() {
            parts = BTreeSet::from_iter(others.iter().copied().chain([first]))
                .into_iter()
                .collect();
            Vec::new()
        } else {
            let keys = BTreeSet::from_iter(others.iter().flat_map(|part| &self.parts[*part].keys));
            encode_guards(self.spec.group, self.waiter.db, keys.into_iter())
        };
        let commands = parts.iter().map(|part| self.encode_attempt(*part));
        let Some(replies) = self
            .run_together(commands, &guards, self.durability())
            .await
        else {
            self.waiter
                .actions
                .borrow_mut()
                .insert(first, Action::Attempt);
            self.await_probes(others);
            return Continue(());
        };
        self.waits.claims.release(self.waiter.id);
        let has_failed = replies
            .iter()
            .any(|one| one.is_uncertain() || is_outage(one));
        self.has_seen_all_empty |=
            parts.len() == self.parts.len() && replies.iter().all(|one| is_null_reply(one.bytes()));
        self.on_attempt_replies(&parts, replies)?;
        if has_failed {
            // Any of the groups may be the reason.
            self.await_probes(others.into_iter().chain([first]));
        }
        Continue(())
    }

    /// Whether a pop may attempt `part` now; see `claims.rs`.
    fn take_turn(&self, part: usize, has_guards: bool) -> bool {
        let (claims, id, now_ms) = (&self.waits.claims, self.waiter.id, clock::monotonic_ms());
        let key = (self.waiter.db, self.parts[part].keys[0].clone());
        let is_due = !claims.must_yield(id, &key, self.keys_hash, now_ms);
        match self.waiter.was_woken.get() && (has_guards || !is_due) {
            true => claims.claim(id, key, is_due.then_some(self.keys_hash), now_ms),
            false => claims.release(id),
        }
        is_due
    }

    /// The other parts that an attempt of `first` must see at the same instant.
    fn parts_seen_with(&self, first: usize) -> Vec<usize> {
        let end = match self.is_stream_read() {
            _ if !self.is_transactional => 0,
            true => self.parts.len(),
            false => first,
        };
        let is_seen = |part: &usize| {
            *part != first
                && !self.silent_parts.contains(part)
                && (self.is_stream_read() || self.parts[*part].keys != self.parts[first].keys)
        };
        (0..end).filter(is_seen).collect()
    }

    /// Takes the parts that await an attempt, from `first` on. A pop has one attempt in flight.
    fn take_attempts(&self, first: usize) -> Vec<usize> {
        let last = if self.is_stream_read() {
            self.parts.len()
        } else {
            first
        };
        let mut actions = self.waiter.actions.borrow_mut();
        let taken = actions.extract_if(first..=last, |_, action| *action == Action::Attempt);
        taken.map(|(part, _)| part).collect()
    }

    /// Runs the first probes at one instant, so that ids such as `$` mean the same time in all streams.
    pub(super) async fn resolve_ids(&mut self) -> Progress {
        let replies = self.probe_together().await;
        self.has_fresh_probes = true;
        for (part, reply) in replies.into_iter().enumerate() {
            self.on_probe_reply(part, reply)?;
        }
        Continue(())
    }

    /// Probes all parts at one instant.
    pub(super) async fn probe_together(&self) -> Vec<ForwardedCommandReply> {
        let probes = self
            .parts
            .iter()
            .map(|part| part.encode_probe(self.waiter.db));
        self.run_together(probes, &[], None)
            .await
            .expect("no guards")
    }

    fn encode_attempt(&self, part: usize) -> Vec<u8> {
        let mut command = self.parts[part].command.clone();
        if self.is_no_touch {
            mutation::set_no_touch(&mut command);
        }
        if let Some(id) = self.pop_id {
            mutation::add_trailer(&mut command, 0, Trailer::PopId, &id.to_le_bytes());
        }
        command
    }

    /// `None` for a read.
    fn durability(&self) -> Option<Durability> {
        let durability = || {
            self.waiter
                .request
                .durability
                .expect("set by the client's core")
        };
        self.spec.writes().then(durability)
    }

    fn send_alone(&self, part: usize) -> impl Future<Output = ForwardedCommandReply> + use<> {
        let (slot, caller) = (self.parts[part].slot, self.waiter.request.caller);
        let forwarding = &self.waits.forwarding;
        forwarding.forward_part(
            slot,
            self.encode_attempt(part),
            self.durability(),
            caller,
            false,
        )
    }

    /// Runs reads, or writes if there is a `durability`. Returns `None` if a guard does not hold.
    async fn run_together(
        &self,
        commands: impl Iterator<Item = Vec<u8>>,
        guards: &[u8],
        durability: Option<Durability>,
    ) -> Option<Vec<ForwardedCommandReply>> {
        let part = |command| ForwardedCommand {
            caller: Caller {
                is_read: durability.is_none(),
                ..self.waiter.request.caller
            },
            placement: Placement::SeveralSlots,
            command,
            durability: durability.unwrap_or(Durability::Low),
            returned_by_group: None,
        };
        let parts = commands.map(part).collect();
        self.waits.transactions.run_attempt(parts, guards).await
    }

    fn on_attempt_replies(
        &mut self,
        parts: &[usize],
        replies: Vec<ForwardedCommandReply>,
    ) -> Progress {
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
                self.write_positions.extend(reply.fan_out_write_positions);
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
}

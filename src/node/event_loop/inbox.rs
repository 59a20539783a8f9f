//! Handles a core's incoming messages, from other cores and from the log.

use std::sync::Arc;
use std::time::Instant;

use crate::client::{Clients, Commands, NOBODY};
use crate::command::mutation;
use crate::error::Unavailable;
use crate::keyspace::AHEAD;
use crate::metrics::Stage;
use crate::node::core::engine::Engine;
use crate::node::core::message::{Message, Replies};
use crate::node::core::scatter_gather::{Purpose, Question, each};
use crate::node::order::proxied::ELSEWHERE;
use crate::node::order::proxy::Answers;
use crate::node::order::sequencer::Outgoing;
use crate::node::raft_core::Raft;
use crate::node::raft_status::NodeStatus;
use crate::resp::{Error, encode, encode_error};
use crate::shard::{Delivery, Ending, Host, Local, Shard, ShardMessage};
use crate::slot::ShardSet;

impl Engine {
    /// Takes what came from other cores and from the log. Answers whether anything did.
    pub fn receive(&mut self, clients: &mut impl Clients) -> bool {
        self.out.refresh_observers();
        let mut any = self.forget_gone(clients);
        any |= self.end_waits(clients);
        any |= self.answer_guesses(clients);
        any |= self.go_on_applying(clients);
        for (from, reads) in std::mem::take(&mut self.left.reads) {
            any = true;
            self.run_reads(from, &reads, clients);
        }
        // Takes all that was queued before, and ends even if other cores keep sending.
        for _ in 0..self.out.mail.mesh.capacity() {
            let Some((from, message)) = self.out.mail.mesh.receive() else {
                break;
            };
            any = true;
            self.metrics.counters.core_messages += 1;
            self.take(from, message, clients);
        }
        any |= self.receive_from_peers();
        any |= self.take_outgoing(clients);
        any |= self.collect_forwarded();
        while let Some(message) = self.out.mail.to_self.pop_front() {
            any = true;
            self.take(self.core, message, clients);
        }
        any |= self.run_eventual_commands(clients);
        any |= self.propose_calls(clients);
        any |= self.write_messages(clients);
        self.follow_catalog();
        self.follow_users(clients);
        self.end_misplaced_waits(clients);
        if self.startup.is_recovering
            && self.shard.as_ref().is_none_or(|shard| shard.backlog() == 0)
        {
            any = true;
            self.startup.is_recovering = false;
            self.out.send(self.layout.raft_core, Message::Recovered);
        }
        any
    }

    /// Forgets connections that have closed. Returns whether there is more to do.
    fn forget_gone(&mut self, clients: &mut impl Clients) -> bool {
        for id in clients.take_gone() {
            self.out.pubsub.forget(id);
            self.out.tracking.end(id);
            if self.out.monitors.own.contains(&id) {
                self.out.end_monitor(id);
            }
        }
        self.out.pubsub.clear_up() | self.out.tracking.clear_up()
    }

    /// Raft core: takes what other nodes have sent for pub/sub and eventual databases. Returns whether they had.
    fn receive_from_peers(&mut self) -> bool {
        let queries = self.out.pubsub.receive_from_peers(&mut self.out.mail);
        let has_messages = queries.is_some();
        for (query, answer) in queries.into_iter().flatten() {
            let questions = each(0..self.layout.cores, Question::Audience(query));
            let purpose = Purpose::AudienceForPeer(answer);
            self.gathers
                .scatter(&mut self.out.mail, (NOBODY, 0), purpose, questions);
        }
        let has_requests = self.eventual.has_peer_requests();
        if has_requests {
            self.eventual().serve_peers();
        }
        has_messages || has_requests
    }

    /// Runs other cores' commands on eventual databases. Returns whether there were any.
    fn run_eventual_commands(&mut self, clients: &mut impl Clients) -> bool {
        if !self.eventual.has_commands() {
            return false;
        }
        self.free_ms = self.now_ms;
        self.eventual().run_inbox(
            |host| host.metrics.turn.is_over(),
            |host, caller, reply| {
                let mut link = host.out.link(host.metrics, clients);
                link.reply(caller.origin(), caller, &mut |out| {
                    encode(reply, caller.protocol, out)
                });
            },
        );
        true
    }

    /// Writes to this core's subscribers, monitors and tracking clients. Returns whether there was anything.
    fn write_messages(&mut self, clients: &mut impl Clients) -> bool {
        let out = &mut self.out;
        if let Some(lines) = out.monitors.take(self.core) {
            out.show(&lines);
        }
        out.tracking.tell(clients) | out.pubsub.deliver(clients, &mut self.metrics.counters)
    }

    /// Gives a lagging shard a time budget of its own if requests have used up this iteration's. Once an iteration.
    pub(super) fn reserve_apply_time(&mut self) {
        if self.metrics.turn.is_over() && self.shard.as_ref().is_some_and(Shard::is_interrupted) {
            self.metrics.turn.begin();
        }
    }

    /// Goes on with deliveries that the last turn had no time for. Answers whether it did.
    fn go_on_applying(&mut self, clients: &mut impl Clients) -> bool {
        let interrupted = self.shard.as_mut().filter(|shard| shard.is_interrupted());
        let Some(shard) = interrupted else {
            return false;
        };
        shard.run(&mut self.out.link(&mut self.metrics, clients));
        self.forget_delivered();
        true
    }

    /// Sends what the sequencer has ready, and what was worked for beside it.
    fn take_outgoing(&mut self, clients: &mut impl Clients) -> bool {
        let Some(raft) = &self.raft else {
            return false;
        };
        let sequencer = raft.sequencer.clone();
        let mut any = false;
        for (from, number, answer) in self.gathers.worked.take() {
            any = true;
            self.out.answer(from, number, answer);
        }
        // Deliveries that the shard has no time for are as well kept where they are counted.
        let is_behind = |engine: &Engine| {
            engine.out.mail.mesh.is_backed_up()
                || engine.shard.as_ref().is_some_and(Shard::is_interrupted)
        };
        while !is_behind(self) {
            let Some(outgoing) = sequencer.next_outgoing() else {
                // No read may see a shard before all that was acknowledged has run on it.
                if self.raft.as_ref().is_some_and(|raft| raft.recovered.take()) {
                    any = true;
                    for shard in 0..self.layout.shards {
                        self.out.send(self.layout.core_of(shard), Message::Replayed);
                    }
                }
                let index = sequencer.position().index;
                if { self.raft.as_ref() }.is_some_and(|raft| raft.condition.take_caught_up(index)) {
                    any = true;
                    for shard in 0..self.layout.shards {
                        self.out.send(self.layout.core_of(shard), Message::CaughtUp);
                    }
                }
                break;
            };
            any = true;
            match &outgoing {
                Outgoing::Deliver(delivery) => {
                    let routing = self.routing();
                    let mut shards = self.router.publish(delivery, routing);
                    if (self.has_feed || self.out.psync.is_active()) && !delivery.payload.is_empty()
                    {
                        shards = ShardSet::all(self.layout.shards);
                    }
                    for shard in shards.iter() {
                        let core = self.layout.core_of(shard);
                        if core != self.core {
                            self.out.mail.mesh.send(core, Message::from(&outgoing));
                        }
                    }
                }
                Outgoing::Refuse(local, why) if local.origin == ELSEWHERE => {
                    sequencer.guests_refused(local, why);
                    continue;
                }
                Outgoing::Release(local, known) if local.origin == ELSEWHERE => {
                    sequencer.guests_released(local, (!known).then_some(&NOT_EVERYWHERE));
                    continue;
                }
                Outgoing::Answer(local, answers) if local.origin == ELSEWHERE => {
                    sequencer.guests_answered(local, answers);
                    continue;
                }
                Outgoing::Refuse(local, _)
                | Outgoing::Release(local, _)
                | Outgoing::Answer(local, _)
                    if local.origin != self.core =>
                {
                    self.out
                        .mail
                        .mesh
                        .send(local.origin, Message::from(&outgoing));
                    continue;
                }
                Outgoing::Refuse(..) | Outgoing::Release(..) | Outgoing::Answer(..) => {}
            }
            self.take(self.core, Message::from(&outgoing), clients);
        }
        any
    }

    fn take(&mut self, from: usize, message: Message, clients: &mut impl Clients) {
        self.out.refresh_observers();
        match message {
            Message::Deliver(delivery) => self.deliver(delivery, clients),
            Message::Reads(reads) => self.run_reads(from, &reads, clients),
            Message::Replies(replies) => self.give_replies(&replies, clients),
            Message::Submit(submission) => {
                if submission.at_once {
                    self.free_ms = self.now_ms;
                }
                if let Some(raft) = &self.raft {
                    raft.sequencer.submit(*submission);
                }
            }
            Message::Refused(local, why) => self.refused(&local, &why, clients),
            Message::Released(local, known) => self.released(&local, known, clients),
            Message::AnsweredElsewhere(local, answers) => {
                self.answered_elsewhere(&local, &answers, clients);
            }
            Message::Proxied(caller, reply) => {
                if let Some(raft) = &self.raft {
                    raft.sequencer.guest_answered(&caller, reply);
                }
            }
            Message::Replayed => self.startup.is_recovering = true,
            Message::Recovered => {
                if self.raft.as_ref().is_some_and(Raft::shard_recovered) {
                    self.open_when_settled();
                }
            }
            Message::CaughtUp => self.user_source.first_read_index_delivered(),
            Message::Open => self.startup.serve(),
            Message::Status(status) => self.take_status(status),
            Message::Forward(forwards) => self.take_forwards(forwards),
            Message::Forwarded(replies) => self.give_forwarded(replies, clients),
            Message::Routes(routes) => self.out.partition.routes = routes,
            Message::Catalog(catalog) => self.take_catalog(catalog),
            Message::Captured(result) => {
                if let Some(raft) = &self.raft {
                    raft.state_machine.captured(result);
                }
            }
            Message::Digested(part, us) => {
                if let Some(raft) = &self.raft {
                    raft.digests.take(part, us);
                }
            }
            Message::Question(number, question) if self.must_postpone(&question) => {
                self.gathers.postponed.push((from, number, question));
            }
            Message::Question(number, question) => self.answer(from, number, *question, clients),
            Message::Answer(number, answer) => self.answered(number, *answer, clients),
            Message::Shard(message) => self.shard_message(message, clients),
            Message::FindVictims(bytes) => self.find_victims(bytes),
            Message::Touched(commands) => self.tell_touches(&commands),
            Message::Victims(victims) => self.take_victims(*victims),
            Message::Waits(caller, wait) => match clients.client(caller.client) {
                Some(client) => client.waits(wait),
                None => self.end_wait_of(wait, Ending::Left, clients),
            },
            Message::EndWait(waiter, ending) => {
                self.with_waiters(clients, |shard, link| shard.end_wait(waiter, ending, link));
            }
            Message::Revised(waiter, user) => self.revise_wait(waiter, &user, clients),
            Message::Psync(message) => {
                // To look the connection up has it flushed.
                if let Some(id) = self.out.psync.receive(message, &mut self.out.mail) {
                    clients.client(id);
                }
            }
            Message::Eventual(message) => self.eventual.receive(from, message),
            Message::PubSub(message) => {
                self.out
                    .pubsub
                    .receive(from, message, clients, &mut self.out.mail)
            }
            Message::Slow(id, entry) => {
                let session = clients.client(id).map(|client| &client.session);
                self.out.keep_slow(&mut self.metrics, *entry, session);
            }
            Message::Shown(lines) => self.out.show(&lines),
            Message::Tracking(news) => {
                if let Some(answer) = self.out.tracking.take(*news, clients) {
                    self.out.send(from, Message::Tracking(answer.into()));
                }
            }
        }
    }

    fn take_status(&mut self, status: NodeStatus) {
        self.stand = status;
        self.barrier.oom.follow(&self.stand, &self.memory);
        self.out.pubsub.set_peers(self.has_other_nodes());
    }

    /// Whether `question` needs the keys that this core's shard has lent.
    fn must_postpone(&self, question: &Question) -> bool {
        self.shard.as_ref().is_some_and(Shard::is_lent)
            && matches!(
                question,
                Question::Report | Question::BriefReport | Question::ResetCounts | Question::Reload
            )
    }

    fn deliver(&mut self, delivery: Arc<Delivery>, clients: &mut impl Clients) {
        let (id, last) = (delivery.id, self.last_delivery);
        assert!(id > last, "delivery {id} received after {last}");
        self.last_delivery = id;
        for part in &delivery.parts {
            if let Some(local) = &part.local
                && local.origin == self.core
            {
                let has_writes = !part.commands.is_empty();
                self.writes.delivered(local, delivery.index, has_writes);
                self.left.removals.ended(local.number);
            }
        }
        let begun = Instant::now();
        let Some(shard) = &mut self.shard else {
            return;
        };
        let written = !delivery.payload.is_empty();
        shard.deliver(delivery);
        shard.run_within_budget(&mut self.out.link(&mut self.metrics, clients));
        self.forget_delivered();
        if written {
            self.metrics.stages.record_since(Stage::Apply, begun);
            self.metrics.turn.applied();
        }
    }

    /// Makes room for what was delivered once it has run: a shard that waits holds connections
    /// back.
    pub(in crate::node) fn forget_delivered(&mut self) {
        if let (Some(change_buffer), Some(shard)) = (&mut self.out.change_buffer, &self.shard) {
            let catalog = shard.catalog();
            change_buffer.set_history(catalog.slots().start, catalog.generation());
            change_buffer.reached(shard.applied());
        }
        if self.shard.as_ref().is_none_or(|shard| shard.backlog() == 0) {
            self.writes.ran();
        }
    }

    /// Runs reads of core `from`. What the turn has no time for comes again with the next.
    fn run_reads(&mut self, from: usize, reads: &Commands, clients: &mut impl Clients) {
        self.free_ms = self.now_ms;
        let now_ms = self.leader_ms();
        let Some(shard) = &mut self.shard else {
            return;
        };
        let mut commands = &reads.commands[..];
        for (at, caller) in reads.callers.iter().enumerate() {
            if self.metrics.turn.is_over() {
                let rest = Commands {
                    callers: reads.callers[at..].to_vec(),
                    commands: commands.to_vec(),
                };
                return self.left.reads.push((from, rest));
            }
            if at.is_multiple_of(AHEAD) {
                shard.prefetch(commands);
            }
            let length = mutation::head(commands).map_or(commands.len(), |head| head.length);
            let (command, rest) = commands.split_at(length);
            commands = rest;
            let mut link = self.out.link(&mut self.metrics, clients);
            shard.read(caller.origin(), *caller, command, now_ms, &mut link);
        }
    }

    fn give_replies(&mut self, replies: &Replies, clients: &mut impl Clients) {
        for (client, index) in &replies.written {
            if let Some(client) = clients.client(*client) {
                client.waited_index = *index;
            }
        }
        let mut bytes = &replies.bytes[..];
        for (caller, length) in &replies.callers {
            let (reply, rest) = bytes.split_at(*length as usize);
            bytes = rest;
            if let Some(client) = clients.client(caller.client) {
                client.answer_caller(caller, &mut |out| out.extend_from_slice(reply));
            }
            self.metrics.turn.write(reply.len());
        }
        for (caller, value) in &replies.shared {
            if let Some(client) = clients.client(caller.client) {
                self.metrics.turn.write(client.answer_shared(caller, value));
            }
        }
    }

    /// Tells the connections of a batch that it was refused.
    fn refused(&mut self, local: &Local, why: &Unavailable, clients: &mut impl Clients) {
        let error = Error::new(why.to_string());
        self.left.removals.ended(local.number);
        // Refused for good, its reads have gone on.
        let reads_go_on = *why == Unavailable::NoReplicas;
        let going_on = if reads_go_on { local.reads.len() } else { 0 };
        self.writes.refused(local.bytes.saturating_sub(going_on));
        for caller in local
            .callers
            .iter()
            .filter(|caller| !(reads_go_on && caller.read))
        {
            if let Some(waiter) = caller.waiter() {
                self.call_refused(waiter, why, clients);
            } else if let Some(client) = clients.client(caller.client) {
                client.answer_caller(caller, &mut |out| encode_error(&error, out));
                client.release(caller.seq, None);
            }
        }
    }

    /// Gives the connections of a batch the replies of another node.
    fn answered_elsewhere(&mut self, local: &Local, answers: &Answers, clients: &mut impl Clients) {
        self.left.removals.ended(local.number);
        self.writes.answered_elsewhere(local, answers.index);
        let error = Error::new(answers.why.to_string());
        for (caller, reply) in local.callers.iter().zip(&answers.replies) {
            if let Some(waiter) = caller.waiter() {
                self.call_refused(waiter, &answers.why, clients);
            } else if let Some(client) = clients.client(caller.client) {
                let bytes = client.answer_caller(caller, &mut |out| match reply {
                    Some(reply) => out.extend_from_slice(reply),
                    None => encode_error(&error, out),
                });
                client.release(caller.seq, None);
                self.metrics.turn.write(bytes);
            }
        }
    }

    /// Tells the connections of a batch that every voter has it on disk, or that this is not known.
    fn released(&mut self, local: &Local, known: bool, clients: &mut impl Clients) {
        let error = (!known).then_some(&NOT_EVERYWHERE);
        for caller in local.callers.iter().filter(|caller| !caller.read) {
            if let Some(waiter) = caller.waiter() {
                self.with_waiters(clients, |shard, link| {
                    shard.call_is_everywhere(waiter, error, link);
                });
            } else if let Some(client) = clients.client(caller.client) {
                client.release(caller.seq, error);
            }
        }
    }

    fn shard_message(&mut self, message: ShardMessage, clients: &mut impl Clients) {
        let Some(shard) = &mut self.shard else {
            return;
        };
        let was_lent = shard.is_lent();
        shard.take(message);
        // Before it goes on: it may lend its keyspace again at once.
        if !shard.is_lent() {
            if was_lent {
                self.catch_up_maintenance();
            }
            for (from, number, question) in std::mem::take(&mut self.gathers.postponed) {
                self.answer(from, number, *question, clients);
            }
        }
        let now_ms = self.leader_ms();
        if let Some(shard) = &mut self.shard {
            let mut link = self.out.link(&mut self.metrics, clients);
            shard.go_on(now_ms, &mut link);
        }
        self.forget_delivered();
    }
}

/// Why the replies to a batch that is to be on the disk of every voter cannot say so.
static NOT_EVERYWHERE: Error = Error::fixed(
    "UNCERTAIN the write is committed on a quorum and applied, but not known to be on the disk of every \
     voter",
);

//! Reads: on this core at once, on another by one message a turn, or at a position of the log.

use crate::client::{Client, Flow, Request, write_command};
use crate::clock;
use crate::command::{Group, KeyMisses, Spec, mutation, run_read};
use crate::config::Consistency;
use crate::keyspace::Event;
use crate::node::core::engine::Engine;
use crate::node::raft_status::Authority;
use crate::pubsub::Scripts;
use crate::resp::{Args, Protocol, Reply};
use crate::shard::Caller;
use crate::tracking::ClientAt;

use super::dispatch::Target;

impl Engine {
    /// A read: here and now where its shard is this core's and no write of its connection is in
    /// flight.
    #[inline]
    pub(super) fn read(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        match request.spec.group {
            Group::Scripting => self.read_script(client, request),
            _ => self.route_read(client, request),
        }
    }

    #[inline(never)]
    fn read_script(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let Request { id, spec, args } = request;
        if !self.take_census(client, id, Scripts::One(spec, args)) {
            return Flow::Wait;
        }
        let is_new = self.keep_script(spec, args);
        let flow = self.route_read(client, request);
        if is_new {
            // A pipelined `EVALSHA_RO` must not overtake the batch that stores the script.
            client.mark_batched();
        }
        flow
    }

    #[inline]
    fn route_read(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let Request { spec, args, .. } = request;
        let Target::One(slot, shard) = self.target(spec, args) else {
            return self.read_all(client, request);
        };
        if client.has_ordered() || !self.reads_now(client) || self.is_heard(client, spec) {
            return self.read_in_order(client, request, slot);
        }
        match &self.shard {
            Some(own) if own.id() == shard && own.is_free() && !own.is_fenced() => {
                self.read_here(client, request)
            }
            _ => self.read_remote(client, request, slot, shard),
        }
    }

    /// Runs a read on this core's shard, which is free.
    #[inline]
    fn read_here(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let Request { id, spec, args } = request;
        let now_ms = self.leader_ms();
        let Some(own) = &mut self.shard else {
            return Flow::Continue;
        };
        let (db, protocol) = (client.session.db, client.session.protocol);
        let mut context = own.context(db as usize, now_ms, protocol == Protocol::Resp3);
        let timing = self.metrics.time(self.out.is_short(spec, args));
        let asks_for_misses = self.out.pubsub.events().has(Event::Missed);
        let absent = asks_for_misses.then(|| KeyMisses::before(spec, &context, args));
        let outcome = run_read(spec, &mut context, args);
        let error = outcome.as_ref().err().cloned();
        // To write a long reply is part of the command's time.
        let timing = timing.or_now(outcome.as_ref().is_ok_and(Reply::is_long));
        client.reply_with(outcome);
        if let Some(absent) = absent {
            let missed = absent.missed(&context);
            self.out.pubsub.notify_misses(db, &missed);
        }
        if client.session.tracking.remembers() {
            let (out, by) = (&mut self.out, ClientAt::new(self.core, id));
            out.tracking.note_read(by, spec, args, &mut out.mail);
        }
        let error = error.as_ref().map(|error| &*error.0);
        let us = self.metrics.ran(spec.id, timing, error);
        self.look_at_time(client, spec, args, us);
        Flow::Continue
    }

    /// A read of another core's shard, or of this one's while it is fenced or keys are lent.
    fn read_remote(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        slot: u16,
        shard: usize,
    ) -> Flow {
        let Request { id, spec, args } = request;
        let (core, now_ms) = (self.layout.core_of(shard), self.leader_ms());
        let own = self.shard.as_mut().filter(|_| core == self.core);
        if own.as_ref().is_some_and(|own| !own.is_fenced()) {
            // Lent keys come home by the log's order: so does the read.
            return self.read_in_order(client, request, slot);
        }
        if !client.reads.has_room() {
            return Flow::Wait;
        }
        client.reads.begin();
        let seq = client.await_remote();
        let caller = client.caller(self.core, id, seq);
        let command = (spec.id, slot, client.session.db);
        if let Some(own) = own {
            let mut bytes = Vec::new();
            write_command(client, &self.catalog, &mut bytes, command, args);
            own.fence_read(self.core, caller, bytes, now_ms);
            return Flow::Continue;
        }
        let reads = &mut self.out.reads[core];
        write_command(client, &self.catalog, &mut reads.commands, command, args);
        reads.callers.push(caller);
        Flow::Continue
    }

    /// Whether a read of this connection may run on what this node has now.
    #[inline]
    pub(in crate::node) fn reads_now(&self, client: &Client) -> bool {
        self.stand.standing.authority == Authority::Alone || self.is_fresh_enough(client)
    }

    #[cold]
    fn is_fresh_enough(&self, client: &Client) -> bool {
        let authority = self.stand.standing.authority;
        match client
            .session
            .consistency
            .unwrap_or(self.levels.consistency)
        {
            Consistency::Stale => true,
            Consistency::Bounded(ms) => {
                let fresh_ms = self.stand.fresh_ms;
                fresh_ms > 0 && clock::steady_ms().saturating_sub(fresh_ms) <= u64::from(ms)
            }
            Consistency::Leader => matches!(authority, Authority::Leader { .. }),
            Consistency::Linearizable => false,
        }
    }

    /// A read that travels with the batch: behind the writes of its connection, or until the
    /// leader has told how new it must be.
    fn read_in_order(&mut self, client: &mut Client, request: Request<'_>, slot: u16) -> Flow {
        let Request { id, spec, args } = request;
        if !self.has_room() || !client.reads.has_room() {
            return Flow::Wait;
        }
        self.push_read(client, id, spec.id, slot, args);
        Flow::Continue
    }

    /// A read over several shards: it takes a position in the log's order.
    pub(super) fn read_all(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let Request { id, spec, args } = request;
        if !self.has_room() || client.has_remote() || !client.reads.has_room() {
            return Flow::Wait;
        }
        let is_apart = self.layout.shards == 1 && !self.is_heard(client, spec);
        let alone = is_apart && !client.has_ordered() && self.reads_now(client);
        if alone && self.shard.as_ref().is_some_and(|own| own.is_free()) {
            return self.read_here(client, request);
        }
        self.push_read(client, id, spec.id, mutation::MANY, args);
        Flow::Continue
    }

    /// A read that takes a position in the log's order: behind the writes of its connection, or
    /// the present one.
    pub(super) fn push_read(
        &mut self,
        client: &mut Client,
        id: u64,
        command: u16,
        slot: u16,
        args: Args<'_>,
    ) {
        let behind = self.reads_behind(client);
        client.reads.begin();
        let seq = match behind {
            true => client.await_ordered(),
            false => client.await_at_once(),
        };
        let db = client.session.db;
        let caller = self.read_caller(client, id, seq);
        self.writes.push_read(caller, behind, |reads| {
            write_command(client, &self.catalog, reads, (command, slot, db), args);
        });
    }

    /// Whether a read of this connection runs behind the batch, and not at the present position.
    pub(super) fn reads_behind(&self, client: &Client) -> bool {
        client.has_batched() || !self.reads_now(client)
    }

    /// Whom to answer place `seq` of a connection, for a read in the log's order.
    pub(super) fn read_caller(&self, client: &Client, id: u64, seq: u32) -> Caller {
        Caller {
            ordered: true,
            ..client.caller(self.core, id, seq)
        }
    }

    /// Whether the shard is to hear what a command calls: it remembers what a script has read, whose rights bind
    /// it, shows it to those who watch, and has the census.
    #[inline]
    fn is_heard(&self, client: &Client, spec: &Spec) -> bool {
        let session = &client.session;
        spec.group == Group::Scripting
            && (session.tracking.remembers()
                || !session.login.is_free()
                || self.out.watches_calls()
                || client.has_census())
    }
}

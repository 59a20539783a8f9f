//! Routes a command on an eventually consistent database to the core that owns its keys, bypassing the Raft log.
//!
//! A multi-shard command is divided into one part per core (`order.rs`), and their replies are combined.

use crate::base::slot::{shard_of, slot_of};
use crate::client::{
    Client, DirectCommands, Flow, INTERNAL_CLIENT, Request, encode_client_command,
};
use crate::command::{
    Combine, Group, Route, Spec, built_in_command, check_flush_args, decode_queued_command,
    mutation, user_or_deny_all,
};
use crate::net::resp::{Args, CommandCost, Error, Protocol, Reply, Span};
use crate::shard::{Caller, CallerPath};

use super::databases::EventualRunner;
use super::host::{Host, ReplicaRequest, ReplicaResponse, ResponseJoin};
use super::model::Stamp;
use super::replica::{self, Replica};

/// Which cores have the keys of a command.
enum TargetCores {
    Core(usize),
    /// Every shard runs the command.
    AllShards,
    /// The keys are on several cores. Holds the core of each key, in argument order.
    PerKey(Vec<usize>),
    /// The keys are in different slots, which this command does not allow.
    CrossSlot,
}

const CROSS_SLOT: Error = Error::from_static(
    "CROSSSLOT Keys in request don't hash to the same slot: in an eventual database, scripts, custom commands and \
     MSETNX need that",
);

const NOT_EVENTUAL: Error =
    Error::from_static("ERR eventual-databases has changed while the command was running");

pub const WATCH_UNSUPPORTED: Error = Error::from_static(
    "ERR WATCH is refused in an eventual database: other nodes may write at the same moment. Use a database \
     with a log",
);

pub const WAIT_UNSUPPORTED: Error = Error::from_static(
    "ERR WAIT and WAITAOF are refused after a write to an eventual database: no disk and no other node confirms \
     it. Use a database with a log",
);

pub const DURABILITY_UNSUPPORTED: Error = Error::from_static(
    "ERR a durability level is refused in an eventual database: a write waits for no disk and no other node. \
     Use a database with a log",
);

pub const CONSISTENCY_UNSUPPORTED: Error = Error::from_static(
    "ERR a consistency level other than stale is refused in an eventual database: a read sees only this \
     node's copy. Use a database with a log",
);

/// Multi-key commands that treat each key independently, so they can run as one part per core.
const MULTI_SHARD_COMMANDS: [&str; 6] = ["del", "exists", "mget", "mset", "touch", "unlink"];

impl<H: Host> EventualRunner<'_, H> {
    /// Runs a command on this core, or forwards it to the cores that own its keys. The caller must have checked
    /// [`EventualState::admission_error`](super::EventualState::admission_error).
    ///
    /// # Errors
    /// The command needs all its keys in one slot and they are not, or a multi-shard command has invalid arguments.
    #[inline]
    pub fn execute(&mut self, client: &mut Client, request: Request<'_>) -> Result<Flow, Error> {
        let Request { spec, args, .. } = request;
        // A script's messages must not overtake those of its connection.
        if client.has_published
            && spec.group == Group::Scripting
            && client.has_remote_request_in_flight()
        {
            return Ok(Flow::Retry);
        }
        match self.target_cores(spec, args) {
            TargetCores::Core(core) if core == self.state.core => self.run_local(client, request),
            TargetCores::Core(_) if !client.read_window.has_capacity() => return Ok(Flow::Retry),
            TargetCores::Core(core) => self.forward(client, request, core),
            TargetCores::CrossSlot => return Err(CROSS_SLOT),
            _ if client.has_remote_request_in_flight() => return Ok(Flow::Retry),
            several => {
                // Only this core's part is timed.
                let timing = self.host.start_nested(spec, args);
                let scattered = match several {
                    TargetCores::PerKey(cores) => self.scatter_by_key(client, request, cores),
                    _ => self.scatter_to_all(client, request),
                };
                let cost = CommandCost {
                    elapsed_ns: timing.end().map(|(ns, _)| ns),
                    reply_bytes: 0,
                };
                self.host.record_cost(request, cost, &client.session);
                scattered?;
            }
        }
        Ok(Flow::Continue)
    }

    #[inline]
    fn target_cores(&self, spec: &Spec, args: Args<'_>) -> TargetCores {
        let layout = self.state.layout;
        let shards = layout.shards;
        let core_of = |slot: u16| layout.core_of(shard_of(slot, shards));
        if spec.is_single_key() {
            return TargetCores::Core(match shards {
                1 => layout.core_of(0),
                _ => core_of(slot_of(args.get(1))),
            });
        }
        if matches!(spec.route, Route::ReadAll(_) | Route::WriteAll(_)) {
            return match shards {
                1 => TargetCores::Core(layout.core_of(0)),
                _ => TargetCores::AllShards,
            };
        }
        let mut slots = Vec::new();
        spec.for_each_key(args, |index| slots.push(slot_of(args.get(index))));
        let Some(first) = slots.first().copied() else {
            return TargetCores::Core(layout.core_of(0));
        };
        if slots.iter().all(|slot| *slot == first) {
            return TargetCores::Core(core_of(first));
        }
        match MULTI_SHARD_COMMANDS.contains(&spec.name) {
            true if shards == 1 => TargetCores::Core(layout.core_of(0)),
            true => {
                let cores: Vec<usize> = slots.into_iter().map(core_of).collect();
                match cores.iter().all(|core| *core == cores[0]) {
                    true => TargetCores::Core(cores[0]),
                    false => TargetCores::PerKey(cores),
                }
            }
            false => TargetCores::CrossSlot,
        }
    }

    /// Runs a command on this core's replica.
    #[inline]
    fn run_local(&mut self, client: &mut Client, request: Request<'_>) {
        let Request { id, spec, args, .. } = request;
        let (caller, login) = (client.caller(self.state.core, id, 0), &client.session.login);
        let command = replica::Request {
            spec,
            db: client.session.db,
            args,
            now_ms: self.now_ms,
            resp3: client.session.protocol == Protocol::Resp3,
            user: login.user().filter(|_| !login.is_unrestricted()).cloned(),
            is_memory_full: self.state.is_out_of_memory(),
        };
        let stamp = self.take_turn(|replica| replica.prepare(&command, None));
        let Some(replica) = &mut self.state.replica else {
            return;
        };
        let (timing, mut error) = (self.host.start_nested(spec, args), None);
        let mut reply_bytes = 0;
        self.host.set_caller(&caller);
        replica.run(command, stamp, self.catalog, &mut self.host, |_, reply| {
            if let Reply::Error(message) = reply {
                error = Some(message.0.clone());
            }
            reply_bytes = reply.encoded_bytes();
            client.reply(reply);
        });
        let elapsed_ns = self
            .host
            .record_command(spec, args, &caller, timing, error.as_deref());
        self.host.record_cost(
            request,
            CommandCost {
                elapsed_ns,
                reply_bytes,
            },
            &client.session,
        );
    }

    /// Runs the queued parts of multi-shard commands, which come first, and publishes the timestamp of this core's next
    /// step. `prepare` chooses that, and is called again if parts have run since.
    #[inline]
    pub(super) fn take_turn(&mut self, mut prepare: impl FnMut(&mut Replica) -> Stamp) -> Stamp {
        loop {
            let replica = self.state.replica.as_deref_mut();
            let stamp = replica.map(&mut prepare).unwrap_or_default();
            // The timestamps of a wrong clock must not spread to other keys.
            let published = stamp.unless_ahead_of(self.now_ms);
            if self.state.shared.order.publish(self.state.core, published) {
                return stamp;
            }
            self.run_queued_parts();
        }
    }

    fn run_queued_parts(&mut self) {
        for part in self.state.shared.order.take(self.state.core) {
            let (command, caller) = &part.command;
            let reply = self.run_encoded(command, caller, Some(part.stamp));
            self.state.part_replies.insert(part.ticket, reply);
        }
    }

    /// Queues a command for another core.
    fn forward(&mut self, client: &mut Client, request: Request<'_>, core: usize) {
        let seq = client.reserve_direct_reply();
        let caller = client.caller(self.state.core, request.id, seq);
        let out = self.state.outbox.add_to(core);
        let command = (request.spec.id, mutation::NO_SINGLE_SLOT, client.session.db);
        encode_client_command(
            client,
            self.catalog,
            &mut out.commands,
            command,
            request.args,
        );
        out.callers.push(caller);
    }

    /// Runs the commands that other cores have forwarded, at least one, until `is_out_of_time` returns true. The
    /// remaining commands wait for the next event-loop iteration.
    pub fn run_forwarded_commands(
        &mut self,
        is_out_of_time: impl Fn(&H) -> bool,
        mut reply: impl FnMut(&mut H, &Caller, &Reply<'_>),
    ) {
        while let Some(batch) = self.state.inbox.pop_front() {
            let mut commands = &batch.commands[..];
            for (index, caller) in batch.callers.iter().enumerate() {
                if index > 0 && is_out_of_time(&self.host) {
                    return self.state.inbox.push_front(DirectCommands {
                        callers: batch.callers[index..].to_vec(),
                        commands: commands.to_vec(),
                        start: batch.start,
                    });
                }
                let length =
                    mutation::parse_header(commands).map_or(commands.len(), |header| header.length);
                let (command, rest) = commands.split_at(length);
                commands = rest;
                let result = self.run_encoded(command, caller, None);
                reply(&mut self.host, caller, &result);
            }
        }
    }

    /// Serves this core's share of a scatter-gather request.
    pub fn serve(&mut self, request: &ReplicaRequest) -> ReplicaResponse {
        match request {
            ReplicaRequest::Command(ticket) => {
                if !self.state.part_replies.contains_key(ticket) {
                    self.run_queued_parts();
                }
                let reply = self.state.part_replies.remove(ticket);
                let reply = reply.expect("a part is queued before its request is sent");
                ReplicaResponse::Command(self.state.core, reply)
            }
            ReplicaRequest::PeerSync(sync_request) => {
                ReplicaResponse::PeerSync(self.serve_sync_request(sync_request))
            }
        }
    }

    /// Runs an encoded command on this core's replica. A part of a multi-shard command has that command's timestamp,
    /// `agreed`.
    fn run_encoded(
        &mut self,
        command: &[u8],
        caller: &Caller,
        agreed: Option<Stamp>,
    ) -> Reply<'static> {
        let mut spans = Vec::new();
        let found = mutation::parse_header(command).and_then(|header| {
            let (spec, _, args) = decode_queued_command(command, &mut spans)?;
            Some((header, spec, args))
        });
        let now_ms = self.now_ms;
        let is_memory_full = self.state.is_out_of_memory();
        // The cores apply a change of the setting one by one.
        let found = found.filter(|(header, ..)| self.state.is_eventually_consistent(header.db));
        let Some((header, spec, args)) = found else {
            return Reply::Error(NOT_EVENTUAL);
        };
        let request = replica::Request {
            spec,
            db: header.db,
            args,
            now_ms,
            resp3: caller.protocol == Protocol::Resp3,
            user: mutation::user(command, header).map(|name| user_or_deny_all(self.catalog, name)),
            is_memory_full,
        };
        let stamp = match (agreed, &mut self.state.replica) {
            (Some(_), Some(replica)) => replica.prepare(&request, agreed),
            _ => self.take_turn(|replica| replica.prepare(&request, None)),
        };
        let Some(replica) = &mut self.state.replica else {
            return Reply::Error(NOT_EVENTUAL);
        };
        let (timing, mut result) = (self.host.start_nested(spec, args), Reply::Null);
        self.host.set_caller(caller);
        let on_reply = |_: &mut H, reply: &Reply<'_>| result = reply.clone().into_owned();
        match agreed.filter(|_| is_flush(spec)) {
            Some(floor) => {
                replica.run_flush(request, floor, self.catalog, &mut self.host, on_reply)
            }
            None => replica.run(request, stamp, self.catalog, &mut self.host, on_reply),
        }
        let error = match &result {
            Reply::Error(error) => Some(&*error.0),
            _ => None,
        };
        let elapsed_ns = self.host.record_command(spec, args, caller, timing, error);
        if agreed.is_none() {
            let reply_bytes = result.encoded_bytes();
            self.host.record_remote_cost(
                spec,
                args,
                CommandCost {
                    elapsed_ns,
                    reply_bytes,
                },
                caller,
            );
        }
        result
    }

    /// Runs a keyless command on every shard.
    fn scatter_to_all(&mut self, client: &mut Client, request: Request<'_>) -> Result<(), Error> {
        let Request { id, spec, args, .. } = request;
        let (Route::ReadAll(combine) | Route::WriteAll(combine)) = spec.route else {
            return Ok(());
        };
        if is_flush(spec) {
            check_flush_args(args)?;
        }
        let (mut command, db) = (Vec::new(), client.session.db);
        let header = (spec.id, mutation::NO_SINGLE_SLOT, db);
        encode_client_command(client, self.catalog, &mut command, header, args);
        let parts = self.copy_for_each_shard(&command);
        self.scatter(client, (id, spec), ResponseJoin::Combined(combine), parts);
        Ok(())
    }

    fn copy_for_each_shard(&self, command: &[u8]) -> Vec<(usize, Vec<u8>)> {
        let layout = self.state.layout;
        Vec::from_iter((0..layout.shards).map(|shard| (layout.core_of(shard), command.to_vec())))
    }

    /// Scatters a multi-key command as one part per core. `cores` gives the core of each key.
    fn scatter_by_key(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        cores: Vec<usize>,
    ) -> Result<(), Error> {
        let Request { id, spec, args, .. } = request;
        let step = if spec.name == "mset" { 2 } else { 1 };
        if !(args.len() - 1).is_multiple_of(step) {
            return Err(Error::arity(spec.name));
        }
        let mut targets = cores.clone();
        targets.sort_unstable();
        targets.dedup();
        let part = |core: &usize| {
            let keys = cores
                .iter()
                .enumerate()
                .filter(|(_, key_core)| *key_core == core);
            let words = keys.flat_map(|(index, _)| args.iter_from(1 + index * step).take(step));
            let words: Vec<&[u8]> = words.collect();
            let mut command = Vec::new();
            let db = client.session.db;
            mutation::write_slices(&mut command, spec.id, mutation::NO_SINGLE_SLOT, db, &words);
            (*core, command)
        };
        let parts = targets.iter().map(part).collect();
        let join = match spec.name {
            "mget" => ResponseJoin::ByKey(cores),
            "mset" => ResponseJoin::Combined(Combine::First),
            _ => ResponseJoin::Combined(Combine::Sum),
        };
        self.scatter(client, (id, spec), join, parts);
        Ok(())
    }

    /// Has each core run its part. This core's part runs immediately, so that it precedes the client's next command.
    fn scatter(
        &mut self,
        client: &mut Client,
        (id, spec): (u64, &Spec),
        join: ResponseJoin,
        parts: Vec<(usize, Vec<u8>)>,
    ) {
        let seq = client.reserve_remote_reply();
        let mut requests = self.enqueue(spec, client.caller(self.state.core, id, seq), parts);
        let own = (requests.iter()).position(|(core, _)| *core == self.state.core);
        let local = own.map(|index| self.serve(&requests.remove(index).1));
        self.host.scatter((id, seq), join, local, requests);
    }

    /// Queues the parts of a command under one timestamp. Returns the requests for their replies.
    fn enqueue(
        &self,
        spec: &Spec,
        caller: Caller,
        parts: Vec<(usize, Vec<u8>)>,
    ) -> Vec<(usize, ReplicaRequest)> {
        let (now, rank) = (Stamp::from_unix_ms(self.now_ms), self.state.status.rank);
        let choose_stamp = |newest: Stamp| match spec.writes() {
            true if is_flush(spec) => now.max(newest).with_max_logical_counter(),
            true => now.max(newest).next().rounded_up_for(rank),
            false => Stamp::default(),
        };
        let parts = (parts.into_iter()).map(|(core, command)| (core, (command, caller)));
        let tickets = (self.state.shared.order).enqueue(parts.collect(), choose_stamp);
        let request = |(core, ticket)| (core, ReplicaRequest::Command(ticket));
        tickets.into_iter().map(request).collect()
    }

    /// Implements `FLUSHALL` for the eventually consistent databases, on every shard, after the others were flushed
    /// through the Raft log. Then fills the reply slot `to` (client id and sequence number) with nothing.
    pub fn flush_all(&mut self, to: (u64, u32)) {
        let flushdb = built_in_command("flushdb");
        let caller = Caller {
            client: INTERNAL_CLIENT,
            seq: 0,
            core: Caller::pack_core_and_tracking(self.state.core, false),
            is_read: false,
            path: CallerPath::Direct,
            protocol: Protocol::Resp2,
        };
        let mut requests = Vec::new();
        for db in (0..16).filter(|db| self.state.is_eventually_consistent(*db)) {
            let mut command = Vec::new();
            mutation::write_slices(&mut command, flushdb.id, mutation::NO_SINGLE_SLOT, db, &[]);
            requests.extend(self.enqueue(flushdb, caller, self.copy_for_each_shard(&command)));
        }
        self.host.scatter(to, ResponseJoin::Silent, None, requests);
    }
}

/// Whether a command is `FLUSHDB`. Its timestamp is the database's new *floor*.
fn is_flush(spec: &Spec) -> bool {
    matches!(spec.route, Route::WriteAll(_))
}

/// Empty arguments, for an internal command.
pub fn no_args() -> Args<'static> {
    static NAME: [Span; 1] = [Span { start: 0, end: 0 }];
    Args::new(b"", &NAME)
}

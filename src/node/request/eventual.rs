//! Commands on eventual databases: by the core that has the key, at once. Nothing waits for the log.
//!
//! What several cores have is asked of each, and the client gets one reply of the answers.

use crate::catalog::Change;
use crate::client::{Client, Clients};
use crate::command::{
    CATALOG, Combine, Route, Spec, brings_new, by_id, combined, cursor_shard, mutation,
    refused_by_eventual, runs_script, user_or_nobody,
};
use crate::eventual::{Request, Stamp};
use crate::node::core::engine::Engine;
use crate::node::core::eventual::{Hearing, no_args};
use crate::node::core::scatter_gather::{Answer, Gather, Purpose, Question, Shares};
use crate::node::order::submission::NOBODY;
use crate::node::raft_status::Authority;
use crate::resp::{Args, Error, Protocol, Reply, parse_int};
use crate::shard::Caller;
use crate::slot::{shard_of, slot_of};
use crate::tracking::ClientAt;

use super::dispatch::Flow;
use super::permit::write_command;

/// Which cores have the keys of a command.
enum Place {
    Core(usize),
    /// Each shard is to do its part.
    All,
    /// By the shard of each key.
    Some(Vec<usize>),
    CrossSlot,
}

const CROSS_SLOT: Error = Error::fixed(
    "CROSSSLOT Keys in request don't hash to the same slot: in an eventual database, scripts and MSETNX need \
     that",
);

pub(super) const NO_WATCH: Error = Error::fixed(
    "ERR WATCH is refused in an eventual database: other nodes may write at the same moment. Use a database \
     with a log",
);

pub(super) const NO_LEVEL: Error = Error::fixed(
    "ERR WITH DURABILITY is refused in an eventual database: a write waits for no other node. Use a database \
     with a log",
);

/// Commands that do for each key what they do for one.
const BY_KEY: [&str; 6] = ["del", "exists", "mget", "mset", "touch", "unlink"];

impl Engine {
    /// A command of a connection whose database is eventual.
    #[inline(never)]
    pub(super) fn ask_eventual(
        &mut self,
        client: &mut Client,
        id: u64,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> Flow {
        self.free_ms = self.now_ms;
        let refused = refused_by_eventual(spec, args).or_else(|| self.eventual.trouble(spec));
        if let Some(error) = refused {
            return self.refuse(client, error);
        }
        if runs_script(spec) && brings_new(&self.catalog, spec, args) && self.has_quorum() {
            self.keep_script(spec, args);
        }
        match self.place_of(spec, args) {
            Place::Core(core) if core == self.core => self.run_eventual(client, id, spec, args),
            Place::Core(core) => self.send_eventual(client, id, spec, args, core),
            Place::CrossSlot => self.refuse(client, CROSS_SLOT),
            _ if client.has_remote() => Flow::Wait,
            several => {
                // Only this core's part is timed.
                let timing = self.metrics.time(self.out.is_short(spec, args));
                let flow = match several {
                    Place::Some(cores) => self.ask_some_shards(client, id, (spec, args), cores),
                    _ => self.ask_all_shards(client, id, spec, args),
                };
                let us = timing.end().map(|(ns, _)| ns / 1000);
                self.look_at_time(client, spec, args, us);
                flow
            }
        }
    }

    fn has_quorum(&self) -> bool {
        match self.stand.standing.authority {
            Authority::Alone | Authority::Follower { .. } => true,
            Authority::Leader { has_quorum } => has_quorum,
            Authority::Lost | Authority::Down => false,
        }
    }

    #[inline]
    fn place_of(&self, spec: &Spec, args: Args<'_>) -> Place {
        let shards = self.layout.shards;
        let core_of = |slot: u16| self.layout.core_of(shard_of(slot, shards));
        if spec.is_single_key() {
            return Place::Core(match shards {
                1 => self.layout.core_of(0),
                _ => core_of(slot_of(args.get(1))),
            });
        }
        if let Route::ReadAll(combine) | Route::WriteAll(combine) = spec.route {
            return match combine {
                Combine::Cursor => {
                    let cursor = args.at(1).and_then(parse_int).unwrap_or(0);
                    Place::Core(self.layout.core_of(cursor_shard(cursor as u64, shards)))
                }
                _ if shards == 1 => Place::Core(self.layout.core_of(0)),
                _ => Place::All,
            };
        }
        let mut slots = Vec::new();
        spec.each_key(args, |at| slots.push(slot_of(args.get(at))));
        let Some(first) = slots.first().copied() else {
            return Place::Core(self.layout.core_of(0));
        };
        if slots.iter().all(|slot| *slot == first) {
            return Place::Core(core_of(first));
        }
        match BY_KEY.contains(&spec.name) {
            true if shards == 1 => Place::Core(self.layout.core_of(0)),
            true => {
                let cores: Vec<usize> = slots.into_iter().map(core_of).collect();
                match cores.iter().all(|core| *core == cores[0]) {
                    true => Place::Core(cores[0]),
                    false => Place::Some(cores),
                }
            }
            false => Place::CrossSlot,
        }
    }

    /// Runs a command on this core's replica.
    #[inline]
    fn run_eventual(
        &mut self,
        client: &mut Client,
        id: u64,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> Flow {
        let now_ms = self.eventual.now_ms(self.now_ms);
        let is_memory_full = self.eventual.is_full();
        let Some(replica) = &mut self.eventual.replica else {
            return Flow::Continue;
        };
        let login = &client.session.login;
        let request = Request {
            spec,
            db: client.session.db,
            args,
            now_ms,
            resp3: client.session.protocol == Protocol::Resp3,
            user: login.user().filter(|_| !login.is_free()).cloned(),
            is_memory_full,
        };
        let timing = self.metrics.time(self.out.is_short(spec, args));
        let mut error = None;
        let mut hearing = Hearing {
            out: &mut self.out,
            metrics: &mut self.metrics,
            by: Some(ClientAt::new(self.core, id)),
        };
        replica.run(request, &self.catalog, &mut hearing, |_, reply| {
            if let Reply::Error(said) = reply {
                error = Some(said.0.clone());
            }
            client.reply(reply);
        });
        let is_tracked = self.out.is_tracked || client.session.tracking.remembers();
        if is_tracked && error.is_none() {
            let caller = self.caller(client, id, 0);
            self.out.note_ran(spec, args, Some(&caller));
        }
        let us = self.metrics.ran(spec.id, timing, error.as_deref());
        self.look_at_time(client, spec, args, us);
        Flow::Continue
    }

    fn caller(&self, client: &Client, id: u64, seq: u32) -> Caller {
        Caller {
            client: id,
            seq,
            core: Caller::core(self.core, client.session.tracking.remembers()),
            read: true,
            ordered: false,
            protocol: client.session.protocol,
        }
    }

    /// Has another core run a command.
    fn send_eventual(
        &mut self,
        client: &mut Client,
        id: u64,
        spec: &'static Spec,
        args: Args<'_>,
        core: usize,
    ) -> Flow {
        if !client.reads.has_room() {
            return Flow::Wait;
        }
        client.reads.begin();
        let seq = client.await_remote();
        let caller = self.caller(client, id, seq);
        let out = &mut self.eventual.out[core];
        let command = (spec.id, mutation::MANY, client.session.db);
        write_command(client, &self.catalog, &mut out.commands, command, args);
        out.callers.push(caller);
        Flow::Continue
    }

    /// Runs a command that another core has sent, or this one itself. Answers its reply.
    pub(in crate::node) fn run_share(&mut self, command: &[u8], caller: &Caller) -> Reply<'static> {
        self.run_sent(command, caller, false)
    }

    /// As [`Engine::run_share`]. `is_whole`: no other core has a part of the command.
    pub(in crate::node) fn run_sent(
        &mut self,
        command: &[u8],
        caller: &Caller,
        is_whole: bool,
    ) -> Reply<'static> {
        let mut spans = Vec::new();
        let head = mutation::head(command);
        let found = head.and_then(|head| {
            let args = mutation::args(command, head, &mut spans)?;
            Some((head, by_id(head.id)?, args))
        });
        let now_ms = self.eventual.now_ms(self.now_ms);
        let is_memory_full = self.eventual.is_full();
        let (Some((head, spec, args)), Some(replica)) = (found, &mut self.eventual.replica) else {
            return Reply::Error(Error::fixed("ERR this core has no part of the database"));
        };
        let floor = floor_in(spec, args);
        let args = if floor.is_some() { no_args() } else { args };
        let request = Request {
            spec,
            db: head.db,
            args,
            now_ms,
            resp3: caller.protocol == Protocol::Resp3,
            user: mutation::user(command, head).map(|name| user_or_nobody(&self.catalog, name)),
            is_memory_full,
        };
        let timing = self.metrics.time(self.out.is_short(spec, args));
        let mut hearing = Hearing {
            out: &mut self.out,
            metrics: &mut self.metrics,
            by: ClientAt::of(caller),
        };
        let mut said = Reply::Null;
        let answer = |_: &mut Hearing<'_>, reply: &Reply<'_>| said = reply.clone().into_owned();
        match floor {
            Some(floor) => replica.empty(request, floor, &self.catalog, &mut hearing, answer),
            None => replica.run(request, &self.catalog, &mut hearing, answer),
        }
        let error = match &said {
            Reply::Error(error) => Some(&*error.0),
            _ => None,
        };
        if self.out.is_tracked && error.is_none() {
            self.out.note_ran(spec, args, Some(caller));
        }
        let us = self.metrics.ran(spec.id, timing, error);
        if let Some(us) = us.filter(|us| is_whole && *us >= self.out.slow_us_min) {
            let client = (caller.origin(), caller.client);
            self.out
                .note_slow_of(&mut self.metrics, (spec, args), us, client);
        }
        said
    }

    /// Has every shard do its part of a command that names no key.
    fn ask_all_shards(
        &mut self,
        client: &mut Client,
        id: u64,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> Flow {
        let (Route::ReadAll(combine) | Route::WriteAll(combine)) = spec.route else {
            return Flow::Continue;
        };
        let mut command = Vec::new();
        if spec.writes() {
            let is_known = args.len() == 1 || args.is(1, "async") || args.is(1, "sync");
            if !is_known || args.len() > 2 {
                return self.refuse(client, Error::SYNTAX);
            }
            command = self.emptying(spec, client.session.db);
        } else {
            let place = (spec.id, mutation::MANY, client.session.db);
            write_command(client, &self.catalog, &mut command, place, args);
        }
        let shards = 0..self.layout.shards;
        let parts = shards.map(|shard| (self.layout.core_of(shard), command.clone()));
        let parts = parts.collect();
        self.ask_shares(client, id, Shares::Combined(combine), parts)
    }

    /// Has each shard do its part of a command on several keys.
    fn ask_some_shards(
        &mut self,
        client: &mut Client,
        id: u64,
        (spec, args): (&'static Spec, Args<'_>),
        cores: Vec<usize>,
    ) -> Flow {
        let step = if spec.name == "mset" { 2 } else { 1 };
        if !(args.len() - 1).is_multiple_of(step) {
            return self.refuse(client, Error::arity(spec.name));
        }
        let mut asked = cores.clone();
        asked.sort_unstable();
        asked.dedup();
        let part = |core: &usize| {
            let keys = cores.iter().enumerate().filter(|(_, one)| *one == core);
            let words = keys.flat_map(|(at, _)| args.iter_from(1 + at * step).take(step));
            let words: Vec<&[u8]> = words.collect();
            let mut command = Vec::new();
            let db = client.session.db;
            mutation::write_slices(&mut command, spec.id, mutation::MANY, db, &words);
            (*core, command)
        };
        let parts = asked.iter().map(part).collect();
        let shares = match spec.name {
            "mget" => Shares::ByKey(cores),
            "mset" => Shares::Combined(Combine::First),
            _ => Shares::Combined(Combine::Sum),
        };
        self.ask_shares(client, id, shares, parts)
    }

    /// Asks cores for their parts. This one's is done at once: what the client asks next comes behind it.
    fn ask_shares(
        &mut self,
        client: &mut Client,
        id: u64,
        shares: Shares,
        parts: Vec<(usize, Vec<u8>)>,
    ) -> Flow {
        let seq = client.await_remote();
        let caller = self.caller(client, id, seq);
        let purpose = Purpose::Shares(shares);
        let number = self.gathers.begin(id, seq, purpose, parts.len());
        for (core, command) in parts {
            if core == self.core {
                let reply = self.run_share(&command, &caller);
                // Others are missing: what one core can do alone comes another way.
                let _ = self.gathers.answered(number, Answer::Share(core, reply));
            } else {
                let question = Question::Share(command, caller);
                self.out.ask(core, number, question);
            }
        }
        Flow::Continue
    }

    /// `FLUSHDB` for every shard, with the stamp up to which it goes: one for all.
    fn emptying(&self, flushdb: &Spec, db: u8) -> Vec<u8> {
        let now_ms = self.eventual.now_ms(self.now_ms);
        let floor = match &self.eventual.replica {
            Some(replica) => replica.floor_at(db, now_ms),
            None => Stamp::at(now_ms).last_of_ms(),
        };
        let (mut command, floor) = (Vec::new(), floor.0.to_le_bytes());
        mutation::write_slices(&mut command, flushdb.id, mutation::MANY, db, &[&floor]);
        command
    }

    /// `FLUSHALL` is for all databases: has every shard empty the eventual ones, besides what the log does.
    pub(super) fn flush_eventual(&mut self) {
        let Some(flushdb) = crate::command::by_name(b"flushdb") else {
            return;
        };
        for db in (0..16).filter(|db| self.eventual.has(*db)) {
            let command = self.emptying(flushdb, db);
            let shards = self.layout.shards;
            let caller = Caller {
                client: NOBODY,
                seq: 0,
                core: Caller::core(self.core, false),
                read: false,
                ordered: false,
                protocol: Protocol::Resp2,
            };
            let purpose = Purpose::Shares(Shares::Combined(Combine::First));
            let number = self.gathers.begin(NOBODY, 0, purpose, shards);
            for shard in 0..shards {
                let question = Question::Share(command.clone(), caller);
                self.out.ask(self.layout.core_of(shard), number, question);
            }
        }
    }

    /// `CONFIG SET eventual-databases`, once every core has told what there is: what changes its kind has to be
    /// empty. Then it goes into the catalog, and its client hears of that.
    pub(super) fn declare(
        &mut self,
        gather: &Gather,
        settings: &[(String, String)],
        clients: &mut impl Clients,
    ) {
        let change = Change::of_settings(settings);
        let mut next = (*self.catalog).clone();
        let made = next.make(change.clone());
        let changes = next.eventual_databases() ^ self.catalog.eventual_databases();
        let reports = gather.answers.iter().filter_map(|answer| match answer {
            Answer::Report(report) => Some(&report.keyspace),
            _ => None,
        });
        let mut used = reports.flatten().filter(|one| one.keys > 0);
        let used = used.find(|one| changes >> one.database & 1 != 0);
        let error = match (made, used) {
            (Err(why), _) => Error::new(format!("ERR {why}")),
            (_, Some(used)) => Error::new(format!(
                "ERR CONFIG SET failed (possibly related to argument 'eventual-databases') - database {} has \
                 keys: move them or FLUSHDB first",
                used.database
            )),
            _ => {
                let Some(client) = clients.client(gather.client) else {
                    return;
                };
                let caller = Caller {
                    client: gather.client,
                    seq: gather.seq,
                    core: Caller::core(self.core, false),
                    read: false,
                    ordered: false,
                    protocol: client.session.protocol,
                };
                let change = change.to_bytes();
                return self.writes.push(caller, true, |commands| {
                    mutation::write_slices(commands, CATALOG, mutation::MANY, 0, &[&change]);
                });
            }
        };
        if let Some(client) = clients.client(gather.client) {
            let write = &mut |out: &mut Vec<u8>| crate::resp::encode_error(&error, out);
            client.complete(gather.seq, false, write);
        }
    }
}

/// Up to where a share of `FLUSHDB` goes.
fn floor_in(spec: &Spec, args: Args<'_>) -> Option<Stamp> {
    if spec.has_keys() || spec.name != "flushdb" {
        return None;
    }
    let floor = args.at(1)?.try_into().ok()?;
    Some(Stamp(u64::from_le_bytes(floor)))
}

/// One reply of all cores' answers.
pub(super) fn joined(how: &Shares, answers: Vec<Answer>) -> Reply<'static> {
    let shares = answers.into_iter().filter_map(|answer| match answer {
        Answer::Share(core, reply) => Some((core, reply)),
        _ => None,
    });
    let mut shares: Vec<(usize, Reply<'static>)> = shares.collect();
    match how {
        Shares::Combined(combine) => {
            let shares = shares.into_iter().map(|(_, reply)| reply);
            let mut rng = crate::command::Rng::new(rand::random());
            combined(*combine, shares.collect(), &mut rng)
        }
        Shares::ByKey(cores) => {
            let mut next = |core: &usize| {
                let share = shares.iter_mut().find(|(one, _)| one == core);
                match share.map(|(_, reply)| reply) {
                    Some(Reply::Array(values)) if !values.is_empty() => values.remove(0),
                    _ => Reply::Null,
                }
            };
            Reply::Array(cores.iter().map(&mut next).collect())
        }
    }
}

//! Commands that may wait, and those whose changes somebody waits for, at their places in the log.

use std::sync::Arc;

use crate::clock;
use crate::command::{Context, Group, Rng, Route, mutation, replica_refusal};
use crate::config::Durability;
use crate::keyspace::Keyspace;
use crate::metrics::Timing;
use crate::resp::{Args, Reply, encode_error};
use crate::value::Stream;
use crate::version::Version;

use super::call::ended;
use super::delivery::{Caller, CommandId, Local, WaiterId};
use super::execute::{Command, Host, Means, answer};
use super::heard::Heard;
use super::waiting::{
    Answer, Cause, DEMOTED, Ending, Key, Place, Ready, Stage, Then, Waiter, Word,
};
use super::worker::Shard;

/// What a request asks for that may have to wait.
struct Request {
    caller: Caller,
    keys: Arc<[Key]>,
    line: Vec<u8>,
    /// See [`Place::min_idle_ms`].
    min_idle_ms: Option<u64>,
    /// 0: for ever.
    timeout_ms: u64,
    /// It is a write that came as a read: it asks whether it has to wait, and does not run.
    only_looks: bool,
}

impl Shard {
    /// Whether a command that is about to run may end somebody's wait. Writes of other types do so only where
    /// they replace a stream, so they keep the fast path unless one of their keys holds one.
    pub(super) fn may_end_waits(&mut self, command: &Command<'_>) -> bool {
        let spec = command.spec;
        if spec.may_serve_waiters() {
            return true;
        }
        if !spec.writes() || !self.waiting.may_have_group_readers() {
            return false;
        }
        let database = self.keyspace.db(command.head.db.into());
        let mut may_remove_stream = false;
        if let Some(args) = mutation::args(command.bytes, command.head, &mut self.spans) {
            spec.each_key(args, |at| {
                let entry = database.peek(args.get(at), 0);
                may_remove_stream |= entry.is_some_and(|entry| {
                    entry.read::<Stream>().is_some()
                        && (spec.group != Group::Stream || entry.is_expired(command.now_ms))
                });
            });
        }
        may_remove_stream
    }

    /// Runs a command that may wait, or whose changes somebody may wait for.
    #[cold]
    pub(super) fn execute_among_waiters(
        &mut self,
        command: &Command<'_>,
        others: &mut [Keyspace],
        host: &mut impl Host,
    ) {
        let request = self.request_of(command);
        let only_looks = request.as_ref().is_some_and(|request| request.only_looks);
        let mut heard = Heard::new(host, request.is_some());
        if !only_looks {
            self.run_command(command, others, &mut heard);
        }
        let waits = only_looks || heard.has_to_wait();
        let (reply, ready) = (heard.reply, heard.ready);
        let waiter = command.caller.and_then(Caller::waiter);
        let (place, answer) = match (waiter, request) {
            (Some(id), _) if waits => self.wait_on(id, command, host),
            (Some(id), _) => self.serve(id, command, reply, host),
            (None, Some(request)) if waits => (self.begin_to_wait(command, request, host), None),
            (None, _) => (None, answer_to(command, reply)),
        };
        let word = Word {
            place,
            ready,
            cause: None,
        };
        self.call_and_answer(waiter.unwrap_or(command.id), word, answer, host);
    }

    /// A write of a client does not run, since the cluster follows another server: it was taken before its node
    /// had heard of that. A wait that it was proposed for ends.
    #[cold]
    pub(super) fn refuse(&mut self, command: &Command<'_>, host: &mut impl Host) {
        let Some(caller) = command.caller else {
            return;
        };
        if let Some(id) = caller.waiter() {
            return self.end_call(id, command, Ending::Failed(DEMOTED), host);
        }
        let error = replica_refusal(command.spec, self.catalog.version());
        host.reply(command.origin, caller, &mut |out| encode_error(&error, out));
    }

    /// The command that was proposed for a waiter does not run, and its wait ends.
    pub(super) fn end_call(
        &mut self,
        id: WaiterId,
        command: &Command<'_>,
        ending: Ending,
        host: &mut impl Host,
    ) {
        if let Some(waiter) = self.waiting.waiters.get_mut(id) {
            waiter.ending.get_or_insert(ending);
        }
        let (place, answer) = self.wait_on(id, command, host);
        let word = Word {
            place,
            ..Word::default()
        };
        self.call_and_answer(id, word, answer, host);
    }

    /// What the command of a client of this node asks for, where it may have to wait.
    fn request_of(&self, command: &Command<'_>) -> Option<Request> {
        let (caller, waits) = (command.caller?, command.spec.waits?);
        let mut spans = Vec::new();
        let args = mutation::args(command.bytes, command.head, &mut spans)?;
        let timeout_ms = (waits.timeout_ms)(args)?;
        let mut keys = Vec::new();
        command.spec.each_key(args, |at| {
            if keys.len() < waits.keys {
                keys.push((command.head.db, args.get(at).to_vec()));
            }
        });
        let reader = waits.group_reader.as_ref();
        Some(Request {
            caller: *caller,
            keys: keys.into(),
            line: (waits.line)(args),
            min_idle_ms: reader.and_then(|reader| (reader.min_idle_ms)(args)),
            timeout_ms,
            only_looks: caller.read && command.spec.route == Route::Write,
        })
    }

    /// Keeps a waiter from here on, unless its client has left.
    fn begin_to_wait(
        &mut self,
        command: &Command<'_>,
        request: Request,
        host: &mut impl Host,
    ) -> Option<Place> {
        let id = command.id;
        // Of a key of another type the command itself will say what is wrong.
        let is_there = |key: &Key| self.keyspace.db(key.0 as usize).peek(&key.1, 0).is_some();
        let may_end_now = request.only_looks && request.keys.iter().any(is_there);
        if !host.waits(command.origin, &request.caller, id, may_end_now) {
            return None;
        }
        // Never a part of a millisecond too early.
        let until_ms = clock::steady_ms().saturating_add(request.timeout_ms) + 1;
        let waiter = Waiter {
            origin: command.origin,
            caller: request.caller,
            spec: command.spec,
            command: self.command_again(command),
            keys: request.keys,
            line: request.line.into(),
            min_idle_ms: request.min_idle_ms,
            began_on_primary: !self.catalog.follows(),
            level: match command.local {
                Some(local) if !request.caller.read => Some(level_of(local)),
                _ => None,
            },
            until_ms: (request.timeout_ms > 0).then_some(until_ms),
            ripe_ms: self.ripe_ms(command),
            stage: Stage::Waits,
            causes: Vec::new(),
            ending: None,
            unconfirmed: 0,
            not_everywhere: None,
        };
        let place = waiter.place(id, self.id, true);
        self.waiting.waiters.add(id, waiter);
        if may_end_now {
            self.waiting.waiters.call(id, None);
        }
        Some(place)
    }

    /// What runs for a waiter: its command, with the arguments that mean later what they mean here.
    fn command_again(&mut self, command: &Command<'_>) -> Arc<[u8]> {
        let head = command.head;
        let again = command.spec.waits.and_then(|waits| waits.again);
        let args = again.and_then(|again| self.ask(command, again));
        let Some(args) = args else {
            return command.bytes[..head.length].into();
        };
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let mut bytes = Vec::new();
        mutation::write_slices(&mut bytes, head.id, head.slot, head.db, &args);
        bytes.into()
    }

    /// When a command that has found nothing is to run again though no key changes, on the steady clock.
    fn ripe_ms(&mut self, command: &Command<'_>) -> Option<u64> {
        let ripens = command.spec.waits?.group_reader.as_ref()?.ripens;
        let left_ms = self.ask(command, |context, args| {
            Some(ripens(context, args)?.saturating_sub(context.now_ms))
        });
        // Never a part of a millisecond too early.
        Some(
            clock::steady_ms()
                .saturating_add(left_ms??)
                .saturating_add(1),
        )
    }

    /// Asks something of a command that has just run, and of what it has left.
    fn ask<R>(
        &mut self,
        command: &Command<'_>,
        question: impl FnOnce(&Context<'_>, Args<'_>) -> R,
    ) -> Option<R> {
        let mut spans = Vec::new();
        let args = mutation::args(command.bytes, command.head, &mut spans)?;
        let means = Means {
            others: &mut [],
            catalog: &self.catalog,
            revised: &mut self.revised,
            sink: &mut self.sink,
        };
        let (place, mut rng) = ((self.id, self.shards), Rng::new(command.seed));
        let context = command.context(&mut self.keyspace, means, &mut rng, place);
        Some(question(&context, args))
    }

    /// A waiter's command has found nothing: it keeps its place, unless its time is over.
    fn wait_on(
        &mut self,
        id: WaiterId,
        command: &Command<'_>,
        host: &mut impl Host,
    ) -> (Option<Place>, Option<Answer>) {
        let ripe_ms = self.ripe_ms(command);
        self.waiting.waiters.set_ripe(id, ripe_ms);
        let Some(waiter) = self.waiting.waiters.get_mut(id) else {
            return (None, None);
        };
        waiter.unconfirmed += isize::from(is_for_all(command));
        let Some(ending) = waiter.ending(clock::steady_ms()) else {
            waiter.stage = Stage::Waits;
            let place = waiter.place(id, self.id, true);
            let causes = std::mem::take(&mut waiter.causes);
            self.calm(causes, host);
            return (Some(place), None);
        };
        let waiter = self.waiting.waiters.remove(id);
        let place = waiter.as_ref().map(|one| one.place(id, self.id, false));
        (place, waiter.map(|waiter| ended(waiter, &ending, host)))
    }

    /// A waiter's command has come to its end, with what its client waits for or an error.
    fn serve(
        &mut self,
        id: WaiterId,
        command: &Command<'_>,
        reply: Option<Vec<u8>>,
        host: &mut impl Host,
    ) -> (Option<Place>, Option<Answer>) {
        let Some(waiter) = self.waiting.waiters.remove(id) else {
            return (None, None);
        };
        if let Some(Ending::Unblocked(_, asked)) = waiter.ending {
            host.unblocked(asked, false);
        }
        let place = waiter.place(id, self.id, false);
        let mut bytes = reply.unwrap_or_default();
        if let Some(error) = waiter.not_everywhere {
            bytes.clear();
            encode_error(&error, &mut bytes);
        }
        for _ in 0..waiter.unconfirmed + isize::from(is_for_all(command)) {
            self.waiting.holds.add(id);
        }
        let answer = Answer {
            origin: waiter.origin,
            caller: waiter.caller,
            bytes,
            index: (!command.caller.is_some_and(|caller| caller.read))
                .then_some(Version(command.version).index()),
            causes: waiter.causes,
        };
        (Some(place), Some(answer))
    }

    /// Calls whoever may be served behind this shard's part of a command that every shard runs.
    pub(super) fn call_for(&mut self, id: CommandId, ready: Vec<Ready>, host: &mut impl Host) {
        let word = Word {
            ready,
            ..Word::default()
        };
        self.hear(&word, Some(id), host);
    }

    /// Whether that was anybody. The first shard, which answers, is told when they are answered.
    pub(super) fn has_called(&mut self, id: CommandId, host: &mut impl Host) -> bool {
        let has_called = self.waiting.holds.has(id);
        if has_called {
            self.waiting.holds.add(id);
            self.end_hold(id, Then::Tell(0), host);
        }
        has_called
    }

    /// Answers a command that every shard ran once all that it called are answered.
    pub(super) fn answer_when_calm(
        &mut self,
        command: &Command<'_>,
        args: Args<'_>,
        timing: Timing,
        reply: &Reply<'_>,
        host: &mut impl Host,
    ) {
        let mut heard = Heard::new(host, false);
        answer(command, args, timing, reply, &mut heard);
        if let Some(answer) = answer_to(command, heard.reply) {
            self.waiting.holds.add(command.id);
            self.end_hold(command.id, Then::Answer(answer), host);
        }
    }

    /// Calls whoever may be served behind the command at `id`, here and on the shards whose keys it had on
    /// loan; the answer leaves when they have theirs.
    fn call_and_answer(
        &mut self,
        id: CommandId,
        mut word: Word,
        answer: Option<Answer>,
        host: &mut impl Host,
    ) {
        let lenders = std::mem::take(&mut self.waiting.lenders);
        let cause = answer.as_ref().map(|_| id);
        if cause.is_some() {
            self.waiting.holds.add(id);
        }
        self.hear(&word, cause, host);
        let is_awaited = !word.ready.is_empty() && lenders.iter().any(|lender| lender.1);
        if !lenders.is_empty() && (word.place.is_some() || is_awaited) {
            word.cause = cause.map(|id| Cause { shard: self.id, id });
            // Each of them will tell.
            for id in lenders.iter().filter_map(|_| cause) {
                self.waiting.holds.add(id);
            }
            self.waiting.word = Some(Arc::new(word));
        }
        if let Some(answer) = answer {
            self.end_hold(id, Then::Answer(answer), host);
        }
    }
}

/// The level of a batch of writes.
pub(super) fn level_of(local: &Local) -> Durability {
    match (local.all, local.sync) {
        (true, _) => Durability::All,
        (false, true) => Durability::High,
        (false, false) => Durability::Low,
    }
}

/// Whether every voter is to have it on its disk before it is answered.
fn is_for_all(command: &Command<'_>) -> bool {
    command.local.is_some_and(|local| local.all)
}

/// The reply to a client's own command, if it is one of this node.
fn answer_to(command: &Command<'_>, reply: Option<Vec<u8>>) -> Option<Answer> {
    Some(Answer {
        origin: command.origin,
        caller: *command.caller?,
        bytes: reply?,
        index: None,
        causes: Vec::new(),
    })
}

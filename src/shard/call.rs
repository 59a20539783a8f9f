//! What happens to those who wait besides commands: they are called, their time is over, they leave.

use crate::acl::User;
use crate::clock;
use crate::command::{mutation, permits};
use crate::resp::{Error, Reply, encode};
use crate::slot::{shard_of, slot_of};

use super::delivery::{CommandId, WaiterId};
use super::execute::Host;
use super::loan::ShardMessage;
use super::partition::redirect;
use super::waiting::{
    Answer, Call, Cause, DEMOTED, Ending, Key, News, Ready, Stage, Then, Waiter, Wake, Word,
};
use super::worker::Shard;

impl Shard {
    /// Waiters take and leave their places in this shard's lines, and whoever may be served now is called.
    /// The command at `cause` waits for those.
    pub(super) fn hear(&mut self, word: &Word, cause: Option<CommandId>, host: &mut impl Host) {
        let (id, shards) = (self.id, self.shards);
        let is_own = |key: &[u8]| shard_of_key(key, shards) == id;
        let (lines, mut keys) = (&mut self.waiting.lines, Vec::new());
        if let Some(place) = &word.place {
            for key in place.keys.iter().filter(|key| is_own(&key.1)) {
                match place.spec.waits {
                    Some(waits) if place.stands => {
                        lines.stand(key, place, waits);
                    }
                    _ if lines.leave(key, place.waiter) => keys.push(key.clone()),
                    _ => {}
                }
            }
        }
        for ready in &word.ready {
            match ready {
                Ready::Key(db, key) if is_own(key) => keys.push((*db, key.clone())),
                Ready::Key(..) => {}
                Ready::Database(db) => keys.extend(lines.keys(Some(*db))),
            }
        }
        for key in keys {
            self.look(key, cause, host);
        }
    }

    /// Calls as many of a key's line as its value may serve.
    fn look(&mut self, key: Key, cause: Option<CommandId>, host: &mut impl Host) {
        if self.waiting.lines.is_empty() {
            return;
        }
        if self.replacing || self.held.is_some() || self.lent.contains(&key) {
            return self.waiting.unseen.push(key);
        }
        let entry = self.keyspace.db(key.0 as usize).peek(&key.1, 0);
        let value = entry.map(|entry| entry.value());
        for (waiter, home, wake) in self.waiting.lines.call(&key, value) {
            let cause = cause.filter(|_| !matches!(wake, Wake::After(_)));
            let cause = cause.map(|id| {
                self.waiting.holds.add(id);
                Cause { shard: self.id, id }
            });
            match home == self.id {
                true => self.call(waiter, wake, cause, host),
                false => host.send(home, ShardMessage::Waiting(News::Call(waiter, wake, cause))),
            }
        }
    }

    fn call(&mut self, waiter: WaiterId, wake: Wake, cause: Option<Cause>, host: &mut impl Host) {
        match wake {
            Wake::Now => {}
            Wake::Fail(error) => self.waiting.waiters.fail_if_unserved(waiter, error),
            Wake::After(left_ms) => {
                // Never a part of a millisecond too early.
                let ripe_ms = clock::steady_ms().saturating_add(left_ms + 1);
                return self.waiting.waiters.hasten(waiter, ripe_ms);
            }
        }
        if !self.waiting.waiters.call(waiter, cause) {
            self.calm(cause.into_iter().collect(), host);
        }
    }

    /// What was called for the command at `id` is counted: `then` follows once all of that is answered,
    /// which may be now.
    pub(super) fn end_hold(&mut self, id: CommandId, then: Then, host: &mut impl Host) {
        self.waiting.holds.follow(id, then);
        self.release_hold(id, host);
    }

    /// One less is waited for by the command at `id`.
    pub(super) fn release_hold(&mut self, id: CommandId, host: &mut impl Host) {
        self.calm(vec![Cause { shard: self.id, id }], host);
    }

    /// One that was called for each of these is answered, or waits on.
    pub(super) fn calm(&mut self, mut causes: Vec<Cause>, host: &mut impl Host) {
        while let Some(Cause { shard, id }) = causes.pop() {
            if shard != self.id {
                host.send(shard, ShardMessage::Waiting(News::Calm(id)));
                continue;
            }
            match self.waiting.holds.calm(id) {
                Some(Then::Tell(shard)) => causes.push(Cause { shard, id }),
                Some(Then::Answer(answer)) => causes.extend(give(answer, host)),
                None => {}
            }
        }
    }

    /// Looks at every key that is waited for: the keyspace is another one.
    pub(super) fn look_at_all(&mut self, host: &mut impl Host) {
        self.waiting.unseen.clear();
        for key in self.waiting.lines.keys(None) {
            self.look(key, None, host);
        }
    }

    /// Acts on what other shards told, before anything more runs here.
    pub(super) fn take_news(&mut self, host: &mut impl Host) {
        for news in std::mem::take(&mut self.waiting.news) {
            match news {
                News::Word(word) => {
                    let cause = word.cause.map(|cause| cause.id);
                    if let Some(id) = cause {
                        self.waiting.holds.add(id);
                    }
                    self.hear(&word, cause, host);
                    if let Some(Cause { shard, id }) = word.cause {
                        self.end_hold(id, Then::Tell(shard), host);
                    }
                }
                News::Leaves(place) => {
                    let word = Word {
                        place: Some(place),
                        ..Word::default()
                    };
                    self.hear(&word, None, host);
                }
                News::Call(waiter, wake, cause) => self.call(waiter, wake, cause, host),
                News::Calm(id) => self.calm(vec![Cause { shard: self.id, id }], host),
            }
        }
        for key in std::mem::take(&mut self.waiting.unseen) {
            self.look(key, None, host);
        }
    }

    /// The next command to be proposed for a waiter. To be followed by its place in the log, or
    /// [`Shard::call_refused`].
    pub fn next_call(&mut self, is_paused: bool) -> Option<Call> {
        self.waiting.waiters.next_call(is_paused)
    }

    /// The command of a waiter was refused. Without an `error` it is certainly not in the log, and will
    /// be proposed again.
    pub fn call_refused(&mut self, id: WaiterId, error: Option<Error>, host: &mut impl Host) {
        let Some(waiter) = self.waiting.waiters.get_mut(id) else {
            return;
        };
        waiter.stage = Stage::Waits;
        if let Some(error) = error {
            if let Some(Ending::Unblocked(_, asked)) = waiter.ending.take() {
                host.unblocked(asked, false);
            }
            return self.dismiss(id, &Ending::Failed(error), host);
        }
        // Nobody waits for a leader because somebody else does.
        let causes = std::mem::take(&mut waiter.causes);
        match waiter.ending(clock::steady_ms()) {
            Some(ending) => self.dismiss(id, &ending, host),
            None => drop(self.waiting.waiters.call(id, None)),
        }
        self.calm(causes, host);
    }

    /// The command of a waiter is on the disk of every voter, or may not be, with an error that says so.
    pub fn call_is_everywhere(
        &mut self,
        id: WaiterId,
        error: Option<&Error>,
        host: &mut impl Host,
    ) {
        if let Some(waiter) = self.waiting.waiters.get_mut(id) {
            waiter.unconfirmed -= 1;
            waiter.not_everywhere = error.cloned();
            return;
        }
        if let Some(error) = error {
            self.waiting.holds.spoil(id, error);
        }
        self.calm(vec![Cause { shard: self.id, id }], host);
    }

    /// Ends a wait: now, or when the waiter's command has come back with nothing.
    pub fn end_wait(&mut self, id: WaiterId, ending: Ending, host: &mut impl Host) {
        match self.waiting.waiters.get_mut(id) {
            Some(waiter) if waiter.stage == Stage::UnderWay => {
                let first = match ending {
                    Ending::Left => waiter.ending.replace(ending),
                    _ if waiter.ending.is_none() => waiter.ending.replace(ending),
                    _ => Some(ending),
                };
                if let Some(Ending::Unblocked(_, asked)) = first {
                    host.unblocked(asked, false);
                }
            }
            Some(_) => self.dismiss(id, &ending, host),
            None => {
                if let Ending::Unblocked(_, asked) = ending {
                    host.unblocked(asked, false);
                }
            }
        }
    }

    /// The user of a waiter is this from now on. Where he may not ask for that, the wait ends.
    pub fn revise_wait(&mut self, id: WaiterId, user: &User, host: &mut impl Host) {
        let Some(waiter) = self.waiting.waiters.get_mut(id) else {
            return;
        };
        let mut spans = Vec::new();
        let args = mutation::head(&waiter.command)
            .and_then(|head| mutation::args(&waiter.command, head, &mut spans));
        if let Some(args) = args
            && let Err(denied) = permits(user, waiter.spec, args)
        {
            let error = denied.error(user, waiter.spec);
            self.end_wait(id, Ending::Failed(error), host);
        }
    }

    /// Ends the waits whose time is over, and calls those that may find something by now.
    pub fn end_waits_due(&mut self, host: &mut impl Host) {
        if self.is_demoted() {
            for id in self.waiting.waiters.take_demoted() {
                self.end_wait(id, Ending::Failed(DEMOTED), host);
            }
        }
        let now_ms = clock::steady_ms();
        self.waiting.waiters.call_ripe(now_ms);
        while let Some(id) = self.waiting.waiters.pop_due(now_ms) {
            let waiter = self.waiting.waiters.get_mut(id);
            // Else its command sees it when it comes back.
            if waiter.is_some_and(|waiter| waiter.stage != Stage::UnderWay) {
                self.dismiss(id, &Ending::TimedOut, host);
            }
        }
    }

    /// When the next wait's time is over, on the steady clock.
    #[inline]
    pub fn next_wait_due_ms(&self) -> Option<u64> {
        match self.is_demoted() {
            true => Some(0),
            false => self.waiting.waiters.first_due_ms(),
        }
    }

    /// Whether the cluster has begun to follow another server since somebody began to wait.
    #[inline]
    fn is_demoted(&self) -> bool {
        self.waiting.waiters.any_on_primary() && self.catalog.follows()
    }

    /// How many keys are waited for, and how many clients with a timeout have their home here.
    pub fn waits(&self) -> (usize, usize) {
        (
            self.waiting.lines.len(),
            self.waiting.waiters.with_timeout(),
        )
    }

    /// Answers a waiter that has nothing under way, and has it leave every line.
    fn dismiss(&mut self, id: WaiterId, ending: &Ending, host: &mut impl Host) {
        let Some(waiter) = self.waiting.waiters.remove(id) else {
            return;
        };
        let place = waiter.place(id, self.id, false);
        let shards = place
            .keys
            .iter()
            .map(|key| shard_of_key(&key.1, self.shards));
        let mut shards: Vec<usize> = shards.collect();
        shards.sort_unstable();
        shards.dedup();
        for shard in shards.into_iter().filter(|shard| *shard != self.id) {
            host.send(shard, ShardMessage::Waiting(News::Leaves(place.clone())));
        }
        let word = Word {
            place: Some(place),
            ..Word::default()
        };
        self.hear(&word, None, host);
        let causes = give(ended(waiter, ending, host), host);
        self.calm(causes, host);
    }
}

/// Lets a reply go. Answers who waited for that.
fn give(answer: Answer, host: &mut impl Host) -> Vec<Cause> {
    if let Some(index) = answer.index {
        host.wrote(answer.origin, &answer.caller, index);
    }
    host.reply(answer.origin, &answer.caller, &mut |out| {
        out.extend_from_slice(&answer.bytes);
    });
    answer.causes
}

/// The shard of a key.
fn shard_of_key(key: &[u8], shards: usize) -> usize {
    match shards {
        1 => 0,
        _ => shard_of(slot_of(key), shards),
    }
}

/// What a waiter is told whose wait ends without a key.
pub(super) fn ended(mut waiter: Waiter, ending: &Ending, host: &mut impl Host) -> Answer {
    match ending {
        Ending::Unblocked(_, asked) => host.unblocked(*asked, true),
        Ending::Moved(placed) => redirect(&mut waiter, *placed, host),
        _ => {}
    }
    let mut bytes = Vec::new();
    if let Some(reply) = ending.reply() {
        encode(&reply, waiter.caller.protocol, &mut bytes);
        count(&waiter, &reply, host);
    }
    Answer {
        origin: waiter.origin,
        caller: waiter.caller,
        bytes,
        index: None,
        causes: waiter.causes,
    }
}

/// Counts a command that did nothing but wait.
fn count(waiter: &Waiter, reply: &Reply<'_>, host: &mut impl Host) {
    let mut spans = Vec::new();
    let head = mutation::head(&waiter.command);
    if let Some(args) = head.and_then(|head| mutation::args(&waiter.command, head, &mut spans)) {
        let timing = host.time(waiter.spec, args);
        host.ran(waiter.spec, args, Some(&waiter.caller), timing, reply);
    }
}

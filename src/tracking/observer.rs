//! Observes what the commands on this core read and change.
//!
//! A multi-shard command also touches keys that other cores have lent. Those cores are told at once, before the keys
//! return, so no read or write comes in between.

use std::collections::BTreeMap;

use crate::command::{Combine, Flags, Group, Route, Spec};
use crate::keyspace::{Change, Event, Events};
use crate::resp::Args;
use crate::rt::mesh::Outbox;
use crate::shard::Caller;

use super::exchange::Tracking;
use super::news::{ClientAt, News};

/// The keyspace events that invalidate a key.
pub const EVENTS: Events = Events::of(&[
    Event::Created,
    Event::Written,
    Event::ExpirySet,
    Event::ExpiryTaken,
    Event::Removed,
    Event::Expired,
    Event::Evicted,
]);

/// Keys by the cores of their shards.
type Elsewhere = BTreeMap<usize, Vec<Box<[u8]>>>;

impl Tracking {
    /// A command has run, on every shard that it runs on. Called where somebody tracks.
    #[cold]
    pub fn note_ran(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: Option<&Caller>,
        out: &mut impl Outbox<News>,
    ) {
        // These change databases as a whole, wherever their keys lie. No core reads before it hears of it.
        if spec.route == Route::WriteAll(Combine::First) {
            self.flushed();
            self.broadcast(|| News::Flushed, out);
        }
        let caller = caller.filter(|caller| caller.is_remembered());
        if let Some(by) = caller.and_then(ClientAt::of) {
            self.note_read(by, spec, args, out);
        }
    }

    /// A connection has run a command, and what it reads is to be remembered.
    pub fn note_read(
        &mut self,
        by: ClientAt,
        spec: &Spec,
        args: Args<'_>,
        out: &mut impl Outbox<News>,
    ) {
        // Of a script and of a transaction, each command is heard of by itself.
        let holds_others = matches!(spec.group, Group::Scripting | Group::Transactions);
        if !spec.flags.has(Flags::READONLY) || holds_others {
            return;
        }
        let mut elsewhere = Elsewhere::new();
        spec.each_key(args, |at| {
            let key = args.get(at);
            match self.home_of(key) {
                home if home == self.core => self.read(key, by),
                home => elsewhere.entry(home).or_default().push(key.into()),
            }
        });
        for (core, keys) in elsewhere {
            let news = News::Read(by, keys);
            out.send(core, news);
        }
    }

    /// A command has changed keys. Called where somebody tracks.
    #[cold]
    pub fn note_changed(
        &mut self,
        by: Option<ClientAt>,
        changes: &[Change],
        out: &mut impl Outbox<News>,
    ) {
        let mut elsewhere = Elsewhere::new();
        for change in changes.iter().filter(|change| EVENTS.has(change.event)) {
            let key = &*change.key.as_bytes();
            self.changed_here(key, by);
            match self.home_of(key) {
                home if home == self.core => self.changed(key, by),
                home => elsewhere.entry(home).or_default().push(key.into()),
            }
        }
        for (core, keys) in elsewhere {
            let news = News::Changed(by, keys);
            out.send(core, news);
        }
    }

    /// This core's shard has other keys now: every connection is to forget everything.
    pub fn note_replaced(&mut self, out: &mut impl Outbox<News>) {
        self.is_void = true;
        self.broadcast(|| News::Replaced, out);
    }

    fn broadcast(&self, news: impl Fn() -> News, out: &mut impl Outbox<News>) {
        for core in (0..self.layout.cores).filter(|core| *core != self.core) {
            out.send(core, news());
        }
    }
}

//! What this core's shard hears for `CLIENT TRACKING` of commands: what they read, and what they change.
//!
//! Commands over several shards also touch keys of other cores. Those are told at once, before the keys come
//! home: nobody reads or changes one there in between.

use std::collections::BTreeMap;

use crate::command::{Combine, Flags, Group, Route, Spec};
use crate::keyspace::{Change, Event, Events};
use crate::resp::Args;
use crate::shard::Caller;
use crate::tracking::{ClientAt, News};

use super::message::Message;
use super::outbox::Outboxes;

/// What connections that track want to hear of.
const CHANGES: Events = Events::of(&[
    Event::Created,
    Event::Written,
    Event::ExpirySet,
    Event::ExpiryTaken,
    Event::Removed,
    Event::Expired,
    Event::Evicted,
]);

/// What the change feed wants to hear of.
const FED: Events = CHANGES
    .with(Event::Besides(""))
    .with(Event::Flushed)
    .with(Event::Swapped);

/// Keys by the cores of their shards.
type Elsewhere = BTreeMap<usize, Vec<Box<[u8]>>>;

impl Outboxes {
    /// Looks whether somebody on this node tracks, or a replica of Redis follows. Called before anything that
    /// another core has sent is carried out: what a connection reads that tracks comes behind that, and so does the
    /// checkpoint with which a replica begins.
    #[inline]
    pub fn look_at_trackers(&mut self) {
        self.is_tracked = self.tracking.are_there();
        self.asked = match (self.is_tracked, &self.change_buffer) {
            (false, None) => self.notifications.asked(),
            (true, None) => self.notifications.asked().or(CHANGES),
            (_, Some(_)) => self.notifications.asked().or(FED),
        };
        if self.followed.is() {
            self.asked = self.asked.or(Events::PASSED_ON);
        }
    }

    /// A command has run, on every shard that it runs on. Called where somebody tracks.
    #[cold]
    pub fn note_ran(&mut self, spec: &Spec, args: Args<'_>, caller: Option<&Caller>) {
        // These change databases as a whole, wherever their keys lie. No core reads before it hears of it.
        if spec.route == Route::WriteAll(Combine::First) {
            self.tracking.flushed();
            self.tell_other_cores(|| News::Flushed);
        }
        let caller = caller.filter(|caller| caller.is_remembered());
        if let Some(by) = caller.and_then(ClientAt::of) {
            self.note_read(by, spec, args);
        }
    }

    /// A connection has run a command, and what it reads is to be remembered.
    pub fn note_read(&mut self, by: ClientAt, spec: &Spec, args: Args<'_>) {
        // Of a script and of a transaction, each command is heard of by itself.
        let holds_others = matches!(spec.group, Group::Scripting | Group::Transactions);
        if !spec.flags.has(Flags::READONLY) || holds_others {
            return;
        }
        let mut elsewhere = Elsewhere::new();
        spec.each_key(args, |at| {
            let key = args.get(at);
            match self.tracking.home_of(key) {
                home if home == self.core => self.tracking.read(key, by),
                home => elsewhere.entry(home).or_default().push(key.into()),
            }
        });
        for (core, keys) in elsewhere {
            let news = News::Read(by, keys);
            self.mesh.send(core, Message::Tracking(news.into()));
        }
    }

    /// A command has changed keys. Called where somebody tracks.
    #[cold]
    pub fn note_changed(&mut self, by: Option<ClientAt>, changes: &[Change]) {
        let mut elsewhere = Elsewhere::new();
        for change in changes.iter().filter(|change| CHANGES.has(change.event)) {
            let key = &*change.key.as_bytes();
            self.tracking.changed_here(key, by);
            match self.tracking.home_of(key) {
                home if home == self.core => self.tracking.changed(key, by),
                home => elsewhere.entry(home).or_default().push(key.into()),
            }
        }
        for (core, keys) in elsewhere {
            let news = News::Changed(by, keys);
            self.mesh.send(core, Message::Tracking(news.into()));
        }
    }

    /// This core's shard has other keys now: every connection is to forget everything.
    pub fn note_replaced(&mut self) {
        self.tracking.forget_everything();
        self.tell_other_cores(|| News::Replaced);
    }

    fn tell_other_cores(&mut self, news: impl Fn() -> News) {
        for core in (0..self.layout.cores).filter(|core| *core != self.core) {
            self.mesh.send(core, Message::Tracking(news().into()));
        }
    }
}

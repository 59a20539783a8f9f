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
use super::message::{ClientRef, TrackingMessage};

/// The keyspace events that invalidate a key.
pub const EVENTS: Events = Events::of(&[
    Event::Created,
    Event::Written,
    Event::ExpirySet,
    Event::ExpiryRemoved,
    Event::Removed,
    Event::Expired,
    Event::Evicted,
]);

/// Keys by the cores of their shards.
type KeysByCore = BTreeMap<usize, Vec<Box<[u8]>>>;

impl Tracking {
    /// A command has run, on every shard that it runs on. Called where somebody tracks.
    #[cold]
    pub fn on_command(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: Option<&Caller>,
        out: &mut impl Outbox<TrackingMessage>,
    ) {
        // These change databases as a whole, wherever their keys lie. No core reads before it hears of it.
        if spec.route == Route::WriteAll(Combine::First) {
            self.flushed();
            self.broadcast(|| TrackingMessage::Flushed, out);
        }
        let caller = caller.filter(|caller| caller.is_tracked());
        if let Some(by) = caller.and_then(ClientRef::of) {
            self.on_read(by, spec, args, out);
        }
    }

    /// A connection has run a command, and what it reads is to be remembered.
    pub fn on_read(
        &mut self,
        by: ClientRef,
        spec: &Spec,
        args: Args<'_>,
        out: &mut impl Outbox<TrackingMessage>,
    ) {
        // Of a script and of a transaction, each command is heard of by itself.
        let has_nested = matches!(spec.group, Group::Scripting | Group::Transactions);
        if !spec.flags.has(Flags::READONLY) || has_nested {
            return;
        }
        let mut remote = KeysByCore::new();
        spec.each_key(args, |at| {
            let key = args.get(at);
            match self.owner_of(key) {
                owner if owner == self.core => self.track_key(key, by),
                owner => remote.entry(owner).or_default().push(key.into()),
            }
        });
        for (core, keys) in remote {
            let message = TrackingMessage::Read(by, keys);
            out.send(core, message);
        }
    }

    /// A command has changed keys. Called where somebody tracks.
    #[cold]
    pub fn on_changes(
        &mut self,
        by: Option<ClientRef>,
        changes: &[Change],
        out: &mut impl Outbox<TrackingMessage>,
    ) {
        let mut remote = KeysByCore::new();
        for change in changes.iter().filter(|change| EVENTS.has(change.event)) {
            let key = &*change.key.as_bytes();
            self.broadcast_key(key, by);
            match self.owner_of(key) {
                owner if owner == self.core => self.invalidate_key(key, by),
                owner => remote.entry(owner).or_default().push(key.into()),
            }
        }
        for (core, keys) in remote {
            let message = TrackingMessage::Changed(by, keys);
            out.send(core, message);
        }
    }

    /// This core's shard has other keys now: every connection is to forget everything.
    pub fn on_shard_replaced(&mut self, out: &mut impl Outbox<TrackingMessage>) {
        self.invalidate_all = true;
        self.broadcast(|| TrackingMessage::Replaced, out);
    }

    fn broadcast(
        &self,
        message: impl Fn() -> TrackingMessage,
        out: &mut impl Outbox<TrackingMessage>,
    ) {
        for core in (0..self.layout.cores).filter(|core| *core != self.core) {
            out.send(core, message());
        }
    }
}

//! The `CLIENT TRACKING` hooks that record which keys the commands on this core read and change.
//!
//! A multi-shard command also accesses keys that this core has temporarily borrowed from other cores' shards. Those
//! cores are notified before they get the keys back, so no other read or write of the keys precedes the notification.

use std::collections::BTreeMap;

use crate::command::{Combine, Flags, Group, Route, Spec};
use crate::data::keyspace::{Change, Event, EventSet};
use crate::net::resp::Args;
use crate::rt::mesh::Outbox;
use crate::shard::Caller;

use super::exchange::Tracking;
use super::message::{ClientRef, TrackingMessage};

/// The keyspace events that invalidate a key.
pub const INVALIDATING_EVENTS: EventSet = EventSet::from_events(&[
    Event::Created,
    Event::Written,
    Event::ExpirySet,
    Event::ExpiryRemoved,
    Event::Removed,
    Event::Expired,
    Event::Evicted,
]);

/// Keys, grouped by the core that owns them.
type KeysByCore = BTreeMap<usize, Vec<Box<[u8]>>>;

impl Tracking {
    /// Called after a command, on every shard that ran it, while tracking is active.
    #[cold]
    pub fn on_command(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: Option<&Caller>,
        out: &mut impl Outbox<TrackingMessage>,
    ) {
        // Commands with this route, such as `FLUSHALL`, change entire databases on all shards. Every core gets the
        // message before its next read.
        if spec.route == Route::WriteAll(Combine::First) {
            self.flush_all_cores(out);
        }
        let caller = caller.filter(|caller| caller.is_tracked());
        if let Some(by) = caller.and_then(ClientRef::from_caller) {
            self.on_read(by, spec, args, out);
        }
    }

    /// Makes all cores forget their readers, and their clients drop their caches.
    pub fn flush_all_cores(&mut self, out: &mut impl Outbox<TrackingMessage>) {
        self.on_flush();
        self.send_to_other_cores(|| TrackingMessage::Flushed, out);
    }

    /// Records the keys that a tracking connection's command has read.
    pub fn on_read(
        &mut self,
        reader: ClientRef,
        spec: &Spec,
        args: Args<'_>,
        out: &mut impl Outbox<TrackingMessage>,
    ) {
        // The commands in a script or transaction are reported individually.
        let has_nested = matches!(spec.group, Group::Scripting | Group::Transactions);
        if !spec.flags.has(Flags::READONLY) || has_nested {
            return;
        }
        let mut remote = KeysByCore::new();
        spec.for_each_key(args, |index| {
            let key = args.get(index);
            match self.core_of_key(key) {
                owner if owner == self.core => self.track_key(key, reader),
                owner => remote.entry(owner).or_default().push(key.into()),
            }
        });
        for (core, keys) in remote {
            let message = TrackingMessage::KeysRead(reader, keys);
            out.send(core, message);
        }
    }

    /// Records a key that a custom command has read without a nested command. Called only while tracking is active.
    #[cold]
    pub fn on_direct_read(
        &mut self,
        key: &[u8],
        caller: &Caller,
        out: &mut impl Outbox<TrackingMessage>,
    ) {
        let Some(reader) = ClientRef::from_caller(caller).filter(|_| caller.is_tracked()) else {
            return;
        };
        match self.core_of_key(key) {
            owner if owner == self.core => self.track_key(key, reader),
            owner => out.send(owner, TrackingMessage::KeysRead(reader, vec![key.into()])),
        }
    }

    /// Invalidates the keys that a command changed. Called only while tracking is active.
    #[cold]
    pub fn on_changes(
        &mut self,
        writer: Option<ClientRef>,
        changes: &[Change],
        out: &mut impl Outbox<TrackingMessage>,
    ) {
        let mut remote = KeysByCore::new();
        for change in changes
            .iter()
            .filter(|change| INVALIDATING_EVENTS.contains(change.event))
        {
            let key = &*change.key.as_bytes();
            self.queue_for_bcast_clients(key, writer);
            match self.core_of_key(key) {
                owner if owner == self.core => self.invalidate_key(key, writer),
                owner => remote.entry(owner).or_default().push(key.into()),
            }
        }
        for (core, keys) in remote {
            let message = TrackingMessage::KeysChanged(writer, keys);
            out.send(core, message);
        }
    }

    /// Makes the tracking clients of all cores drop their caches, after this core's shard has installed a snapshot.
    pub fn on_snapshot_installed(&mut self, out: &mut impl Outbox<TrackingMessage>) {
        self.invalidate_all = true;
        self.send_to_other_cores(|| TrackingMessage::SnapshotInstalled, out);
    }

    fn send_to_other_cores(
        &self,
        message: impl Fn() -> TrackingMessage,
        out: &mut impl Outbox<TrackingMessage>,
    ) {
        for core in (0..self.layout.cores).filter(|core| *core != self.core) {
            out.send(core, message());
        }
    }
}

//! The change sink: a buffer that collects the key changes of a command for listeners, such as keyspace notifications
//! and client-side caching.
//!
//! The [`WriteHandle`](super::WriteHandle) records a [`Change`] for each event that is in the sink's filter. The
//! command runner (`command/runner.rs`) drains the sink after each command and passes the changes to the
//! [`Listener`](crate::command::Listener) with the command and its arguments. To observe changes, add the events to the
//! listener's filter, `wanted_events`, and handle them in `on_changes`.
//!
//! Invariants
//! - Exactly the keys whose value, expiry or existence changes are reported, in the order of the events. Consecutive
//!   writes to one key are merged into a single `Created` or `Written`. `LPOP` of the last element is `Written`, then
//!   `Removed`. An idempotent `XADD` that detects a duplicate changes only a counter, and reports nothing.
//! - A command that changes more keys than it names, such as `FLUSHDB`, records one database-wide event on each shard.
//!   So the number of recorded changes is bounded by the length of the command.
//! - If no event is requested, nothing is recorded.
//! - While a script can be undone, its changes are held (`held_events.rs`). Listeners never see those of an undone one.
//!
//! Keyspace notifications are derived from the event and the command. In the table, `name` is Redis' event name for the
//! command: the command's own name, with a few exceptions (`SETEX` is `set`, `DECR` is `incrby`, `LMOVE` is `lpop` of
//! one key and `rpush` of the other, depending on its arguments). A *class* is a letter of `notify-keyspace-events`.
//!
//! | event | keyspace notification in Redis |
//! |---|---|
//! | `Created` | `new` (class `n`), followed by the notification for `Written` |
//! | `Written` | `name`, in the class of the command's family, such as `l` for list commands |
//! | | also `overwritten` (class `o`) and `type_changed` (class `c`), if the command replaces whole values |
//! | `ExpirySet` | `expire` (class `g`) if the command sets the expiry itself; see below |
//! | `ExpiryRemoved` | `persist` (class `g`) |
//! | `SecondaryEffect` | the event's own name, in the class of the command's family (`xtrim` when `XADD` trims) |
//! | `Removed` | `del` (class `g`); `rename_from` for `RENAME`, `move_from` for `MOVE` |
//! | `Expired` | `expired` (class `x`) |
//! | `Evicted` | `evicted` (class `e`) |
//! | `Flushed`, `Swapped` | nothing; client-side caches invalidate the whole database |
//! | `Missed` | `keymiss` (class `m`) |
//!
//! `expire` is emitted for `SET` with `EX`, `PX` and the like, `SETEX`, `PSETEX`, `GETEX` and the `EXPIRE` family, but
//! not for commands that move or copy an existing expiry. If `LTRIM` or `LREM` empties the list, `name` precedes `del`.
//!
//! Two kinds of change are not reported. A key that was lent to another shard for a multi-shard command is not reported
//! when it returns, since that shard has reported its changes. Nor is the installation of a snapshot from another node,
//! which no command causes (`shard/install.rs`).

use crate::data::value::Text;

use super::Keyspace;
use super::held_events::{HeldEvent, HeldEvents};
use super::propagation::PropagationBuffer;
use super::read_sample::ReadSample;
use super::undo_log::UndoLog;

/// What happened to a key, or to a whole database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The key was created.
    Created,
    /// An existing key's value changed.
    Written,
    /// The key's expiry was set or changed.
    ExpirySet,
    /// The key's expiry was removed, and its value is unchanged.
    ExpiryRemoved,
    /// An additional effect of the command on the key that it just wrote, with its Redis event name, such as `xtrim`
    /// when `XADD` trims the stream.
    SecondaryEffect(&'static str),
    /// The key was deleted.
    Removed,
    /// An expired key was deleted. Readers already saw it as absent.
    Expired,
    /// The key was evicted.
    Evicted,
    /// All keys of the database were deleted.
    Flushed,
    /// The database was swapped with another.
    Swapped,
    /// A read did not find the key. Recorded by the command runner.
    Missed,
}

impl Event {
    /// The event's bit in [`EventSet`].
    const fn bit(self) -> u16 {
        match self {
            Event::Created => 1,
            Event::Written => 1 << 1,
            Event::ExpirySet => 1 << 2,
            Event::ExpiryRemoved => 1 << 3,
            Event::SecondaryEffect(_) => 1 << 4,
            Event::Removed => 1 << 5,
            Event::Expired => 1 << 6,
            Event::Flushed => 1 << 7,
            Event::Swapped => 1 << 8,
            Event::Missed => 1 << 9,
            Event::Evicted => 1 << 10,
        }
    }
}

/// A flag in [`EventSet`] that is not an event: record commands for propagation to Redis replicas.
const PROPAGATE_BIT: u16 = 1 << 15;

/// A flag in [`EventSet`] that is not an event: fill in [`Change::fields`].
const FIELDS_BIT: u16 = 1 << 14;

/// A set of events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EventSet(u16);

impl EventSet {
    pub const NONE: EventSet = EventSet(0);
    pub const ALL: EventSet = EventSet(u16::MAX);
    /// Every event except `Missed`, plus the flag that enables propagation to Redis replicas
    /// ([`ChangeSink::propagated`]).
    pub const CHANGES_AND_PROPAGATION: EventSet =
        EventSet(EventSet::ALL.0 & !Event::Missed.bit() & !FIELDS_BIT);
    /// No event, but the hash fields of the recorded events.
    pub const FIELDS: EventSet = EventSet(FIELDS_BIT);

    pub const fn from_events(events: &[Event]) -> EventSet {
        let (mut bits, mut index) = (0, 0);
        while index < events.len() {
            bits |= events[index].bit();
            index += 1;
        }
        EventSet(bits)
    }

    /// This set with `event` added.
    pub const fn with(self, event: Event) -> EventSet {
        EventSet(self.0 | EventSet::from_events(&[event]).0)
    }

    #[inline]
    pub const fn contains(self, event: Event) -> bool {
        self.0 & event.bit() != 0
    }

    #[inline]
    pub const fn union(self, others: EventSet) -> EventSet {
        EventSet(self.0 | others.0)
    }

    /// This set without propagation to Redis replicas.
    #[inline]
    pub const fn without_propagation(self) -> EventSet {
        EventSet(self.0 & !PROPAGATE_BIT)
    }
}

/// One event, with its database and key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub db: u8,
    /// Empty for a database-wide event.
    pub key: Text,
    pub event: Event,
    /// The key was overwritten with a value of another type.
    pub has_new_type: bool,
    /// The hash fields that the event concerns, if the filter has [`EventSet::FIELDS`].
    pub fields: Vec<Text>,
}

impl Change {
    fn new(db: u8, key: Text, event: Event) -> Change {
        Change {
            db,
            key,
            event,
            has_new_type: false,
            fields: Vec::new(),
        }
    }
}

/// The changes since the sink was last drained.
#[derive(Debug, Default)]
pub struct ChangeSink {
    filter: EventSet,
    changes: Vec<Change>,
    /// A sample of the keys read on this node. It is sent to the leader, so that eviction takes these reads into
    /// account.
    pub read_sample: ReadSample,
    /// The commands to propagate to Redis replicas.
    pub propagated: PropagationBuffer,
    /// Commands for Redis replicas that the running command's handler has made, since only it knows its effects.
    pub rewritten: Vec<Vec<Vec<u8>>>,
    /// The work done by the last command's search, such as the number of list elements or 256-byte bitmap blocks that
    /// it compared. It counts against a script's work limit.
    pub scanned_units: usize,
    /// What the running script has overwritten.
    pub undo: UndoLog,
    /// The events of that script.
    pub held: HeldEvents,
    /// The number of commands in `propagated` that precede that script.
    propagated_before_script: usize,
}

impl ChangeSink {
    /// Starts to save what commands overwrite.
    pub fn open_undo_log(&mut self) {
        self.undo.open();
        self.propagated_before_script = self.propagated.command_count();
    }

    /// Keeps the changes since [`ChangeSink::open_undo_log`], and passes the held events to `release`.
    pub fn close_undo_log(&mut self, release: impl FnMut(HeldEvent<'_>)) {
        self.undo.close();
        self.held.drain(release);
    }

    /// Undoes those changes in `keyspaces`: those of all shards, or the only one that the script could reach.
    pub fn undo(&mut self, keyspaces: &mut [&mut Keyspace]) {
        self.undo.undo(keyspaces);
        self.held.clear();
        self.propagated.truncate(self.propagated_before_script);
    }

    /// Drains the recorded changes into the held events, as `hold` encodes them.
    pub fn hold_changes(&mut self, hold: impl FnOnce(&mut HeldEvents, &[Change])) {
        hold(&mut self.held, &self.changes);
        self.changes.clear();
    }

    /// Selects the events to record.
    #[inline]
    pub fn set_filter(&mut self, events: EventSet) {
        self.filter = events;
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Drains the recorded changes.
    pub fn take(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// Whether the filter includes `event`.
    #[inline]
    pub fn wants(&self, event: Event) -> bool {
        self.filter.contains(event)
    }

    /// The changes recorded since the last drain.
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// Whether the command runner must also record key misses or propagate commands.
    #[inline]
    pub fn wants_misses_or_propagation(&self) -> bool {
        self.filter.0 & (PROPAGATE_BIT | Event::Missed.bit()) != 0
    }

    /// Whether commands are propagated to Redis replicas.
    pub fn propagates(&self) -> bool {
        self.filter.0 & PROPAGATE_BIT != 0
    }

    /// Records key misses. They are inserted before the changes that the command has already recorded.
    pub fn record_misses(&mut self, db: u8, keys: Vec<Text>) {
        let missed = keys
            .into_iter()
            .map(|key| Change::new(db, key, Event::Missed));
        self.changes.splice(..0, missed);
    }

    #[inline]
    pub fn wants_fields(&self) -> bool {
        self.filter.0 & FIELDS_BIT != 0
    }

    /// Names the hash fields that the event just recorded for `key` concerns.
    #[inline]
    pub fn record_fields<'f>(&mut self, key: &[u8], fields: impl IntoIterator<Item = &'f [u8]>) {
        if self.wants_fields()
            && let Some(change) = self.changes.last_mut().filter(|change| change.key == *key)
        {
            change
                .fields
                .extend(fields.into_iter().map(Text::from_bytes));
        }
    }

    /// Records a key event if the filter includes it.
    #[inline]
    pub(super) fn record(&mut self, event: Event, db: u8, key: &[u8]) {
        if self.filter.contains(event) {
            self.push(event, db, key);
        }
    }

    /// Records an overwrite. An expired key is reported as expired, then created.
    #[inline]
    pub(super) fn record_overwrite(
        &mut self,
        db: u8,
        key: &[u8],
        was_expired: bool,
        has_new_type: bool,
    ) {
        if was_expired {
            self.record(Event::Expired, db, key);
            self.record(Event::Created, db, key);
        } else if self.wants(Event::Written) {
            self.push(Event::Written, db, key);
            if let Some(change) = self.changes.last_mut() {
                change.has_new_type |= has_new_type;
            }
        }
    }

    /// Records a database-wide event if the filter includes it.
    pub(super) fn record_database_event(&mut self, event: Event, db: u8) {
        self.record(event, db, b"");
    }

    #[cold]
    fn push(&mut self, event: Event, db: u8, key: &[u8]) {
        let is_repeat = event == Event::Written
            && self.changes.last().is_some_and(|last| {
                let is_same = last.db == db && last.key == *key;
                is_same && matches!(last.event, Event::Created | Event::Written)
            });
        if !is_repeat {
            let key = Text::from_bytes(key);
            self.changes.push(Change::new(db, key, event));
        }
    }
}

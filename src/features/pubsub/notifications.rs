//! Keyspace notifications.
//!
//! Each node notifies its own subscribers when it applies a change. `data/keyspace/change_sink.rs` defines the internal
//! events, and this module translates them to Redis' event names. The change feed uses the same names.
//!
//! With notifications off, this costs one flag test.

use std::collections::HashSet;

use crate::base::config::{EventClass, KeyspaceEvents};
use crate::command::{Group, Spec, keeps_ttl};
use crate::data::keyspace::{Change, Event, EventSet};
use crate::data::value::Text;
use crate::net::resp::Args;

use super::{PubSub, subkeys};

/// Events that are recorded even with notifications off, because the statistics count them.
const STATISTICS_EVENTS: EventSet = EventSet::from_events(&[Event::Expired, Event::Evicted]);

const NOTIFIED_EVENTS: EventSet = EventSet::from_events(&[
    Event::Created,
    Event::Written,
    Event::ExpirySet,
    Event::ExpiryRemoved,
    Event::SecondaryEffect(""),
    Event::Removed,
    Event::Expired,
    Event::Evicted,
]);

const NOTIFIED_EVENTS_WITH_MISSES: EventSet = NOTIFIED_EVENTS.with(Event::Missed);

/// Pairs of a command name and its Redis event name, for the commands where the two differ.
const EVENT_NAME_OVERRIDES: &[(&str, &str)] = &[
    ("__hevict", "hdel"),
    ("bitfield", "setbit"),
    ("bitop", "set"),
    ("blpop", "lpop"),
    ("brpop", "rpop"),
    ("bzpopmax", "zpopmax"),
    ("bzpopmin", "zpopmin"),
    ("copy", "copy_to"),
    ("decr", "incrby"),
    ("decrby", "incrby"),
    ("geoadd", "zadd"),
    ("georadius", "georadiusstore"),
    ("georadiusbymember", "georadiusstore"),
    ("getset", "set"),
    ("hgetdel", "hdel"),
    ("hmset", "hset"),
    ("hsetex", "hset"),
    ("hsetnx", "hset"),
    ("incr", "incrby"),
    ("json.forget", "json.del"),
    ("lpushx", "lpush"),
    ("mset", "set"),
    ("msetex", "set"),
    ("msetnx", "set"),
    ("pfmerge", "pfadd"),
    ("psetex", "set"),
    ("rpushx", "rpush"),
    ("setex", "set"),
    ("setnx", "set"),
    ("smove", "sadd"),
    ("sort", "sortstore"),
    ("xgroup|create", "xgroup-create"),
    ("xgroup|createconsumer", "xgroup-createconsumer"),
    ("xgroup|delconsumer", "xgroup-delconsumer"),
    ("xgroup|destroy", "xgroup-destroy"),
    ("xgroup|setid", "xgroup-setid"),
    ("zincrby", "zincr"),
];

/// Commands that emit an `expire` event when they set an expiry. Other commands only copy or keep an existing expiry.
const EXPIRE_COMMANDS: &[&str] = &[
    "expire",
    "expireat",
    "getex",
    "increx",
    "msetex",
    "pexpire",
    "pexpireat",
    "psetex",
    "set",
    "setex",
];

/// Commands that delete a key outright, instead of removing its elements, if no element would remain. They then record
/// only the key's removal, so the command's own event must be inserted before the `del` event.
const KEY_EMPTYING_COMMANDS: &[&str] = &[
    "json.del",
    "json.forget",
    "lrem",
    "ltrim",
    "zremrangebylex",
    "zremrangebyrank",
    "zremrangebyscore",
];

/// Commands that emit no event merely for modifying a key: consumer group reads and claims, HyperLogLog re-encoding,
/// and hash field expiry changes. They record any events explicitly, as `Event::SecondaryEffect`.
const COMMANDS_WITHOUT_WRITE_EVENT: &[&str] = &[
    "__expire",
    "hexpire",
    "hexpireat",
    "hgetex",
    "hpersist",
    "hpexpire",
    "hpexpireat",
    "pfdebug",
    "xack",
    "xackdel",
    "xautoclaim",
    "xcfgset",
    "xclaim",
    "xdelex",
    "xidmprecord",
    "xnack",
    "xreadgroup",
];

/// The `notify-keyspace-events` setting, precomputed for cheap checks on the request path.
#[derive(Debug, Default)]
pub struct NotificationSettings {
    classes: KeyspaceEvents,
    events: EventSet,
    is_on: bool,
}

impl NotificationSettings {
    /// Enables these event classes.
    pub fn new(classes: KeyspaceEvents) -> NotificationSettings {
        let has_subkeys = subkeys::CHANNEL_CLASSES
            .iter()
            .any(|class| classes.has(*class));
        let is_on =
            has_subkeys || classes.has(EventClass::Keyspace) || classes.has(EventClass::Keyevent);
        let events = match (is_on, classes.has(EventClass::Miss)) {
            (false, _) => STATISTICS_EVENTS,
            (true, false) => NOTIFIED_EVENTS,
            (true, true) => NOTIFIED_EVENTS_WITH_MISSES,
        };
        NotificationSettings {
            classes,
            events: if has_subkeys {
                events.union(EventSet::FIELDS)
            } else {
                events
            },
            is_on,
        }
    }

    /// The keyspace events that commands have to report.
    #[inline]
    pub fn required_key_events(&self) -> EventSet {
        self.events
    }

    /// The notifications for a command's changes.
    pub fn enabled_events<'c>(
        &self,
        spec: &Spec,
        args: Args<'_>,
        changes: &'c [Change],
    ) -> Vec<RedisEvent<'c>> {
        if !self.is_on {
            return Vec::new();
        }
        let mut events = redis_events(spec, args, changes);
        events.retain(|(class, ..)| self.classes.has(*class));
        events
    }
}

impl PubSub {
    /// Applies `notify-keyspace-events`.
    pub fn set_notification_classes(&mut self, classes: KeyspaceEvents) {
        self.notifications = NotificationSettings::new(classes);
    }

    /// The keyspace events that commands have to report.
    #[inline]
    pub fn required_key_events(&self) -> EventSet {
        self.notifications.events
    }

    #[inline]
    pub fn notification_classes(&self) -> KeyspaceEvents {
        self.notifications.classes
    }

    /// Whether `notify-keyspace-events` is on.
    #[inline]
    pub fn has_notifications(&self) -> bool {
        self.notifications.is_on
    }

    /// Whether notifications are on and a connection of this core may receive them.
    pub fn has_notification_subscribers(&self) -> bool {
        self.notifications.is_on && self.has_notification_subscriptions()
    }

    /// The same, whether or not notifications are on.
    pub fn has_notification_subscriptions(&self) -> bool {
        self.subscriptions.notification_subscriptions > 0
    }

    /// Notifies this node's subscribers of what a command changed.
    pub fn notify(&mut self, spec: &Spec, args: Args<'_>, changes: &[Change]) {
        for (class, name, change) in self.notifications.enabled_events(spec, args, changes) {
            let fields = Vec::from_iter(change.fields.iter().map(Text::as_bytes));
            self.publish_event(
                class as u32,
                name.as_bytes(),
                (change.db, &change.key.as_bytes()),
                &fields,
            );
        }
    }

    /// Sends `keymiss` events for keys that a read did not find.
    pub fn notify_misses(&mut self, db: u8, keys: &[Text]) {
        for key in keys {
            self.publish_event::<&[u8]>(
                EventClass::Miss as u32,
                b"keymiss",
                (db, &key.as_bytes()),
                &[],
            );
            self.relay_miss(db, &key.as_bytes());
        }
    }

    /// Tells the other nodes of the keys that a read has missed. They learn all other events from the log.
    pub fn relay_misses(&mut self, changes: &[Change]) {
        for change in changes
            .iter()
            .filter(|change| change.event == Event::Missed)
        {
            self.relay_miss(change.db, &change.key.as_bytes());
        }
    }

    fn relay_miss(&mut self, db: u8, key: &[u8]) {
        for (channel, message) in messages_of(self.notifications.classes, b"keymiss", (db, key)) {
            self.publish_miss_to_peers(&channel, message);
        }
    }

    /// Notifies this node's subscribers of an event of any Raft group. `class` is an [`EventClass`].
    pub fn publish_event<F: AsRef<[u8]>>(
        &mut self,
        class: u32,
        name: &[u8],
        (db, key): (u8, &[u8]),
        fields: &[F],
    ) {
        let classes = self.notifications.classes;
        if classes.bits() & class == 0 {
            return;
        }
        for (channel, message) in messages_of(classes, name, (db, key)) {
            self.publish_local(&channel, message);
        }
        if class == EventClass::Hash as u32 && !fields.is_empty() {
            subkeys::for_each_message(classes, name, (db, key), fields, |channel, message| {
                self.publish_local(channel, message)
            });
        }
    }
}

/// The enabled keyspace and keyevent channels of the event `name`, each with its message.
fn messages_of<'a>(
    classes: KeyspaceEvents,
    name: &'a [u8],
    (db, key): (u8, &'a [u8]),
) -> impl Iterator<Item = (Vec<u8>, &'a [u8])> {
    let all = [
        (EventClass::Keyspace, "keyspace", key, name),
        (EventClass::Keyevent, "keyevent", name, key),
    ];
    let enabled = all
        .into_iter()
        .filter(move |(class, ..)| classes.has(*class));
    enabled.map(move |(_, kind, subject, message)| {
        let mut channel = format!("__{kind}@{db}__:").into_bytes();
        channel.extend_from_slice(subject);
        (channel, message)
    })
}

/// A Redis keyspace event: class, name, and the change that it reports.
type RedisEvent<'c> = (EventClass, &'static str, &'c Change);

/// Calls `each` for every record that a command adds to the change feed, with the event name, the database, and the key
/// (`None` if all keys are affected). Skips `new`, `keymiss`, `overwritten` and `type_changed`. A change for which Redis
/// has no event is named after its command.
pub fn for_each_change_feed_record(
    spec: &Spec,
    args: Args<'_>,
    changes: &[Change],
    mut each: impl FnMut(&str, u8, Option<&[u8]>),
) {
    let events = redis_events(spec, args, changes);
    let is_change = |event: &&RedisEvent<'_>| {
        !matches!(
            event.0,
            EventClass::New | EventClass::Miss | EventClass::Overwritten | EventClass::TypeChanged
        )
    };
    for (_, name, change) in events.iter().filter(is_change) {
        each(name, change.db, Some(&change.key.as_bytes()));
    }
    // Only `COMMANDS_WITHOUT_WRITE_EVENT` make changes that have no Redis event.
    let is_silent = COMMANDS_WITHOUT_WRITE_EVENT.contains(&spec.name);
    let silent = events.iter().filter(|_| is_silent);
    let is_change: HashSet<_> = silent
        .map(|event| (event.2.db, event.2.key.as_bytes()))
        .collect();
    for change in changes {
        match change.event {
            Event::Flushed => each("flushdb", change.db, None),
            Event::Swapped => each("swapdb", change.db, None),
            Event::Missed => {}
            _ if !is_silent || is_change.contains(&(change.db, change.key.as_bytes())) => {}
            _ => {
                each(spec.name, change.db, Some(&change.key.as_bytes()));
            }
        }
    }
}

/// Translates a command's changes to Redis' events.
fn redis_events<'c>(spec: &Spec, args: Args<'_>, changes: &'c [Change]) -> Vec<RedisEvent<'c>> {
    match spec.name {
        "move" => return key_move_events(changes, "move_from", "move_to"),
        "rename" | "renamenx" => return key_move_events(changes, "rename_from", "rename_to"),
        "lmove" | "blmove" | "rpoplpush" | "brpoplpush" => {
            return list_move_events(spec, args, changes);
        }
        _ => {}
    }
    let mut events: Vec<RedisEvent<'c>> = Vec::new();
    let (class, name) = (event_class(spec), event_name(spec, args));
    let sets_expiry = EXPIRE_COMMANDS.contains(&spec.name) && !keeps_ttl(spec, args);
    for change in changes {
        let is_reported = events
            .last()
            .is_some_and(|last| (last.1, &last.2.key) == (name, &change.key));
        let mut add = |class, name| events.push((class, name, change));
        match change.event {
            Event::Written if COMMANDS_WITHOUT_WRITE_EVENT.contains(&spec.name) => {}
            Event::SecondaryEffect("hexpired") => add(EventClass::Hash, "hexpired"),
            Event::SecondaryEffect(name) => add(class, name),
            Event::Created | Event::Written => {
                // `COPY` and `RESTORE` emit `new` even when they overwrite an existing key.
                let is_new = matches!(spec.name, "copy" | "restore");
                if is_new || change.event == Event::Created {
                    add(EventClass::New, "new");
                }
                let is_source = spec.name == "smove" && affects_key_arg(change, args, 1);
                let own = (class, if is_source { "srem" } else { name }, change);
                match is_new {
                    true => events.extend([own].into_iter().chain(overwrite_events(change))),
                    false if replaces_values(spec) => {
                        events.extend(overwrite_events(change).chain([own]))
                    }
                    false => events.push(own),
                }
            }
            Event::ExpirySet if !sets_expiry => {}
            // For `MSETEX`, Redis emits each key's `expire` event before its `set` event.
            Event::ExpirySet if spec.name == "msetex" => {
                let expire = (EventClass::Generic, "expire", change);
                events.insert(events.len().saturating_sub(1), expire);
            }
            Event::ExpirySet => add(EventClass::Generic, "expire"),
            Event::ExpiryRemoved => add(EventClass::Generic, "persist"),
            Event::Removed => {
                if KEY_EMPTYING_COMMANDS.contains(&spec.name) && !is_reported {
                    add(class, name);
                }
                add(EventClass::Generic, "del");
            }
            _ => events.extend(command_independent_event(change)),
        }
    }
    events
}

/// Whether a command, other than `COPY`, `RESTORE` and `RENAME`, replaces the whole value of each key that it writes.
fn replaces_values(spec: &Spec) -> bool {
    spec.name.ends_with("store")
        || matches!(
            spec.name,
            "set"
                | "setex"
                | "psetex"
                | "getset"
                | "mset"
                | "msetex"
                | "bitop"
                | "sort"
                | "georadius"
                | "georadiusbymember"
        )
}

/// The events for a change that replaced a whole value, if the key existed.
fn overwrite_events(change: &Change) -> impl Iterator<Item = RedisEvent<'_>> {
    let overwritten = (EventClass::Overwritten, "overwritten", change);
    let type_changed = (EventClass::TypeChanged, "type_changed", change);
    let events = [
        Some(overwritten),
        change.has_new_type.then_some(type_changed),
    ];
    events
        .into_iter()
        .flatten()
        .filter(|_| change.event == Event::Written)
}

/// The event for an expiry, eviction or miss, whose name does not depend on the command.
fn command_independent_event(change: &Change) -> Option<RedisEvent<'_>> {
    let (class, name) = match change.event {
        Event::Expired => (EventClass::Expired, "expired"),
        Event::Evicted => (EventClass::Evicted, "evicted"),
        Event::Missed => (EventClass::Miss, "keymiss"),
        _ => return None,
    };
    Some((class, name, change))
}

/// Whether the change affects the key in argument `index`.
fn affects_key_arg(change: &Change, args: Args<'_>, index: usize) -> bool {
    args.try_get(index) == Some(&change.key.as_bytes())
}

fn has_option(args: Args<'_>, word: &str) -> bool {
    (2..args.len()).any(|index| args.is(index, word))
}

/// The events of `RENAME` and `MOVE`. The destination key's `new` event precedes the source key's event.
fn key_move_events<'c>(
    changes: &'c [Change],
    from: &'static str,
    to: &'static str,
) -> Vec<RedisEvent<'c>> {
    let generic = |name, change: &'c Change| (EventClass::Generic, name, change);
    let destination = changes
        .iter()
        .find(|change| matches!(change.event, Event::Created | Event::Written));
    let source = changes.iter().find(|change| change.event == Event::Removed);
    let new = destination.map(|change| (EventClass::New, "new", change));
    let others = changes
        .iter()
        .filter_map(command_independent_event)
        .chain(new);
    others
        .chain(source.map(|change| generic(from, change)))
        .chain(destination.map(|change| generic(to, change)))
        .chain(destination.into_iter().flat_map(overwrite_events))
        .collect()
}

/// The events of `LMOVE` and its variants. The push precedes the pop.
fn list_move_events<'c>(spec: &Spec, args: Args<'_>, changes: &'c [Change]) -> Vec<RedisEvent<'c>> {
    let (pop, push) = match spec.name.ends_with("rpoplpush") {
        true => ("rpop", "lpush"),
        false => (
            if args.is(3, "left") { "lpop" } else { "rpop" },
            if args.is(4, "left") { "lpush" } else { "rpush" },
        ),
    };
    let mut events: Vec<RedisEvent<'c>> = changes
        .iter()
        .filter_map(command_independent_event)
        .collect();
    let is_filled = |change: &&Change| matches!(change.event, Event::Created | Event::Written);
    for (index, name) in [(2, push), (1, pop)] {
        let mut filled = changes.iter().filter(is_filled);
        if let Some(change) = filled.find(|change| affects_key_arg(change, args, index)) {
            if change.event == Event::Created {
                events.push((EventClass::New, "new", change));
            }
            events.push((EventClass::List, name, change));
        }
    }
    let removed = changes
        .iter()
        .filter(|change| change.event == Event::Removed);
    events.extend(removed.map(|change| (EventClass::Generic, "del", change)));
    events
}

fn event_class(spec: &Spec) -> EventClass {
    match spec.group {
        _ if spec.name == "sort" => EventClass::List,
        Group::String | Group::Bitmap | Group::HyperLogLog => EventClass::String,
        Group::List => EventClass::List,
        Group::Set => EventClass::Set,
        Group::Hash => EventClass::Hash,
        Group::SortedSet | Group::Geo => EventClass::SortedSet,
        Group::Stream => EventClass::Stream,
        Group::Json | Group::Bloom => EventClass::Module,
        _ => EventClass::Generic,
    }
}

fn event_name(spec: &Spec, args: Args<'_>) -> &'static str {
    let has = |word| has_option(args, word);
    match spec.name {
        "lmpop" | "blmpop" if has("left") => "lpop",
        "lmpop" | "blmpop" => "rpop",
        "zmpop" | "bzmpop" if has("min") => "zpopmin",
        "zmpop" | "bzmpop" => "zpopmax",
        "increx" if has("byfloat") => "incrbyfloat",
        "increx" => "incrby",
        "zadd" if has("incr") => "zincr",
        name => {
            let found = EVENT_NAME_OVERRIDES
                .iter()
                .find(|(command, _)| *command == name);
            found.map_or(name, |(_, event)| event)
        }
    }
}

#[cfg(test)]
#[path = "notifications_tests.rs"]
mod tests;

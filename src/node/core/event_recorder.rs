//! Records the key events of one core's shard for the nodes of other groups; see `groups/events/`.

use std::rc::Rc;

use crate::base::config::{EventClass, KeyspaceEvents};
use crate::base::hint::unlikely;
use crate::command::Spec;
use crate::command::wait_parts::ReadyKey;
use crate::data::keyspace::{Change, Event, EventSet};
use crate::features::pubsub::NotificationSettings;
use crate::features::tracking::INVALIDATING_EVENTS;
use crate::net::resp::Args;
use crate::node::groups::Groups;
use crate::node::groups::events::{EventFilter, EventKind, KeyEvent, SharedEventFilter};
use crate::rt::mesh::Outbox;

use super::message::ScopeMessage;

#[derive(Default)]
pub struct EventRecorder {
    shared_filter: SharedEventFilter,
    /// Set on the Raft core. Another core's later events could overtake a message to itself.
    groups: Option<Rc<Groups>>,
    filter: EventFilter,
    classes: KeyspaceEvents,
    notifications: NotificationSettings,
    /// The encoded events of each kind that have yet to go to the Raft core.
    batches: [Vec<u8>; EventKind::ALL.len()],
}

impl EventRecorder {
    pub fn new(shared_filter: SharedEventFilter, groups: Option<Rc<Groups>>) -> EventRecorder {
        EventRecorder {
            shared_filter,
            groups,
            ..EventRecorder::default()
        }
    }

    /// Applies the effective `maxmemory`.
    pub fn set_memory_limit(&self, limit_bytes: u64) {
        if let Some(groups) = &self.groups {
            groups.event_source.set_memory_limit(limit_bytes);
        }
    }

    /// On the Raft core: the size of the longest stream of unacknowledged events.
    pub fn backlog_bytes(&self) -> usize {
        let groups = self.groups.as_ref();
        groups.map_or(0, |groups| groups.event_source.backlog_bytes())
    }

    /// Adopts the node's filter. Returns the keyspace events that commands must report for it. This node's classes,
    /// `own`, are recorded too, since a listener's poll may not have brought a change of the setting yet.
    #[inline]
    pub fn refresh(&mut self, own: KeyspaceEvents) -> EventSet {
        let filter = self.shared_filter.get();
        self.filter = filter;
        let classes = match filter.has(EventKind::Notification) {
            true => filter.classes().union(own),
            false => KeyspaceEvents::default(),
        };
        if std::mem::replace(&mut self.classes, classes) != classes {
            // A miss occurs only on the node that runs the read, which need not be the source.
            self.notifications = NotificationSettings::new(classes.without(EventClass::Miss));
        }
        let events = self.notifications.required_key_events();
        match filter.has(EventKind::Invalidation) {
            true => events.union(INVALIDATING_EVENTS).with(Event::Flushed),
            false => events,
        }
    }

    #[inline]
    pub fn filter(&self) -> EventFilter {
        self.filter
    }

    fn record(&mut self, kind: EventKind, db: u8, detail: u32, strings: &[&[u8]]) {
        if self.filter.has(kind) {
            KeyEvent {
                db,
                detail,
                strings,
            }
            .encode(&mut self.batches[kind as usize]);
        }
    }

    pub fn record_all_keys(&mut self, kind: EventKind) {
        self.record(kind, 0, 0, &[]);
    }

    pub fn record_ready_key(&mut self, db: u8, key: &[u8], ready: ReadyKey) {
        self.record(EventKind::ReadyKey, db, ready.to_bits(), &[key]);
    }

    #[cold]
    pub fn record_changes(&mut self, spec: &Spec, args: Args<'_>, changes: &[Change]) {
        for change in changes {
            if change.event == Event::Flushed {
                self.record_all_keys(EventKind::Invalidation);
            } else if INVALIDATING_EVENTS.contains(change.event) {
                self.record(
                    EventKind::Invalidation,
                    change.db,
                    0,
                    &[&change.key.as_bytes()],
                );
            }
        }
        for (class, name, change) in self.notifications.enabled_events(spec, args, changes) {
            let key = change.key.as_bytes();
            let fields = Vec::from_iter(change.fields.iter().map(|field| field.as_bytes()));
            let strings = [&key, name.as_bytes()]
                .into_iter()
                .chain(fields.iter().map(|field| &**field));
            self.record(
                EventKind::Notification,
                change.db,
                class as u32,
                &Vec::from_iter(strings),
            );
        }
    }

    #[inline]
    pub fn send_to(&mut self, raft_core: usize, out: &mut impl Outbox<ScopeMessage>) {
        for (kind, batch) in EventKind::ALL.into_iter().zip(&mut self.batches) {
            if unlikely(!batch.is_empty()) {
                let batch = std::mem::take(batch).into();
                match &self.groups {
                    Some(groups) => groups.event_source.publish_events(kind, &batch),
                    None => out.send(raft_core, ScopeMessage::Events(kind, batch)),
                }
            }
        }
    }
}

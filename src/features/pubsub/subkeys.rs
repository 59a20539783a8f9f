//! Subkey notifications: keyspace notifications that name the changed hash fields, in Redis 8.8's four formats.

use crate::base::config::{EventClass, KeyspaceEvents};

/// The classes that each enable one kind of channel.
pub(super) const CHANNEL_CLASSES: [EventClass; 4] = [
    EventClass::Subkeyspace,
    EventClass::Subkeyevent,
    EventClass::SubkeyspaceItem,
    EventClass::SubkeyspaceEvent,
];

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [format!("{}:", bytes.len()).as_bytes(), bytes].concat()
}

/// Calls `publish` with the channel and the message of each notification that `classes` enable for the event `name`.
pub(super) fn for_each_message(
    classes: KeyspaceEvents,
    name: &[u8],
    (db, key): (u8, &[u8]),
    changed_fields: &[impl AsRef<[u8]>],
    mut publish: impl FnMut(&[u8], &[u8]),
) {
    let fields: Vec<_> = changed_fields
        .iter()
        .map(|field| with_length(field.as_ref()))
        .collect();
    let fields = &fields.join(&b',')[..];
    let mut send = |kind: &str, channel: &[&[u8]], message: &[&[u8]]| {
        let prefix = format!("__{kind}@{db}__:");
        publish(
            &[prefix.as_bytes(), &channel.concat()].concat(),
            &message.concat(),
        );
    };
    if classes.has(EventClass::Subkeyspace) {
        send("subkeyspace", &[key], &[name, b"|", fields]);
    }
    if classes.has(EventClass::Subkeyevent) {
        send("subkeyevent", &[name], &[&with_length(key), b"|", fields]);
    }
    // A line feed ends the key in this channel's name, so a key that contains one has no such channel.
    if classes.has(EventClass::SubkeyspaceItem) && !key.contains(&b'\n') {
        for field in changed_fields {
            send("subkeyspaceitem", &[key, b"\n", field.as_ref()], &[name]);
        }
    }
    if classes.has(EventClass::SubkeyspaceEvent) {
        send("subkeyspaceevent", &[name, b"|", key], &[fields]);
    }
}

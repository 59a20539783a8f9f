//! A simulated Redis replica: a second keyspace that applies the commands that a test fixture propagates, and must stay
//! identical to the fixture's keyspace.

use std::collections::BTreeMap;

use crate::command::resolve;
use crate::data::keyspace::{EntryRef, PropagationBuffer};
use crate::data::value::{StreamId, ValueRef};
use crate::net::resp::{Args, Decoded, Decoder};

use super::{Fixture, keyspaces};

/// A key's value in canonical form, and its expiry.
type KeyState = (Vec<Vec<u8>>, u64);

/// A replica of a [`Fixture`].
pub struct Replica(Fixture);

impl Replica {
    pub fn new() -> Replica {
        Replica(Fixture::new())
    }

    /// Applies the commands that `fixture` propagated when it ran `command`.
    ///
    /// # Panics
    /// If one of them fails or is unknown to Redis 7, or if the replica's data then differs from the fixture's.
    pub fn replay(&mut self, fixture: &Fixture, command: &[Vec<u8>]) {
        let escaped = |words: &[Vec<u8>]| -> Vec<String> {
            let words = words.iter();
            words.map(|word| word.escape_ascii().to_string()).collect()
        };
        let mut propagated = Vec::new();
        for (db, bytes) in fixture.propagated.mutation_commands_at(0) {
            let mut decoder = Decoder::default();
            assert_eq!(decoder.decode(bytes), Ok(Decoded::Request(bytes.len())));
            let args = Args::new(bytes, decoder.spans());
            if args.get(0) == PropagationBuffer::QUORATE_ONLY_PREFIX {
                continue;
            }
            propagated.push(args.iter_from(0).map(<[u8]>::to_vec).collect::<Vec<_>>());
            let spec = resolve(args).expect("a command of the table");
            let since: Vec<u32> = spec
                .since
                .split('.')
                .map(|component| component.parse().unwrap())
                .collect();
            assert!(
                since < vec![7, 1] || spec.name == "hpexpireat",
                "{}",
                spec.name
            );
            // `XREADGROUP` must not be propagated as `RESTORE`, or every read by a consumer would send the entire
            // stream.
            let is_read = command[0].eq_ignore_ascii_case(b"xreadgroup");
            assert!(!is_read || spec.name != "restore", "{:?}", escaped(command));
            // A replica expires nothing while it applies its primary's commands, so set its clock to 0. Stream commands
            // are the exception: they need the real time for consumer timestamps.
            let is_stream_command = spec.name.starts_with('x');
            (self.0.db, self.0.now_ms) = (
                db.into(),
                if is_stream_command { fixture.now_ms } else { 0 },
            );
            let reply = self.0.run(args);
            assert!(
                !reply.starts_with(b"-"),
                "{:?}: {:?}: {}",
                escaped(command),
                propagated
                    .iter()
                    .map(|component| escaped(component))
                    .collect::<Vec<_>>(),
                reply.escape_ascii()
            );
        }
        let (ours, theirs) = (key_states(fixture), key_states(&self.0));
        for key in ours.keys().chain(theirs.keys()) {
            assert_eq!(
                ours.get(key),
                theirs.get(key),
                "{key:?} after {:?}, propagated as {:?}",
                escaped(command),
                propagated
                    .iter()
                    .map(|component| escaped(component))
                    .collect::<Vec<_>>()
            );
        }
    }
}

fn key_states(fixture: &Fixture) -> BTreeMap<(usize, Vec<u8>), KeyState> {
    let databases = keyspaces(fixture).flat_map(|keyspace| keyspace.databases().enumerate());
    let entries = databases.flat_map(|(db, database)| {
        let entries = database.table().iter();
        entries.map(move |entry| {
            let key = (db, entry.key().to_vec());
            (key, (canonical_form(entry), entry.expires_at_ms()))
        })
    });
    entries.collect()
}

/// A key's value as a list of byte strings that does not depend on its encoding or on hash table order.
pub fn canonical_form(entry: EntryRef<'_>) -> Vec<Vec<u8>> {
    let pair = |left: &[u8], right: &[u8]| [left, b"\0", right].concat();
    let mut texts: Vec<Vec<u8>> = match entry.value() {
        ValueRef::String(string) => vec![string.as_bytes().into_owned()],
        ValueRef::List(list) => return list.iter().map(<[u8]>::to_vec).collect(),
        ValueRef::Set(set) => set
            .iter()
            .map(|member| member.to_bytes().into_owned())
            .collect(),
        ValueRef::Hash(hash) => {
            let fields = hash.iter().map(|(field, value)| {
                let expiry = hash.expiry_ms(field).unwrap_or(0).to_string();
                pair(&pair(field, value), expiry.as_bytes())
            });
            fields.collect()
        }
        ValueRef::SortedSet(set) => {
            let members = set.iter();
            members
                .map(|(member, score)| pair(member, &score.to_le_bytes()))
                .collect()
        }
        ValueRef::Stream(stream) => {
            let id = |id: StreamId| format!("{}-{}", id.ms, id.seq).into_bytes();
            let mut texts = vec![id(stream.last_id())];
            for entry in stream.range(StreamId::MIN, StreamId::MAX) {
                texts.push(id(entry.id));
                texts.extend(entry.fields().map(|(field, value)| pair(field, value)));
            }
            for (name, group) in stream.groups() {
                texts.push(pair(name, &id(group.last_id)));
                // On a replica, entries released by `XNACK` belong to a consumer with an empty name, so ignore that
                // consumer.
                let named = group
                    .consumers()
                    .filter(|consumer| !consumer.name.is_empty());
                texts.extend(named.map(|consumer| pair(name, &consumer.name)));
                for pending in group.pending_from_id(StreamId::MIN) {
                    let description = format!(
                        "{:?} {} {}",
                        pending.id, pending.delivered_ms, pending.delivery_count
                    );
                    texts.push(pair(
                        group.pending_owner_name(pending),
                        description.as_bytes(),
                    ));
                }
            }
            return texts;
        }
        ValueRef::Json(json) => return vec![json.root().to_packed()],
        ValueRef::Bloom(filter) => {
            let bitmaps = filter.layers().map(|(_, bitmap)| bitmap.to_vec());
            return bitmaps
                .chain([format!("{:?}", filter.outline().layers).into_bytes()])
                .collect();
        }
        ValueRef::Custom(custom) => {
            let mut bytes = Vec::new();
            custom.write(&mut bytes);
            vec![bytes]
        }
    };
    texts.sort();
    texts
}

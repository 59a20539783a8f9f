//! Writes keys as JSON lines, one key per line. `json_read.rs` reads them back without loss; `docs/migration.md` has
//! the format.

use crate::data::rdb::{Entry, Item, RdbDialect, read_value};
use crate::data::value::{
    Bloom, BloomLayer, BloomOutline, ConsumerGroup, EncodingLimits, Hash, IdempotencyState, Stream,
    StreamId, Value, ValueRef,
};
use crate::net::resp::format_double;
use crate::storage::backup_store::MISSING_SLOTS_FIELD;

use super::loader::corrupt_value_error;

/// The format version, written in the first line. A file with a format version must have an `"end"` member in its last
/// line.
pub const FORMAT_VERSION: u64 = 2;

/// Writes one line per key. File metadata is added to the first and last line, not written on lines of its own, so that
/// every line of a non-empty export holds a Redis key.
#[derive(Default)]
pub struct JsonWriter {
    /// Whether the last line still lacks its closing brace.
    is_line_open: bool,
    /// The code of the function libraries, kept for the last line.
    libraries: Vec<Vec<u8>>,
    /// The slot ranges that a partial export lacks, kept for the last line.
    missing_slots: Vec<Vec<u8>>,
}

impl JsonWriter {
    /// Appends the JSON for one RDB item. The output is complete after [`Item::End`].
    ///
    /// # Errors
    /// If a value is corrupt.
    pub fn write(
        &mut self,
        item: &Item<'_>,
        dialect: RdbDialect,
        out: &mut Vec<u8>,
    ) -> Result<(), String> {
        match item {
            Item::Entry(entry) => {
                push_str(out, if self.is_line_open { "}\n{" } else { "{" });
                write_entry(entry, dialect, out)?;
                if !std::mem::replace(&mut self.is_line_open, true) {
                    push_str(out, &format!(",\"format\":{FORMAT_VERSION}"));
                }
            }
            Item::Library(code) => self.libraries.push(code.to_vec()),
            Item::Aux(name, slots) if *name == MISSING_SLOTS_FIELD.as_bytes() => {
                self.missing_slots.push(slots.to_vec())
            }
            Item::End => {
                if !self.is_line_open {
                    push_str(out, &format!("{{\"format\":{FORMAT_VERSION}"));
                }
                push_str(out, ",\"end\":{\"functions\":");
                write_joined(*b"[]", self.libraries.iter(), out, |code, out| {
                    write_bytes(code, out)
                });
                if !self.missing_slots.is_empty() {
                    push_str(out, ",\"missing_slots\":");
                    write_joined(*b"[]", self.missing_slots.iter(), out, |slots, out| {
                        write_bytes(slots, out)
                    });
                }
                push_str(out, "}}\n");
            }
            Item::Aux(..) | Item::Skipped(_) => {}
        }
        Ok(())
    }
}

fn write_entry(entry: &Entry<'_>, dialect: RdbDialect, out: &mut Vec<u8>) -> Result<(), String> {
    let value = read_value(entry.content, dialect, &EncodingLimits::default());
    let value = value.ok_or_else(|| corrupt_value_error(entry.db, entry.key))?;
    push_str(out, "\"db\":");
    push_str(out, itoa::Buffer::new().format(entry.db));
    push_str(out, ",\"key\":");
    write_bytes(entry.key, out);
    push_str(out, ",\"type\":");
    write_bytes(value.type_name().as_bytes(), out);
    if entry.expires_at_ms != 0 {
        push_str(out, &format!(",\"expires_at_ms\":{}", entry.expires_at_ms));
    }
    if entry.is_continuation {
        push_str(out, ",\"continues\":true");
    }
    let is_binary = |name: &[u8]| std::str::from_utf8(name).is_err();
    let escapes = match value.view() {
        ValueRef::Hash(hash) => hash.iter().any(|(field, _)| is_binary(field)),
        ValueRef::SortedSet(set) => set.iter().any(|(member, _)| is_binary(member)),
        _ => false,
    };
    if escapes {
        push_str(out, ",\"escaped\":true");
    }
    push_str(out, ",\"value\":");
    write_value(&value, escapes, out);
    Ok(())
}

fn push_str(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(text.as_bytes());
}

/// Writes a JSON string, or `{"hex": ..}` if `bytes` are not UTF-8.
pub fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\');
    if bytes.iter().all(is_plain) {
        out.push(b'"');
        out.extend_from_slice(bytes);
        return out.push(b'"');
    }
    let Ok(text) = std::str::from_utf8(bytes) else {
        return write_hex(bytes, out);
    };
    out.push(b'"');
    for character in text.chars() {
        match character {
            '"' => push_str(out, "\\\""),
            '\\' => push_str(out, "\\\\"),
            '\n' => push_str(out, "\\n"),
            '\0'..' ' | '\u{7f}' => push_str(out, &format!("\\u{:04x}", character as u32)),
            _ => push_str(out, character.encode_utf8(&mut [0; 4])),
        }
    }
    out.push(b'"');
}

fn write_hex(bytes: &[u8], out: &mut Vec<u8>) {
    let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
    push_str(out, "{\"hex\":\"");
    out.extend(
        bytes
            .iter()
            .flat_map(|byte| [byte >> 4, byte & 15].map(digit)),
    );
    push_str(out, "\"}");
}

/// Writes a JSON member name. Names must be text, so binary ones are escaped. `escapes` is true if any name on this
/// line is binary. Backslashes in its text names are then escaped too.
fn write_member_name(bytes: &[u8], escapes: bool, out: &mut Vec<u8>) {
    match std::str::from_utf8(bytes) {
        Ok(name) if escapes => write_bytes(name.replace('\\', "\\\\").as_bytes(), out),
        Ok(_) => write_bytes(bytes, out),
        Err(_) => write_bytes(bytes.escape_ascii().to_string().as_bytes(), out),
    }
    out.push(b':');
}

/// Writes a comma-separated list between the two `brackets`.
fn write_joined<T>(
    brackets: [u8; 2],
    items: impl Iterator<Item = T>,
    out: &mut Vec<u8>,
    mut write: impl FnMut(T, &mut Vec<u8>),
) {
    out.push(brackets[0]);
    for (index, item) in items.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write(item, out);
    }
    out.push(brackets[1]);
}

fn write_value(value: &Value, escapes: bool, out: &mut Vec<u8>) {
    match value.view() {
        ValueRef::String(string) => write_bytes(&string.as_bytes(), out),
        ValueRef::List(list) => write_joined(*b"[]", list.iter(), out, write_bytes),
        ValueRef::Set(set) => write_joined(*b"[]", set.iter(), out, |one, out| {
            write_bytes(&one.to_bytes(), out)
        }),
        ValueRef::Hash(hash) => write_hash(hash, escapes, out),
        ValueRef::SortedSet(set) => {
            write_joined(
                *b"{}",
                set.range(0, set.len()),
                out,
                |(member, score), out| {
                    write_member_name(member, escapes, out);
                    match score.is_finite() {
                        true => push_str(out, &format_double(score)),
                        false => push_str(out, &format!("\"{}\"", format_double(score))),
                    }
                },
            );
        }
        ValueRef::Stream(stream) => write_stream(stream, out),
        ValueRef::Json(document) => {
            // As a string, so that tools which sort members or round numbers cannot change it.
            let mut text = Vec::new();
            document.write_text(&mut text);
            write_bytes(&text, out);
        }
        ValueRef::Bloom(filter) => write_bloom(filter, out),
        ValueRef::Custom(custom) => {
            let mut content = Vec::new();
            custom.write(&mut content);
            push_str(
                out,
                &format!("{{\"version\":{},\"content\":", custom.version()),
            );
            write_bytes(&content, out);
            out.push(b'}');
        }
    }
}

fn write_hash(hash: &Hash, escapes: bool, out: &mut Vec<u8>) {
    write_joined(*b"{}", hash.iter(), out, |(field, value), out| {
        write_member_name(field, escapes, out);
        write_bytes(value, out);
    });
    if hash.next_expiry_ms().is_some() {
        push_str(out, ",\"field_expires_at_ms\":");
        let expiries = hash
            .iter()
            .filter_map(|(field, _)| Some((field, hash.expiry_ms(field)?)));
        write_joined(*b"{}", expiries, out, |(field, at_ms), out| {
            write_member_name(field, escapes, out);
            push_str(out, &at_ms.to_string());
        });
    }
}

fn write_bloom(filter: &Bloom, out: &mut Vec<u8>) {
    let BloomOutline {
        item_count,
        expansion,
        is_scaling,
        ..
    } = filter.outline();
    push_str(
        out,
        &format!(
            r#"{{"items":{item_count},"expansion":{expansion},"scaling":{is_scaling},"layers":"#
        ),
    );
    write_joined(*b"[]", filter.layers(), out, |(layer, bitmap), out| {
        let BloomLayer {
            capacity,
            error_rate,
            hash_count,
            bits_per_item,
            bit_count,
            item_count,
        } = layer;
        push_str(
            out,
            &format!(r#"{{"items":{item_count},"capacity":{capacity},"error_rate":{error_rate:?}"#),
        );
        push_str(
            out,
            &format!(
                r#","hashes":{hash_count},"bits_per_item":{bits_per_item:?},"bits":{bit_count}"#
            ),
        );
        push_str(out, r#","bitmap":"#);
        write_hex(bitmap, out);
        out.push(b'}');
    });
    out.push(b'}');
}

fn format_stream_id(id: StreamId) -> String {
    format!("\"{}-{}\"", id.ms, id.seq)
}

fn number_or_null(number: Option<u64>) -> String {
    number.map_or("null".into(), |number| number.to_string())
}

fn write_stream(stream: &Stream, out: &mut Vec<u8>) {
    let entries = stream.range(StreamId::MIN, StreamId::MAX);
    write_joined(*b"[]", entries, out, |entry, out| {
        push_str(
            out,
            &format!("{{\"id\":\"{}-{}\",\"fields\":", entry.id.ms, entry.id.seq),
        );
        // An array of pairs, because a field name may repeat.
        write_joined(*b"[]", entry.fields(), out, |(field, value), out| {
            write_joined(*b"[]", [field, value].into_iter(), out, write_bytes);
        });
        out.push(b'}');
    });
    let (last, deleted) = (
        format_stream_id(stream.last_id()),
        format_stream_id(stream.max_deleted_id()),
    );
    push_str(
        out,
        &format!(r#","stream":{{"last_id":{last},"max_deleted_id":{deleted}"#),
    );
    push_str(
        out,
        &format!(r#","entries_added":{},"groups":"#, stream.entries_added()),
    );
    write_joined(*b"[]", stream.groups(), out, |(name, group), out| {
        write_consumer_group(name, group, out)
    });
    if let Some(idempotency) = stream.idempotency() {
        write_idempotency(idempotency, out);
    }
    out.push(b'}');
}

fn write_consumer_group(name: &[u8], group: &ConsumerGroup, out: &mut Vec<u8>) {
    push_str(out, r#"{"name":"#);
    write_bytes(name, out);
    let (last, read) = (
        format_stream_id(group.last_id),
        number_or_null(group.entries_read),
    );
    push_str(
        out,
        &format!(r#","last_id":{last},"entries_read":{read},"consumers":"#),
    );
    write_joined(*b"[]", group.consumers(), out, |consumer, out| {
        push_str(out, r#"{"name":"#);
        write_bytes(&consumer.name, out);
        let (seen, active) = (consumer.seen_ms, number_or_null(consumer.active_ms));
        push_str(
            out,
            &format!(r#","seen_ms":{seen},"active_ms":{active},"pending":"#),
        );
        write_joined(
            *b"[]",
            group.pending_of_consumer(consumer, StreamId::MIN),
            out,
            |entry, out| {
                let (id, at, count) = (
                    format_stream_id(entry.id),
                    entry.delivered_ms,
                    entry.delivery_count,
                );
                push_str(
                    out,
                    &format!(r#"{{"id":{id},"delivered_ms":{at},"deliveries":{count}}}"#),
                );
            },
        );
        out.push(b'}');
    });
    push_str(out, r#","released":"#);
    let released = group.released().filter_map(|id| group.pending_entry(id));
    write_joined(*b"[]", released, out, |entry, out| {
        push_str(
            out,
            &format!(
                r#"{{"id":{},"deliveries":{}}}"#,
                format_stream_id(entry.id),
                entry.delivery_count
            ),
        );
    });
    out.push(b'}');
}

fn write_idempotency(idempotency: &IdempotencyState, out: &mut Vec<u8>) {
    let (window, added, duplicates) = (
        idempotency.window(),
        idempotency.added_count,
        idempotency.duplicate_count,
    );
    let (duration, max) = (window.duration_s, window.messages_max);
    push_str(
        out,
        &format!(r#","idempotency":{{"duration_s":{duration},"messages_max":{max}"#),
    );
    push_str(
        out,
        &format!(r#","added":{added},"duplicates":{duplicates},"messages":"#),
    );
    let producers = idempotency.producers();
    let messages =
        producers.flat_map(|(producer, queue)| queue.map(move |message| (producer, message)));
    write_joined(*b"[]", messages, out, |(producer, (iid, entry)), out| {
        push_str(out, r#"{"producer":"#);
        write_bytes(producer, out);
        push_str(out, r#","iid":"#);
        write_bytes(iid, out);
        push_str(out, &format!(r#","id":{}}}"#, format_stream_id(entry)));
    });
    out.push(b'}');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_written_as_escaped_json_and_corrupt_values_fail() {
        let line = |key: &[u8], content: &[u8]| {
            let entry = Entry {
                db: 3,
                key,
                expires_at_ms: 7,
                content,
                is_continuation: false,
                has_more: false,
            };
            let (mut writer, mut out) = (JsonWriter::default(), Vec::new());
            writer.write(&Item::Entry(entry), RdbDialect::Redis, &mut out)?;
            writer
                .write(&Item::End, RdbDialect::Redis, &mut out)
                .map(|()| out)
        };
        assert_eq!(
            line(b"a\"\n", b"\x04\x02\x01f\x01\xff\x02\xc3\xa4\xc0\x05").unwrap(),
            "{\"db\":3,\"key\":\"a\\\"\\n\",\"type\":\"hash\",\"expires_at_ms\":7,\
             \"value\":{\"f\":{\"hex\":\"ff\"},\"\u{e4}\":\"5\"},\"format\":2,\"end\":{\"functions\":[]}}\n"
                .as_bytes()
        );
        assert!(line(b"a", b"\x04\x05").is_err());
    }
}

//! A key's value and expiry, as read from a running server with `DUMP`, `PEXPIRETIME` or `PTTL`, and `XINFO`.

use crate::data::rdb::{RdbDialect, RdbFormat, read_value, strip_footer, write_value};
use crate::data::value::{EncodingLimits, StreamId, Value};
use crate::net::resp_client::Reply;

use super::json_read::parse_stream_id;

/// RDB type of a stream without `entries-added`, `max-deleted-entry-id` and `entries-read`.
const RDB_TYPE_STREAM_LISTPACKS: u8 = 15;

/// The result of fetching a key.
pub enum FetchResult {
    Absent,
    Key(Dump),
    /// The key cannot be read, for this reason.
    Unreadable(String),
}

pub struct Dump {
    /// The value's RDB type and content.
    pub content: Vec<u8>,
    /// Whether `content` is in the Redis or the Valkey RDB format.
    pub dialect: RdbDialect,
    /// The expiry as a Unix time in milliseconds, or 0 if the key does not expire.
    pub expires_at_ms: u64,
    /// Whether the expiry was computed from a time to live and this machine's clock.
    pub is_expiry_estimated: bool,
}

impl Dump {
    /// Parses the replies to `DUMP` and `PEXPIRETIME`. If `ttl_base_ms` is given, `expiry` is instead a `PTTL` reply
    /// that counts from that time.
    pub fn from_replies(payload: Reply, expiry: &Reply, ttl_base_ms: Option<u64>) -> FetchResult {
        let mut content = match payload {
            Reply::Nil => return FetchResult::Absent,
            Reply::Bytes(payload) => payload,
            other => return FetchResult::Unreadable(format!("DUMP failed: {}", other.text())),
        };
        let expires_at_ms = match expiry.as_int() {
            None => {
                return FetchResult::Unreadable(format!(
                    "its expiry is unknown: {}",
                    expiry.text()
                ));
            }
            Some(-1) => 0,
            Some(..0) => return FetchResult::Absent,
            Some(time_ms) => (time_ms as u64 + ttl_base_ms.unwrap_or(0)).max(1),
        };
        let Some((length, dialect)) =
            strip_footer(&content).map(|(value, dialect)| (value.len(), dialect))
        else {
            return FetchResult::Unreadable(
                "its DUMP payload has an unknown version or a bad checksum".into(),
            );
        };
        content.truncate(length);
        FetchResult::Key(Dump {
            content,
            dialect,
            expires_at_ms,
            is_expiry_estimated: ttl_base_ms.is_some(),
        })
    }

    /// Decodes the value. Returns `None` for a type that quorate does not have.
    pub fn value(&self) -> Option<Value> {
        read_value(&self.content, self.dialect, &EncodingLimits::default())
    }

    /// Whether this is a stream dumped without its counters, such as `entries-added`. Redis before 7.0 has none.
    /// quorate has them, but its `DUMP` uses the old format, which every Redis reads.
    pub fn lacks_stream_counters(&self) -> bool {
        self.content.first() == Some(&RDB_TYPE_STREAM_LISTPACKS)
    }

    /// Fills in a stream's counters from the replies to `XINFO STREAM` and `XINFO GROUPS`.
    ///
    /// # Errors
    /// If the user lacks the ACL permission for `XINFO`.
    pub fn add_stream_counters(&mut self, info: Reply, groups: Reply) -> Result<(), String> {
        if let Reply::Error(reason) = &info
            && reason.starts_with("NOPERM")
        {
            return Err(format!("XINFO failed: {reason}"));
        }
        let id = |reply: &Reply, name| -> Option<StreamId> {
            parse_stream_id(&reply.field(name)?.text())
        };
        let count = |reply: &Reply, name| u64::try_from(reply.field(name)?.as_int()?).ok();
        let (Some(Value::Stream(mut stream)), Some(mut added)) =
            (self.value(), count(&info, "entries-added"))
        else {
            return Ok(());
        };
        let last_id = stream.last_id();
        // The stream changed after the dump, so its counters would not match.
        if id(&info, "last-generated-id") != Some(last_id) {
            return Ok(());
        }
        added = added.max(stream.len() as u64);
        stream.set_id_metadata(last_id, id(&info, "max-deleted-entry-id"), Some(added));
        for listed in groups.items() {
            let name = listed.field("name").map_or(&[][..], Reply::bytes);
            stream.update_group(name, |group| {
                if id(listed, "last-delivered-id") == Some(group.last_id) {
                    group.entries_read = count(listed, "entries-read");
                }
            });
        }
        self.content.clear();
        write_value(
            Value::Stream(stream).view(),
            RdbFormat::Redis72,
            &mut self.content,
        );
        self.dialect = RdbDialect::Redis;
        Ok(())
    }
}

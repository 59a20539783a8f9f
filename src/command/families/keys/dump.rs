//! `DUMP` and `RESTORE`. Payloads use the RDB format (`rdb/`), so they are interchangeable with Redis'.

use crate::base::legacy;
use crate::base::limits::EXPIRY_MS_MAX;
use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::expiry::invalid_time_error;
use crate::command::mutation;
use crate::command::spec::Outcome;
use crate::data::rdb::{
    ModuleId, RdbFormat, append_footer, custom_load_error, custom_type_of, min_version_for_payload,
    read_value_with_rules, strip_footer, write_value,
};
use crate::data::value::{ByteReader, Value, ValueRef};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::super::bloom::SizeLimit;
use super::super::stream;

const BAD_FOOTER_ERROR: Error =
    Error::from_static("ERR DUMP payload version or checksum are wrong");
const BAD_FORMAT_ERROR: Error = Error::from_static("ERR Bad data format");

pub(super) fn dump<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let entry = context.entry(args.get(1));
    Ok(entry.map_or(Reply::Null, |entry| {
        Reply::bulk_owned(dump_payload(entry.value()))
    }))
}

/// Serializes a value as a `DUMP` payload.
pub fn dump_payload(value: ValueRef<'_>) -> Vec<u8> {
    dump_payload_as(value, RdbFormat::Redis5)
}

/// Serializes a value as a payload in the given format.
pub fn dump_payload_as(value: ValueRef<'_>, format: RdbFormat) -> Vec<u8> {
    let mut dump = Vec::new();
    write_value(value, format, &mut dump);
    let version = min_version_for_payload(&dump);
    append_footer(&mut dump, version);
    dump
}

fn decode_payload(dump: &[u8], context: &Context<'_>) -> Result<Value, Error> {
    let (content, rdb_format) = strip_footer(dump).ok_or(BAD_FOOTER_ERROR)?;
    let is_module_type = ModuleId::of_content(content).is_some_and(|id| id != ModuleId::CUSTOM);
    if is_module_type && !context.supports(Feature::ModuleTypes) {
        return Err(BAD_FORMAT_ERROR);
    }
    if let Some((name, version)) = custom_type_of(content)
        && context.catalog.deployed_type_version(&name) < Some(version)
    {
        return Err(Error::new(format!(
            "ERR a value of the type '{}' of an application, in a version that not every member has registered",
            name.escape_debug()
        )));
    }
    let limits = context.catalog.encodings();
    let value = read_value_with_rules(content, rdb_format, limits, stream::rules(context));
    value.ok_or_else(|| match custom_load_error(content) {
        Some(reason) => Error::new(format!("ERR {reason}")),
        None => BAD_FORMAT_ERROR,
    })
}

fn decode_legacy_payload(dump: &[u8]) -> Result<Value, Error> {
    let serialized = legacy::dump::verify_payload(dump).ok_or(BAD_FOOTER_ERROR)?;
    if !legacy::dump::has_known_type(serialized) {
        return Err(BAD_FORMAT_ERROR);
    }
    let mut reader = ByteReader::new(serialized);
    let value = Value::deserialize(&mut reader).ok();
    let is_valid = |value: &Value| reader.rest().is_empty() && !value.is_empty_collection();
    value.filter(is_valid).ok_or(BAD_FORMAT_ERROR)
}

/// Encodes a client's `RESTORE` for the Raft log, like [`mutation::write`], but first converts a payload in the `DUMP`
/// format of the legacy release (see `base/legacy`) to RDB.
///
/// The conversion cannot happen in the handler: the later release at commit `1286908` appended such payloads to the log
/// unconverted, and its handler rejected them. A handler that accepted them would replay that release's entries
/// differently, and diverge from nodes that still run it during a rolling upgrade.
#[cold]
pub fn write_restore_mutation(out: &mut Vec<u8>, id: u16, slot: u16, db: u8, args: Args<'_>) {
    let Some(Ok(value)) = args.try_get(3).map(decode_legacy_payload) else {
        return mutation::write(out, id, slot, db, args);
    };
    let payload = dump_payload(value.view());
    let mut arguments: Vec<&[u8]> = args.iter_from(1).collect();
    arguments[2] = &payload;
    mutation::write_slices(out, id, slot, db, &arguments);
}

#[derive(Default)]
struct RestoreOptions {
    replace: bool,
    is_absolute_ttl: bool,
    idle_s: Option<u64>,
    frequency: Option<u8>,
}

impl RestoreOptions {
    fn parse(args: Args<'_>) -> Result<RestoreOptions, Error> {
        let mut options = RestoreOptions::default();
        let mut index = 4;
        while index < args.len() {
            let value = args.try_get(index + 1);
            if args.is(index, "replace") {
                options.replace = true;
            } else if args.is(index, "absttl") {
                options.is_absolute_ttl = true;
            } else if let Some(value) =
                value.filter(|_| args.is(index, "idletime") && options.frequency.is_none())
            {
                let idle_s = u64::try_from(parse_int(value).ok_or(Error::NOT_INTEGER)?);
                let error = Error::from_static("ERR Invalid IDLETIME value, must be >= 0");
                options.idle_s = Some(idle_s.map_err(|_| error)?);
                index += 1;
            } else if let Some(value) =
                value.filter(|_| args.is(index, "freq") && options.idle_s.is_none())
            {
                let frequency = u8::try_from(parse_int(value).ok_or(Error::NOT_INTEGER)?);
                let error = Error::from_static("ERR Invalid FREQ value, must be >= 0 and <= 255");
                options.frequency = Some(frequency.map_err(|_| error)?);
                index += 1;
            } else {
                return Err(Error::SYNTAX);
            }
            index += 1;
        }
        Ok(options)
    }
}

pub(super) fn restore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let key = args.get(1);
    let options = RestoreOptions::parse(args)?;
    if !options.replace && context.peek_entry(key).is_some() {
        return Err(Error::from_static(
            "BUSYKEY Target key name already exists.",
        ));
    }
    let ttl_ms = parse_int(args.get(2)).ok_or(Error::NOT_INTEGER)?;
    let ttl_ms = u64::try_from(ttl_ms)
        .map_err(|_| Error::from_static("ERR Invalid TTL value, must be >= 0"))?;
    let value = match context.is_legacy {
        true => decode_legacy_payload(args.get(3))?,
        false => decode_payload(args.get(3), context)?,
    };
    if let Value::Bloom(filter) = &value {
        SizeLimit::of(context).check(filter.bitmap_bytes())?;
    }
    let expires_at_ms = match ttl_ms {
        0 => 0,
        _ if options.is_absolute_ttl => ttl_ms,
        _ => context.now_ms.saturating_add(ttl_ms),
    };
    if context.supports(Feature::ClampedExpiry) {
        if expires_at_ms > EXPIRY_MS_MAX {
            return Err(invalid_time_error("restore"));
        }
        if has_out_of_range_field_expiry(&value) {
            return Err(BAD_FORMAT_ERROR);
        }
    }
    if options.replace {
        context.purge_pops(context.db, key);
    }
    if expires_at_ms != 0 && expires_at_ms <= context.now_ms {
        context.remove(key);
    } else {
        context.set(key, value, expires_at_ms);
        context.restore_access_clock(key, options.idle_s, options.frequency);
    }
    Ok(Reply::Ok)
}

/// Whether the value is a hash with a field that expires after [`EXPIRY_MS_MAX`].
fn has_out_of_range_field_expiry(value: &Value) -> bool {
    matches!(value, Value::Hash(hash) if hash.last_expiry_ms() > Some(EXPIRY_MS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::context::Rng;
    use crate::command::golden::Fixture;
    use crate::command::golden::grammar::with_args;

    fn run(fixture: &mut Fixture, words: &[&[u8]]) -> Vec<u8> {
        with_args(words, |args| fixture.run(args))
    }

    #[test]
    fn restore_accepts_a_dump_and_rejects_a_corrupt_one() {
        let mut fixture = Fixture::new();
        fixture.run_line("SET k \"some text\"");
        let reply = fixture.run_line("DUMP k");
        let start = memchr::memchr(b'\n', &reply).unwrap() + 1;
        let dump = &reply[start..reply.len() - 2];
        assert_eq!(
            run(&mut fixture, &[b"restore", b"copy", b"0", dump]),
            b"+OK\r\n"
        );
        assert_eq!(fixture.run_line("GET copy"), b"$9\r\nsome text\r\n");
        assert_eq!(
            run(&mut fixture, &[b"restore", b"copy", b"0", dump]),
            b"-BUSYKEY Target key name already exists.\r\n"
        );
        assert_eq!(
            run(
                &mut fixture,
                &[b"restore", b"copy", b"5000", dump, b"replace"]
            ),
            b"+OK\r\n"
        );
        assert_eq!(fixture.run_line("PTTL copy"), b":5000\r\n");
        assert_eq!(
            run(
                &mut fixture,
                &[b"restore", b"copy", b"1", dump, b"replace", b"absttl"]
            ),
            b"+OK\r\n"
        );
        assert_eq!(fixture.run_line("EXISTS copy"), b":0\r\n");
        for index in 0..dump.len() {
            let mut damaged = dump.to_vec();
            damaged[index] ^= 1;
            let reply = run(&mut fixture, &[b"restore", b"bad", b"0", &damaged]);
            assert_eq!(
                reply,
                b"-ERR DUMP payload version or checksum are wrong\r\n"
            );
            let reply = run(&mut fixture, &[b"restore", b"bad", b"0", &dump[..index]]);
            assert_eq!(
                reply,
                b"-ERR DUMP payload version or checksum are wrong\r\n"
            );
        }
    }

    /// Commands that create small values of every type and encoding.
    const SETUP_COMMANDS: [&str; 10] = [
        "SET k 12345",
        "SETRANGE k 30 tail",
        "RPUSH k a 1 b \"\" a",
        "SADD k 1 2 3",
        "SADD k a b longer-than-what-fits-in-place",
        "HSET k f 1 g \"\" h text",
        "ZADD k 1 a 2.5 b -inf c",
        "ZADD k 0 a 0 b",
        "XADD k 5-1 field value other 1",
        "BF.INSERT k CAPACITY 2 ITEMS a b c",
    ];

    #[test]
    fn dump_and_restore_round_trip_every_type() {
        for setup in SETUP_COMMANDS {
            let mut fixture = Fixture::new();
            fixture.run_line(setup);
            let dump = dump_test_key(&mut fixture);
            let kind = fixture.run_line("TYPE k");
            fixture.run_line("DEL k");
            assert_eq!(
                run(&mut fixture, &[b"restore", b"k", b"0", &dump]),
                b"+OK\r\n"
            );
            assert_eq!(fixture.run_line("TYPE k"), kind);
            assert_eq!(dump_test_key(&mut fixture), dump, "{setup}");
        }
    }

    #[test]
    fn restore_does_not_panic_on_mutated_payloads_with_a_valid_checksum() {
        let mut rng = Rng::new(7);
        for round in 0..4000 {
            let mut fixture = Fixture::new();
            fixture.run_line(SETUP_COMMANDS[round % SETUP_COMMANDS.len()]);
            let mut dump = dump_test_key(&mut fixture);
            dump.truncate(dump.len() - 10);
            for _ in 0..1 + rng.below(3) {
                let index = rng.below(dump.len());
                match rng.below(3) {
                    0 => dump[index] ^= 1 << rng.below(8),
                    1 => dump[index] = rng.next_u64() as u8,
                    _ => dump.truncate(index + 1),
                }
            }
            append_footer(&mut dump, 9);
            let reply = run(&mut fixture, &[b"restore", b"k", b"0", &dump, b"replace"]);
            if reply == b"+OK\r\n" {
                run_commands_on_test_key(&mut fixture);
            } else {
                assert_eq!(reply, b"-ERR Bad data format\r\n", "round {round}");
            }
        }
    }

    fn dump_test_key(fixture: &mut Fixture) -> Vec<u8> {
        let reply = fixture.run_line("DUMP k");
        let start = memchr::memchr(b'\n', &reply).unwrap() + 1;
        reply[start..reply.len() - 2].to_vec()
    }

    /// Runs commands for every data type on the key `k`, ignoring the type errors, then checks that `k` can still be
    /// dumped and restored.
    fn run_commands_on_test_key(fixture: &mut Fixture) {
        for line in [
            "GET k",
            "LRANGE k 0 -1",
            "SMEMBERS k",
            "HGETALL k",
            "ZRANGE k 0 -1 WITHSCORES",
            "ZRANK k a",
            "SORT k ALPHA",
            "LPUSH k x",
            "SADD k x",
            "SREM k a 1",
            "HSET k x y",
            "HDEL k f",
            "ZADD k 5 x 6 a",
            "ZINCRBY k 1 b",
            "ZREM k c",
            "RPOP k",
            "SPOP k 2",
            "ZPOPMIN k 2",
            "XADD k * field x other y",
            "XADD k MAXLEN 1 * field x",
            "XREVRANGE k + -",
            "XDEL k 5-1",
            "BF.MADD k a x y z",
            "BF.INFO k",
            "APPEND k x",
            "TYPE k",
            "OBJECT ENCODING k",
        ] {
            fixture.run_line(line);
        }
        if fixture.run_line("EXISTS k") == b":1\r\n" {
            let dump = dump_test_key(fixture);
            let reply = run(fixture, &[b"restore", b"k", b"0", &dump, b"replace"]);
            assert_eq!(reply, b"+OK\r\n");
        }
    }
}

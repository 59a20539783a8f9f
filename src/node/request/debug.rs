//! The `DEBUG` command, for tests and tools. Subcommands affect only this node unless stated otherwise.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::SocketAddr;

use crate::base::config::parse_memory;
use crate::base::glob::Pattern;
use crate::client::{Client, Flow, Request, reply_now};
use crate::command::{DEBUG_DIGEST_VALUE_ID, DEBUG_OBJECT_ID, DIGEST_ID, by_id};
use crate::net::resp::{Args, Error, Protocol, Reply, Span, parse_double};
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Continuation, CoreRequest};

use super::scope::single_group_error;

const HELP: &[&str] = &[
    "DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CHANGE-REPL-ID",
    "    Changes the replication id that INFO shows.",
    "DIGEST",
    "    Returns the digest of all data.",
    "DIGEST-VALUE <key> [<key> ...]",
    "    Returns the digest of each value.",
    "JMAP",
    "    Returns the allocator's statistics.",
    "OBJECT <key>",
    "    Shows the internal encoding of a value.",
    "PROTOCOL <type>",
    "    Returns a value of the type: string, integer, double, bignum, null, array, set, map,",
    "    attrib, push, verbatim, true, false.",
    "QUICKLIST-PACKED-THRESHOLD <size>",
    "    Accepted for compatibility; has no effect.",
    "RELOAD",
    "    Serializes and reloads every value in memory, as a checkpoint would.",
    "SET-ACTIVE-EXPIRE <0|1>",
    "    Enables or disables active expiry while this node is the leader.",
    "SLEEP <seconds>",
    "    Blocks one core of this node.",
    "STRINGMATCH-LEN <pattern> <string>",
    "    Returns whether the string matches the pattern, by the rules of KEYS.",
    "HELP",
    "    Lists the subcommands and their usage.",
];

/// The largest `QUICKLIST-PACKED-THRESHOLD` that Redis accepts.
const QUICKLIST_PACKED_THRESHOLD_MAX: u64 = 4 << 30;

const DEBUG_NOT_ALLOWED: Error = Error::from_static(
    "ERR DEBUG command not allowed. See enable-debug-command, which takes effect at the next start",
);

/// Whether a client is in-process, or connected through the Unix socket or a loopback address.
fn is_local(client: &Client) -> bool {
    let session = &client.session;
    let peer = session.address.parse::<SocketAddr>();
    let is_loopback = peer.is_ok_and(|peer| peer.ip().to_canonical().is_loopback());
    is_loopback || session.is_unix_socket || session.login.name().is_none()
}

/// `DEBUG ..`
pub(super) fn debug(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    if !engine.config.allows_debug(is_local(client)) {
        return reply_now(client, Err(DEBUG_NOT_ALLOWED));
    }
    let args = request.args;
    let word = args.try_get(1).unwrap_or_default().to_ascii_lowercase();
    let outcome = match (word.as_slice(), args.len()) {
        (b"help", 2) => Ok(Reply::Array(
            HELP.iter().copied().map(Reply::Simple).collect(),
        )),
        (b"sleep", 3) => {
            sleep(args.get(2));
            Ok(Reply::Ok)
        }
        (b"digest", 2) => {
            if let Some(error) =
                single_group_error(engine, client, "DEBUG DIGEST", "use quorate compare")
            {
                return reply_now(client, Err(error));
            }
            let spans = [Span { start: 0, end: 0 }];
            return run_internal(engine, client, request, DIGEST_ID, Args::new(b"", &spans));
        }
        (b"object", 3) => {
            return run_internal(engine, client, request, DEBUG_OBJECT_ID, args.skip(1));
        }
        (b"digest-value", 3..) => {
            return run_internal(engine, client, request, DEBUG_DIGEST_VALUE_ID, args.skip(1));
        }
        (b"set-active-expire", 3) => {
            let query = CoreRequest::SetActiveExpire(args.get(2) != b"0");
            return engine.change_all_cores(client, request.id, query);
        }
        (b"reload", 2) => {
            return engine.query_all_cores(
                client,
                request.id,
                CoreRequest::Reload,
                Continuation::Done,
            );
        }
        (b"change-repl-id", 2) => {
            let random_id = RandomState::new().build_hasher().finish();
            let query = CoreRequest::ChangeReplicationId(random_id);
            return engine.query_raft_core(client, request.id, query, Continuation::Done);
        }
        (b"jmap", 2) => Ok(Reply::Verbatim(super::diagnose::NO_ALLOCATOR_STATS.into())),
        (b"stringmatch-len", 4) => string_match_reply(args.get(2), args.get(3)),
        (b"quicklist-packed-threshold", 3) => check_quicklist_packed_threshold(args.get(2)),
        (b"protocol", 3) => protocol_sample(args.get(2), client.session.protocol),
        #[cfg(debug_assertions)]
        (b"spoil", 3) => {
            let query = CoreRequest::Spoil(client.session.db.into(), args.get(2).to_vec());
            return engine.query_all_cores(client, request.id, query, Continuation::Done);
        }
        _ => Err(Error::new(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try DEBUG HELP.",
            args.try_get(1).unwrap_or_default().escape_ascii()
        ))),
    };
    reply_now(client, outcome)
}

/// Runs the internal command `id` for the client.
fn run_internal(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
    id: u16,
    args: Args<'_>,
) -> Flow {
    let Some(spec) = by_id(id) else {
        return reply_now(client, Err(Error::SYNTAX));
    };
    let request = Request::new(request.id, spec, args);
    // An operator inspects a quarantined node to see how it differs, so the leader's data would mislead.
    match engine.status.degraded.is_quarantined {
        true => engine.read_own_data(client, request),
        false => engine.route(client, request, None),
    }
}

/// `DEBUG SLEEP`: blocks only this core, whereas Redis blocks the whole server.
fn sleep(seconds: &[u8]) {
    let seconds = parse_double(seconds).unwrap_or(0.0).clamp(0.0, 3600.0);
    std::thread::sleep(std::time::Duration::from_secs_f64(seconds));
}

fn string_match_reply(pattern: &[u8], text: &[u8]) -> Result<Reply<'static>, Error> {
    Ok(Reply::int_from_bool(
        Pattern::new(pattern, false)?.matches(text)?,
    ))
}

fn check_quicklist_packed_threshold(size: &[u8]) -> Result<Reply<'static>, Error> {
    let size = std::str::from_utf8(size).ok().and_then(parse_memory);
    match size {
        Some(0 | 2..=QUICKLIST_PACKED_THRESHOLD_MAX) => Ok(Reply::Ok),
        _ => Err(Error::from_static(
            "ERR argument must be a memory value bigger than 1 and smaller than 4gb",
        )),
    }
}

/// `DEBUG PROTOCOL type`
fn protocol_sample(kind: &[u8], protocol: Protocol) -> Result<Reply<'static>, Error> {
    let numbers = || vec![Reply::Int(0), Reply::Int(1), Reply::Int(2)];
    let raw = |text: &'static str| Reply::Raw(text.as_bytes().into());
    let is_resp3 = protocol == Protocol::Resp3;
    Ok(match kind.to_ascii_lowercase().as_slice() {
        b"string" => Reply::bulk(b"Hello World"),
        b"integer" => Reply::Int(12345),
        b"double" => Reply::Double(3141.0 / 1000.0),
        b"null" => Reply::Null,
        b"array" => Reply::Array(numbers()),
        b"set" => Reply::Set(numbers()),
        b"map" => {
            let pairs = (0..3).flat_map(|n| [Reply::Int(n), Reply::Bool(n == 1)]);
            Reply::Map(pairs.collect())
        }
        b"attrib" if is_resp3 => raw(
            "|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n\
             $39\r\nSome real reply following the attribute\r\n",
        ),
        b"attrib" => Reply::bulk(b"Some real reply following the attribute"),
        b"push" if is_resp3 => raw("$40\r\nSome real reply following the push reply\r\n\
             >2\r\n$16\r\nserver-cpu-usage\r\n:42\r\n"),
        b"push" => {
            return Err(Error::from_static(
                "ERR RESP2 is not supported by this command",
            ));
        }
        b"bignum" if is_resp3 => raw("(1234567999999999999999999999999999999\r\n"),
        b"bignum" => Reply::bulk(b"1234567999999999999999999999999999999"),
        b"verbatim" => Reply::Verbatim("This is a verbatim\nstring".into()),
        b"true" => Reply::Bool(true),
        b"false" => Reply::Bool(false),
        _ => {
            return Err(Error::from_static(
                "ERR Wrong protocol type name. Please use one of the following: \
                 string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    })
}

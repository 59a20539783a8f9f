//! `WITH ONCE key ms`: runs a command or a transaction at most once, and gives each retry the first reply.
//!
//! The request is logged as the internal command [`ONCE_ID`], which wraps a transaction (`transaction.rs`). A single
//! command is a transaction of one. Its reply is stored at `key` as a [`Receipt`], an ordinary expiring string, so
//! checkpoints, backups, splits and Redis replicas carry receipts without knowing them.
//!
//! | argument | meaning |
//! |---|---|
//! | 1 | the receipt's key |
//! | 2 | the receipt's lifetime in ms, in decimal |
//! | 3 | a byte of flags (1: the client uses RESP3; 2: a single command), then the request's fingerprint |
//! | 4.. | the transaction's arguments: the watched keys, then the queued commands |
//!
//! Invariants
//! - The commands and their receipt take effect at the same log position, or neither does.
//! - A retry goes through the log too, so its reply is never sent before the first attempt is as durable as it asks.
//! - The reply is replicated state. So the client's protocol is in the log, and no command may run whose reply depends
//!   on the node ([`node_dependent_reply_error`]).
//! - The fingerprint covers the user, and each command's id, database and arguments. It leaves out what may differ in a
//!   retry: the protocol, the watched keys, the lifetime, and the flags and trailers of the mutations. Receipts outlive
//!   an upgrade, so the way it is computed must not change.

use xxhash_rust::xxh3::Xxh3;

use crate::base::limits::RECEIPT_REPLY_BYTES_MAX;
use crate::catalog::version;
use crate::data::value::{Fingerprint, Receipt};
use crate::net::resp::{Args, Error, OwnedArgs, Protocol, Reply, encode, translate};

use super::context::Context;
use super::eval::names_unknown_script;
use super::mutation;
use super::resolve::built_in_command;
use super::script_calls::RunNested;
use super::spec::{Outcome, Route, Spec};
use super::transaction::{
    EXEC_SPEC, decode_queued_command, for_each_db_key_without_catalog, run_transaction,
};

/// Id of `__once`, the mutation that carries a transaction and its receipt's key.
pub const ONCE_ID: u16 = 340;

pub const ONCE_SPEC: Spec = Spec {
    id: ONCE_ID,
    name: "__once",
    arity: -6,
    version: version::THIRD,
    summary: "Runs a transaction unless its receipt exists. Internal.",
    ..EXEC_SPEC
};

pub(super) const SPECS: &[Spec] = &[ONCE_SPEC];

/// How many arguments `__once` has before those of its transaction.
pub(super) const RECEIPT_ARGUMENT_COUNT: usize = 3;

const RESP3_FLAG: u8 = 1;
const SINGLE_COMMAND_FLAG: u8 = 2;

/// Commands with keys whose reply depends on a node's memory layout or access history.
const NODE_DEPENDENT_COMMANDS: [&str; 4] =
    ["dump", "memory|usage", "object|freq", "object|idletime"];

const MISMATCH: Error = Error::from_static(
    "MISMATCH this idempotency key belongs to another request or user; nothing was done",
);

const REPLY_NOT_STORED: Error = Error::from_static(
    "APPLIED an earlier attempt ran this request, but its reply was too large to store",
);

/// The error for `ONCE` with a request that changes nothing.
pub const ONCE_NEEDS_WRITE: Error =
    Error::from_static("ERR ONCE needs a command that writes: a read is safe to repeat");

/// The option `ONCE key ms` of `WITH`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Once<'a> {
    pub key: &'a [u8],
    /// The position of `key` among the arguments of `WITH`.
    pub key_index: usize,
    pub ttl_ms: u64,
}

/// Who sent a request with `ONCE`, and in which form.
#[derive(Debug, Clone, Copy)]
pub struct OnceSender<'a> {
    /// The ACL user's name; empty for an application that embeds the server.
    pub user: &'a [u8],
    pub protocol: Protocol,
    /// The request is one command rather than an `EXEC`, so its reply is not wrapped in an array.
    pub is_single_command: bool,
}

impl Once<'_> {
    /// Checks that a command may run under this option, alone or in a transaction.
    ///
    /// # Errors
    /// See [`check_supports_once`]. Also if the receipt would overwrite one of the command's keys.
    pub fn check_command(&self, spec: &Spec, args: Args<'_>) -> Result<(), Error> {
        check_supports_once(spec)?;
        let mut uses_receipt_key = false;
        for_each_db_key_without_catalog(spec, 0, args, &mut |_, key| {
            uses_receipt_key |= key == self.key;
        });
        match uses_receipt_key {
            true => Err(Error::from_static(
                "ERR the key of ONCE must differ from the command's keys",
            )),
            false => Ok(()),
        }
    }

    /// Builds the arguments of `__once` from those of the internal `EXEC`. O(bytes).
    pub fn wrap(&self, sender: OnceSender<'_>, transaction: Args<'_>) -> OwnedArgs {
        let flags = u8::from(sender.protocol == Protocol::Resp3) * RESP3_FLAG
            + u8::from(sender.is_single_command) * SINGLE_COMMAND_FLAG;
        let header = [&[flags][..], &fingerprint(sender, transaction)].concat();
        let ttl_ms = self.ttl_ms.to_string();
        let receipt: [&[u8]; RECEIPT_ARGUMENT_COUNT] = [self.key, ttl_ms.as_bytes(), &header];
        OwnedArgs::with_empty_name(receipt.into_iter().chain(transaction.iter_from(1)))
    }
}

/// Checks that a command can be part of a request with `ONCE`.
///
/// # Errors
/// It does not go through the log, it acts on a whole Raft group rather than on the receipt's slot, or its reply
/// depends on the node.
pub fn check_supports_once(spec: &Spec) -> Result<(), Error> {
    match spec.route {
        Route::Read | Route::Write if spec.has_keys() || spec.is_custom() => {
            node_dependent_reply_error(spec).map_or(Ok(()), Err)
        }
        _ => Err(unsupported_error(spec, "it does not act on named keys")),
    }
}

/// Checks what [`check_supports_once`] does not, for a command outside a transaction.
///
/// # Errors
/// The command blocks, or does not write.
pub fn check_single_command_once(spec: &Spec, args: Args<'_>) -> Result<(), Error> {
    match (spec.blocks(args), spec.writes()) {
        (true, _) => Err(unsupported_error(spec, "use its non-blocking form")),
        (false, false) => Err(ONCE_NEEDS_WRITE),
        (false, true) => Ok(()),
    }
}

/// The error for a command whose reply may differ between replicas, and so must not reach a receipt.
pub(super) fn node_dependent_reply_error(spec: &Spec) -> Option<Error> {
    (matches!(spec.route, Route::ReadAll(_)) || NODE_DEPENDENT_COMMANDS.contains(&spec.name))
        .then(|| unsupported_error(spec, "its reply depends on the node"))
}

fn unsupported_error(spec: &Spec, reason: &str) -> Error {
    let name = spec.name.to_uppercase().replace('|', " ");
    Error::new(format!("ERR {name} is not allowed with ONCE: {reason}"))
}

fn fingerprint(sender: OnceSender<'_>, transaction: Args<'_>) -> Fingerprint {
    let (mut hasher, mut spans) = (Xxh3::new(), Vec::new());
    let mut add = |field: &[u8]| {
        hasher.update(&(field.len() as u32).to_le_bytes());
        hasher.update(field);
    };
    add(sender.user);
    add(&[sender.is_single_command.into()]);
    for queued in transaction.iter_from(2) {
        // The id in the mutation is the same on every node, unlike that in a custom command's spec.
        let Some(header) = mutation::parse_header(queued) else {
            continue;
        };
        add(&header.id.to_le_bytes());
        add(&[header.db]);
        add(&header.argument_count.to_le_bytes());
        if let Some(args) = mutation::parse_args(queued, header, &mut spans) {
            args.iter_from(1).for_each(&mut add);
        }
    }
    hasher.digest128().to_le_bytes()
}

/// Applies `__once`: replies from the receipt if there is one, and otherwise runs the transaction and stores its reply.
///
/// # Errors
/// The key holds something other than this request's receipt, the receipt lacks the reply, or memory is full.
pub(super) fn run(
    context: &mut Context<'_>,
    args: Args<'_>,
    nested: &mut impl RunNested,
) -> Outcome<'static> {
    let (key, ttl_ms) = (args.get(1), args.get(2));
    let (flags, fingerprint) = args.get(3).split_first().ok_or(Error::SYNTAX)?;
    let fingerprint = Fingerprint::try_from(fingerprint).map_err(|_| Error::SYNTAX)?;
    let protocol = match flags & RESP3_FLAG {
        0 => Protocol::Resp2,
        _ => Protocol::Resp3,
    };
    let stored = context.on_shard_of(key, |context| {
        stored_reply(context, key, fingerprint, protocol)
    })?;
    #[cfg(feature = "sim")]
    let stored = stored.filter(|_| !crate::rt::sim::has_bug(crate::rt::sim::Bug::IgnoreReceipts));
    if let Some(reply) = stored {
        return Ok(Reply::Raw(reply.into()));
    }
    // Checked here rather than at admission, so that a retry gets its reply while memory is full.
    if context.is_memory_full {
        return Err(Error::OUT_OF_MEMORY);
    }
    let transaction = args.skip(RECEIPT_ARGUMENT_COUNT);
    let lacks_script = is_call_of_unknown_script(context, transaction);
    (context.resp3, context.is_reply_stored) = (protocol == Protocol::Resp3, true);
    let reply = run_transaction(context, transaction, |context, spec, db, args| {
        nested.run(context, spec, db, args)
    });
    // Nothing ran after a failed `WATCH` or with `NOSCRIPT`, and the client is expected to try again with the same key.
    let has_run = reply != Reply::NullArray && !lacks_script;
    let mut encoded = Vec::new();
    match &reply {
        Reply::Array(replies) if flags & SINGLE_COMMAND_FLAG != 0 => {
            assert_eq!(replies.len(), 1, "a single command has one reply");
            encode(&replies[0], protocol, &mut encoded);
        }
        _ => encode(&reply, protocol, &mut encoded),
    }
    drop(reply);
    if has_run {
        let reply = (encoded.len() <= RECEIPT_REPLY_BYTES_MAX).then_some((protocol, &encoded[..]));
        let receipt = Receipt { fingerprint, reply }.to_bytes();
        let set = OwnedArgs::new([b"SET", key, &receipt, b"PX", ttl_ms]);
        let db = context.db as u8;
        let result = nested.run_untimed(context, built_in_command("set"), db, set.args());
        assert_eq!(result, Reply::Ok, "a request ran without leaving a receipt");
    }
    Ok(Reply::Raw(encoded.into()))
}

/// The reply in the receipt at `key`, encoded for `protocol`; `None` if the key is missing.
fn stored_reply(
    context: &Context<'_>,
    key: &[u8],
    fingerprint: Fingerprint,
    protocol: Protocol,
) -> Result<Option<Vec<u8>>, Error> {
    let Some(entry) = context.peek_entry(key) else {
        return Ok(None);
    };
    let bytes = entry.string().map(|string| string.as_bytes());
    let receipt = bytes.as_deref().and_then(Receipt::from_bytes);
    let receipt = receipt.ok_or(Error::from_static(
        "WRONGTYPE the key of ONCE holds a value that is not a receipt",
    ))?;
    if receipt.fingerprint != fingerprint {
        return Err(MISMATCH);
    }
    let (_, reply) = receipt.reply.ok_or(REPLY_NOT_STORED)?;
    Ok(Some(translate(reply, protocol)))
}

/// Whether a transaction consists of one `EVALSHA`, whose script is not cached. The reply cannot tell, because a script
/// may write and then return a `NOSCRIPT` error itself.
fn is_call_of_unknown_script(context: &Context<'_>, transaction: Args<'_>) -> bool {
    let mut spans = Vec::new();
    transaction.len() == 3
        && decode_queued_command(transaction.get(2), &mut spans)
            .is_some_and(|(spec, _, args)| names_unknown_script(context.catalog, spec, args))
}

#[cfg(test)]
#[path = "once_tests.rs"]
mod tests;

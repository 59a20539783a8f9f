//! A client's request, and its encoding for the log or for another core.

use crate::catalog::{Catalog, Feature};
use crate::command::mutation::Trailer;
use crate::command::{Group, Renames, Spec, by_id, custom, may_run_scripts, mutation};
use crate::net::resp::{Args, Error, Failure, Reply};
use crate::shard::{Caller, CallerPath, ReadStart};

use super::Client;

pub use crate::shard::INTERNAL_CLIENT;

/// Set in the client id of an in-process call, to distinguish it from connection ids, which are below 2^56.
pub const CALL_ID_BIT: u64 = 1 << 63;

/// A request, with its command's entry in the command table. `id` is its client's id in [`Clients`](super::Clients).
#[derive(Clone, Copy)]
pub struct Request<'r> {
    pub id: u64,
    pub spec: &'static Spec,
    pub args: Args<'r>,
    /// The slot of its only key, if that has already been hashed.
    pub slot: Option<u16>,
}

impl<'r> Request<'r> {
    #[inline]
    pub fn new(id: u64, spec: &'static Spec, args: Args<'r>) -> Request<'r> {
        Request {
            id,
            spec,
            args,
            slot: None,
        }
    }
}

/// What the connection does after a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// Continue with the next request.
    Continue,
    /// The request was not consumed, and is retried after replies arrive.
    Retry,
    /// Flush the output, then close.
    Close,
}

/// Commands that are sent directly to another core, bypassing the log.
#[derive(Default)]
pub struct DirectCommands {
    /// Where to send each command's reply.
    pub callers: Vec<Caller>,
    /// One command for each caller, in the log's encoding (see [`mutation`]).
    pub commands: Vec<u8>,
    /// For reads of a shard: when the first was sent.
    pub start: ReadStart,
}

impl Client {
    /// The address to which the reply of a read that bypasses the log is sent: position `seq` in the reply queue of
    /// client `id` on `core`.
    #[inline]
    pub fn caller(&self, core: usize, id: u64, seq: u32) -> Caller {
        Caller {
            client: id,
            seq,
            core: Caller::pack_core_and_tracking(core, self.session.tracking.tracks_reads()),
            is_read: true,
            path: CallerPath::Direct,
            protocol: self.session.protocol,
        }
    }
}

/// Whether the reply `seq` precedes the reply `other`. Sequence numbers wrap around.
#[inline]
pub fn is_seq_before(seq: u32, other: u32) -> bool {
    (seq.wrapping_sub(other) as i32) < 0
}

/// Queues a reply that is already available, and continues with the next request.
pub fn reply_now(client: &mut Client, reply: Result<Reply<'static>, Error>) -> Flow {
    client.reply(&reply.unwrap_or_else(Reply::Error));
    Flow::Continue
}

/// Queues an error reply, and continues with the next request.
pub fn fail_now(client: &mut Client, error: impl Into<Failure>) -> Flow {
    client.reply_error(error);
    Flow::Continue
}

/// Appends a client's command in the log's encoding (see [`mutation`]). A script command also carries the name of the
/// client's ACL user, unless that user is unrestricted, and this node's `rename-command` lines.
#[inline]
pub fn encode_client_command(
    client: &Client,
    catalog: &Catalog,
    out: &mut Vec<u8>,
    (command, slot, db): (u16, u16, u8),
    args: Args<'_>,
) {
    let start = out.len();
    custom::encode_command(out, command, slot, db, args);
    if !client.session.login.is_unrestricted() {
        add_user_trailer(client, command, start, out);
    }
    if client.session.is_no_touch && catalog.supports(Feature::NoTouch) {
        mutation::set_no_touch(&mut out[start..]);
    }
    if client.session.is_map_write && catalog.supports(Feature::EvictableMaps) {
        mutation::set_map_write(&mut out[start..]);
    }
    if client.script.is_encoding {
        mutation::set_provisional(&mut out[start..]);
    }
    mutation::record_name_case(out, start, args.get(0), catalog.version());
    if let Some(counts) = client
        .subscriber_counts
        .as_ref()
        .and_then(|pending| pending.counts.as_ref())
    {
        mutation::add_trailer(out, start, Trailer::SubscriberCounts, counts);
    }
    if may_run_scripts(command) && catalog.supports(Feature::LoggedRenames) {
        mutation::add_trailer(out, start, Trailer::Renames, Renames::local().as_bytes());
    }
}

#[cold]
fn add_user_trailer(client: &Client, command: u16, start: usize, out: &mut Vec<u8>) {
    let is_script = by_id(command).is_some_and(|spec| spec.group == Group::Scripting);
    if let Some(user) = client.session.login.user().filter(|_| is_script) {
        mutation::add_trailer(out, start, Trailer::User, user.name());
    }
}

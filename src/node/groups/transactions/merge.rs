//! Merges pipelined commands into one transaction, and divides its reply.

use crate::base::config::Durability;
use crate::base::limits::{MERGED_ARGUMENTS_MAX, MERGED_BYTES_MAX, MERGED_READ_ARGUMENTS_MAX};
use crate::command::mutation::{self, MutationHeader, Trailer};
use crate::command::{EXEC_ID, by_id, may_run_scripts};
use crate::net::resp::{Protocol, reply_len};
use crate::node::groups::ForwardedCommandReply;
use crate::shard::ForwardedCommand;

use super::coordinator::elements;

/// What the commands of one transaction have in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Terms {
    is_no_touch: bool,
    is_resp3: bool,
    durability: Durability,
}

impl Terms {
    pub fn of(request: &ForwardedCommand) -> Terms {
        Terms {
            is_no_touch: header_of(request).is_no_touch(),
            is_resp3: request.caller.protocol == Protocol::Resp3,
            durability: request.durability,
        }
    }
}

/// The room that is left in a transaction.
pub(super) struct Room {
    arguments: usize,
    bytes: usize,
}

impl Room {
    /// For a transaction that begins with `first`.
    pub fn new(first: &ForwardedCommand) -> Room {
        Room {
            arguments: match first.caller.is_read {
                true => MERGED_READ_ARGUMENTS_MAX,
                false => MERGED_ARGUMENTS_MAX,
            },
            bytes: MERGED_BYTES_MAX,
        }
    }

    /// Takes the room for `request`. Returns false if it does not fit.
    pub fn take(&mut self, request: &ForwardedCommand) -> bool {
        let arguments = header_of(request).argument_count as usize;
        let fits = arguments <= self.arguments && request.command.len() <= self.bytes;
        if fits {
            self.arguments -= arguments;
            self.bytes -= request.command.len();
        }
        fits
    }
}

fn header_of(request: &ForwardedCommand) -> MutationHeader {
    mutation::parse_header(&request.command).expect("an encoded command")
}

/// Whether a request means the same inside a transaction.
pub(super) fn can_merge(request: &ForwardedCommand) -> bool {
    let header = header_of(request);
    by_id(header.id).is_some_and(|spec| spec.id != EXEC_ID && spec.name != "msetnx")
        && mutation::trailer(&request.command, header, Trailer::SubscriberCounts).is_none()
}

/// The transaction of `requests`, which have the same [`Terms`]. `watched` are its encoded watched keys.
pub(super) fn merge<'r>(
    watched: &[u8],
    requests: impl Iterator<Item = &'r ForwardedCommand> + Clone,
) -> ForwardedCommand {
    let first = requests.clone().next().expect("a request");
    let (commands, mut command) = (requests.clone().map(|one| &one.command[..]), Vec::new());
    let arguments = Vec::from_iter([watched].into_iter().chain(commands));
    mutation::write_slices(
        &mut command,
        EXEC_ID,
        mutation::NO_SINGLE_SLOT,
        0,
        &arguments,
    );
    if header_of(first).is_no_touch() {
        mutation::set_no_touch(&mut command);
    }
    let mut scripts = requests.filter(|one| may_run_scripts(header_of(one).id));
    if let Some(renames) =
        scripts.find_map(|one| mutation::trailer(&one.command, header_of(one), Trailer::Renames))
    {
        mutation::add_trailer(&mut command, 0, Trailer::Renames, renames);
    }
    ForwardedCommand { command, ..*first }
}

/// Divides the reply to merged requests. Returns `None` for an error after which they may be sent again.
pub(super) fn unmerge<'r>(
    requests: impl Iterator<Item = &'r ForwardedCommand>,
    merged: &ForwardedCommandReply,
) -> Option<Vec<ForwardedCommandReply>> {
    let mut replies = elements(merged.bytes());
    if replies.is_none() && (merged.caller.is_read || !merged.is_uncertain()) {
        return None;
    }
    let divide = |request: &ForwardedCommand| {
        let own = replies.as_mut().map(|rest| {
            reply_len(rest)
                .and_then(|length| rest.split_off(..length))
                .expect("a reply for each command")
        });
        ForwardedCommandReply {
            caller: request.caller,
            result: merged
                .result
                .clone()
                .map(|all| all.slice_ref(own.unwrap_or(&all))),
            fan_out_write_positions: merged.fan_out_write_positions.clone(),
            returned_command: None,
            ..*merged
        }
    };
    Some(requests.map(divide).collect())
}

//! A batch of messages for another core or node, and the subscriber counts in return.

use std::time::Instant;

use crate::command::{PUBLISH, Spec, by_id, mutation};
use crate::resp::{Args, Span};

use super::gap::Gap;

/// Messages of one core, in order.
#[derive(Debug, Default)]
pub struct Published {
    /// Under which number the publisher's core waits for each message's count; 0: nobody does.
    pub numbers: Vec<u64>,
    /// The `PUBLISH` and `SPUBLISH` commands, as `command::mutation` lays them out.
    pub commands: Vec<u8>,
    /// They are in the log, from which all other nodes deliver them.
    pub is_for_witnesses: bool,
    /// Later messages for other nodes that there was no room for.
    pub dropped: Option<Box<Gap>>,
}

impl Published {
    pub fn add(&mut self, number: u64, spec: &Spec, args: Args<'_>) {
        self.numbers.push(number);
        mutation::write(&mut self.commands, spec.id, 0, 0, args);
    }

    /// Adds a message of the node's own, which nobody counts.
    pub fn add_internal(&mut self, channel: &[u8], message: &[u8]) {
        self.numbers.push(0);
        mutation::write_slices(&mut self.commands, PUBLISH, 0, 0, &[channel, message]);
    }

    #[cold]
    pub fn add_dropped(&mut self, is_shard: bool, channel: &[u8]) {
        let now = Instant::now();
        let gap = self.dropped.get_or_insert_with(|| Gap::new(now).into());
        gap.add(is_shard, channel, now);
    }

    pub fn is_empty(&self) -> bool {
        self.numbers.is_empty() && self.dropped.is_none()
    }
}

/// Calls `each` with every command in `bytes`. Answers whether they were whole.
pub(super) fn each_command(
    mut bytes: &[u8],
    mut each: impl FnMut(&'static Spec, Args<'_>),
) -> bool {
    let mut spans: Vec<Span> = Vec::new();
    while !bytes.is_empty() {
        let Some(head) = mutation::head(bytes) else {
            return false;
        };
        let (Some(spec), Some(args)) = (by_id(head.id), mutation::args(bytes, head, &mut spans))
        else {
            return false;
        };
        if !spec.publishes() || args.len() != 3 {
            return false;
        }
        each(spec, args);
        bytes = &bytes[head.length..];
    }
    true
}

/// How many heard messages that a core was sent, or the other nodes were.
#[derive(Debug, Default)]
pub struct PublishAck {
    /// The messages' numbers, with how many connections each was for.
    pub counts: Vec<(u64, u64)>,
    /// Bytes of the messages, counted or not: these are not under way any more.
    pub bytes: usize,
    /// The same of messages for other nodes.
    pub peer_bytes: usize,
}

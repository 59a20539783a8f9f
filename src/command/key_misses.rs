//! Key misses: class `m` of `notify-keyspace-events`.
//!
//! The database sees look-ups but only counts the misses. So, if the class is enabled, the keys that a
//! command may read are checked before it runs.

use crate::data::keyspace::Event;
use crate::data::value::Text;
use crate::net::resp::Args;

use super::access::Access;
use super::context::Context;
use super::spec::{Group, Spec};

/// Keys that were absent before a command which may read them.
pub struct KeyMisses {
    keys: Vec<Text>,
    /// The database's miss count before the command.
    misses: u64,
}

impl KeyMisses {
    /// Calls [`KeyMisses::before`] if miss events are enabled.
    #[inline]
    pub(super) fn if_enabled(
        spec: &Spec,
        context: &Context<'_>,
        args: Args<'_>,
    ) -> Option<KeyMisses> {
        // A script looks up no keys itself; the commands that it calls do.
        let is_enabled = context.sink.wants(Event::Missed) && spec.group != Group::Scripting;
        is_enabled.then(|| KeyMisses::before(spec, context, args))
    }

    /// Collects the absent keys of a command that is about to run.
    pub fn before(spec: &Spec, context: &Context<'_>, args: Args<'_>) -> KeyMisses {
        let (first, rest) = Access::of(spec);
        let mut keys = Vec::new();
        let mut is_first = true;
        spec.each_key(args, |at| {
            let access = if is_first { first } else { rest };
            is_first = false;
            let may_read = access.reads() || access.varies() || spec.consumes_stream();
            if may_read && context.peek_entry(args.get(at)).is_none() {
                keys.push(Text::key(args.get(at)));
            }
        });
        // As in Redis, a miss of `OBJECT` is counted but not notified.
        if spec.name.starts_with("object|") {
            keys.clear();
        }
        KeyMisses {
            keys,
            misses: context.database().lookups().1,
        }
    }

    /// The absent keys that the command actually looked up.
    pub fn missed(mut self, context: &Context<'_>) -> Vec<Text> {
        let more = context.database().lookups().1.saturating_sub(self.misses);
        self.keys.truncate(more as usize);
        self.keys
    }
}

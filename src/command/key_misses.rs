//! Finds the keys for `keymiss` keyspace notifications (event class `m` of `notify-keyspace-events`).
//!
//! The database counts misses, but does not record their keys. So if these notifications are enabled, the keys that a
//! command may read are checked for existence before it runs.

use crate::data::keyspace::Event;
use crate::data::value::Text;
use crate::net::resp::Args;

use super::access::Access;
use super::context::Context;
use super::spec::{Group, Spec};

/// The keys that a command may read and that did not exist before it ran.
pub struct KeyMisses {
    absent_keys: Vec<Text>,
    /// The database's miss count before the command.
    misses_before: u64,
}

impl KeyMisses {
    /// Calls [`KeyMisses::collect`] if miss events are enabled.
    #[inline]
    pub(super) fn collect_if_enabled(
        spec: &Spec,
        context: &Context<'_>,
        args: Args<'_>,
    ) -> Option<KeyMisses> {
        // A script looks up no keys itself; the commands that it calls do.
        let is_enabled = context.sink.wants(Event::Missed) && spec.group != Group::Scripting;
        is_enabled.then(|| KeyMisses::collect(spec, context, args))
    }

    /// Collects the absent keys of a command that is about to run.
    pub fn collect(spec: &Spec, context: &Context<'_>, args: Args<'_>) -> KeyMisses {
        let (first, rest) = Access::for_command(spec);
        let mut absent_keys = Vec::new();
        let mut is_first = true;
        spec.for_each_key(args, |arg_index| {
            let access = if is_first { first } else { rest };
            is_first = false;
            let may_read = access.reads() || access.depends_on_options() || spec.consumes_stream();
            if may_read && context.peek_entry(args.get(arg_index)).is_none() {
                absent_keys.push(Text::from_bytes(args.get(arg_index)));
            }
        });
        // As in Redis, a key miss in an `OBJECT` subcommand is counted, but sends no notification.
        if spec.name.starts_with("object|") {
            absent_keys.clear();
        }
        KeyMisses {
            absent_keys,
            misses_before: context.miss_counter(),
        }
    }

    /// The absent keys that the command actually looked up: the first `n`, where `n` is the number of misses it caused.
    pub fn into_missed_keys(mut self, context: &Context<'_>) -> Vec<Text> {
        let new_misses = context.miss_counter().saturating_sub(self.misses_before);
        self.absent_keys.truncate(new_misses as usize);
        self.absent_keys
    }
}

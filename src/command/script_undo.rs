//! Makes a script that the server stops have no effect.
//!
//! A limit falls on the same instruction on every replica, so all undo the same scripts. While a script runs, the change
//! sink saves what it overwrites (`data/keyspace/undo_log.rs`), and holds its events. A script's own error is no reason
//! to undo it, as in Redis.

use crate::data::keyspace::Change;
use crate::net::resp::Args;

use super::context::Context;
use super::families::pubsub::Fanout;
use super::runner::Listener;
use super::spec::Spec;
use super::table::by_id;

/// The length of the longest option that decides an event's name.
const OPTION_BYTES_MAX: usize = "keepttl".len();

/// Holds the changes of a command that a script has called. Of its arguments, listeners need only the changed keys, the
/// options and the increments, so values are left out.
#[inline(never)]
pub(super) fn hold_changes(context: &mut Context<'_>, spec: &Spec, args: Args<'_>) {
    let (_, shard) = context.change_origin();
    let needs_all =
        spec.name == "msetex" || spec.name.starts_with("incr") || spec.name.starts_with("decr");
    context.sink.hold_changes(|held, changes| {
        let is_needed = |index: usize, word: &[u8]| match spec.name {
            "set" => index != 2,
            _ => {
                let is_key = |change: &Change| change.key == *word;
                needs_all
                    || word.len() <= OPTION_BYTES_MAX && word.iter().all(u8::is_ascii_alphabetic)
                    || index <= 2 && changes.iter().any(is_key)
            }
        };
        let words = args.iter_from(0).enumerate();
        let words = words.map(|(index, word)| if is_needed(index, word) { word } else { &[] });
        held.push((spec.id, shard), words, changes);
    });
}

pub(super) fn hold_message(context: &mut Context<'_>, spec: &Spec, args: Args<'_>) {
    context.sink.held.push((spec.id, 0), args.iter_from(0), &[]);
}

/// Makes the script's effects final, and passes its events to `listener`. `fanout` is that of its messages.
pub(super) fn commit(
    context: &mut Context<'_>,
    listener: &mut dyn Listener,
    fanout: Option<Fanout>,
) {
    let (version, purged_keys) = (context.version, context.sink.undo.take_purged_keys());
    context.sink.close_undo_log(|event| {
        let spec = by_id(event.command).expect("the script has called the command");
        if !spec.is_publish_command() {
            listener.on_changes((version, event.shard), spec, event.args, event.changes);
        } else if let Some(fanout) = fanout {
            listener.publish(spec, event.args, fanout);
        }
    });
    for (db, key) in purged_keys {
        context.purge_pops(db.into(), &key);
    }
}

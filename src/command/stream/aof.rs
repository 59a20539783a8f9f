//! Stream commands in an AOF of Redis that no client may send, as commands that a client may.

use crate::resp::Args;
use crate::value::{EncodingLimits, References, Trim, TrimTo};

use super::add::{NewId, Options, Syntax};
use super::ids;

/// The words of a command.
type Words = Vec<Vec<u8>>;

/// What to send in place of a command of an AOF; `None` where it can be sent as it is.
pub fn as_client_commands(args: Args<'_>) -> Option<Vec<Words>> {
    let is_add = args.is(0, "xadd");
    if !is_add && !args.is(0, "xtrim") {
        return None;
    }
    let parse = |syntax| Options::parse(args, is_add, syntax, &EncodingLimits::default());
    let (key, options) = (args.at(1)?, parse(Syntax::Replicated).ok()?);
    let words = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect::<Words>();
    let mut commands = Vec::new();
    match (options.message, options.id) {
        // A duplicate: it added nothing, though its original may have expired by now.
        (Some(_), Some(NewId::Now)) => return Some(commands),
        _ if parse(Syntax::Client).is_ok() => return None,
        (_, None) if is_add => return None,
        (_, None) => {}
        (message, Some(_)) => {
            let entry: Vec<&[u8]> = args.iter_from(options.fields_at - 1).collect();
            commands.push([words(&[b"XADD", key]), words(&entry)].concat());
            if let Some(message) = message {
                let iid = message.iid(args, options.fields_at);
                commands.push(words(&[
                    b"XIDMPRECORD",
                    key,
                    message.producer,
                    &iid,
                    entry[0],
                ]));
            }
        }
    }
    // Last: `XIDMPRECORD` needs its entry.
    commands.extend(options.trim.map(|trim| xtrim(key, trim)));
    Some(commands)
}

/// Redis has made every trim in an AOF exact.
fn xtrim(key: &[u8], trim: Trim) -> Words {
    let mut words = vec![b"XTRIM".to_vec(), key.to_vec()];
    words.extend(match trim.to {
        TrimTo::Length(length) => [b"MAXLEN".to_vec(), length.to_string().into_bytes()],
        TrimTo::Id(id) => [b"MINID".to_vec(), ids::text(id)],
    });
    match trim.references {
        References::Keep => {}
        References::Delete => words.push(b"DELREF".to_vec()),
        References::Acked => words.push(b"ACKED".to_vec()),
    }
    words
}

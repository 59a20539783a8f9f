//! Unwraps logged commands into those that clients sent, and formats them.

use std::fmt::Write;

use crate::base::escape;
use crate::command::cross_group::carries_part;
use crate::command::fan_out::FLUSH_ID;
use crate::command::secret::redacted_arg;
use crate::command::{
    EXEC_ID, ONCE_ID, SOURCE_BATCH_ID, Spec, decode_queued_command, transaction_args,
};
use crate::net::resp::Args;
use crate::tools::json::write_bytes;

/// What a line of text shows of a command. Keys are never cut.
const ARGUMENT_CHARS_MAX: usize = 120;
const ARGUMENTS_MAX: usize = 32;

pub struct LoggedCommand<'c> {
    pub spec: &'static Spec,
    pub db: u8,
    args: Args<'c>,
    /// What the command is part of.
    within: Option<&'static str>,
}

type Visit<'v> = dyn FnMut(&LoggedCommand<'_>) -> Result<(), String> + 'v;

/// Calls `visit` with the command `encoded`, or with each command that it carries.
pub fn for_each(
    encoded: &[u8],
    within: Option<&'static str>,
    visit: &mut Visit<'_>,
) -> Result<(), String> {
    let mut spans = Vec::new();
    let Some((spec, db, args)) = decode_queued_command(encoded, &mut spans) else {
        // A legacy transaction has placeholders for connection commands.
        return within
            .map(drop)
            .ok_or_else(|| "the log has a command that this release does not know".into());
    };
    let (first_carried, within) = match spec.id {
        EXEC_ID => (2, Some("transaction")),
        ONCE_ID => (2, Some("once")),
        FLUSH_ID => (2, within),
        SOURCE_BATCH_ID => (4, Some("replicaof")),
        id if carries_part(id) => (2, Some("transaction over groups")),
        _ => {
            return visit(&LoggedCommand {
                spec,
                db,
                args,
                within,
            });
        }
    };
    let carrier = transaction_args(spec, args).unwrap_or(args);
    carrier
        .iter_from(first_carried)
        .try_for_each(|carried| for_each(carried, within, visit))
}

impl LoggedCommand<'_> {
    pub fn is_internal(&self) -> bool {
        self.spec.name.starts_with("__")
    }

    /// Without the subcommand, which is the first argument.
    pub fn name(&self) -> &'static str {
        self.spec.name.split('|').next().unwrap_or_default()
    }

    pub fn keys(&self) -> Vec<&[u8]> {
        let mut keys = Vec::new();
        self.spec
            .for_each_key(self.args, |index| keys.push(self.args.get(index)));
        keys
    }

    /// Of an internal command only the keys: the rest is binary, and may hold password hashes.
    fn arguments(&self) -> Vec<&[u8]> {
        match self.is_internal() {
            true => self.keys(),
            false => (1..self.args.len())
                .map(|index| redacted_arg(self.name().as_bytes(), self.args, index))
                .collect(),
        }
    }

    pub fn write_text(&self, out: &mut Vec<u8>) {
        let mut line = format!("db {}  {}", self.db, self.name().to_uppercase());
        let (arguments, keys) = (self.arguments(), self.keys());
        for argument in arguments.iter().take(ARGUMENTS_MAX) {
            line += " ";
            line += &quote(
                argument,
                if keys.contains(argument) {
                    usize::MAX
                } else {
                    ARGUMENT_CHARS_MAX
                },
            );
        }
        if arguments.len() > ARGUMENTS_MAX {
            let _ = write!(line, " ... ({} arguments)", arguments.len());
        }
        if let Some(within) = self.within {
            let _ = write!(line, "  ({within})");
        }
        out.extend_from_slice(line.as_bytes());
    }

    /// Writes the remaining members of a JSON object, and its end.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        let within = self
            .within
            .map_or(String::new(), |within| format!(r#","within":"{within}""#));
        out.extend_from_slice(
            format!(r#""db":{},"command":"{}"{within}"#, self.db, self.name()).as_bytes(),
        );
        for (name, items) in [("keys", self.keys()), ("arguments", self.arguments())] {
            out.extend_from_slice(format!(r#","{name}":["#).as_bytes());
            for (index, item) in items.iter().enumerate() {
                out.extend((index > 0).then_some(b','));
                write_bytes(item, out);
            }
            out.push(b']');
        }
        out.push(b'}');
    }
}

/// Quotes an argument if `redis-cli` would need that. Only control characters and invalid UTF-8 are escaped.
fn quote(bytes: &[u8], chars_max: usize) -> String {
    let mut units = bytes.utf8_chunks().flat_map(|chunk| {
        chunk
            .valid()
            .chars()
            .map(Ok)
            .chain(chunk.invalid().iter().map(Err))
    });
    let mut text = String::new();
    for unit in units.by_ref().take(chars_max) {
        match unit {
            Ok(c) if !escape::is_control(c) && !matches!(c, '"' | '\\') => text.push(c),
            Ok(c) => text.extend(c.to_string().as_bytes().escape_ascii().map(char::from)),
            Err(byte) => text.extend(byte.escape_ascii().map(char::from)),
        }
    }
    match units.next() {
        Some(_) => format!("\"{text}\"... ({} bytes)", bytes.len()),
        None if text.is_empty()
            || text.contains(|c: char| c.is_whitespace() || "\\'".contains(c)) =>
        {
            format!("\"{text}\"")
        }
        None => text,
    }
}

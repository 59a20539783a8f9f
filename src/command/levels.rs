//! Parses durability and consistency levels for `WITH`, `CLIENT CONSISTENCY` and `CLIENT DURABILITY`.

use crate::base::config::{Consistency, Durability};
use crate::net::resp::{Args, Error};

use super::families::connection::session;
use super::families::scripting::CACHE_SCRIPT;
use super::group_split::RELEASE;
use super::handover::RECOVERED;
use super::resolve::resolve;
use super::spec::{Flags, Group, KeyScope, Keys, Spec};
use super::transaction::{CATALOG, REFUSED};
use super::user_change::{DELETE_USERS, REPLACE_USERS, SET_USER};

/// `WITH` belongs to no command family, because it resolves another command.
pub(super) const SPECS: &[Spec] = &[Spec {
    keys: Keys::Custom(keys_of_with),
    complexity: "That of the command.",
    ..session(
        432,
        "with",
        -4,
        Flags::NOSCRIPT.or(Flags::MOVABLE_KEYS).or(Flags::NO_MULTI),
        Group::Connection,
        "Runs one command at its own durability or consistency.",
    )
}];

/// The levels that a command requests. `None` keeps the connection's level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Levels {
    pub durability: Option<Durability>,
    pub consistency: Option<Consistency>,
}

/// The lowest level at which the command with this id is written, if `min-durability` is `minimum`.
#[inline]
pub fn durability_floor(id: u16, minimum: Durability) -> Durability {
    match id {
        // A power loss must not undo a change of users or settings. And it must not need every voter: while one is
        // down, nobody could lower the minimum or revoke a password.
        CATALOG | SET_USER | DELETE_USERS | REPLACE_USERS => Durability::High,
        // Internal commands, not client writes.
        RELEASE..=RECOVERED | CACHE_SCRIPT | REFUSED => Durability::Low,
        _ => minimum,
    }
}

/// Parses `WITH DURABILITY x | CONSISTENCY y .. command argument ..`. Each level may appear once, in any order. Returns
/// the levels and the index of the inner command.
///
/// # Errors
/// An unknown or repeated level, a missing command, or a nested `WITH`.
pub fn split_with(args: Args<'_>) -> Result<(Levels, usize), Error> {
    let mut levels = Levels::default();
    let mut at = 1;
    loop {
        if args.is(at, "durability") {
            if levels.durability.is_some() {
                return Err(Error::SYNTAX);
            }
            levels.durability = Some(read_durability(args.at(at + 1).ok_or(Error::SYNTAX)?)?);
            at += 2;
        } else if args.is(at, "consistency") {
            if levels.consistency.is_some() {
                return Err(Error::SYNTAX);
            }
            let (level, used) = read_consistency(args.skip(at + 1))?;
            levels.consistency = Some(level);
            at += 1 + used;
        } else {
            break;
        }
    }
    if levels == Levels::default() || at >= args.len() || args.is(at, "with") {
        return Err(Error::SYNTAX);
    }
    Ok((levels, at))
}

/// Parses a durability level.
///
/// # Errors
/// An unknown name.
pub fn read_durability(word: &[u8]) -> Result<Durability, Error> {
    std::str::from_utf8(word)
        .ok()
        .and_then(Durability::parse)
        .ok_or_else(|| {
            Error::new(format!(
                "ERR durability must be one of the following: {}",
                Durability::NAMES.join(", ")
            ))
        })
}

/// Parses the consistency level at the start of `args`. Also returns the number of arguments consumed.
///
/// # Errors
/// An unknown name, or `bounded` without milliseconds.
pub fn read_consistency(args: Args<'_>) -> Result<(Consistency, usize), Error> {
    let count = Consistency::word_count(args.at(0).unwrap_or_default());
    args.iter_from(0)
        .take(count)
        .map(|word| std::str::from_utf8(word).ok())
        .collect::<Option<Vec<&str>>>()
        .and_then(|words| Consistency::parse(&words))
        .map(|level| (level, count))
        .ok_or_else(|| {
            Error::new(format!(
                "ERR consistency must be one of the following: {}",
                Consistency::NAMES.join(", ")
            ))
        })
}

/// The keys of `WITH` are those of the command in it.
fn keys_of_with(args: Args<'_>, positions: &mut Vec<usize>) -> KeyScope {
    if let Ok((_, at)) = split_with(args) {
        let inner = args.skip(at);
        if let Ok(spec) = resolve(inner) {
            return spec.each_key(inner, |key| positions.push(at + key));
        }
    }
    KeyScope::Named
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::golden::grammar::request;

    fn split(line: &str) -> Result<(Levels, usize), String> {
        request(line, |args| {
            split_with(args).map_err(|error| error.0.into_owned())
        })
    }

    #[test]
    fn levels_come_before_the_command() {
        let low = Levels {
            durability: Some(Durability::Low),
            consistency: None,
        };
        assert_eq!(split("WITH durability LOW set k v"), Ok((low, 3)));
        let both = Levels {
            consistency: Some(Consistency::Bounded(5)),
            ..low
        };
        for line in [
            "with consistency bounded 5 durability low get k",
            "with durability low consistency bounded 5 get k",
        ] {
            assert_eq!(split(line), Ok((both, 6)), "{line}");
        }
        for bad in [
            "with get k",
            "with durability low",
            "with durability low durability low",
            "with durability low with durability low get k",
            "with consistency bounded",
        ] {
            assert!(split(bad).is_err(), "{bad}");
        }
        assert_eq!(
            split("with durability strong get k"),
            Err("ERR durability must be one of the following: low, medium, high, all".into())
        );
    }

    #[test]
    fn with_reports_the_keys_of_the_inner_command() {
        request("with durability low mset a 1 b 2", |args| {
            let mut keys = Vec::new();
            resolve(args).unwrap().each_key(args, |at| keys.push(at));
            assert_eq!(keys, [4, 6]);
        });
    }
}

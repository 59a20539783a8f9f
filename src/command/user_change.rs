//! The internal commands that change ACL users through the Raft log, and the parsing of ACL files. Users are stored in
//! the catalog (the replicated state other than keys), and every shard of every node applies the changes identically.
//!
//! The node that accepted the command has validated the rules against its own view of the users. The log holds only
//! password hashes, never plain text.

use std::collections::HashSet;

use crate::base::config::split_lines;
use crate::base::limits::{USER_RULES_BYTES_MAX, USERS_MAX};
use crate::catalog::CatalogChange;
use crate::data::acl::{
    DEFAULT_USER_NAME, RuleError, RuleOptions, User, join_selectors, strip_database_rules,
};
use crate::net::resp::{Args, Error, Reply};

use super::context::Context;
use super::spec::{Combine, Flags, Group, Handler, Keys, Outcome, Route, Spec};
use super::user_names::{REPLICATED_RULE_OPTIONS, users};

/// Ids of the internal commands that change, delete and replace users.
pub const SET_USER_ID: u16 = 720;
pub const DELETE_USERS_ID: u16 = 721;
pub const REPLACE_USERS_ID: u16 = 722;

/// The spec of an internal command that changes users.
const fn user_command_spec(
    id: u16,
    name: &'static str,
    arity: i32,
    handler: Handler,
    summary: &'static str,
) -> Spec {
    Spec {
        keys: Keys::None,
        route: Route::WriteAll(Combine::Catalog),
        handler: Some(handler),
        complexity: "O(N) where N is the number of users.",
        summary,
        ..Spec::for_single_key(
            Group::Server,
            id,
            name,
            arity,
            Flags::WRITE.or(Flags::NOSCRIPT),
        )
    }
}

pub(super) const SPECS: &[Spec] = &[
    user_command_spec(
        SET_USER_ID,
        "__setuser",
        -3,
        set_user,
        "Changes a user. Internal.",
    ),
    user_command_spec(
        DELETE_USERS_ID,
        "__deluser",
        -2,
        delete_users,
        "Deletes users. Internal.",
    ),
    user_command_spec(
        REPLACE_USERS_ID,
        "__users",
        -1,
        replace_users,
        "Replaces all users. Internal.",
    ),
];

/// The placeholder for a password, or for text that may be one.
const REDACTED: &str = "(redacted)";

/// Formats an ACL rule for an error message. The rule is cut off where a password or password hash may start, even
/// inside a selector.
pub fn redact_rule(rule: &[u8]) -> String {
    let starts_word = |index: usize| {
        index == 0 || rule[index - 1] == b'(' || rule[index - 1].is_ascii_whitespace()
    };
    match (0..rule.len()).find(|index| b"><#!".contains(&rule[*index]) && starts_word(*index)) {
        Some(index) => format!("{}{REDACTED}", String::from_utf8_lossy(&rule[..=index])),
        None => String::from_utf8_lossy(rule).into_owned(),
    }
}

/// The `ACL SETUSER` error for an invalid rule.
pub(super) fn rule_error(rule: &[u8], error: RuleError) -> Error {
    let text = redact_rule(rule);
    Error::new(format!(
        "ERR Error in ACL SETUSER modifier '{text}': {error}"
    ))
}

/// Applies `rules` to a copy of the existing user, or to a new user whose creation is recorded at log position
/// `created_at`.
///
/// # Errors
/// Redis' message for the first invalid rule.
pub(super) fn apply_rules<'r>(
    existing: Option<&User>,
    name: &[u8],
    created_at: u64,
    rules: impl Iterator<Item = &'r [u8]>,
    options: &RuleOptions,
) -> Result<User, Error> {
    let new = || User::new(name, created_at, options.all_channels);
    let mut user = existing.cloned().unwrap_or_else(new);
    for rule in rules {
        let applied = user.apply(rule, options);
        applied.map_err(|error| rule_error(rule, error))?;
    }
    match user.rules().len() > USER_RULES_BYTES_MAX {
        true => Err(Error::from_static(
            "ERR the user's rules exceed the size limit",
        )),
        false => Ok(user),
    }
}

/// Validates `ACL SETUSER` rules against this node's view of the user. Returns the user as the catalog will store it, and
/// the rules in the form that goes into the Raft log.
///
/// # Errors
/// Redis' message for the first invalid rule.
pub fn validate_user(
    existing: Option<&User>,
    name: &[u8],
    rules: &[Vec<u8>],
    options: &RuleOptions,
) -> Result<(User, Vec<Vec<u8>>), Error> {
    let rules = rules
        .iter()
        .map(|rule| strip_database_rules(rule).map_err(|error| rule_error(rule, error)));
    let rules: Vec<Vec<u8>> = rules.collect::<Result<_, _>>()?;
    let user = apply_rules(existing, name, 0, rules.iter().map(Vec::as_slice), options)?;
    match user.read_back(options) {
        Ok(user) => Ok((user, rules)),
        Err(error) => Err(Error::new(format!("ERR {error}"))),
    }
}

/// `__setuser channels name rule ..`: changes or creates a user. `channels` is 1 if all channels are allowed by
/// default, else 0.
pub(super) fn set_user<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let options = RuleOptions {
        all_channels: args.get(1) == b"1",
        ..REPLICATED_RULE_OPTIONS
    };
    let name = args.get(2);
    let all = users(context.latest_catalog());
    let existing = all.get(name);
    if existing.is_none() && all.iter().len() >= USERS_MAX {
        return Err(Error::from_static("ERR user limit reached"));
    }
    let existing = existing.map(|user| &**user);
    let user = apply_rules(existing, name, context.version, args.iter_from(3), &options)?;
    let mut change = CatalogChange::default();
    change.put_user(&user.changed_at(context.now_ms));
    context.change_catalog(change)?;
    Ok(Reply::Ok)
}

/// `__deluser name ..`: deletes users, and returns how many existed.
pub(super) fn delete_users<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let all = users(context.latest_catalog());
    let mut names: Vec<&[u8]> = args.iter_from(1).collect();
    names.sort_unstable();
    names.dedup();
    names.retain(|name| *name != DEFAULT_USER_NAME && all.get(name).is_some());
    let mut change = CatalogChange::default();
    names.iter().for_each(|name| change.remove_user(name));
    context.change_catalog(change)?;
    Ok(Reply::count(names.len()))
}

/// `__users name rules name rules ..`: replaces all users. The default user is kept if it is not listed.
pub(super) fn replace_users<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let all = users(context.latest_catalog());
    let names: HashSet<&[u8]> = args.iter_from(1).step_by(2).collect();
    let mut change = CatalogChange::default();
    let deleted = all.iter().map(|user| user.name());
    let deleted = deleted.filter(|name| *name != DEFAULT_USER_NAME && !names.contains(name));
    deleted.for_each(|name| change.remove_user(name));
    for index in (1..args.len().saturating_sub(1)).step_by(2) {
        let (name, rules) = (args.get(index), args.get(index + 1));
        let existing = all.get(name);
        if existing.is_some_and(|user| user.rules() == rules) {
            continue;
        }
        // Keep the log position at which the user was created, so that an existing user's connections stay open.
        let created_at = existing.map_or(context.version, |user| user.created_version());
        let user = User::read(name, created_at, rules, &REPLICATED_RULE_OPTIONS);
        let user = user.map_err(|error| Error::new(format!("ERR {error}")))?;
        change.put_user(&user.changed_at(context.now_ms));
    }
    context.change_catalog(change)?;
    Ok(Reply::Ok)
}

/// Parses an ACL file, whose lines are `user name rule ..`.
///
/// # Errors
/// Redis' messages with line numbers. They never include a password.
pub(super) fn parse_acl_file(
    text: &[u8],
    file: &str,
    options: &RuleOptions,
) -> Result<Vec<User>, String> {
    let (mut users, mut errors): (Vec<User>, Vec<String>) = (Vec::new(), Vec::new());
    for (index, line) in split_lines(text).enumerate() {
        let location = format!("{file}:{}", index + 1);
        let words = line.split(u8::is_ascii_whitespace);
        let mut words = words.filter(|word| !word.is_empty());
        // A user with an empty name is saved with two spaces after `user`.
        let is_unnamed = line.starts_with(b"user  on ") || line.starts_with(b"user  off ");
        let keyword = words.next();
        let name = match is_unnamed {
            true => Some(&b""[..]),
            false => words.next(),
        };
        match (keyword, name) {
            (None | Some([b'#', ..]), _) => {}
            (Some(b"user"), Some(name)) if users.iter().any(|user| user.name() == name) => {
                let name = String::from_utf8_lossy(name);
                errors.push(format!("{location}: duplicate user '{name}'"));
            }
            (Some(b"user"), Some(name)) => match parse_user(name, words.collect(), options) {
                Ok(user) => users.push(user),
                Err(reason) => errors.push(format!("{location}: {reason}")),
            },
            _ => errors.push(format!(
                "{location} should start with user keyword followed by the username"
            )),
        }
    }
    match errors.is_empty() {
        true if users.len() > USERS_MAX => Err("too many users".into()),
        true => Ok(users),
        false => Err(errors.join(". ")),
    }
}

/// Builds a user from the words of its rules.
///
/// # Errors
/// A message for the first invalid rule.
pub(super) fn parse_user(
    name: &[u8],
    words: Vec<&[u8]>,
    options: &RuleOptions,
) -> Result<User, String> {
    let rules =
        join_selectors(&words).map_err(|_| "Unmatched parenthesis in selector definition")?;
    let user = validate_user(None, name, &rules, options).map(|(user, _)| user);
    // Reword the error, since it does not come from `ACL SETUSER`.
    user.map_err(|error| {
        // Do not quote an unknown rule: it may be a password without its `>`, or the rest of a password that contains a
        // space.
        let is_unknown = |rule: &Vec<u8>| error.0 == rule_error(rule, RuleError::Syntax).0;
        if let Some(index) = rules.iter().position(is_unknown) {
            return format!("Syntax error in rule {}", index + 1);
        }
        let text = error.0.trim_start_matches("ERR ");
        text.replacen("ACL SETUSER modifier", "applying operation", 1)
    })
}

#[cfg(test)]
#[path = "user_file_tests.rs"]
mod tests;

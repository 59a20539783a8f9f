//! `SCRIPT`: the script cache in the catalog.

use sha1::{Digest, Sha1};

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::lua;
use crate::resp::{Args, Error, Reply};

use super::limits;

const FLUSH_OPTIONS: Error = Error::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option");

const NO_ROOM: Error = Error::fixed(
    "ERR script cache is full: clear it with SCRIPT FLUSH, or use EVAL, which does not need it",
);

/// The SHA-1 of a body as `EVALSHA` names it.
pub fn sha_of(body: &[u8]) -> String {
    let digest = Sha1::digest(body);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub fn load<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    keep(context, args.get(2), true)
}

/// What `EVAL_RO` brings is kept as what `EVAL` brings.
pub fn keep_seen<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    keep(context, args.get(1), false)
}

fn keep<'k>(context: &'k mut Context<'_>, body: &[u8], is_loaded: bool) -> Outcome<'k> {
    lua::check(body, limits(context.catalog).version)?;
    let sha = sha_of(body);
    let catalog = context.latest_catalog();
    match catalog.with_script(sha.as_bytes(), body, is_loaded) {
        Some(change) => context.change_catalog(change)?,
        None if catalog.script(sha.as_bytes()).is_none() => return Err(NO_ROOM),
        None => {}
    }
    Ok(Reply::bulk_owned(sha))
}

pub fn exists<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let catalog = context.latest_catalog();
    let is_there = |sha: &[u8]| catalog.script(&sha.to_ascii_lowercase()).is_some();
    let found = args.iter_from(2).map(|sha| Reply::flag(is_there(sha)));
    Ok(Reply::Array(found.collect()))
}

pub fn flush<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() > 3 || (args.len() == 3 && !args.is(2, "sync") && !args.is(2, "async")) {
        return Err(FLUSH_OPTIONS);
    }
    let change = context.latest_catalog().without_scripts();
    context.change_catalog(change)?;
    Ok(Reply::Ok)
}

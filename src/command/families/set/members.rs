//! Commands on a set's members.

use crate::command::context::Context;
use crate::command::families::argument::{parse_count, parse_negatable};
use crate::command::families::{random, scan};
use crate::command::spec::{Group, Outcome};
use crate::data::value::{Member, Set, ValueVariant};
use crate::net::resp::{Args, Error, Reply};

pub(super) fn sadd<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let key = args.get(1);
    let members = args.iter_from(2);
    let limits = context.catalog.encodings();
    if let Some(entry) = context.entry_mut(key) {
        let set = entry.read::<Set>().ok_or(Error::WRONG_TYPE)?;
        if args.iter_from(2).all(|member| set.contains(member)) {
            return Ok(Reply::Int(0));
        }
        let mut set = entry.change_value::<Set>().ok_or(Error::WRONG_TYPE)?;
        let added = members.filter(|member| set.insert(member, limits)).count();
        return Ok(Reply::count(added));
    }
    let mut set = match context.is_legacy {
        true => Set::default(),
        false => Set::with_size_hint(args.len() - 2, args.get(2), limits),
    };
    let added = members.filter(|member| set.insert(member, limits)).count();
    context.set(key, set.into_value(), 0);
    Ok(Reply::count(added))
}

pub(super) fn srem<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let key = args.get(1);
    let Some(entry) = context.entry_mut(key) else {
        return Ok(Reply::Int(0));
    };
    let set = entry.read::<Set>().ok_or(Error::WRONG_TYPE)?;
    if !args.iter_from(2).any(|member| set.contains(member)) {
        return Ok(Reply::Int(0));
    }
    let mut set = entry.change_value::<Set>().ok_or(Error::WRONG_TYPE)?;
    let removed = args.iter_from(2).filter(|m| set.remove(m)).count();
    let is_empty = set.is_empty();
    drop(set);
    if is_empty {
        context.remove(key);
    }
    Ok(Reply::count(removed))
}

pub(super) fn scard<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let set = context.read::<Set>(args.get(1))?;
    Ok(Reply::count(set.map_or(0, Set::len)))
}

pub(super) fn sismember<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let set = context.read::<Set>(args.get(1))?;
    Ok(Reply::int_from_bool(
        set.is_some_and(|s| s.contains(args.get(2))),
    ))
}

pub(super) fn smismember<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let set = context.read::<Set>(args.get(1))?;
    let flags = args
        .iter_from(2)
        .map(|member| Reply::int_from_bool(set.is_some_and(|set| set.contains(member))));
    Ok(Reply::Array(flags.collect()))
}

pub(super) fn smembers<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let members = match context.read::<Set>(args.get(1))? {
        Some(set) => set.iter().map(Member::into_reply).collect(),
        None => Vec::new(),
    };
    Ok(Reply::Set(members))
}

pub(super) fn smove<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (source, destination, member) = (args.get(1), args.get(2), args.get(3));
    let Some(set) = context.peek::<Set>(source)? else {
        return Ok(Reply::Int(0));
    };
    let is_member = set.contains(member);
    context.peek::<Set>(destination)?;
    if !is_member || source == destination {
        return Ok(Reply::int_from_bool(is_member));
    }
    if let Some(mut set) = context.change::<Set>(source)? {
        set.remove(member);
    }
    context.remove_if_empty(source);
    let is_member = context
        .peek::<Set>(destination)?
        .is_some_and(|set| set.contains(member));
    if !is_member {
        let limits = context.catalog.encodings();
        context
            .change_or_create(destination, || Set::with_size_hint(1, member, limits))?
            .insert(member, limits);
    }
    Ok(Reply::Int(1))
}

pub(super) fn spop<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() > 3 {
        return Err(Error::SYNTAX);
    }
    let key = args.get(1);
    let limit = args.try_get(2).map(parse_count).transpose()?;
    let empty_reply = match limit {
        Some(_) => Reply::Set(Vec::new()),
        None => Reply::Null,
    };
    let Some(set) = context.peek::<Set>(key)? else {
        return Ok(empty_reply);
    };
    let len = set.len();
    let pop_count = limit.unwrap_or(1).min(len);
    if pop_count == 0 {
        return Ok(empty_reply);
    }
    let mut rng = context.fork_rng();
    let Some(mut set) = context.change::<Set>(key)? else {
        return Ok(empty_reply);
    };
    let mut members = (0..pop_count)
        .filter_map(|removed| set.remove_at(rng.below(len - removed)))
        .map(|member| Reply::bulk_owned(&*member.as_bytes()));
    let reply = match limit {
        Some(_) => Reply::Set(members.collect()),
        None => members.next().unwrap_or(Reply::Null),
    };
    drop(set);
    if pop_count == len {
        context.remove(key);
    }
    Ok(reply)
}

pub(super) fn srandmember<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() > 3 {
        return Err(Error::SYNTAX);
    }
    let count = args.try_get(2).map(parse_negatable).transpose()?;
    let mut rng = context.fork_rng();
    let Some(set) = context.read::<Set>(args.get(1))? else {
        return Ok(match count {
            Some(_) => Reply::Array(Vec::new()),
            None => Reply::Null,
        });
    };
    let member = |index| set.get_index(index).map_or(Reply::Null, Member::into_reply);
    Ok(match count {
        Some(count) => {
            let indexes = random::sample_indexes(set.len(), count, &mut rng)?;
            Reply::Array(indexes.into_iter().map(member).collect())
        }
        None => member(rng.below(set.len())),
    })
}

pub(super) fn sscan<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let cursor = scan::parse_cursor(args)?;
    let Some(set) = context.read::<Set>(args.get(1))? else {
        return Ok(scan::reply(0, Vec::new()));
    };
    let options = scan::ScanOptions::parse(context, args, Group::Set)?;
    let (next, members) = set.scan(cursor, options.count);
    let (mut found, mut digits) = (Vec::new(), itoa::Buffer::new());
    for member in members {
        if options.matches(member.bytes(&mut digits))? {
            found.push(member.into_reply());
        }
    }
    Ok(scan::reply(next, found))
}

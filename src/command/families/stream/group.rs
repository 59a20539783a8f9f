//! `XGROUP`: creates, repositions and deletes consumer groups and consumers.

use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::families::argument::parse_integer;
use crate::command::spec::Outcome;
use crate::data::value::{ConsumerGroup, Stream, StreamId};
use crate::net::resp::{Args, Error, Reply};

use super::ids;

/// The options that follow the id in `XGROUP CREATE` and `XGROUP SETID`.
#[derive(Default)]
struct XgroupOptions {
    mkstream: bool,
    entries_read: Option<u64>,
}

impl XgroupOptions {
    fn parse(args: Args<'_>, allow_mkstream: bool) -> Result<XgroupOptions, Error> {
        let (mut options, mut arg_index) = (XgroupOptions::default(), 5);
        while arg_index < args.len() {
            let value = args.try_get(arg_index + 1);
            if allow_mkstream && args.is(arg_index, "mkstream") {
                options.mkstream = true;
            } else if let Some(value) = value.filter(|_| args.is(arg_index, "entriesread")) {
                options.entries_read = match parse_integer(value)? {
                    -1 => None,
                    read => Some(u64::try_from(read).map_err(|_| {
                        Error::from_static("ERR value for ENTRIESREAD must be positive or -1")
                    })?),
                };
                arg_index += 1;
            } else {
                return Err(ids::subcommand_syntax_error(args));
            }
            arg_index += 1;
        }
        Ok(options)
    }

    /// The value of `ENTRIESREAD`. From cluster version 2 on, it is capped at the number of entries ever added.
    fn entries_read(&self, context: &Context<'_>, stream: Option<&Stream>) -> Option<u64> {
        let added = stream.map_or(0, Stream::entries_added);
        match context.supports(Feature::StreamRules2) {
            true => self.entries_read.map(|read| read.min(added)),
            false => self.entries_read,
        }
    }
}

/// Returns the stream whose key is argument 2, or an error if it does not exist.
fn require_stream<'c>(context: &'c Context<'_>, args: Args<'_>) -> Result<&'c Stream, Error> {
    let stream = context.peek::<Stream>(args.get(2))?;
    stream.ok_or(Error::from_static(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
         MKSTREAM option to create an empty stream automatically.",
    ))
}

/// Returns the consumer group named by argument 3, or an error if it does not exist.
fn require_group<'c>(context: &'c Context<'_>, args: Args<'_>) -> Result<&'c ConsumerGroup, Error> {
    let group = require_stream(context, args)?.group(args.get(3));
    group.ok_or_else(|| ids::no_group_error(args.get(2), args.get(3)))
}

/// `XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD entries-read]`
pub(super) fn create<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let options = XgroupOptions::parse(args, true)?;
    let (key, name) = (args.get(2), args.get(3));
    let stream = match options.mkstream {
        true => context.peek::<Stream>(key)?,
        false => Some(require_stream(context, args)?),
    };
    let last_id = match args.get(4) {
        b"$" => stream.map_or(StreamId::MIN, Stream::last_id),
        id => ids::parse(id, 0)?,
    };
    if stream.is_some_and(|stream| stream.group(name).is_some()) {
        return Err(Error::from_static(
            "BUSYGROUP Consumer Group name already exists",
        ));
    }
    let group = ConsumerGroup::new(last_id, options.entries_read(context, stream));
    let limits = context.catalog.encodings();
    let mut stream = context.change_or_create(key, || Stream::new(limits))?;
    stream.put_group(name, group);
    Ok(Reply::Ok)
}

/// `XGROUP SETID key group id|$ [ENTRIESREAD entries-read]`
pub(super) fn setid<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let options = XgroupOptions::parse(args, false)?;
    require_group(context, args)?;
    let last_id = match args.get(4) {
        b"$" => require_stream(context, args)?.last_id(),
        b"-" => StreamId::MIN,
        b"+" => StreamId::MAX,
        id => ids::parse(id, 0)?,
    };
    let entries_read = options.entries_read(context, Some(require_stream(context, args)?));
    if let Some(mut stream) = context.change::<Stream>(args.get(2))? {
        stream.update_group(args.get(3), |group| {
            (group.last_id, group.entries_read) = (last_id, entries_read);
        });
    }
    Ok(Reply::Ok)
}

pub(super) fn destroy<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if require_stream(context, args)?.group(args.get(3)).is_none() {
        return Ok(Reply::Int(0));
    }
    if let Some(mut stream) = context.change::<Stream>(args.get(2))? {
        stream.remove_group(args.get(3));
    }
    Ok(Reply::Int(1))
}

pub(super) fn createconsumer<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (name, now_ms) = (args.get(4), context.now_ms);
    if require_group(context, args)?.consumer(name).is_some() {
        return Ok(Reply::Int(0));
    }
    if let Some(mut stream) = context.change::<Stream>(args.get(2))? {
        stream.update_group(args.get(3), |group| group.touch_consumer(name, now_ms));
    }
    Ok(Reply::Int(1))
}

pub(super) fn delconsumer<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let name = args.get(4);
    if require_group(context, args)?.consumer(name).is_none() {
        return Ok(Reply::Int(0));
    }
    let mut pending = None;
    if let Some(mut stream) = context.change::<Stream>(args.get(2))? {
        pending = stream.update_group(args.get(3), |group| group.remove_consumer(name));
    }
    Ok(Reply::count(pending.flatten().unwrap_or(0)))
}

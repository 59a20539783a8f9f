//! `GEOADD`, `GEODIST`, `GEOHASH` and `GEOPOS`.

use crate::command::context::Context;
use crate::command::families::argument::parse_float;
use crate::command::families::zset;
use crate::command::spec::{Handler, Outcome};
use crate::data::value::SortedSet;
use crate::net::resp::{Args, Error, Reply};

use super::distance::{self, Origin};
use super::grid::{LATITUDE_MAX, LONGITUDE_MAX, Point};

/// Parses the longitude at `arg_index` and the latitude after it.
///
/// # Errors
/// A coordinate is not a number, or is out of range.
pub(super) fn parse_point(args: Args<'_>, arg_index: usize) -> Result<Point, Error> {
    let (longitude, latitude) = (
        parse_float(args.get(arg_index))?,
        parse_float(args.get(arg_index + 1))?,
    );
    if longitude.abs() > LONGITUDE_MAX || latitude.abs() > LATITUDE_MAX {
        return Err(Error::new(format!(
            "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        )));
    }
    Ok(Point {
        longitude,
        latitude,
    })
}

/// `GEOADD key [NX|XX] [CH] longitude latitude member ..`: encodes each point as a score, then works like `ZADD`.
pub(super) fn geoadd<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let mut options = zset::AddOptions::default();
    let mut arg_index = 2;
    loop {
        let option = match arg_index {
            _ if args.is(arg_index, "nx") => &mut options.nx,
            _ if args.is(arg_index, "xx") => &mut options.xx,
            _ if args.is(arg_index, "ch") => &mut options.ch,
            _ => break,
        };
        *option = true;
        arg_index += 1;
    }
    let words = args.len() - arg_index;
    if words == 0 || !words.is_multiple_of(3) || (options.nx && options.xx) {
        return Err(Error::SYNTAX);
    }
    let indexes = (arg_index..args.len()).step_by(3);
    let scored = indexes.map(|arg_index| {
        Ok((
            parse_point(args, arg_index)?.score(),
            args.get(arg_index + 2),
        ))
    });
    let scored = scored.collect::<Result<Vec<_>, Error>>()?;
    zset::add(context, args.get(1), options, &scored)
}

/// `GEODIST key member1 member2 [unit]`
pub(super) fn geodist<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let unit = args.try_get(4).map_or(Ok(1.0), distance::parse_unit)?;
    if args.len() > 5 {
        return Err(Error::SYNTAX);
    }
    let set = context.read::<SortedSet>(args.get(1))?;
    let position = |member| set?.score(member).map(Point::from_score);
    let both = position(args.get(2)).zip(position(args.get(3)));
    Ok(both.map_or(Reply::Null, |(from, to)| {
        distance::to_reply(Origin::new(from).distance_to(to) / unit)
    }))
}

pub(super) fn geohash<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    reply_with_positions(context, args, Reply::Null, |position, _| {
        Reply::bulk_owned(position.geohash())
    })
}

pub(super) const GEOPOS: Handler =
    |context, args| reply_with_positions(context, args, Reply::NullArray, coordinates_reply);

/// Replies with each member's formatted position, or `missing_reply` for a missing member.
fn reply_with_positions<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    missing_reply: Reply<'static>,
    format: impl Fn(Point, bool) -> Reply<'static>,
) -> Outcome<'k> {
    let set = context.read::<SortedSet>(args.get(1))?;
    let replies = args.iter_from(2).map(|member| {
        let score = set.and_then(|set| set.score(member));
        score.map_or_else(
            || missing_reply.clone(),
            |score| format(Point::from_score(score), context.resp3),
        )
    });
    Ok(Reply::Array(replies.collect()))
}

/// Formats a point as a `[longitude, latitude]` reply.
pub(super) fn coordinates_reply(point: Point, resp3: bool) -> Reply<'static> {
    let degrees = [point.longitude, point.latitude].map(|degrees| {
        let text = format_degrees(degrees);
        match resp3 {
            true => Reply::Raw(format!(",{text}\r\n").into_bytes().into()),
            false => Reply::bulk_owned(text),
        }
    });
    Reply::Array(degrees.into())
}

/// Formats with 17 decimals and strips trailing zeros.
fn format_degrees(degrees: f64) -> String {
    let text = format!("{degrees:.17}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    match text {
        "-0" => "0".into(),
        text => text.into(),
    }
}

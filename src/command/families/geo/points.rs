//! Adding and reading positions.

use crate::command::context::Context;
use crate::command::families::argument::float;
use crate::command::families::zset;
use crate::command::spec::{Handler, Outcome};
use crate::data::value::SortedSet;
use crate::net::resp::{Args, Error, Reply};

use super::distance::{self, Origin};
use super::grid::{LATITUDE_MAX, LONGITUDE_MAX, Point};

/// Parses the longitude at `at` and the latitude after it.
///
/// # Errors
/// A coordinate is not a number, or is out of range.
pub(super) fn point(args: Args<'_>, at: usize) -> Result<Point, Error> {
    let (longitude, latitude) = (float(args.get(at))?, float(args.get(at + 1))?);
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

/// `GEOADD key [NX|XX] [CH] longitude latitude member ..`: a `ZADD` of scores that encode points.
pub(super) fn geoadd<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let mut options = zset::AddOptions::default();
    let mut at = 2;
    loop {
        let option = match at {
            _ if args.is(at, "nx") => &mut options.nx,
            _ if args.is(at, "xx") => &mut options.xx,
            _ if args.is(at, "ch") => &mut options.ch,
            _ => break,
        };
        *option = true;
        at += 1;
    }
    let words = args.len() - at;
    if words == 0 || !words.is_multiple_of(3) || (options.nx && options.xx) {
        return Err(Error::SYNTAX);
    }
    let indexes = (at..args.len()).step_by(3);
    let scored = indexes.map(|at| Ok((point(args, at)?.score(), args.get(at + 2))));
    let scored = scored.collect::<Result<Vec<_>, Error>>()?;
    zset::add(context, args.get(1), options, &scored)
}

/// `GEODIST key member1 member2 [unit]`
pub(super) fn geodist<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let unit = args.at(4).map_or(Ok(1.0), distance::unit)?;
    if args.len() > 5 {
        return Err(Error::SYNTAX);
    }
    let set = context.read::<SortedSet>(args.get(1))?;
    let position = |member| set?.score(member).map(Point::of_score);
    let both = position(args.get(2)).zip(position(args.get(3)));
    Ok(both.map_or(Reply::Null, |(one, other)| {
        distance::reply(Origin::new(one).distance_to(other) / unit)
    }))
}

pub(super) fn geohash<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    map_points(context, args, Reply::Null, |position, _| {
        Reply::bulk_owned(position.geohash())
    })
}

pub(super) const GEOPOS: Handler =
    |context, args| map_points(context, args, Reply::NullArray, reply);

/// Replies with each member's formatted position, or `absent` for a missing member.
fn map_points<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    absent: Reply<'static>,
    format: impl Fn(Point, bool) -> Reply<'static>,
) -> Outcome<'k> {
    let set = context.read::<SortedSet>(args.get(1))?;
    let replies = args.iter_from(2).map(|member| {
        let score = set.and_then(|set| set.score(member));
        score.map_or_else(
            || absent.clone(),
            |score| format(Point::of_score(score), context.resp3),
        )
    });
    Ok(Reply::Array(replies.collect()))
}

/// Longitude and latitude.
pub(super) fn reply(point: Point, resp3: bool) -> Reply<'static> {
    let degrees = [point.longitude, point.latitude].map(|degrees| {
        let text = decimals(degrees);
        match resp3 {
            true => Reply::Raw(format!(",{text}\r\n").into_bytes().into()),
            false => Reply::bulk_owned(text),
        }
    });
    Reply::Array(degrees.into())
}

/// Formats with 17 decimals and strips trailing zeros.
fn decimals(degrees: f64) -> String {
    let text = format!("{degrees:.17}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    match text {
        "-0" => "0".into(),
        text => text.into(),
    }
}

//! Area searches: `GEOSEARCH`, `GEOSEARCHSTORE` and the older `GEORADIUS` family.

use std::cmp::Ordering;
use std::ops::Range;

use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::spec::{Handler, Outcome};
use crate::data::value::{SortedSet, ValueVariant};
use crate::net::resp::{Args, Reply};

use super::area::Area;
use super::distance::{self, Origin};
use super::grid::{CELL_SCORES_END, Cell, Point};
use super::points;
use super::request::{GeoCommand, SearchRequest, SortOrder};

/// A member that lies in the area.
struct GeoMatch<'s> {
    member: &'s [u8],
    score: f64,
    point: Point,
    /// The distance from the centre, in metres.
    distance: f64,
}

pub(super) fn georadius<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    search(context, args, GeoCommand::Radius { may_store: true })
}

pub(super) fn georadius_ro<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    search(context, args, GeoCommand::Radius { may_store: false })
}

pub(super) fn georadiusbymember<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    search(
        context,
        args,
        GeoCommand::RadiusByMember { may_store: true },
    )
}

pub(super) fn georadiusbymember_ro<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
) -> Outcome<'k> {
    search(
        context,
        args,
        GeoCommand::RadiusByMember { may_store: false },
    )
}

pub(super) const GEOSEARCH: Handler = |context, args| search(context, args, GeoCommand::Search);
pub(super) const GEOSEARCHSTORE: Handler =
    |context, args| search(context, args, GeoCommand::SearchStore);

fn search<'k>(context: &'k mut Context<'_>, args: Args<'_>, command: GeoCommand) -> Outcome<'k> {
    let source = args.get(if command == GeoCommand::SearchStore {
        2
    } else {
        1
    });
    let (resp3, limits) = (context.resp3, context.catalog.encodings());
    let set = context.read::<SortedSet>(source)?;
    let request = SearchRequest::parse(
        command,
        set,
        args,
        context.supports(Feature::ExtendedCommands),
    )?;
    if context.in_script {
        context.sink.scanned_units = search_cost(context.peek::<SortedSet>(source)?, &request);
    }
    let Some(destination) = request.destination else {
        let found = find_matches(context.peek::<SortedSet>(source)?, &request);
        let replies = found
            .into_iter()
            .map(|hit| match_reply(hit, &request, resp3));
        return Ok(Reply::Array(replies.collect()));
    };
    let mut result = SortedSet::default();
    for hit in find_matches(context.peek::<SortedSet>(source)?, &request) {
        let score = match request.store_distance {
            true => hit.distance / request.unit_metres,
            false => hit.score,
        };
        result.insert(hit.member, score, limits);
    }
    let len = result.len();
    context.store(destination, result.into_value());
    Ok(Reply::count(len))
}

/// The matching members, in the requested order.
fn find_matches<'s>(set: Option<&'s SortedSet>, request: &SearchRequest<'_>) -> Vec<GeoMatch<'s>> {
    match (set, &request.polygon, request.centre.zip(request.shape)) {
        (Some(set), Some(polygon), _) => {
            find_in_cells(set, request, &polygon.covering_cells(), |point| {
                polygon.distance_if_inside(point)
            })
        }
        (Some(set), None, Some((centre, shape))) => {
            let origin = Origin::new(centre);
            let area = Area { origin, shape };
            find_in_cells(set, request, &area.covering_cells(), |point| {
                area.distance_if_inside(point)
            })
        }
        _ => Vec::new(),
    }
}

/// The cost of a search, which counts against the work limit of a script that calls it. One unit is the cost of
/// scanning one list element: see `script_cost.rs`.
fn search_cost(set: Option<&SortedSet>, request: &SearchRequest<'_>) -> usize {
    let (cells, cost_per_member) = match (&request.polygon, request.centre.zip(request.shape)) {
        (Some(polygon), _) => (polygon.covering_cells(), 4 + polygon.argument_count() / 16),
        (None, Some((centre, shape))) => {
            let origin = Origin::new(centre);
            (Area { origin, shape }.covering_cells(), 4)
        }
        (None, None) => return 0,
    };
    let members = |set| rank_ranges(set, &cells).map(|ranks| ranks.len()).sum();
    let limit = if request.accept_any_matches {
        request.count
    } else {
        usize::MAX
    };
    set.map_or(0, members).min(limit) * cost_per_member
}

/// For each of `cells`, the range of sorted set ranks that its members occupy.
fn rank_ranges<'a>(
    set: &'a SortedSet,
    cells: &'a [Cell],
) -> impl Iterator<Item = Range<usize>> + 'a {
    let ranges = cells.iter().map(|cell| cell.score_range());
    // Points on the map's north or east edge are in no cell, so always include their scores.
    let ranges = ranges.chain([CELL_SCORES_END..f64::INFINITY]);
    ranges.map(|scores| {
        let below = |bound: f64| set.partition_point(|_, score| score < bound);
        below(scores.start)..below(scores.end)
    })
}

/// Like [`find_matches`], among the members in `cells`. `distance_to` returns `None` for a point outside the area.
fn find_in_cells<'s>(
    set: &'s SortedSet,
    request: &SearchRequest<'_>,
    cells: &[Cell],
    distance_to: impl Fn(Point) -> Option<f64>,
) -> Vec<GeoMatch<'s>> {
    let members = rank_ranges(set, cells).flat_map(|ranks| set.range(ranks.start, ranks.end));
    let inside = members.filter_map(|(member, score)| {
        let point = Point::from_score(score);
        let distance = distance_to(point)?;
        Some(GeoMatch {
            member,
            score,
            point,
            distance,
        })
    });
    let count = match request.count {
        0 => usize::MAX,
        count => count,
    };
    if request.accept_any_matches {
        let mut found: Vec<GeoMatch<'s>> = inside.take(count).collect();
        if let Some(order) = request.order {
            found.sort_by(|a, b| compare_matches(a, b, order));
        }
        return found;
    }
    let mut found: Vec<GeoMatch<'s>> = inside.collect();
    let by_default = (count < usize::MAX).then_some(SortOrder::NearestFirst);
    if let Some(order) = request.order.or(by_default) {
        if count < found.len() {
            found.select_nth_unstable_by(count, |a, b| compare_matches(a, b, order));
            found.truncate(count);
        }
        found.sort_unstable_by(|a, b| compare_matches(a, b, order));
    }
    found
}

/// Orders matches by distance, then by score and member. This is a total order, so the result does not depend on the
/// sort algorithm.
fn compare_matches(a: &GeoMatch<'_>, b: &GeoMatch<'_>, order: SortOrder) -> Ordering {
    let ordering = a.distance.total_cmp(&b.distance);
    let ordering = match order {
        SortOrder::NearestFirst => ordering,
        SortOrder::FarthestFirst => ordering.reverse(),
    };
    let by_score = || a.score.total_cmp(&b.score);
    ordering
        .then_with(by_score)
        .then_with(|| a.member.cmp(b.member))
}

/// The reply for one match: the member, plus the fields of any `WITH*` options.
fn match_reply<'s>(hit: GeoMatch<'s>, request: &SearchRequest<'_>, resp3: bool) -> Reply<'s> {
    let member = Reply::bulk(hit.member);
    let distance = || distance::to_reply(hit.distance / request.unit_metres);
    let extras = [
        request.with_distance.then(distance),
        request.with_score.then_some(Reply::Int(hit.score as i64)),
        request
            .with_coordinates
            .then(|| points::coordinates_reply(hit.point, resp3)),
    ];
    let mut all = vec![member];
    all.extend(extras.into_iter().flatten());
    match all.len() {
        1 => all.remove(0),
        _ => Reply::Array(all),
    }
}

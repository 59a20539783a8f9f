//! Parses the arguments of `GEOSEARCH`, `GEOSEARCHSTORE` and the `GEORADIUS` commands.

use crate::command::families::argument::parse_integer;
use crate::command::spec::KeyScope;
use crate::data::value::SortedSet;
use crate::net::resp::{Args, Error, parse_double};

use super::area::Shape;
use super::distance;
use super::grid::Point;
use super::points::parse_point;
use super::polygon::Polygon;

/// The search command being parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GeoCommand {
    /// `GEORADIUS`: the centre is given as coordinates.
    Radius { may_store: bool },
    /// `GEORADIUSBYMEMBER`: the centre is a member.
    RadiusByMember { may_store: bool },
    /// `GEOSEARCH`
    Search,
    /// `GEOSEARCHSTORE`
    SearchStore,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SortOrder {
    NearestFirst,
    FarthestFirst,
}

#[derive(Debug, Default)]
pub struct SearchRequest<'a> {
    /// The centre of the search area. `None` for a polygon, or if the centre is given as a member and the key is
    /// missing.
    pub centre: Option<Point>,
    /// The circle or box to search, in metres.
    pub shape: Option<Shape>,
    pub polygon: Option<Polygon>,
    /// The length of the request's distance unit, in metres.
    pub unit_metres: f64,
    pub order: Option<SortOrder>,
    /// The maximum number of matches; 0 means no limit.
    pub count: usize,
    /// `ANY`: return the first `count` matches found instead of the nearest ones.
    pub accept_any_matches: bool,
    pub with_distance: bool,
    /// `WITHHASH`: include each match's score, which is its geohash as an integer.
    pub with_score: bool,
    pub with_coordinates: bool,
    /// The key in which to store the matches, instead of returning them.
    pub destination: Option<&'a [u8]>,
    /// `STOREDIST`: store the distances as scores.
    pub store_distance: bool,
    /// Whether the centre was given as a member.
    centre_is_member: bool,
    /// Whether the cluster version (the feature level that all nodes support) is high enough for `BYPOLYGON`.
    supports_polygons: bool,
}

impl GeoCommand {
    fn is_geosearch(self) -> bool {
        matches!(self, GeoCommand::Search | GeoCommand::SearchStore)
    }

    fn has_store_option(self) -> bool {
        matches!(
            self,
            GeoCommand::Radius { may_store: true } | GeoCommand::RadiusByMember { may_store: true }
        )
    }
}

impl<'a> SearchRequest<'a> {
    /// Parses a search in the sorted set `set`. If the set is missing, a member given as the centre is not looked up.
    ///
    /// # Errors
    /// The same errors as Redis, checked in the same order.
    pub fn parse(
        command: GeoCommand,
        set: Option<&SortedSet>,
        args: Args<'a>,
        supports_polygons: bool,
    ) -> Result<Self, Error> {
        let mut request = SearchRequest {
            unit_metres: 1.0,
            supports_polygons,
            ..SearchRequest::default()
        };
        let mut arg_index = match command {
            GeoCommand::Radius { .. } => {
                request.centre = Some(parse_point(args, 2)?);
                request.parse_circle(args, 4)?;
                6
            }
            GeoCommand::RadiusByMember { .. } => {
                if set.is_some() {
                    request.centre = position_of(set, args.get(2))?;
                    request.parse_circle(args, 3)?;
                }
                5
            }
            GeoCommand::Search => 2,
            GeoCommand::SearchStore => {
                request.destination = Some(args.get(1));
                3
            }
        };
        while arg_index < args.len() {
            arg_index += 1 + request.parse_option(command, set, args, arg_index)?;
        }
        request.validate_options(command, args)?;
        Ok(request)
    }

    /// Parses the option at `arg_index`. Returns how many arguments follow its name.
    fn parse_option(
        &mut self,
        command: GeoCommand,
        set: Option<&SortedSet>,
        args: Args<'a>,
        arg_index: usize,
    ) -> Result<usize, Error> {
        let remaining = args.len() - arg_index - 1;
        // A polygon takes the place of both the centre and the shape.
        let accepts_area_option = command.is_geosearch() && self.polygon.is_none();
        let has_area = self.centre.is_some() || self.centre_is_member || self.shape.is_some();
        let is_box = matches!(self.shape, Some(Shape::Box { .. }));
        let is_circle = matches!(self.shape, Some(Shape::Circle { .. }));
        let has_coordinates = self.centre.is_some() && !self.centre_is_member;
        match args.get(arg_index).to_ascii_lowercase().as_slice() {
            b"withdist" => self.with_distance = true,
            b"withhash" => self.with_score = true,
            b"withcoord" => self.with_coordinates = true,
            b"any" => self.accept_any_matches = true,
            b"asc" => self.order = Some(SortOrder::NearestFirst),
            b"desc" => self.order = Some(SortOrder::FarthestFirst),
            b"count" if remaining >= 1 => {
                let count = usize::try_from(parse_integer(args.get(arg_index + 1))?).ok();
                let count = count.filter(|count| *count > 0);
                self.count = count.ok_or(Error::from_static("ERR COUNT must be > 0"))?;
                return Ok(1);
            }
            word @ (b"store" | b"storedist") if command.has_store_option() && remaining >= 1 => {
                self.destination = Some(args.get(arg_index + 1));
                self.store_distance = word == b"storedist";
                return Ok(1);
            }
            b"storedist" if command == GeoCommand::SearchStore => self.store_distance = true,
            b"frommember" if accepts_area_option && remaining >= 1 && !has_coordinates => {
                self.centre = position_of(set, args.get(arg_index + 1))?;
                self.centre_is_member = true;
                return Ok(1);
            }
            b"fromlonlat" if accepts_area_option && remaining >= 2 && !self.centre_is_member => {
                self.centre = Some(parse_point(args, arg_index + 1)?);
                return Ok(2);
            }
            b"byradius" if accepts_area_option && remaining >= 2 && !is_box => {
                self.parse_circle(args, arg_index + 1)?;
                return Ok(2);
            }
            b"bybox" if accepts_area_option && remaining >= 3 && !is_circle => {
                self.parse_box(args, arg_index + 1)?;
                return Ok(3);
            }
            b"bypolygon"
                if command.is_geosearch()
                    && self.supports_polygons
                    && remaining >= 2
                    && !has_area =>
            {
                let polygon = self.polygon.insert(Polygon::parse(args, arg_index + 1)?);
                return Ok(polygon.argument_count());
            }
            _ => return Err(Error::SYNTAX),
        }
        Ok(0)
    }

    /// Parses `radius unit`.
    fn parse_circle(&mut self, args: Args<'_>, arg_index: usize) -> Result<(), Error> {
        let radius = parse_length(args.get(arg_index), "ERR need numeric radius")?;
        if radius < 0.0 {
            return Err(Error::from_static("ERR radius cannot be negative"));
        }
        self.unit_metres = distance::parse_unit(args.get(arg_index + 1))?;
        self.shape = Some(Shape::Circle {
            radius: radius * self.unit_metres,
        });
        Ok(())
    }

    /// Parses `width height unit`.
    fn parse_box(&mut self, args: Args<'_>, arg_index: usize) -> Result<(), Error> {
        let width = parse_length(args.get(arg_index), "ERR need numeric width")?;
        let height = parse_length(args.get(arg_index + 1), "ERR need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return Err(Error::from_static("ERR height or width cannot be negative"));
        }
        self.unit_metres = distance::parse_unit(args.get(arg_index + 2))?;
        self.shape = Some(Shape::Box {
            width: width * self.unit_metres,
            height: height * self.unit_metres,
        });
        Ok(())
    }

    /// Checks that the options are compatible.
    fn validate_options(&self, command: GeoCommand, args: Args<'_>) -> Result<(), Error> {
        if self.destination.is_some()
            && (self.with_distance || self.with_score || self.with_coordinates)
        {
            let subject = match command {
                GeoCommand::SearchStore => "GEOSEARCHSTORE",
                _ => "STORE option in GEORADIUS",
            };
            return Err(Error::new(format!(
                "ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        let name = || args.get(0).escape_ascii();
        let needs_area = command.is_geosearch() && self.polygon.is_none();
        if needs_area && self.centre.is_none() && !self.centre_is_member {
            return Err(Error::new(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {}",
                name()
            )));
        }
        if needs_area && self.shape.is_none() {
            return Err(Error::new(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {}",
                name()
            )));
        }
        if self.accept_any_matches && self.count == 0 {
            return Err(Error::from_static(
                "ERR the ANY argument requires COUNT argument",
            ));
        }
        Ok(())
    }
}

fn parse_length(argument: &[u8], message: &'static str) -> Result<f64, Error> {
    parse_double(argument).ok_or(Error::from_static(message))
}

/// A member's position, or `None` if the set is missing.
fn position_of(set: Option<&SortedSet>, member: &[u8]) -> Result<Option<Point>, Error> {
    let Some(set) = set else { return Ok(None) };
    let score = set.score(member);
    let position = score.map(Point::from_score);
    let message = "ERR could not decode requested zset member";
    position.map(Some).ok_or(Error::from_static(message))
}

/// Appends the argument indexes of `GEORADIUS`'s keys to `found`: the source key and any destination key.
pub fn find_georadius_keys(args: Args<'_>, found: &mut Vec<usize>) -> KeyScope {
    find_keys(args, 6, found)
}

pub fn find_georadiusbymember_keys(args: Args<'_>, found: &mut Vec<usize>) -> KeyScope {
    find_keys(args, 5, found)
}

/// Appends the argument indexes of the source key and of the destination key, if any, to `found`. The options start at
/// argument `options_start`. The last `STORE` or `STOREDIST` names the destination.
fn find_keys(args: Args<'_>, options_start: usize, found: &mut Vec<usize>) -> KeyScope {
    if args.len() > 1 {
        found.push(1);
    }
    let (mut arg_index, mut store) = (options_start, None);
    while arg_index + 1 < args.len() {
        if args.is(arg_index, "store") || args.is(arg_index, "storedist") {
            store = Some(arg_index + 1);
        }
        // Skip the option's value, which could look like an option.
        let has_value = store == Some(arg_index + 1) || args.is(arg_index, "count");
        arg_index += 1 + usize::from(has_value);
    }
    found.extend(store);
    KeyScope::Named
}

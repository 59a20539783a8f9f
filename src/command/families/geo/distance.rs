//! Distances along the surface of a sphere.

use crate::net::resp::{Error, Reply};

use super::grid::Point;

/// The earth's radius in metres, as in Redis.
pub const EARTH_RADIUS_METRES: f64 = 6_372_797.560_856;

const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;

/// The point from which distances are measured, with its coordinates in radians and the cosine of its latitude
/// precomputed.
#[derive(Debug, Clone, Copy)]
pub struct Origin {
    pub point: Point,
    longitude_rad: f64,
    latitude_rad: f64,
    latitude_cosine: f64,
}

impl Origin {
    pub fn new(point: Point) -> Origin {
        let latitude_rad = point.latitude * RADIANS_PER_DEGREE;
        Origin {
            point,
            longitude_rad: point.longitude * RADIANS_PER_DEGREE,
            latitude_rad,
            latitude_cosine: libm::cos(latitude_rad),
        }
    }

    /// The distance in metres between the two latitudes: a lower bound on the distance between the points.
    #[inline]
    pub fn north_south_distance_to(&self, point: Point) -> f64 {
        EARTH_RADIUS_METRES * (point.latitude * RADIANS_PER_DEGREE - self.latitude_rad).abs()
    }

    /// The great-circle distance to `point` in metres, by the haversine formula.
    #[inline]
    pub fn distance_to(&self, point: Point) -> f64 {
        let lon_sine = libm::sin((point.longitude * RADIANS_PER_DEGREE - self.longitude_rad) / 2.0);
        if lon_sine == 0.0 {
            return self.north_south_distance_to(point);
        }
        let latitude = point.latitude * RADIANS_PER_DEGREE;
        let lat_sine = libm::sin((latitude - self.latitude_rad) / 2.0);
        let cosines = self.latitude_cosine * libm::cos(latitude);
        let haversine = lat_sine * lat_sine + cosines * lon_sine * lon_sine;
        2.0 * EARTH_RADIUS_METRES * libm::asin(haversine.sqrt().min(1.0))
    }
}

/// Parses a distance unit. Returns the length of one unit in metres.
///
/// # Errors
/// `ERR unsupported unit provided. please use M, KM, FT, MI`
pub fn parse_unit(argument: &[u8]) -> Result<f64, Error> {
    match argument.to_ascii_lowercase().as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err(Error::from_static(
            "ERR unsupported unit provided. please use M, KM, FT, MI",
        )),
    }
}

/// Formats a distance for a reply, with four decimals.
pub fn to_reply(distance: f64) -> Reply<'static> {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    let (whole, decimals) = (scaled / 10_000, scaled % 10_000);
    Reply::bulk_owned(format!("{whole}.{decimals:04}"))
}

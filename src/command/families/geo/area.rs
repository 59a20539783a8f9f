//! Search areas (circles and boxes), and the geohash cells that cover them.

use super::distance::{EARTH_RADIUS_METRES, Origin};
use super::grid::{
    Cell, LATITUDE_MAX, LONGITUDE_MAX, PRECISION_BITS_MAX, Point, cell_size_degrees,
};

/// Half of the Web Mercator map's width at the equator, in metres.
const HALF_MAP_WIDTH_METRES: f64 = 20_037_726.37;

/// Offsets (rows north, columns east) of the centre cell and its neighbours, in the order in which Redis reads them.
const NEIGHBOUR_OFFSETS: [(i64, i64); 9] = [
    (0, 0),
    (1, 0),
    (-1, 0),
    (0, 1),
    (0, -1),
    (1, 1),
    (1, -1),
    (-1, 1),
    (-1, -1),
];

/// An area's shape and size, in metres.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// A search area: a shape around a centre.
#[derive(Debug, Clone, Copy)]
pub struct Area {
    pub origin: Origin,
    pub shape: Shape,
}

impl Area {
    /// A point's distance from the centre in metres, or `None` if it is outside the area.
    #[inline]
    pub fn distance_if_inside(&self, point: Point) -> Option<f64> {
        let north_south = self.origin.north_south_distance_to(point);
        match self.shape {
            // Reject early by latitude alone. The factor leaves a margin for rounding errors.
            Shape::Circle { radius } if north_south > radius * 1.000_001 => None,
            Shape::Circle { radius } => {
                Some(self.origin.distance_to(point)).filter(|distance| *distance <= radius)
            }
            Shape::Box { height, .. } if north_south > height / 2.0 => None,
            Shape::Box { width, .. } => {
                // The east-west distance is measured from the point to the centre's meridian, at the point's latitude.
                let on_meridian = Point {
                    longitude: self.origin.point.longitude,
                    ..point
                };
                let east_west = Origin::new(point).distance_to(on_meridian);
                (east_west <= width / 2.0).then(|| self.origin.distance_to(point))
            }
        }
    }

    /// Up to nine cells that cover the area.
    pub fn covering_cells(&self) -> Vec<Cell> {
        let (lat_extent, lon_extent) = self.half_extent_degrees();
        let mut precision = self.estimate_precision();
        // Lower the precision until the centre cell and its eight neighbours cover the area.
        while precision > 1
            && (cell_size_degrees(precision, LATITUDE_MAX) < lat_extent
                || cell_size_degrees(precision, LONGITUDE_MAX) < lon_extent)
        {
            precision -= 1;
        }
        let Point {
            longitude,
            latitude,
        } = self.origin.point;
        let last = (1u32 << precision) - 1;
        let centre = self.origin.point.cell(precision);
        let (row, column) = (centre.row.min(last), centre.column.min(last));
        let rows = overlapping_offsets(
            latitude,
            lat_extent,
            row,
            cell_size_degrees(precision, LATITUDE_MAX),
            LATITUDE_MAX,
        );
        let columns = overlapping_offsets(
            longitude,
            lon_extent,
            column,
            cell_size_degrees(precision, LONGITUDE_MAX),
            LONGITUDE_MAX,
        );
        let mut cells = Vec::with_capacity(NEIGHBOUR_OFFSETS.len());
        for (north, east) in NEIGHBOUR_OFFSETS {
            let row = i64::from(row) + north;
            // Columns wrap around at the antimeridian; rows do not wrap around at the poles.
            let column = (i64::from(column) + east) as u32 & last;
            let overlaps = rows.contains(&north) && columns.contains(&east);
            if let Ok(row) = u32::try_from(row)
                && row <= last
                && overlaps
            {
                let cell = Cell {
                    precision,
                    column,
                    row,
                };
                if !cells.contains(&cell) {
                    cells.push(cell);
                }
            }
        }
        cells
    }

    /// How far the area reaches from its centre, in degrees of latitude and of longitude.
    fn half_extent_degrees(&self) -> (f64, f64) {
        let latitude = self.origin.point.latitude.abs().to_radians();
        let (lat_extent, lon_extent) = match self.shape {
            Shape::Circle { radius } => {
                let angle = radius / EARTH_RADIUS_METRES;
                // A circle that contains a pole spans every longitude.
                let has_pole = latitude + angle >= std::f64::consts::FRAC_PI_2;
                let sine = if has_pole {
                    1.0
                } else {
                    libm::sin(angle) / libm::cos(latitude)
                };
                let lon_extent = if has_pole {
                    std::f64::consts::PI
                } else {
                    libm::asin(sine.min(1.0))
                };
                (angle, lon_extent)
            }
            Shape::Box { width, height } => {
                let lat_extent = height / 2.0 / EARTH_RADIUS_METRES;
                // A box spans the most longitude at its edge nearest the pole.
                let highest = (latitude + lat_extent).min(LATITUDE_MAX.to_radians());
                let quarter = (width / 4.0 / EARTH_RADIUS_METRES).min(std::f64::consts::FRAC_PI_2);
                let sine = libm::sin(quarter) / libm::cos(highest);
                (lat_extent, 2.0 * libm::asin(sine.min(1.0)))
            }
        };
        (lat_extent.to_degrees(), lon_extent.to_degrees())
    }

    /// Estimates the precision (bits per axis) at which a cell is about as large as the area, as Redis does.
    fn estimate_precision(&self) -> u32 {
        let mut radius = match self.shape {
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => (width * width + height * height).sqrt() / 2.0,
        };
        if radius == 0.0 {
            return PRECISION_BITS_MAX;
        }
        let mut precision = 1;
        while radius < HALF_MAP_WIDTH_METRES {
            radius *= 2.0;
            precision += 1;
        }
        let near_pole = match self.origin.point.latitude.abs() {
            latitude if latitude > 80.0 => 2,
            latitude if latitude > 66.0 => 1,
            _ => 0,
        };
        (precision - 2 - near_pole).clamp(1, PRECISION_BITS_MAX as i32) as u32
    }
}

/// The offsets (-1, 0 or 1), relative to row or column `index`, of the rows or columns that overlap the range from
/// `centre - extent` to `centre + extent` degrees. Each row or column spans `width` degrees.
fn overlapping_offsets(
    centre: f64,
    extent: f64,
    index: u32,
    width: f64,
    max_degrees: f64,
) -> std::ops::RangeInclusive<i64> {
    let start = -max_degrees + f64::from(index) * width;
    let before = centre - extent < start;
    let after = centre + extent >= start + width;
    -i64::from(before)..=i64::from(after)
}

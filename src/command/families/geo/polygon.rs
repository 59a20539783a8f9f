//! Polygons of `GEOSEARCH .. BYPOLYGON`.
//!
//! As in Valkey, an edge is a straight line in longitude and latitude, so none crosses the antimeridian.

use crate::net::resp::{Args, Error, parse_int};

use super::distance::Origin;
use super::grid::{Cell, PRECISION_BITS_MAX, Point};
use super::points::parse_point;

/// The maximum number of rows, and of columns, of the cells that cover a polygon.
const COVER_CELLS_PER_AXIS_MAX: u32 = 3;

#[derive(Debug)]
pub struct Polygon {
    /// A polygon has at least three vertices.
    vertices: Vec<Point>,
    /// Corners of the bounding box.
    south_west: Point,
    north_east: Point,
    /// Distances are measured from the centroid of the vertices.
    centroid: Origin,
}

impl Polygon {
    /// Parses `count longitude latitude ..` at `arg_index`.
    pub fn parse(args: Args<'_>, arg_index: usize) -> Result<Polygon, Error> {
        let count = parse_int(args.get(arg_index)).and_then(|count| i32::try_from(count).ok());
        let count = count.ok_or(Error::from_static("ERR invalid number of vertices"))?;
        if count < 3 || count as usize > (args.len() - arg_index - 1) / 2 {
            return Err(Error::from_static(
                "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices",
            ));
        }
        let vertices =
            (0..count as usize).map(|index| parse_point(args, arg_index + 1 + 2 * index));
        vertices.collect::<Result<_, _>>().map(Polygon::new)
    }

    pub fn new(vertices: Vec<Point>) -> Polygon {
        let corner = |pick: fn(f64, f64) -> f64| {
            vertices.iter().fold(vertices[0], |corner, vertex| Point {
                longitude: pick(corner.longitude, vertex.longitude),
                latitude: pick(corner.latitude, vertex.latitude),
            })
        };
        Polygon {
            south_west: corner(f64::min),
            north_east: corner(f64::max),
            centroid: Origin::new(centroid(&vertices)),
            vertices,
        }
    }

    /// The number of arguments that specified the polygon.
    pub fn argument_count(&self) -> usize {
        1 + 2 * self.vertices.len()
    }

    /// A point's distance from the centroid in metres, or `None` if the point is outside the polygon. O(vertices).
    pub fn distance_if_inside(&self, point: Point) -> Option<f64> {
        self.contains(point)
            .then(|| self.centroid.distance_to(point))
    }

    /// Applies the even-odd rule: a point is inside if a ray from it to the east crosses an odd number of edges.
    fn contains(&self, point: Point) -> bool {
        if !(self.south_west.longitude..=self.north_east.longitude).contains(&point.longitude) {
            return false;
        }
        let edges = self.vertices.iter().skip(1).chain(&self.vertices[..1]);
        let crossed = edges.zip(&self.vertices).filter(|(to, from)| {
            (to.latitude > point.latitude) != (from.latitude > point.latitude) && {
                let run = (from.longitude - to.longitude) * (point.latitude - to.latitude);
                point.longitude < run / (from.latitude - to.latitude) + to.longitude
            }
        });
        crossed.count() % 2 == 1
    }

    /// Covers the bounding box with the finest cells that fit in `COVER_CELLS_PER_AXIS_MAX` rows and columns.
    pub fn covering_cells(&self) -> Vec<Cell> {
        let corners = |precision| {
            (
                self.south_west.cell(precision),
                self.north_east.cell(precision),
            )
        };
        let fits = |precision: &u32| {
            let (low, high) = corners(*precision);
            high.row - low.row < COVER_CELLS_PER_AXIS_MAX
                && high.column - low.column < COVER_CELLS_PER_AXIS_MAX
        };
        let precision = (1..=PRECISION_BITS_MAX).rfind(fits).unwrap_or(1);
        let (low, high) = corners(precision);
        let last = (1 << precision) - 1;
        let cells = (low.row..=high.row.min(last)).flat_map(|row| {
            (low.column..=high.column.min(last)).map(move |column| Cell {
                precision,
                column,
                row,
            })
        });
        cells.collect()
    }
}

/// The centroid on the sphere: the direction of the sum of the vertices' unit vectors.
fn centroid(vertices: &[Point]) -> Point {
    let (mut x, mut y, mut z) = (0.0, 0.0, 0.0);
    for vertex in vertices {
        let (longitude, latitude) = (vertex.longitude.to_radians(), vertex.latitude.to_radians());
        x += libm::cos(latitude) * libm::cos(longitude);
        y += libm::cos(latitude) * libm::sin(longitude);
        z += libm::sin(latitude);
    }
    Point {
        longitude: libm::atan2(y, x).to_degrees(),
        latitude: libm::atan2(z, (x * x + y * y).sqrt()).to_degrees(),
    }
}

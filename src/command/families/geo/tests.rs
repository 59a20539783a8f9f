use crate::command::context::Rng;

use super::area::{Area, Shape};
use super::distance::{EARTH_RADIUS_METRES, Origin};
use super::grid::{CELL_SCORES_END, LATITUDE_MAX, LONGITUDE_MAX, PRECISION_BITS_MAX, Point};

fn random_fraction(rng: &mut Rng) -> f64 {
    rng.below(1 << 30) as f64 / (1 << 30) as f64
}

/// A random point, biased towards the map's edges.
fn random_point(rng: &mut Rng) -> Point {
    let mut coordinate = |max: f64| match rng.below(6) {
        0 => max * [-1.0, 1.0, 0.999, -0.999, 0.0][rng.below(5)],
        _ => max * (2.0 * random_fraction(rng) - 1.0),
    };
    Point {
        longitude: coordinate(LONGITUDE_MAX),
        latitude: coordinate(LATITUDE_MAX),
    }
}

/// A random length, from zero to more than the earth's size.
fn random_length(rng: &mut Rng) -> f64 {
    match rng.below(20) {
        0 => 0.0,
        1 => f64::INFINITY,
        _ => 4.0 * EARTH_RADIUS_METRES * random_fraction(rng) / (1u64 << rng.below(20)) as f64,
    }
}

#[test]
fn covering_cells_include_every_point_inside_a_circle_or_box() {
    let mut rng = Rng::new(1);
    let points: Vec<Point> = (0..400).map(|_| random_point(&mut rng)).collect();
    let (mut inside, mut read) = (0, 0);
    for _ in 0..4000 {
        let shape = match rng.below(2) {
            0 => Shape::Circle {
                radius: random_length(&mut rng),
            },
            _ => Shape::Box {
                width: random_length(&mut rng),
                height: random_length(&mut rng),
            },
        };
        let centre = match rng.below(2) {
            0 => random_point(&mut rng),
            _ => Point::from_score(points[rng.below(points.len())].score()),
        };
        let area = Area {
            origin: Origin::new(centre),
            shape,
        };
        let cells = area.covering_cells();
        for point in &points {
            let score = point.score();
            let is_read = score >= CELL_SCORES_END
                || cells.iter().any(|cell| cell.score_range().contains(&score));
            let is_inside = area.distance_if_inside(Point::from_score(score)).is_some();
            assert!(is_read || !is_inside, "{area:?}, {point:?}, {cells:?}");
            inside += usize::from(is_inside);
            read += usize::from(is_read);
        }
    }
    assert!(
        inside > 50_000 && read < 4 * inside,
        "{inside} points inside an area, {read} in its covering cells"
    );
}

#[test]
fn a_point_decoded_from_its_score_is_within_one_cell_of_the_original() {
    let mut rng = Rng::new(2);
    for _ in 0..10_000 {
        let point = random_point(&mut rng);
        let decoded = Point::from_score(point.score());
        // At the map's east edge a score needs 54 bits, so an `f64` loses the lowest bit.
        let cells = if point.longitude == LONGITUDE_MAX {
            2.0
        } else {
            1.0
        };
        let cells_per_axis = (1u64 << PRECISION_BITS_MAX) as f64 / cells;
        assert!(
            (decoded.longitude - point.longitude).abs() <= 2.0 * LONGITUDE_MAX / cells_per_axis,
            "{point:?}"
        );
        assert!(
            (decoded.latitude - point.latitude).abs() <= 2.0 * LATITUDE_MAX / cells_per_axis,
            "{point:?}"
        );
        let is_at_edge = point.longitude.abs() > 179.99 || point.latitude.abs() > 85.05;
        assert!(is_at_edge || decoded.score() == point.score(), "{point:?}");
    }
}

#[test]
fn covering_cells_include_every_point_inside_a_polygon() {
    use super::polygon::Polygon;

    let (mut rng, mut inside) = (Rng::new(5), 0);
    for _ in 0..2000 {
        let (centre, extent) = (
            random_point(&mut rng),
            360.0 / f64::from(1 << rng.below(24)),
        );
        let mut near = |degrees: f64, max: f64| {
            (degrees + (random_fraction(&mut rng) - 0.5) * extent).clamp(-max, max)
        };
        let mut points = std::iter::repeat_with(|| Point {
            longitude: near(centre.longitude, LONGITUDE_MAX),
            latitude: near(centre.latitude, LATITUDE_MAX),
        });
        let polygon = Polygon::new(points.by_ref().take(5).collect());
        let cells = polygon.covering_cells();
        assert!(cells.len() <= 9);
        for score in points.take(50).map(Point::score) {
            if score < CELL_SCORES_END
                && polygon
                    .distance_if_inside(Point::from_score(score))
                    .is_some()
            {
                inside += 1;
                let containing = cells
                    .iter()
                    .filter(|cell| cell.score_range().contains(&score));
                assert_eq!(containing.count(), 1, "{polygon:?}: {score}");
            }
        }
    }
    assert!(inside > 5000, "only {inside} points were inside a polygon");
}

use crate::command::context::Rng;

use super::area::{Area, Shape};
use super::distance::{EARTH_RADIUS, Origin};
use super::grid::{LATITUDE_MAX, LONGITUDE_MAX, Point, SCORES_END, STEPS_MAX};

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
        _ => 4.0 * EARTH_RADIUS * random_fraction(rng) / (1u64 << rng.below(20)) as f64,
    }
}

#[test]
fn area_cells_cover_every_point_inside() {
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
            let is_read =
                score >= SCORES_END || cells.iter().any(|cell| cell.score_range().contains(&score));
            let is_inside = area.distance_to(Point::from_score(score)).is_some();
            assert!(is_read || !is_inside, "{area:?}, {point:?}, {cells:?}");
            inside += usize::from(is_inside);
            read += usize::from(is_read);
        }
    }
    assert!(inside > 50_000 && read < 4 * inside, "{inside} of {read}");
}

#[test]
fn points_round_trip_through_scores_within_one_cell() {
    let mut rng = Rng::new(2);
    for _ in 0..10_000 {
        let point = random_point(&mut rng);
        let decoded = Point::from_score(point.score());
        // At the map's east edge a score needs 54 bits, so an `f64` loses the lowest.
        let cells = if point.longitude == LONGITUDE_MAX {
            2.0
        } else {
            1.0
        };
        let steps = (1u64 << STEPS_MAX) as f64 / cells;
        assert!(
            (decoded.longitude - point.longitude).abs() <= 2.0 * LONGITUDE_MAX / steps,
            "{point:?}"
        );
        assert!(
            (decoded.latitude - point.latitude).abs() <= 2.0 * LATITUDE_MAX / steps,
            "{point:?}"
        );
        let is_at_edge = point.longitude.abs() > 179.99 || point.latitude.abs() > 85.05;
        assert!(is_at_edge || decoded.score() == point.score(), "{point:?}");
    }
}

#[test]
fn polygon_cells_cover_every_point_inside() {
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
            if score < SCORES_END && polygon.distance_to(Point::from_score(score)).is_some() {
                inside += 1;
                let containing = cells
                    .iter()
                    .filter(|cell| cell.score_range().contains(&score));
                assert_eq!(containing.count(), 1, "{polygon:?}: {score}");
            }
        }
    }
    assert!(inside > 5000, "{inside}");
}

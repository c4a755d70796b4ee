//! Geospatial indexing with geohashes, stored as sorted set scores.
//!
//! Longitude and latitude are each bisected 26 times, and the interleaved bits form a 52-bit score.
//! Nearby points thus tend to have nearby scores. A search finds the *cells* that cover its area,
//! each a range of scores, and filters their members by distance.
//!
//! Invariant: all arithmetic is identical on every platform, because replicas store search results.
//! Trigonometric functions therefore come from `libm`.

use std::ops::Range;

/// The number of bits per coordinate in a score.
const STEPS: u32 = 26;

/// The maximum absolute latitude that can be encoded.
const LATITUDE_MAX: f64 = 85.051_128_78;
const LONGITUDE_MAX: f64 = 180.0;

const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
const RADIANS: f64 = std::f64::consts::PI / 180.0;

/// A geographic point, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// The longitude, from -180 (west) to 180 (east).
    pub longitude: f64,
    /// The latitude, from about -85 (south) to 85 (north).
    pub latitude: f64,
}

impl Point {
    /// Returns whether the coordinates can be encoded as a score.
    pub fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    /// Encodes the point as a 52-bit geohash score.
    pub fn score(self) -> f64 {
        Cell::around(self, STEPS, LATITUDE_MAX).bits() as f64
    }

    /// Decodes a score to the centre of its cell.
    pub fn from_score(score: f64) -> Self {
        let cell = Cell::from_bits(score_to_bits(score));
        let middle =
            |range: Range<f64>, max: f64| ((range.start + range.end) / 2.0).clamp(-max, max);
        Self {
            longitude: middle(cell.longitudes(), LONGITUDE_MAX),
            latitude: middle(cell.latitudes(), LATITUDE_MAX),
        }
    }

    /// Returns the standard 11-character geohash string (<https://en.wikipedia.org/wiki/Geohash>).
    pub fn hash(self) -> String {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let bits = Cell::around(self, STEPS, 90.0).bits();
        let letter = |shift: u32| char::from(LETTERS[(bits >> shift & 0x1f) as usize]);
        // 52 bits only fill ten characters, so pad with a zero.
        let letters = (1..=10).map(|nth| letter(2 * STEPS - 5 * nth));
        letters.chain([char::from(LETTERS[0])]).collect()
    }

    /// Returns the great-circle distance in metres, using the haversine formula.
    pub fn distance(self, other: Self) -> f64 {
        let half_sine = |from: f64, other: f64| libm::sin((other * RADIANS - from * RADIANS) / 2.0);
        let v = half_sine(self.longitude, other.longitude);
        if v == 0.0 {
            return self.distance_north(other);
        }
        let u = half_sine(self.latitude, other.latitude);
        let cosines = libm::cos(self.latitude * RADIANS) * libm::cos(other.latitude * RADIANS);
        2.0 * EARTH_RADIUS_METERS * libm::asin((u * u + cosines * v * v).sqrt())
    }

    /// Returns the north-south distance in metres.
    fn distance_north(self, other: Self) -> f64 {
        EARTH_RADIUS_METERS * (other.latitude * RADIANS - self.latitude * RADIANS).abs()
    }
}

/// A search area around a centre point, in metres.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Area {
    /// A circle (`BYRADIUS`).
    Circle {
        /// The radius.
        radius: f64,
    },
    /// An axis-aligned rectangle (`BYBOX`).
    Box {
        /// The east-west extent.
        width: f64,
        /// The north-south extent.
        height: f64,
    },
}

impl Area {
    /// Returns the distance of `point` from `center`, if it is inside the area.
    pub fn distance(self, center: Point, point: Point) -> Option<f64> {
        let distance = || center.distance(point);
        match self {
            Self::Circle { radius } => Some(distance()).filter(|distance| *distance <= radius),
            Self::Box { width, height } => {
                let same_latitude = Point { longitude: center.longitude, ..point };
                let is_inside = center.distance_north(point) <= height / 2.0
                    && point.distance(same_latitude) <= width / 2.0;
                is_inside.then(distance)
            }
        }
    }

    /// Returns non-overlapping score ranges that cover the area.
    pub fn scores(self, center: Point) -> Vec<Range<f64>> {
        let (extent, half_width, half_height) = match self {
            Self::Circle { radius } => (radius, radius, radius),
            Self::Box { width, height } => {
                let (width, height) = (width / 2.0, height / 2.0);
                ((width * width + height * height).sqrt(), width, height)
            }
        };
        let bounds = Bounds::around(center, half_width, half_height);
        let mut steps = steps(extent, center.latitude);
        let mut cell = Cell::around(center, steps, LATITUDE_MAX);
        if steps > 1 && !cell.neighbors_cover(&bounds) {
            steps -= 1;
            cell = Cell::around(center, steps, LATITUDE_MAX);
        }
        let mut ranges: Vec<Range<f64>> = Vec::new();
        for (east, north) in NEIGHBORS {
            let is_needed = steps < 2 || cell.needs(&bounds, east, north);
            let range = cell.neighbor(east, north).scores();
            // With huge cells, the eastern and western neighbours coincide.
            if is_needed && ranges.last() != Some(&range) {
                ranges.push(range);
            }
        }
        ranges
    }
}

/// The (east, north) offsets of a cell and its neighbours, in Redis' search order.
const NEIGHBORS: [(i32, i32); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// The bounding box of an area, in degrees.
struct Bounds {
    longitudes: Range<f64>,
    latitudes: Range<f64>,
}

impl Bounds {
    fn around(center: Point, half_width: f64, half_height: f64) -> Self {
        let Point { longitude, latitude } = center;
        let latitude_delta = half_height / EARTH_RADIUS_METERS / RADIANS;
        // Circles of latitude are shorter towards the poles.
        let edge =
            if latitude < 0.0 { latitude - latitude_delta } else { latitude + latitude_delta };
        let longitude_delta =
            half_width / EARTH_RADIUS_METERS / libm::cos(edge * RADIANS) / RADIANS;
        Self {
            longitudes: longitude - longitude_delta..longitude + longitude_delta,
            latitudes: latitude - latitude_delta..latitude + latitude_delta,
        }
    }
}

/// Returns the precision at which a cell is about as large as the search radius.
fn steps(mut extent: f64, latitude: f64) -> u32 {
    const HALF_EQUATOR_METERS: f64 = 20_037_726.37;
    if extent == 0.0 {
        return STEPS;
    }
    let mut steps = 1;
    while extent < HALF_EQUATOR_METERS {
        extent *= 2.0;
        steps += 1;
    }
    let towards_pole = i32::from(latitude.abs() > 66.0) + i32::from(latitude.abs() > 80.0);
    (steps - 2 - towards_pole).clamp(1, STEPS as i32) as u32
}

/// A geohash cell with `steps` bits per coordinate.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Cell {
    steps: u32,
    /// The column, counted from the west.
    x: u32,
    /// The row, counted from the south.
    y: u32,
}

impl Cell {
    fn around(point: Point, steps: u32, latitude_max: f64) -> Self {
        let number =
            |degrees: f64, max: f64| ((degrees + max) / (max + max) * f64::from(1 << steps)) as u32;
        Self {
            steps,
            x: number(point.longitude, LONGITUDE_MAX),
            y: number(point.latitude, latitude_max),
        }
    }

    fn from_bits(bits: u64) -> Self {
        let deinterleave =
            |bits: u64| (0..32).map(|at| (bits >> (2 * at) & 1) << at).sum::<u64>() as u32;
        Self { steps: STEPS, x: deinterleave(bits >> 1), y: deinterleave(bits) }
    }

    fn bits(self) -> u64 {
        let spread =
            |number: u32| (0..32).map(|at| (u64::from(number) >> at & 1) << (2 * at)).sum::<u64>();
        spread(self.x) << 1 | spread(self.y)
    }

    fn scores(self) -> Range<f64> {
        let shift = 2 * (STEPS - self.steps);
        (self.bits() << shift) as f64..((self.bits() + 1) << shift) as f64
    }

    /// Returns a neighbouring cell, wrapping around at the edges.
    fn neighbor(self, east: i32, north: i32) -> Self {
        let last = (1 << self.steps) - 1;
        let moved = |number: u32, by: i32| number.wrapping_add_signed(by) & last;
        Self { x: moved(self.x, east), y: moved(self.y, north), ..self }
    }

    fn degrees(self, number: u32, max: f64) -> Range<f64> {
        let edge = |number: f64| number / f64::from(1 << self.steps) * (max + max) - max;
        edge(f64::from(number))..edge(f64::from(number) + 1.0)
    }

    fn longitudes(self) -> Range<f64> {
        self.degrees(self.x, LONGITUDE_MAX)
    }

    fn latitudes(self) -> Range<f64> {
        self.degrees(self.y, LATITUDE_MAX)
    }

    /// Returns whether the four adjacent cells extend to the bounding box.
    fn neighbors_cover(self, bounds: &Bounds) -> bool {
        self.neighbor(0, 1).latitudes().end >= bounds.latitudes.end
            && self.neighbor(0, -1).latitudes().start <= bounds.latitudes.start
            && self.neighbor(1, 0).longitudes().end >= bounds.longitudes.end
            && self.neighbor(-1, 0).longitudes().start <= bounds.longitudes.start
    }

    /// Returns whether the bounding box extends into the given neighbour.
    fn needs(self, bounds: &Bounds, east: i32, north: i32) -> bool {
        let extends_past = |cell: Range<f64>, bound: &Range<f64>, by: i32| match by {
            0 => true,
            1.. => cell.end <= bound.end,
            _ => cell.start >= bound.start,
        };
        extends_past(self.longitudes(), &bounds.longitudes, east)
            && extends_past(self.latitudes(), &bounds.latitudes, north)
    }
}

/// Converts a score to an integer as Redis does. A score that is not a geohash can have any value.
/// Where C leaves the conversion undefined, this follows x86: a number that overflows `i64` becomes
/// `i64::MIN`.
fn score_to_bits(score: f64) -> u64 {
    const HALF: f64 = 9_223_372_036_854_775_808.0;
    let signed = |number: f64| match (-HALF..HALF).contains(&number) {
        true => (number as i64).cast_unsigned(),
        false => i64::MIN.cast_unsigned(),
    };
    if score >= HALF { signed(score - HALF) ^ i64::MIN.cast_unsigned() } else { signed(score) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PALERMO: Point = Point { longitude: 13.361389, latitude: 38.115556 };
    const CATANIA: Point = Point { longitude: 15.087269, latitude: 37.502669 };

    #[test]
    fn score_conversion_matches_redis() {
        for (score, bits) in [
            (5.9, 5),
            (-1.0, u64::MAX),
            (1.0e19, 10_000_000_000_000_000_000),
            (1.0e20, 0),
            (f64::INFINITY, 0),
            (f64::NEG_INFINITY, 1 << 63),
        ] {
            assert_eq!(score_to_bits(score), bits, "{score}");
        }
    }

    /// The examples of Redis' documentation.
    #[test]
    fn scores_hashes_and_distances_match_redis() {
        assert_eq!(PALERMO.score(), 3_479_099_956_230_698.0);
        assert_eq!(CATANIA.score(), 3_479_447_370_796_909.0);
        let [palermo, catania] = [PALERMO, CATANIA].map(|point| Point::from_score(point.score()));
        assert_eq!((palermo.hash(), catania.hash()), ("sqc8b49rny0".into(), "sqdtr74hyu0".into()));
        assert_eq!(format!("{:.4}", palermo.distance(catania)), "166274.1516");
    }

    /// Every point in the area is in one of the ranges, even near the antimeridian and the poles.
    #[test]
    fn score_ranges_cover_area() {
        let mut state = 7_u64;
        let mut random = |from: f64, to: f64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            from + (to - from) * (state >> 11) as f64 / (1_u64 << 53) as f64
        };
        let mut inside = 0;
        for _ in 0..20_000 {
            let center = Point { longitude: random(-179.0, 179.0), latitude: random(-70.0, 70.0) };
            let extent = libm::exp2(random(3.0, 19.0));
            let area = match random(0.0, 2.0) < 1.0 {
                true => Area::Circle { radius: extent },
                false => Area::Box { width: extent, height: random(1.0, 2.0 * extent) },
            };
            let degrees = extent / 100_000.0;
            let point = Point {
                longitude: (center.longitude + random(-degrees, degrees)).clamp(-180.0, 180.0),
                latitude: (center.latitude + random(-degrees, degrees)).clamp(-85.0, 85.0),
            };
            let point = Point::from_score(point.score());
            if area.distance(center, point).is_some() {
                inside += 1;
                let score = point.score();
                let ranges = area.scores(center);
                let matches = ranges.iter().filter(|range| range.contains(&score)).count();
                assert_eq!(matches, 1, "{center:?} {area:?} {point:?}");
            }
        }
        assert!(inside > 2000, "{inside}");
    }
}

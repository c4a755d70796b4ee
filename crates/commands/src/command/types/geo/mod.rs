//! Geospatial commands. An index is a sorted set whose scores are geohashes of longitude and
//! latitude.

pub(in crate::command) mod members;
pub(in crate::command) mod search;

use bytes::Bytes;
use kontiki_values::Reply;
use kontiki_values::geo::Point;

use crate::command::framework::args::is;
use crate::command::framework::error;
use crate::command::numeric::text;

/// Parses and validates a longitude and latitude.
fn parse_point(longitude: &Bytes, latitude: &Bytes) -> Result<Point, Reply> {
    let degrees = |text| text::parse_f64(text).ok_or_else(|| error::fixed(error::NOT_A_FLOAT));
    let point = Point { longitude: degrees(longitude)?, latitude: degrees(latitude)? };
    if point.is_valid() {
        return Ok(point);
    }
    let Point { longitude, latitude } = point;
    let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
    Err(Reply::Error(text.into()))
}

/// Parses a distance unit, and returns its length in metres.
fn parse_unit(word: &Bytes) -> Result<f64, Reply> {
    const UNITS: [(&str, f64); 4] = [("M", 1.0), ("KM", 1000.0), ("FT", 0.3048), ("MI", 1609.34)];
    let unit = UNITS.iter().find(|(name, _)| is(word, name));
    unit.map(|(_, meters)| *meters).ok_or_else(|| error::fixed(error::UNIT))
}

/// Formats a distance for a reply.
fn distance_reply(distance: f64) -> Reply {
    Reply::Bulk(format!("{distance:.4}").into())
}

/// Formats a position for a reply.
fn coordinates_reply(point: Point) -> Reply {
    let degrees = |degrees: f64| {
        let text = format!("{degrees:.17}");
        Reply::Decimal(text.trim_end_matches('0').trim_end_matches('.').to_owned().into())
    };
    Reply::Array(vec![degrees(point.longitude), degrees(point.latitude)])
}

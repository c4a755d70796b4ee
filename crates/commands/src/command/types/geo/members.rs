//! GEOADD, GEOPOS, GEOHASH and GEODIST.

use bytes::Bytes;
use kontiki_types::codec::tagged;
use kontiki_values::Reply;
use kontiki_values::collection::sorted_set::SortedSet;
use kontiki_values::geo::Point;

use super::{coordinates_reply, distance_reply, parse_point, parse_unit};
use crate::Access;
use crate::command::Parsed;
use crate::command::framework::args::{Args, fail, is};
use crate::command::framework::declare::{ReadCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::typed::look_up;
use crate::command::types::sorted_sets::add::{Change, ZAdd, ZAddAnswer};
use crate::command::types::strings::Condition;

pub(in crate::command) const COMMANDS: &[&Entry] = &[&GEOADD, &GEODIST, &GEOHASH, &GEOPOS];

const GEOADD: Entry = Entry::new("geoadd", -5, Group::Geo, "3.2.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::Geo])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key [condition:NX|XX] [CH] (longitude_latitude_member:longitude% latitude% member)...")
    .parses_to::<ZAdd>(parse_add)
    .doc("O(log(N)) for each member", "Adds members with their coordinates to a geospatial index.");

fn parse_add(args: &Args<'_>) -> Result<Parsed, Reply> {
    let (mut absent, mut present, mut answer) = (false, false, ZAddAnswer::Added);
    let mut rest = &args[2..];
    while let Some((option, tail)) = rest.split_first() {
        match option {
            _ if is(option, "NX") => absent = true,
            _ if is(option, "XX") => present = true,
            _ if is(option, "CH") => answer = ZAddAnswer::Changed,
            _ => break,
        }
        rest = tail;
    }
    let condition = match (absent, present) {
        _ if !rest.len().is_multiple_of(3) => return fail(error::SYNTAX),
        (true, true) => return fail(error::SYNTAX),
        (true, false) => Condition::IfAbsent,
        (false, true) => Condition::IfPresent,
        (false, false) => Condition::Always,
    };
    let member = |[longitude, latitude, name]: &[Bytes; 3]| {
        Ok((parse_point(longitude, latitude)?.score(), name.clone()))
    };
    let members = rest.as_chunks::<3>().0.iter().map(member).collect::<Result<Vec<_>, Reply>>()?;
    if members.is_empty() {
        return fail(error::SYNTAX);
    }
    Ok(ZAdd { key: args.at(1), condition, change: Change::Any, answer, members }.into())
}

const GEOPOS: Entry = Entry::new("geopos", -2, Group::Geo, "3.2.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Geo])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key [member...]")
    .parses_to::<GeoLook>(|args| parse_lookup(args, GeoFact::Place))
    .doc("O(1) for each member", "Returns the longitude and latitude of members.");

const GEOHASH: Entry = Entry::new("geohash", -2, Group::Geo, "3.2.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Geo])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key [member...]")
    .parses_to::<GeoLook>(|args| parse_lookup(args, GeoFact::Hash))
    .doc("O(1) for each member", "Returns the standard geohash strings of members.");

command! {
    /// GEOPOS, GEOHASH.
    read 174: GeoLook [key] { key: Bytes, members: Vec<Bytes>, fact: GeoFact }
}

/// The property of a member to return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GeoFact {
    /// Longitude and latitude.
    Place,
    /// The geohash string.
    Hash,
}

tagged!(GeoFact, "geo member property", { 0 => Place {} 1 => Hash {} });

fn parse_lookup(args: &Args<'_>, fact: GeoFact) -> Result<Parsed, Reply> {
    Ok(GeoLook { key: args.at(1), members: args.from(2), fact }.into())
}

impl ReadCommand for GeoLook {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set = look_up::<SortedSet>(state, &self.key)?.unwrap_or_default();
        let describe = |member: &Bytes| match (set.score(member).map(Point::from_score), self.fact)
        {
            (Some(point), GeoFact::Place) => coordinates_reply(point),
            (Some(point), GeoFact::Hash) => Reply::Bulk(point.hash().into()),
            (None, GeoFact::Place) => Reply::NilArray,
            (None, GeoFact::Hash) => Reply::Nil,
        };
        Ok(Reply::Array(self.members.iter().map(describe).collect()))
    }
}

const GEODIST: Entry = Entry::new("geodist", -4, Group::Geo, "3.2.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Geo])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key member1 member2 [unit:M|KM|FT|MI]")
    .parses_to::<GeoDist>(|args| {
        let unit = match &args[4..] {
            [] => 1.0,
            [word] => parse_unit(word)?,
            _ => return fail(error::SYNTAX),
        };
        Ok(GeoDist { key: args.at(1), members: (args.at(2), args.at(3)), unit }.into())
    })
    .doc("O(1)", "Returns the distance between two members.");

command! {
    /// GEODIST.
    read 175: GeoDist [key] {
        key: Bytes,
        members: (Bytes, Bytes),
        /// The unit's length in metres.
        unit: f64,
    }
}

impl ReadCommand for GeoDist {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set = look_up::<SortedSet>(state, &self.key)?.unwrap_or_default();
        let point = |member: &Bytes| set.score(member).map(Point::from_score);
        let points = point(&self.members.0).zip(point(&self.members.1));
        Ok(points.map_or(Reply::Nil, |(from, to)| distance_reply(from.distance(to) / self.unit)))
    }
}

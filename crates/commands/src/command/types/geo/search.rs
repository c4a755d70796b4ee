//! Geospatial search: GEOSEARCH, GEORADIUS and their variants.

use std::ops::Range;

use bytes::Bytes;
use kontiki_types::codec::{fields, tagged};
use kontiki_values::Reply;
use kontiki_values::collection::sorted_set::{Scored, SortedSet};
use kontiki_values::geo::{Area, Point};

use super::{coordinates_reply, distance_reply, parse_point, parse_unit};
use crate::budget::STORE_PASSES;
use crate::command::Parsed;
use crate::command::framework::args::{Args, is, parse_integer};
use crate::command::framework::declare::{Cost, LARGE, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::traits::short_search_max;
use crate::command::framework::typed::{self, bulk, look_up};
use crate::command::numeric::text;
use crate::{Access, AccessMut, EventClass};

pub(in crate::command) const COMMANDS: &[&Entry] = &[
    &GEORADIUS,
    &GEORADIUS_RO,
    &GEORADIUSBYMEMBER,
    &GEORADIUSBYMEMBER_RO,
    &GEOSEARCH,
    &GEOSEARCHSTORE,
];

const GEOSEARCH: Entry = Entry::new("geosearch", -7, Group::Geo, "6.2.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Geo])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax(
        "key (from:FROMMEMBER member|(longitude_latitude:FROMLONLAT longitude% latitude%)) \
         (by:(circle:BYRADIUS radius% (unit:M|KM|FT|MI))|(box:BYBOX width% height% (unit:M|KM|FT|MI))) \
         [order:ASC|DESC] [count:COUNT count# [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
    )
    .parses_to::<GeoSearch>(|args| parse_search(args, SearchVariant::Search))
    .also::<GeoRefused>()
    .doc(COMPLEXITY, "Returns the members within a radius or a box.");

const GEOSEARCHSTORE: Entry = Entry::new("geosearchstore", -8, Group::Geo, "6.2.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::Geo])
    .keys(&[KeySpec::new("OW update", 1, 0, 1), KeySpec::new("RO access", 2, 0, 1)])
    .syntax(
        "destination source \
         (from:FROMMEMBER member|(longitude_latitude:FROMLONLAT longitude% latitude%)) \
         (by:(circle:BYRADIUS radius% (unit:M|KM|FT|MI))|(box:BYBOX width% height% (unit:M|KM|FT|MI))) \
         [order:ASC|DESC] [count:COUNT count# [ANY]] [STOREDIST]",
    )
    .parses_to::<GeoSearchStore>(|args| parse_search(args, SearchVariant::SearchStore))
    .doc(COMPLEXITY, "Stores the members within a radius or a box, with their positions or distances.");

const COMPLEXITY: &str = "O(N+log(M)) for N members around the area, of M";

/// Returns the key specifications of GEORADIUS or GEORADIUSBYMEMBER, whose options start at
/// position `options`.
const fn radius_keys(options: usize) -> [KeySpec; 3] {
    let find = Find::Range { last: 0, step: 1, limit: 0 };
    [
        KeySpec::new("RO access", 1, 0, 1),
        KeySpec { flags: "OW update", begin: Begin::Keyword("STORE", options), find },
        KeySpec { flags: "OW update", begin: Begin::Keyword("STOREDIST", options), find },
    ]
}

const GEORADIUS: Entry = Entry::new("georadius", -6, Group::Geo, "3.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::MovableKeys])
    .categories(&[Category::Geo])
    .keys(&const { radius_keys(6) })
    .syntax(
        "key longitude% latitude% radius% (unit:M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] \
         [count:COUNT count# [ANY]] [order:ASC|DESC] [STORE key] [STOREDIST key]",
    )
    .parses_to::<GeoSearch>(|args| parse_search(args, SearchVariant::Radius))
    .also::<GeoSearchStore>()
    .doc(COMPLEXITY, "Returns or stores the members within a radius of a point.");

const GEORADIUS_RO: Entry = Entry::new("georadius_ro", -6, Group::Geo, "3.2.10")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Geo])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax(
        "key longitude% latitude% radius% (unit:M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] \
         [count:COUNT count# [ANY]] [order:ASC|DESC]",
    )
    .parses_to::<GeoSearch>(|args| parse_search(args, SearchVariant::RadiusRead))
    .doc(COMPLEXITY, "Read-only variant of GEORADIUS.");

const GEORADIUSBYMEMBER: Entry = Entry::new("georadiusbymember", -5, Group::Geo, "3.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::MovableKeys])
    .categories(&[Category::Geo])
    .keys(&const { radius_keys(5) })
    .syntax(
        "key member radius% (unit:M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] \
         [count:COUNT count# [ANY]] [order:ASC|DESC] [STORE key] [STOREDIST key]",
    )
    .parses_to::<GeoSearch>(|args| parse_search(args, SearchVariant::Member))
    .also::<GeoSearchStore>()
    .doc(COMPLEXITY, "Returns or stores the members within a radius of a member.");

const GEORADIUSBYMEMBER_RO: Entry = Entry::new("georadiusbymember_ro", -5, Group::Geo, "3.2.10")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Geo])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax(
        "key member radius% (unit:M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] \
         [count:COUNT count# [ANY]] [order:ASC|DESC]",
    )
    .parses_to::<GeoSearch>(|args| parse_search(args, SearchVariant::MemberRead))
    .doc(COMPLEXITY, "Read-only variant of GEORADIUSBYMEMBER.");

command! {
    /// A geospatial search that returns its results.
    read 176: GeoSearch [key] { key: Bytes, around: Around, shows: Shows }
}

command! {
    /// A geospatial search that stores its results.
    write 174 long: GeoSearchStore [to, key] {
        to: Bytes,
        key: Bytes,
        around: Around,
        /// STOREDIST: whether to store distances as the scores, instead of geohashes.
        has_distances: bool,
        /// Whether the command was GEOSEARCHSTORE, which determines the notification's name.
        is_search: bool,
    }
}

command! {
    /// A search with invalid arguments. Redis checks the key, and any centre member, before it
    /// reports the error.
    read 177: GeoRefused [key] {
        key: Bytes,
        /// The centre member, if it preceded the invalid argument.
        member: Option<Bytes>,
        refusal: Reply,
        /// The reply if the key is absent.
        absent: Reply,
    }
}

/// The parameters of a geospatial search.
#[derive(Clone, Debug, PartialEq)]
pub struct Around {
    /// The centre, from which distances are measured.
    pub center: Center,
    /// The search area.
    pub shape: Shape,
    /// The length in metres of the unit of all distances.
    pub unit: f64,
    /// The maximum number of results, or 0 for all.
    pub count: u64,
    /// ANY: whether to stop at the first `count` matches rather than find the nearest.
    pub any: bool,
    /// The order of the results.
    pub order: Order,
}

fields!(Around { center, shape, unit, count, any, order });

/// The centre of a search.
#[derive(Clone, Debug, PartialEq)]
pub enum Center {
    /// The position of a member.
    Member {
        /// The member's name.
        name: Bytes,
    },
    /// Explicit coordinates.
    Place {
        /// The longitude in degrees.
        longitude: f64,
        /// The latitude in degrees.
        latitude: f64,
    },
}

tagged!(Center, "geo search centre", {
    0 => Member { name }
    1 => Place { longitude, latitude }
});

/// The shape of a search area.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Shape {
    /// A circle around the centre.
    Circle {
        /// The radius.
        radius: f64,
    },
    /// An axis-aligned box around the centre.
    Box {
        /// The extent from west to east.
        width: f64,
        /// The extent from south to north.
        height: f64,
    },
}

tagged!(Shape, "geo search shape", { 0 => Circle { radius } 1 => Box { width, height } });

/// The order of search results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Unsorted.
    Any,
    /// ASC: nearest first.
    Near,
    /// DESC: farthest first.
    Far,
}

tagged!(Order, "geo search order", { 0 => Any {} 1 => Near {} 2 => Far {} });

/// The optional fields returned with each member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shows {
    /// WITHCOORD: the longitude and latitude.
    pub places: bool,
    /// WITHDIST: the distance from the centre.
    pub distances: bool,
    /// WITHHASH: the raw geohash score.
    pub scores: bool,
}

fields!(Shows { places, distances, scores });

/// The command variants that share the search parser.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SearchVariant {
    Search,
    SearchStore,
    Radius,
    RadiusRead,
    Member,
    MemberRead,
}

/// The search options parsed so far.
#[derive(Default)]
struct SearchOptions {
    center: Option<Center>,
    shape: Option<Shape>,
    unit: f64,
    count: u64,
    any: bool,
    order: Option<Order>,
    shows: Shows,
    to: Option<Bytes>,
    has_distances: bool,
    /// The centre member, whose position must be looked up.
    member: Option<Bytes>,
}

fn parse_search(args: &Args<'_>, variant: SearchVariant) -> Result<Parsed, Reply> {
    let key = args.at(if variant == SearchVariant::SearchStore { 2 } else { 1 });
    let mut options = SearchOptions::default();
    let refusal = match options.parse(args, variant, true) {
        Ok(()) => return Ok(options.into_command(key, variant)),
        Err(refusal) => refusal,
    };
    // Redis validates fewer arguments if the key is absent, so parse again for that case.
    let mut if_absent = SearchOptions::default();
    let absent = match if_absent.parse(args, variant, false) {
        Ok(()) if if_absent.to.is_none() => Reply::Array(Vec::new()),
        Ok(()) => refusal.clone(),
        Err(refusal) => refusal,
    };
    Ok(GeoRefused { key, member: options.member, refusal, absent }.into())
}

impl SearchOptions {
    /// Parses a request in the same order as Redis. `key_exists` says whether to assume that the
    /// key exists.
    fn parse(
        &mut self,
        args: &Args<'_>,
        variant: SearchVariant,
        key_exists: bool,
    ) -> Result<(), Reply> {
        let is_search = matches!(variant, SearchVariant::Search | SearchVariant::SearchStore);
        let mut rest = match variant {
            SearchVariant::Search => &args[2..],
            SearchVariant::SearchStore => {
                self.to = Some(args.at(1));
                &args[3..]
            }
            SearchVariant::Radius | SearchVariant::RadiusRead => {
                self.center = Some(parse_center(&args[2], &args[3])?);
                self.parse_circle(&args[4], &args[5])?;
                &args[6..]
            }
            SearchVariant::Member | SearchVariant::MemberRead => {
                self.center_on_member(&args[2]);
                if key_exists {
                    self.parse_circle(&args[3], &args[4])?;
                }
                &args[5..]
            }
        };
        while let Some((option, tail)) = rest.split_first() {
            rest = self.parse_option(option, tail, variant)?;
        }
        self.check(&args[0], is_search)
    }

    /// Parses one option, and returns the remaining arguments.
    fn parse_option<'a>(
        &mut self,
        option: &Bytes,
        rest: &'a [Bytes],
        variant: SearchVariant,
    ) -> Result<&'a [Bytes], Reply> {
        let is = |word| is(option, word);
        let is_search = matches!(variant, SearchVariant::Search | SearchVariant::SearchStore);
        let may_store = matches!(variant, SearchVariant::Radius | SearchVariant::Member);
        match rest {
            _ if is("WITHDIST") => self.shows.distances = true,
            _ if is("WITHHASH") => self.shows.scores = true,
            _ if is("WITHCOORD") => self.shows.places = true,
            _ if is("ANY") => self.any = true,
            _ if is("ASC") => self.order = Some(Order::Near),
            _ if is("DESC") => self.order = Some(Order::Far),
            [count, rest @ ..] if is("COUNT") => {
                let count = u64::try_from(parse_integer(count)?).ok().filter(|count| *count > 0);
                self.count = count.ok_or_else(|| error::fixed(error::GEO_COUNT))?;
                return Ok(rest);
            }
            [to, rest @ ..] if may_store && (is("STORE") || is("STOREDIST")) => {
                (self.to, self.has_distances) = (Some(to.clone()), is("STOREDIST"));
                return Ok(rest);
            }
            _ if variant == SearchVariant::SearchStore && is("STOREDIST") => {
                self.has_distances = true
            }
            [member, rest @ ..]
                if is_search
                    && is("FROMMEMBER")
                    && !matches!(self.center, Some(Center::Place { .. })) =>
            {
                self.center_on_member(member);
                return Ok(rest);
            }
            [longitude, latitude, rest @ ..]
                if is_search
                    && is("FROMLONLAT")
                    && !matches!(self.center, Some(Center::Member { .. })) =>
            {
                self.center = Some(parse_center(longitude, latitude)?);
                return Ok(rest);
            }
            [radius, unit, rest @ ..]
                if is_search
                    && is("BYRADIUS")
                    && !matches!(self.shape, Some(Shape::Box { .. })) =>
            {
                self.parse_circle(radius, unit)?;
                return Ok(rest);
            }
            [width, height, word, rest @ ..]
                if is_search
                    && is("BYBOX")
                    && !matches!(self.shape, Some(Shape::Circle { .. })) =>
            {
                let width = parse_distance(width, error::WIDTH)?;
                let height = parse_distance(height, error::HEIGHT)?;
                if width < 0.0 || height < 0.0 {
                    return Err(error::fixed(error::NEGATIVE_BOX));
                }
                self.unit = parse_unit(word)?;
                self.shape = Some(Shape::Box { width, height });
                return Ok(rest);
            }
            _ => return Err(error::fixed(error::SYNTAX)),
        }
        Ok(rest)
    }

    fn center_on_member(&mut self, member: &Bytes) {
        self.center = Some(Center::Member { name: member.clone() });
        self.member = Some(member.clone());
    }

    fn parse_circle(&mut self, radius: &Bytes, word: &Bytes) -> Result<(), Reply> {
        let radius = parse_distance(radius, error::RADIUS)?;
        if radius < 0.0 {
            return Err(error::fixed(error::NEGATIVE_RADIUS));
        }
        self.unit = parse_unit(word)?;
        self.shape = Some(Shape::Circle { radius });
        Ok(())
    }

    /// Checks that the options are complete and compatible.
    fn check(&self, command: &Bytes, is_search: bool) -> Result<(), Reply> {
        if self.to.is_some() && self.shows != Shows::default() {
            return Err(error::fixed(match is_search {
                true => error::SEARCH_STORE_WITH_OPTIONS,
                false => error::RADIUS_STORE_WITH_OPTIONS,
            }));
        }
        let missing = |options: &str| {
            let command = error::truncate(command, usize::MAX);
            error::concat(&[
                b"ERR exactly one of ",
                options.as_bytes(),
                b" can be specified for ",
                command,
            ])
        };
        if is_search && self.center.is_none() {
            return Err(missing("FROMMEMBER or FROMLONLAT"));
        }
        if is_search && self.shape.is_none() {
            return Err(missing("BYRADIUS and BYBOX"));
        }
        if self.any && self.count == 0 {
            return Err(error::fixed(error::ANY_WITHOUT_COUNT));
        }
        Ok(())
    }

    fn into_command(self, key: Bytes, variant: SearchVariant) -> Parsed {
        let order = match self.order {
            Some(order) => order,
            None if self.count > 0 && !self.any => Order::Near,
            None => Order::Any,
        };
        let around = Around {
            // Validation has ensured that both are set.
            center: self.center.unwrap_or(Center::Place { longitude: 0.0, latitude: 0.0 }),
            shape: self.shape.unwrap_or(Shape::Circle { radius: 0.0 }),
            unit: self.unit,
            count: self.count,
            any: self.any,
            order,
        };
        match self.to {
            None => GeoSearch { key, around, shows: self.shows }.into(),
            Some(to) => {
                let (has_distances, is_search) =
                    (self.has_distances, variant == SearchVariant::SearchStore);
                GeoSearchStore { to, key, around, has_distances, is_search }.into()
            }
        }
    }
}

fn parse_center(longitude: &Bytes, latitude: &Bytes) -> Result<Center, Reply> {
    let Point { longitude, latitude } = parse_point(longitude, latitude)?;
    Ok(Center::Place { longitude, latitude })
}

fn parse_distance(argument: &Bytes, message: &'static str) -> Result<f64, Reply> {
    text::parse_f64(argument).ok_or_else(|| error::fixed(message))
}

/// A search result.
struct GeoMatch {
    member: Scored,
    point: Point,
    /// The distance from the centre, in metres.
    distance: f64,
}

impl Around {
    /// Returns the centre and the area, and the ranks of the members in the geohash cells that
    /// cover the area.
    fn cover(&self, set: &SortedSet) -> Result<(Point, Area, Vec<Range<usize>>), Reply> {
        let center = match &self.center {
            Center::Place { longitude, latitude } => {
                Point { longitude: *longitude, latitude: *latitude }
            }
            Center::Member { name } => member_position(set, name)?,
        };
        let area = match self.shape {
            Shape::Circle { radius } => Area::Circle { radius: radius * self.unit },
            Shape::Box { width, height } => {
                Area::Box { width: width * self.unit, height: height * self.unit }
            }
        };
        let ranks = area.scores(center).into_iter().map(|scores| {
            set.span(
                false,
                |member| member.score < scores.start,
                |member| member.score >= scores.end,
            )
        });
        Ok((center, area, ranks.collect()))
    }

    /// Returns whether the search visits at most `limit` members.
    fn ends_within(&self, set: &SortedSet, limit: usize) -> bool {
        let Ok((center, area, ranks)) = self.cover(set) else { return true };
        if ranks.iter().map(Range::len).sum::<usize>() <= limit {
            return true;
        }
        let count = usize::try_from(self.count).unwrap_or(usize::MAX);
        let is_inside =
            |member: &&Scored| area.distance(center, Point::from_score(member.score)).is_some();
        let members = ranks.into_iter().flat_map(|ranks| set.range(ranks));
        self.any && members.take(limit).filter(is_inside).take(count).count() == count
    }

    fn find(&self, set: &SortedSet) -> Result<Vec<GeoMatch>, Reply> {
        let (center, area, ranks) = self.cover(set)?;
        let members = ranks.into_iter().flat_map(|ranks| set.range(ranks));
        let matches = members.filter_map(|member| {
            let point = Point::from_score(member.score);
            let distance = area.distance(center, point)?;
            Some(GeoMatch { member: member.clone(), point, distance })
        });
        let limit = if self.count == 0 { usize::MAX } else { self.count as usize };
        let mut matches: Vec<GeoMatch> =
            matches.take(if self.any { limit } else { usize::MAX }).collect();
        match self.order {
            Order::Any => {}
            Order::Near => matches.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
            Order::Far => matches.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
        }
        matches.truncate(limit);
        Ok(matches)
    }
}

fn member_position(set: &SortedSet, member: &[u8]) -> Result<Point, Reply> {
    let score = set.score(member).ok_or_else(|| error::fixed(error::NO_SUCH_MEMBER))?;
    Ok(Point::from_score(score))
}

impl ReadCommand for GeoSearch {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let Some(set) = look_up::<SortedSet>(state, &self.key)? else {
            return Ok(Reply::Array(Vec::new()));
        };
        let describe = |found: GeoMatch| {
            let name = bulk(&found.member.name);
            if self.shows == Shows::default() {
                return name;
            }
            let Shows { places, distances, scores } = self.shows;
            let parts = [
                distances.then(|| distance_reply(found.distance / self.around.unit)),
                scores.then_some(Reply::Integer(found.member.score as i64)),
                places.then(|| coordinates_reply(found.point)),
            ];
            Reply::Array([Some(name)].into_iter().chain(parts).flatten().collect())
        };
        let found = self.around.find(&set)?;
        state.meter().scan_elements(&self.key, STORE_PASSES * found.len(), 0)?;
        state.meter().collect(found.into_iter().map(describe)).map(Reply::Array)
    }

    fn cost(&self) -> Cost {
        Cost::Long
    }

    fn long_from(&self) -> usize {
        LARGE
    }

    fn is_short(&self, state: &dyn Access) -> bool {
        let Ok(Some(set)) = look_up::<SortedSet>(state, &self.key) else { return true };
        self.around.ends_within(&set, short_search_max(set.len()))
    }
}

impl WriteCommand for GeoSearchStore {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let found = match look_up::<SortedSet>(state, &self.key)? {
            Some(set) => self.around.find(&set)?,
            None => Vec::new(),
        };
        state.meter().scan_elements(&self.key, STORE_PASSES * found.len(), 0)?;
        let scored = |found: GeoMatch| match self.has_distances {
            true => Scored { score: found.distance / self.around.unit, ..found.member },
            false => found.member,
        };
        let set = SortedSet::from_members(found.into_iter().map(scored).collect());
        typed::store(state, &self.to, &set)?;
        if set.len() > 0 {
            let event = if self.is_search { "geosearchstore" } else { "georadiusstore" };
            state.notify(EventClass::SortedSet, event, &self.to);
        }
        Ok(length(set.len()))
    }

    fn reads(&self, key: &Bytes) -> bool {
        *key == self.key
    }
}

impl ReadCommand for GeoRefused {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let Some(set) = look_up::<SortedSet>(state, &self.key)? else {
            return Ok(self.absent.clone());
        };
        if let Some(member) = &self.member {
            member_position(&set, member)?;
        }
        Err(self.refusal.clone())
    }
}

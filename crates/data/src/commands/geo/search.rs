//! Finding places within a circle, a box or a polygon.

use super::geohash::{Form, Point, Shape};
use super::{distance_reply, point, point_reply, unit_m};
use crate::command::demand::Demand;
use crate::command::demand::Probe;
use crate::command::{Ctx, Destination, KeyPositions, KeyUse, Keys, Spec};
use crate::commands::demand::parts;
use crate::commands::zset::{self, Members};
use crate::error::Error;
use crate::parse::{self, is_word};
use crate::value::entry::{Entry, Kind};
use crate::value::gap::Gap;

/// Which command is parsed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Command {
    Radius { may_store: bool },
    RadiusByMember { may_store: bool },
    Search,
    SearchStore,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Ascending,
    Descending,
}

/// The centre of a search; `Nowhere` for a member of a missing key.
#[derive(Clone, Copy)]
enum Center {
    Point(Point),
    Nowhere,
}

#[derive(Default)]
struct Query<'a> {
    center: Option<Center>,
    from_member: bool,
    from_point: bool,
    form: Option<(Form, f64)>,
    store: Option<&'a [u8]>,
    store_distance: bool,
    with_distance: bool,
    with_hash: bool,
    with_point: bool,
    order: Option<Order>,
    any: bool,
    /// 0: all.
    count: usize,
}

/// A place that was found.
struct Found<'m> {
    member: &'m [u8],
    score: f64,
    point: Point,
    /// In the unit of the query.
    distance: f64,
}

pub(super) const GEOSEARCH: Spec = Spec::read("geosearch", -7, Keys::FIRST, geosearch)
    .demands(Demand::Part(Kind::Zset, |it| demand(it, Command::Search)))
    .doc(
        "key [FROMMEMBER member|FROMLONLAT longitude latitude] (BYRADIUS radius \
         unit|BYBOX width height unit|BYPOLYGON count (longitude latitude)...) [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] \
         [WITHDIST] [WITHHASH]",
        "Finds the members in a circle, box or polygon.",
    );

fn geosearch(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    search(ctx, args, args[1], Command::Search)
}

pub(super) const GEOSEARCHSTORE: Spec =
    Spec::grow("geosearchstore", -8, Keys::FIRST_TWO, geosearchstore)
        .stores_at(Destination::First)
        .uses_two(KeyUse::REPLACE, KeyUse::READ)
        .demands(Demand::Part(Kind::Zset, |it| demand(it, Command::SearchStore)))
        .doc(
            "destination source [FROMMEMBER member|FROMLONLAT longitude latitude] \
         (BYRADIUS radius unit|BYBOX width height unit|BYPOLYGON count (longitude latitude)...) [ASC|DESC] [COUNT count \
         [ANY]] [STOREDIST]",
            "Stores the members in a circle, box or polygon.",
        );

fn geosearchstore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    search(ctx, args, args[2], Command::SearchStore)
}

/// The keys of GEORADIUS and GEORADIUSBYMEMBER: the source, and what the last STORE or STOREDIST
/// names.
fn storing_keys(args: &[&[u8]], out: &mut KeyPositions) -> bool {
    out.push(1);
    let mut target = None;
    let mut at = 5;
    while at + 1 < args.len() {
        if is_word(args[at], "store") || is_word(args[at], "storedist") {
            at += 1;
            target = Some(at);
        }
        at += 1;
    }
    out.extend(target);
    true
}

pub(super) const GEORADIUS: Spec =
    Spec::grow("georadius", -6, Keys::first_and(storing_keys), georadius)
        .stores_at(Destination::Last)
        .uses_two(KeyUse::READ, KeyUse::REPLACE)
        .demands(Demand::Part(Kind::Zset, |it| demand(it, Command::Radius { may_store: true })))
        .doc(
            "key longitude latitude radius M|KM|FT|MI [options]",
            "Finds the members within a radius of a point, and optionally stores them.",
        );

fn georadius(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    search(ctx, args, args[1], Command::Radius { may_store: true })
}

pub(super) const GEORADIUS_RO: Spec = Spec::read("georadius_ro", -6, Keys::FIRST, georadius_ro)
    .demands(Demand::Part(Kind::Zset, |it| demand(it, Command::Radius { may_store: false })))
    .doc(
        "key longitude latitude radius M|KM|FT|MI [options]",
        "Finds the members within a radius of a point.",
    );

fn georadius_ro(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    search(ctx, args, args[1], Command::Radius { may_store: false })
}

pub(super) const GEORADIUSBYMEMBER: Spec =
    Spec::grow("georadiusbymember", -5, Keys::first_and(storing_keys), georadiusbymember)
        .stores_at(Destination::Last)
        .uses_two(KeyUse::READ, KeyUse::REPLACE)
        .demands(Demand::Part(Kind::Zset, |it| {
            demand(it, Command::RadiusByMember { may_store: true })
        }))
        .doc(
            "key member radius M|KM|FT|MI [options]",
            "Finds the members within a radius of a member, and optionally stores them.",
        );

fn georadiusbymember(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    search(ctx, args, args[1], Command::RadiusByMember { may_store: true })
}

pub(super) const GEORADIUSBYMEMBER_RO: Spec =
    Spec::read("georadiusbymember_ro", -5, Keys::FIRST, georadiusbymember_ro)
        .demands(Demand::Part(Kind::Zset, |it| {
            demand(it, Command::RadiusByMember { may_store: false })
        }))
        .doc(
            "key member radius M|KM|FT|MI [options]",
            "Finds the members within a radius of a member.",
        );

fn georadiusbymember_ro(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    search(ctx, args, args[1], Command::RadiusByMember { may_store: false })
}

fn demand(it: &Probe<'_>, command: Command) -> Result<(), Gap> {
    // Any argument may name the centre.
    parts::named(it)?;
    let members = Members::of(it.coll);
    let query = Query::parse(it.args, command, Some(members)).unwrap_or_default();
    query.shape().map_or(Ok(()), |shape| {
        shape.cells().try_for_each(|cell| members.scores(cell.scores()).map(drop))
    })
}

fn search(ctx: &mut Ctx<'_>, args: &[&[u8]], source: &[u8], command: Command) -> Result<(), Error> {
    let found = ctx.db.coll(source, Kind::Zset)?.is_some();
    ctx.db.notify_read(source, found);
    let members = ctx.db.loaded(source).and_then(Entry::coll).map(Members::of);
    let query = Query::parse(args, command, members)?;
    let found = match (members, query.shape()) {
        (Some(members), Some(shape)) => query.find(members, &shape)?,
        _ => Vec::new(),
    };
    if let Some(target) = query.store {
        let score = |f: &Found<'_>| if query.store_distance { f.distance } else { f.score };
        let pairs: Vec<(Vec<u8>, f64)> =
            found.iter().map(|found| (found.member.to_vec(), score(found))).collect();
        let is_search = command == Command::SearchStore;
        let event = if is_search { GEOSEARCHSTORE.name } else { "georadiusstore" };
        return zset::store(ctx, target, &pairs, event);
    }
    let options = [query.with_distance, query.with_hash, query.with_point];
    let options = options.into_iter().filter(|&with| with).count();
    ctx.reply.array(found.len());
    for found in &found {
        if options > 0 {
            ctx.reply.array(options + 1);
        }
        ctx.reply.bulk(found.member);
        if query.with_distance {
            distance_reply(&mut ctx.reply, found.distance);
        }
        if query.with_hash {
            ctx.reply.int(found.score as i64);
        }
        if query.with_point {
            point_reply(&mut ctx.reply, found.point);
        }
    }
    Ok(())
}

impl<'a> Query<'a> {
    /// Checks the arguments in Redis' order; `members` are those of the source key.
    fn parse(
        args: &[&'a [u8]],
        command: Command,
        members: Option<Members<'_>>,
    ) -> Result<Self, Error> {
        let mut query = Self::default();
        let options = match command {
            Command::Radius { .. } => {
                query.center = Some(Center::Point(point(args[2], args[3])?));
                query.form = Some(radius(args[4], args[5])?);
                &args[6..]
            }
            Command::RadiusByMember { .. } => {
                let center = of_member(members, args[2])?;
                query.center = Some(center);
                if matches!(center, Center::Point(_)) {
                    query.form = Some(radius(args[3], args[4])?);
                }
                &args[5..]
            }
            Command::Search => &args[2..],
            Command::SearchStore => {
                query.store = Some(args[1]);
                &args[3..]
            }
        };
        let mut rest = options;
        while !rest.is_empty() {
            let taken = match query.take_common(rest, command)? {
                0 if matches!(command, Command::Search | Command::SearchStore) => {
                    query.take_search(rest, command, members)?
                }
                taken => taken,
            };
            if taken == 0 {
                return Err(Error::Syntax);
            }
            rest = &rest[taken..];
        }
        query.check(args[0], command)?;
        Ok(query)
    }

    /// Parses a common option or STORE, and returns the number of arguments consumed.
    fn take_common(&mut self, args: &[&'a [u8]], command: Command) -> Result<usize, Error> {
        let word = args[0];
        let may_store = matches!(
            command,
            Command::Radius { may_store: true } | Command::RadiusByMember { may_store: true }
        );
        if is_word(word, "withdist") {
            self.with_distance = true;
        } else if is_word(word, "withhash") {
            self.with_hash = true;
        } else if is_word(word, "withcoord") {
            self.with_point = true;
        } else if is_word(word, "any") {
            self.any = true;
        } else if is_word(word, "asc") {
            self.order = Some(Order::Ascending);
        } else if is_word(word, "desc") {
            self.order = Some(Order::Descending);
        } else if is_word(word, "count") && args.len() > 1 {
            let count = parse::int(args[1])?;
            self.count = usize::try_from(count)
                .ok()
                .filter(|&count| count > 0)
                .ok_or(Error::text("ERR COUNT must be > 0"))?;
            return Ok(2);
        } else if may_store
            && args.len() > 1
            && (is_word(word, "store") || is_word(word, "storedist"))
        {
            self.store = Some(args[1]);
            self.store_distance = is_word(word, "storedist");
            return Ok(2);
        } else {
            return Ok(0);
        }
        Ok(1)
    }

    /// Parses an option of GEOSEARCH or GEOSEARCHSTORE, and returns the number of arguments
    /// consumed.
    fn take_search(
        &mut self,
        args: &[&[u8]],
        command: Command,
        members: Option<Members<'_>>,
    ) -> Result<usize, Error> {
        let word = args[0];
        // A centre or shape option may be repeated, but not mixed with its alternative.
        let is_polygon = matches!(self.form, Some((Form::Polygon(_), _)));
        if is_word(word, "storedist") && command == Command::SearchStore {
            self.store_distance = true;
            return Ok(1);
        } else if is_word(word, "bypolygon")
            && args.len() > 2
            && (is_polygon || self.form.is_none() && self.center.is_none())
        {
            let corners = corners(args[1], &args[2..])?;
            let taken = 2 + 2 * corners.len();
            self.center = Some(Center::Point(Point::centroid(&corners)));
            self.form = Some((Form::Polygon(corners), 1.0));
            return Ok(taken);
        } else if is_polygon {
            return Ok(0);
        }
        if is_word(word, "frommember") && args.len() > 1 && !self.from_point {
            self.center = Some(of_member(members, args[1])?);
            self.from_member = true;
            return Ok(2);
        }
        if is_word(word, "fromlonlat") && args.len() > 2 && !self.from_member {
            self.center = Some(Center::Point(point(args[1], args[2])?));
            self.from_point = true;
            return Ok(3);
        }
        let (is_circle, is_box) = match self.form {
            None | Some((Form::Polygon(_), _)) => (false, false),
            Some((Form::Circle { .. }, _)) => (true, false),
            Some((Form::Box { .. }, _)) => (false, true),
        };
        if is_word(word, "byradius") && args.len() > 2 && !is_box {
            self.form = Some(radius(args[1], args[2])?);
            return Ok(3);
        }
        if is_word(word, "bybox") && args.len() > 3 && !is_circle {
            self.form = Some(sides(args[1], args[2], args[3])?);
            return Ok(4);
        }
        Ok(0)
    }

    /// Validates the combination of options.
    fn check(&self, name: &[u8], command: Command) -> Result<(), Error> {
        if self.store.is_some() && (self.with_distance || self.with_hash || self.with_point) {
            let what = match command {
                Command::SearchStore => "GEOSEARCHSTORE",
                _ => "STORE option in GEORADIUS",
            };
            return Err(Error::owned(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        if matches!(command, Command::Search | Command::SearchStore) {
            let name = String::from_utf8_lossy(name);
            if self.center.is_none() {
                return Err(Error::owned(format!(
                    "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
                )));
            }
            if self.form.is_none() {
                return Err(Error::owned(format!(
                    "ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
                )));
            }
        }
        if self.any && self.count == 0 {
            return Err(Error::text("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    fn shape(&self) -> Option<Shape> {
        let (Center::Point(center), (form, unit_m)) = (self.center?, self.form.clone()?) else {
            return None;
        };
        Some(Shape { center, form, unit_m })
    }

    /// The places inside `shape`, in the order of the reply.
    fn find<'m>(&self, members: Members<'m>, shape: &Shape) -> Result<Vec<Found<'m>>, Gap> {
        let count = if self.count == 0 { usize::MAX } else { self.count };
        let enough = if self.any { count } else { usize::MAX };
        let cells = shape
            .cells()
            .map(|cell| members.scores(cell.scores()))
            .collect::<Result<Vec<_>, _>>()?;
        let found = cells.into_iter().flatten().filter_map(|(member, score)| {
            let point = Point::of_score(score);
            let distance = shape.distance(point)?;
            Some(Found { member, score, point, distance })
        });
        let mut found: Vec<Found<'m>> = found.take(enough).collect();
        let order = self.order.or((self.count > 0 && !self.any).then_some(Order::Ascending));
        match order {
            Some(Order::Ascending) => found.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
            Some(Order::Descending) => found.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
            None => {}
        }
        found.truncate(count);
        found.iter_mut().for_each(|found| found.distance /= shape.unit_m);
        Ok(found)
    }
}

fn of_member(members: Option<Members<'_>>, member: &[u8]) -> Result<Center, Error> {
    let Some(members) = members else { return Ok(Center::Nowhere) };
    let score =
        members.score(member).ok_or(Error::text("ERR could not decode requested zset member"))?;
    Ok(Center::Point(Point::of_score(score)))
}

fn radius(radius: &[u8], unit: &[u8]) -> Result<(Form, f64), Error> {
    let radius = parse::number(radius).ok_or(Error::text("ERR need numeric radius"))?;
    if radius < 0.0 {
        return Err(Error::text("ERR radius cannot be negative"));
    }
    Ok((Form::Circle { radius }, unit_m(unit)?))
}

fn corners(count: &[u8], words: &[&[u8]]) -> Result<Vec<Point>, Error> {
    let count = parse::integer(count).ok_or(Error::text("ERR invalid number of vertices"))?;
    let pairs = usize::try_from(count)
        .ok()
        .filter(|it| *it >= 3)
        .and_then(|it| words.as_chunks().0.get(..it));
    let pairs =
        pairs.ok_or(Error::text("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
    pairs.iter().map(|[longitude, latitude]| point(longitude, latitude)).collect()
}

fn sides(width: &[u8], height: &[u8], unit: &[u8]) -> Result<(Form, f64), Error> {
    let width = parse::number(width).ok_or(Error::text("ERR need numeric width"))?;
    let height = parse::number(height).ok_or(Error::text("ERR need numeric height"))?;
    if height < 0.0 || width < 0.0 {
        return Err(Error::text("ERR height or width cannot be negative"));
    }
    Ok((Form::Box { width, height }, unit_m(unit)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_of_a_radius_is_a_key() {
        let keys = |line: &str| {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let mut keys = KeyPositions::new();
            storing_keys(&args, &mut keys);
            keys.into_vec()
        };
        assert_eq!(keys("georadius s 1 1 1 m"), [1]);
        assert_eq!(keys("georadius s 1 1 1 m store a storedist b"), [1, 9]);
        assert_eq!(keys("georadiusbymember s x 1 m STORE a"), [1, 6]);
        assert_eq!(keys("georadius s 1 1 1 m store"), [1]);
    }
}

//! Idempotent producers: `XADD … IDMP`, XCFGSET and XIDMPRECORD.

use super::add::Producer;
use super::demand;
use crate::command::demand::{Demand, Probe};
use crate::command::{Ctx, KeyUse, Keys, Spec};
use crate::error::Error;
use crate::parse;
use crate::settings::Settings;
use crate::types::stream::id::Id;
use crate::types::stream::producers::{self, Producers, Record, SWEPT, Window};
use crate::types::stream::{Editor, View};
use crate::value::entry::Kind;
use crate::value::gap::Gap;
use quorate_base::Millis;

/// Returns the entry that an earlier attempt has added.
pub(super) fn earlier_entry(stream: View<'_>, it: &Producer<'_>, now: Millis) -> Option<Id> {
    let window = stream.header().producers?.window;
    stream.record(it.name, &it.iid).map(|record| record.id).filter(|id| window.covers(*id, now))
}

/// Returns the records that must go before a new one is added.
pub(super) fn displaced(
    stream: View<'_>,
    it: &Producer<'_>,
    now: Millis,
) -> Result<Vec<Record>, Gap> {
    let Some(Producers { window, .. }) = stream.header().producers else { return Ok(Vec::new()) };
    let expired = stream.records(None).take(SWEPT).filter(|it| !window.covers(it.id, now));
    let mut all = Vec::from_iter(expired);
    match stream.record(it.name, &it.iid) {
        Some(old) => all.push(old),
        None if stream.coll().count(producers::list(Some(it.name), usize::MAX))? as u64
            >= window.iids =>
        {
            all.extend(stream.records(Some(it.name)).next());
        }
        None => {}
    }
    Ok(all)
}

/// Records the entry of a producer, in place of the [`displaced`] ones.
pub(super) fn remember(
    stream: &mut Editor<'_>,
    (it, id): (&Producer<'_>, Id),
    displaced: &[Record],
    settings: &Settings,
) {
    displaced.iter().for_each(|record| stream.remove_record(record));
    stream.put_record(&Record { producer: it.name.into(), iid: it.iid.to_vec(), id });
    let state = stream.header.producers.get_or_insert(Producers::new(default_window(settings)));
    state.added = state.added.saturating_add(1);
}

/// The elements that the three functions above use.
pub(super) fn demand_of(probe: &Probe<'_>, it: &Producer<'_>) -> Result<(), Gap> {
    probe.names([producers::iid_sub(it.name, &it.iid)].into_iter())?;
    probe.range(&producers::list(None, SWEPT))?;
    probe.range(&producers::list(Some(it.name), usize::MAX))?;
    let displaced = displaced(View::new(probe.coll), it, probe.now)?;
    probe.names(displaced.iter().flat_map(Record::elements).map(|(sub, _)| sub))?;
    // The new record comes last.
    probe.range(&crate::value::range::Range { is_reversed: true, ..producers::list(None, 1) })
}

fn default_window(settings: &Settings) -> Window {
    Window {
        seconds: settings.stream_idmp_duration as u64,
        iids: settings.stream_idmp_maxsize as u64,
    }
}

pub(super) const XCFGSET: Spec = Spec::write("xcfgset", -2, Keys::FIRST, xcfgset)
    .cannot_merge()
    .fast()
    .uses(KeyUse::UPDATE)
    .demands(Demand::Part(Kind::Stream, |it| it.range(&producers::all_names())))
    .doc(
        "key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]",
        "Sets how long and how many ids of each producer a stream keeps.",
    );

fn xcfgset(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    const OPTIONS: [(&str, u64, &str); 2] = [
        ("IDMP-DURATION", Window::SECONDS_MAX, "seconds"),
        ("IDMP-MAXSIZE", Window::IIDS_MAX, "entries"),
    ];
    let view = View::open(ctx.db, args[1])?.ok_or(Error::NoSuchKey)?;
    let mut given = [None; 2];
    for option in args[2..].chunks(2) {
        let [word, value] = option else { return Err(Error::Syntax) };
        let at = OPTIONS.iter().position(|it| parse::is_word(word, it.0)).ok_or(Error::Syntax)?;
        let (name, max, unit) = OPTIONS[at];
        if given[at].is_some() {
            return Err(Error::owned(format!("ERR {name} specified multiple times")));
        }
        given[at] = u64::try_from(parse::int(value)?).ok().filter(|it| (1..=max).contains(it));
        if given[at].is_none() {
            return Err(Error::owned(format!("ERR {name} must be between 1 and {max} {unit}")));
        }
    }
    if given == [None; 2] {
        return Err(Error::text("ERR At least one parameter must be specified"));
    }
    let old = view.header().producers.unwrap_or(Producers::new(default_window(ctx.settings)));
    let window = Window {
        seconds: given[0].unwrap_or(old.window.seconds),
        iids: given[1].unwrap_or(old.window.iids),
    };
    // As in Redis, a change forgets all records.
    let records = if window == old.window { Vec::new() } else { view.records(None).collect() };
    ctx.settings
        .check_logged(records.iter().flat_map(Record::elements).map(|it| it.0.len()).sum())?;
    let mut stream = Editor::open(ctx.db, args[1])?;
    records.iter().for_each(|record| stream.remove_record(record));
    stream.header.producers = Some(Producers { window, ..old });
    stream.close();
    ctx.reply.ok();
    Ok(())
}

pub(super) const XIDMPRECORD: Spec = Spec::grow("xidmprecord", 5, Keys::FIRST, xidmprecord)
    .cannot_merge()
    .fast()
    .uses(KeyUse::UPDATE)
    .demands(Demand::Part(Kind::Stream, |it| {
        demand::named(it)?;
        demand_of(it, &Producer { name: it.args[2], iid: it.args[3].into() })
    }))
    .doc("key producer iid id", "Records a producer's id for an existing message.");

fn xidmprecord(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    const OTHER: Error =
        Error::text("ERR IID already exists for this producer with a different stream ID");
    let id = Id::parse(args[4])?;
    if args[2].is_empty() {
        return Err(Error::text("ERR producer ID must be non-empty"));
    } else if args[3].is_empty() {
        return Err(Error::text("ERR idempotent ID must be non-empty"));
    }
    super::add::check_producer(args[2], args[3])?;
    let producer = Producer { name: args[2], iid: args[3].into() };
    let view = View::open(ctx.db, args[1])?.ok_or(Error::NoSuchKey)?;
    view.entry(id).ok_or(Error::text("ERR No such message in stream"))?;
    match earlier_entry(view, &producer, ctx.now) {
        Some(earlier) if earlier == id => {}
        Some(_) => return Err(OTHER),
        None => {
            let displaced = displaced(view, &producer, ctx.now)?;
            let mut stream = Editor::open(ctx.db, args[1])?;
            remember(&mut stream, (&producer, id), &displaced, ctx.settings);
            stream.close();
        }
    }
    ctx.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;
    use crate::types::stream::producers::content_iid;

    #[test]
    fn a_retry_adds_nothing_within_the_window() {
        let mut h = Harness::new(1);
        let first = h.run("XADD s IDMP p a * f 1");
        h.check("XADD s IDMP p a * f 2", &first);
        assert_ne!(h.run("XADD s IDMP q a * f 1"), first);
        let auto = h.run("XADD s IDMPAUTO p * f 1 g 2");
        h.check("XADD s IDMPAUTO p MAXLEN 0 * g 2 f 1", &auto);
        h.check("XLEN s", ":3|");
        h.check("XCFGSET s IDMP-MAXSIZE 2 IDMP-DURATION 5", "+OK|");
        let ids = ["a", "b", "c"].map(|iid| h.run(&format!("XADD s IDMP p {iid} * f v")));
        h.check("XADD s IDMP p b * f v", &ids[1]);
        assert_ne!(h.run("XADD s IDMP p a * f v"), ids[0]);
        h.now += 5_000;
        assert_ne!(h.run("XADD s IDMP p c * f v"), ids[2]);
    }

    #[test]
    fn the_records_of_producers_that_have_left_are_removed() {
        let mut h = Harness::new(1);
        for n in 0..100 {
            h.now += 60_000;
            h.run(&format!("XADD s IDMP p{n} a MAXLEN 0 * f v"));
        }
        assert_eq!(h.db.loaded(b"s").unwrap().coll().unwrap().len(), 2 * 3);
    }

    #[test]
    fn content_is_hashed_as_in_redis() {
        assert_eq!(
            content_iid(&[b"f", b"vv", b"gg", b"w"]),
            b"\xda\xec?DH%\x9b\xe7\xf0\x9a\t\x18\x1dI&\xde"
        );
    }
}

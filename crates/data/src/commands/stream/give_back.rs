//! XNACK, with which a consumer gives pending entries back to its group.

use super::add::parse_ids;
use super::demand;
use super::pending::require_group;
use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Spec};
use crate::error::Error;
use crate::parse::{self, is_word};
use crate::types::stream::{DELIVERIES_MAX, Editor};
use crate::value::entry::Kind;

pub(super) const XNACK: Spec = Spec::write("xnack", -7, Keys::FIRST, xnack)
    .cannot_merge()
    .fast()
    .uses(KeyUse::UPDATE)
    .demands(Demand::Part(Kind::Stream, demand::claimed))
    .doc(
        "key group SILENT|FAIL|FATAL IDS numids id... [RETRYCOUNT count] [FORCE]",
        "Gives pending messages back, so that any consumer can claim them at once.",
    );

#[derive(Default)]
struct Options<'a> {
    ids: &'a [&'a [u8]],
    deliveries: Option<u64>,
    force: bool,
}

fn xnack(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let group = require_group(ctx, args[1], args[2])?;
    let count: fn(u64) -> u64 = match args[3] {
        mode if is_word(mode, "SILENT") => |deliveries| deliveries.saturating_sub(1),
        mode if is_word(mode, "FAIL") => |deliveries| deliveries,
        mode if is_word(mode, "FATAL") => |_| DELIVERIES_MAX,
        _ => return Err(Error::text("ERR mode must be SILENT, FAIL, or FATAL")),
    };
    let options = parse_options(&args[4..])?;
    let ids = parse_ids(options.ids)?;
    let (mut stream, mut given_back) = (Editor::open_quietly(ctx.db, args[1])?, 0);
    for id in ids {
        let deliveries = match stream.view().pending_entry(&group, id) {
            Some(pending) => pending.deliveries,
            None if options.force && stream.view().entry(id).is_some() => 0,
            None => continue,
        };
        stream.give_back(&group, id, options.deliveries.unwrap_or(count(deliveries)));
        given_back += 1;
    }
    stream.close();
    ctx.reply.int(given_back);
    Ok(())
}

fn parse_options<'a>(mut words: &'a [&'a [u8]]) -> Result<Options<'a>, Error> {
    const COUNT: Error = Error::text("ERR numids must be a positive integer");
    const TOO_FEW: Error = Error::text("ERR number of IDs doesn't match numids");
    const RETRIES: Error = Error::text("ERR Invalid RETRYCOUNT value, must be >= 0");
    let mut options = Options::default();
    loop {
        words = match words {
            [] if options.ids.is_empty() => {
                return Err(Error::text("ERR syntax error, expected IDS keyword"));
            }
            [] => return Ok(options),
            [word, count, rest @ ..] if is_word(word, "IDS") => {
                let count = parse::integer(count).filter(|count| *count > 0).ok_or(COUNT)?;
                let (ids, rest) = rest.split_at_checked(count as usize).ok_or(TOO_FEW)?;
                options.ids = ids;
                rest
            }
            [word, count, rest @ ..] if is_word(word, "RETRYCOUNT") => {
                options.deliveries = Some(u64::try_from(parse::int(count)?).map_err(|_| RETRIES)?);
                rest
            }
            [word, rest @ ..] if is_word(word, "FORCE") => {
                options.force = true;
                rest
            }
            [word, ..] => {
                let word = String::from_utf8_lossy(word);
                return Err(Error::owned(format!("ERR Unrecognized XNACK option '{word}'")));
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    #[test]
    fn entries_are_claimed_in_the_order_in_which_they_were_given_back() {
        let mut h = Harness::new(1);
        (1..=4).for_each(|id| _ = h.run(&format!("XADD s {id} f v")));
        h.run("XGROUP CREATE s g 0");
        h.run("XREADGROUP GROUP g c COUNT 3 STREAMS s >");
        h.check("XNACK s g FAIL IDS 3 3 1 4", ":2|");
        h.check("XPENDING s g IDLE 9999999999999999 - + 1", "*1|*4|$3|1-0|$0||:-1|:1|");
        h.check("XGROUP DELCONSUMER s g c", ":1|");
        let payload = crate::commands::dump::tests::dump_of(&mut h, "s");
        h.run_args(&[b"RESTORE", b"s", b"0", &payload, b"REPLACE"]);
        let reply = h.run("XREADGROUP GROUP g d CLAIM 5000 STREAMS s >");
        assert_eq!(
            Vec::from_iter(reply.split('|').filter(|it| it.ends_with("-0"))),
            ["3-0", "1-0", "4-0"]
        );
        h.now += 4_999;
        h.check("XREADGROUP GROUP g e CLAIM 5000 STREAMS s >", "*-1|");
        h.now += 1;
        assert!(
            h.run("XREADGROUP GROUP g e CLAIM 5000 COUNT 1 STREAMS s >").ends_with(":5000|:2|")
        );
    }
}

//! HSCAN, SSCAN and ZSCAN: iterates over a changing collection with a 64-bit cursor. Also parses
//! SCAN's arguments.
//!
//! The guarantee is Redis': an element present throughout the scan is returned at least once, and
//! the scan terminates. A collection that Redis would encode compactly is returned whole with
//! cursor 0, regardless of the input cursor.
//!
//! A larger collection is scanned in its own order, `COUNT` elements per call. No 64-bit encoding
//! of a position preserves that order: eight-byte prefixes collide, ranks shift on insertion and
//! removal, and hash order costs a full pass per call. The cursor is therefore the *hash of the
//! first element not yet returned*, and `db/cursors.rs` caches that element, so the position is
//! exact even after its removal. On a cache miss (the cache is bounded and does not move with the
//! shard), one pass finds the element. If it is gone too, the scan restarts, which repeats elements
//! but skips none. Cursors are deterministic, so a call can be retried.

use crate::command::Ctx;
use crate::cost;
use crate::db::cursors::Cursors;
use crate::error::Error;
use crate::parse;
use crate::settings::Settings;
use crate::types::hash::Fields;
use crate::value::entry::{Coll, Kind};
use crate::value::gap::{Gap, Sought, cursor_of};
use crate::value::range::Range;
use crate::value::sorted::{Sub, prefix_end};
use quorate_base::hash::hash64;
use quorate_resp::Reply;
use std::ops::Bound;

/// Elements a call looks at unless COUNT says otherwise.
const COUNT_DEFAULT: usize = 10;

/// The MATCH, COUNT and NOVALUES options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options<'a> {
    /// How many elements to look at.
    pub(crate) count: usize,
    /// The glob an element's name must match.
    pub(crate) pattern: Option<&'a [u8]>,
    pub(crate) omits_values: bool,
}

/// The arguments of SCAN.
pub struct KeyWalk<'a> {
    /// Where the scan resumes; see [`crate::db::scan`].
    pub cursor: u64,
    /// The type that keys must have.
    pub kind: Option<&'a [u8]>,
    pub(crate) options: Options<'a>,
}

impl<'a> KeyWalk<'a> {
    /// Reads the arguments of a whole command.
    pub fn parse(args: &[&'a [u8]]) -> Result<Self, Error> {
        let cursor = cursor(args[1])?;
        // TYPE is SCAN's own; the other options are those of its siblings.
        let (mut others, mut kind) = (Vec::new(), None);
        for option in args[2..].chunks(2) {
            match option {
                [word, name] if parse::is_word(word, "type") => kind = Some(*name),
                _ => others.extend_from_slice(option),
            }
        }
        Ok(Self { cursor, kind, options: options(&others, None)? })
    }

    /// The glob that keys must match.
    pub fn pattern(&self) -> Option<&'a [u8]> {
        self.options.pattern
    }

    /// About how many keys to look at.
    pub fn count(&self) -> usize {
        self.options.count
    }
}

/// How a family's elements are walked.
pub(crate) struct Walk {
    /// The type of the collection.
    pub(crate) kind: Kind,
    /// The name prefix of the elements to return, which is stripped.
    pub(crate) prefix: &'static [u8],
    /// Replies per element: 1 for names alone, 2 with a value.
    pub(crate) width: usize,
    /// True if Redis would have the collection in a compact encoding.
    pub(crate) is_compact: fn(&Coll, &Settings) -> bool,
    /// Writes the replies of the element with this name, without the prefix, and value.
    pub(crate) emit: fn(&mut Reply<'_>, &[u8], &[u8]),
}

/// Executes HSCAN, SSCAN or ZSCAN: `args` are the command's. As in Redis the cursor is checked
/// first, then the key, and the options only if there is something to walk.
pub(crate) fn collection(ctx: &mut Ctx<'_>, args: &[&[u8]], walk: &Walk) -> Result<(), Error> {
    let key = args[1];
    let cursor = cursor(args[2])?;
    let seed = hash64(0, key);
    let place = position(&ctx.db.cursors, key, cursor);
    let now = ctx.db.expired_until(key);
    let Some(coll) = ctx.db.coll(key, walk.kind)? else {
        ctx.reply.raw(b"*2\r\n$1\r\n0\r\n*0\r\n");
        return Ok(());
    };
    let options = options(&args[3..], Some(walk.kind))?;
    let whole = (walk.is_compact)(coll, ctx.settings);
    let elements = coll.elements();
    let place = match place {
        _ if whole || cursor == 0 => None,
        None => find(coll, walk.prefix, seed, cursor)?,
        remembered => remembered,
    };
    let end = prefix_end(walk.prefix);
    // Other types pass through this unchanged.
    let hash = Fields::new(coll, now);
    let to = end.as_deref().or(hash.end()).map_or(Bound::Unbounded, Bound::Excluded);
    let mut iter = elements.span(Bound::Included(place.as_deref().unwrap_or(walk.prefix)), to);
    let count = if whole { usize::MAX } else { options.count };
    let (mut buffer, mut found) = (Vec::new(), 0);
    let mut replies = Reply::new(&mut buffer, ctx.reply.proto());
    for (sub, val) in iter.by_ref().take(count) {
        let matches =
            |name: &[u8]| options.pattern.is_none_or(|pattern| parse::glob(pattern, name));
        let Some(name) = hash.field(&sub[walk.prefix.len()..]).filter(|name| matches(name)) else {
            continue;
        };
        cost::spend(cost::LOOKUP + sub.len() + val.len())?;
        if options.omits_values {
            replies.bulk(&name);
            found += 1;
        } else {
            (walk.emit)(&mut replies, &name, val);
            found += walk.width;
        }
    }
    let next = iter.next().map(|(sub, _)| Sub::from_slice(sub));
    let cursor = next.map_or(0, |sub| {
        let cursor = cursor_of(seed, &sub);
        ctx.db.cursors.remember(cursor, sub);
        cursor
    });
    ctx.reply.array(2);
    ctx.reply.bulk(cursor.to_string().as_bytes());
    ctx.reply.array(found);
    ctx.reply.raw(&buffer);
    Ok(())
}

/// A cursor as Redis reads it (`strtoul`): decimal with an optional sign, no spaces; the empty
/// text is 0 and a minus sign wraps around.
pub(crate) fn cursor(text: &[u8]) -> Result<u64, Error> {
    let (negative, digits) = match text {
        [] => return Ok(0),
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        _ => (false, text),
    };
    let magnitude = std::str::from_utf8(digits)
        .ok()
        .filter(|digits| digits.bytes().all(|b| b.is_ascii_digit()))
        .and_then(|digits| digits.parse::<u64>().ok())
        .ok_or(Error::text("ERR invalid cursor"))?;
    Ok(if negative { magnitude.wrapping_neg() } else { magnitude })
}

/// Parses the options for a collection of this `kind`, or for SCAN. The last of each name counts.
pub(crate) fn options<'a>(mut args: &[&'a [u8]], kind: Option<Kind>) -> Result<Options<'a>, Error> {
    let mut options = Options { count: COUNT_DEFAULT, pattern: None, omits_values: false };
    loop {
        match args {
            [] => return Ok(options),
            [word, count, rest @ ..] if parse::is_word(word, "count") => {
                let count = parse::int(count)?;
                options.count =
                    usize::try_from(count).ok().filter(|&n| n > 0).ok_or(Error::Syntax)?;
                args = rest;
            }
            [word, pattern, rest @ ..] if parse::is_word(word, "match") => {
                options.pattern = Some(pattern);
                args = rest;
            }
            [word, rest @ ..] if parse::is_word(word, "novalues") => {
                if kind != Some(Kind::Hash) {
                    return Err(Error::text("ERR NOVALUES option can only be used in HSCAN"));
                }
                (options.omits_values, args) = (true, rest);
            }
            _ => return Err(Error::Syntax),
        }
    }
}

/// Returns the element that a cursor of `key` stands for, if it is cached.
pub(super) fn position(cursors: &Cursors, key: &[u8], cursor: u64) -> Option<Sub> {
    cursors.get(cursor).filter(|sub| cursor_of(hash64(0, key), sub) == cursor).cloned()
}

/// Searches for the element at which a forgotten cursor resumes.
pub(super) fn find(coll: &Coll, prefix: &[u8], seed: u64, cursor: u64) -> Result<Option<Sub>, Gap> {
    let sought = Sought::Cursor { seed, cursor };
    coll.search(Range { count: 1, ..Range::prefixed(prefix) }, || sought.clone())?;
    Ok(coll.elements().prefixed(prefix).find(|it| sought.matches(*it)).map(|it| it.0.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::cursors::Cursors;
    use crate::testing::Harness;
    use quorate_base::Prng;
    use std::collections::BTreeSet;

    const WALK: Walk = Walk {
        kind: Kind::Set,
        prefix: b"",
        width: 1,
        is_compact: |coll, settings| coll.len() <= settings.set_max_listpack_entries,
        emit: |reply, name, _| reply.bulk(name),
    };

    fn call(harness: &mut Harness, cursor: u64, count: u32) -> (u64, Vec<u32>) {
        let (mut out, mut prng) = (Vec::new(), Prng::new(1));
        let mut ctx = Ctx {
            db: &mut harness.db,
            prng: &mut prng,
            reply: Reply::new(&mut out, Default::default()),
            settings: &harness.settings,
            now: harness.now,
            in_transaction: false,
            retried: false,
            blocked: None,
        };
        let (cursor, count) = (cursor.to_string(), count.to_string());
        let args: [&[u8]; 5] = [b"sscan", b"key", cursor.as_bytes(), b"count", count.as_bytes()];
        collection(&mut ctx, &args, &WALK).expect("the walk goes on");
        let text = String::from_utf8(out).expect("text");
        let mut bulks = text.split("\r\n").filter(|l| !l.starts_with(['$', '*']) && !l.is_empty());
        let next: u64 = bulks.next().expect("a cursor").parse().expect("a number");
        assert!(next < 1 << 53, "JavaScript has no number {next}");
        (next, bulks.map(|b| b.trim_start_matches('x').parse().expect("a number")).collect())
    }

    fn change(harness: &mut Harness, n: u32, add: bool) {
        let now = harness.now;
        harness.db.iter_mut().for_each(|k| k.begin_batch(harness.index, now));
        // A common prefix longer than any cursor.
        let sub = format!("xxxxxxxxxxxxxxxxxxxx{n:06}");
        let mut coll = harness.db.open(b"key", Kind::Set).expect("a set");
        if add {
            coll.put(sub.as_bytes(), b"");
        } else {
            coll.remove(sub.as_bytes());
        }
        drop(coll);
        harness.db.iter_mut().for_each(|k| drop(k.take_batch()));
        harness.index += 1;
    }

    #[test]
    fn what_stays_is_returned_whatever_comes_and_goes() {
        for (seed, forget) in [(1, false), (2, false), (3, true), (4, true)] {
            let (mut harness, mut prng) = (Harness::new(1), Prng::new(seed));
            (0..1000).for_each(|n| change(&mut harness, n * 3, true));
            // Multiples of 9 stay.
            let mut missing: BTreeSet<u32> = (0..334).map(|n| n * 9).collect();
            let (mut cursor, mut calls) = (0, 0);
            loop {
                let (next, seen) = call(&mut harness, cursor, 10);
                missing.retain(|n| !seen.contains(n));
                for _ in 0..4 {
                    let n = prng.below(3000) as u32;
                    if !n.is_multiple_of(9) {
                        change(&mut harness, n, prng.below(2) == 0);
                    }
                }
                if forget && prng.below(20) == 0 {
                    harness.db.cursors = Cursors::default();
                }
                calls += 1;
                assert!(calls < 2000, "the walk does not end");
                cursor = next;
                if cursor == 0 {
                    break;
                }
            }
            assert!(missing.is_empty(), "seed {seed} missed {missing:?}");
        }
    }

    #[test]
    fn small_collections_come_whole() {
        let mut harness = Harness::new(1);
        (0..128).for_each(|n| change(&mut harness, n, true));
        assert_eq!(call(&mut harness, 77, 1), (0, (0..128).collect()));
    }

    #[test]
    fn cursors_are_read_as_strtoul_does() {
        for (text, want) in [
            ("0", Some(0)),
            ("", Some(0)),
            ("+7", Some(7)),
            ("-1", Some(u64::MAX)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            (" 1", None),
            ("1x", None),
            ("-", None),
        ] {
            assert_eq!(cursor(text.as_bytes()).ok(), want, "{text}");
        }
    }
}

//! Bitmaps: strings seen as bits. Bit 0 is the highest bit of the first byte.

use crate::command::demand::Demand;
use crate::command::{Ctx, Destination, KeyUse, Keys, Spec};
use crate::commands::demand::parts;
use crate::commands::string::{clamped_range, inclusive_range};
use crate::cost;
use crate::error::Error;
use crate::keyspace::Expiry;
use crate::keyspace::events::Classes;
use crate::parse::{int, integer, is_word};
use std::ops::Range;

mod bitfield;

/// BITOP: the destination and the sources.
const FROM_SECOND: Keys = Keys::Range { first: 2, last: -1, step: 1 };

/// The family's commands.
pub(crate) const COMMANDS: &[Spec] =
    &[SETBIT, GETBIT, BITCOUNT, BITPOS, BITOP, bitfield::BITFIELD, bitfield::BITFIELD_RO];

/// A bit's position. With `field_bits` a leading `#` counts in fields of that many bits.
fn bit_offset(bytes_max: usize, text: &[u8], field_bits: Option<u32>) -> Result<u64, Error> {
    let offset = match (text, field_bits) {
        ([b'#', number @ ..], Some(bits)) => {
            integer(number).and_then(|n| n.checked_mul(i64::from(bits)))
        }
        _ => integer(text),
    };
    offset
        .and_then(|offset| u64::try_from(offset).ok())
        .filter(|offset| offset / 8 < bytes_max as u64)
        .ok_or(Error::text("ERR bit offset is not an integer or out of range"))
}

/// The bytes that hold the bits `from..=to`.
fn bytes_of((from, to): (u64, u64)) -> Range<usize> {
    (from / 8) as usize..(to / 8) as usize + 1
}

const BIT: Demand = Demand::Bytes(|args, len| {
    let offset = bit_offset(usize::MAX, args[2], None).ok()?.min(8 * len as u64 - 1);
    parts::bytes(bytes_of((offset, offset)))
});

const SETBIT: Spec = Spec::grow("setbit", 4, Keys::FIRST, setbit)
    .needs_agreement()
    .demands(BIT)
    .doc("key offset value", "Sets or clears a bit of a string.");

fn setbit(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = args[1];
    let offset = bit_offset(ctx.settings.proto_max_bulk_len, args[2], None)?;
    let on = match integer(args[3]) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(Error::text("ERR bit is not an integer or out of range")),
    };
    let (at, mask) = ((offset / 8) as usize, 0x80 >> (offset % 8));
    let old = ctx.db.substring(key, |_| at..at + 1)?.and_then(|it| it.first().copied());
    let byte = old.unwrap_or(0);
    let new = if on { byte | mask } else { byte & !mask };
    if old != Some(new) {
        ctx.check_growth(key, at + 1)?;
        ctx.db.patch_string(key, at, &[new])?;
        ctx.db.notify(Classes::STRING, "setbit", key);
    }
    ctx.reply.int(i64::from(byte & mask != 0));
    Ok(())
}

const GETBIT: Spec = Spec::read("getbit", 3, Keys::FIRST, getbit)
    .fast()
    .demands(BIT)
    .doc("key offset", "Returns a bit of a string.");

fn getbit(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let offset = bit_offset(ctx.settings.proto_max_bulk_len, args[2], None)?;
    let value = ctx.db.substring(args[1], |_| bytes_of((offset, offset)))?.unwrap_or_default();
    let byte = value.first().copied().unwrap_or(0);
    ctx.reply.int(i64::from(byte & 0x80 >> (offset % 8) != 0));
    Ok(())
}

/// True for BIT, false for BYTE.
fn unit_is_bit(word: &[u8]) -> Result<bool, Error> {
    if is_word(word, "BIT") {
        Ok(true)
    } else if is_word(word, "BYTE") {
        Ok(false)
    } else {
        Err(Error::Syntax)
    }
}

/// How a command resolves the ends of a range, see [`inclusive_range`].
type Resolve = fn(i64, i64, u64) -> Option<(u64, u64)>;

/// The first and last bit of a range of bytes or bits of a string of `len` bytes.
fn bit_range(
    resolve: Resolve,
    (start, end): (i64, i64),
    in_bits: bool,
    len: usize,
) -> Option<(u64, u64)> {
    let len = len as u64;
    if in_bits {
        return resolve(start, end, len * 8);
    }
    resolve(start, end, len).map(|(from, to)| (from * 8, to * 8 + 7))
}

/// The bytes that the arguments `[start [end [BYTE|BIT]]]` may cover.
fn range_demand(range: &[&[u8]], len: usize) -> Option<Vec<Range<usize>>> {
    let bound = |at: usize, default| range.get(at).map_or(Some(default), |it| integer(it));
    let in_bits = range.get(2).is_some_and(|it| is_word(it, "BIT"));
    parts::bytes(bytes_of(bit_range(clamped_range, (bound(0, 0)?, bound(1, -1)?), in_bits, len)?))
}

const BITCOUNT: Spec = Spec::read("bitcount", -2, Keys::FIRST, bitcount)
    .demands(Demand::Bytes(|args, len| range_demand(&args[2..], len)))
    .doc("key [start end [BYTE|BIT]]", "Counts the bits that are set.");

fn bitcount(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (start, end, in_bits) = match args.len() {
        2 => (0, -1, false),
        4 => (int(args[2])?, int(args[3])?, false),
        5 => (int(args[2])?, int(args[3])?, unit_is_bit(args[4])?),
        _ => return Err(Error::Syntax),
    };
    let mut bits = None;
    let window = ctx.db.substring(args[1], |len| {
        bits = bit_range(inclusive_range, (start, end), in_bits, len);
        bits.map_or(0..0, bytes_of)
    })?;
    let count = window
        .zip(bits)
        .map_or(0, |(window, (from, to))| count_ones(&window, from % 8, to - from / 8 * 8));
    ctx.reply.int(count as i64);
    Ok(())
}

/// The set bits from `from` to `to`, both inclusive and within `bytes`.
fn count_ones(bytes: &[u8], from: u64, to: u64) -> u64 {
    let window = &bytes[(from / 8) as usize..=(to / 8) as usize];
    let (words, rest) = window.as_chunks();
    let whole: u64 = words.iter().map(|w| u64::from(u64::from_ne_bytes(*w).count_ones())).sum();
    let rest: u64 = rest.iter().map(|b| u64::from(b.count_ones())).sum();
    let before = window[0] & !(0xff >> (from % 8));
    let after = window[window.len() - 1] & (0x7f >> (to % 8));
    whole + rest - u64::from(before.count_ones() + after.count_ones())
}

const BITPOS: Spec = Spec::read("bitpos", -3, Keys::FIRST, bitpos)
    .demands(Demand::Bytes(|args, len| range_demand(&args[3..], len)))
    .doc("key bit [start [end [BYTE|BIT]]]", "Finds the first bit that is set, or clear.");

fn bitpos(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let bit = int(args[2])?;
    if bit != 0 && bit != 1 {
        return Err(Error::text("ERR The bit argument must be 1 or 0."));
    }
    if args.len() > 6 {
        return Err(Error::Syntax);
    }
    let start = args.get(3).map_or(Ok(0), |arg| int(arg))?;
    let in_bits = args.get(5).map_or(Ok(false), |arg| unit_is_bit(arg))?;
    let end = args.get(4).map(|arg| int(arg)).transpose()?;
    let mut bits = None;
    let window = ctx.db.substring(args[1], |len| {
        bits = bit_range(clamped_range, (start, end.unwrap_or(-1)), in_bits, len);
        bits.map_or(0..0, bytes_of)
    })?;
    let Some(window) = window else {
        ctx.reply.int(if bit == 1 { -1 } else { 0 });
        return Ok(());
    };
    let position = match bits {
        None => -1,
        Some((from, to)) => match first_bit(&window, from % 8, to - from / 8 * 8, bit == 1) {
            Some(position) => (position + from / 8 * 8) as i64,
            // Without an end, clear bits follow the string.
            None if bit == 0 && end.is_none() => to as i64 + 1,
            None => -1,
        },
    };
    ctx.reply.int(position);
    Ok(())
}

/// The first bit that is `set` (or clear) from `from` to `to`, both inclusive and within `bytes`.
fn first_bit(bytes: &[u8], from: u64, to: u64, set: bool) -> Option<u64> {
    let (first, last) = ((from / 8) as usize, (to / 8) as usize);
    let skipped = if set { 0 } else { 0xff };
    // XOR turns the wanted bits into ones.
    let head = (bytes[first] ^ skipped) & (0xff >> (from % 8));
    let found = if head != 0 {
        first
    } else {
        let window = &bytes[first + 1..=last];
        let (words, _) = window.as_chunks::<8>();
        let passed = words.iter().take_while(|word| **word == [skipped; 8]).count() * 8;
        let rest = window[passed..].iter().position(|&b| b != skipped)?;
        first + 1 + passed + rest
    };
    let ones = if found == first { head } else { bytes[found] ^ skipped };
    let position = found as u64 * 8 + u64::from(ones.leading_zeros());
    (position <= to).then_some(position)
}

/// How BITOP combines bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// In the first source and no other.
    Diff,
    /// In another source, but not in the first.
    Diff1,
    /// In the first source and another.
    AndOr,
    /// In exactly one source.
    One,
}

const BITOP: Spec = Spec::grow("bitop", -4, FROM_SECOND, bitop)
    .stores_at(Destination::First)
    .uses_two(KeyUse::REPLACE, KeyUse::READ)
    .doc(
        "AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE destination key...",
        "Combines strings bit by bit into another.",
    );

fn bitop(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    const NAMES: [(&str, Operation); 8] = [
        ("AND", Operation::And),
        ("OR", Operation::Or),
        ("XOR", Operation::Xor),
        ("NOT", Operation::Not),
        ("DIFF", Operation::Diff),
        ("DIFF1", Operation::Diff1),
        ("ANDOR", Operation::AndOr),
        ("ONE", Operation::One),
    ];
    let known = if ctx.settings.has_fixed_options { &NAMES[..4] } else { &NAMES };
    let &(name, operation) = known.iter().find(|it| is_word(args[1], it.0)).ok_or(Error::Syntax)?;
    let (target, sources) = (args[2], &args[3..]);
    if operation == Operation::Not && sources.len() != 1 {
        return Err(Error::text("ERR BITOP NOT must be called with a single source key."));
    }
    if matches!(operation, Operation::Diff | Operation::Diff1 | Operation::AndOr)
        && sources.len() < 2
    {
        return Err(Error::owned(format!(
            "ERR BITOP {name} must be called with at least two source keys."
        )));
    }
    let mut result = ctx.db.string(sources[0])?.unwrap_or_default().to_vec();
    if operation == Operation::Not {
        result.iter_mut().for_each(|byte| *byte = !*byte);
    }
    for source in sources {
        let found = ctx.db.loaded(source).is_some();
        ctx.db.notify_read(source, found);
    }
    // The bits of any later source.
    let mut later = Vec::new();
    for source in &sources[1..] {
        let bytes = ctx.db.string(source)?.unwrap_or_default();
        match operation {
            Operation::And => combine(&mut result, bytes, |a, b| a & b),
            Operation::Or => combine(&mut result, bytes, |a, b| a | b),
            Operation::Xor => combine(&mut result, bytes, |a, b| a ^ b),
            Operation::Diff => combine(&mut result, bytes, |a, b| a & !b),
            Operation::Diff1 | Operation::AndOr => combine(&mut later, bytes, |a, b| a | b),
            // Here `later` has the bits that were seen twice.
            Operation::One => {
                let mut both = result.clone();
                combine(&mut both, bytes, |a, b| a & b);
                combine(&mut later, &both, |a, b| a | b);
                combine(&mut result, bytes, |a, b| a | b);
            }
            Operation::Not => unreachable!("NOT has one source"),
        }
    }
    match operation {
        Operation::Diff1 => combine(&mut result, &later, |a, b| !a & b),
        Operation::AndOr => combine(&mut result, &later, |a, b| a & b),
        Operation::One => combine(&mut result, &later, |a, b| a & !b),
        _ => {}
    }
    if result.is_empty() {
        if ctx.db.delete(target)? {
            ctx.db.notify(Classes::GENERIC, "del", target);
        }
    } else {
        ctx.db.set_string(target, &result, Expiry::Never, true)?;
        ctx.db.notify(Classes::STRING, "set", target);
    }
    ctx.reply.int(result.len() as i64);
    Ok(())
}

/// Combines `other` into `result`, padding the shorter with zeros.
fn combine(result: &mut Vec<u8>, other: &[u8], operation: impl Fn(u8, u8) -> u8) {
    cost::charge(cost::of_bytes(result.len()));
    if result.len() < other.len() {
        result.resize(other.len(), 0);
    }
    let (common, tail) = result.split_at_mut(other.len());
    common.iter_mut().zip(other).for_each(|(a, b)| *a = operation(*a, *b));
    // Most operations leave the tail as it is.
    if operation(u8::MAX, 0) == 0 {
        tail.fill(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Harness;

    #[test]
    fn counts_and_positions_agree_with_bit_by_bit() {
        let mut prng = quorate_base::Prng::new(3);
        for len in 1..30 {
            let fill = [0, 0xff, 0x10][prng.below(3) as usize];
            let mut bytes = vec![fill; len];
            bytes[prng.below(len as u64) as usize] = prng.next_u64() as u8;
            let bits: Vec<bool> =
                (0..len * 8).map(|i| bytes[i / 8] & 0x80 >> (i % 8) != 0).collect();
            for _ in 0..50 {
                let from = prng.below(bits.len() as u64);
                let to = from + prng.below(bits.len() as u64 - from);
                let range = from as usize..=to as usize;
                let ones = bits[range.clone()].iter().filter(|&&bit| bit).count();
                assert_eq!(count_ones(&bytes, from, to), ones as u64);
                for set in [false, true] {
                    let want = bits[range.clone()].iter().position(|&bit| bit == set);
                    let want = want.map(|at| at as u64 + from);
                    assert_eq!(first_bit(&bytes, from, to, set), want, "{bytes:?} {from} {to}");
                }
            }
        }
    }

    #[test]
    fn clear_bits_follow_a_string_without_an_end() {
        let mut h = Harness::new(4);
        h.run_args(&[b"SET", b"k", b"\xff\xff"]);
        h.check("BITPOS k 0", ":16|");
        h.check("BITPOS k 0 1", ":16|");
        h.check("BITPOS k 0 2", ":-1|");
        h.check("BITPOS k 0 0 -1", ":-1|");
        h.check("BITPOS k 1 -100 -200", ":0|");
        h.check("BITCOUNT k -100 -200", ":0|");
        h.check("BITPOS absent 0", ":0|");
        h.check("BITPOS absent 1", ":-1|");
        h.check("BITPOS k 2", "-ERR The bit argument must be 1 or 0.|");
    }

    #[test]
    fn sources_are_padded_with_zeros() {
        let mut h = Harness::new(4);
        h.check("MSET a abc b a", "+OK|");
        h.check("BITOP AND d a b", ":3|");
        h.check("GET d", "$3|a\0\0|");
        h.check("BITOP OR d b a", ":3|");
        h.check("GET d", "$3|abc|");
        h.check("BITOP XOR a a a", ":3|");
        h.check("BITCOUNT a", ":0|");
        h.check("BITCOUNT missing 1", "-ERR syntax error|");
        h.check("BITOP NOT a absent", ":0|");
        h.check("GET a", "$-1|");
        h.check("BITOP NOT d a b", "-ERR BITOP NOT must be called with a single source key.|");
    }

    #[test]
    fn bits_are_set_from_the_high_end() {
        let mut h = Harness::new(4);
        h.check("SETBIT k 1 1", ":0|");
        h.check("SETBIT k 7 1", ":0|");
        h.check("GET k", "$1|A|");
        h.check("SETBIT k 1 0", ":1|");
        h.check("GETBIT k 7", ":1|");
        h.check("GETBIT k 700", ":0|");
        h.check("SETBIT k 4294967296 1", "-ERR bit offset is not an integer or out of range|");
        h.check("SETBIT k 0 2", "-ERR bit is not an integer or out of range|");
    }
}

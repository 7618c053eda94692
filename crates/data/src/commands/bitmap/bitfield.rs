//! BITFIELD: integers of any width at any bit.

use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Spec, has_option};
use crate::commands::bitmap::bit_offset;
use crate::error::Error;
use crate::keyspace::events::Classes;
use crate::parse::{int, integer, is_word};
use quorate_base::limits::VALUE_BYTES_MAX;
use smallvec::SmallVec;

/// The most bytes that an unaligned 64-bit field can span.
const WINDOW_BYTES: usize = 9;

/// Where a field is and how it is read.
#[derive(Clone, Copy)]
struct Field {
    signed: bool,
    bits: u32,
    offset: u64,
}

#[derive(Clone, Copy)]
enum Operation {
    Get,
    Set(i64),
    Increment(i64),
}

/// What happens to a value that does not fit its field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

struct Step {
    field: Field,
    operation: Operation,
    overflow: Overflow,
}

const FIELDS: Demand = Demand::Bytes(|args, _| {
    Some(parse(VALUE_BYTES_MAX, &args[2..]).ok()?.iter().map(Step::bytes).collect())
});

pub(super) const BITFIELD: Spec = Spec::grow("bitfield", -2, Keys::FIRST, bitfield)
    .merges_whole()
    .needs_agreement_if(|args| has_option(args, 2, "set") || has_option(args, 2, "incrby"))
    .uses_by_options(bitfield_use)
    .demands(FIELDS)
    .doc("key [operation]...", "Reads and changes integers of any width within a string.");

/// Without SET and INCRBY it only reads.
fn bitfield_use(args: &[&[u8]]) -> KeyUse {
    let mut operations = args.get(2..).unwrap_or_default().chunks(3);
    let only_reads = operations.all(|op| op.len() == 3 && is_word(op[0], "get"));
    if only_reads { KeyUse::READ } else { KeyUse::CHANGE }
}

fn bitfield(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, steps) = (args[1], parse(ctx.settings.proto_max_bulk_len, &args[2..])?);
    let len = ctx.db.string_len(key)?.unwrap_or(0);
    // The string grows to hold all fields before any is written, though all of them may fail.
    let needed = steps.iter().filter(|step| step.operation.writes()).map(Step::end_byte).max();
    if needed.is_none() {
        let found = ctx.db.loaded(key).is_some();
        ctx.db.notify_read(key, found);
    }
    let grows = needed.is_some_and(|needed| needed > len);
    if let Some(needed) = needed.filter(|_| grows) {
        ctx.check_growth(key, needed)?;
        ctx.db.patch_string(key, needed, &[])?;
    }
    let mut changed = false;
    ctx.reply.array(steps.len());
    for step in &steps {
        match execute(ctx, key, step, &mut changed)? {
            Some(value) => {
                changed |= grows && step.operation.writes();
                ctx.reply.int(value);
            }
            None => ctx.reply.null(),
        }
    }
    if changed {
        ctx.db.notify(Classes::STRING, "setbit", key);
    }
    Ok(())
}

pub(super) const BITFIELD_RO: Spec = Spec::read("bitfield_ro", -2, Keys::FIRST, read_only)
    .fast()
    .demands(FIELDS)
    .doc("key [(GET encoding offset)]...", "Reads integers of any width within a string.");

fn read_only(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let steps = parse(ctx.settings.proto_max_bulk_len, &args[2..])?;
    if steps.iter().any(|step| step.operation.writes()) {
        return Err(Error::text("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let entry = ctx.db.entry(args[1])?;
    if entry.is_some_and(|it| it.coll().is_some()) {
        return Err(Error::WrongType);
    }
    ctx.reply.array(steps.len());
    for step in &steps {
        let value = entry.and_then(|it| it.substring(step.bytes())).unwrap_or_default();
        ctx.reply.int(step.field.read(&value) as i64);
    }
    Ok(())
}

/// Executes a step and returns its reply; `None` on overflow in FAIL mode.
fn execute(
    ctx: &mut Ctx<'_>,
    key: &[u8],
    step: &Step,
    changed: &mut bool,
) -> Result<Option<i64>, Error> {
    let field = step.field;
    let value = ctx.db.substring(key, |_| step.bytes())?.unwrap_or_default();
    let old = field.read(&value);
    let wanted = match step.operation {
        Operation::Get => return Ok(Some(old as i64)),
        // An unsigned field takes the bits of a negative number.
        Operation::Set(new) if !field.signed => i128::from(new as u64),
        Operation::Set(new) => i128::from(new),
        Operation::Increment(increment) => old + i128::from(increment),
    };
    let Some(new) = field.fit(wanted, step.overflow) else { return Ok(None) };
    if new != old {
        let first = (field.offset / 8) as usize;
        let mut window = [0; WINDOW_BYTES];
        let window = &mut window[..step.end_byte() - first];
        window.copy_from_slice(&value);
        field.write(window, new);
        ctx.db.patch_string(key, first, window)?;
        *changed = true;
    }
    Ok(Some(if matches!(step.operation, Operation::Set(_)) { old } else { new } as i64))
}

fn parse(bytes_max: usize, words: &[&[u8]]) -> Result<SmallVec<[Step; 4]>, Error> {
    let mut steps = SmallVec::new();
    let mut overflow = Overflow::Wrap;
    let mut words = words;
    while let [word, rest @ ..] = words {
        words = match rest {
            [mode, after @ ..] if is_word(word, "OVERFLOW") => {
                overflow = Overflow::parse(mode)?;
                after
            }
            [field, offset, after @ ..] if is_word(word, "GET") => {
                let field = Field::parse(bytes_max, field, offset)?;
                steps.push(Step { field, operation: Operation::Get, overflow });
                after
            }
            [field, offset, number, after @ ..] => {
                let operation = if is_word(word, "SET") {
                    Operation::Set
                } else if is_word(word, "INCRBY") {
                    Operation::Increment
                } else {
                    return Err(Error::Syntax);
                };
                let field = Field::parse(bytes_max, field, offset)?;
                steps.push(Step { field, operation: operation(int(number)?), overflow });
                after
            }
            _ => return Err(Error::Syntax),
        };
    }
    Ok(steps)
}

impl Step {
    fn bytes(&self) -> std::ops::Range<usize> {
        (self.field.offset / 8) as usize..self.end_byte()
    }

    /// The first byte after the field.
    fn end_byte(&self) -> usize {
        (self.field.offset + u64::from(self.field.bits)).div_ceil(8) as usize
    }
}

impl Operation {
    fn writes(self) -> bool {
        !matches!(self, Self::Get)
    }
}

impl Overflow {
    fn parse(word: &[u8]) -> Result<Self, Error> {
        [("WRAP", Self::Wrap), ("SAT", Self::Saturate), ("FAIL", Self::Fail)]
            .into_iter()
            .find_map(|(name, mode)| is_word(word, name).then_some(mode))
            .ok_or(Error::text("ERR Invalid OVERFLOW type specified"))
    }
}

impl Field {
    fn parse(bytes_max: usize, kind: &[u8], offset: &[u8]) -> Result<Self, Error> {
        let parsed = match kind {
            [b'i', bits @ ..] => integer(bits).filter(|bits| (1..=64).contains(bits)),
            [b'u', bits @ ..] => integer(bits).filter(|bits| (1..=63).contains(bits)),
            _ => None,
        };
        let bits = parsed.ok_or(Error::text(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
             supported but i64 is.",
        ))? as u32;
        Ok(Self {
            signed: kind[0] == b'i',
            bits,
            offset: bit_offset(bytes_max, offset, Some(bits))?,
        })
    }

    /// Reads the field from those of its bytes that exist.
    fn read(self, bytes: &[u8]) -> i128 {
        let mut window = [0; 16];
        window[..bytes.len()].copy_from_slice(bytes);
        // The field's highest bit moves to the top; shifting back extends the sign.
        let top = u128::from_be_bytes(window) << (self.offset % 8);
        if self.signed {
            top as i128 >> (128 - self.bits)
        } else {
            (top >> (128 - self.bits)) as i128
        }
    }

    /// Writes `value` into `window`, which begins with the byte of the field's first bit.
    fn write(self, window: &mut [u8], value: i128) {
        let mut wide = [0; 16];
        wide[..window.len()].copy_from_slice(window);
        let shift = 128 - self.bits - (self.offset % 8) as u32;
        let mask = (1u128 << self.bits) - 1;
        let kept = u128::from_be_bytes(wide) & !(mask << shift);
        let wide = (kept | (value as u128 & mask) << shift).to_be_bytes();
        window.copy_from_slice(&wide[..window.len()]);
    }

    /// Applies the overflow mode to `value`; `None` if it overflows in FAIL mode. SAT always clamps
    /// to the nearer limit. (Redis picks the far one for a SET below the field's maximum minus 2^63
    /// - 1, because its own arithmetic overflows.)
    fn fit(self, value: i128, overflow: Overflow) -> Option<i128> {
        let (least, most) = if self.signed {
            (-(1i128 << (self.bits - 1)), (1i128 << (self.bits - 1)) - 1)
        } else {
            (0, (1i128 << self.bits) - 1)
        };
        if (least..=most).contains(&value) {
            return Some(value);
        }
        match overflow {
            Overflow::Fail => None,
            Overflow::Saturate => Some(value.clamp(least, most)),
            Overflow::Wrap if self.signed => Some(value << (128 - self.bits) >> (128 - self.bits)),
            Overflow::Wrap => Some(value & most),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    #[test]
    fn fields_overflow_as_asked() {
        let mut h = Harness::new(4);
        h.check("BITFIELD k INCRBY i5 100 1 GET u4 0", "*2|:1|:0|");
        h.check("BITFIELD k SET u8 #1 255", "*1|:0|");
        h.check("BITFIELD k INCRBY u8 #1 1", "*1|:0|");
        h.check("BITFIELD k OVERFLOW SAT INCRBY u8 #1 300", "*1|:255|");
        h.check("BITFIELD k OVERFLOW FAIL INCRBY u8 #1 1", "*1|$-1|");
        h.check("BITFIELD wide SET i64 3 -1 GET i64 3 GET u4 0", "*3|:0|:-1|:1|");
        h.check("BITFIELD k OVERFLOW SAT SET i8 0 200", "*1|:0|");
        h.check("BITFIELD k GET i8 0", "*1|:127|");
        h.check("BITFIELD k", "*0|");
    }

    #[test]
    fn errors_follow_redis() {
        let mut h = Harness::new(4);
        let kind = "-ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
                    supported but i64 is.|";
        h.check("BITFIELD k GET u64 0", kind);
        h.check("BITFIELD k GET x8 0", kind);
        h.check("BITFIELD k GET u8", "-ERR syntax error|");
        h.check("BITFIELD k OVERFLOW x", "-ERR Invalid OVERFLOW type specified|");
        h.check("BITFIELD_RO k SET u8 0 1", "-ERR BITFIELD_RO only supports the GET subcommand|");
        h.check("GET k", "$-1|");
    }

    #[test]
    fn failed_writes_grow_the_string_all_the_same() {
        let mut h = Harness::new(4);
        h.check("BITFIELD k OVERFLOW FAIL SET u8 8 256", "*1|$-1|");
        h.check("GET k", "$2|\0\0|");
    }
}

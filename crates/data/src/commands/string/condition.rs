//! Conditions on a string's value or digest, and the commands `DELEX` and `DIGEST`.

use super::{Classes, Ctx, Demand, Depth, Error, KeyUse, Keys, Spec, is_word};
use quorate_base::hash::checksum;

const DIGEST_DIGITS: usize = 16;

/// The option `IFEQ`, `IFNE`, `IFDEQ` or `IFDNE`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Condition {
    is_negated: bool,
    uses_digest: bool,
}

impl Condition {
    pub(super) const EQUAL: Self = Self { is_negated: false, uses_digest: false };

    pub(super) fn parse(word: &[u8]) -> Option<Self> {
        let at = ["IFEQ", "IFNE", "IFDEQ", "IFDNE"].iter().position(|name| is_word(word, name))?;
        Some(Self { is_negated: at % 2 == 1, uses_digest: at >= 2 })
    }

    /// A missing value equals nothing.
    pub(super) fn is_met(self, value: Option<&[u8]>, operand: &[u8]) -> Result<bool, Error> {
        let is_equal = match value {
            Some(_) if self.uses_digest && operand.len() != DIGEST_DIGITS => {
                return Err(Error::text("ERR must be exactly 16 hexadecimal characters"));
            }
            Some(value) if self.uses_digest => {
                digest_of(value).as_bytes().eq_ignore_ascii_case(operand)
            }
            value => value == Some(operand),
        };
        Ok(is_equal != self.is_negated)
    }
}

/// Whether a call of `SET` compares the old value.
pub(crate) fn compares(args: &[&[u8]]) -> bool {
    args.iter().skip(3).any(|word| Condition::parse(word).is_some())
}

/// XXH3, as in Redis, since clients compute it too.
fn digest_of(value: &[u8]) -> String {
    format!("{:016x}", checksum(value))
}

pub(super) const DIGEST: Spec = Spec::read("digest", 2, Keys::FIRST, digest)
    .fast()
    .demands(Demand::Record(Depth::Value))
    .doc("key", "Returns the hash of a string.");

fn digest(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    match ctx.db.string(args[1])? {
        Some(value) => ctx.reply.bulk(digest_of(value).as_bytes()),
        None => ctx.reply.null(),
    }
    Ok(())
}

pub(super) const DELEX: Spec = Spec::write("delex", -2, Keys::FIRST, delex)
    .needs_agreement()
    .fast()
    .uses_by_options(|args| if args.len() > 2 { KeyUse::TAKE } else { KeyUse::DELETE })
    .frees_space()
    .demands(Demand::Record(Depth::Value))
    .doc(
        "key [IFEQ value|IFNE value|IFDEQ digest|IFDNE digest]",
        "Deletes a key if its value meets a condition.",
    );

fn delex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    const NO_STRING: Error =
        Error::text("ERR Key should be of string type if conditions are specified");
    const INVALID: Error = Error::text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    let is_met = match *args {
        [_, _] => true,
        [_, key, word, operand] => match ctx.db.string(key) {
            Err(Error::WrongType) => return Err(NO_STRING),
            Ok(None) => false,
            value => Condition::parse(word).ok_or(INVALID)?.is_met(value?, operand)?,
        },
        _ => return Err(Error::WrongArity(DELEX.name.into())),
    };
    let is_deleted = is_met && ctx.db.delete(args[1])?;
    if is_deleted {
        ctx.db.notify(Classes::GENERIC, "del", args[1]);
    }
    ctx.reply.int(is_deleted.into());
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Harness;

    #[test]
    fn conditional_writes_reply_as_in_redis_8() {
        let mut h = Harness::new(1);
        h.check("SET a hello IFDEQ x", "$-1|");
        h.check("SET a hello IFDNE x", "+OK|");
        h.check("DIGEST a", "$16|9555e8555c62dcfd|");
        h.check("SET a b IFNE hello", "$-1|");
        h.check("SET a b IFDEQ x", "-ERR must be exactly 16 hexadecimal characters|");
        h.check("DELEX a IFDNE 9555E8555C62DCFD", ":0|");
        h.check("DELEX a IFDEQ 9555e8555c62dcfd", ":1|");
        h.check("DELEX a IFNE x", ":0|");
        h.check("MSETEX 2 a 1 b 2 NX EX 100", ":1|");
        h.check("MSETEX 2 a 3 c 3 XX", ":0|");
        h.check("MSETEX 2 a 3", "-ERR wrong number of key-value pairs|");
        h.check("MSETEX 1 a 4 KEEPTTL", ":1|");
        h.check("TTL a", ":100|");
        h.check("MGET a b c", "*3|$1|4|$1|2|$-1|");
    }
}

//! The increments of INCRBY, HINCRBYFLOAT, ZINCRBY, PFADD and similar commands.
//!
//! ```text
//! amount  0 │ i64     1 │ text     2 │ f64 bits     3 │ bytes: ( register u16 │ count u8 ) …
//!         4 │ f64 bits: at least     5 │ f64 bits: at most
//! ```

use crate::parse;
use crate::types::hyperloglog;
use crate::types::string::decimal;
use crate::types::zset::score_of;
use crate::value::entry::Kind;
use crate::value::long_double::LongDouble;
use crate::value::sorted::Val;
use quorate_base::codec::{Reader, put_bytes};

#[cfg(test)]
thread_local! {
    /// The calls of [`Amount::add_to`], by which tests measure work.
    pub(super) static ADDITIONS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// An amount, in the arithmetic of the command that adds it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Amount {
    /// An integer increment.
    Integer(i64),
    /// A decimal increment, as text.
    Decimal(Val),
    /// A score increment.
    Score(f64),
    /// Lower bounds for HyperLogLog registers.
    Registers(hyperloglog::Raised),
    /// `ZADD GT`: raises a lower score to this one.
    AtLeast(f64),
    /// `ZADD LT`: lowers a higher score to this one.
    AtMost(f64),
}

impl Amount {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Integer(by) => {
                out.push(0);
                out.extend_from_slice(&by.to_le_bytes());
            }
            Self::Decimal(by) => {
                out.push(1);
                put_bytes(out, by);
            }
            Self::Score(by) => {
                out.push(2);
                out.extend_from_slice(&by.to_le_bytes());
            }
            Self::Registers(by) => {
                out.push(3);
                put_bytes(out, by.as_bytes());
            }
            Self::AtLeast(bound) | Self::AtMost(bound) => {
                out.push(if matches!(self, Self::AtLeast(_)) { 4 } else { 5 });
                out.extend_from_slice(&bound.to_le_bytes());
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match reader.u8()? {
            0 => Self::Integer(reader.u64()?.cast_signed()),
            1 => Self::Decimal(Val::from_slice(reader.bytes()?)),
            2 => Self::Score(f64::from_bits(reader.u64()?)),
            3 => Self::Registers(hyperloglog::Raised::from_bytes(reader.bytes()?)?),
            4 => Self::AtLeast(read_bound(reader)?),
            5 => Self::AtMost(read_bound(reader)?),
            _ => return None,
        })
    }

    /// Whether the amount applies to a key of this type.
    pub(super) fn fits(&self, kind: Kind) -> bool {
        match self {
            Self::Integer(_) | Self::Decimal(_) => kind != Kind::Zset,
            Self::Score(_) | Self::AtLeast(_) | Self::AtMost(_) => kind == Kind::Zset,
            Self::Registers(_) => kind == Kind::String,
        }
    }

    /// Returns the starting value when nothing was assigned.
    pub(super) fn zero(&self) -> Val {
        match self {
            Self::Integer(_) | Self::Decimal(_) => Val::from_slice(b"0"),
            Self::Score(_) => Val::from_slice(&0f64.to_le_bytes()),
            Self::Registers(_) => Val::from_vec(hyperloglog::empty()),
            Self::AtLeast(bound) | Self::AtMost(bound) => Val::from_slice(&bound.to_le_bytes()),
        }
    }

    /// Whether [`Amount::add_to`] gives the true sum.
    pub(super) fn adds_to(&self, value: &[u8]) -> bool {
        match self {
            Self::Integer(by) => match parse::integer(value) {
                Some(value) => value.checked_add(*by).is_some(),
                None => decimal_sum(value, by.to_string().as_bytes()).is_some(),
            },
            Self::Decimal(by) => decimal_sum(value, by).is_some(),
            Self::Score(by) => !(score_of(value) + by).is_nan(),
            Self::Registers(_) => value.starts_with(b"HYLL"),
            Self::AtLeast(_) | Self::AtMost(_) => true,
        }
    }

    /// Returns the command that adds it, without a key.
    pub(super) fn command(&self) -> String {
        match self {
            Self::Integer(by) => format!("INCRBY {by}"),
            Self::Decimal(by) => format!("INCRBYFLOAT {}", String::from_utf8_lossy(by)),
            Self::Score(by) => format!("ZINCRBY {by}"),
            Self::Registers(_) => "PFADD".into(),
            Self::AtLeast(bound) => format!("ZADD GT {bound}"),
            Self::AtMost(bound) => format!("ZADD LT {bound}"),
        }
    }

    /// Adds the amount to `value`. Integers wrap, which keeps addition order-independent. Returns
    /// `value` unchanged if it or the sum is not a number.
    pub(super) fn add_to(&self, value: &[u8]) -> Val {
        #[cfg(test)]
        ADDITIONS.set(ADDITIONS.get() + 1);
        let sum = match self {
            Self::Integer(by) => match parse::integer(value) {
                Some(value) => {
                    let sum = value.wrapping_add(*by);
                    Some(Val::from_slice(decimal(sum, &mut [0; 20])))
                }
                None => add_decimals(value, by.to_string().as_bytes()),
            },
            Self::Decimal(by) => add_decimals(value, by),
            Self::Score(by) => {
                let sum = score_of(value) + by;
                (!sum.is_nan()).then(|| Val::from_slice(&sum.to_le_bytes()))
            }
            Self::Registers(by) => by.add_to(value).map(Val::from_vec),
            Self::AtLeast(bound) => (*bound > score_of(value)).then(|| self.zero()),
            Self::AtMost(bound) => (*bound < score_of(value)).then(|| self.zero()),
        };
        sum.unwrap_or_else(|| Val::from_slice(value))
    }
}

fn read_bound(reader: &mut Reader<'_>) -> Option<f64> {
    Some(f64::from_bits(reader.u64()?)).filter(|bound| !bound.is_nan())
}

fn decimal_sum(value: &[u8], by: &[u8]) -> Option<LongDouble> {
    LongDouble::parse(value)?.add(LongDouble::parse(by)?)
}

fn add_decimals(value: &[u8], by: &[u8]) -> Option<Val> {
    Some(Val::from_slice(decimal_sum(value, by)?.to_string().as_bytes()))
}

//! Owned replies, for storing, comparing and displaying.

use crate::token::take_value;
use crate::{Reply, ReplyError, Token};
use std::fmt;

/// How deeply aggregates may nest.
const DEPTH_MAX: usize = 256;

/// A complete reply. Attributes are skipped.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Value {
    /// A simple string.
    Simple(String),
    /// An error, including its prefix.
    Error(String),
    /// An integer.
    Int(i64),
    /// An integer of any size, as its digits.
    BigNumber(String),
    /// A floating-point number, kept as text so that `Value` is `Ord` and equality is exact. It
    /// parses as an `f64`.
    Double(String),
    /// A boolean.
    Bool(bool),
    /// A bulk string, or a verbatim one without its format.
    Bulk(Vec<u8>),
    /// Any of the nulls.
    Null,
    /// An array.
    Array(Vec<Value>),
    /// A set, in wire order.
    Set(Vec<Value>),
    /// An out-of-band message.
    Push(Vec<Value>),
    /// A map, in wire order.
    Map(Vec<(Value, Value)>),
}

impl Value {
    /// `+OK`
    pub fn ok() -> Self {
        Self::Simple("OK".into())
    }

    /// A bulk string.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(bytes.as_ref().to_vec())
    }

    /// Whether this is the simple string `text`.
    pub fn is_simple(&self, text: &str) -> bool {
        matches!(self, Self::Simple(simple) if simple == text)
    }

    /// Parses `bytes`, which must be exactly one reply.
    pub fn parse(mut bytes: &[u8]) -> Result<Self, ReplyError> {
        let value = Self::take(&mut bytes, 0)?;
        if bytes.is_empty() { Ok(value) } else { Err(ReplyError::Trailing) }
    }

    fn take(bytes: &mut &[u8], depth: usize) -> Result<Self, ReplyError> {
        if depth > DEPTH_MAX {
            return Err(ReplyError::TooDeep);
        }
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut token = Token::take(bytes)?.ok_or(ReplyError::Incomplete)?;
        while let Token::Attribute(pairs) = token {
            for _ in 0..pairs.saturating_mul(2) {
                take_value(bytes)?.ok_or(ReplyError::Incomplete)?;
            }
            token = Token::take(bytes)?.ok_or(ReplyError::Incomplete)?;
        }
        let mut member = || Self::take(bytes, depth + 1);
        // Do not preallocate: the announced length is untrusted.
        let mut members = |len| (0..len).map(|_| member()).collect::<Result<Vec<Self>, _>>();
        Ok(match token {
            Token::Simple(line) => Self::Simple(text(line)),
            Token::Error(line) => Self::Error(text(line)),
            Token::Int(number) => Self::Int(number),
            Token::BigNumber(digits) => Self::BigNumber(text(digits)),
            Token::Double(number) => Self::Double(number.into()),
            Token::Bool(value) => Self::Bool(value),
            Token::Bulk(bytes) | Token::Verbatim { text: bytes, .. } => Self::bulk(bytes),
            Token::Null | Token::NullBulk | Token::NullArray => Self::Null,
            Token::Array(len) => Self::Array(members(len)?),
            Token::Set(len) => Self::Set(members(len)?),
            Token::Push(len) => Self::Push(members(len)?),
            Token::Map(len) => {
                Self::Map((0..len).map(|_| Ok((member()?, member()?))).collect::<Result<_, _>>()?)
            }
            Token::Attribute(_) => unreachable!("attributes were taken before"),
        })
    }

    /// Writes the value as a server does in the protocol of `reply`.
    pub fn write(&self, reply: &mut Reply<'_>) {
        match self {
            Self::Simple(text) => reply.simple(text),
            Self::Error(text) => reply.error(text.as_bytes()),
            Self::Int(number) => reply.int(*number),
            Self::BigNumber(digits) => reply.big_number(digits.as_bytes()),
            Self::Double(number) => reply.double(number.parse().unwrap_or(f64::NAN)),
            Self::Bool(value) => reply.bool(*value),
            Self::Bulk(bytes) => reply.bulk(bytes),
            Self::Null => reply.null(),
            Self::Array(members) => {
                reply.array(members.len());
                members.iter().for_each(|member| member.write(reply));
            }
            Self::Set(members) => {
                reply.set(members.len());
                members.iter().for_each(|member| member.write(reply));
            }
            Self::Push(members) => {
                reply.push(members.len());
                members.iter().for_each(|member| member.write(reply));
            }
            Self::Map(pairs) => {
                reply.map(pairs.len());
                for (key, value) in pairs {
                    key.write(reply);
                    value.write(reply);
                }
            }
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Simple(text) => write!(f, "+{text}"),
            Self::Error(text) => write!(f, "-{text}"),
            Self::Int(number) => write!(f, "{number}"),
            Self::BigNumber(text) | Self::Double(text) => f.write_str(text),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Bulk(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::Null => f.write_str("nil"),
            Self::Array(members) => f.debug_list().entries(members).finish(),
            Self::Set(members) => f.debug_set().entries(members).finish(),
            Self::Push(members) => f.debug_tuple("Push").field(members).finish(),
            Self::Map(pairs) => f.debug_map().entries(pairs.iter().map(|(k, v)| (k, v))).finish(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Proto, ReplyDecoder};
    use proptest::prelude::*;

    fn values() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            "[a-zA-Z0-9 ]{0,12}".prop_map(Value::Simple),
            "[A-Z]{1,9} [a-z]{0,9}".prop_map(Value::Error),
            any::<i64>().prop_map(Value::Int),
            "-?[1-9][0-9]{0,40}".prop_map(Value::BigNumber),
            any::<f64>().prop_map(|number| Value::Double(crate::reply::format_double(number))),
            any::<bool>().prop_map(Value::Bool),
            prop::collection::vec(any::<u8>(), 0..40).prop_map(Value::Bulk),
            Just(Value::Null),
        ];
        leaf.prop_recursive(4, 40, 6, |inner| {
            let many = || prop::collection::vec(inner.clone(), 0..6);
            prop_oneof![
                many().prop_map(Value::Array),
                many().prop_map(Value::Set),
                many().prop_map(Value::Push),
                prop::collection::vec((inner.clone(), inner.clone()), 0..4).prop_map(Value::Map),
            ]
        })
    }

    /// Decodes `bytes` in chunks of the given sizes.
    fn decode(bytes: &[u8], chunk_sizes: &[usize]) -> (Vec<Value>, Result<(), ReplyError>) {
        let mut decoder = ReplyDecoder::new(1 << 20);
        let (mut values, mut rest, mut chunk_sizes) =
            (Vec::new(), bytes, chunk_sizes.iter().cycle());
        while !rest.is_empty() {
            let (piece, after) = rest.split_at(rest.len().min(*chunk_sizes.next().unwrap()));
            rest = after;
            decoder.feed(piece);
            loop {
                match decoder.next_value() {
                    Ok(Some(value)) => values.push(value),
                    Ok(None) => break,
                    Err(error) => return (values, Err(error)),
                }
            }
        }
        (values, Ok(()))
    }

    proptest! {
        #[test]
        fn values_round_trip_in_any_chunking(
            sent in prop::collection::vec(values(), 1..6),
            chunk_sizes in prop::collection::vec(1usize..20, 1..50),
        ) {
            let mut bytes = Vec::new();
            sent.iter().for_each(|value| value.write(&mut Reply::new(&mut bytes, Proto::Resp3)));
            prop_assert_eq!(decode(&bytes, &chunk_sizes), (sent, Ok(())));
        }

        #[test]
        fn any_bytes_are_values_or_an_error(
            bytes in prop::collection::vec(prop_oneof![
                any::<u8>().prop_map(|byte| vec![byte]),
                "[-+:(,#$!=_*~>%|]-?[0-9]{0,2}\r\n".prop_map(String::into_bytes),
            ], 0..60).prop_map(|parts| parts.concat()),
            cut in 1usize..9,
        ) {
            prop_assert_eq!(decode(&bytes, &[cut]), decode(&bytes, &[usize::MAX]));
        }
    }

    #[test]
    fn every_type_is_read() {
        let cases: &[(&str, &str)] = &[
            ("+OK\r\n", "+OK"),
            ("-ERR no\r\n", "-ERR no"),
            ("!6\r\nERR\r\nx\r\n", "-ERR\r\nx"),
            (":-7\r\n", "-7"),
            ("(12345678901234567890123\r\n", "12345678901234567890123"),
            (",1e+19\r\n", "1e+19"),
            (",-inf\r\n", "-inf"),
            (",nan\r\n", "nan"),
            ("#t\r\n", "true"),
            ("$4\r\na\r\nb\r\n", r#""a\r\nb""#),
            ("=8\r\ntxt:a\r\nb\r\n", r#""a\r\nb""#),
            ("=4\r\ntxt:\r\n", r#""""#),
            ("_\r\n", "nil"),
            ("$-1\r\n", "nil"),
            ("*-1\r\n", "nil"),
            ("*2\r\n:1\r\n*0\r\n", "[1, []]"),
            ("~1\r\n:1\r\n", "{1}"),
            (">1\r\n+x\r\n", "Push([+x])"),
            ("%1\r\n+a\r\n*1\r\n_\r\n", "{+a: [nil]}"),
            ("|1\r\n+ttl\r\n%1\r\n:1\r\n:2\r\n|0\r\n:9\r\n", "9"),
        ];
        for (bytes, shown) in cases {
            let value = Value::parse(bytes.as_bytes());
            assert_eq!(value.map(|value| format!("{value:?}")), Ok((*shown).into()), "{bytes:?}");
            for cut in 0..bytes.len() {
                let cut_off = Value::parse(&bytes.as_bytes()[..cut]);
                assert_eq!(cut_off, Err(ReplyError::Incomplete), "{bytes:?} up to {cut}");
            }
        }
    }

    #[test]
    fn malformed_replies_are_rejected() {
        let malformed = [
            ":x\r\n",
            ":\r\n",
            "$-2\r\n",
            "*-2\r\n",
            "~-1\r\n",
            "$1\r\nabc",
            "#x\r\n",
            "_x\r\n",
            "(1.5\r\n",
            ",x\r\n",
            "=3\r\ntxt\r\n",
            "=4\r\ntext\r\n",
            "+a\rb\r\n",
            "$?\r\n",
            "*?\r\n",
        ];
        for bytes in malformed {
            let kind = bytes.as_bytes()[0];
            assert_eq!(
                Value::parse(bytes.as_bytes()),
                Err(ReplyError::Malformed(kind)),
                "{bytes:?}"
            );
        }
        assert_eq!(Value::parse(b"HTTP/1.1"), Err(ReplyError::UnknownType(b'H')));
        assert_eq!(Value::parse(b"+OK\r\n+OK\r\n"), Err(ReplyError::Trailing));
    }

    #[test]
    fn replies_have_bounds() {
        let deep = |depth: usize| "*1\r\n".repeat(depth) + "+x\r\n";
        assert!(Value::parse(deep(DEPTH_MAX).as_bytes()).is_ok());
        assert_eq!(Value::parse(deep(DEPTH_MAX + 1).as_bytes()), Err(ReplyError::TooDeep));
        // An announced length allocates nothing.
        let huge =
            ["$9223372036854775807\r\n", "*9223372036854775807\r\n", "%9223372036854775807\r\n"];
        for bytes in huge.map(str::as_bytes) {
            assert_eq!(Value::parse(bytes), Err(ReplyError::Incomplete));
            assert_eq!(Value::parse(&bytes.repeat(9)), Err(ReplyError::Incomplete));
        }
        let mut decoder = ReplyDecoder::new(10);
        decoder.feed(b"$4\r\nabcd\r\n$5\r\nabcde\r\n");
        assert_eq!(decoder.next_value(), Ok(Some(Value::bulk("abcd"))));
        assert_eq!(decoder.next_value(), Err(ReplyError::TooLong));
        decoder.feed(b"+OK\r\n");
        assert_eq!(decoder.next_value(), Err(ReplyError::TooLong), "an error is permanent");
        let endless = [b"+".as_slice(), &[b'x'; 2 << 20]].concat();
        assert_eq!(Value::parse(&endless), Err(ReplyError::LongLine));
    }
}

//! A lossless RESP2 and RESP3 client: equal values imply equal bytes. It has its own value type
//! because `quorate_resp` does not distinguish the kinds of null.

use quorate_connection::Connection;
use quorate_resp::{Token, write_request};
use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// A reply, with its type bytes and the text of its numbers as they came.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    /// `+ - : , # ( _`: one line.
    Line(u8, Vec<u8>),
    /// `$ = !`: counted bytes; `None` is RESP2's null.
    Blob(u8, Option<Vec<u8>>),
    /// `* ~ > %`: counted replies, a map's keys and values in turn; `None` is RESP2's null.
    Many(u8, Option<Vec<Value>>),
}

impl Value {
    /// Takes the first value off the front of whole replies.
    pub(crate) fn take(bytes: &mut &[u8]) -> Self {
        let kind = bytes[0];
        let token = Token::take(bytes).expect("a reply").expect("a whole one");
        match token {
            Token::Simple(text) | Token::BigNumber(text) => Self::Line(kind, text.into()),
            Token::Error(text) if kind == b'-' => Self::Line(kind, text.into()),
            Token::Int(number) => Self::Line(kind, number.to_string().into()),
            Token::Double(number) => Self::Line(kind, number.into()),
            Token::Bool(value) => Self::Line(kind, if value { b"t" } else { b"f" }.into()),
            Token::Null => Self::Line(kind, Vec::new()),
            Token::Error(text) | Token::Bulk(text) => Self::Blob(kind, Some(text.into())),
            Token::Verbatim { format, text } => {
                Self::Blob(kind, Some([format, b":", text].concat()))
            }
            Token::NullBulk => Self::Blob(kind, None),
            Token::NullArray => Self::Many(kind, None),
            Token::Array(_)
            | Token::Set(_)
            | Token::Push(_)
            | Token::Map(_)
            | Token::Attribute(_) => {
                Self::Many(kind, Some((0..token.members()).map(|_| Self::take(bytes)).collect()))
            }
        }
    }

    /// True for an error.
    pub(crate) fn is_error(&self) -> bool {
        matches!(self, Self::Line(b'-', _) | Self::Blob(b'!', _))
    }

    /// True for the nulls of both protocols.
    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Self::Line(b'_', _) | Self::Blob(_, None) | Self::Many(_, None))
    }

    /// The bytes of a line or blob, empty for anything else.
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Line(_, bytes) | Self::Blob(_, Some(bytes)) => bytes,
            _ => b"",
        }
    }

    /// The bytes as text.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(self.bytes()).into_owned()
    }

    /// The bytes as a number.
    pub(crate) fn number(&self) -> Option<i64> {
        self.text().parse().ok()
    }

    /// The replies inside, none for anything else.
    pub(crate) fn items(&self) -> &[Self] {
        match self {
            Self::Many(_, Some(items)) => items,
            _ => &[],
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(kind, text) => write!(f, "{}{}", *kind as char, text.escape_ascii()),
            Self::Blob(kind, Some(bytes)) => {
                write!(f, "{}\"{}\"", *kind as char, bytes.escape_ascii())
            }
            Self::Many(kind, Some(items)) => {
                write!(f, "{}{} ", *kind as char, items.len())?;
                f.debug_list().entries(items).finish()
            }
            Self::Blob(kind, None) | Self::Many(kind, None) => write!(f, "{}-1", *kind as char),
        }
    }
}

/// One connection.
pub(crate) struct Client {
    connection: Connection<TcpStream>,
    unsent: Vec<u8>,
}

impl Client {
    /// Connects. Every wait for a reply is bounded by `timeout`.
    pub(crate) fn connect(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        Ok(Self { connection: Connection::new(stream), unsent: Vec::new() })
    }

    /// Encodes a command to be sent with the next [`Client::flush`].
    pub(crate) fn queue<A: AsRef<[u8]>>(&mut self, args: &[A]) {
        write_request(&mut self.unsent, args);
    }

    /// Sends what was queued.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let unsent = std::mem::take(&mut self.unsent);
        self.connection.send(&unsent)
    }

    /// Reads one reply.
    pub(crate) fn read(&mut self) -> io::Result<Value> {
        Ok(Value::take(&mut self.connection.receive_bytes()?))
    }

    /// Sends a command and reads its reply.
    pub(crate) fn try_call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<Value> {
        self.queue(args);
        self.flush()?;
        self.read()
    }

    /// Sends a command and reads its reply. Panics on an I/O error.
    pub(crate) fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Value {
        self.try_call(args).unwrap_or_else(|error| {
            let words: Vec<_> =
                args.iter().map(|a| a.as_ref().escape_ascii().to_string()).collect();
            panic!("no reply to '{}': {error}", words.join(" "))
        })
    }

    /// Splits `line` at whitespace and sends it with [`Client::call`].
    pub(crate) fn line(&mut self, line: &str) -> Value {
        let words: Vec<&str> = line.split_whitespace().collect();
        self.call(&words)
    }
}

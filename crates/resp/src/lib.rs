//! The Redis serialization protocol, versions 2 and 3
//! (<https://redis.io/docs/latest/develop/reference/protocol-spec/>), without any I/O.

pub mod decode;
mod double;
mod error_reply;
mod errors;
mod inline;
mod replies;
pub mod reply;
mod request;
mod serialize;
mod token;
mod value;

pub use decode::{Decoder, Limits, ProtocolError, look_ahead};
pub use error_reply::ErrorReply;
pub use errors::{ErrorCode, ErrorKind};
pub use inline::split_words;
pub use replies::ReplyDecoder;
pub use reply::{Proto, Reply};
pub use request::write_request;
pub use token::{ReplyError, Token, take_value};
pub use value::Value;

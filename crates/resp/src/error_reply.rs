//! The error of an operation whose failure goes to a client.

use crate::{ErrorCode, ErrorKind};
use std::borrow::Cow;
use std::fmt;

/// A complete error reply without the leading `-`: a code such as `ERR`, then a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorReply(Cow<'static, str>);

/// Formats an [`ErrorReply`].
#[macro_export]
macro_rules! error_reply {
    ($($format:tt)*) => { $crate::ErrorReply::from(format!($($format)*)) };
}

impl ErrorReply {
    /// Returns the code.
    pub fn code(&self) -> ErrorCode {
        ErrorCode::of(self.as_bytes())
    }

    /// Returns the kind, if it has one.
    pub fn kind(&self) -> Option<ErrorKind> {
        ErrorKind::of(self.as_bytes())
    }
}

impl From<&'static str> for ErrorReply {
    fn from(text: &'static str) -> Self {
        Self(text.into())
    }
}

impl From<String> for ErrorReply {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl From<ErrorReply> for String {
    fn from(error: ErrorReply) -> Self {
        error.0.into_owned()
    }
}

impl From<ErrorReply> for Cow<'static, str> {
    fn from(error: ErrorReply) -> Self {
        error.0
    }
}

impl std::ops::Deref for ErrorReply {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl PartialEq<&str> for ErrorReply {
    fn eq(&self, text: &&str) -> bool {
        self.0 == *text
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl std::error::Error for ErrorReply {}

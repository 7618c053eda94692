//! Errors of native functions, and how scripts see them.
//!
//! `mlua` wraps a native function's error in a userdata that scripts must not see. Every way to
//! catch an error (`pcall`, `xpcall`, `coroutine.resume`, see `prelude.lua`) therefore passes it
//! through [`visible`].

use crate::meter::Stop;
use mlua::{Error, Lua, LuaString, MultiValue, Value};
use std::fmt;

/// The error value of a failed allocation.
pub(crate) const NO_MEMORY: &str = "not enough memory";

/// An error of a native function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Raised {
    /// A Lua string.
    Text(Vec<u8>),
    /// An error reply, prefix included: a table with the field `err`.
    Reply(Vec<u8>),
    /// Aborts the script. Cannot be caught.
    Stop(Stop),
}

impl fmt::Display for Raised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) | Self::Reply(text) => f.write_str(&String::from_utf8_lossy(text)),
            Self::Stop(stop) => write!(f, "{stop:?}"),
        }
    }
}

impl std::error::Error for Raised {}

/// Returns `source:line: ` of the Lua code that called the current native, or an empty string.
pub(crate) fn position(lua: &Lua) -> String {
    let at = |level| {
        let at = lua.inspect_stack(level, |debug| {
            let line = debug.current_line()?;
            Some(format!("{}:{line}: ", debug.source().short_src?))
        });
        at.flatten().unwrap_or_default()
    };
    // Attribute calls from the prelude to the script.
    Some(at(1)).filter(|at| !at.starts_with("prelude:")).unwrap_or_else(|| at(2))
}

/// Creates an error prefixed with its source position, like `luaL_error`.
pub(crate) fn error(lua: &Lua, text: impl AsRef<[u8]>) -> Error {
    let mut all = position(lua).into_bytes();
    all.extend_from_slice(text.as_ref());
    Error::external(Raised::Text(all))
}

/// Creates an error from an error reply.
pub(crate) fn reply(text: impl AsRef<[u8]>) -> Error {
    Error::external(Raised::Reply(text.as_ref().to_vec()))
}

/// Extracts the error that one of our natives raised, if any.
pub(crate) fn raised(error: &Error) -> Option<&Raised> {
    match error {
        Error::CallbackError { cause, .. } => raised(cause),
        Error::WithContext { cause, .. } => raised(cause),
        other => other.downcast_ref::<Raised>(),
    }
}

/// Whether a caught error is a failed allocation. Lua's `pcall` reveals that only by this string.
pub(crate) fn is_out_of_memory(value: &Value) -> bool {
    match value {
        Value::String(text) => *text == NO_MEMORY,
        Value::Error(error) => is_memory_error(error),
        _ => false,
    }
}

/// Whether an allocation failed within a native function.
pub(crate) fn is_memory_error(error: &Error) -> bool {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => {
            is_memory_error(cause)
        }
        other => matches!(other, Error::MemoryError(_)),
    }
}

/// The text of an error of the engine itself.
pub(crate) fn engine_text(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => engine_text(cause),
        Error::WithContext { cause, .. } => engine_text(cause),
        Error::MemoryError(_) => NO_MEMORY.into(),
        Error::RuntimeError(text) => text.clone(),
        Error::SyntaxError { message, .. } => message.clone(),
        other => other.to_string(),
    }
}

/// Converts a caught error to the value that the script sees.
pub(crate) fn visible(lua: &Lua, value: Value) -> mlua::Result<Value> {
    let error = match value {
        Value::Error(error) => error,
        Value::String(text) => return without_prelude(lua, text).map(Value::String),
        other => return Ok(other),
    };
    match raised(&error) {
        Some(Raised::Text(text)) => Ok(Value::String(lua.create_string(text)?)),
        Some(Raised::Reply(text)) => {
            let table = lua.create_table()?;
            table.raw_set("err", lua.create_string(text)?)?;
            Ok(Value::Table(table))
        }
        Some(Raised::Stop(_)) => Err(*error),
        None => Ok(Value::String(lua.create_string(engine_text(&error))?)),
    }
}

/// Strips a position inside the prelude, such as `prelude:5: `, from an error.
fn without_prelude(lua: &Lua, text: LuaString) -> mlua::Result<LuaString> {
    let bytes = text.as_bytes();
    let mut parts = bytes.splitn(3, |&b| b == b':');
    match (parts.next(), parts.next(), parts.next()) {
        (Some(b"prelude"), Some(_), Some([b' ', rest @ ..])) => lua.create_string(rest),
        _ => {
            drop(bytes);
            Ok(text)
        }
    }
}

/// The arguments of a native function, checked with the errors of Lua's own library.
pub(crate) struct Args<'l> {
    lua: &'l Lua,
    name: &'static str,
    values: Vec<Value>,
}

impl<'l> Args<'l> {
    pub(crate) fn new(lua: &'l Lua, name: &'static str, values: MultiValue) -> Self {
        Self { lua, name, values: values.into_vec() }
    }

    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }

    /// Argument `at`, from 0.
    pub(crate) fn get(&self, at: usize) -> &Value {
        self.values.get(at).unwrap_or(&Value::Nil)
    }

    /// Returns the arguments from `at` on.
    pub(crate) fn from(&self, at: usize) -> &[Value] {
        &self.values[at..]
    }

    pub(crate) fn is_none_or_nil(&self, at: usize) -> bool {
        matches!(self.get(at), Value::Nil)
    }

    /// Creates a "bad argument" error.
    pub(crate) fn bad(&self, at: usize, why: &str) -> Error {
        let name = self.name;
        // Lua does not count `self` in a method call.
        let what = self.lua.inspect_stack(0, |debug| debug.names().name_what);
        error(
            self.lua,
            match at + 1 - usize::from(what.flatten() == Some("method")) {
                0 => format!("calling '{name}' on bad self ({why})"),
                number => format!("bad argument #{number} to '{name}' ({why})"),
            },
        )
    }

    fn bad_type(&self, at: usize, expected: &str) -> Error {
        let got = self.values.get(at).map_or("no value", type_name);
        self.bad(at, &format!("{expected} expected, got {got}"))
    }

    /// Returns a string argument, coercing a number.
    pub(crate) fn string(&self, at: usize) -> mlua::Result<LuaString> {
        match self.get(at) {
            Value::String(string) => Ok(string.clone()),
            number @ (Value::Integer(_) | Value::Number(_)) => {
                let text = self.lua.coerce_string(number.clone())?;
                text.ok_or_else(|| self.bad_type(at, "string"))
            }
            _ => Err(self.bad_type(at, "string")),
        }
    }

    /// Returns a numeric argument, coercing a string.
    pub(crate) fn number(&self, at: usize) -> mlua::Result<f64> {
        match self.get(at) {
            Value::Integer(number) => Ok(*number as f64),
            Value::Number(number) => Ok(*number),
            value @ Value::String(_) => {
                let number = self.lua.coerce_number(value.clone())?;
                number.ok_or_else(|| self.bad_type(at, "number"))
            }
            _ => Err(self.bad_type(at, "number")),
        }
    }

    /// Returns a numeric argument, truncated to an integer.
    pub(crate) fn integer(&self, at: usize) -> mlua::Result<i64> {
        Ok(self.number(at)? as i64)
    }

    /// Like [`Self::integer`], with `default` for an absent or nil argument.
    pub(crate) fn integer_or(&self, at: usize, default: i64) -> mlua::Result<i64> {
        if self.is_none_or_nil(at) { Ok(default) } else { self.integer(at) }
    }

    pub(crate) fn table(&self, at: usize) -> mlua::Result<mlua::Table> {
        match self.get(at) {
            Value::Table(table) => Ok(table.clone()),
            _ => Err(self.bad_type(at, "table")),
        }
    }
}

/// Returns the name that Lua's `type` gives a value.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Nil => "nil",
        Value::Boolean(_) => "boolean",
        Value::Integer(_) | Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Table(_) => "table",
        Value::Function(_) => "function",
        Value::Thread(_) => "thread",
        _ => "userdata",
    }
}

/// The most values that a native function returns: they must fit Lua's stack.
pub(crate) const RESULTS_MAX: usize = 7_000;

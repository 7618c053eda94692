//! Replies of commands as Lua values, and Lua values as replies, as Redis 7.2 converts them.

use crate::Shared;
use crate::number::to_i64;
use mlua::{Lua, Table, Value};
use quorate_resp::{Proto, Reply, Token};

/// Values nested deeper than this are not turned into a reply.
const DEPTH_MAX: usize = 200;

/// Bytes of memory that a value takes besides its text or its members.
const VALUE_BYTES_MAX: usize = 4 << 10;

/// Bytes that a table takes for each member, also while it grows.
const MEMBER_BYTES_MAX: usize = 160;

/// A reply that is being read.
struct Reader<'a> {
    lua: &'a Lua,
    shared: &'a Shared,
    rest: &'a [u8],
}

/// Converts a reply to a Lua value.
pub(crate) fn to_lua(lua: &Lua, shared: &Shared, reply: &[u8]) -> mlua::Result<Value> {
    if reply.is_empty() {
        let text = b"ERR This command is answered later, which a script cannot wait for";
        return error_table(lua, text);
    }
    Reader { lua, shared, rest: reply }.value()
}

/// Builds the `{err = text}` table that `redis.pcall` returns.
pub(crate) fn error_table(lua: &Lua, text: &[u8]) -> mlua::Result<Value> {
    with_field(lua, "err", Value::String(lua.create_string(text)?))
}

fn with_field(lua: &Lua, name: &str, value: Value) -> mlua::Result<Value> {
    let table = lua.create_table_with_capacity(0, 1)?;
    table.raw_set(name, value)?;
    Ok(Value::Table(table))
}

impl Reader<'_> {
    fn value(&mut self) -> mlua::Result<Value> {
        let token = Token::take(&mut self.rest).map_err(mlua::Error::external)?;
        let token = token.expect("a command writes whole replies");
        let bytes = match token {
            Token::Simple(text) | Token::Error(text) | Token::Bulk(text) => text.len(),
            Token::Verbatim { text, .. } => text.len(),
            Token::Array(len) | Token::Push(len) | Token::Set(len) | Token::Map(len) => {
                len.saturating_mul(MEMBER_BYTES_MAX)
            }
            _ => 0,
        };
        self.shared.meter.charge(1)?;
        self.shared.limit_memory_for(self.lua, bytes.saturating_add(VALUE_BYTES_MAX))?;
        let lua = self.lua;
        let string = |bytes: &[u8]| Ok::<_, mlua::Error>(Value::String(lua.create_string(bytes)?));
        Ok(match token {
            Token::Simple(text) => with_field(lua, "ok", string(text)?)?,
            Token::Error(text) => error_table(lua, text)?,
            Token::Int(number) => Value::Integer(number),
            Token::Bulk(text) => string(text)?,
            Token::NullBulk | Token::NullArray => Value::Boolean(false),
            Token::Null => Value::Nil,
            Token::Bool(value) => Value::Boolean(value),
            Token::Double(text) => {
                let number = text.parse().unwrap_or(f64::NAN);
                with_field(lua, "double", Value::Number(number))?
            }
            Token::BigNumber(digits) => with_field(lua, "big_number", string(digits)?)?,
            Token::Verbatim { format, text } => {
                let verbatim = lua.create_table_with_capacity(0, 2)?;
                verbatim.raw_set("format", string(format)?)?;
                verbatim.raw_set("string", string(text)?)?;
                with_field(lua, "verbatim_string", Value::Table(verbatim))?
            }
            Token::Array(len) | Token::Push(len) => {
                let array = lua.create_table_with_capacity(len, 0)?;
                for index in 1..=len {
                    array.raw_set(index, self.value()?)?;
                }
                Value::Table(array)
            }
            Token::Set(len) => {
                let set = lua.create_table()?;
                for _ in 0..len {
                    set.raw_set(self.value()?, true)?;
                }
                with_field(lua, "set", Value::Table(set))?
            }
            Token::Map(len) => {
                let map = lua.create_table()?;
                for _ in 0..len {
                    map.raw_set(self.value()?, self.value()?)?;
                }
                with_field(lua, "map", Value::Table(map))?
            }
            Token::Attribute(pairs) => {
                (0..2 * pairs).try_for_each(|_| self.value().map(drop))?;
                self.value()?
            }
        })
    }
}

/// Encodes a script's return value as a reply.
pub(crate) fn to_reply(
    shared: &Shared,
    value: &Value,
    proto: Proto,
    depth: usize,
    out: &mut Vec<u8>,
) -> mlua::Result<()> {
    shared.meter.charge(1)?;
    shared.check_bytes(out.len())?;
    let mut reply = Reply::new(out, proto);
    if depth > DEPTH_MAX {
        reply.error(b"ERR reached lua stack limit");
        return Ok(());
    }
    match value {
        Value::String(text) => reply.bulk(&text.as_bytes()),
        Value::Integer(number) => reply.int(*number),
        Value::Number(number) => reply.int(to_i64(*number)),
        Value::Boolean(value) if shared.proto.get() == Proto::Resp3 => reply.bool(*value),
        Value::Boolean(true) => reply.int(1),
        Value::Table(table) => return table_to_reply(shared, table, proto, depth, out),
        _ => reply.null(),
    }
    Ok(())
}

fn table_to_reply(
    shared: &Shared,
    table: &Table,
    proto: Proto,
    depth: usize,
    out: &mut Vec<u8>,
) -> mlua::Result<()> {
    if let Value::String(text) = table.raw_get("err")? {
        Reply::new(out, proto).error(&text.as_bytes());
        return Ok(());
    }
    if let Value::String(text) = table.raw_get("ok")? {
        write_simple(&text.as_bytes(), out);
        return Ok(());
    }
    let double = match table.raw_get("double")? {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    };
    if let Some(double) = double {
        Reply::new(out, proto).double(double);
        return Ok(());
    }
    if let Value::String(text) = table.raw_get("big_number")? {
        Reply::new(out, proto).big_number(&text.as_bytes());
        return Ok(());
    }
    if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
        && let Value::String(format) = verbatim.raw_get("format")?
        && let Value::String(text) = verbatim.raw_get("string")?
    {
        write_verbatim(&format.as_bytes(), &text.as_bytes(), proto, out);
        return Ok(());
    }
    for (name, whole) in [("map", true), ("set", false)] {
        let Value::Table(members) = table.raw_get(name)? else { continue };
        let (mut count, mut body) = (0, Vec::new());
        for pair in members.pairs::<Value, Value>() {
            let (key, value) = pair?;
            to_reply(shared, &key, proto, depth + 1, &mut body)?;
            if whole {
                to_reply(shared, &value, proto, depth + 1, &mut body)?;
            }
            shared.check_bytes(out.len() + body.len())?;
            count += 1;
        }
        let mut reply = Reply::new(out, proto);
        if whole {
            reply.map(count);
        } else {
            reply.set(count);
        }
        reply.raw(&body);
        return Ok(());
    }
    let mut len = 0;
    while !matches!(table.raw_get::<Value>(len as i64 + 1)?, Value::Nil) {
        shared.meter.charge(1)?;
        len += 1;
    }
    Reply::new(out, proto).array(len);
    for index in 1..=len {
        to_reply(shared, &table.raw_get::<Value>(index as i64)?, proto, depth + 1, out)?;
    }
    Ok(())
}

fn write_simple(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'+');
    out.extend(text.iter().map(|&b| if b == b'\r' || b == b'\n' { b' ' } else { b }));
    out.extend_from_slice(b"\r\n");
}

fn write_verbatim(format: &[u8], text: &[u8], proto: Proto, out: &mut Vec<u8>) {
    if proto == Proto::Resp2 {
        return Reply::new(out, proto).bulk(text);
    }
    // Pad or truncate the format to three bytes.
    let mut three = *b"   ";
    for (to, from) in three.iter_mut().zip(format) {
        *to = *from;
    }
    out.extend_from_slice(format!("={}\r\n", text.len() + 4).as_bytes());
    out.extend_from_slice(&three);
    out.push(b':');
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

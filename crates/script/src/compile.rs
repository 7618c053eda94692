//! Compiles Lua source under the script's limits.
//!
//! Lua 5.1's compiler calls no hook and can take quadratic time: it walks a whole chain of `and`,
//! `or`, `elseif` or `break` for each link that it adds. The source is therefore fed in pieces, and
//! each piece is charged to the meter.
//!
//! Garbage collection is paused meanwhile, because the parser holds unrooted strings
//! (CVE-2025-49844).

use crate::Shared;
use crate::meter::Meter;
use crate::raise;
use mlua::{Function, Lua, LuaString, Value};

/// Lua's own `load` in the engine's registry.
const LOAD: &str = "quorate load";

/// Source bytes per piece, which bounds the time between two checks of the meter.
const PIECE_BYTES: usize = 1024;

/// The cost of a source byte, in instructions.
const BYTE_INSTRUCTIONS: u64 = 2;

/// Saves Lua's `load` for [`compile`]. Must run before the globals are sandboxed.
pub(crate) fn prepare(lua: &Lua) -> mlua::Result<()> {
    lua.set_named_registry_value(LOAD, lua.globals().get::<Function>("load")?)
}

/// Returns the compiled function or a syntax error. The outer error aborts the script.
pub(crate) fn compile(
    lua: &Lua,
    shared: &Shared,
    code: &[u8],
    name: &[u8],
) -> mlua::Result<Result<Function, String>> {
    // Untrusted bytecode could corrupt the engine.
    if code.first() == Some(&0x1b) {
        return Ok(Err("attempt to load a binary chunk".into()));
    }
    let load: Function = lua.named_registry_value(LOAD)?;
    // Lua ends the chunk name at a NUL too.
    let name = lua.create_string(name.split(|&b| b == 0).next().unwrap_or_default())?;
    lua.gc_stop();
    let loaded = lua.scope(|scope| {
        let mut pieces = code.chunks(PIECE_BYTES);
        let next =
            scope.create_function_mut(move |lua, ()| piece(lua, &shared.meter, pieces.next()))?;
        load.call::<(Value, Value)>((next, name))
    });
    lua.gc_restart();
    shared.meter.check()?;
    Ok(match loaded? {
        (Value::Function(function), _) => Ok(function),
        (_, Value::Error(error)) => Err(raise::engine_text(&error)),
        (_, Value::String(problem)) => Err(problem.to_string_lossy()),
        (_, other) => unreachable!("`load` returned {other:?} instead of an error message"),
    })
}

fn piece(lua: &Lua, meter: &Meter, text: Option<&[u8]>) -> mlua::Result<Option<LuaString>> {
    let Some(text) = text else { return Ok(None) };
    meter.charge(text.len() as u64 * BYTE_INSTRUCTIONS)?;
    lua.create_string(text).map(Some)
}

//! The commands that run a script or a function.

use crate::participant::definitions;
use quorate_data::command::{Family, Keys, flag};
use quorate_data::{Ctx, Error, Spec};

pub const COMMANDS: &[Spec] = &[
    script("eval", WRITES).doc("script numkeys [key...] [arg...]", "Runs a Lua script."),
    script("eval_ro", READS)
        .doc("script numkeys [key...] [arg...]", "Runs a read-only Lua script."),
    script("evalsha", WRITES | flag::BY_SHA)
        .doc("sha1 numkeys [key...] [arg...]", "Runs a cached Lua script."),
    script("evalsha_ro", READS | flag::BY_SHA)
        .doc("sha1 numkeys [key...] [arg...]", "Runs a cached read-only Lua script."),
    script("fcall", WRITES | flag::FUNCTION)
        .doc("function numkeys [key...] [arg...]", "Calls a function."),
    script("fcall_ro", READS | flag::FUNCTION)
        .doc("function numkeys [key...] [arg...]", "Calls a read-only function."),
];

/// Commands that only nodes and workers send.
pub const INTERNAL: &[Spec] = &[
    definitions::CHANGE,
    script_since("eval|since", WRITES),
    script_since("eval_ro|since", READS),
    script_since("fcall|since", WRITES | flag::FUNCTION),
    script_since("fcall_ro|since", READS | flag::FUNCTION),
];

/// The flags that distinguish the internal variants.
pub(crate) const KIND: u32 = flag::FUNCTION | flag::READONLY;

/// Returns the name of the internal variant for these flags.
pub(crate) fn name_since(flags: u32) -> &'static str {
    let is_it = |spec: &&Spec| spec.is(flag::SCRIPT) && spec.flags & KIND == flags & KIND;
    INTERNAL.iter().find(is_it).expect("there is one of each kind").name
}

/// Maps EVALSHA or EVALSHA_RO to the command that takes the script's text.
pub(crate) fn by_text(spec: &Spec) -> &'static str {
    let is_it = |other: &&Spec| !other.is(flag::BY_SHA) && other.flags & KIND == spec.flags & KIND;
    COMMANDS.iter().find(is_it).expect("there is one of each kind").name
}

pub(crate) const EITHER: u32 = flag::NOSCRIPT
    | flag::STALE
    | flag::SKIP_MONITOR
    | flag::NO_MANDATORY_KEYS
    | flag::MOVABLE_KEYS
    | flag::SCRIPT;

pub(crate) const WRITES: u32 = EITHER | flag::MAY_REPLICATE;

pub(crate) const READS: u32 = EITHER | flag::READONLY;

/// Declares a command that `run_script` executes.
pub const fn script(name: &'static str, flags: u32) -> Spec {
    Spec::new(name, -3, flags, Keys::counted(2), not_here)
}

/// Declares the internal variant for forwarded calls and restricted users. Its first argument has
/// the version of functions and users, and optionally the caller.
pub(crate) const fn script_since(name: &'static str, flags: u32) -> Spec {
    Spec::new(name, -4, flags | flag::INTERNAL, Keys::counted(3), not_here)
}

/// The commands that execute where their keys are.
pub const FAMILY: Family = Family::new("scripting", "scripting", COMMANDS);

/// A placeholder handler: the data layer has no Lua engine.
pub(crate) fn not_here(_: &mut Ctx<'_>, _: &[&[u8]]) -> Result<(), Error> {
    Err(Error::text("ERR a script cannot execute within another command"))
}

//! `MEMORY`, the only command with subcommands of both kinds. `MEMORY USAGE` takes a key, and is a
//! data command.

use crate::command::{HandlerId, ServerEntry};
use quorate_data::Spec;
use quorate_data::command::{Keys, flag};

/// The handler of all the other subcommands.
pub const HANDLER: HandlerId = HandlerId(0);

/// The subcommands about the server.
pub const SERVER_HALF: ServerEntry = Spec::new("memory", -2, 0, Keys::None, HANDLER).subs(SUBS);

const SUBS: &[ServerEntry] = &[
    sub("doctor").doc("", "Reports memory problems on this node."),
    sub("malloc-stats").doc("", "Says that the allocator keeps no statistics."),
    sub("purge").doc("", "Defragments the data in memory, in the background."),
    sub("stats").doc("", "Reports this node's memory usage."),
];

/// DOCTOR and STATS query other workers, which a transaction or script cannot wait for.
const fn sub(name: &'static str) -> ServerEntry {
    Spec::new(name, 2, flag::NO_MULTI | flag::NOSCRIPT, Keys::None, HANDLER)
}

/// Returns the server-side subcommands of a data command.
pub(crate) fn other_half(spec: &Spec) -> Option<&'static ServerEntry> {
    (spec.name == SERVER_HALF.name).then_some(&SERVER_HALF)
}

//! Builds the command table, and keeps the handlers that its server commands name.

use crate::commands::{FAMILIES, Run, ServerSpec, command};
use crate::layers::WorkerState;
use quorate_data::command::{Family, flag};
use quorate_node_context::command::{Command, Commands, HandlerId, ServerEntry, memory};
use quorate_node_executor::participant::definitions;
use quorate_node_executor::participant::definitions::STAGE_NAME;
use quorate_node_session::conn::Conn;
use std::sync::{Arc, LazyLock};

struct Table {
    commands: Arc<Commands>,
    /// By [`HandlerId`].
    handlers: Vec<Run>,
}

static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let mut handlers: Vec<Run> = Vec::new();
    handlers.insert(memory::HANDLER.0, crate::commands::memory::run);
    let internal = Family::new("", "", &[STAGE]);
    let server = FAMILIES.iter().chain([&internal]).map(|family| {
        Family::new(family.group, family.category, register(family.commands, &mut handlers))
    });
    let internal = [
        quorate_data::commands::INTERNAL,
        quorate_data::commands::sync::COMMANDS,
        quorate_data::read_set::COMMANDS,
        quorate_node_executor::script::specs::INTERNAL,
        &[definitions::LOCK],
    ]
    .map(|commands| Family::new("", "", commands));
    let data = quorate_data::commands::FAMILIES
        .iter()
        .chain([&quorate_node_executor::script::specs::FAMILY]);
    let commands = Commands::new(&Vec::from_iter(data.chain(&internal)), &Vec::from_iter(server));
    Table { commands: Arc::new(commands), handlers }
});

fn register(specs: &[ServerSpec], handlers: &mut Vec<Run>) -> &'static [ServerEntry] {
    let entries = specs.iter().map(|spec| {
        let subs = register(spec.subs, handlers);
        handlers.push(spec.run);
        spec.with_handler(HandlerId(handlers.len() - 1), subs)
    });
    Vec::from_iter(entries).leak()
}

pub fn commands() -> Arc<Commands> {
    Arc::clone(&TABLE.commands)
}

/// Returns the table's entry for a server command.
pub(crate) fn listed(spec: &ServerSpec) -> Command {
    TABLE.commands.get(spec.name.as_bytes()).expect("the table has every server command")
}

pub(crate) fn run(worker: &mut WorkerState, conn: &mut Conn, entry: &ServerEntry, args: &[&[u8]]) {
    TABLE.handlers[entry.run.0](worker, conn, args);
}

/// `definitions|stage change`, which the coordinator removes.
pub(crate) const STAGE: ServerSpec =
    command(STAGE_NAME, 2, flag::WRITE | flag::INTERNAL, |_, conn, _| {
        conn.error("ERR only the coordinator of a transaction can change definitions");
    });

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_data::command::flag;
    use quorate_node_context::command::Entry;

    #[test]
    fn every_command_says_what_it_does() {
        for Entry { command, .. } in commands().all() {
            for it in std::iter::once(command).chain(command.subs()) {
                let (_, summary) = it.doc();
                assert!(summary.ends_with('.'), "{} {}: {summary:?}", command.name(), it.name());
            }
            let subs = command.subs();
            assert!(subs.windows(2).all(|two| two[0].name() < two[1].name()), "{command:?}");
            assert_eq!(command.is(flag::CONTAINER), !subs.is_empty(), "{command:?}");
        }
    }
}

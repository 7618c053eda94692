//! Rewrites a command for the database in which it executes.

pub mod key_names;

use crate::host::HasExecutor;
use quorate_base::ShardId;
use quorate_cluster::definitions::Numbers;
use quorate_data::commands::in_database;
use quorate_data::events::Wanted;
use quorate_data::{Error, Spec, database};
use quorate_node_context::command::Command;
use quorate_node_context::databases::Selected;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;

/// The error for scripts, which cannot wait.
pub(crate) const UNUSED: &str =
    "ERR This database has not been created yet: SELECT it once outside a script";

/// Returns the first database that a command uses and that has no shards yet.
pub fn unready_database(
    worker: &Stack<impl HasExecutor>,
    selected: Selected,
    spec: &'static Spec,
    args: &[&[u8]],
) -> Option<u8> {
    let named = in_database::named(spec, args).map(|number| worker.cx.databases.database(number));
    [selected].into_iter().chain(named).map(|it| it.inside).find(|it| !is_ready(worker, *it))
}

/// Whether the database has shards.
pub fn is_ready(worker: &Stack<impl HasExecutor>, inside: u8) -> bool {
    match worker.cx.topology.cluster_map() {
        Some(map) => map.has_database(inside),
        None => worker.replicas.shards.db.map().has_database(inside),
    }
}

/// See [`in_database::within`]; refuses reserved names.
pub fn within<'a>(
    worker: &mut Stack<impl HasExecutor>,
    spec: &'static Spec,
    args: &[&'a [u8]],
    inside: u8,
    names: &'a mut Vec<u8>,
) -> Result<in_database::Call<'a>, &'static str> {
    let inside_of = |number| worker.cx.databases.database(number).inside;
    let (spec, args) = in_database::within(spec, args, inside, inside_of, names);
    key_names::check(worker.replicas.shards.db.map(), spec, &args)?;
    Ok((spec, args))
}

/// Like `within`, for a command that a script calls.
pub(crate) fn within_script<'a>(
    worker: &mut Stack<impl HasExecutor>,
    selected: Selected,
    spec: &'static Spec,
    args: &[&'a [u8]],
    names: &'a mut Vec<u8>,
) -> Result<in_database::Call<'a>, Error> {
    if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands) {
        let checked = rules.check_command(selected.inside, Command::Data(spec), args);
        checked.map_err(|text| Error::Failure(text.into()))?;
    }
    if unready_database(worker, selected, spec, args).is_some() {
        return Err(Error::failure(UNUSED));
    }
    within(worker, spec, args, selected.inside, names).map_err(Error::failure)
}

/// Returns the shards to acquire before a script is retried.
pub fn shards_wanted(worker: &mut Stack<impl HasExecutor>, args: &[&[u8]]) -> Vec<ShardId> {
    let map = worker.replicas.shards.db.map();
    if std::mem::take(&mut worker.executor.scripts.wants_databases) {
        return map.user_shards().collect();
    }
    map.shards_of(database::of_command(args)).collect()
}

/// Makes events carry these database numbers. Without numbers, each node uses its own when it delivers
/// the event.
pub fn number_events(worker: &mut Stack<impl HasExecutor>, numbers: Option<Numbers>) {
    let by_inside = |all: Numbers| std::array::from_fn(|inside| all.number_of(inside as u8));
    let (numbers, wanted) = (numbers.map(by_inside), worker.replicas.shards.db.wanted_events());
    if numbers != wanted.numbers {
        worker.replicas.shards.db.want_events(Wanted { numbers, ..wanted });
    }
}

//! The parts of a node do not know the worker, which owns and connects them.

use super::source::{expand, visit};
use super::tokens::Token;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Directories whose modules may all use `Worker`: the path of a request, and the server commands,
/// which inspect the whole worker.
const WORKER_DIRECTORIES: &[&str] = &["server_commands", "worker"];

/// The other modules that may use `Worker`. An entry does not cover submodules. New code belongs in
/// a part or a handler, not on this list.
const KNOW_THE_WORKER: &[&str] = &[
    "archive::worker",
    "byzantine::admin",
    "byzantine::keyspace",
    "byzantine::requests",
    "clients::acquire",
    "clients::blocked",
    "clients::databases::worker",
    "clients::fanout",
    "clients::scan",
    "clients::swap::worker",
    "clients::transaction",
    "clients::unread",
    "clients::wait::worker",
    "distributed_txn::driver",
    "distributed_txn::locks::worker",
    "distributed_txn::multi_pop",
    "distributed_txn::order::worker",
    "distributed_txn::participant",
    "distributed_txn::read_set",
    "distributed_txn::read_set::execution",
    "distributed_txn::recovery::worker",
    "distributed_txn::remote_key",
    "distributed_txn::script_batches",
    "distributed_txn::waiting",
    "eventual::handler",
    "eventual::handler::cache",
    "eventual::handler::hosting",
    "eventual::handler::migration",
    "eventual::handler::nearest",
    "eventual::handler::refusals",
    "eventual::handler::report",
    "eventual::handler::scrub",
    "eventual::handler::streams",
    "eventual::handler::tokens",
    "maintenance",
    "maintenance::eviction",
    "maintenance::read_ahead",
    "membership::founding",
    "membership::hosting::worker",
    "membership::members",
    "membership::recovery",
    "membership::rollout::worker",
    "migration::source::worker",
    "migration::target",
    "notify::events::worker",
    "notify::pubsub",
    "notify::subscribers::worker",
    "notify::tracking::worker",
    "redis_sync::worker",
    "replication::snapshot::worker",
    "residency::purge",
    "residency::wipe",
    "residency::worker",
    "scheduler",
    "scheduler::leader_balance",
    "scheduler::slow_node",
    "script",
    "script::commands",
    "script::functions",
    "script::host",
    "script::reach",
    "users::rights",
];

/// Modules that may import other items from the modules above, such as a handler or the command
/// table, but not `Worker` itself.
const SHARE_TYPES: &[&str] = &[
    "byzantine::spaces",
    "clients::conn",
    "clients::job",
    "clients::registry",
    "clients::timed",
    "distributed_txn::one_by_one::handler",
    "distributed_txn::read_set::answered",
    "distributed_txn::resharded::handler",
    "eventual::handler::memory",
    "eventual::handler::sessions",
    "membership",
    "metrics",
    "migration",
    "residency::admission",
    "scheduler::eventual",
    "scheduler::input",
    "script::cache",
    "script::staging",
    "users::pending_reads",
];

/// The modules of its own crate that each module imports.
pub(super) type Imports = BTreeMap<String, BTreeSet<String>>;

/// Returns the import violations in the node's sources at `src`.
pub(crate) fn wrong_imports(src: &Path) -> Vec<String> {
    check(&import_graph(src, "lib.rs"))
}

/// Returns the imports of each module of the crate whose root file is `root`.
pub(super) fn import_graph(src: &Path, root: &str) -> Imports {
    let mut files = Vec::new();
    visit(&src.join(root), &mut files);
    let name = |file: &Path| {
        let path = file.strip_prefix(src).expect("visited from there").with_extension("");
        path.iter().map(|part| part.to_string_lossy()).collect::<Vec<_>>().join("::")
    };
    let files: BTreeMap<String, Vec<Token>> =
        files.into_iter().map(|(file, tokens)| (name(&file), tokens)).collect();
    let all: BTreeSet<String> = files.keys().cloned().collect();
    files.iter().map(|(name, t)| (name.clone(), imports(name, t, &all))).collect()
}

fn check(imports: &Imports) -> Vec<String> {
    let mut wrong = Vec::new();
    let knows = |module: &str| imports[module].iter().any(|other| is_within(other, "worker"));
    let is_coupled = |module: &str| {
        let is_listed = may_know(module) || SHARE_TYPES.contains(&module);
        is_within(module, "worker") || is_listed && knows(module)
    };
    for (module, others) in imports.iter().filter(|(module, _)| *module != "lib") {
        if may_know(module) {
            continue;
        }
        for other in others {
            if other == "worker" {
                wrong.push(format!("{module} knows the worker"));
            } else if is_coupled(other) && !SHARE_TYPES.contains(&module.as_str()) {
                wrong.push(format!("{module} imports {other}, which knows the worker"));
            }
        }
    }
    for listed in KNOW_THE_WORKER {
        if !imports.get(*listed).is_some_and(|others| others.contains("worker")) {
            wrong.push(format!("{listed} does not know the worker any more: take it off the list"));
        }
    }
    for listed in SHARE_TYPES {
        if !imports.get(*listed).is_some_and(|others| others.iter().any(|other| is_coupled(other)))
        {
            wrong.push(format!("{listed} shares no types any more: take it off the list"));
        }
    }
    wrong
}

fn may_know(module: &str) -> bool {
    KNOW_THE_WORKER.contains(&module)
        || WORKER_DIRECTORIES.iter().any(|directory| is_within(module, directory))
}

/// Whether a module is `other`, or below it.
fn is_within(module: &str, other: &str) -> bool {
    module.strip_prefix(other).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The modules whose items `module` names by a path.
fn imports(module: &str, tokens: &[Token], all: &BTreeSet<String>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let text = |at: usize| tokens.get(at).map_or("", |t| &*t.text);
    for at in 0..tokens.len() {
        let is_start = matches!(text(at), "crate" | "super") && text(at + 1) == ":";
        if !is_start || at > 0 && text(at - 1) == ":" {
            continue;
        }
        let mut paths = Vec::new();
        expand(tokens, at, "", &mut paths);
        for path in paths {
            let mut base: Vec<&str> = module.split("::").collect();
            let mut rest: Vec<&str> = path.split("::").collect();
            if rest[0] == "crate" {
                (base, rest) = (Vec::new(), rest.split_off(1));
            }
            while rest.first() == Some(&"super") {
                base.pop();
                rest.remove(0);
            }
            base.extend(rest);
            // The root passes these on.
            if matches!(*base, ["Worker" | "ShardStart"]) {
                found.insert("worker".to_owned());
            }
            while !base.is_empty() && !all.contains(&base.join("::")) {
                base.pop();
            }
            found.extend((!base.is_empty()).then(|| base.join("::")));
        }
    }
    found.remove(module);
    found
}

// --- the checker can fail ------------------------------------------------------------------------

#[test]
fn parts_that_know_too_much_are_found() {
    let all: BTreeSet<String> = [
        "journal",
        "worker",
        "maintenance",
        "protocol::event",
        "turn",
        "gateway",
        "gateway::tests",
    ]
    .map(str::to_owned)
    .into();
    let of = |module: &str, source: &str| {
        let found = imports(module, &super::tokens::tokens(source), &all);
        (module.to_owned(), found)
    };
    let modules: Imports = [
        of("journal", "use crate::{turn::Turn, protocol::event::{self, Effect}};"),
        of("turn", "fn f(worker: &crate::Worker) {}"),
        of("gateway", "use super::maintenance::Maintenance;"),
        of("gateway::tests", "use super::Gateway;"),
        of("maintenance", "use crate::worker::Worker;"),
        of("journal::worker", "use crate::worker::Worker;"),
        of("maintenance::new", "use crate::worker::Worker;"),
        of("worker", "use crate::journal::Journal;"),
    ]
    .into();
    assert_eq!(modules["journal"], ["protocol::event", "turn"].map(str::to_owned).into());
    let mut wrong = check(&modules);
    wrong.retain(|what| !what.ends_with("take it off the list"));
    assert_eq!(
        wrong,
        [
            "gateway imports maintenance, which knows the worker",
            "journal::worker knows the worker",
            "maintenance::new knows the worker",
            "turn knows the worker",
        ]
    );
}

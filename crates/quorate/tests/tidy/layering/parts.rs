//! The parts of a node: `node/src/protocol/` knows none of them, and they do not know the worker,
//! which owns and connects them.

use super::source::{expand, visit};
use super::tokens::Token;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Modules that know the worker, with those below them, besides `worker` itself and the files
/// `worker.rs` beside a part. Commands about connection and server see all of it; the others are to
/// become parts, and leave this list.
const KNOW_THE_WORKER: &[&str] = &[
    "server_commands",
    "script",
    "users::rights",
    "clients::acquire",
    "clients::blocked",
    "clients::conn",
    "clients::fanout",
    "clients::job",
    "notify::pubsub",
    "clients::scan",
    "clients::timed",
    "clients::transaction",
    "clients::unread",
    "distributed_txn::remote_key",
    "distributed_txn::read_set",
    "distributed_txn::driver",
    "distributed_txn::script_batches",
    "distributed_txn::participant",
    "distributed_txn::multi_pop",
    "distributed_txn::waiting",
    "membership::founding",
    "membership::members",
    "scheduler",
    "membership::recovery",
    "migration::target",
    "eventual::handler",
    "maintenance",
];

/// What `protocol` may import: values, and a shard on its way between workers.
const VALUES: &[&str] = &["cluster", "config", "protocol", "shards::shard", "stats", "status"];

/// What each module imports of its crate.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// What is wrong with the imports of the node in `src`.
pub(crate) fn wrong_imports(src: &Path) -> Vec<String> {
    let mut files = Vec::new();
    visit(&src.join("lib.rs"), &mut files);
    let name = |file: &Path| {
        let path = file.strip_prefix(src).expect("visited from there").with_extension("");
        path.iter().map(|part| part.to_string_lossy()).collect::<Vec<_>>().join("::")
    };
    let files: BTreeMap<String, Vec<Token>> =
        files.into_iter().map(|(file, tokens)| (name(&file), tokens)).collect();
    let all: BTreeSet<String> = files.keys().cloned().collect();
    check(&files.iter().map(|(name, t)| (name.clone(), imports(name, t, &all))).collect())
}

fn check(imports: &Imports) -> Vec<String> {
    let mut wrong = Vec::new();
    let knows = |module: &str| imports[module].iter().any(|other| is_within(other, "worker"));
    for (module, others) in imports.iter().filter(|(module, _)| *module != "lib") {
        if is_within(module, "protocol") {
            let parts = others.iter().filter(|o| !VALUES.iter().any(|value| is_within(o, value)));
            wrong.extend(parts.map(|part| format!("{module} imports the part {part}")));
        }
        if may_know(module) {
            continue;
        }
        for other in others {
            if is_within(other, "worker") {
                wrong.push(format!("{module} knows the worker"));
            } else if may_know(other) && knows(other) {
                wrong.push(format!("{module} imports {other}, which knows the worker"));
            }
        }
    }
    for listed in KNOW_THE_WORKER {
        if !imports.keys().any(|module| is_within(module, listed) && knows(module)) {
            wrong.push(format!("{listed} does not know the worker any more: take it off the list"));
        }
    }
    wrong
}

fn may_know(module: &str) -> bool {
    is_within(module, "worker")
        || module.ends_with("::worker")
        || KNOW_THE_WORKER.iter().any(|listed| is_within(module, listed))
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
        of("worker", "use crate::journal::Journal;"),
        of("protocol::event", "use crate::journal::Journal;"),
    ]
    .into();
    assert_eq!(modules["journal"], ["protocol::event", "turn"].map(str::to_owned).into());
    let mut wrong = check(&modules);
    wrong.retain(|what| !what.ends_with("take it off the list"));
    assert_eq!(
        wrong,
        [
            "gateway imports maintenance, which knows the worker",
            "protocol::event imports the part journal",
            "turn knows the worker",
        ]
    );
}

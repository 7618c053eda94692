//! The layers of `ARCHITECTURE.md`, checked: which crate may depend on which, and that nothing
//! below the edge reads a clock, draws randomness, starts a thread or does I/O.
//!
//! [`POLICIES`] is the whole rule. Dependencies are checked against lists of what is *allowed*,
//! and so are the modules of `std` in the pure crates, so that something new has to be let in
//! here on purpose. Checked is what reaches a user: `src/` without `#[cfg(test)]` items and
//! without `testing` modules (helpers that the tests of other crates share); tests, examples and
//! fuzz targets may do what they like.

mod imports;
mod measure;
mod source;
mod tokens;

use crate::documents::files;
use imports::import_graph;
use source::{Rules, violations};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const TEST_BINARIES_MAX: usize = 8;

/// The dependencies allowed for one crate.
struct Policy {
    /// Its directory below `crates/`.
    name: &'static str,
    /// Crates of this workspace it may depend on, by their directories.
    inner: &'static [&'static str],
    /// Other crates it may depend on.
    outer: &'static [&'static str],
    /// The rules for its sources.
    rules: Rules,
}

/// Every crate of the workspace, bottom up.
const POLICIES: &[Policy] = &[
    Policy {
        name: "base",
        inner: &[],
        outer: &["crc", "hex", "jiff", "xxhash-rust"],
        rules: Rules::Pure,
    },
    Policy { name: "resp", inner: &["base"], outer: &["serde", "smallvec"], rules: Rules::Pure },
    Policy { name: "rig", inner: &["base"], outer: &["rustix"], rules: Rules::Anything },
    Policy { name: "log", inner: &["base"], outer: &["raft", "slog"], rules: Rules::Pure },
    Policy { name: "placement", inner: &["base"], outer: &[], rules: Rules::Pure },
    Policy {
        name: "plan",
        inner: &["base", "placement"],
        outer: &["serde", "strsim", "toml"],
        rules: Rules::Pure,
    },
    Policy { name: "archive", inner: &["base"], outer: &[], rules: Rules::Pure },
    Policy {
        name: "ledger",
        inner: &["base"],
        outer: &["ring", "serde", "serde_json"],
        rules: Rules::Pure,
    },
    // The one dependency between siblings: a command writes its reply as it executes.
    Policy {
        name: "data",
        inner: &["base", "resp"],
        outer: &["crc", "hashbrown", "scoped-tls-hkt", "smallvec"],
        rules: Rules::Pure,
    },
    Policy {
        name: "script",
        inner: &["base", "resp"],
        outer: &["cc", "corosensei", "mlua", "scoped-tls-hkt", "sha1_smol", "smallvec"],
        rules: Rules::Pure,
    },
    // Beside the node: neither depends on the other.
    Policy {
        name: "byzantine",
        inner: &["base", "resp", "data"],
        outer: &["malachite-driver", "malachite-types", "ring", "siphasher", "thiserror"],
        rules: Rules::Pure,
    },
    Policy {
        name: "cluster",
        inner: &["base", "resp", "data", "ledger", "log", "placement"],
        outer: &["ring", "serde"],
        rules: Rules::Pure,
    },
    Policy {
        name: "protocol",
        inner: &["base", "resp", "data", "cluster", "log", "placement"],
        outer: &["ring", "smallvec"],
        rules: Rules::Pure,
    },
    Policy {
        name: "node-context",
        inner: &["base", "resp", "data", "ledger", "log", "cluster", "protocol", "script"],
        outer: &["smallvec"],
        rules: Rules::Pure,
    },
    Policy {
        name: "node-replica",
        inner: &[
            "base",
            "archive",
            "data",
            "log",
            "placement",
            "cluster",
            "protocol",
            "node-context",
        ],
        outer: &[],
        rules: Rules::Pure,
    },
    Policy {
        name: "node-executor",
        inner: &[
            "base",
            "archive",
            "resp",
            "data",
            "log",
            "cluster",
            "protocol",
            "script",
            "node-context",
            "node-replica",
        ],
        outer: &["smallvec"],
        rules: Rules::Pure,
    },
    Policy {
        name: "node-router",
        inner: &[
            "base",
            "resp",
            "data",
            "log",
            "cluster",
            "protocol",
            "node-context",
            "node-replica",
            "node-executor",
        ],
        outer: &["smallvec"],
        rules: Rules::Pure,
    },
    Policy {
        name: "node-control",
        inner: &[
            "base",
            "resp",
            "data",
            "log",
            "ledger",
            "placement",
            "cluster",
            "protocol",
            "node-context",
            "node-replica",
            "node-executor",
            "node-router",
        ],
        outer: &[],
        rules: Rules::Pure,
    },
    Policy {
        name: "node-session",
        inner: &[
            "base",
            "archive",
            "log",
            "resp",
            "data",
            "cluster",
            "protocol",
            "script",
            "node-context",
            "node-replica",
            "node-executor",
            "node-router",
            "node-control",
        ],
        outer: &["rustc-hash", "smallvec"],
        rules: Rules::Pure,
    },
    Policy {
        name: "node-admin",
        inner: &[
            "base",
            "resp",
            "data",
            "ledger",
            "log",
            "cluster",
            "protocol",
            "script",
            "node-context",
            "node-replica",
            "node-executor",
            "node-router",
            "node-control",
            "node-session",
        ],
        outer: &["serde", "strsim"],
        rules: Rules::Pure,
    },
    Policy {
        name: "node",
        inner: &[
            "base",
            "archive",
            "resp",
            "data",
            "ledger",
            "log",
            "placement",
            "cluster",
            "protocol",
            "node-context",
            "node-replica",
            "node-executor",
            "node-router",
            "node-control",
            "node-session",
            "node-admin",
            "script",
        ],
        outer: &[],
        rules: Rules::Pure,
    },
    Policy {
        name: "storage",
        inner: &["base", "log", "data"],
        outer: &["byteview", "lsm-tree", "rustix", "sfa", "thiserror", "xxhash-rust"],
        rules: Rules::FilesOnly,
    },
    // Between the node and its files, which do not know each other.
    Policy {
        name: "drivers",
        inner: &[
            "base",
            "protocol",
            "resp",
            "log",
            "data",
            "cluster",
            "node",
            "storage",
            "byzantine",
        ],
        outer: &["thiserror"],
        rules: Rules::Pure,
    },
    Policy { name: "connection", inner: &["resp"], outer: &[], rules: Rules::Anything },
    Policy {
        name: "client",
        inner: &["base", "resp", "connection", "log", "data", "cluster", "plan"],
        outer: &[
            "lz4_flex",
            "ruzstd",
            "clap",
            "encoding_rs",
            "percent-encoding",
            "rcgen",
            "rustls",
            "rustls-native-certs",
            "serde",
            "serde_json",
            "thiserror",
            "tokio",
            "unicode-width",
            "x509-cert",
        ],
        rules: Rules::Anything,
    },
    // A world of its own beside the binary; what it needs of storage is the journal, in memory, and
    // of `resp` what a client needs, and of `client` the verdict.
    Policy {
        name: "sim",
        inner: &[
            "base",
            "ledger",
            "resp",
            "log",
            "data",
            "archive",
            "cluster",
            "protocol",
            "node",
            "storage",
            "drivers",
            "byzantine",
            "plan",
            "client",
        ],
        outer: &[],
        rules: Rules::Simulated,
    },
    Policy {
        name: "dashboard",
        inner: &["base", "cluster", "client", "plan"],
        outer: &[
            "axum",
            "hyper",
            "hyper-util",
            "ring",
            "rustix",
            "rustls",
            "serde",
            "tokio",
            "tokio-rustls",
            "tracing",
        ],
        rules: Rules::Anything,
    },
    Policy {
        name: "backup",
        inner: &["base", "resp", "data", "archive", "cluster", "storage", "client"],
        outer: &[
            "async-trait",
            "base64",
            "clap",
            "http-body-util",
            "idna_adapter",
            "jiff",
            "lz4_flex",
            "md5",
            "object_store",
            "quick-xml",
            "ring",
            "rustls-native-certs",
            "serde",
            "serde_json",
            "thiserror",
            "tokio",
            "tracing",
            "ureq",
        ],
        rules: Rules::Anything,
    },
    Policy {
        name: "server",
        inner: &[
            "base",
            "ledger",
            "resp",
            "connection",
            "data",
            "archive",
            "cluster",
            "protocol",
            "node",
            "storage",
            "drivers",
            "client",
            "dashboard",
            "byzantine",
        ],
        outer: &[
            "axum",
            "base64",
            "clap",
            "mimalloc",
            "rcgen",
            "ring",
            "parking_lot",
            "rustc-hash",
            "rustix",
            "rustls",
            "serde",
            "serde_json",
            "socket2",
            "strsim",
            "tempfile",
            "thiserror",
            "tokio",
            "tokio-rustls",
            "toml",
            "tracing",
            "tracing-subscriber",
        ],
        rules: Rules::Anything,
    },
    Policy {
        name: "demo",
        inner: &["base", "resp", "cluster", "sim", "client", "dashboard"],
        outer: &["axum", "clap", "serde", "serde_json", "tokio"],
        rules: Rules::Anything,
    },
    Policy {
        name: "quorate",
        inner: &[
            "base",
            "resp",
            "connection",
            "data",
            "archive",
            "cluster",
            "node",
            "sim",
            "client",
            "backup",
            "server",
            "demo",
            "ledger",
            "placement",
            "plan",
            "byzantine",
        ],
        outer: &[
            "clap",
            "clap_complete",
            "jiff",
            "rustix",
            "rustyline",
            "serde",
            "serde_json",
            "strsim",
            "tokio",
        ],
        rules: Rules::Anything,
    },
    // Starts the built binary as a user would, and of its crates knows what a client knows: the slots
    // of keys and the protocol.
    Policy {
        name: "xtask",
        inner: &["base", "rig", "resp", "connection"],
        outer: &["bytes", "clap", "h2", "http", "serde_json", "tokio"],
        rules: Rules::Anything,
    },
];

fn crates_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("crates/quorate has a parent").into()
}

/// The names under `[dependencies]` and `[build-dependencies]` of a manifest, also those that
/// are only for some targets.
fn dependencies(manifest: &str) -> BTreeSet<String> {
    #[derive(Default, serde::Deserialize)]
    #[serde(default, rename_all = "kebab-case")]
    struct Tables {
        dependencies: BTreeMap<String, serde_json::Value>,
        build_dependencies: BTreeMap<String, serde_json::Value>,
        target: BTreeMap<String, Tables>,
    }
    fn collect(tables: Tables, names: &mut BTreeSet<String>) {
        names.extend(tables.dependencies.into_keys());
        names.extend(tables.build_dependencies.into_keys());
        tables.target.into_values().for_each(|of_target| collect(of_target, names));
    }
    let tables: Tables = toml::from_str(manifest).expect("a manifest");
    let mut names = BTreeSet::new();
    collect(tables, &mut names);
    names
}

/// The dependencies of `manifest` that `policy` does not allow.
fn forbidden_dependencies(policy: &Policy, manifest: &str) -> Vec<String> {
    let allowed = |name: &str| match name.strip_prefix("quorate-") {
        Some(inner) => policy.inner.contains(&inner),
        None => policy.outer.contains(&name),
    };
    dependencies(manifest).into_iter().filter(|name| !allowed(name)).collect()
}

#[test]
fn every_crate_has_a_policy() {
    let found: BTreeSet<String> = std::fs::read_dir(crates_dir())
        .unwrap()
        .map(|entry| entry.unwrap())
        .filter(|entry| entry.path().join("Cargo.toml").is_file())
        .map(|entry| entry.file_name().into_string().unwrap())
        .collect();
    let known: BTreeSet<String> = POLICIES.iter().map(|policy| policy.name.to_owned()).collect();
    assert_eq!(found, known, "crates found, and crates that POLICIES knows");
}

#[test]
fn crates_depend_only_on_what_lies_below_them() {
    for policy in POLICIES {
        let path = crates_dir().join(policy.name).join("Cargo.toml");
        let manifest = std::fs::read_to_string(&path).unwrap();
        let forbidden = forbidden_dependencies(policy, &manifest);
        assert!(
            forbidden.is_empty(),
            "{} depends on {forbidden:?}, which the layers of ARCHITECTURE.md do not allow",
            path.display()
        );
    }
}

#[test]
fn every_dependency_is_explained() {
    let path = crates_dir().join("../docs/dependencies.md");
    let page = std::fs::read_to_string(path).unwrap();
    for policy in POLICIES {
        let manifest = crates_dir().join(policy.name).join("Cargo.toml");
        for name in dependencies(&std::fs::read_to_string(manifest).unwrap()) {
            let explained = name.starts_with("quorate-") || page.contains(&format!("`{name}`"));
            assert!(explained, "docs/dependencies.md does not say what {name} is for");
        }
    }
}

#[test]
fn nothing_below_the_edge_touches_the_outside() {
    let mut found = Vec::new();
    for policy in POLICIES {
        found.extend(violations(&crates_dir().join(policy.name).join("src"), policy.rules));
    }
    // The switch of the deliberate bugs compiles away without debug assertions.
    found.retain(|it| !(it.contains("base/src/mutation.rs") && it.contains("thread_local")));
    assert!(
        found.is_empty(),
        "time, randomness, disk and network arrive as arguments or events (ARCHITECTURE.md):\n{}",
        found.join("\n")
    );
}

#[test]
fn the_node_matches_on_the_kind_of_a_shard() {
    let sources = |name: &str| measure::sources(&crates_dir().join(name).join("src"));
    let layers = POLICIES.iter().map(|it| it.name).filter(|name| name.starts_with("node"));
    for (path, tokens) in layers.flat_map(sources) {
        let may_test = path.contains("eventual") || path.starts_with("cluster");
        assert!(
            may_test || !measure::tests_for_eventual(&tokens),
            "{path} assumes that a shard which is not eventual is strong: match on Shards::kind"
        );
    }
}

#[test]
fn the_storage_layers_of_data_do_not_import_commands() {
    let graph = measure::top_level(&import_graph(&crates_dir().join("data/src"), "lib.rs"));
    let is_upper = |module: &String| ["lib", "command", "commands", "rdb"].contains(&&**module);
    for (module, imports) in graph.iter().filter(|(module, _)| !is_upper(module)) {
        assert!(!imports.iter().any(is_upper), "{module} imports {imports:?}");
    }
}

#[test]
fn the_binary_crate_has_no_import_cycle() {
    let src = crates_dir().join("quorate/src");
    let cyclic = measure::cyclic(measure::top_level(&import_graph(&src, "main.rs")));
    assert!(cyclic.is_empty(), "these modules are in an import cycle or depend on one: {cyclic:?}");
}

#[test]
fn there_are_few_integration_test_binaries() {
    let is_root = |file: &PathBuf| {
        let path = file.strip_prefix(crates_dir()).unwrap().to_string_lossy();
        matches!(*Vec::from_iter(path.split('/')), [_, "tests", _] | [_, "tests", _, "main.rs"])
    };
    let roots = Vec::from_iter(files(&crates_dir(), ".rs").into_iter().filter(is_root));
    assert!((1..=TEST_BINARIES_MAX).contains(&roots.len()), "each costs a link: {roots:?}");
}

// --- the checker can fail ------------------------------------------------------------------------

#[test]
fn a_forbidden_dependency_is_found() {
    let policy = Policy { name: "x", inner: &["base"], outer: &["smallvec"], rules: Rules::Pure };
    let manifest = "
        [dependencies]
        quorate-base.workspace = true
        quorate-node = { path = '../node' }
        smallvec = '1'
        [build-dependencies]
        cc = '1'
        [target.'cfg(unix)'.dependencies]
        libc = '0.2'
        [dev-dependencies]
        proptest = '1'";
    assert_eq!(forbidden_dependencies(&policy, manifest), ["cc", "libc", "quorate-node"]);
}

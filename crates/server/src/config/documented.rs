//! Generates the table of all settings in `docs/configuration.md`.
//!
//! The page decides the order of the rows and what they mean. The program decides which settings
//! exist, and fills in every other cell that it knows. What `CONFIG SET` does is observed on a
//! cluster in memory, so no second list of its rules can go stale.

use super::given::{OF_SPACE, SETTINGS};
use crate::ServeArgs;
use clap::{Args as _, Command};
use quorate_node::testing::Node;
use quorate_node::testing::cluster::Cluster;
use std::collections::BTreeMap;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");
const BEGIN: &str = "<!-- settings:begin -->\n\
    | setting | flag and variable | default | scope | `CONFIG SET` | meaning |\n\
    |---|---|---|---|---|---|\n";
const END: &str = "<!-- settings:end -->";

/// Values to offer to `CONFIG SET`, besides those that its error lists.
const VALUES: [&str; 7] = ["2000000", "500", "7", "yes", "no", "KEA", "1 1"];

/// What the program says about a setting.
#[derive(Default)]
struct Facts {
    /// Its flag and its variable.
    spellings: Vec<String>,
    default: Option<String>,
    scope: Option<&'static str>,
    /// How long a `CONFIG SET` lasts, if it is possible.
    change: Option<&'static str>,
}

#[test]
fn the_table_of_settings_matches_the_program() {
    let mut settings = start_settings();
    add_run_time_settings(&mut settings);
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (before, rest) = page.split_once(BEGIN).expect("the page has the table");
    let (stored, after) = rest.split_once(END).expect("the table ends");
    let table = String::from_iter(stored.lines().map(|line| row(line, &mut settings)));
    let missing = Vec::from_iter(settings.keys());
    assert!(missing.is_empty(), "add a row with the name and the meaning of {missing:?}");
    if std::env::var_os("QUORATE_BLESS").is_some() {
        return std::fs::write(PAGE, format!("{before}{BEGIN}{table}{END}{after}")).unwrap();
    }
    for (stored, actual) in stored.lines().zip(table.lines()) {
        assert_eq!(stored, actual, "docs/configuration.md is out of date; set QUORATE_BLESS=1");
    }
}

/// Regenerates a row, and removes the names in its first cell from `settings`.
fn row(line: &str, settings: &mut BTreeMap<String, Facts>) -> String {
    let cells = Vec::from_iter(line.trim_matches('|').split('|').map(str::trim));
    let [names, _, default, scope, _, meaning] = cells[..] else { panic!("not six cells: {line}") };
    let take = |name| settings.remove(name).unwrap_or_else(|| panic!("{name} is no setting"));
    let facts = Vec::from_iter(names.split('`').skip(1).step_by(2).map(take));
    let spellings = facts.iter().flat_map(|it| &it.spellings).map(|it| format!("`{it}`"));
    let spellings = Vec::from_iter(spellings).join("<br>");
    let default = match &facts[..] {
        [Facts { default: Some(default), .. }] => default.as_str(),
        _ => default,
    };
    let mut changes = facts.iter().filter(|it| it.scope.is_some()).map(|it| (it.scope, it.change));
    let first = changes.next().unwrap_or_default();
    assert!(changes.all(|other| other == first), "these need separate rows: {names}");
    let (scope, change) = (first.0.unwrap_or(scope), first.1.unwrap_or("no"));
    format!("| {names} | {spellings} | {default} | {scope} | {change} | {meaning} |\n")
}

/// The keys of the file, and the flags that have none. Hidden flags are not for users.
fn start_settings() -> BTreeMap<String, Facts> {
    let mut settings = BTreeMap::new();
    for (name, _, variable) in SETTINGS.iter().filter(|(_, flag, _)| flag.is_empty()) {
        let facts = Facts { spellings: vec![(*variable).to_owned()], ..Facts::default() };
        settings.insert((*name).to_owned(), facts);
    }
    let serve = ServeArgs::augment_args(Command::new("serve"));
    for arg in serve.get_arguments().filter(|arg| !arg.is_hide_set()) {
        let Some(flag) = arg.get_long().map(|long| format!("--{long}")) else { continue };
        let (name, variable) = match SETTINGS.iter().find(|(_, known, _)| *known == flag) {
            Some((name, _, variable)) => ((*name).to_owned(), Some((*variable).to_owned())),
            None => (flag.clone(), arg.get_env().map(|it| it.display().to_string())),
        };
        let help = arg.get_help().expect("a description").to_string();
        let default = help.strip_suffix(']').and_then(|help| help.rsplit_once(" [default: "));
        let default = default.map(|(_, default)| default.to_owned());
        let spellings = [flag].into_iter().chain(variable).collect();
        settings.insert(name, Facts { spellings, default, ..Facts::default() });
    }
    settings.extend(OF_SPACE.map(|key| (format!("space.{key}"), Facts::default())));
    settings
}

/// Adds the settings of `CONFIG` and of `QUORATE CLUSTER SET`.
fn add_run_time_settings(settings: &mut BTreeMap<String, Facts>) {
    let mut cluster = three_nodes();
    let reply = ask(&mut cluster, 0, "CONFIG GET *");
    // After the array's length, each name and each value follows its own length.
    let words = Vec::from_iter(reply.split('|').skip(2).step_by(2));
    for pair in words.chunks_exact(2) {
        let facts = settings.entry(pair[0].to_owned()).or_default();
        facts
            .default
            .get_or_insert_with(|| if pair[1].is_empty() { "none" } else { pair[1] }.into());
        (facts.scope, facts.change) = observe_change(pair[0]).unzip();
    }
    let help = ask(&mut cluster, 0, "QUORATE HELP");
    let usages = help.split("+CLUSTER SET ").skip(1).filter_map(|it| it.split(' ').next());
    for name in usages.flat_map(|names| names.split('|')) {
        let spellings = vec!["quorate cluster set".to_owned()];
        let facts = Facts { spellings, scope: Some("cluster"), ..Facts::default() };
        settings.insert(name.to_lowercase(), facts);
    }
}

/// Changes a setting at one node. Returns where that shows, and whether it outlasts a restart of
/// all nodes; `None` if no value changes it.
fn observe_change(name: &str) -> Option<(&'static str, &'static str)> {
    let mut cluster = three_nodes();
    let get = format!("CONFIG GET {name}");
    let default = ask(&mut cluster, 0, &get);
    let set = |cluster: &mut Cluster, value: &str| {
        ask(cluster, 0, &format!("CONFIG SET {name} \"{value}\""))
    };
    let error = set(&mut cluster, "? ?");
    let listed = error.trim_end_matches('|').split("following: ").skip(1);
    let mut values = listed.flat_map(|words| words.split(", ")).chain(VALUES);
    // Free text, such as a password, has changed already.
    let is_changed = error == "+OK|"
        || values
            .any(|it| set(&mut cluster, it) == "+OK|" && ask(&mut cluster, 0, &get) != default);
    if !is_changed {
        assert!(!error.contains(" must be "), "VALUES has none that {name} takes: {error}");
        return None;
    }
    cluster.advance(200);
    let scope = if ask(&mut cluster, 1, &get) == default { "node" } else { "cluster" };
    (0..3).for_each(|at| cluster.crash(at));
    (0..3).for_each(|at| cluster.restart(at));
    cluster.advance(1_000);
    Some((scope, if ask(&mut cluster, 0, &get) == default { "temporary" } else { "stored" }))
}

fn three_nodes() -> Cluster {
    let mut cluster = Cluster::grown_from(Node::with_shards(1, 1));
    cluster.join(0, 1);
    cluster.join(0, 1);
    cluster.advance(200);
    cluster
}

/// Sends a command on a new connection. In the reply, `|` stands for CR LF.
fn ask(cluster: &mut Cluster, at: usize, line: &str) -> String {
    let client = cluster.nodes[at].client();
    let reply = cluster.wait(at, client, line, 10_000);
    assert!(!reply.is_empty(), "no reply to {line}");
    reply
}

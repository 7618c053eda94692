//! Eventual spaces as operators meet them: settings, `quorate space`, `quorate status`, metrics and health.

use crate::support::free_addresses;
use crate::support::http::{get, samples};
use crate::support::members::{Place, joined, run, token, wait_until_healthy};
use crate::support::node::{quorate, run_to_end};
use crate::support::nodes::ask;
use crate::support::{Node, alone, eventually, free_address};
use std::process::Output;
use std::thread::sleep;
use std::time::Duration;

const LIKES: &str = "[[space]]\nname = \"likes\"\nprefix = \"like:\"\nshards = 2\n";
const EVENTUAL: &str = "consistency = \"eventual\"\n";

const CREATE: &str = "space create likes --prefix like: --consistency eventual --shards 1";

/// Each poll starts a process, which competes with the nodes for CPU.
const STATUS_PAUSE: Duration = Duration::from_millis(100);

/// Writes the configuration file and returns its path.
fn configure(place: &Place, text: &str) -> String {
    let path = place.data("quorate.toml");
    std::fs::write(&path, text).expect("a file in a directory of ours");
    path.display().to_string()
}

/// Returns a command's output with runs of spaces collapsed.
fn words(output: &Output) -> String {
    let all = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    all.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n").collect()
}

fn attempt(node: &Node, line: &str) -> (bool, String) {
    let output = run(node, &Vec::from_iter(line.split(' ')));
    (output.status.success(), words(&output))
}

fn succeed(node: &Node, line: &str) -> String {
    let (is_done, said) = attempt(node, line);
    assert!(is_done, "quorate {line}: {said}");
    said
}

fn fail(node: &Node, line: &str) -> String {
    let (is_done, said) = attempt(node, line);
    assert!(!is_done, "quorate {line}: {said}");
    said
}

fn wait_for_status(node: &Node, part: &str) -> String {
    eventually(part, || {
        sleep(STATUS_PAUSE);
        Some(attempt(node, "status").1).filter(|page| page.contains(part))
    })
}

pub(crate) fn wait_for_value(node: &Node, key: &str, value: &str) {
    let mut client = node.client();
    eventually(key, || (client.call(&["GET", key]).text() == value).then_some(()));
}

/// Waits until each shard of `likes` has `copies` serving replicas and no keys are migrating.
pub(crate) fn wait_for_replicas(node: &Node, copies: usize) {
    wait_for_status(node, &format!("\nlikes {copies} 0 0 "));
    wait_until_healthy(node);
}

#[test]
fn a_lone_node_keeps_the_consistency_of_a_space() {
    let place = Place::new();
    let args = ["--workers", "2", "--config", &configure(&place, &format!("{LIKES}{EVENTUAL}"))];
    let mut node = place.start("a", &args);
    let mut client = node.client();
    assert_eq!(client.line("INCRBY like:1 5").number(), Some(5));
    let refusal = client.line("SET like:lock me NX").text();
    assert!(refusal.starts_with("EVENTUAL") && refusal.contains("unsafe_commands"), "{refusal}");
    assert_eq!(client.line("SET lock me NX").text(), "OK");
    assert!(succeed(&node, "space list").contains("likes like: 1 sync eventual -"));
    assert!(succeed(&node, "status").contains("likes like: sync eventual - 2 2 0 1 "));
    node.kill();

    configure(&place, LIKES);
    let refused = run_to_end(free_address(), &place.data("a"), &args);
    assert!(refused.stderr.contains("'likes' is eventual in the data directory"), "{refused:?}");
    place.start("b", &args).kill();
    configure(&place, &format!("{LIKES}{EVENTUAL}unsafe_commands = \"allow\"\n"));
    let refused = run_to_end(free_address(), &place.data("b"), &args);
    assert!(refused.stderr.contains("Set consistency = \"strong\""), "{refused:?}");
    let identity = std::fs::read_to_string(place.data("b").join("node.json")).unwrap();
    assert!(!identity.contains("eventual"), "older releases would refuse it: {identity}");

    node.start_again();
    assert_eq!(node.client().line("INCR like:1").number(), Some(6));
    assert_eq!(node.client().line("SET like:lock me NX").text(), "OK");
}

#[test]
fn a_restored_node_has_the_consistency_of_the_original() {
    let place = Place::new();
    let node = place.start("a", &["--config", &configure(&place, &format!("{LIKES}{EVENTUAL}"))]);
    assert_eq!(node.client().line("INCRBY like:1 5").number(), Some(5));
    let backup = place.data("backup").display().to_string();
    succeed(&node, &format!("backup create {backup}"));
    let restored = quorate().args(["restore", &backup, "--data"]).arg(place.data("b")).output();
    let said = words(&restored.expect("the binary runs"));
    assert!(said.contains(&format!("{LIKES}{EVENTUAL}")), "{said}");
    let restored =
        place.start("b", &["--config", &configure(&place, &format!("{LIKES}{EVENTUAL}"))]);
    assert_eq!(restored.client().line("INCR like:1").number(), Some(6));
}

#[test]
fn a_space_stays_eventual_when_nodes_join() {
    let (_turn, place) = (alone(), Place::new());
    let config = configure(&place, &format!("{LIKES}{EVENTUAL}"));
    let mut first = place.start("a", &["--workers", "1", "--config", &config]);
    assert_eq!(first.client().line("INCRBY like:1 5").number(), Some(5));
    let second = place.join("b", &token(&first, ""), &["--workers", "1"]);
    wait_for_replicas(&second, 2);
    assert!(succeed(&second, "space show likes").contains("consistency eventual\n"));
    first.kill();
    assert_eq!(ask(&mut second.client(), &["INCR", "like:1"]).number(), Some(6));
    first.start_again();
    wait_for_value(&first, "like:1", "6");
}

#[test]
#[ignore = "long"]
fn spaces_are_made_altered_and_dropped_with_their_consistency() {
    let (_turn, place) = (alone(), Place::new());
    let node = place.start("a", &["--workers", "1"]);
    succeed(&node, "cluster init");
    let mut client = node.client();
    assert_eq!(client.line("RPUSH like:list a b").number(), Some(2));
    let said = succeed(&node, &format!("{CREATE} --replicas 2"));
    assert!(
        said.contains("the cluster has 1: the space has fewer replicas until others join"),
        "{said}"
    );
    assert!(succeed(&node, "space show likes").contains("unsafe-commands refuse\n"));
    let refusal = client.line("LPOP like:list").text();
    assert!(refusal.contains("`quorate space alter likes --unsafe-commands allow`"), "{refusal}");
    succeed(&node, "space alter likes --unsafe-commands allow");
    eventually("it is allowed", || (client.line("LPOP like:list").text() == "a").then_some(()));
    assert!(fail(&node, "space alter default --unsafe-commands allow").contains("for eventual"));
    assert!(fail(&node, "space alter likes --consensus paxos").contains("has no leaders"));

    assert!(fail(&node, "space drop likes --keep").contains("--keep --as strong"));
    fail(&node, "space drop likes --as strong");
    succeed(&node, "space drop likes --keep --as strong");
    eventually("it is gone", || (!succeed(&node, "space list").contains("likes")).then_some(()));
    assert_eq!(client.line("LPOP like:list").text(), "b");
}

#[test]
#[ignore = "long"]
fn a_node_without_a_majority_serves_and_reports_its_backlog() {
    let (_turn, place) = (alone(), Place::new());
    let mut nodes = joined(&place, &["--workers", "1"]);
    succeed(&nodes[0], CREATE);
    wait_for_replicas(&nodes[0], 3);
    assert!(succeed(&nodes[0], "status --shards").contains(" likes 0-16383 any - - - "));
    for node in &mut nodes {
        node.kill();
    }
    let http = free_addresses(1)[0];
    nodes[0].launch.args.extend(["--http".into(), http.to_string()]);
    nodes[0].start_again();
    let mut client = nodes[0].client();
    for key in ["like:1", "like:2", "like:3"] {
        assert_eq!(ask(&mut client, &["SET", key, "a"]).text(), "OK");
    }
    assert_eq!((get(http, "/health").0, get(http, "/health/eventual").0), (503, 200));
    let metric = |name: &str| samples(&get(http, "/metrics").2)[name];
    let wait_for_metric = |name: &str, value: f64| {
        eventually(name, || (metric(name).total_cmp(&value).is_eq()).then_some(()));
    };
    let lag = "quorate_eventual_lag_changes{space=\"likes\",peer=\"3\"}";
    wait_for_metric(lag, 3.0);
    assert!(metric("quorate_eventual_backlog_bytes{space=\"likes\"}") > 0.0);
    let page = fail(&nodes[0], "status");
    assert!(page.contains("likes like: sync eventual - 1 1 3 3 "), "{page}");
    assert!(page.contains("\n1 · 3, ") && !page.contains("no serving replica"), "{page}");

    // The other replica writes later, without having seen that write.
    nodes[0].kill();
    nodes[1].start_again();
    assert_eq!(ask(&mut nodes[1].client(), &["SET", "like:1", "b"]).text(), "OK");
    nodes[0].start_again();
    nodes[2].start_again();
    for node in &nodes {
        wait_for_value(node, "like:1", "b");
        wait_for_value(node, "like:3", "a");
    }
    wait_for_metric(lag, 0.0);
    wait_for_metric("quorate_eventual_conflicts{space=\"likes\"}", 1.0);
    wait_until_healthy(&nodes[0]);
}

#[test]
#[ignore = "long"]
fn an_unreachable_replica_is_retired_and_removed_only_with_consent() {
    let (_turn, place) = (alone(), Place::new());
    let config = configure(&place, "backlog = \"1 MiB\"");
    let mut nodes = joined(&place, &["--workers", "1", "--config", &config]);
    succeed(&nodes[0], CREATE);
    wait_for_replicas(&nodes[0], 3);
    nodes[2].kill();
    let (mut client, value) = (nodes[0].client(), "x".repeat(100 << 10));
    for key in 0..12 {
        assert_eq!(ask(&mut client, &["SET", &format!("like:{key}"), &value]).text(), "OK");
    }
    let page = wait_for_status(&nodes[0], "node 3 has 1 retired replica");
    assert!(page.contains("quorate recover") && !page.contains("node drain"), "{page}");
    let is_logged = || nodes.iter().any(|node| node.stderr().contains("copy_retired"));
    eventually("the log says it", || is_logged().then_some(()));

    eventually("it cannot be removed, and is told why", || {
        fail(&nodes[0], "node remove c")
            .contains("give up those writes: quorate recover")
            .then_some(())
    });
    let said = fail(&nodes[0], "recover");
    assert!(said.contains("in 1 eventual shard, the writes") && said.contains("--yes"), "{said}");
    succeed(&nodes[0], "recover --yes");
    wait_for_status(&nodes[0], "\nlikes 2 0 ");
    wait_for_value(&nodes[1], "like:11", &value);
}

#[test]
fn a_space_over_a_stream_is_refused() {
    let (_turn, place) = (alone(), Place::new());
    let node = place.start("a", &[]);
    succeed(&node, "cluster init");
    wait_until_healthy(&node);
    assert!(!node.client().line("XADD like:log 1 f v").is_error());
    assert!(fail(&node, CREATE).contains("the key \"like:log\" is a stream"));
    assert!(fail(&node, "space undrop default").contains("is not being dropped"));
    assert_eq!(node.client().line("XADD like:log 2 f v").text(), "2-0");
}

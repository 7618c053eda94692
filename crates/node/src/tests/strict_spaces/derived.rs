//! A rule also covers what derives from its space: messages, logs, variables and slot maps.

use super::*;
use quorate_protocol::ids::ConnId;

const CONFINE: &str = "QUORATE SPACE ALTER database-2 REGIONS eu REPLICAS 1 STRICT yes";

/// Sends the lines on a new connection, and returns the last reply.
fn start(cluster: &mut Cluster, at: usize, lines: &str) -> (ConnId, String) {
    let client = cluster.nodes[at].client();
    let mut replies =
        Vec::from_iter(lines.split("; ").map(|line| cluster.wait(at, client, line, 9_000)));
    cluster.advance(100);
    (client, replies.pop().unwrap())
}

fn with_strict_database() -> Cluster {
    let mut cluster = two_regions();
    start(&mut cluster, INSIDE, &format!("SELECT 2; {CONFINE}"));
    await_rule(&mut cluster);
    cluster
}

/// Returns whether a subscriber inside, and one outside, gets a message for these lines.
fn hearers(cluster: &mut Cluster, lines: &str) -> [bool; 2] {
    let listeners = [INSIDE, OUTSIDE].map(|at| (at, start(cluster, at, "SUBSCRIBE news").0));
    start(cluster, INSIDE, lines);
    listeners.map(|(at, client)| !cluster.nodes[at].text(client).is_empty())
}

#[test]
fn the_channels_of_a_strict_database_stay_inside() {
    let mut cluster = with_strict_database();
    for lines in [
        "PUBLISH news v",
        "SET k v\r\nPUBLISH news v",
        "MULTI; SET k v; PUBLISH news v; EXEC",
        "MULTI; PUBLISH news v; EXEC",
        "EVAL \"redis.call('publish', 'news', 'v')\" 0",
        "MULTI; EVAL \"redis.call('publish', 'news', 'v')\" 0; EXEC",
    ] {
        assert_eq!(hearers(&mut cluster, &format!("SELECT 2; {lines}")), [true, false], "{lines}");
        assert_eq!(hearers(&mut cluster, &format!("SELECT 1; {lines}")), [true, true], "{lines}");
    }
    start(&mut cluster, INSIDE, "SELECT 2; SUBSCRIBE secret");
    check(&mut cluster, INSIDE, "PUBSUB CHANNELS s*", "*1|$6|secret|");
    check(&mut cluster, OUTSIDE, "PUBSUB CHANNELS s*", "*0|");
    check(&mut cluster, OUTSIDE, "PUBSUB NUMSUB secret", "*2|$6|secret|:0|");
    start(&mut cluster, INSIDE, "SUBSCRIBE secret");
    check(&mut cluster, OUTSIDE, "PUBSUB CHANNELS s*", "*1|$6|secret|");
    for lines in
        ["SELECT 2; PUBLISH news v", "SELECT 2; SUBSCRIBE news", "SUBSCRIBE __keyspace@2__:k"]
    {
        assert_rejected(&mut cluster, OUTSIDE, lines);
    }
    assert_rejected(&mut cluster, INSIDE, "MULTI; SET plain v; SELECT 2; PUBLISH news v; EXEC");
}

#[test]
#[ignore = "long"]
fn databases_are_swapped_only_under_the_same_rule() {
    let mut cluster = with_strict_database();
    for line in ["SWAPDB 0 2", "SWAPDB 2 7"] {
        assert_rejected(&mut cluster, OUTSIDE, line);
    }
    check(&mut cluster, OUTSIDE, "SWAPDB 3 4", "+OK|");
    start(&mut cluster, INSIDE, &format!("SELECT 1; {}", CONFINE.replace('2', "1")));
    until(&mut cluster, "both are enforced", |it| {
        it.nodes[0].map().unwrap().rules().all(|it| it.0.is_enforced())
    });
    check(&mut cluster, OUTSIDE, "SWAPDB 1 2", "+OK|");
    let rules = cluster.nodes[0].map().unwrap().ledger_view().rules;
    assert!(rules.iter().any(|it| it.name == "database-2" && it.prefix == "(database 1)"));
}

#[test]
fn no_change_leaves_a_strict_prefix_in_another_database() {
    let mut cluster = two_regions();
    start(&mut cluster, INSIDE, "SELECT 2; SET user:1 v");
    assert_rejected(&mut cluster, OUTSIDE, CREATE);
    start(&mut cluster, INSIDE, CONFINE);
    assert!(ask(&mut cluster, OUTSIDE, CREATE).starts_with(':'));
    assert_rejected(&mut cluster, OUTSIDE, "QUORATE SPACE ALTER database-2 STRICT no RELEASE yes");
}

#[test]
#[ignore = "long"]
fn a_rule_waits_for_a_key_that_was_written_behind_its_check() {
    let mut cluster = two_regions();
    let (writer, _) = start(
        &mut cluster,
        INSIDE,
        "SELECT 2; QUORATE SPACE ALTER database-2 REGIONS eu REPLICAS 1",
    );
    cluster.advance(10_000);
    cluster.set_round_trip(OUTSIDE, INSIDE, 100);
    let operator = cluster.nodes[INSIDE].client();
    cluster.run(INSIDE, operator, CREATE);
    assert_eq!(cluster.run(INSIDE, writer, "SET user:1 v"), "+OK|");
    cluster.advance(30_000);
    assert!(ask(&mut cluster, INSIDE, "QUORATE SPACE SHOW people").contains("wiping"));
    assert_rejected(&mut cluster, OUTSIDE, "QUORATE RESIDENCY SEARCH");
    cluster.run(INSIDE, writer, "FLUSHDB");
    await_rule(&mut cluster);
    assert!(ask(&mut cluster, OUTSIDE, "QUORATE RESIDENCY SEARCH").starts_with("*4|"));
}

#[test]
fn what_a_script_has_read_stays_inside() {
    let mut cluster = with_rule("");
    for (message, is_public) in
        [("v", false), ("KEYS[1]", false), ("ARGV[1]", true), ("'changed'", true)]
    {
        let line = format!(
            "EVAL \"local v = redis.call('get', KEYS[1]) redis.call('publish', 'news', {message})\" 1 user:1 given"
        );
        assert_eq!(hearers(&mut cluster, &line), [true, is_public], "{message}");
    }
    let lines = "CONFIG SET slowlog-log-slower-than 0; SET user:2 secret; EVAL \"return redis.call('slowlog', 'get')\" 0";
    let (_, log) = start(&mut cluster, INSIDE, lines);
    assert!(log.contains("SET") && !log.contains("secret"), "{log}");
    let load = "FUNCTION LOAD \"#!lua name=l\\nlocal last redis.register_function('f', function(keys) \
        local before = last last = keys[1] and redis.call('get', keys[1]) return before end)\"";
    assert_eq!(
        start(&mut cluster, INSIDE, &format!("{load}; FCALL f 1 user:1; FCALL f 1 user:1")).1,
        "$1|a|"
    );
    check(&mut cluster, INSIDE, "FCALL f 0", "$-1|");
}

#[test]
fn a_declared_key_confines_a_function_before_its_first_command() {
    let mut cluster = with_rule("");
    let load = "FUNCTION LOAD \"#!lua name=l\\nlocal last redis.register_function('f', function(keys) \
        redis.call('publish', 'news', last or 'first') last = keys[1] end)\"";
    start(&mut cluster, INSIDE, load);
    assert_eq!(hearers(&mut cluster, "FCALL f 1 user:1"), [true, true]);
    assert_eq!(hearers(&mut cluster, "FCALL f 1 user:1"), [true, false]);
}

#[test]
fn a_sort_with_patterns_needs_no_outside_node() {
    let mut cluster = with_rule("");
    check(&mut cluster, INSIDE, "RPUSH user:ids 1", ":1|");
    cluster.crash(OUTSIDE);
    cluster.advance(1_000);
    check(&mut cluster, INSIDE, "SORT user:ids GET user:*", "*1|$1|a|");
}

#[test]
fn a_script_without_keys_lists_a_strict_prefix() {
    let mut cluster = with_rule("");
    for list in
        ["redis.call('keys', ARGV[1])", "redis.call('scan', 0, 'match', ARGV[1], 'count', 999)[2]"]
    {
        let line = format!("EVAL \"return redis.call('get', {list}[1])\" 0 user:*");
        check(&mut cluster, INSIDE, &line, "$1|a|");
        assert_eq!(start(&mut cluster, INSIDE, &format!("MULTI; {line}; EXEC")).1, "*1|$1|a|");
        assert_rejected(&mut cluster, OUTSIDE, &line);
    }
}

#[test]
fn a_rule_is_reported_before_the_limits_of_an_eventual_space() {
    assert_rejected(&mut with_rule(" CONSISTENCY eventual"), INSIDE, "RENAME user:1 plain");
}

#[test]
fn a_new_rule_clears_the_logs_and_subscriptions_outside() {
    let mut cluster = two_regions();
    start(&mut cluster, OUTSIDE, "CONFIG SET slowlog-log-slower-than 0; SET user:1 secret");
    let listeners =
        ["user:1", "news"].map(|name| start(&mut cluster, OUTSIDE, &format!("SUBSCRIBE {name}")).0);
    check(&mut cluster, INSIDE, CREATE, ":1|");
    await_rule(&mut cluster);
    assert!(!ask(&mut cluster, OUTSIDE, "SLOWLOG GET").contains("user:1"));
    assert_eq!(listeners.map(|it| cluster.nodes[OUTSIDE].is_closed(it)), [true, false]);
}

#[test]
#[ignore = "long"]
fn discovery_names_only_nodes_that_may_serve_the_same_keys() {
    let mut cluster = with_rule("");
    join(&mut cluster, "eu");
    cluster.advance(10_000);
    let masters = |cluster: &mut Cluster, at| {
        let slots = ask(cluster, at, "CLUSTER SLOTS");
        [1, 2, 3].map(|node| slots.contains(&format!("{node:040x}")))
    };
    assert_eq!(masters(&mut cluster, OUTSIDE), [true, false, false]);
    assert!(!masters(&mut cluster, INSIDE)[0]);
    for key in ["a", "b", "c", "user:1"] {
        let (_, reply) = start(&mut cluster, OUTSIDE, &format!("CLUSTER SLOTS; GET {key}"));
        assert!(!reply.starts_with("-MOVED"), "{reply}");
    }
    ask(&mut cluster, INSIDE, "QUORATE SPACE ALTER default REGIONS eu REPLICAS 1 STRICT yes");
    cluster.advance(1_000);
    assert!(!masters(&mut cluster, OUTSIDE)[0]);
    check(&mut cluster, OUTSIDE, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "*-1|");
    let named = ask(&mut cluster, OUTSIDE, "GET user:1");
    cluster.crash(INSIDE);
    cluster.advance(1_000);
    assert_ne!(ask(&mut cluster, OUTSIDE, "GET user:1"), named);
}

#[test]
fn a_database_is_confined_by_its_current_number() {
    let mut cluster = two_regions();
    start(&mut cluster, INSIDE, "SELECT 1; SET k one; SELECT 2; SET k two; SWAPDB 1 2");
    start(&mut cluster, INSIDE, &CONFINE.replace("database-2", "database:2"));
    await_rule(&mut cluster);
    assert_rejected(&mut cluster, OUTSIDE, "SELECT 2; GET k");
    assert_eq!(start(&mut cluster, OUTSIDE, "SELECT 1; GET k").1, "$3|two|");
}

#[test]
#[ignore = "long"]
fn only_a_cluster_client_that_started_inside_is_led_back() {
    for seed in [INSIDE, OUTSIDE] {
        let mut cluster = two_regions();
        for at in [seed, INSIDE, OUTSIDE] {
            ask(&mut cluster, at, "CLUSTER SLOTS");
            cluster.advance(100);
        }
        let client = cluster.nodes[OUTSIDE].client();
        ask(&mut cluster, INSIDE, CREATE);
        await_rule(&mut cluster);
        let mut run = |line| cluster.run(OUTSIDE, client, line);
        assert!(run("GET user:1").starts_with("-RESIDENCY "));
        assert_eq!(run("GET user:1").starts_with("-MOVED "), seed == INSIDE);
        assert_eq!(run("CLUSTER SLOTS").contains(&format!("{:040x}", 1)), seed == OUTSIDE);
        assert_rejected(&mut cluster, OUTSIDE, "GET user:1; GET user:1");
    }
}

#[test]
fn what_a_node_outside_forwards_does_not_reveal_a_strict_channel() {
    use crate::tests::subscribers::reached;
    let mut cluster = with_strict_database();
    reached(&mut cluster, OUTSIDE, "other");
    assert!(reached(&mut cluster, OUTSIDE, "other").is_empty());
    start(&mut cluster, INSIDE, "SELECT 2; SUBSCRIBE secret");
    cluster.advance(11_000);
    assert_eq!(["secret", "other"].map(|it| reached(&mut cluster, OUTSIDE, it)), [[INSIDE]; 2]);
}

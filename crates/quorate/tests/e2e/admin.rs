//! Monitoring: `quorate status`, and metrics and health over HTTP.

use crate::support::http::{get, rest, samples, send};
use crate::support::network::Network;
use crate::support::node::quorate;
use crate::support::nodes::{Cluster, NODES, ask};
use crate::support::{Node, eventually, free_address};
use serde_json::Value;
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::process::Output;
use tempfile::TempDir;

fn status(at: &str, args: &[&str]) -> Output {
    let output = quorate().args(["status", "--at", at]).args(args).output();
    output.expect("the binary runs")
}

fn text(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).expect("text")
}

fn json(at: SocketAddr) -> Value {
    let output = status(&at.to_string(), &["--json"]);
    serde_json::from_slice(&output.stdout).expect("JSON")
}

#[test]
fn one_node_is_healthy_and_says_so() {
    let data = TempDir::new().expect("a temporary directory");
    let node = Node::start(data.path(), &["--workers", "2"]);
    for key in 0..30 {
        assert_eq!(node.client().line(&format!("SET key:{key} value")).bytes(), b"OK");
    }
    let output = status(&node.address.to_string(), &["--shards"]);
    let page = text(&output);
    assert!(output.status.success(), "{page}");
    assert!(page.starts_with("● healthy: 1 node, 16 shards\n"), "{page}");
    assert!(page.contains("\nShards\n") && page.contains("15360-16383"), "{page}");
    assert!(!page.contains('\x1b'), "there is no terminal to colour: {page}");
    assert!(!text(&status(&node.address.to_string(), &[])).contains("15360-16383"));
}

#[test]
fn nobody_gets_in_without_the_password_and_a_forgotten_one_can_be_changed() {
    let data = TempDir::new().expect("a temporary directory");
    let mut node = Node::start(data.path(), &["--workers", "2"]);
    let password = node.client().line("ACL GENPASS").text();
    assert_eq!(password.len(), 64);
    assert_eq!(node.client().line(&format!("CONFIG SET requirepass {password}")).bytes(), b"OK");
    node.kill();
    node.start_again();
    // Every worker loads the password before accepting clients.
    for _ in 0..4 {
        assert_eq!(node.client().line("GET a").text(), "NOAUTH Authentication required.");
    }
    let at = node.address.to_string();
    let refused = status(&at, &[]);
    assert!(text(&refused).contains("QUORATE_PASSWORD"), "{}", text(&refused));
    let ask = |password: &str| {
        let mut ask = quorate();
        ask.args(["status", "--at", &at]).env("QUORATE_PASSWORD", password);
        ask.output().expect("the binary runs")
    };
    assert!(!ask("another").status.success());
    assert!(text(&ask(&password)).starts_with("● healthy"));
    node.terminate();
    let node = Node::start(data.path(), &["--workers", "2", "--trust-local"]);
    assert_eq!(node.client().line("CONFIG SET requirepass new").bytes(), b"OK");
    assert_eq!(node.client().line("AUTH new").bytes(), b"OK");
}

/// The documented JSON fields and their types.
const SHAPE: &[(&str, &str)] = &[
    ("/format", "number"),
    ("/healthy", "bool"),
    ("/health", "string"),
    ("/problems", "array"),
    ("/nodes/0/node", "number"),
    ("/nodes/0/address", "string"),
    ("/nodes/0/reachable", "bool"),
    ("/nodes/0/reason", "null"),
    ("/nodes/0/status/format", "number"),
    ("/nodes/0/status/node", "number"),
    ("/nodes/0/status/version", "string"),
    ("/nodes/0/status/uptime_ms", "number"),
    ("/nodes/0/status/quorum", "bool"),
    ("/nodes/0/status/peers/0/up", "bool"),
    ("/nodes/0/status/peers/0/since_ms", "number"),
    ("/nodes/0/status/peers/0/client_address", "string"),
    ("/nodes/0/status/peers/0/reason", "null"),
    ("/nodes/0/status/spaces/0/name", "string"),
    ("/nodes/0/status/shards/0/first_slot", "number"),
    ("/nodes/0/status/shards/0/role", "string"),
    ("/nodes/0/status/shards/0/state", "string"),
    ("/nodes/0/status/shards/0/leader", "number"),
    ("/nodes/0/status/shards/0/lag", "array"),
    ("/nodes/0/status/load/commands", "number"),
    ("/nodes/0/status/load/commands_per_second", "number"),
    ("/nodes/0/status/load/recent_latency/count", "number"),
    ("/nodes/0/status/memory/data_bytes", "number"),
    (
        "/nodes/0/status/memory/process_bytes",
        if cfg!(target_os = "linux") { "number" } else { "null" },
    ),
    ("/nodes/0/status/journal/bytes", "number"),
    ("/nodes/0/status/journal/sync_latency/p99_us", "number"),
    ("/nodes/0/status/disk/free_bytes", "number"),
    ("/nodes/0/status/disk/full", "bool"),
];

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

#[test]
fn a_cluster_is_seen_whole_from_any_node_and_with_one_killed() {
    let mut cluster = Cluster::start(&["--workers", "1"]);
    let addresses = cluster.addresses();
    ask(&mut cluster.client(0), &["SET", "k", "v"]);
    let leads = |seen: &Value| {
        let nodes = seen["nodes"].as_array().expect("nodes").iter();
        let shards = nodes.filter_map(|node| node["status"]["shards"].as_array()).flatten();
        shards.filter(|shard| shard["role"] == "leader").count()
    };
    for address in &addresses {
        // Nodes are queried in sequence, so a leadership transfer may count twice or not at all.
        let seen = eventually("the cluster is healthy, and each shard has one leader", || {
            Some(json(*address)).filter(|seen| seen["healthy"] == true && leads(seen) == 16)
        });
        for (pointer, expected) in SHAPE {
            let value = seen.pointer(pointer).unwrap_or_else(|| panic!("{pointer} is missing"));
            assert_eq!(kind(value), *expected, "{pointer}: {value}");
        }
        let nodes = seen["nodes"].as_array().expect("nodes");
        let found: Vec<_> = nodes.iter().map(|n| n["address"].as_str().unwrap_or("")).collect();
        assert_eq!(found, addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>());
    }

    cluster.kill(1);
    let at = addresses[2].to_string();
    let output = eventually("the others lead what it led", || {
        let output = status(&at, &[]);
        text(&output).starts_with("▲ degraded: node 2").then_some(output)
    });
    let page = text(&output);
    assert_eq!(output.status.code(), Some(1), "{page}");
    let said = format!("node 2 at {} does not answer: connection refused", addresses[1]);
    assert!(page.contains(&said) && page.contains("→ start it again"), "{page}");
    assert!(page.contains("unreachable") && page.contains("down "), "{page}");

    // An unreachable first address is skipped.
    let both = format!("{},{at}", addresses[1]);
    assert!(text(&status(&both, &[])).starts_with("▲ degraded: node 2"));
    cluster.restart(1);
    eventually("it is well again", || status(&both, &[]).status.success().then_some(()));

    // Losing two of three nodes loses the quorum.
    cluster.kill(0);
    cluster.kill(1);
    let page = eventually("the last one knows no leader any more", || {
        let page = text(&status(&at, &[]));
        page.starts_with("✖ down: 16 of 16 shards have no leader").then_some(page)
    });
    assert!(page.contains("start nodes 1 and 2 again") && !page.contains("recover"), "{page}");
}

#[test]
#[ignore = "needs root and ip"]
fn nodes_without_a_link_are_named_until_there_is_one() {
    let network = Network::new();
    let cluster = Cluster::start_in(&network, &["--workers", "1"]);
    let at = cluster.addresses()[0].to_string();
    let wait_for = |all: &[&str]| {
        eventually("the page says it", || {
            let page = text(&status(&at, &[]));
            all.iter().all(|words| page.contains(words)).then_some(())
        });
    };
    wait_for(&["● healthy"]);
    network.cut(2);
    let advice = "check the network between their peer addresses";
    wait_for(&["node 3 cannot reach a majority", "nodes 1 and 3 have no link: ", advice]);
    network.heal(2);
    wait_for(&["● healthy"]);
}

#[test]
fn status_reports_why_a_node_is_unreachable() {
    let nowhere = free_address().to_string();
    let output = status(&nowhere, &[]);
    assert_eq!(output.status.code(), Some(1));
    let page = text(&output);
    assert!(page.starts_with("✖ down: no node answers at"), "{page}");
    assert!(page.contains("connection refused") && page.contains("--at"), "{page}");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it is bound").to_string();
    let other = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a client");
        let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    });
    let page = text(&status(&address, &[]));
    other.join().expect("it does not panic");
    assert!(page.contains("the port does not speak the Redis protocol"), "{page}");
    let malformed = status("127.0.0.1:port", &[]);
    assert_eq!(malformed.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&malformed.stderr).contains("HOST:PORT"));
    let top = quorate().arg("top").output().expect("the binary runs");
    let said = String::from_utf8_lossy(&top.stderr).into_owned();
    assert!(!top.status.success() && said.contains("needs a terminal"), "{said}");
}

// --- HTTP ------------------------------------------------------------------------------------

#[test]
fn metrics_count_what_happens() {
    let (data, http) = (TempDir::new().expect("a temporary directory"), free_address());
    let node = Node::start(data.path(), &["--workers", "2", "--http", &http.to_string()]);
    let mut client = node.client();
    for key in 0..20 {
        assert_eq!(client.line(&format!("SET key:{key} value")).bytes(), b"OK");
    }
    assert!(client.line("NONSENSE").is_error());
    let (code, head, body) = get(http, "/metrics");
    assert_eq!(code, 200);
    assert!(head.contains("content-type: text/plain; version=0.0.4"), "{head}");
    let seen = samples(&body);
    assert_eq!(seen["quorate_keys{space=\"default\"}"], 20.0);
    assert_eq!(seen["quorate_errors_total"], 1.0);
    assert!(seen["quorate_commands_total"] >= 21.0);
    assert_eq!(seen["quorate_shards{role=\"alone\"}"], 16.0);
    assert_eq!(seen["quorate_clients"], 1.0);
    let (code, head, body) = get(http, "/status");
    assert!(code == 200 && head.contains("content-type: application/json"), "{head}");
    let status: Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!(status["spaces"][0]["keys"], 20);
    assert_eq!(status["shards"].as_array().map(Vec::len), Some(16));
    for name in ["quorate_command_duration_seconds", "quorate_journal_sync_duration_seconds"] {
        let count = seen[&format!("{name}_count")];
        assert!(count >= 20.0, "{name}: {count}");
        assert_eq!(seen[&format!("{name}_bucket{{le=\"+Inf\"}}")], count);
        let buckets = body.lines().filter(|line| line.starts_with(&format!("{name}_bucket")));
        let counts: Vec<f64> =
            buckets.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect();
        assert!(counts.windows(2).all(|two| two[0] <= two[1]), "{counts:?}");
    }
}

#[test]
#[ignore = "long"]
fn bad_requests_and_slow_clients_hold_nothing_up() {
    let (data, http) = (TempDir::new().expect("a temporary directory"), free_address());
    let node = Node::start(data.path(), &["--http", &http.to_string()]);
    let (code, head, body) = get(http, "/health");
    assert_eq!((code, body.contains("\"status\":\"ok\"")), (200, true), "{head} {body}");
    assert_eq!(get(http, "/health/live").0, 200);
    assert_eq!(get(http, "/nothing").0, 404);
    let post =
        b"POST /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    let answer = rest(send(http, post));
    assert!(answer.starts_with("HTTP/1.1 405") && answer.contains("allow: GET, HEAD"), "{answer}");
    let garbage = rest(send(http, b"\x16\x03\x01 nonsense\r\n\r\n"));
    assert!(garbage.starts_with("HTTP/1.1 400"), "{garbage}");
    let long = [b"GET /".as_slice(), &[b'a'; 64 << 10]].concat();
    let answer = rest(send(http, &long));
    assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 4"), "{answer}");

    // Incomplete requests must not block other clients.
    let slow: Vec<_> = (0..8).map(|_| send(http, b"GET /metrics HTT")).collect();
    assert_eq!(get(http, "/metrics").0, 200);
    assert_eq!(node.client().line("SET k v").bytes(), b"OK");
    for stream in slow {
        // They eventually get a 408 or are disconnected.
        let said = rest(stream);
        assert!(said.is_empty() || said.starts_with("HTTP/1.1 408"), "{said}");
    }

    let other = TempDir::new().expect("a temporary directory");
    let taken = ["--http", &node.address.to_string()];
    let refused = crate::support::node::run_to_end(free_address(), other.path(), &taken);
    assert_eq!(refused.status.code(), Some(1));
    assert!(refused.stderr.contains("cannot serve HTTP on"), "{refused:?}");
}

#[test]
fn a_node_without_a_majority_is_alive_and_not_ready() {
    let mut cluster = Cluster::start(&["--workers", "1"]);
    let http = free_address();
    cluster.terminate(0);
    cluster.restart_with(0, &["--http", &http.to_string()]);
    eventually("it is ready", || (get(http, "/health").0 == 200).then_some(()));
    assert_eq!(samples(&get(http, "/metrics").2)["quorate_quorum"], 1.0);
    cluster.kill(1);
    cluster.kill(NODES - 1);
    let body = eventually("it is not ready any more", || {
        let (code, _, body) = get(http, "/health");
        (code == 503).then_some(body)
    });
    let body: Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!((&body["status"], &body["node"]), (&"unavailable".into(), &1.into()));
    assert!(body["reasons"].to_string().contains("cannot reach a majority"), "{body}");
    assert_eq!(get(http, "/health/live").0, 200);
    let seen = samples(&get(http, "/metrics").2);
    assert_eq!((seen["quorate_quorum"], seen["quorate_peer_up{peer=\"2\"}"]), (0.0, 0.0));
}

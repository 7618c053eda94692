//! Tests the advice of `quorate status`: each test causes a problem on real nodes and runs the
//! printed commands verbatim until the cluster is healthy.

use crate::support::members::{Place, run, token, wait_until_healthy};
use crate::support::network::Network;
use crate::support::node::{quorate, quorate_in};
use crate::support::{Client, Node, TIMEOUT, certificates, eventually};
use quorate_rig::{Process, Start as _};
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Polls `quorate status` until its output contains `words`.
fn page_with(node: &Node, words: &str) -> String {
    let mut last = String::new();
    let start = std::time::Instant::now();
    while start.elapsed() < 2 * TIMEOUT {
        last = text(&run(node, &["status"]).stdout);
        if last.contains(words) {
            return last;
        }
    }
    panic!("'{words}' is not said:\n{last}");
}

/// Returns the commands suggested in `page`.
fn commands(page: &str) -> Vec<&str> {
    let is_command = |line: &&str| line.starts_with("quorate ") || line.starts_with("redis-cli ");
    page.lines().map(str::trim).filter(is_command).collect()
}

/// Runs the suggested command that starts with `words`.
fn follow(page: &str, words: &str) -> Output {
    let command = commands(page).into_iter().find(|command| command.starts_with(words));
    let command = command.unwrap_or_else(|| panic!("'{words}' is not advised:\n{page}"));
    println!("{command}");
    let words: Vec<&str> = command.split(' ').collect();
    match words[..] {
        ["quorate", ref args @ ..] => quorate().args(args).output().expect("the binary runs"),
        // Emulated, since redis-cli may not be installed.
        ["redis-cli", "-h", host, "-p", port, ref args @ ..] => {
            let address = format!("{host}:{port}").parse().expect("an address");
            let mut client = Client::connect(address, TIMEOUT).expect("the node is there");
            assert_eq!(client.call(args).bytes(), b"OK", "{command}");
            quorate().arg("--version").output().expect("the binary runs")
        }
        _ => panic!("what is this? {command}"),
    }
}

fn succeed(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout)
}

/// Starts a node with the command that `quorate cluster token` printed.
fn join(place: &Place, printed: &str, name: &str) -> Node {
    let command =
        printed.lines().map(str::trim).find_map(|line| line.strip_prefix("quorate serve "));
    let command = command.unwrap_or_else(|| panic!("this lets nobody in: {printed}"));
    place.start(name, &[&command.split(' ').collect::<Vec<_>>()[..], &["--workers", "1"]].concat())
}

/// Starts a healthy three-node cluster.
fn three(place: &Place) -> [Node; 3] {
    let first = place.start("a", &["--workers", "1"]);
    let token = token(&first, "");
    let join = |name, region| place.join(name, &token, &["--workers", "1", "--region", region]);
    let (second, third) = (join("b", "eu"), join("c", "us"));
    wait_until_healthy(&first);
    [first, second, third]
}

#[test]
#[ignore = "long"]
fn advice_resolves_a_client_pause_and_a_stuck_placement() {
    let place = Place::new();
    let [first, second, _third] = three(&place);
    for mode in ["WRITE", "ALL"] {
        let paused = format!("CLIENT PAUSE 10000000 {mode}");
        assert_eq!(second.client().line(&paused).bytes(), b"OK");
        let mut waits = second.client();
        waits.queue(&["SET", "k", mode]);
        waits.flush().expect("the socket takes it");
        let page = page_with(&first, "1 client waiting");
        assert!(page.starts_with("✖ down: "), "{page}");
        assert!((1..=3).all(|it| page.contains(&format!("node {it} is blocking all "))), "{page}");
        follow(&page, "redis-cli");
        assert_eq!(waits.read().expect("a reply").bytes(), b"OK");
        wait_until_healthy(&first);
    }
    succeed(&run(&first, &["space", "create", "people", "--prefix", "user:"]));
    page_with(&first, "● healthy: 3 nodes, 17 shards");
    let refusal = run(&first, &["space", "alter", "people", "--regions", "us"]);
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("--replicas 1"), "{refusal:?}");
    succeed(&run(&first, &["space", "alter", "people", "--regions", "us", "--replicas", "1"]));
    wait_until_healthy(&first);
}

#[test]
#[ignore = "long"]
fn advice_resolves_a_stuck_drain() {
    let place = Place::new();
    let [first, second, mut third] = three(&place);
    let refused = run(&second, &["node", "drain", "c", "--wait"]);
    let said = text(&refused.stderr);
    assert!(!refused.status.success() && said.contains("cannot be drained"), "{refused:?}");
    succeed(&follow(&said, "quorate node undrain c"));
    wait_until_healthy(&first);

    succeed(&run(&second, &["node", "drain", "c"]));
    let page = page_with(&first, "node 3 cannot be drained");
    assert!(page.starts_with("▲ degraded"), "{page}");
    let fourth = join(&place, &succeed(&follow(&page, "quorate cluster token")), "d");
    wait_until_healthy(&first);
    let said = succeed(&run(&second, &["node", "drain", "c", "--wait"]));
    assert!(said.contains("holds nothing"), "{said}");
    let remove = said.split(": ").last().expect("a command");
    succeed(&follow(remove, "quorate node remove c"));
    third.wait();

    // A dead node can be drained too, once another node can take its replicas.
    drop(fourth);
    let page = page_with(&first, "node 4 at ");
    let refused = follow(&page, "quorate node drain d --wait");
    let said = text(&refused.stderr);
    assert!(said.contains("node 4 is gone"), "{refused:?}");
    let _fifth = join(&place, &succeed(&follow(&said, "quorate cluster token")), "e");
    let said = succeed(&follow(&page, "quorate node drain d --wait"));
    assert!(said.contains("holds nothing"), "{said}");
    succeed(&follow(&page, "quorate node remove d"));
    wait_until_healthy(&first);
}

#[test]
#[ignore = "long"]
fn advice_resolves_a_lost_majority() {
    let place = Place::new();
    let [first, mut second, mut third] = three(&place);
    for is_permanently_lost in [false, true] {
        second.kill();
        third.kill();
        let page = page_with(&first, "✖ down: 16 of 16 shards have no leader");
        assert!(page.contains("→ start nodes 2 and 3 again"), "{page}");
        assert_eq!(commands(&page).len(), 1, "all others would be answered NOQUORUM: {page}");
        if is_permanently_lost {
            let asked = text(&follow(&page, "quorate recover").stdout);
            assert!(asked.contains("run it again with --yes"), "{asked}");
            succeed(&run(&first, &["recover", "--yes"]));
        } else {
            second.start_again();
            third.start_again();
        }
        wait_until_healthy(&first);
    }
}

#[test]
fn a_node_that_requires_a_password_is_not_down() {
    let place = Place::new();
    let node = place.start("a", &["--workers", "1"]);
    assert_eq!(node.client().line("CONFIG SET requirepass secret").bytes(), b"OK");
    let page = page_with(&node, "runs at");
    assert!(page.starts_with("▲ degraded") && page.contains("check QUORATE_PASSWORD"), "{page}");
    let mut with = quorate();
    with.args(["status", "--at", &node.address.to_string()]).env("QUORATE_PASSWORD", "secret");
    assert!(succeed(&with.output().expect("the binary runs")).starts_with("● healthy"));
}

/// Nodes on machines of their own, killed when this is dropped.
struct Machines<'a> {
    network: &'a Network,
    place: Place,
    running: Vec<Process>,
}

impl Machines<'_> {
    /// Returns a command that runs the binary on machine `at`.
    fn quorate(&self, at: usize) -> Command {
        let namespace = self.network.places()[at].namespace.clone();
        quorate_in(namespace.as_deref(), Path::new(env!("CARGO_BIN_EXE_quorate")))
    }

    /// Starts or restarts all nodes with `flags`.
    fn start(&mut self, flags: &[&str]) {
        self.stop();
        let places = self.network.places();
        let peers: Vec<String> =
            (1..).zip(&places).map(|(node, place)| format!("{node}={}", place.peer)).collect();
        for at in 0..places.len() {
            let mut node = self.quorate(at);
            node.args(["serve", "--node", &(at + 1).to_string(), "--peers", &peers.join(",")]);
            node.arg("--data").arg(self.place.data(&at.to_string())).args(flags);
            let quiet = node.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            self.running.push(quiet.start().expect("the binary starts"));
        }
    }

    fn stop(&mut self) {
        for mut node in self.running.drain(..) {
            let _ = node.crash();
        }
    }

    /// Polls `quorate status` on machine `at` until its output starts with `begin`.
    fn status(&self, at: usize, begin: &str) -> String {
        eventually("the status is as expected", || {
            let output = self.quorate(at).arg("status").output().expect("the binary runs");
            Some(text(&output.stdout)).filter(|page| page.starts_with(begin))
        })
    }
}

impl Drop for Machines<'_> {
    fn drop(&mut self) {
        self.stop();
    }
}

#[test]
#[ignore = "needs root and ip"]
fn advice_resolves_unreachable_client_addresses() {
    let network = Network::new();
    let mut machines = Machines { network: &network, place: Place::new(), running: Vec::new() };
    machines.start(&[]);
    let page = machines.status(0, "● healthy: 3 nodes");
    assert!(page.contains("the client address 127.0.0.1:6379 of nodes 1, 2 and 3"), "{page}");
    let serve = commands(&page)[0].strip_prefix("quorate serve ").expect("it is to be started");
    machines.start(&serve.split(' ').collect::<Vec<_>>());
    assert!(!machines.status(0, "● healthy").contains("Warnings"));

    // An isolated node cannot distinguish a partition from the loss of its peers.
    network.cut(2);
    machines.status(0, "▲ degraded: node 3 at 198.19.0.3:6379 does not answer");
    let page = machines.status(2, "✖ down: 16 of 16 shards have no leader");
    assert!(page.contains("start nodes 1 and 2 again, or repair the network"), "{page}");
    network.heal(2);
    machines.status(2, "● healthy");
}

#[test]
#[ignore = "needs openssl"]
fn advice_resolves_an_expiring_certificate() {
    let place = Place::new();
    let path = |name: &str| place.data(name).display().to_string();
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut old = rcgen::CertificateParams::new(["localhost".to_owned()]).expect("a name");
    let today = std::time::UNIX_EPOCH.elapsed().expect("it is later than 1970");
    old.not_before = rcgen::date_time_ymd(2000, 1, 1);
    old.not_after = rcgen::date_time_ymd(1970, 1, 1) + today + 24 * 60 * Duration::from_secs(60);
    let old = old.self_signed(&key).expect("it is signed");
    for (kind, name, bytes) in
        [("x509", "own.pem", old.der().to_vec()), ("pkey", "own.key", key.serialize_der())]
    {
        std::fs::write(path("der"), bytes).expect("a directory of ours");
        let convert = [kind, "-inform", "DER", "-in", &path("der"), "-out", &path(name)];
        let converted = Command::new("openssl").args(convert).status();
        assert!(converted.expect("openssl is installed").success());
    }
    let node = place.start("a", &["--tls-cert", &path("own.pem"), "--tls-key", &path("own.key")]);
    let page = page_with(&node, "certificate presented to clients is valid for less than two days");
    assert!(page.contains("→ replace the certificate file"), "{page}");
    certificates(&place.data(""), "ours", &["new"]);
    for kind in ["pem", "key"] {
        std::fs::rename(path(&format!("new.{kind}")), path(&format!("own.{kind}"))).expect("ours");
    }
    wait_until_healthy(&node);
}

#[test]
fn a_node_that_is_full_of_clients_is_not_down() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let at = listener.local_addr().expect("it is bound").to_string();
    let full = std::thread::spawn(move || {
        let (mut client, _) = listener.accept().expect("a client");
        // The reply of a node at its client limit.
        let _ = client.write_all(b"-ERR max number of clients reached\r\n");
        let _ = client.read(&mut [0; 1 << 10]);
    });
    let page = quorate().args(["status", "--at", &at]).output().expect("the binary runs");
    full.join().expect("it does not panic");
    let page = text(&page.stdout);
    assert!(page.starts_with("▲ degraded: a node runs at") && page.contains("use other nodes"));
}

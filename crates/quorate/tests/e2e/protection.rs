//! What a client on another machine gets. The node runs in a network namespace, whose address on the
//! bridge is not a loopback one.

use crate::support::http::get;
use crate::support::members::Place;
use crate::support::network::{Network, within};
use crate::support::node::{answers, quorate};
use crate::support::{Client, TIMEOUT, certificates, eventually};
use quorate_rig::{Process, Start as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};

const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

const HTTP: u16 = 9121;

/// Runs `test` inside a namespace, with the address from which it counts as another machine.
fn apart(test: impl FnOnce(IpAddr) + Send) {
    let network = Network::of(1);
    let machine = network.places().remove(0);
    within(machine.namespace.as_deref().expect("it has one"), || test(machine.peer.ip()));
}

fn serve(place: &Place, flags: &str) -> Process {
    let mut command = quorate();
    command.current_dir(place.data("")).args(["serve", "--http", "0.0.0.0:9121"]);
    let node = command.args(flags.split(' ')).stdout(Stdio::null()).start().expect("it starts");
    eventually("it serves", || answers((LOCAL, 6379).into()).then_some(()));
    node
}

fn ask(host: IpAddr, port: u16, line: &str) -> String {
    let client = Client::connect((host, port).into(), TIMEOUT);
    client.expect("it listens").line(line).text().to_string()
}

fn codes(host: IpAddr) -> [u16; 4] {
    let paths = ["/api/cluster", "/status", "/health", "/metrics"];
    paths.map(|path| get(SocketAddr::new(host, HTTP), path).0)
}

#[test]
#[ignore = "needs root"]
fn a_node_without_a_password_refuses_other_machines() {
    apart(|other| {
        for listen in ["--listen 0.0.0.0:6379", "--bind 0.0.0.0"] {
            let place = Place::new();
            let ports = "--standalone-port 6380 --cluster-port 6381 --sentinel-port 26379";
            let _node = serve(&place, &format!("{listen} {ports}"));
            for port in [6379, 6380, 6381, 26379] {
                assert!(ask(other, port, "PING").starts_with("DENIED"), "{listen} {port}");
                assert_eq!(ask(LOCAL, port, "PING"), "PONG");
            }
            assert_eq!([codes(other), codes(LOCAL)], [[403, 403, 200, 200], [200; 4]]);
            assert_eq!(ask(LOCAL, 6379, "CONFIG SET requirepass a"), "OK");
            assert_eq!(ask(other, 6379, "AUTH a"), "OK");
            assert_eq!(codes(other), [401, 401, 200, 200]);
        }
        let place = Place::new();
        let _node = serve(&place, "--listen 0.0.0.0:6379 --protected-mode no");
        assert_eq!((&*ask(other, 6379, "PING"), codes(other)), ("PONG", [200; 4]));
    });
}

#[test]
#[ignore = "needs root, openssl and redis-cli"]
fn a_node_with_a_certificate_takes_no_plain_text_from_other_machines() {
    apart(|other| {
        let place = Place::new();
        certificates(&place.data(""), "ca", &["node"]);
        let flags = "--listen 0.0.0.0:6379 --tls-cert node.pem --tls-key node.key";
        let over_tls = || {
            let mut command = Command::new("redis-cli");
            command.args(["--tls", "--insecure", "-h", &other.to_string(), "PING"]);
            let output = command.output().expect("this test needs redis-cli");
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
        };
        let node = serve(&place, flags);
        assert!(over_tls().contains("DENIED"));
        assert_eq!(ask(LOCAL, 6379, "CONFIG SET protected-mode no"), "OK");
        assert!(over_tls().contains("PONG"));
        assert!(ask(other, 6379, "PING").contains("only TLS"));
        assert_eq!([codes(other), codes(LOCAL)], [[403, 403, 200, 200], [200; 4]]);
        drop(node);
        let _node = serve(&place, &format!("{flags} --tls-only=no --protected-mode no"));
        assert_eq!((&*ask(other, 6379, "PING"), codes(other)), ("PONG", [200; 4]));
    });
}

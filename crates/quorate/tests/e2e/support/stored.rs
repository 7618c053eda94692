//! What the releases have stored; see `tests/stored/README.md`.

use super::members::Place;
use super::node::Launch;
use super::{Client, Node, TIMEOUT, Value, free_address};
use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Offsets from an archive's first port. Each kind has one port for each of up to five nodes.
const PEER_PORTS: u16 = 5;
const BYZANTINE_PORTS: u16 = 10;
const PORTS: u16 = 15;

/// An unpacked archive. It must outlive its nodes.
pub(crate) struct Stored {
    pub(crate) place: Place,
    pub(crate) ports: Ports,
}

/// The ports that the members of an archive remember, reserved against other tests.
pub(crate) struct Ports(Option<(u16, File)>);

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored")
}

/// Unpacks the archive of this name of each release that has one.
pub(crate) fn of_each_release(name: &str) -> impl Iterator<Item = Stored> {
    let entries = fs::read_dir(directory()).expect("the archives");
    let releases = entries.map(|it| it.expect("an entry").file_name().display().to_string());
    let mut archives = Vec::from_iter(releases.map(|release| format!("{release}/{name}")));
    archives.retain(|it| directory().join(format!("{it}.tar.xz")).exists());
    archives.sort();
    assert!(!archives.is_empty(), "no release has the archive '{name}'");
    archives.into_iter().map(|it| Stored::unpack(&it))
}

impl Stored {
    /// Unpacks `COMMIT/NAME`. The name is printed, so a failed test shows it.
    pub(crate) fn unpack(name: &str) -> Self {
        println!("--- {name}");
        let (place, archive) = (Place::new(), directory().join(format!("{name}.tar.xz")));
        let mut tar = Command::new("tar");
        tar.arg("-xmf").arg(archive).arg("-C").arg(place.data(""));
        assert!(tar.status().is_ok_and(|it| it.success()), "{tar:?} has failed; it needs xz");
        let port = fs::read_to_string(place.data("port")).ok();
        let ports = Ports(port.map(|it| reserve(it.trim().parse().expect("a port"))));
        Self { place, ports }
    }

    pub(crate) fn text(&self, file: &str) -> String {
        fs::read_to_string(self.place.data(file)).expect("the archive has it")
    }

    /// Returns the path of a file, as an argument.
    pub(crate) fn path(&self, file: &str) -> String {
        self.place.data(file).display().to_string()
    }

    /// Starts a node without peers, with the archive's configuration file if there is one.
    pub(crate) fn standalone(&self, name: &str) -> Node {
        let config = ["--config", &self.path("quorate.toml")];
        let config = if self.place.data("quorate.toml").exists() { &config[..] } else { &[] };
        self.place.start(name, &[&["--workers", "2"], config].concat())
    }

    /// Starts node 0, 1 or 2 of a joined cluster.
    pub(crate) fn member(&self, at: usize) -> Node {
        self.member_named(["a", "b", "c"][at], at)
    }

    pub(crate) fn member_named(&self, name: &str, at: usize) -> Node {
        let peer = self.ports.address(PEER_PORTS + at as u16).to_string();
        let args = ["--workers", "1", "--name", name, "--peer-listen", &peer];
        Node::launch(self.ports.address(at as u16), Launch::new(&self.place.data(name), &args))
    }

    /// Starts node 0, 1 or 2 of a static cluster, whose addresses may change.
    pub(crate) fn static_node(&self, at: usize, peers: &[SocketAddr]) -> Node {
        let peers = format!("1={},2={},3={}", peers[0], peers[1], peers[2]);
        let args = ["--workers", "1", "--node", &(at + 1).to_string(), "--peers", &peers];
        Node::launch(free_address(), Launch::new(&self.place.data(["a", "b", "c"][at]), &args))
    }

    /// Requires the replies that the release gave.
    pub(crate) fn expect_replies(&self, node: &Node) {
        expect_replies(&self.place, node);
    }
}

impl Ports {
    /// Returns the address in the charter of a byzantine replica.
    pub(crate) fn of_replica(&self, at: usize) -> SocketAddr {
        self.address(BYZANTINE_PORTS + at as u16)
    }

    fn address(&self, offset: u16) -> SocketAddr {
        let (first, _) = self.0.as_ref().expect("the archive names its ports");
        ([127, 0, 0, 1], first + offset).into()
    }
}

/// Waits for other tests, also of other processes, that use these ports.
fn reserve(first: u16) -> (u16, File) {
    let lock = std::env::temp_dir().join(format!("quorate-test-port-{first}.lock"));
    let lock = File::open(&lock).or_else(|_| File::create(&lock)).expect("a temporary file");
    lock.lock().expect("the file can be locked");
    for port in first..first + PORTS {
        let bound = TcpListener::bind(("127.0.0.1", port));
        bound.unwrap_or_else(|error| panic!("the stored nodes need port {port}: {error}"));
    }
    (first, lock)
}

/// Repeats the commands in `replies.resp`. Each may take a while to get the recorded reply, since leaders
/// are elected and eventual replicas catch up.
pub(crate) fn expect_replies(place: &Place, node: &Node) {
    let recorded = fs::read(place.data("replies.resp")).expect("the archive has it");
    let (mut rest, mut client) = (&recorded[..], node.client());
    assert!(!rest.is_empty());
    while !rest.is_empty() {
        let (command, reply) = (Value::take(&mut rest), Value::take(&mut rest));
        expect_reply(&mut client, &command, &reply);
    }
}

fn expect_reply(client: &mut Client, command: &Value, expected: &Value) {
    let words = Vec::from_iter(command.items().iter().map(Value::bytes));
    let ordered = |reply: &Value| {
        let group = match words[0] {
            b"KEYS" | b"SMEMBERS" if !reply.is_error() => 1,
            b"HGETALL" if !reply.is_error() => 2,
            _ => return vec![vec![reply.clone()]],
        };
        let mut groups = Vec::from_iter(reply.items().chunks(group).map(<[Value]>::to_vec));
        groups.sort();
        groups
    };
    let start = Instant::now();
    loop {
        let reply = client.call(&words);
        if ordered(&reply) == ordered(expected) {
            return;
        }
        assert!(start.elapsed() < TIMEOUT, "{command:?}: {reply:?} instead of {expected:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

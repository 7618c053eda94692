//! Client libraries and tools, against a node of several workers and against a cluster.

use crate::support::members::{Place, joined, run, token, wait_until_healthy};
use crate::support::nodes::leads;
use crate::support::{Node, TIMEOUT, alone, eventually, free_address};
use quorate_rig::{Process, Start as _};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use tempfile::TempDir;

/// Writes of a client between two failures.
const CALM_WRITES: u64 = 300;

/// The package that the script for Node.js needs.
const NPM_PACKAGE: &str = "ioredis@5";

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(name)
}

#[test]
#[ignore = "needs redis-py"]
fn redis_py_works_with_a_standalone_node() {
    let data = TempDir::new().expect("a temporary directory");
    let node = Node::start(data.path(), &["--workers", "3"]);
    let port = node.address.port().to_string();
    let output = Command::new("python3").arg(script("redis_py.py")).arg(port).output();
    let output = output.expect("this test needs python3");
    print!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// A client that writes until its input ends.
struct Writer {
    child: Process,
    lines: Receiver<String>,
    done: u64,
}

impl Writer {
    fn start(mut command: Command, addresses: &[SocketAddr]) -> Self {
        let ports = addresses.iter().map(|address| address.port().to_string());
        let piped = command.args(ports).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = piped.start().unwrap_or_else(|error| panic!("{piped:?}: {error}"));
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { child, lines, done: 0 }
    }

    /// Returns the next line that is not a progress report, or `None` after `until` writes.
    fn listen(&mut self, until: u64) -> Option<String> {
        while self.done < until {
            let line = self.lines.recv_timeout(TIMEOUT).expect("the client goes on");
            match line.strip_prefix("done ") {
                Some(done) => self.done = done.parse().expect("a number"),
                None => return Some(line),
            }
        }
        None
    }

    /// Waits for more writes.
    fn go_on(&mut self) {
        assert_eq!(self.listen(self.done + CALM_WRITES), None);
    }

    fn finish(mut self) {
        drop(self.child.stdin.take());
        let line = self.listen(u64::MAX).expect("it has more to say than how far it is");
        println!("{line}");
        assert!(line.starts_with("fine"), "{line}");
        assert!(self.child.wait().expect("a child of ours").success());
    }
}

/// Checks that a cluster client survives two crashes of the node with the most leaderships, and the
/// replacement of one of its seed nodes.
fn goes_on_while_the_cluster_changes(command: Command) {
    let (_turn, place, one_worker) = (alone(), Place::new(), ["--workers", "1"]);
    let mut nodes = joined(&place, &one_worker);
    let addresses: Vec<_> = nodes.iter().map(|node| node.address).collect();
    let mut writer = Writer::start(command, &addresses);
    writer.go_on();
    for _ in 0..2 {
        let leader = nodes.iter_mut().max_by_key(|node| leads(&mut node.client()));
        let leader = leader.expect("there are three");
        leader.kill();
        writer.go_on();
        leader.start_again();
        wait_until_healthy(leader);
        writer.go_on();
    }
    let new = place.join("d", &token(&nodes[0], ""), &one_worker);
    let drained = run(&new, &["node", "drain", "b", "--wait"]);
    assert!(drained.status.success(), "{drained:?}");
    eventually("it is forgotten", || {
        run(&new, &["node", "remove", "b"]).status.success().then_some(())
    });
    nodes[1].wait();
    writer.go_on();
    writer.finish();
}

#[test]
#[ignore = "needs redis-py"]
fn redis_py_cluster_goes_on_while_the_cluster_changes() {
    let mut command = Command::new("python3");
    command.arg(script("redis_py_cluster.py"));
    goes_on_while_the_cluster_changes(command);
}

#[test]
#[ignore = "needs redis-py"]
fn redis_py_goes_to_another_gateway_and_no_write_is_lost_or_doubled() {
    let (_turn, place) = (alone(), Place::new());
    let mut data_nodes = joined(&place, &["--workers", "1"]);
    let token = token(&data_nodes[0], "");
    let gateways =
        ["g1", "g2"].map(|name| place.join(name, &token, &["--stateless", "--workers", "1"]));
    let addresses = gateways.each_ref().map(|gateway| gateway.address);
    let mut command = Command::new("python3");
    command.arg(script("redis_py_gateways.py"));
    let mut writer = Writer::start(command, &addresses);
    writer.go_on();
    // When a data node is killed, the gateway retries the requests it sent there.
    let mut nodes: Vec<Node> = gateways.into_iter().chain(data_nodes.pop()).collect();
    for at in [0, 2, 1, 2] {
        nodes[at].kill();
        writer.go_on();
        nodes[at].start_again();
        writer.go_on();
    }
    writer.finish();
}

/// Installs the Node.js package if needed and returns `node_modules`.
fn npm_packages() -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("npm");
    let modules = dir.join("node_modules");
    if modules.join("ioredis").exists() {
        return modules;
    }
    std::fs::create_dir_all(&dir).expect("cargo's directory for tests can be written");
    let output = Command::new("npm")
        .args(["install", "--no-audit", "--no-fund", "--prefix"])
        .arg(&dir)
        .arg(NPM_PACKAGE)
        .output()
        .expect("this test needs npm");
    assert!(output.status.success(), "npm could not install {NPM_PACKAGE}: {output:?}");
    modules
}

#[test]
#[ignore = "needs node and npm"]
fn ioredis_goes_on_while_the_cluster_changes() {
    let modules = npm_packages();
    let mut command = Command::new("node");
    command.env("NODE_PATH", &modules).arg(script("ioredis.js"));
    goes_on_while_the_cluster_changes(command);
}

/// Runs redis-cli with these lines as its input.
fn redis_cli(port: u16, args: &[&str], input: &str) -> String {
    let port = port.to_string();
    let mut child = Command::new("redis-cli")
        .args(["-p", &port])
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("this test needs redis-cli");
    let mut stdin = child.stdin.take().expect("it is piped");
    stdin.write_all(input.as_bytes()).expect("redis-cli reads its input");
    drop(stdin);
    let output = child.wait_with_output().expect("redis-cli ends with its input");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "needs redis-cli and redis-benchmark"]
fn redis_cli_and_redis_benchmark_know_the_cluster() {
    let (_turn, place) = (alone(), Place::new());
    let ports = [(); 3].map(|()| free_address().port());
    let texts = ports.map(|port| port.to_string());
    let args = |at: usize| ["--workers", "2", "--cluster-port", &texts[at]];
    let first = place.start("a", &args(0));
    let token = token(&first, "");
    let _others = [("b", 1), ("c", 2)].map(|(name, at)| place.join(name, &token, &args(at)));
    wait_until_healthy(&first);
    let keys: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
    let lines = |verb: &str, end: &str| {
        keys.iter().map(|key| format!("{verb} {key}{end}\n")).collect::<String>()
    };
    // The main port redirects nobody.
    let said = redis_cli(first.address.port(), &[], &format!("ASKING\n{}", lines("SET", " v")));
    assert_eq!(said, "OK\n".repeat(1 + keys.len()));
    for port in &ports {
        let input = format!("ASKING\n{}", lines("GET", ""));
        let said = redis_cli(*port, &["-c"], &input);
        let values = said.lines().filter(|line| *line == "v").count();
        assert_eq!(values, keys.len(), "{said}");
        assert!(!said.contains("MOVED"), "{said}");
    }
    let slots = redis_cli(ports[1], &[], "CLUSTER SLOTS\n");
    assert!(ports.iter().all(|port| slots.contains(&port.to_string())), "{slots}");
    // redis-benchmark counts only nodes that lead a shard, which may change during the run.
    let masters = || {
        let nodes = redis_cli(ports[0], &[], "CLUSTER NODES\n");
        nodes.lines().filter(|line| line.contains("master")).count()
    };
    let said = eventually("redis-benchmark sees the nodes that lead", || {
        let before = masters();
        let output = Command::new("redis-benchmark")
            .args(["-p", &ports[0].to_string(), "--cluster", "-t", "set,get,incr"])
            .args(["-n", "3000", "-c", "10", "-r", "1000", "-q"])
            .output()
            .expect("it comes with redis-cli");
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{said}{}", String::from_utf8_lossy(&output.stderr));
        said.contains(&format!("Cluster has {before} master nodes")).then_some(said)
    });
    for name in ["SET", "GET", "INCR"] {
        assert!(said.contains(&format!("{name}: ")), "{said}");
    }
}

#[test]
#[ignore = "needs redis-py, Celery, node and npm"]
fn sentinel_clients_go_on_while_each_node_is_killed() {
    let (_turn, place) = (alone(), Place::new());
    let mut nodes = joined(&place, &["--workers", "1"]);
    let addresses = Vec::from_iter(nodes.iter().map(|node| node.address));
    let clients = [
        ("python3", "sentinel.py", "redis-py"),
        ("python3", "sentinel.py", "celery"),
        ("node", "sentinel.js", "ioredis"),
    ];
    let mut writers = clients.map(|(program, file, name)| {
        let mut command = Command::new(program);
        command.env("NODE_PATH", npm_packages()).arg(script(file)).arg(name);
        Writer::start(command, &addresses)
    });
    let mut go_on = || {
        for writer in &mut writers {
            // Progress from before the fault does not count.
            let reported =
                writer.lines.try_iter().filter_map(|it| it.strip_prefix("done ")?.parse().ok());
            writer.done = reported.last().unwrap_or(writer.done);
            assert_eq!(writer.listen(writer.done + 20), None);
        }
    };
    for node in &mut nodes {
        go_on();
        node.kill();
        go_on();
        node.start_again();
        wait_until_healthy(node);
    }
    writers.into_iter().for_each(Writer::finish);
}

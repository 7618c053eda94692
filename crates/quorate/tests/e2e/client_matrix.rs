//! Client libraries of five languages, all at once, while the node that they use is killed, paused
//! or cut off from its peers. Needs root, `ip`, redis-py and what `.ci/install-clients` installs.
//!
//! The programs in `tests/clients/matrix` take `LIBRARY/MODE HOST:PORT...` and run until killed. In
//! the modes `sentinel` and `cluster` they set the key `LIBRARY/MODE:N` to N, for N = 0, 1, 2 and so
//! on. A `subscriber` finds its node through Sentinel and listens to the channel `numbers`.
//!
//! | line | meaning |
//! |---|---|
//! | `ok N` | write N was acknowledged, or message N arrived |
//! | `connected` | the subscriber has a new connection, so it may have missed messages |
//! | `error TEXT`, or any other | shown if the client does not recover |

use crate::support::members::{Place, token, wait_until_healthy};
use crate::support::network::Network;
use crate::support::node::Launch;
use crate::support::nodes::{NODES, ask};
use crate::support::{Client, Node, TIMEOUT, Value, alone, eventually};
use quorate_rig::{Process, Signal, Start as _};
use rustix::process::{Pid, kill_process};
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

const CLIENTS: &[&str] = &[
    "redis-py/sentinel",
    "redis-py/cluster",
    "redis-py/subscriber",
    "ioredis/sentinel",
    "ioredis/cluster",
    "ioredis/subscriber",
    "node-redis/sentinel",
    "node-redis/cluster",
    "redis-rb/sentinel",
    "redis-rb/cluster",
    "redis-rb/subscriber",
    "go-redis/sentinel",
    "go-redis/cluster",
    "redigo/sentinel",
    "redigo/cluster",
    "predis/sentinel",
    "predis/cluster",
    "phpredis/sentinel",
    "phpredis/cluster",
];

/// With Redis Cluster too, redis-rb 4 never leaves a paused node, and go-redis 5 does so by chance.
const STAY_WHEN_PAUSED: &[&str] = &["redis-rb/cluster", "go-redis/cluster"];

/// With Redis Cluster too, these keep using a node that says `CLUSTERDOWN`.
const STAY_WHEN_CUT_OFF: &[&str] =
    &["node-redis/cluster", "redis-rb/cluster", "go-redis/cluster", "predis/cluster"];

/// It follows a null pointer after a `MOVED` to a node that its map lacks (phpredis pull request 2552).
const CRASHES_WHEN_A_NODE_RETURNS: &str = "phpredis/cluster";

// Each node has its own address, so all use the same ports.
const STANDALONE_PORT: u16 = 6380;
const CLUSTER_PORT: u16 = 6381;
const SENTINEL_PORT: u16 = 26379;

/// Consecutive successes that show a client works. Their keys cover slots of every node.
const STREAK: usize = 30;

const PUBLISH_INTERVAL: Duration = Duration::from_millis(50);

#[test]
#[ignore = "long"]
fn clients_leave_a_killed_node() {
    let _turn = alone();
    let mut matrix = Matrix::start(&[]);
    // A dying process accepts connections for a moment after it has closed others. go-redis 5 follows a
    // null pointer if it subscribes just then.
    let client = matrix.programs.iter().find(|it| it.name == "go-redis/sentinel").unwrap();
    let pid = Pid::from_child(&client.child);
    kill_process(pid, Signal::STOP).unwrap();
    matrix.nodes[matrix.master].kill();
    kill_process(pid, Signal::CONT).unwrap();
    matrix.wait_for_clients("after the kill", |_| true);
    matrix.check_writes();
}

#[test]
#[ignore = "long"]
fn clients_leave_a_paused_node() {
    let _turn = alone();
    let mut matrix = Matrix::start(STAY_WHEN_PAUSED);
    matrix.nodes[matrix.master].signal(Signal::STOP);
    // A subscriber cannot tell a paused node from a quiet channel.
    matrix.wait_for_clients("during the pause", |program| !program.is_subscriber());
    matrix.stop(CRASHES_WHEN_A_NODE_RETURNS);
    matrix.nodes[matrix.master].signal(Signal::CONT);
    matrix.wait_for_clients("after the pause", |program| !program.is_stopped);
    matrix.check_writes();
}

#[test]
#[ignore = "long"]
fn clients_leave_a_node_that_is_cut_off() {
    let _turn = alone();
    let mut matrix = Matrix::start(STAY_WHEN_CUT_OFF);
    matrix.network.cut(matrix.master);
    matrix.wait_for_clients("during the partition", |_| true);
    matrix.stop(CRASHES_WHEN_A_NODE_RETURNS);
    matrix.network.heal(matrix.master);
    wait_until_healthy(&matrix.nodes[matrix.master]);
    matrix.wait_for_clients("after the partition", |program| !program.is_stopped);
    matrix.check_writes();
}

/// A cluster and its clients.
struct Matrix {
    programs: Vec<Program>,
    nodes: Vec<Node>,
    /// The node that the sentinels name before the fault.
    master: usize,
    /// A connection to another node.
    survivor: Client,
    published: u64,
    network: Network,
    _place: Place,
}

impl Matrix {
    /// Starts the cluster and all clients but those in `except`, and waits until they work.
    fn start(except: &[&str]) -> Self {
        let (network, place) = (Network::new(), Place::new());
        let nodes = start_nodes(&network, &place);
        let master = eventually("the sentinels agree", || agreed_master(&nodes));
        // redisc forgets its seeds, and asks only the primaries of its last slot map for a new one.
        eventually("all nodes lead slots", || nodes.iter().all(leads_slots).then_some(()));
        // The node that fails is also the first that clients ask.
        let mut seeds: Vec<&Node> = nodes.iter().collect();
        seeds.rotate_left(master);
        let names = CLIENTS.iter().copied().filter(|name| !except.contains(name));
        let programs = names.map(|name| Program::start(name, &seeds)).collect();
        let survivor = connect(seeds[1], STANDALONE_PORT);
        let mut matrix =
            Self { programs, nodes, master, survivor, published: 0, network, _place: place };
        matrix.wait_for_clients("before the fault", |_| true);
        matrix
    }

    /// Publishes until each chosen client has a new [`STREAK`].
    fn wait_for_clients(&mut self, when: &str, is_chosen: impl Fn(&Program) -> bool) {
        for program in &mut self.programs {
            program.read_output();
            program.streak = 0;
        }
        let start = Instant::now();
        loop {
            self.published += 1;
            let reply = self.survivor.line(&format!("PUBLISH numbers {}", self.published));
            assert!(!reply.is_error(), "PUBLISH {when}: {reply:?}");
            std::thread::sleep(PUBLISH_INTERVAL);
            self.programs.iter_mut().for_each(Program::read_output);
            let behind = self.programs.iter().filter(|it| is_chosen(it) && it.streak < STREAK);
            let behind: Vec<_> = behind.map(|it| (it.name, &it.last_error)).collect();
            if behind.is_empty() {
                println!("{when}: the clients work after {:.1?}", start.elapsed());
                return;
            }
            assert!(start.elapsed() < TIMEOUT, "these clients do not work {when}: {behind:#?}");
        }
    }

    fn stop(&mut self, name: &str) {
        let program = self.programs.iter_mut().find(|it| it.name == name).expect("it was started");
        program.child.crash().expect("a child of ours can be killed");
        program.is_stopped = true;
    }

    /// Stops the clients and checks that every acknowledged write is there.
    fn check_writes(&mut self) {
        for program in self.programs.iter_mut().filter(|it| !it.is_stopped) {
            program.child.crash().expect("a child of ours can be killed");
        }
        for program in self.programs.iter().filter(|it| !it.is_subscriber()) {
            let keys = program.numbers.iter().map(|number| format!("{}:{number}", program.name));
            let keys: Vec<String> = keys.collect();
            let mut command = vec!["MGET"];
            command.extend(keys.iter().map(String::as_str));
            let reply = ask(&mut self.survivor, &command);
            assert!(!reply.is_error(), "{reply:?}");
            let found: Vec<i64> = reply.items().iter().filter_map(Value::number).collect();
            assert_eq!(found, program.numbers, "writes of {} are lost", program.name);
        }
    }
}

fn start_nodes(network: &Network, place: &Place) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::with_capacity(NODES);
    for (at, host) in network.places().into_iter().enumerate() {
        let name = format!("n{}", at + 1);
        let args = format!(
            "--name {name} --peer-listen {} --workers 1 --standalone-port {STANDALONE_PORT} \
             --sentinel-port {SENTINEL_PORT} --cluster-port {CLUSTER_PORT}",
            host.peer
        );
        let mut launch = Launch::new(&place.data(&name), &Vec::from_iter(args.split(' ')));
        if let Some(first) = nodes.first() {
            let token = token(first, "");
            launch.args.extend(["--join".into(), token.address, "--token".into(), token.token]);
        }
        launch.namespace = host.namespace;
        nodes.push(Node::launch(host.client, launch));
    }
    wait_until_healthy(&nodes[0]);
    nodes
}

fn agreed_master(nodes: &[Node]) -> Option<usize> {
    let named_by = |node: &Node| {
        let reply = connect(node, SENTINEL_PORT).line("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        nodes.iter().position(|master| is_address_of(&reply, master, STANDALONE_PORT))
    };
    let master = named_by(&nodes[0])?;
    nodes.iter().all(|node| named_by(node) == Some(master)).then_some(master)
}

fn leads_slots(node: &Node) -> bool {
    let ranges = connect(node, CLUSTER_PORT).line("CLUSTER SLOTS");
    ranges.items().iter().any(|range| is_address_of(&range.items()[2], node, CLUSTER_PORT))
}

fn is_address_of(reply: &Value, node: &Node, port: u16) -> bool {
    let named = reply.items().iter().take(2).map(Value::text);
    named.eq([node.address.ip().to_string(), port.to_string()])
}

fn connect(node: &Node, port: u16) -> Client {
    Client::connect(SocketAddr::new(node.address.ip(), port), TIMEOUT).expect("the port is open")
}

/// A running client, and what it has reported.
struct Program {
    name: &'static str,
    child: Process,
    lines: Receiver<String>,
    /// Its acknowledged writes, or the messages of its current connection.
    numbers: Vec<i64>,
    streak: usize,
    last_error: String,
    is_stopped: bool,
}

impl Program {
    fn start(name: &'static str, seeds: &[&Node]) -> Self {
        let (library, mode) = name.split_once('/').expect("LIBRARY/MODE");
        let port = if mode == "cluster" { CLUSTER_PORT } else { SENTINEL_PORT };
        let addresses = seeds.iter().map(|node| format!("{}:{port}", node.address.ip()));
        let mut command = command_for(library);
        command.arg(name).args(addresses).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.start().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self {
            name,
            child,
            lines,
            numbers: Vec::new(),
            streak: 0,
            last_error: String::new(),
            is_stopped: false,
        }
    }

    fn is_subscriber(&self) -> bool {
        self.name.ends_with("/subscriber")
    }

    fn read_output(&mut self) {
        while let Ok(line) = self.lines.try_recv() {
            if let Some(number) = line.strip_prefix("ok ") {
                self.record(number.parse().expect("a number"));
            } else if line == "connected" {
                self.numbers.clear();
                self.streak = 0;
            } else {
                self.last_error = line;
            }
        }
        let exit = self.child.try_wait().expect("a child of ours can be waited for");
        assert!(
            exit.is_none() || self.is_stopped,
            "{} ended with {exit:?}: {}",
            self.name,
            self.last_error
        );
    }

    fn record(&mut self, number: i64) {
        if let Some(last) = self.numbers.last().copied().filter(|last| last + 1 != number) {
            let name = self.name;
            assert!(!self.is_subscriber(), "{name} got {number} after {last} on one connection");
            self.streak = 0;
        }
        self.numbers.push(number);
        self.streak += 1;
    }
}

fn command_for(library: &str) -> Command {
    let installed = std::env::var_os("QUORATE_CLIENTS").map(PathBuf::from);
    let installed = installed.expect("this test needs QUORATE_CLIENTS; see .ci/install-clients");
    let (interpreter, script) = match library {
        "redis-py" => ("python3", "client.py"),
        "ioredis" | "node-redis" => ("node", "client.js"),
        "redis-rb" => ("ruby", "client.rb"),
        "predis" | "phpredis" => ("php", "client.php"),
        "go-redis" | "redigo" => return Command::new(installed.join("go-client")),
        _ => panic!("no program uses {library}"),
    };
    let mut command = Command::new(interpreter);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/matrix").join(script));
    command.env("NODE_PATH", installed.join("node_modules"));
    command
}

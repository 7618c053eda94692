//! A failure of the server aborts a whole transaction or script; a command's own error does not.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::eventual;
use quorate_base::ShardId;
use quorate_cluster::config::{Config, Durability};
use quorate_protocol::ids::{ConnId, WorkerId};

const ABORTED: &str = "-EXECABORT Transaction discarded because of: ";
const OOM: &str = "OOM this command needs more data at once";
const ELEMENTS: usize = 300;

/// Exceeds the memory limit without allocating anything.
const EXHAUST: &str = "pcall(struct.pack, 'c100000000', '')";
const EXHAUSTED: &str = "ERR The script was aborted at the limit of 64 MiB";

enum Deployment {
    Standalone(Box<Node>),
    /// With the node that clients use.
    Cluster(Box<Cluster>, usize),
}

/// Commands name the keys `$big`, a list that is too large to load, and `$a` and `$b`.
struct Bench {
    deployment: Deployment,
    keys: [String; 3],
    client: ConnId,
}

fn config(workers: WorkerId) -> Config {
    Config { memory_bytes_max: 1_000, ..Node::config(workers, 2, Durability::Sync) }
}

/// Returns keys in these shards.
fn keys_in(shards: [ShardId; 3]) -> [String; 3] {
    let map = config(1).map;
    let mut names = (0..).map(|n| format!("key{n}"));
    shards.map(|shard| names.find(|key| map.place(key.as_bytes()).shard == shard).unwrap())
}

impl Bench {
    fn standalone(workers: WorkerId) -> Self {
        let node = Node::with_config(config(workers));
        Self::new(Deployment::Standalone(Box::new(node)), keys_in([0, 0, 1]))
    }

    /// Clients use a node that does not lead the shard of `$big`.
    fn cluster(shards: [ShardId; 3]) -> Self {
        let mut cluster = Cluster::with(3, &config(1));
        cluster.elect();
        let at = (cluster.leader(shards[0]).unwrap() + 1) % 3;
        Self::new(Deployment::Cluster(Box::new(cluster), at), keys_in(shards))
    }

    fn eventual() -> Self {
        let config = Config { memory_bytes_max: 1_000, ..eventual::config(1) };
        let cluster = eventual::cluster_with(1, config, "SHARDS 1");
        let keys = ["e:big", "e:a", "e:b"].map(String::from);
        Self::new(Deployment::Cluster(Box::new(cluster), 0), keys)
    }

    fn new(deployment: Deployment, keys: [String; 3]) -> Self {
        let mut bench = Self { deployment, keys, client: ConnId(0) };
        bench.client = bench.connect();
        let elements = format!(" {}", "x".repeat(100)).repeat(ELEMENTS);
        bench.check(&format!("RPUSH $big{elements}"), &format!(":{ELEMENTS}|"));
        bench.check("SET $a old", "+OK|");
        bench.nodes().iter_mut().for_each(Node::flush_all);
        bench.advance(1_000);
        for worker in bench.nodes().iter_mut().flat_map(|node| &mut node.workers) {
            worker.state.cx.settings.load_bytes_max = 10_000;
        }
        bench
    }

    fn nodes(&mut self) -> &mut [Node] {
        match &mut self.deployment {
            Deployment::Standalone(node) => std::slice::from_mut(&mut **node),
            Deployment::Cluster(cluster, _) => &mut cluster.nodes,
        }
    }

    fn node(&mut self) -> &mut Node {
        match &mut self.deployment {
            Deployment::Standalone(node) => node,
            Deployment::Cluster(cluster, at) => &mut cluster.nodes[*at],
        }
    }

    fn connect(&mut self) -> ConnId {
        self.node().client()
    }

    fn advance(&mut self, ms: u64) {
        match &mut self.deployment {
            Deployment::Standalone(node) => node.advance(ms),
            Deployment::Cluster(cluster, _) => cluster.advance(ms),
        }
    }

    /// Sends a command, and waits up to `ms` for its reply.
    fn run_as(&mut self, client: ConnId, line: &str, ms: u64) -> String {
        let [big, a, b] = &self.keys;
        let line = line.replace("$big", big).replace("$a", a).replace("$b", b);
        match &mut self.deployment {
            Deployment::Standalone(node) => node.run(client, &line),
            Deployment::Cluster(cluster, at) => cluster.wait(*at, client, &line, ms),
        }
    }

    fn run(&mut self, line: &str) -> String {
        self.run_as(self.client, line, 3_000)
    }

    #[track_caller]
    fn check(&mut self, line: &str, reply: &str) {
        assert_eq!(self.run(line), reply, "{line}");
    }

    fn exec(&mut self, lines: &[&str]) -> String {
        self.check("MULTI", "+OK|");
        lines.iter().for_each(|line| self.check(line, "+QUEUED|"));
        self.run("EXEC")
    }

    #[track_caller]
    fn check_aborted(&mut self, lines: &[&str], why: &str) {
        let reply = self.exec(lines);
        assert!(reply.starts_with(&format!("{ABORTED}{why}")), "{lines:?}: {reply:.200}");
        assert_eq!(reply.matches('|').count(), 1, "{reply}");
        self.check_unchanged();
    }

    #[track_caller]
    fn check_script_aborted(&mut self, line: &str, why: &str) {
        let reply = self.run(line);
        assert!(reply.starts_with(&format!("-{why}")), "{line}: {reply}");
        assert!(reply.ends_with("its writes were rolled back|"), "{line}: {reply}");
        self.check_unchanged();
    }

    #[track_caller]
    fn check_unchanged(&mut self) {
        self.check("LLEN $big", &format!(":{ELEMENTS}|"));
        self.check("MGET $a $b", "*2|$3|old|$-1|");
    }
}

/// Returns the call of a script that writes to `$a` and `$b`, runs `code`, and deletes `$big`.
fn eval(code: &str) -> String {
    format!("EVAL \"{}\" 3 $big $a $b", around(code))
}

fn around(code: &str) -> String {
    format!(
        "redis.call('SET', KEYS[2], 1) redis.call('RPUSH', KEYS[3], 1) \
         redis.call('PUBLISH', 'news', 1) {code} return redis.call('DEL', KEYS[1])"
    )
}

fn check_all_or_nothing(mut bench: Bench) {
    const READ: &str = "LRANGE $big 0 -1";
    const CAUGHT: &str = "redis.pcall('LRANGE', KEYS[1], 0, -1)";
    bench.check_aborted(&["SET $a 1", "RPUSH $b 1", READ, "DEL $big"], OOM);
    bench.check_aborted(&["SET $a 1", "RPUSH $b 1", &eval(CAUGHT)], OOM);
    bench.check_aborted(&["DEL $big $a", "RPUSH $b 1", &eval(EXHAUST)], EXHAUSTED);
    bench.check_script_aborted(&eval(CAUGHT), OOM);
    bench.check_script_aborted(&eval("pcall(redis.call, 'LRANGE', KEYS[1], 0, -1)"), OOM);
    bench.check_script_aborted(&eval(&format!("redis.call('DEL', KEYS[1]) {EXHAUST}")), EXHAUSTED);
    let library = format!("redis.register_function('f', function(KEYS) {} end)", around(CAUGHT));
    bench.check(&format!("FUNCTION LOAD \"#!lua name=l\\n{library}\""), "$1|l|");
    bench.check_script_aborted("FCALL f 3 $big $a $b", OOM);

    // A command's own error aborts nothing, and a deletion needs no elements.
    let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value|";
    let reply = bench.exec(&["SET $b 1", "LLEN $a", "DEL $big"]);
    assert_eq!(reply, format!("*3|+OK|{wrong}:1|"));
    bench.check("DEL $b", ":1|");
    bench.check(&eval("redis.pcall('LLEN', KEYS[2])"), ":0|");
    bench.check("GET $a", "$1|1|");
}

#[test]
fn a_standalone_node_executes_all_or_nothing() {
    [1, 2].map(Bench::standalone).into_iter().for_each(check_all_or_nothing);
}

#[test]
fn a_leader_executes_all_or_nothing() {
    check_all_or_nothing(Bench::cluster([0, 0, 0]));
}

#[test]
fn a_failing_participant_aborts_all_shards() {
    check_all_or_nothing(Bench::cluster([0, 0, 1]));
}

#[test]
fn a_failing_coordinator_aborts_all_shards() {
    check_all_or_nothing(Bench::cluster([1, 0, 1]));
}

#[test]
fn an_eventual_replica_executes_all_or_nothing() {
    check_all_or_nothing(Bench::eventual());
}

#[test]
fn a_command_that_cannot_be_merged_aborts_its_script() {
    let script = eval("redis.pcall('XADD', KEYS[3] .. 'x', '*', 'f', 'v')");
    Bench::eventual().check_script_aborted(&script, "EVENTUAL This XADD");
}

fn check_unobserved(mut bench: Bench) {
    let [subscriber, watcher, first, second] = [(); 4].map(|()| bench.connect());
    bench.check("CONFIG SET notify-keyspace-events KA", "+OK|");
    assert!(bench.run_as(subscriber, "PSUBSCRIBE *", 1_000).contains("psubscribe"));
    assert_eq!(bench.run_as(watcher, "WATCH $a $b", 1_000), "+OK|");
    for waiter in [first, second] {
        assert_eq!(bench.run_as(waiter, "BLPOP $b 0", 100), "");
    }
    let lines = ["DEL $a", "RPUSH $b 1", "PUBLISH news 1", "LRANGE $big 0 -1"];
    bench.check_aborted(&lines, OOM);
    bench.check_aborted(&[&eval(""), &eval(EXHAUST)], EXHAUSTED);
    bench.check_script_aborted(&eval(EXHAUST), EXHAUSTED);
    bench.advance(100);
    assert_eq!([subscriber, first, second].map(|it| bench.node().text(it)), ["", "", ""]);
    assert_eq!(bench.run_as(watcher, "MULTI", 1_000), "+OK|");
    assert_eq!(bench.run_as(watcher, "EXEC", 1_000), "*0|");

    assert!(bench.exec(&["PUBLISH news 2", "DEL $a", "RPUSH $b 2"]).starts_with("*3|"));
    bench.advance(100);
    let [heard, first, second] = [subscriber, first, second].map(|it| bench.node().text(it));
    assert!(heard.contains("|news|$1|2|") && heard.contains("|rpush|"), "{heard}");
    assert!(first.ends_with("|2|") && second.is_empty(), "{first}, {second}");
}

#[test]
fn no_client_of_a_standalone_node_observes_an_abort() {
    [1, 2].map(Bench::standalone).into_iter().for_each(check_unobserved);
}

#[test]
fn no_client_of_a_cluster_observes_an_abort() {
    [[0, 0, 0], [1, 0, 1]].map(Bench::cluster).into_iter().for_each(check_unobserved);
}

#[test]
fn a_flush_is_kept_or_rolled_back_with_the_other_writes() {
    for workers in [1, 2] {
        let mut bench = Bench::standalone(workers);
        bench.check_script_aborted(&eval(&format!("redis.call('FLUSHDB') {EXHAUST}")), EXHAUSTED);
        bench.check_aborted(&["FLUSHALL", "SET $a 1", &eval(EXHAUST)], EXHAUSTED);
        bench.node().flush_all();
        bench.node().restart();
        bench.client = bench.connect();
        bench.check_unchanged();
        bench.check(&eval("redis.call('FLUSHDB') redis.call('SET', KEYS[3], 2)"), ":0|");
        bench.node().flush_all();
        bench.node().restart();
        bench.client = bench.connect();
        bench.check("MGET $a $b", "*2|$-1|$1|2|");
        bench.check("DBSIZE", ":1|");
    }
}

#[test]
fn a_read_error_aborts_the_transaction() {
    let mut bench = Bench::standalone(1);
    bench.node().tables[0].damage();
    let reply = bench.exec(&["SET $b 1", "LINDEX $big 150"]);
    assert!(reply.starts_with(&format!("{ABORTED}ERR the store failed")), "{reply}");
    let script = "redis.call('SET', KEYS[1], 1) redis.pcall('LINDEX', '$big', 150)";
    let reply = bench.run(&format!("EVAL \"{script}\" 1 $b"));
    assert!(reply.starts_with("-ERR the store failed"), "{reply}");
    bench.check("GET $b", "$-1|");
}

#[test]
fn too_many_changes_abort_the_transaction() {
    for mut bench in [Bench::standalone(1), Bench::cluster([0, 0, 0])] {
        let lines = ["SETRANGE $b 9000000 x", "DEL $a"];
        bench.check_aborted(&lines, "ERR The transaction has changed too much");
    }
}

#[test]
fn a_reply_that_cannot_reach_the_gateway_aborts_the_transaction() {
    for shards in [[0, 0, 0], [1, 0, 1]] {
        let mut bench = Bench::cluster(shards);
        let mut lines = vec!["DEL $a", "SETRANGE $b 4000000 x"];
        lines.extend(["GET $b"; 13]);
        bench.check_aborted(&lines, "ERR the reply is too long");
    }
}

#[test]
fn an_aborted_transaction_selects_no_database() {
    let mut node = Node::with_databases(1);
    let client = node.client();
    node.check(client, "SET k 0", "+OK|");
    let reply = node.run(client, &format!("MULTI\r\nSELECT 1\r\nEVAL \"{EXHAUST}\" 0\r\nEXEC"));
    assert!(reply.contains(ABORTED), "{reply}");
    node.check(client, "GET k", "$1|0|");
}

#[test]
fn a_failure_of_a_speculative_command_aborts_nothing() {
    // The preview of a remote list has only its ends.
    let code = "if redis.call('LLEN', KEYS[1]) < 300 then \
                redis.call('LRANGE', KEYS[1], 0, -1) end";
    Bench::cluster([0, 0, 1]).check(&eval(code), ":1|");
}

#[test]
fn a_deferred_message_goes_to_the_subscribers_that_it_counted() {
    let mut node = Node::new(1);
    let client = node.client();
    node.run(client, "HELLO 3\r\nSUBSCRIBE old");
    let lines = "MULTI\r\nPUBLISH old seen\r\nPUBLISH new missed\r\nUNSUBSCRIBE old\r\n\
        SUBSCRIBE new\r\nSET a 1\r\nEXEC";
    let replies = node.run(client, lines) + &node.text(client);
    assert!(replies.contains("|seen|") && !replies.contains("|missed|"), "{replies}");
}

#[test]
fn a_script_may_read_but_not_write_after_its_first_write_was_refused() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "SET a v", "+OK|");
    node.disk_full(true);
    let script =
        |then| format!("EVAL \"redis.pcall('INCR','b') return redis.call('{then}','a')\" 2 a b");
    node.check(client, &script("GET"), "$1|v|");
    assert!(node.run(client, &script("DEL")).starts_with("-MISCONF"));
    node.check(client, "GET a", "$1|v|");
}

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::ports;
use quorate_protocol::byzantine::{Request, Space, Task};
use quorate_protocol::event::Event;
use quorate_protocol::ids::ConnId;

/// A client of a gateway of the space `ledger`, whose replies the test supplies.
struct Gateway(Node, ConnId);

impl Gateway {
    fn new() -> Self {
        let mut node = Node::with_databases(1);
        let (name, prefix) = ("ledger".into(), b"l:".to_vec());
        let space = Space { name, prefix, is_hosted: true, may_scan: true, ..Space::default() };
        node.turn(0, vec![Event::ByzantineSpaces(vec![space])]);
        let client = node.client();
        Self(node, client)
    }

    /// Checks a command that the node answers without the space.
    #[track_caller]
    fn local(&mut self, line: &str, expected: &str) {
        let reply = self.0.run(self.1, line);
        assert!(reply.contains(expected) && self.0.byzantine.is_empty(), "{line}: {reply}");
    }

    /// Answers for the space. Returns its request, and what the client receives.
    #[track_caller]
    fn diverted(&mut self, line: &str, reply: &str) -> (Request, String) {
        assert_eq!(self.0.run(self.1, line), "");
        let Some((reply_id, Task::Request(.., request))) = self.0.byzantine.pop() else {
            panic!("{line} did not reach the space");
        };
        let reply = reply.replace('|', "\r\n").into_bytes();
        self.0.turn(0, vec![Event::ByzantineReply { conn: self.1, reply_id, reply }]);
        self.0.settle();
        (request, self.0.text(self.1))
    }
}

#[test]
fn replies_keep_the_order_of_the_pipeline() {
    assert_eq!(Gateway::new().diverted("INCR l:n\r\nINCR n", ":7|").1, ":7|:1|");
}

#[test]
fn a_forgotten_prefix_is_refused_until_it_is_dropped() {
    let mut it = Gateway::new();
    it.local("RPUSH ids l:a", ":1|");
    it.local("QUORATE BYZANTINE RETAIN ledger", "+OK|");
    it.0.turn(0, vec![Event::ByzantineSpaces(Vec::new())]);
    it.local("INCR l:a", "quorate space drop ledger");
    it.local("SORT ids BY nosort GET *", "-CROSSSLOT");
    it.local("QUORATE SPACE DROP ledger", "+OK|");
    it.local("INCR l:a", ":1|");
    it.local("SORT ids BY nosort GET *", "*1|$1|1|");
}

#[test]
fn nothing_crosses_the_boundary() {
    let mut it = Gateway::new();
    for line in ["MSET l:a 1 b 2", "RENAME a l:a", "SORT a BY l:*", "SORT a STORE l:a"] {
        it.local(line, "-CROSSSLOT");
    }
    it.local("MULTI\r\nSET a 1\r\nSET l:a 1\r\nEXEC\r\nEXISTS a", "keys|:0|");
    it.local("WATCH a\r\nMULTI\r\nSET l:a 1\r\nEXEC", "-CROSSSLOT");
    for script in ["1\" 1 l:a", "redis.call('set','l:a',1)\" 0", "redis.call('flushall')\" 0"] {
        it.local(&format!("EVAL \"return {script}"), "Scripts cannot use");
    }
}

#[test]
fn the_space_stays_in_database_0() {
    let mut it = Gateway::new();
    it.local("SELECT 1\r\nSET l:a other", "+OK|+OK|");
    it.local("MOVE l:a 0", "-CROSSSLOT");
    it.local("COPY l:a l:b DB 0", "-CROSSSLOT");
    it.local("SWAPDB 0 1\r\nSWAPDB 1 0", "first|-ERR SWAPDB would hide keys");
    it.local("SWAPDB 1 2\r\nSWAPDB 0 0\r\nSWAPDB 0 2", "+OK|+OK|-ERR SWAPDB would hide keys");
    it.local("SET a 1\r\nSWAPDB 0 1\r\nSELECT 0\r\nGET a", "+OK|+OK|+OK|$1|1|");
    assert_eq!(it.diverted("GET l:a", "$-1|").1, "$-1|");
}

#[test]
fn a_transaction_carries_its_tokens_even_if_watch_failed() {
    for (reply, seen, token) in [("*1|$2|+5|", "+OK|", "+5"), ("-NOQUORUM x|", "-NOQUORUM x|", "")]
    {
        let mut it = Gateway::new();
        assert_eq!(it.diverted("WATCH l:a", reply).1, seen);
        it.local("MULTI\r\nINCR l:a\r\nPING", "+OK|+QUEUED|+QUEUED|");
        let Request::Exec { watched, commands } = it.diverted("EXEC", "*-1|").0 else {
            panic!("not a transaction");
        };
        assert_eq!((watched, commands.len()), (vec![b"l:a".to_vec(), token.into()], 2));
    }
}

#[test]
fn commands_on_all_keys_omit_the_space_only_on_request() {
    let mut it = Gateway::new();
    it.local("SET a 1", "+OK|");
    for line in ["FLUSHALL", "FLUSHDB", "KEYS *", "PSUBSCRIBE __keyspace@0__:l:*"] {
        it.local(line, "-BYZANTINE");
    }
    it.local("KEYS a*", "*1|$1|a|");
    let page = it.diverted("SCAN 0", "*2|$1|0|*1|$3|l:a|").1;
    assert!(page.ends_with("|*1|$3|l:a|"), "{page}");
    it.local(&format!("SCAN {} COUNT 1000", page.split('|').nth(2).unwrap()), "*1|$1|a|");
    it.local("QUORATE BYZANTINE OMIT\r\nFLUSHALL\r\nKEYS *", "+OK|+OK|*0|");
}

#[test]
fn a_read_that_the_client_would_cache_is_refused() {
    let mut it = Gateway::new();
    it.local("HELLO 3\r\nCLIENT TRACKING ON\r\nGET l:a", "sends no invalidations");
    assert_eq!(it.diverted("SET l:a 1", "+OK|").1, "+OK|");
}

#[test]
fn a_receipt_needs_the_permissions_of_its_command() {
    let mut it = Gateway::new();
    it.local("ACL SETUSER u on nopass ~l:own* +get +quorate|receipt\r\nAUTH u x", "+OK|+OK|");
    for line in ["GET l:a", "QUORATE RECEIPT GET l:a", "QUORATE RECEIPT DEL l:own"] {
        it.local(line, "-NOPERM");
    }
    assert!(matches!(it.diverted("QUORATE RECEIPT GET l:own", ":1|").0, Request::Receipt(_)));
}

/// Checks `RESERVE` beside many keys, in database 0 before and after a swap.
fn check_reserve(mut run: impl FnMut(&str) -> String, reserved: &str) {
    let many = String::from_iter((0..300).map(|n| format!(" other{n} v")));
    assert_eq!(run("ACL SETUSER shop on nopass ~shop:* +auth +quorate|byzantine"), "+OK|");
    for key in ["h[r]*1", "h[r]*2"] {
        assert_eq!(run(&format!("MSET {key} kept hr1 v{many}")), "+OK|");
        assert_eq!(run("AUTH shop x"), "+OK|");
        let reply = run("QUORATE BYZANTINE RESERVE x h[r]*");
        assert!(reply.starts_with("-ERR keys with this prefix exist"), "{reply}");
        assert_eq!(run("AUTH default x"), "+OK|");
        assert_eq!(run(&format!("GETDEL {key}")), "$4|kept|");
        assert_eq!(run("SWAPDB 0 1"), "+OK|");
    }
    for line in ["SET h[r]*3 kept", "SWAPDB 0 1"] {
        assert_eq!(run(line), "+OK|");
    }
    assert!(run("QUORATE BYZANTINE RESERVE x h[r]*").starts_with("-ERR keys with this prefix"));
    assert_eq!([run("SWAPDB 0 1"), run("GETDEL h[r]*3")], ["+OK|", "$4|kept|"]);
    assert_eq!(run("QUORATE BYZANTINE RESERVE x h[r]*"), reserved);
}

#[test]
fn a_standalone_node_reports_that_a_prefix_has_keys() {
    let mut node = Node::with_databases(2);
    let client = node.client();
    check_reserve(|line| node.run(client, line), "+OK|");
}

#[test]
#[ignore = "long"]
fn a_cluster_does_not_reserve_a_prefix_that_has_keys() {
    let mut cluster = Cluster::grown_from(Node::with_databases(2));
    let at = cluster.join(0, 2);
    cluster.advance(3_000);
    let client = cluster.nodes[at].client_at(1);
    check_reserve(|line| cluster.wait(at, client, line, 10_000), ":0|");
    assert!(cluster.wait(at, client, "GET h[r]*1", 1_000).starts_with("-BYZANTINE"));

    let mut run = |line| cluster.wait(at, client, line, 10_000);
    assert_eq!([run("SELECT 1"), run("MSET h[r]*1 kept marker 1")], ["+OK|", "+OK|"]);
    assert!(run("SWAPDB 0 1").starts_with("-ERR SWAPDB would hide keys"));
    assert_eq!([run("GETDEL h[r]*1"), run("SWAPDB 0 1")], ["$4|kept|", "+OK|"]);
    assert_eq!([run("SELECT 0"), run("GET marker")], ["+OK|", "$1|1|"]);
    assert_eq!([run("SWAPDB 0 9"), run("GET marker")], ["+OK|", "$-1|"], "9 was never used");
    assert_eq!([run("SWAPDB 0 9"), run("SELECT 2"), run("SET h[r]*2 kept")], ["+OK|"; 3]);

    // Database 2 gets the number 1 while the former database 1 is searched.
    let other = cluster.nodes[0].client();
    cluster.nodes[at].feed(client, b"SWAPDB 0 1\r\n");
    cluster.nodes[0].feed(other, b"SWAPDB 1 2\r\n");
    cluster.advance(3_000);
    assert_eq!(cluster.nodes[0].text(other), "+OK|");
    assert!(cluster.nodes[at].text(client).starts_with("-TRYAGAIN another SWAPDB"));
    assert_eq!(cluster.wait(0, other, "SELECT 1", 1_000), "+OK|");
    assert_eq!(cluster.wait(0, other, "GET h[r]*2", 1_000), "$4|kept|");
}

#[test]
fn sentinels_name_a_gateway_and_one_primary_lists_the_space() {
    let mut cluster = Cluster::with(3, &ports::config_with(1, 6));
    cluster.advance(10_000);
    let clients = [0, 1, 2].map(|at| cluster.nodes[at].client());
    let ask = "SENTINEL get-master-addr-by-name mymaster";
    let before = cluster.run(0, clients[0], ask);
    for (at, access) in [0, 1, 3].into_iter().enumerate() {
        let (name, prefix) = ("ledger".into(), b"l:".to_vec());
        let space = Space {
            name,
            prefix,
            is_hosted: true,
            may_scan: access > 0,
            access,
            ..Space::default()
        };
        cluster.nodes[at].turn(0, vec![Event::ByzantineSpaces(vec![space])]);
    }
    cluster.advance(100);
    let named = [0, 1, 2].map(|at| cluster.run(at, clients[at], ask));
    assert!(named.iter().all(|it| *it == named[2] && *it != before), "{before} {named:?}");
    assert!(cluster.run(0, clients[0], "SENTINEL FAILOVER mymaster").starts_with("-NOGOODSLAVE"));
    for line in ["SCAN 0", "KEYS l:*"] {
        let diverted = [0, 1, 2].map(|at| {
            let client = cluster.nodes[at].client_on(0, ports::CLUSTER);
            cluster.run(at, client, line);
            cluster.nodes[at].byzantine.pop().is_some()
        });
        assert_eq!(diverted, [false, true, false], "{line}");
    }
}

#[test]
#[ignore = "long"]
fn a_swap_reports_a_key_that_was_written_during_its_search() {
    let mut outcomes = std::collections::BTreeSet::new();
    for hops in 0..12 {
        let mut cluster = Cluster::grown_from(Node::with_databases(2));
        let at = cluster.join(0, 2);
        cluster.advance(3_000);
        let (admin, writer) = (cluster.nodes[at].client(), cluster.nodes[0].client());
        cluster.wait(at, admin, "QUORATE BYZANTINE RESERVE x l:", 10_000);
        for line in ["SELECT 1", "SET a 1"] {
            assert_eq!(cluster.wait(0, writer, line, 10_000), "+OK|");
        }
        cluster.nodes[at].feed(admin, b"SWAPDB 0 1\r\n");
        (0..hops).for_each(|_| cluster.advance_one_hop());
        assert_eq!(cluster.wait(0, writer, "SET l:a 1", 10_000), "+OK|");
        cluster.advance(1_000);
        let is_reported = cluster.nodes[at].text(admin).contains("was executed, but hides");
        assert_eq!(cluster.wait(0, writer, "EXISTS l:a", 10_000) == ":0|", is_reported);
        outcomes.insert(is_reported);
    }
    assert_eq!(outcomes.len(), 2);
}

#[test]
#[ignore = "long"]
fn a_swap_says_that_it_was_executed_if_its_second_search_fails() {
    let reply = |hops| {
        let mut cluster = Cluster::grown_from(Node::with_databases(2));
        let at = cluster.join(0, 2);
        cluster.advance(3_000);
        let admin = cluster.nodes[at].client();
        cluster.wait(at, admin, "QUORATE BYZANTINE RESERVE x l:", 10_000);
        for line in ["SELECT 1", "SET a 1"] {
            assert_eq!(cluster.wait(at, admin, line, 10_000), "+OK|");
        }
        cluster.nodes[at].feed(admin, b"SWAPDB 0 1\r\n");
        (0..hops).for_each(|_| cluster.advance_one_hop());
        cluster.crash(0);
        cluster.advance(15_000);
        cluster.nodes[at].text(admin)
    };
    let replies = Vec::from_iter((0..20).map(reply));
    let is_unchecked = |it: &String| it.starts_with("-ERR SWAPDB was executed, but may hide");
    let first = replies.iter().position(is_unchecked).expect("no second search has failed");
    assert!(replies[..first].iter().all(|it| it.starts_with('-')), "{replies:?}");
}

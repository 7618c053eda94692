//! Databases beside 0 in a cluster that nodes can join.

use crate::testing::Node;
use crate::testing::cluster::Cluster;
use crate::tests::layout::{check, cluster_of, settle};
use quorate_base::Prng;
use quorate_base::slot::slot_of;
use quorate_cluster::Change;
use quorate_protocol::ids::ConnId;

/// A client of each node that has selected a database.
fn clients(cluster: &mut Cluster, database: u8) -> Vec<ConnId> {
    let clients: Vec<ConnId> = cluster.nodes.iter_mut().map(Node::client).collect();
    for (at, &client) in clients.iter().enumerate() {
        let reply = cluster.wait(at, client, &format!("SELECT {database}"), 10_000);
        assert_eq!(reply, "+OK|", "at {at}");
    }
    clients
}

#[track_caller]
fn expect(cluster: &mut Cluster, (at, client): (usize, ConnId), line: &str, reply: &str) {
    assert_eq!(cluster.wait(at, client, line, 6_000), reply, "{line}");
}

#[test]
#[ignore = "long"]
fn a_database_gets_shards_when_it_is_selected() {
    for workers in [1, 2] {
        let mut cluster = cluster_of(3, workers);
        check(&mut cluster, 0, "MSET k zero l zero", "+OK|");
        let clients = clients(&mut cluster, 3);
        let map = cluster.nodes[0].map().unwrap();
        let space = map.spaces.iter().find(|space| space.database() == 3).unwrap();
        // Once a client may use the database, its writes reach a majority of the nodes.
        assert!(cluster.holders(space.first).len() >= 3, "{:?}", cluster.holders(space.first));
        let at = |node: usize| (node, clients[node]);
        expect(&mut cluster, at(1), "GET k", "$-1|");
        for n in 0..30 {
            expect(&mut cluster, at(n % 3), &format!("SET k{n} {n}"), "+OK|");
        }
        expect(&mut cluster, at(2), "DBSIZE", ":30|");
        expect(&mut cluster, at(0), "MGET k0 k29 k", "*3|$1|0|$2|29|$-1|");
        let (mut cursor, mut seen) = ("0".to_owned(), 0);
        while cursor != "0" || seen == 0 {
            let page = cluster.wait(1, clients[1], &format!("SCAN {cursor} COUNT 7"), 6_000);
            let words: Vec<&str> = page.split('|').collect();
            seen += words[4..].iter().filter(|word| word.starts_with('k')).count();
            cursor = words[2].to_owned();
        }
        assert_eq!(seen, 30);
        check(&mut cluster, 2, "DBSIZE", ":2|");
        expect(&mut cluster, at(0), "MOVE k1 0", ":1|");
        expect(&mut cluster, at(0), "COPY k2 l DB 0", ":0|");
        check(&mut cluster, 1, "GET k1", "$1|1|");
        expect(&mut cluster, at(2), "FLUSHDB", "+OK|");
        expect(&mut cluster, at(1), "KEYS *", "*0|");
        check(&mut cluster, 1, "DBSIZE", ":3|");
        // It stays, whatever is to become of its keys.
        for how in ["", " KEEP", " DELETE"] {
            let drop = format!("QUORATE SPACE DROP database-3{how}");
            let reply = cluster.wait(1, clients[1], &drop, 6_000);
            assert!(reply.contains("'database-3' is a database and cannot be dropped"), "{reply}");
        }
        expect(&mut cluster, at(0), "SET k 1", "+OK|");
        check(&mut cluster, 1, "FLUSHALL", "+OK|");
        check(&mut cluster, 0, "DBSIZE", ":0|");
    }
}

#[test]
fn moves_are_counted_and_logged_as_their_clients_know_them() {
    let mut node = Node::with_databases(2);
    let client = node.client();
    node.check(client, "CONFIG SET slowlog-log-slower-than 0", "+OK|");
    for (key, database) in [("a", 3), ("b", 4), ("a", 3)] {
        node.run(client, &format!("SET {key} 1"));
        node.run(client, &format!("MOVE {key} {database}"));
    }
    let stats = node.run(client, "INFO commandstats");
    assert!(stats.contains("|cmdstat_move:calls=3,"), "{stats}");
    let slow = node.run(client, "SLOWLOG GET -1");
    assert!(slow.contains("*3|$4|MOVE|$1|b|$1|4|") && !slow.contains("move|to"), "{slow}");
}

#[test]
fn a_transaction_scans_a_database_with_one_shard() {
    let mut cluster = cluster_of(3, 1);
    let client = (0, clients(&mut cluster, 1)[0]);
    expect(&mut cluster, client, "SET k 1", "+OK|");
    expect(&mut cluster, client, "EVAL \"return redis.call('SCAN', 0)\" 0", "*2|$1|0|*1|$1|k|");
    expect(&mut cluster, client, "MULTI", "+OK|");
    expect(&mut cluster, client, "SCAN 0", "+QUEUED|");
    expect(&mut cluster, client, "EXEC", "*1|*2|$1|0|*1|$1|k|");
}

#[test]
fn what_a_transaction_selects_counts_if_it_is_executed() {
    let mut cluster = cluster_of(3, 1);
    let (a, b) = (clients(&mut cluster, 1)[0], clients(&mut cluster, 2)[1]);
    for line in ["MULTI", "SET k 1", "SELECT 2", "SET k 2", "GET k"] {
        cluster.run(0, a, line);
    }
    expect(&mut cluster, (0, a), "EXEC", "*4|+OK|+OK|+OK|$1|2|");
    expect(&mut cluster, (0, a), "GET k", "$1|2|");
    expect(&mut cluster, (0, a), "WATCH k", "+OK|");
    expect(&mut cluster, (1, b), "SET k other", "+OK|");
    for line in ["MULTI", "SELECT 1", "GET k"] {
        cluster.run(0, a, line);
    }
    expect(&mut cluster, (0, a), "EXEC", "*-1|");
    expect(&mut cluster, (0, a), "GET k", "$5|other|");
    let script = "EVAL \"redis.call('SELECT', 1) return redis.call('GET', KEYS[1])\" 1 k";
    expect(&mut cluster, (0, a), script, "$1|1|");
    expect(&mut cluster, (0, a), "EVAL \"return redis.call('GET', 'k')\" 0", "$5|other|");
    cluster.nodes[0].feed(a, b"BLPOP list 0\r\n");
    cluster.advance(100);
    expect(&mut cluster, (1, b), "RPUSH list x", ":1|");
    cluster.advance(500);
    assert_eq!(cluster.nodes[0].text(a), "*2|$4|list|$1|x|");
}

#[test]
#[ignore = "long"]
fn a_database_survives_failovers_and_splits() {
    let mut cluster = cluster_of(3, 1);
    let there = clients(&mut cluster, 5);
    for n in 0..40 {
        expect(&mut cluster, (0, there[0]), &format!("SET k{n} {n}"), "+OK|");
    }
    let map = cluster.nodes[0].map().unwrap();
    let shard = map.spaces.iter().find(|space| space.database() == 5).unwrap().first;
    let (at, founder) = (slot_of(b"anything").max(1), 2);
    let split = cluster.change(0, Change::Split { shard, at, founder });
    assert!(split.starts_with(':'), "{split}");
    settle(&mut cluster);
    expect(&mut cluster, (1, there[1]), "DBSIZE", ":40|");
    let leader = cluster.leader(shard).unwrap();
    cluster.crash(leader);
    cluster.advance(5_000);
    let other = (leader + 1) % 3;
    expect(&mut cluster, (other, there[other]), "DBSIZE", ":40|");
    expect(&mut cluster, (other, there[other]), "GET k7", "$1|7|");
    cluster.restart(leader);
    settle(&mut cluster);
    let client = cluster.nodes[leader].client();
    expect(&mut cluster, (leader, client), "SELECT 5", "+OK|");
    expect(&mut cluster, (leader, client), "GET k8", "$1|8|");
    let refusal = "-ERR 'database-5' is a database and cannot be dropped; FLUSHDB empties it|";
    expect(&mut cluster, (leader, client), "QUORATE SPACE DROP database-5 KEEP", refusal);
}

/// Wherever it executes, and whatever that node has heard of.
#[test]
#[ignore = "long"]
fn scripts_tell_databases_apart_that_are_swapped() {
    let mut prng = Prng::new(1);
    for workers in [1, 2] {
        let mut cluster = cluster_of(3, workers);
        let here = clients(&mut cluster, 1);
        expect(&mut cluster, (0, here[0]), "MSET k one l one", "+OK|");
        expect(&mut cluster, (0, here[0]), "SELECT 0", "+OK|");
        expect(&mut cluster, (0, here[0]), "MSET k zero l zero", "+OK|");
        let text = "local own = redis.call('GET', KEYS[1]) redis.call('SELECT', ARGV[1]) return \
                    {own, redis.call('GET', KEYS[1])}";
        let there = cluster.nodes[1].client();
        let mut seen = [0; 2];
        for round in 0..60 {
            cluster.nodes[0].feed(here[0], b"SWAPDB 0 1\r\n");
            (0..prng.below(60)).for_each(|_| _ = cluster.deliver_one());
            let key = ["k", "l"][round % 2];
            let script = format!("EVAL \"{text}\" 1 {key} 1\r\n");
            cluster.nodes[1].feed(there, script.as_bytes());
            cluster.advance(500);
            assert_eq!(cluster.nodes[0].text(here[0]), "+OK|");
            match &*cluster.nodes[1].text(there) {
                "*2|$4|zero|$3|one|" => seen[0] += 1,
                "*2|$3|one|$4|zero|" => seen[1] += 1,
                other => panic!("round {round}: {other}"),
            }
        }
        assert!(seen.iter().all(|count| *count > 0), "{seen:?}");
    }
}

#[test]
#[ignore = "long"]
fn a_database_gets_shards_while_a_node_is_down() {
    for down in 0..3 {
        let mut cluster = cluster_of(3, 1);
        cluster.crash(down);
        cluster.advance(6_000);
        let (one, other) = ((down + 1) % 3, (down + 2) % 3);
        for database in 1..4 {
            let client = cluster.nodes[one].client();
            let selected = cluster.wait(one, client, &format!("SELECT {database}"), 10_000);
            assert_eq!(selected, "+OK|", "{database} without {down}");
            expect(&mut cluster, (one, client), "SET k v", "+OK|");
            // It is then as safe as other data: the other node has it too.
            let client = cluster.nodes[other].client();
            expect(&mut cluster, (other, client), &format!("SELECT {database}"), "+OK|");
            expect(&mut cluster, (other, client), "GET k", "$1|v|");
            let map = cluster.nodes[one].map().unwrap();
            let space = map.spaces.iter().find(|space| space.database() == database).unwrap();
            // If the one who was to found it is away, it has another id than the first one.
            let shard = space.places().shards().next().unwrap();
            let voters = |at: usize| {
                let mut workers = cluster.nodes[at].workers.iter();
                workers.find_map(|worker| worker.state.replicas.shards.voters_led(shard))
            };
            assert_eq!(voters(one).or(voters(other)), Some(2));
        }
        // They get their third replica when it returns.
        cluster.restart(down);
        settle(&mut cluster);
    }
}

#[test]
fn a_single_node_brings_the_databases_that_it_uses_into_its_cluster() {
    let mut node = Node::with_databases(2);
    let client = node.client();
    node.check(client, "SELECT 4", "+OK|");
    node.check(client, "SET k four", "+OK|");
    let mut cluster = Cluster::grown_from(node);
    assert_eq!(cluster.nodes[0].map().unwrap().spaces.len(), 2);
    expect(&mut cluster, (0, client), "GET k", "$4|four|");
    expect(&mut cluster, (0, client), "SELECT 6", "+OK|");
    expect(&mut cluster, (0, client), "SET k six", "+OK|");
    expect(&mut cluster, (0, client), "SELECT 4", "+OK|");
    cluster.restart(0);
    cluster.advance(2_000);
    let client = cluster.nodes[0].client();
    expect(&mut cluster, (0, client), "SELECT 6", "+OK|");
    expect(&mut cluster, (0, client), "GET k", "$3|six|");
}

#[test]
fn clients_of_the_cluster_port_have_database_0_alone() {
    let mut cluster = Cluster::grown_from(Node::with_config(super::ports::config_with(1, 4)));
    let client = cluster.nodes[0].client_on(0, super::ports::CLUSTER);
    for (line, reply) in [
        ("SELECT 1", "-ERR SELECT is not allowed in cluster mode|"),
        ("SELECT 0", "+OK|"),
        ("SWAPDB 0 1", "-ERR SWAPDB is not allowed in cluster mode|"),
        ("MOVE k 1", "-ERR MOVE is not allowed in cluster mode|"),
        ("COPY k l DB 1", "-ERR Copying to another database is not allowed in cluster mode|"),
    ] {
        expect(&mut cluster, (0, client), line, reply);
    }
    assert!(cluster.nodes[0].map().unwrap().spaces.len() == 1, "nothing was made for it");
}

#[test]
fn a_static_cluster_has_only_database_0() {
    let mut fixed = Cluster::new(3, 1, 2);
    fixed.elect();
    let client = fixed.nodes[0].client();
    let reply = fixed.run(0, client, "SELECT 1");
    assert!(
        reply.starts_with("-ERR A static cluster (--peers) supports only database 0"),
        "{reply}"
    );
}

#[test]
fn swapped_databases_have_each_others_keys_everywhere() {
    let mut cluster = cluster_of(3, 2);
    let there = clients(&mut cluster, 1);
    let here = cluster.nodes[2].client();
    expect(&mut cluster, (2, here), "SET k zero", "+OK|");
    expect(&mut cluster, (1, there[1]), "SET k one", "+OK|");
    expect(&mut cluster, (1, there[1]), "SWAPDB 0 1", "+OK|");
    cluster.advance(500);
    expect(&mut cluster, (2, here), "GET k", "$3|one|");
    expect(&mut cluster, (0, there[0]), "GET k", "$4|zero|");
    check(&mut cluster, 0, "GET k", "$3|one|");
}

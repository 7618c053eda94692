//! Real Sentinels and failovers, beside a following node and a following cluster.

use super::{FAST, assert_equal, assert_incomplete, ok, replicaof};
use crate::redis_sync::{catch_up, info};
use crate::support::members::{Place, joined, wait_until_healthy};
use crate::support::{Node, Redis, alone, eventually};

const REDIS: &str = "redis-8.8.0";
const VALKEY: &str = "valkey-9.1.0";

#[test]
#[ignore = "needs Redis 8.8.0"]
fn failovers_of_redis_go_on_beside_a_node() {
    let place = Place::new();
    fail_over(REDIS, &place.start("a", &["--workers", "2"]));
}

#[test]
#[ignore = "needs Valkey 9.1.0"]
fn failovers_of_valkey_go_on_beside_a_node() {
    let place = Place::new();
    fail_over(VALKEY, &place.start("a", &["--workers", "1"]));
}

#[test]
#[ignore = "needs Redis 8.8.0 and Valkey 9.1.0"]
fn failovers_go_on_beside_a_cluster() {
    for version in [REDIS, VALKEY] {
        let (_turn, place) = (alone(), Place::new());
        let nodes = joined(&place, &["--workers", "1"]);
        wait_until_healthy(&nodes[0]);
        fail_over(version, &nodes[1]);
    }
}

/// Fails over before, during and after a cutover.
fn fail_over(version: &str, node: &Node) {
    let mut servers = Vec::from_iter((0..4).map(|_| Redis::start_version(version, &FAST)));
    let first = servers.remove(0);
    for mut replica in servers.iter().map(Redis::client).chain([node.client()]) {
        ok(&mut replica, &replicaof(first.address));
        catch_up(&mut first.client(), &mut replica);
    }
    let sentinel = Redis::sentinel(version, first.address);
    let mut watcher = sentinel.client();
    eventually("Sentinel has asked all replicas", || {
        let fields = Vec::from_iter(
            watcher.line("SENTINEL MASTER m").items().iter().map(crate::support::Value::text),
        );
        // It does not list the node to readers, once it has the node's INFO.
        let listed = watcher.line("SENTINEL REPLICAS m").items().len();
        (fields.chunks(2).any(|it| it == ["num-slaves", "4"]) && listed == 3).then_some(())
    });
    let mut promoted = |servers: &mut Vec<Redis>| {
        let at = eventually("a server of Redis is promoted", || {
            let port = watcher.line("SENTINEL GET-MASTER-ADDR-BY-NAME m").items()[1].text();
            assert_ne!(port, node.address.port().to_string());
            servers.iter().position(|it| it.address.port().to_string() == port)
        });
        servers.remove(at)
    };

    ok(&mut first.client(), "INCR n; WAIT 4 0");
    drop(first);
    let second = promoted(&mut servers);
    ok(&mut second.client(), "INCR n");
    // Sentinel has told the node of the new primary, and may have closed its clients' connections.
    eventually("all follow it", || {
        (info(&mut second.client(), "connected_slaves") == "3").then_some(())
    });
    let (mut client, mut source) = (node.client(), second.client());
    assert_equal(&mut source, &mut client);
    assert_eq!(info(&mut source, "sync_full"), "0");

    // The pause holds Sentinel's own commands, so it fails over, and the old primary does not hear of it.
    ok(&mut source, "CLIENT PAUSE 600000 WRITE");
    let third = promoted(&mut servers);
    ok(&mut third.client(), "INCR n");
    eventually("the cutover is refused, or has the last write", || {
        let mut client = node.client();
        client.queue(&["REPLICAOF", "NO", "ONE"]);
        // Sentinel closes the connections of a replica that it moves.
        let _ = client.flush().and_then(|()| client.read());
        (info(&mut node.client(), "role") == "master").then_some(())?;
        assert_eq!(node.client().line("GET n").text(), "3");
        Some(())
    });
    drop(second);

    // Sentinel now takes the node for a replica that has gone astray.
    ok(&mut node.client(), "INCR n");
    eventually("Sentinel tries to demote it", || {
        node.client().line("INFO errorstats").text().contains("EXECABORT").then_some(())
    });
    drop(third);
    ok(&mut promoted(&mut servers).client(), "INCR n");
    assert_eq!(node.client().line("INCR n").number(), Some(5));
}

#[test]
#[ignore = "needs Redis 8.8.0"]
fn sentinel_moves_a_node_that_is_ahead_of_the_new_primary() {
    let ([old, new], place) = ([(); 2].map(|()| Redis::start_version(REDIS, &FAST)), Place::new());
    let node = place.start("a", &["--workers", "1"]);
    let (mut source, mut promoted, mut client) = (old.client(), new.client(), node.client());
    for replica in [&mut promoted, &mut client] {
        ok(replica, &replicaof(old.address));
        catch_up(&mut source, replica);
    }
    ok(&mut promoted, "REPLICAOF NO ONE; XADD s IDMP p 1 * f v");
    ok(&mut source, "SET lost 1");
    catch_up(&mut source, &mut client);
    ok(&mut client, &format!("MULTI; SLAVEOF 127.0.0.1 {}; EXEC", new.address.port()));
    eventually("it has moved", || (info(&mut promoted, "connected_slaves") == "1").then_some(()));
    catch_up(&mut promoted, &mut client);
    // Redis also replicates the retries that add nothing.
    ok(&mut promoted, "XADD s IDMP p 1 * f v; XADD s IDMPAUTO p * f w; XADD s IDMPAUTO p * f w");
    assert_equal(&mut promoted, &mut client);
}

#[test]
#[ignore = "needs redis-server"]
fn a_replica_that_has_just_left_and_does_not_answer_prevents_the_cutover() {
    let ([old, new], place) = ([(); 2].map(|()| Redis::start_args(&FAST)), Place::new());
    let node = place.start("a", &["--workers", "1"]);
    let (mut source, mut client) = (old.client(), node.client());
    for replica in [&mut new.client(), &mut client] {
        ok(replica, &replicaof(old.address));
        catch_up(&mut source, replica);
    }
    drop(new);
    eventually("it has left", || (info(&mut source, "connected_slaves") == "1").then_some(()));
    assert_incomplete(&mut client, "cannot be asked");
}

#[test]
#[ignore = "needs redis-server"]
fn a_promoted_replica_prevents_the_cutover_from_the_old_primary() {
    let ([old, new], place) = ([(); 2].map(|()| Redis::start_args(&FAST)), Place::new());
    let node = place.start("a", &["--workers", "1"]);
    let (mut source, mut promoted, mut client) = (old.client(), new.client(), node.client());
    for replica in [&mut promoted, &mut client] {
        ok(replica, &replicaof(old.address));
        catch_up(&mut source, replica);
    }
    ok(&mut promoted, "REPLICAOF NO ONE; SET k 1");
    assert_incomplete(&mut client, "has been promoted");
    ok(&mut promoted, &replicaof(old.address));
    catch_up(&mut source, &mut promoted);
    ok(&mut source, "CONFIG SET min-replicas-to-write 999");
    ok(&mut client, "REPLICAOF NO ONE");
}

#[test]
#[ignore = "needs Redis 8.8.0 and Valkey 9.1.0"]
fn a_failover_to_the_node_is_aborted_and_the_source_keeps_its_data() {
    for (version, is_locked_out) in [(REDIS, true), (REDIS, false), (VALKEY, true), (VALKEY, false)]
    {
        let (redis, place) = (Redis::start_version(version, &FAST), Place::new());
        let node = place.start("a", &["--workers", "1"]);
        let (mut source, mut client) = (redis.client(), node.client());
        ok(&mut client, &replicaof(redis.address));
        catch_up(&mut source, &mut client);
        if is_locked_out {
            ok(&mut client, "CONFIG SET requirepass other");
            ok(&mut source, "CONFIG SET masterauth wrong");
        }
        ok(&mut source, "INCR n");
        assert_eq!(source.line("WAIT 1 0").number(), Some(1));
        ok(&mut source, "FAILOVER");
        eventually("the source is a primary again", || {
            (info(&mut source, "master_failover_state") == "no-failover").then_some(())
        });
        assert_eq!(source.line("INCR n").number(), Some(2));
        assert_equal(&mut source, &mut client);
    }
}

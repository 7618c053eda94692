//! A following node serves what a Redis replica would, and goes on after a restart.

use super::{FAST, assert_equal, ok, replicaof};
use crate::redis_sync::{catch_up, info};
use crate::support::members::{Place, joined, run, wait_until_healthy};
use crate::support::node::quorate;
use crate::support::{Client, Redis, alone, eventually};
use std::time::Duration;

/// Waits until a follower has certainly stored its position, which takes a second without writes.
fn let_settle() {
    std::thread::sleep(Duration::from_secs(3));
}

fn wait_until_up(client: &mut Client) {
    eventually("the link is up", || (info(client, "master_link_status") == "up").then_some(()));
}

#[test]
#[ignore = "needs redis-server"]
fn a_node_stays_read_only_and_continues_where_it_was() {
    let (redis, place) = (Redis::start_args(&FAST), Place::new());
    let mut node = place.start("a", &["--workers", "3"]);
    let mut source = redis.client();
    ok(&mut node.client(), &replicaof(redis.address));
    for (round, is_killed) in [false, true, false].into_iter().enumerate() {
        ok(&mut source, &format!("SELECT 2; INCR n; SET short{round} 1 PX 4000"));
        catch_up(&mut source, &mut node.client());
        if is_killed {
            let_settle();
            node.kill();
        } else {
            node.terminate();
        }
        // The stream does not select the database again, and the node must not expire the key itself.
        ok(&mut source, &format!("INCR n; PERSIST short{round}"));
        std::thread::sleep(Duration::from_secs(if is_killed { 2 } else { 0 }));
        node.start_again();
        assert!(node.client().line("SET mine 1").text().starts_with("READONLY"));
        ok(&mut source, "SELECT 0");
        assert_equal(&mut source, &mut node.client());
        assert_eq!(info(&mut source, "sync_full"), "1");
    }

    // Killed during writes, it has no position.
    ok(&mut source, "INCR n");
    catch_up(&mut source, &mut node.client());
    node.kill();
    node.start_again();
    assert_equal(&mut source, &mut node.client());

    // A restored node does not follow, or its data would be replaced.
    let (url, copy) = (place.data("backup").display().to_string(), place.data("b"));
    assert!(run(&node, &["backup", "create", &url]).status.success());
    let restored = quorate().args(["restore", &url, "--data"]).arg(copy).output().expect("it runs");
    assert!(restored.status.success(), "{restored:?}");
    assert_eq!(place.start("b", &[]).client().line("INCR n").number(), Some(2));

    ok(&mut node.client(), "REPLICAOF NO ONE");
    node.kill();
    node.start_again();
    assert_eq!(node.client().line("INCR n").number(), Some(2));
}

#[test]
#[ignore = "needs redis-server"]
fn any_node_of_a_cluster_continues_at_the_stored_position() {
    let (_turn, redis, place) = (alone(), Redis::start_args(&FAST), Place::new());
    let mut nodes = joined(&place, &["--workers", "1", "--shards", "4"]);
    wait_until_healthy(&nodes[0]);
    let (mut source, mut client) = (redis.client(), nodes[0].client());
    ok(&mut nodes[1].client(), &replicaof(redis.address));
    ok(&mut source, "INCR a");
    assert_equal(&mut source, &mut client);
    nodes[1].terminate();
    ok(&mut source, "INCR a");
    nodes[1].start_again();
    assert_equal(&mut source, &mut client);
    let_settle();
    nodes[1].kill();
    ok(&mut source, "INCR a");
    eventually("it takes over", || {
        (!client.line(&replicaof(redis.address)).is_error()).then_some(())
    });
    assert_equal(&mut source, &mut client);
    // The former holder must not apply anything.
    nodes[1].start_again();
    wait_until_up(&mut nodes[1].client());
    ok(&mut source, "INCR a");
    ok(&mut nodes[2].client(), "REPLICAOF NO ONE");
    assert_eq!(client.line("GET a").text(), "4");
    assert_eq!(info(&mut source, "sync_full"), "1");
}

#[test]
#[ignore = "needs Redis 8.8.0"]
fn expired_keys_and_fields_are_hidden_from_clients_but_not_from_the_source() {
    let (_turn, place) = (alone(), Place::new());
    let (one, three) = (
        place.start("one", &["--workers", "2"]),
        joined(&place, &["--workers", "1", "--shards", "4"]),
    );
    let create = "space create e --prefix e: --consistency eventual --shards 4";
    assert!(run(&three[0], &Vec::from_iter(create.split(' '))).status.success());
    wait_until_healthy(&three[0]);
    for node in [&one, &three[0]] {
        let redis = Redis::start_version(
            "redis-8.8.0",
            &[&FAST[..], &["--enable-debug-command", "yes"]].concat(),
        );
        let (mut source, mut client) = (redis.client(), node.client());
        ok(&mut client, &replicaof(redis.address));
        ok(
            &mut source,
            "DEBUG SET-ACTIVE-EXPIRE 0; SET a 1 PX 1; SET b 1; HSET h old 1 new 2; HPEXPIRE h 1 FIELDS 1 old",
        );
        catch_up(&mut source, &mut client);
        assert_eq!(client.line("DBSIZE").number(), Some(3));
        assert!(client.line("GET a").is_null() && client.line("DUMP a").is_null());
        assert!(
            client.line("HGET h old").is_null() && client.line("MGET a b h").items()[0].is_null()
        );
        assert!(client.line("EVAL_RO return(redis.call('GET','a')) 0").is_null());
        assert_eq!(client.line("EVAL return(redis.call('GET','b')) 0").text(), "1");
        for keys in ["0", "2 a b"] {
            let reply = client
                .line(&format!("EVAL redis.call('GET','a');redis.call('DEL','b') {keys}"))
                .text();
            assert!(reply.starts_with("READONLY"), "{reply}");
        }
        assert_eq!(client.line("KEYS *").items().len(), 2);
        assert_eq!(client.line("HGETALL h").items().len(), 2);
        assert!(client.line("SYNC|DUMP a").is_error());

        // These commands arrive after the time of their keys.
        ok(&mut source, "FLUSHALL; SET e:0 1 PX 1000; SET a 1 PX 1000");
        catch_up(&mut source, &mut client);
        node.signal(rustix::process::Signal::STOP);
        ok(&mut source, "RENAME e:0 e:1; RENAME e:1 e:2; RENAME e:2 e:3; PERSIST e:3; PERSIST a");
        std::thread::sleep(Duration::from_millis(1_100));
        node.signal(rustix::process::Signal::CONT);
        assert_equal(&mut source, &mut client);
    }
}

//! Live migration is complete, or says that it is not: random loads on several versions of Redis and
//! Valkey, replicas and Redis Clusters as sources, and the guards of `REPLICAOF`.

mod contents;
mod cutover;
mod load;
mod restarts;
mod sentinel;

use crate::redis_sync::{catch_up, info};
use crate::support::members::{Place, joined, run, token};
use crate::support::{Client, Node, Redis, alone, eventually, free_address, seed};
use contents::assert_equal;
use quorate_base::Prng;
use quorate_rig::Relay;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

const FAST: [&str; 4] = ["--repl-diskless-sync-delay", "0", "--hz", "100"];

#[test]
#[ignore = "needs Redis 6.2.5"]
fn a_random_load_arrives_from_the_oldest_redis() {
    follow_random_load("redis-6.2.5", &standalone(&Place::new()), 12);
}

#[test]
#[ignore = "needs Redis 8.8.0"]
fn a_random_load_arrives_from_the_newest_redis() {
    follow_random_load("redis-8.8.0", &standalone(&Place::new()), 12);
}

#[test]
#[ignore = "needs Valkey 9.0.3"]
fn a_random_load_arrives_from_the_oldest_valkey() {
    follow_random_load("valkey-9.0.3", &standalone(&Place::new()), 12);
}

#[test]
#[ignore = "needs Valkey 9.1.0"]
fn a_random_load_arrives_from_the_newest_valkey() {
    follow_random_load("valkey-9.1.0", &standalone(&Place::new()), 12);
}

#[test]
#[ignore = "needs Redis 8.8.0"]
fn a_random_load_arrives_in_a_cluster() {
    let (_turn, place) = (alone(), Place::new());
    let nodes = joined(&place, &["--workers", "1"]);
    let create = "space create likes --prefix like: --consistency eventual --shards 2";
    let created = run(&nodes[0], &Vec::from_iter(create.split(' ')));
    assert!(created.status.success(), "{created:?}");
    let mut client = nodes[1].client();
    eventually("the space is settled", || {
        client
            .line("QUORATE SPACE SHOW likes")
            .items()
            .iter()
            .find(|it| it.bytes() == b"settled")
            .map(drop)
    });
    follow_random_load("redis-8.8.0", &nodes[1], 5);
}

/// A follower does not evict, so its caches can be above their limits.
#[test]
#[ignore = "needs Redis"]
fn an_export_has_all_keys_of_a_cache_above_its_limit() {
    let (place, redis) = (Place::new(), Redis::start_args(&FAST));
    let node =
        place.start("a", &["--workers", "1", "--max-size", "1mb", "--eviction", "allkeys-lru"]);
    // Only the backup of a cluster contains size limits.
    token(&node, "");
    let (mut source, mut client) = (redis.client(), node.client());
    (0..600).for_each(|key| ok(&mut source, &format!("SET {key} {}", "x".repeat(10_000))));
    ok(&mut client, &replicaof(redis.address));
    assert_equal(&mut source, &mut client);
    ok(&mut client, "SAVE");
    let exported = Redis::start().restart_with(&place.data("a").join("dump.rdb"));
    assert_eq!(exported.client().line("DBSIZE").number(), Some(600));
}

/// Compares after every round, because later writes and full syncs would hide a difference.
fn follow_random_load(version: &str, node: &Node, rounds: usize) {
    let mut random = Prng::new(seed());
    let redis = Redis::start_version(version, &FAST);
    let (mut source, mut client, proxy) = (
        redis.client(),
        node.client(),
        Relay::start(redis.address, Duration::ZERO).expect("a port is free"),
    );
    load::run(&mut source, &mut random, 300);
    proxy.break_after(random.below(1_000) as usize);
    ok(&mut client, &replicaof(proxy.address));
    assert_equal(&mut source, &mut client);
    for round in 0..rounds {
        proxy.break_after(random.below(5_000) as usize);
        if round == rounds / 2 {
            ok(
                &mut source,
                &format!(
                    "CONFIG SET repl-diskless-sync {}",
                    ["yes", "no"][random.below(2) as usize]
                ),
            );
            overrun_backlog(&mut source, "filler");
        }
        load::run(&mut source, &mut random, 250);
        assert_equal(&mut source, &mut client);
    }
    assert_ne!(info(&mut source, "sync_partial_ok"), "0");
    ok(&mut client, "REPLICAOF NO ONE");
}

#[test]
#[ignore = "needs redis-server"]
fn a_replica_is_followed_in_the_database_of_its_stream() {
    let (primary, replica, place) =
        (Redis::start_args(&FAST), Redis::start_args(&FAST), Place::new());
    let node = standalone(&place);
    let (mut source, mut middle, mut client) = (primary.client(), replica.client(), node.client());
    ok(&mut middle, &replicaof(primary.address));
    catch_up(&mut source, &mut middle);
    ok(&mut source, "SET k zero; SELECT 3; SET k old");
    catch_up(&mut source, &mut middle);
    ok(&mut client, &replicaof(replica.address));
    catch_up(&mut source, &mut client);
    ok(&mut source, "SET k new");
    assert_equal(&mut source, &mut client);
}

#[test]
#[ignore = "needs redis-server"]
fn a_cutover_with_missing_data_must_be_forced_at_any_node() {
    let (redis, place) =
        (Redis::start_args(&[&FAST[..], &["--databases", "32"]].concat()), Place::new());
    let first = place.start("a", &["--workers", "1"]);
    let mut gateway = place.join("b", &token(&first, ""), &["--workers", "1", "--stateless"]);
    let (mut source, mut other, mut client) = (redis.client(), first.client(), gateway.client());
    eventually("the gateway serves", || client.line("DBSIZE").number());
    ok(&mut source, "SELECT 20; SET lost 1; SELECT 0");
    ok(&mut client, &replicaof(redis.address));
    eventually("all nodes know", || (info(&mut other, "role") == "slave").then_some(()));
    for client in [&mut client, &mut other] {
        // Following continues after a refusal.
        ok(&mut source, "INCR n");
        catch_up(&mut source, client);
        assert_incomplete(client, "1 keys or commands were left out");
    }
    gateway.kill();
    eventually("the link is down", || {
        (info(&mut other, "master_link_status") == "down").then_some(())
    });
    assert_incomplete(&mut other, "left out");
    ok(&mut other, "REPLICAOF NO ONE FORCE");
    assert_eq!(other.line("INCR n").number(), Some(3));
}

#[test]
#[ignore = "long"]
fn a_gateway_does_not_delete_other_databases_without_replace() {
    let (place, source) = (Place::new(), TcpListener::bind("127.0.0.1:0").expect("a port is free"));
    let follow = replicaof(source.local_addr().expect("it is bound"));
    let first = place.start("a", &["--workers", "1"]);
    let gateway = place.join("b", &token(&first, ""), &["--workers", "1", "--stateless"]);
    let mut client = gateway.client();
    for lines in [&["SELECT 3", "SET precious 1"][..], &["SWAPDB 3 7"]] {
        for line in lines {
            eventually(line, || (!client.line(line).is_error()).then_some(()));
        }
        let refusal = client.line(&follow).text();
        assert!(refusal.contains("There are 1 keys"), "{refusal}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn all_primaries_of_a_redis_cluster_are_followed_until_slots_move() {
    let servers = redis_cluster();
    let mut sources = servers.each_ref().map(Redis::client);
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    let fill = |sources: &mut [Client], value: &str| {
        for source in sources {
            // Each primary accepts the keys of its slots.
            (0..100).for_each(|n| drop(source.line(&format!("APPEND key:{n} {value}"))));
            source.line("FUNCTION DELETE lib");
            source.call(&["FUNCTION", "LOAD", library]);
            ok(source, "ACL SETUSER sync on >secret +psync +replconf");
        }
    };
    fill(&mut sources, "a");
    let place = Place::new();
    let node = place.start("a", &["--workers", "2"]);
    let gateway = place.join("b", &token(&node, ""), &["--workers", "1", "--stateless"]);
    let (mut client, mut other, follow) =
        (node.client(), gateway.client(), replicaof(servers[1].address));
    eventually("the gateway serves", || other.line("DBSIZE").number());
    ok(&mut client, &format!("CONFIG SET masteruser sync masterauth secret; {follow}"));
    eventually("the log names the permission", || {
        node.stderr().contains("needs CLUSTER NODES").then_some(())
    });
    sources.iter_mut().for_each(|source| ok(source, "ACL SETUSER sync +cluster|nodes"));
    assert_union(&mut sources, &mut client);

    // A flush or a full sync of one primary leaves the keys of the other.
    ok(&mut sources[0], "FLUSHALL");
    assert_union(&mut sources, &mut other);
    fill(&mut sources, "b");
    ok(&mut sources[1], "SET a stale");
    assert_union(&mut sources, &mut client);
    overrun_backlog(&mut sources[1], "a");
    assert_union(&mut sources, &mut client);
    assert_eq!(sources.each_mut().map(|source| info(source, "sync_full")), ["1", "2"]);

    let id = sources[1].line("CLUSTER MYID").text();
    ok(&mut sources[0], &format!("CLUSTER SETSLOT 5 MIGRATING {id}"));
    eventually("it stops", || {
        info(&mut other, "quorate_incomplete").contains("migrating").then_some(())
    });
    assert_eq!(info(&mut other, "master_link_status"), "down");
    ok(&mut sources[0], "CLUSTER SETSLOT 5 STABLE");
    assert_incomplete(&mut other, "migrating slots");
    ok(&mut client, &format!("{follow} REPLACE"));
    assert_union(&mut sources, &mut client);

    // The cutover does not wait for the next poll.
    ok(&mut sources[0], "CLUSTER DELSLOTS 5");
    assert_incomplete(&mut client, "have changed");
    ok(&mut client, "REPLICAOF NO ONE FORCE; SET mine 1");
}

#[test]
#[ignore = "needs redis-server"]
fn a_full_sync_of_one_primary_deletes_only_the_libraries_that_no_primary_has() {
    let (servers, place) = (redis_cluster(), Place::new());
    let mut sources = servers.each_ref().map(Redis::client);
    let load = |source: &mut Client, name: &str| {
        let code = format!("#!lua name={name}\nredis.register_function('{name}', function() end)");
        assert_eq!(source.call(&["FUNCTION", "LOAD", &code]).text(), name);
    };
    let count = |client: &mut Client| client.line("FUNCTION LIST").items().len();
    load(&mut sources[0], "copied");
    load(&mut sources[0], "kept");
    load(&mut sources[0], "elsewhere");
    load(&mut sources[1], "elsewhere");
    let node = place.start("a", &["--workers", "1"]);
    let mut client = node.client();
    ok(&mut client, &format!("REPLICAOF 127.0.0.1 {}", servers[0].address.port()));
    eventually("the snapshots arrive", || (count(&mut client) == 3).then_some(()));
    load(&mut sources[0], "streamed");
    eventually("the stream arrives", || (count(&mut client) == 4).then_some(()));

    let overrun = format!("SET b {};", "x".repeat(20_000)).repeat(10);
    ok(
        &mut sources[0],
        &format!(
            "CONFIG SET repl-backlog-size 16384; MULTI; CLIENT KILL TYPE replica; {overrun} \
             FUNCTION DELETE copied; FUNCTION DELETE streamed; FUNCTION DELETE elsewhere; EXEC"
        ),
    );
    eventually("two are deleted", || (count(&mut client) == 2).then_some(()));
    for name in ["kept", "elsewhere"] {
        assert_eq!(client.line(&format!("FUNCTION LIST LIBRARYNAME {name}")).items().len(), 1);
    }
    assert_eq!(info(&mut sources[0], "sync_full"), "2");

    // The deletion applies globally, although the other primary still has the library.
    load(&mut sources[1], "kept");
    ok(&mut sources[1], "FUNCTION DELETE kept");
    assert_incomplete(&mut client, "library 'kept'");
    // Like all missing data, it is reported to the other nodes and stored.
    eventually("it is reported", || {
        info(&mut client, "quorate_incomplete").contains("library 'kept'").then_some(())
    });
    ok(&mut sources[0], "FUNCTION DELETE kept");
    eventually("it is whole", || {
        (!client.line("INFO replication").text().contains("library")).then_some(())
    });
    ok(&mut client, "REPLICAOF NO ONE");
}

fn redis_cluster() -> [Redis; 2] {
    let buses = [(); 2].map(|()| free_address().port().to_string());
    let servers = buses.each_ref().map(|bus| {
        Redis::start_args(
            &[&FAST[..], &["--cluster-enabled", "yes", "--cluster-port", bus]].concat(),
        )
    });
    let meet = format!("CLUSTER MEET 127.0.0.1 {} {}", servers[0].address.port(), buses[0]);
    // Redis resolves equal epochs in the background, which can undo a takeover.
    ok(&mut servers[0].client(), "CLUSTER SET-CONFIG-EPOCH 1; CLUSTER ADDSLOTSRANGE 0 8191");
    ok(
        &mut servers[1].client(),
        &format!("CLUSTER SET-CONFIG-EPOCH 2; CLUSTER ADDSLOTSRANGE 8192 16383; {meet}"),
    );
    for mut client in servers.iter().map(Redis::client) {
        eventually("the cluster is up", || {
            client.line("CLUSTER INFO").text().contains("cluster_state:ok").then_some(())
        });
    }
    servers
}

/// Waits for the offset of each primary, then compares the strings.
fn assert_union(sources: &mut [Client], client: &mut Client) {
    eventually("all links are up, and the offsets are equal", || {
        let is_level = sources.iter_mut().enumerate().all(|(number, source)| {
            let want = format!("link=up,offset={}", info(source, "master_repl_offset"));
            let line = format!("quorate_primary{number}:");
            let text = client.line("INFO replication").text();
            text.lines().any(|it| it.starts_with(&line) && it.ends_with(&want))
        });
        (is_level && info(client, "master_link_status") == "up").then_some(())
    });
    let mut count = 0;
    for source in sources {
        for key in source.line("KEYS *").items() {
            let get = [b"GET", key.bytes()];
            assert_eq!(client.call(&get), source.call(&get), "{key:?}");
            count += 1;
        }
    }
    assert_eq!(client.line("DBSIZE").number(), Some(count));
    assert_eq!(client.line("FUNCTION LIST").items().len(), 1);
    assert_eq!(info(client, "quorate_left_out"), "0");
}

/// Disconnects the follower so that it needs a full sync, and deletes `key`.
fn overrun_backlog(source: &mut Client, key: &str) {
    let set = format!("SET {key} {};", "x".repeat(20_000)).repeat(10);
    ok(
        source,
        &format!(
            "CONFIG SET repl-backlog-size 16384; MULTI; CLIENT KILL TYPE replica; {set} DEL {key}; EXEC"
        ),
    );
    ok(source, "CONFIG SET repl-backlog-size 1mb");
}

#[track_caller]
fn assert_incomplete(client: &mut Client, why: &str) {
    let refusal = client.line("REPLICAOF NO ONE").text();
    assert!(refusal.contains(why) && refusal.ends_with("NO ONE FORCE"), "{refusal}");
    assert!(client.line("SET mine 1").text().starts_with("READONLY"));
}

/// A node with the eventual space `like:`. It is relaxed, or each cross-shard write would cost a sync.
fn standalone(place: &Place) -> Node {
    let config = place.data("quorate.toml");
    let space = "[[space]]\nname = \"likes\"\nprefix = \"like:\"\nshards = 2\nconsistency = \"eventual\"\n\
        durability = \"relaxed\"\n";
    std::fs::write(&config, space).expect("a directory of ours");
    place.start(
        "a",
        &["--workers", "2", "--durability", "relaxed", "--config", &config.display().to_string()],
    )
}

fn replicaof(source: SocketAddr) -> String {
    format!("REPLICAOF {} {}", source.ip(), source.port())
}

/// Executes commands that are separated by semicolons.
#[track_caller]
fn ok(client: &mut Client, lines: &str) {
    for line in lines.split(';') {
        let reply = client.line(line);
        assert!(!reply.is_error(), "{line:.80}: {reply:?}");
    }
}

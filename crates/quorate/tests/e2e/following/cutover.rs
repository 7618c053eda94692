//! A cutover is checked, whatever has happened to the source or the target.

use super::{FAST, assert_equal, assert_incomplete, assert_union, ok, redis_cluster, replicaof};
use crate::redis_sync::{catch_up, info};
use crate::support::certificates::certificates;
use crate::support::members::{Place, joined, run, wait_until_healthy};
use crate::support::{Redis, alone, eventually, free_address};
use rustix::process::Signal;

const ONE_WORKER: &[&str] = &["--workers", "1"];

#[test]
#[ignore = "needs redis-server"]
fn a_source_that_is_ahead_or_cannot_be_asked_prevents_it() {
    let (redis, place) = (Redis::start_args(&FAST), Place::new());
    let mut node = place.start("a", ONE_WORKER);
    let (mut source, mut client) = (redis.client(), node.client());
    ok(&mut client, &replicaof(redis.address));
    catch_up(&mut source, &mut client);
    ok(&mut source, "ACL SETUSER default -psync; CLIENT KILL TYPE replica; SET late 1");
    assert_incomplete(&mut client, "is at offset");
    node.kill();
    node.start_again();
    assert!(node.client().line("REPLICAOF NO ONE").text().contains("is at offset"));
    ok(&mut source, "ACL SETUSER default -info");
    assert_incomplete(&mut node.client(), "not with its offset");
    drop(redis);
    assert_incomplete(&mut node.client(), "cannot be checked");
    ok(&mut node.client(), "REPLICAOF NO ONE FORCE; SET mine 1");
}

#[test]
#[ignore = "needs redis-server"]
fn an_unfinished_sync_outlasts_a_restart_and_marks_backups() {
    let (redis, place) = (Redis::start_args(&FAST), Place::new());
    let mut node = place.start("a", ONE_WORKER);
    let (mut source, mut client) = (redis.client(), node.client());
    (0..600).for_each(|key| ok(&mut source, &format!("SETRANGE {key} 20000 x")));
    ok(&mut source, "CONFIG SET rdbcompression no rdb-key-save-delay 100000");
    ok(&mut client, &replicaof(redis.address));
    eventually("keys arrive", || client.line("INFO keyspace").text().contains("db0").then_some(()));
    assert!(client.line("GET 1").text().starts_with("LOADING"));
    node.kill();
    drop(redis);
    node.start_again();
    let url = place.data("backup").display().to_string();
    let mut client = node.client();
    let lines = [&["status"][..], &["backup", "create", &url], &["backup", "verify", &url]];
    for line in lines {
        let output = run(&node, line);
        assert!(
            !output.status.success() && format!("{output:?}").contains("full sync"),
            "{output:?}"
        );
    }
    for line in ["SAVE", "REPLICAOF NO ONE", "GET 1", "EVAL_RO return(1) 0"] {
        assert!(client.line(line).text().contains("full sync"), "{line}");
    }
    ok(&mut client, "REPLICAOF NO ONE FORCE; SAVE");
    assert!(lines.iter().all(|line| run(&node, line).status.success()));
}

#[test]
#[ignore = "needs redis-server and openssl"]
fn the_source_may_use_tls() {
    let place = Place::new();
    certificates(&place.data(""), "ca", &["own"]);
    let [ca, cert, key] =
        ["ca.pem", "own.pem", "own.key"].map(|it| place.data(it).display().to_string());
    let address = free_address();
    let tls = format!(
        "--tls-port {} --tls-cert-file {cert} --tls-key-file {key} --tls-ca-cert-file {ca}",
        address.port()
    );
    let redis = Redis::start_args(&Vec::from_iter(tls.split(' ').chain(FAST)));
    let node = place.start("a", ONE_WORKER);
    let (mut source, mut client) = (redis.client(), node.client());
    ok(&mut source, "CONFIG SET rdbcompression no; SETRANGE long 1000000 x");
    ok(&mut client, &format!("CONFIG SET tls-replication yes; {}", replicaof(address)));
    eventually("the CA is unknown", || {
        node.stderr().contains("tls-replication-ca-file").then_some(())
    });
    ok(
        &mut client,
        &format!(
            "CONFIG SET tls-replication-ca-file {ca} tls-client-cert-file {cert} tls-client-key-file {key}"
        ),
    );
    assert_equal(&mut source, &mut client);
    ok(&mut source, "SET last 1");
    ok(&mut client, "REPLICAOF NO ONE");
    assert_eq!(client.line("GET last").text(), "1");
}

#[test]
#[ignore = "needs redis-server"]
fn a_promoted_replica_is_followed_without_a_full_sync() {
    let ([old, new], place) = ([(); 2].map(|()| Redis::start_args(&FAST)), Place::new());
    let node = place.start("a", ONE_WORKER);
    let (mut source, mut promoted, mut client) = (old.client(), new.client(), node.client());
    ok(&mut source, "CONFIG SET repl-ping-replica-period 3600");
    for it in [&mut promoted, &mut client] {
        ok(it, &replicaof(old.address));
        catch_up(&mut source, it);
    }
    ok(&mut source, "SELECT 3; INCR n");
    [&mut promoted, &mut client].into_iter().for_each(|it| catch_up(&mut source, it));
    drop(old);
    ok(&mut promoted, "REPLICAOF NO ONE; SELECT 3; INCR n; SELECT 0");
    ok(&mut client, &replicaof(new.address));
    assert_equal(&mut promoted, &mut client);
    assert_eq!(info(&mut promoted, "sync_full"), "0");

    ok(
        &mut promoted,
        "SADD s a b; MSET wa 1 wb 2; SORT s BY w* ALPHA STORE t; SET wb 1; SORT s BY w* ALPHA STORE t",
    );
    ok(
        &mut promoted,
        "SORT s BY w* ALPHA GET w* STORE t; SADD s c; SORT s BY w* ALPHA LIMIT 0 1 STORE t",
    );
    catch_up(&mut promoted, &mut client);
    assert_incomplete(&mut client, "1 keys or commands");
    ok(&mut promoted, "SORT s BY w* ALPHA DESC LIMIT 0 1 STORE t");
    catch_up(&mut promoted, &mut client);
    assert_incomplete(&mut client, "2 keys or commands");
}

/// Two primaries, and a replica of the second.
fn redis_cluster_with_replica() -> ([Redis; 2], Redis) {
    let (servers, bus) = (redis_cluster(), free_address().port().to_string());
    let replica = Redis::start_args(
        &[&FAST[..], &["--cluster-enabled", "yes", "--cluster-port", &bus]].concat(),
    );
    let (mut sources, mut promoted) = (servers.each_ref().map(Redis::client), replica.client());
    for source in &mut sources {
        ok(
            source,
            &format!(
                "CONFIG SET repl-ping-replica-period 3600; CLUSTER MEET 127.0.0.1 {} {bus}",
                replica.address.port()
            ),
        );
        source.call(&[
            "FUNCTION",
            "LOAD",
            "#!lua name=lib\nredis.register_function('f', function() end)",
        ]);
    }
    eventually("it knows both primaries", || {
        promoted.line("CLUSTER INFO").text().contains("cluster_state:ok").then_some(())
    });
    let id = sources[1].line("CLUSTER MYID").text();
    eventually("it is a replica", || {
        (!promoted.line(&format!("CLUSTER REPLICATE {id}")).is_error()).then_some(())
    });
    catch_up(&mut sources[1], &mut promoted);
    (servers, replica)
}

#[test]
#[ignore = "needs redis-server"]
fn a_failover_in_a_redis_cluster_is_followed() {
    let (servers, replica) = redis_cluster_with_replica();
    let (mut sources, mut promoted) = (servers.each_ref().map(Redis::client), replica.client());
    let place = Place::new();
    let node = place.start("a", ONE_WORKER);
    let mut client = node.client();
    ok(&mut client, &replicaof(servers[1].address));
    ok(&mut sources[1], "INCR a");
    assert_union(&mut sources, &mut client);
    catch_up(&mut sources[1], &mut promoted);
    let [_survivor, failed] = servers;
    drop(failed);
    ok(&mut promoted, "CLUSTER FAILOVER TAKEOVER");
    eventually("it serves", || promoted.line("INCR a").number());
    sources[1] = promoted;
    assert_union(&mut sources, &mut client);
    assert_eq!(info(&mut sources[1], "sync_full"), "0");
    ok(&mut client, "REPLICAOF NO ONE");
}

#[test]
#[ignore = "needs redis-server"]
fn a_promoted_replica_with_writes_prevents_it_at_a_node_without_the_links() {
    let (_turn, (servers, replica), place) = (alone(), redis_cluster_with_replica(), Place::new());
    let (mut sources, mut promoted) = (servers.each_ref().map(Redis::client), replica.client());
    let nodes = joined(&place, ONE_WORKER);
    wait_until_healthy(&nodes[0]);
    let mut client = nodes[0].client();
    ok(&mut nodes[2].client(), &replicaof(servers[0].address));
    assert_union(&mut sources, &mut client);
    nodes[2].signal(Signal::KILL);
    eventually("the others serve", || client.line("DBSIZE").number());
    // The surviving primary then hears of the promotion only by its own next ping.
    ok(&mut promoted, &format!("CLUSTER FORGET {}", sources[0].line("CLUSTER MYID").text()));
    let [_survivor, failed] = servers;
    drop(failed);
    ok(&mut promoted, "CONFIG SET cluster-require-full-coverage no; CLUSTER FAILOVER TAKEOVER");
    eventually("it serves", || promoted.line("INCR a").number());
    assert_incomplete(&mut client, &format!("{} is at offset", replica.address));
}

#[test]
#[ignore = "needs redis-server"]
fn a_job_queue_arrives_in_a_cluster_and_any_node_waits_for_its_end() {
    let (_turn, redis, place) = (alone(), Redis::start_args(&FAST), Place::new());
    let nodes = joined(&place, &["--workers", "1", "--shards", "8"]);
    wait_until_healthy(&nodes[0]);
    let (mut source, mut other) = (redis.client(), nodes[2].client());
    ok(&mut nodes[1].client(), &replicaof(redis.address));
    catch_up(&mut source, &mut other);
    for job in 0..1_000 {
        ok(
            &mut source,
            &format!(
                "HSET job:{job} n 1; LPUSH waiting {job}; RPOPLPUSH waiting active; RPOPLPUSH active done"
            ),
        );
    }
    eventually("the cutover", || (!other.line("REPLICAOF NO ONE").is_error()).then_some(()));
    for line in ["LRANGE done 0 -1", "DBSIZE"] {
        assert_eq!(other.line(line), source.line(line));
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_primary_of_a_redis_cluster_is_followed_to_a_new_address() {
    let ((servers, _replica), place) = (redis_cluster_with_replica(), Place::new());
    let mut sources = servers.each_ref().map(Redis::client);
    let node = place.start("a", ONE_WORKER);
    let mut client = node.client();
    ok(&mut client, &replicaof(servers[0].address));
    assert_union(&mut sources, &mut client);
    let port = free_address().port();
    ok(&mut sources[1], &format!("CONFIG SET port {port}; CLIENT KILL TYPE replica; INCR a"));
    assert_union(&mut sources, &mut client);
    ok(&mut client, "REPLICAOF NO ONE");
}

#[test]
#[ignore = "needs redis-server"]
fn the_primary_at_the_top_of_a_chain_is_asked_whatever_its_history() {
    let (chain, place) = ([(); 3].map(|()| Redis::start_args(&FAST)), Place::new());
    let node = place.start("a", ONE_WORKER);
    let ([mut primary, mut middle, mut last], mut client) =
        (chain.each_ref().map(Redis::client), node.client());
    for (replica, of) in [&mut middle, &mut last, &mut client].into_iter().zip(&chain) {
        ok(replica, &replicaof(of.address));
        catch_up(&mut primary, replica);
    }
    ok(&mut middle, "CONFIG SET masterauth wrong; CLIENT KILL TYPE master");
    ok(&mut primary, "SET only 1");
    assert_incomplete(&mut client, "is at offset");
    // Redis takes a new replication id when it frees its backlog.
    ok(&mut primary, "CONFIG SET repl-backlog-ttl 1");
    eventually("it is freed", || (info(&mut primary, "repl_backlog_active") == "0").then_some(()));
    assert_incomplete(&mut client, "which has another replication history");
}

#[test]
#[ignore = "needs redis-server"]
fn right_after_replicaof_another_node_checks_the_new_source() {
    let (_turn, redis, place) = (alone(), Redis::start(), Place::new());
    let nodes = joined(&place, ONE_WORKER);
    wait_until_healthy(&nodes[0]);
    ok(&mut redis.client(), "CONFIG SET repl-diskless-sync-delay 3600; SET only 1");
    let mut other = nodes[0].client();
    ok(&mut nodes[2].client(), &replicaof(redis.address));
    assert_incomplete(&mut other, "full sync");
}

#[test]
#[ignore = "needs redis-server"]
fn a_node_that_was_away_checks_the_last_replicaof() {
    let (_turn, [old, new], place) =
        (alone(), [(); 2].map(|()| Redis::start_args(&FAST)), Place::new());
    let nodes = joined(&place, ONE_WORKER);
    wait_until_healthy(&nodes[0]);
    ok(&mut new.client(), "CONFIG SET repl-diskless-sync-delay 3600; SET only 1");
    let (mut away, mut other) = (nodes[2].client(), nodes[1].client());
    for has_followed in [false, true] {
        if has_followed {
            ok(&mut away, &format!("{} REPLACE", replicaof(old.address)));
            catch_up(&mut old.client(), &mut away);
        }
        nodes[2].signal(Signal::STOP);
        let follow = format!("{} REPLACE", replicaof(new.address));
        eventually("another node follows", || (!other.line(&follow).is_error()).then_some(()));
        eventually("it has connected", || {
            (!info(&mut other, "quorate_incomplete").is_empty()).then_some(())
        });
        away.queue(&["REPLICAOF", "NO", "ONE"]);
        away.flush().unwrap();
        nodes[2].signal(Signal::CONT);
        let reply = away.read().unwrap();
        assert!(reply.is_error(), "{reply:?}");
        eventually("it has returned", || away.line("DBSIZE").number());
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_holder_that_has_missed_it_does_not_claim_to_be_connected() {
    let (_turn, source, place) = (alone(), Redis::start_args(&FAST), Place::new());
    let nodes = joined(&place, ONE_WORKER);
    wait_until_healthy(&nodes[0]);
    let (mut holder, mut other) = (nodes[2].client(), nodes[1].client());
    ok(&mut holder, &replicaof(source.address));
    catch_up(&mut source.client(), &mut holder);
    assert!(holder.line(&replicaof(source.address)).text().contains("Already connected"));
    nodes[2].signal(Signal::STOP);
    for line in ["REPLICAOF NO ONE FORCE", "SET mine 1"] {
        eventually(line, || (!other.line(line).is_error()).then_some(()));
    }
    holder.queue(&["REPLICAOF", "127.0.0.1", &source.address.port().to_string()]);
    holder.flush().unwrap();
    nodes[2].signal(Signal::CONT);
    let reply = holder.read().unwrap();
    assert!(reply.is_error(), "{reply:?}");
}

#[test]
#[ignore = "needs redis-server"]
fn one_that_a_new_replicaof_overtakes_does_not_end_that() {
    let (_turn, [old, new], place) =
        (alone(), [(); 2].map(|()| Redis::start_args(&FAST)), Place::new());
    let nodes = joined(&place, ONE_WORKER);
    wait_until_healthy(&nodes[0]);
    ok(&mut new.client(), "CONFIG SET repl-diskless-sync-delay 3600");
    let (mut holder, mut other) = (nodes[2].client(), nodes[1].client());
    ok(&mut holder, &replicaof(old.address));
    catch_up(&mut old.client(), &mut holder);
    // The check waits for this source until it times out.
    ok(&mut old.client(), "CLIENT PAUSE 60000");
    holder.queue(&["REPLICAOF", "NO", "ONE"]);
    holder.flush().unwrap();
    ok(&mut other, &format!("{} REPLACE", replicaof(new.address)));
    holder.read().unwrap();
    assert!(other.line("SET mine 1").text().starts_with("READONLY"));
}

#[test]
#[ignore = "needs redis-server"]
fn a_replica_that_lags_does_not_pass_for_its_primary() {
    let ([primary, replica], place) = ([(); 2].map(|()| Redis::start_args(&FAST)), Place::new());
    let nodes = ["a", "b"].map(|name| place.start(name, ONE_WORKER));
    let (mut source, mut middle, [mut direct, mut chained]) =
        (primary.client(), replica.client(), nodes.each_ref().map(crate::support::Node::client));
    for (client, of) in [(&mut middle, &primary), (&mut direct, &primary), (&mut chained, &replica)]
    {
        ok(client, &replicaof(of.address));
        catch_up(&mut source, client);
    }
    ok(&mut middle, "CONFIG SET masterauth wrong; CLIENT KILL TYPE master");
    ok(&mut source, "SET only 1");
    catch_up(&mut source, &mut direct);
    assert_incomplete(&mut chained, "is at offset");
    ok(&mut source, "ACL SETUSER default -info");
    assert_incomplete(&mut chained, "has no link to its primary");
    ok(&mut middle, "REPLICAOF NO ONE");
    assert!(direct.line(&replicaof(replica.address)).text().contains("To delete them"));
}

#[test]
#[ignore = "needs redis-server"]
fn one_that_finds_no_majority_can_be_repeated() {
    let (redis, place) = (Redis::start_args(&FAST), Place::new());
    let nodes = joined(&place, ONE_WORKER);
    let (mut source, mut client) = (redis.client(), nodes[0].client());
    ok(&mut client, &replicaof(redis.address));
    catch_up(&mut source, &mut client);
    nodes[1..].iter().for_each(|node| node.signal(Signal::STOP));
    // The node disconnects a client that it has not served for five seconds.
    let ask = |line| nodes[0].client().line(line);
    eventually("the majority is gone", || ask("GET k").is_error().then_some(()));
    assert!(ask("REPLICAOF NO ONE").text().contains("NOQUORUM"));
    let refusal = ask("REPLICAOF NO ONE FORCE");
    nodes[1..].iter().for_each(|node| node.signal(Signal::CONT));
    let mut client = nodes[0].client();
    assert!(refusal.is_error(), "{refusal:?}");

    eventually("it succeeds", || (!client.line("REPLICAOF NO ONE").is_error()).then_some(()));
    eventually("writes work", || (!client.line("SET mine 1").is_error()).then_some(()));
}

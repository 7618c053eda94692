//! A transaction over several shards executes at one time.

use crate::testing::cluster::Cluster;
use crate::tests::coordinators::{call, cluster, far_cluster, keys_led_by, send};
use quorate_base::Millis;

fn spread_keys(cluster: &Cluster) -> [String; 3] {
    [0, 1, 2].map(|at| keys_led_by::<1>(cluster, at)[0].clone())
}

fn exec(lines: impl IntoIterator<Item = String>) -> String {
    format!("MULTI; {}; EXEC", Vec::from_iter(lines).join("; "))
}

fn wall(cluster: &Cluster) -> Millis {
    cluster.nodes[0].now.wall
}

#[test]
#[ignore = "long"]
fn keys_with_one_expiry_are_all_live_in_a_transaction_or_none() {
    let mut cluster = far_cluster();
    let keys = spread_keys(&cluster);
    let script = "EVAL \"local n = 0 for _, key in ipairs(KEYS) do n = n + redis.call('PERSIST', key) end return n\"";
    for line in [
        exec(keys.iter().map(|key| format!("PERSIST {key}"))),
        format!("{script} 3 {}", keys.join(" ")),
    ] {
        let mut counts = std::collections::BTreeSet::new();
        for lead in (0..300).step_by(20) {
            let at = wall(&cluster) + 1_000;
            call(&mut cluster, 0, &exec(keys.iter().map(|key| format!("SET {key} 1 PXAT {at}"))));
            cluster.advance(at - lead - wall(&cluster));
            call(&mut cluster, 0, &line);
            cluster.advance(300);
            counts.insert(call(&mut cluster, 0, &format!("EXISTS {}", keys.join(" "))));
        }
        assert_eq!(Vec::from_iter(counts), [":0|", ":3|"], "{line}");
    }
}

#[test]
fn a_transaction_gives_equal_ttls_one_expiry() {
    let mut cluster = far_cluster();
    let keys = spread_keys(&cluster);
    let lines =
        keys.iter().map(|key| format!("SET {key} 1 PX 5; APPEND {key} 2; PEXPIRE {key} 9000"));
    assert!(call(&mut cluster, 0, &exec(lines)).ends_with(&"+OK|:2|:1|".repeat(3)));
    let times = keys.map(|key| call(&mut cluster, 0, &format!("PEXPIRETIME {key}")));
    assert!(times.iter().all(|time| *time == times[0] && time.len() > 10), "{times:?}");
}

#[test]
fn commands_finish_while_their_keys_keep_expiring() {
    let keys = Vec::from_iter((0..200).map(|n| format!("s{n}"))).join(" ");
    let renew = "for _, key in ipairs(redis.call('KEYS', 's*')) do \
        redis.call('HSET', key, 'b', 2) n = n + redis.call('PERSIST', key) end";
    for line in [
        format!("EVAL \"local n = 0 {renew} return n\" 0"),
        format!("EXISTS {keys}"),
        exec((0..200).map(|n| format!("PERSIST s{n}"))),
    ] {
        let mut cluster = far_cluster();
        let first = wall(&cluster) + 2_000;
        let fill = (0..200).map(|n| format!("HSET s{n} a 1; PEXPIREAT s{n} {}", first + 30 * n));
        call(&mut cluster, 0, &exec(fill));
        cluster.advance(first - wall(&cluster));
        let reply = call(&mut cluster, 0, &line);
        assert!(!reply.contains('-') && wall(&cluster) < first + 3_000, "{line}: {reply}");
        if line.starts_with("EVAL") {
            cluster.advance(7_000);
            assert_eq!(call(&mut cluster, 1, "DBSIZE"), reply);
            assert_eq!(call(&mut cluster, 1, "HLEN s199"), ":2|");
        }
    }
}

#[test]
fn a_script_does_not_bring_back_a_key_that_was_seen_to_expire() {
    let mut cluster = cluster(1);
    let [own, lock, far] = spread_keys(&cluster);
    call(&mut cluster, 0, &format!("SET {lock} 1 PX 100"));
    cluster.delay(2, 0, 200);
    let script = format!("EVAL \"return redis.call('PERSIST', KEYS[2])\" 3 {own} {lock} {far}");
    let client = send(&mut cluster, 0, &script);
    cluster.advance(150);
    assert_eq!(call(&mut cluster, 1, &format!("GET {lock}")), "$-1|");
    cluster.advance(2_000);
    assert_eq!(cluster.nodes[0].text(client), ":0|");
}

#[test]
fn a_script_sees_no_write_from_after_its_time() {
    let mut cluster = cluster(1);
    let [own, stamp, _] = spread_keys(&cluster);
    let micros = "local t = redis.call('TIME') t = t[1] * 1e6 + t[2]";
    cluster.delay(0, 1, 100);
    let line = format!(
        "EVAL \"{micros} redis.call('INCR', KEYS[1]) return t >= tonumber(redis.call('GET', '{stamp}') or 1e18)\" 1 {own}"
    );
    let client = send(&mut cluster, 0, &line);
    cluster.advance(50);
    let write =
        format!("EVAL \"{micros} redis.call('SET', KEYS[1], string.format('%.0f', t))\" 1 {stamp}");
    assert_eq!(call(&mut cluster, 1, &write), "$-1|");
    cluster.advance(2_000);
    assert_eq!(cluster.nodes[0].text(client), ":1|");
}

#[test]
fn a_transaction_does_not_count_the_expired_keys_that_it_replaces() {
    let mut cluster = cluster(1);
    let set = |options| Vec::from_iter((0..10).map(move |n| format!("SET k{n} 1{options}")));
    for (writes, count) in [(set(""), ":10|"), (vec!["FLUSHDB".into()], ":0|")] {
        call(&mut cluster, 0, &format!("FLUSHALL; {}", set(" PX 5000").join("; ")));
        // The keys expire without a tick, which would remove them.
        cluster.nodes.iter_mut().for_each(|node| node.now.wall += 5_000);
        assert_eq!(call(&mut cluster, 0, "DBSIZE"), ":10|");
        let reply = call(&mut cluster, 0, &exec(writes.into_iter().chain(["DBSIZE".into()])));
        assert!(reply.ends_with(count), "{reply}");
    }
}

#[test]
fn a_transaction_counts_the_keys_that_it_rewrites_while_they_expire() {
    let mut cluster = far_cluster();
    let at = wall(&cluster) + 2_000;
    call(&mut cluster, 0, &exec((0..20).map(|n| format!("SET k{n} 1 PXAT {}", at + 40 * n))));
    cluster.advance(at - wall(&cluster));
    let reply = call(
        &mut cluster,
        0,
        &exec((0..20).map(|n| format!("SET k{n} 2")).chain(["DBSIZE".into()])),
    );
    assert!(reply.ends_with(":20|"), "{reply}");
}

#[test]
fn a_script_may_name_keys_by_its_time() {
    let mut cluster = far_cluster();
    let script = "local t = redis.call('TIME') for n = 1, 9 do redis.call('SET', n .. ':' .. t[1] .. t[2], 1) end";
    assert_eq!(call(&mut cluster, 0, &format!("EVAL \"{script}\" 0; DBSIZE")), "$-1|:9|");
}

#[test]
fn a_slow_clock_at_the_coordinator_shortens_no_ttl() {
    let mut cluster = cluster(1);
    let [own, other, _] = spread_keys(&cluster);
    [1, 2].into_iter().for_each(|at| super::clock_steps::step_clock(&mut cluster.nodes[at], 2_000));
    cluster.advance(1_000);
    call(&mut cluster, 0, &format!("MULTI; SET {own} 1 PX 1500; SET {other} 1 PX 1500; EXEC"));
    assert_eq!(call(&mut cluster, 0, &format!("EXISTS {own} {other}")), ":2|");
}

#[test]
fn a_script_does_not_bring_back_a_field_that_was_seen_to_expire() {
    let mut cluster = cluster(1);
    let [own, hash, far] = spread_keys(&cluster);
    call(&mut cluster, 0, &format!("HSET {hash} a 1 b 2; HPEXPIRE {hash} 100 FIELDS 1 a"));
    let script = format!(
        "redis.call('GET', '{far}') return redis.call('HPERSIST', KEYS[2], 'FIELDS', 1, 'a')"
    );
    cluster.delay(0, 2, 200);
    let client = send(&mut cluster, 0, &format!("EVAL \"{script}\" 2 {own} {hash}"));
    cluster.advance(150);
    assert_eq!(call(&mut cluster, 1, &format!("HGET {hash} a")), "$-1|");
    cluster.advance(3_000);
    assert_eq!(cluster.nodes[0].text(client), "*1|:-2|");
}

#[test]
#[ignore = "long"]
fn fields_with_one_expiry_are_all_live_in_a_read_or_none() {
    let mut cluster = far_cluster();
    let keys = spread_keys(&cluster);
    for lead in (0..200).step_by(10) {
        let at = wall(&cluster) + 1_000;
        let write = |key: &String| format!("HSET {key} a 1 b 2; HPEXPIREAT {key} {at} FIELDS 1 a");
        call(&mut cluster, 0, &exec(keys.iter().map(write)));
        cluster.advance(at - lead - wall(&cluster));
        let reply = call(&mut cluster, 0, &exec(keys.iter().map(|key| format!("HEXISTS {key} a"))));
        assert!(reply.ends_with(":0|:0|:0|") || reply.ends_with(":1|:1|:1|"), "{lead}: {reply}");
    }
}

#[test]
fn commands_finish_while_the_fields_of_a_large_hash_keep_expiring() {
    let mut cluster = far_cluster();
    let [own, hash, _] = spread_keys(&cluster);
    let first = wall(&cluster) + 1_000;
    let fill =
        (0..400).map(|n| format!("HSETEX {hash} PXAT {} FIELDS 1 f{n} 1234567890", first + 30 * n));
    call(&mut cluster, 1, &exec(fill));
    cluster.advance(1_000);
    assert_eq!(call(&mut cluster, 0, &format!("EXISTS {own} {hash}")), ":1|");
}

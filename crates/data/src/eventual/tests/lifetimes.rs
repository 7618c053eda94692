//! TTLs under concurrent writes.

use super::members::{catch_up, write};
use super::replicas::Replica;
use super::{concurrently, exchange};

#[test]
fn what_survives_a_concurrent_removal_keeps_its_ttl() {
    for (before, removal, change) in [
        ("INCR k", "DEL k", "INCR k"),
        ("INCR k", "FLUSHALL", "APPEND k 1"),
        ("HSET k a 1", "DEL k", "HSET k b 2"),
        ("SADD k a", "SREM k a", "SADD k b"),
        ("RPUSH k a", "RENAME k l", "RPUSH k b"),
        ("PFADD k a", "DEL k", "PFADD k b"),
    ] {
        for mut replica in concurrently(&format!("{before};EXPIRE k 60"), [removal, change]) {
            assert_eq!(replica.harness.run("TTL k"), ":60|", "{removal}, {change}");
        }
    }
}

#[test]
fn a_concurrent_write_does_not_undo_a_change_of_the_ttl() {
    for (change, ttl) in [("EXPIRE k 5", ":5|"), ("EXPIRE k 99", ":99|"), ("PERSIST k", ":-1|")] {
        for mut replica in concurrently("SET k 1 EX 60", [change, "INCR k"]) {
            replica.harness.check("TTL k", ttl);
        }
    }
}

#[test]
fn the_ttl_of_a_losing_set_does_not_return_after_an_expire() {
    let mut replicas = [0, 1].map(|me| Replica::new(me, 2));
    let [a, b] = &mut replicas;
    let batches = [a.execute(&["SET k a"], false), b.execute(&["SET k b", "EXPIRE k 5"], false)];
    exchange(&mut replicas, batches);
    replicas.iter_mut().for_each(|replica| replica.harness.check("TTL k", ":5|"));
}

#[test]
fn a_command_that_changes_nothing_leaves_an_expired_key_alone() {
    for (before, idle) in [
        ("HSET k f 1", "HDEL k none"),
        ("SADD k 1", "SREM k none"),
        ("ZADD k 1 1", "ZREM k none"),
        ("ZADD k 1 1", "ZADD k XX 1 none"),
        ("ZADD k 1 1", "ZREMRANGEBYSCORE k 5 6"),
        ("RPUSH k 1", "RPUSHX k 2"),
        ("SET k 1", "HDEL k none"),
        ("SET k 1", "SETRANGE k 0 "),
    ] {
        let [mut a, mut b] = [0, 1].map(|me| Replica::new(me, 2));
        a.execute(&[before, "PEXPIRE k 10"], false);
        catch_up(&mut a, &mut b);
        b.harness.now += 20;
        assert_eq!(b.execute(&[idle], false), None, "{idle}");
        assert!(b.receive(&write(&mut a, "EXPIRE k 60")));
        b.harness.check("EXISTS k", ":1|");
    }
}

#[test]
fn a_ttl_is_not_compacted_while_a_replica_may_inherit_another() {
    let [mut a, mut b, mut c] = [0, 1, 2].map(|me| Replica::new(me, 3));
    let (early, late) = (write(&mut a, "SET k 1 EX 10"), write(&mut b, "SET k 2 EX 99"));
    write(&mut b, "DEL k");
    assert!(b.receive(&early) && c.receive(&early) && c.receive(&late));
    b.acknowledge();
    catch_up(&mut b, &mut a);
    assert!(a.receive(&c.acknowledge()));
    (0..3).for_each(|_| assert!(!a.keyspace().compact_stable(100)));
    assert!(a.receive(&write(&mut c, "INCR k")));
    catch_up(&mut a, &mut c);
    assert_eq!(a.views(), c.views());
    a.harness.check("TTL k", ":10|");
}

#[test]
fn stored_batches_of_format_2_merge_by_their_own_rules() {
    let [mut a, mut b, mut reader] = [0, 1, 2].map(|me| Replica::new(me, 3));
    let first = write(&mut a, "SET n 1 EX 60");
    assert!(b.receive(&first));
    b.harness.now += 5;
    let ours = a.execute(&["DEL n", "SET k a EX 600"], false).unwrap();
    let theirs = b.execute(&["INCR n", "SET k b EX 5"], false).unwrap();
    for mut batch in [first, ours, theirs] {
        batch[0] = 2;
        assert!(reader.receive(&batch));
    }
    assert_eq!(["TTL n", "TTL k"].map(|line| reader.harness.run(line)), [":-1|", ":600|"]);
}

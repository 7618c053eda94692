//! Partitions and membership changes: backlog, adoption and conflicts.

use super::super::{Comparison, Dot, Unshared, VersionVector};
use super::replicas::Replica;
use super::{concurrently, exchange};
use quorate_base::Index;

pub(super) fn write(replica: &mut Replica, line: &str) -> Vec<u8> {
    replica.execute(&[line], false).expect("something changed")
}

fn follow(replica: &mut Replica, epoch: u64, replicas: &[u16]) -> Vec<u8> {
    replica.harness.change(0, |keyspace| keyspace.follow_roster(epoch, replicas, &[]));
    replica.take_batch().expect("that is a batch of its own")
}

/// Delivers the backlog of `from` to `to`.
pub(super) fn catch_up(from: &mut Replica, to: &mut Replica) {
    let seen = to.eventual().seen().clone();
    let lacks = |dot, _| !seen.has(dot);
    let all = from.keyspace().backlog_between((0, Index::MAX), usize::MAX, lacks).unwrap();
    all.batches.iter().for_each(|batch| assert!(to.receive(batch)));
}

/// Key, field and value of each conflict, the newest first.
pub(super) fn conflicts(replica: &mut Replica) -> Vec<String> {
    let text = |it: &super::super::Conflict| [&it.key[..], &it.field, &it.value].join(&b' ');
    replica.eventual().conflicts().last().map(|it| String::from_utf8(text(it)).unwrap()).collect()
}

#[test]
fn the_backlog_survives_flushes_crashes_and_flushall() {
    let [mut a, mut b] = [0, 1].map(|me| Replica::new(me, 2));
    write(&mut b, "SET stays 1");
    for line in ["INCR n", "FLUSHALL", "SET k v", "DEL k", "INCRBY n 5"] {
        write(&mut a, line);
        a.flush();
        a.crash();
    }
    assert_eq!(a.eventual().backlog().lack(&VersionVector::default()).changes, 5);
    catch_up(&mut a, &mut b);
    catch_up(&mut b, &mut a);
    assert_eq!(a.views(), b.views());
    a.harness.check("MGET n stays k", "*3|$1|5|$1|1|$-1|");
    assert!(a.receive(&b.acknowledge()) && b.receive(&a.acknowledge()));
    assert!(!a.keyspace().compact_stable(100));
    a.flush();
    a.crash();
    assert_eq!((a.eventual().backlog().changes(), a.eventual().uncompacted_keys()), (0, 0));
}

#[test]
fn compaction_waits_for_batches_of_a_former_replica() {
    let [mut a, mut b, mut gone] = [0, 1, 2].map(|me| Replica::new(me, 3));
    let added = write(&mut a, "SADD k x");
    assert!(b.receive(&added) && a.receive(&b.acknowledge()));
    // This replica has not seen x, and only b receives its writes before it is retired.
    write(&mut gone, "SADD k y");
    write(&mut gone, "DEL k");
    catch_up(&mut gone, &mut b);
    follow(&mut a, 2, &[0, 1]);
    a.keyspace().compact_stable(100);
    assert!(a.eventual().uncompacted_keys() == 1 && !a.keyspace().is_primary());
    catch_up(&mut a, &mut b);
    b.acknowledge();
    catch_up(&mut b, &mut a);
    a.harness.check("SMEMBERS k", "*1|$1|x|");
    assert!(a.keyspace().is_primary() && !b.keyspace().is_primary());
}

#[test]
fn writes_of_a_former_replica_are_adopted_once() {
    [2, 3].into_iter().for_each(check_adoption_without_timestamps);
}

fn check_adoption_without_timestamps(format: u8) {
    let [mut a, mut b, mut gone] = [0, 1, 2].map(|me| Replica::new(me, 3));
    let lines = ["INCRBY n 2", "SET k old", "FLUSHALL", "SADD s x", "PFADD h x"];
    let late = lines.map(|line| [&[format], &write(&mut gone, line)[1..]].concat());
    follow(&mut a, 2, &[0, 1]);
    a.execute(&["INCRBY n 5", "SET k new", "SADD s y", "PFADD h y"], false);
    catch_up(&mut a, &mut b);
    let own: Vec<Vec<u8>> = late.iter().filter_map(|batch| a.adopt(batch)).collect();
    assert!(own.len() == late.len() && late.iter().all(|batch| a.adopt(batch).is_none()));
    // The primary is retired before sending its adoptions. The next one gets both versions.
    follow(&mut b, 3, &[1]);
    late[..2].iter().chain(&own).chain(&late).for_each(|batch| drop(b.adopt(batch)));
    for replica in [&mut a, &mut b] {
        replica.harness.check("MGET n k", "*2|$1|7|$3|old|");
        replica.harness.check("SCARD s", ":2|");
        replica.harness.check("PFCOUNT h", ":2|");
    }
    assert_eq!(conflicts(&mut a), ["  FLUSHDB", "k  new"]);
    assert_eq!(conflicts(&mut b), ["  FLUSHDB", "k  new"]);
}

#[test]
fn both_replicas_record_a_conflict() {
    for (lines, lost) in [
        (["SET k a", "SET k b"], &["k  a"][..]),
        (["HSET k f a g c", "HSET k f b g c"], &["k f a"]),
        (["ZADD k 1.5 m", "ZADD k 2 m"], &["k m 1.5"]),
        (["SET k a", "SADD k x"], &["k  a"]),
        (["SET k a", "SET k a"], &[]),
        (["INCR k", "INCR k"], &[]),
        (["SADD k x", "SADD k x"], &[]),
    ] {
        for mut replica in concurrently("DEL k", lines) {
            assert_eq!(conflicts(&mut replica), lost, "{lines:?}");
            replica.flush();
            replica.crash();
            assert_eq!(conflicts(&mut replica), lost, "{lines:?}");
            let replicas = replica
                .eventual()
                .conflicts()
                .last()
                .map(|it| (it.loser.replica, it.winner.replica));
            assert!({ replicas }.all(|replicas| replicas == (0, 1)));
        }
    }
}

#[test]
fn a_key_that_is_written_again_and_again_takes_one_place_among_the_conflicts() {
    let [mut a, mut b] = [0, 1].map(|me| Replica::new(me, 2));
    b.harness.now += 5;
    write(&mut b, "SET k wins");
    (0..100).for_each(|count| drop(write(&mut a, &format!("SET k {count}"))));
    catch_up(&mut a, &mut b);
    assert_eq!(conflicts(&mut b), ["k  99"]);
}

#[test]
fn a_clock_far_ahead_is_not_followed() {
    let [mut a, mut b] = [0, 1].map(|me| Replica::new(me, 2));
    b.harness.now += 3_600_000;
    assert!(a.receive(&write(&mut b, "SET k ahead")));
    assert!(b.receive(&write(&mut a, "SET k later")));
    b.harness.check("GET k", "$5|later|");
    assert_eq!(Dot { time: a.eventual().seen().time_of(0), replica: 0 }.ms(), a.harness.now);
}

#[test]
fn a_comparison_finds_what_differs_and_passes_over_what_was_written_since() {
    let compare = |a: &mut Replica, b: &mut Replica, round| {
        let digests = a.keyspace().digests(round, 0, 100).unwrap();
        b.keyspace().compare(&digests).unwrap()
    };
    let mut replicas = [0, 1].map(|me| Replica::new(me, 2));
    let members: Vec<String> = (1_000..2_000).map(|member| member.to_string()).collect();
    let batch = replicas[0].execute(&["SET k v", &format!("SADD s {}", members.join(" "))], false);
    let [a, b] = &mut replicas;
    assert_eq!(compare(a, b, 0), Comparison::Later);
    exchange(&mut replicas, [batch, None]);
    let [a, b] = &mut replicas;
    write(b, "SET k other");
    assert_eq!(compare(a, b, 0), Comparison::Same);
    // A change that no batch explains.
    catch_up(b, a);
    b.execute(&["SREM s 1999", "SADD s 1998x"], false);
    b.eventual().backlog = Default::default();
    assert_eq!(compare(a, b, 0), Comparison::Same, "this round has the first members");
    assert_eq!(compare(a, b, 1), Comparison::Different);
}

#[test]
fn a_restore_merges_batches_that_only_other_replicas_had() {
    let [mut a, mut b, mut retired] = [0, 1, 2].map(|me| Replica::new(me, 3));
    let shared = write(&mut b, "INCR n");
    assert!(a.receive(&shared));
    write(&mut a, "INCRBY n 10");
    follow(&mut a, 2, &[0, 1]);
    let (of_b, of_retired) = (write(&mut b, "INCRBY n 100"), write(&mut retired, "INCRBY n 1000"));
    b.harness.now = 2_001;
    let too_late = write(&mut b, "FLUSHALL");

    let mut unshared = Unshared::default();
    unshared.add(2, vec![of_retired.clone(), of_retired]);
    unshared.add(1, vec![shared, of_b.clone(), of_b, too_late]);
    let mut index = a.harness.index;
    while unshared.merge_next(a.keyspace(), index, 2_000).unwrap() {
        index += 1;
    }
    (a.harness.index, a.harness.now) = (index, 2_000);
    a.harness.check("GET n", "$4|1111|");
}

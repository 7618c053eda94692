//! Replicas whose data keeps leaving memory must act like resident ones, and read only what they use.

use super::commands::{Mix, random};
use super::replicas::Replica;
use crate::commands::all;
use crate::commands::demand::{self, Execution};
use crate::keyspace::fetching::Wait;
use crate::testing::{Harness, fetch};
use quorate_base::Prng;

/// `#` is a number. With these, collections grow big enough for summaries.
const COMMANDS: &str = "HSET h0 f# # f# # f# #; HDEL h0 f# f#; HINCRBY h0 f# 1; HLEN h0; HGET h0 f#; \
    SADD m0 # # x#; SREM m0 # #; SCARD m0; SMOVE m0 m1 #; RPUSH l0 # # # #; LPUSH l0 # # #; LPOP l0 2; \
    RPOP l0; LLEN l0; LINDEX l0 -2; LSET l0 1 #; LTRIM l0 1 -2; LMOVE l0 l1 LEFT RIGHT; \
    ZADD z0 # # # # # #; ZINCRBY z0 -# #; ZREM z0 #; ZPOPMIN z0; ZPOPMAX z0; ZRANGE z0 0 1; ZCARD z0; \
    SETRANGE s0 200 #; STRLEN s0; SETNX s0 #; PEXPIRE s0 #; PEXPIRE h0 1#; PERSIST h0; PEXPIRE l1 #; \
    PEXPIRE m1 #; COPY z0 z1; SUNIONSTORE m1 m0; SORT l0 ALPHA STORE l1";

/// Runs `act` once `request` lacks nothing, and asserts that it does not read the table.
fn prefetched<T>(
    replica: &mut Replica,
    request: impl Fn(&mut Harness) -> Wait,
    act: impl FnOnce(&mut Replica) -> T,
) -> T {
    while request(&mut replica.harness) != Wait::No {
        fetch(replica.keyspace(), 5);
    }
    let (reads, result) = (replica.harness.tables[0].reads(), act(replica));
    assert_eq!(replica.harness.tables[0].reads(), reads, "the worker read the table");
    while replica.keyspace().age_pins() {
        fetch(replica.keyspace(), 5);
    }
    result
}

fn run(replica: &mut Replica, line: &str) -> (String, Option<Vec<u8>>) {
    let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
    let spec = all().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(args[0])).unwrap();
    let request = |it: &mut Harness| {
        demand::request(&mut it.db, spec, &args, &it.settings, Execution::Final).0
    };
    prefetched(replica, request, |it| (it.harness.run(line), it.take_batch()))
}

fn receive(replica: &mut Replica, batch: &[u8]) -> bool {
    prefetched(replica, |it| it.db.shard(0).request_for_replay(batch), |it| it.receive(batch))
}

fn compact(replica: &mut Replica) {
    while replica.keyspace().compact_stable(usize::MAX) | replica.keyspace().has_wanted() {
        fetch(replica.keyspace(), 5);
    }
}

fn draw(prng: &mut Prng, mix: Mix, next: &mut usize) -> String {
    if prng.below(4) == 0 {
        return random(prng, mix, next);
    }
    let all = Vec::from_iter(COMMANDS.split("; "));
    let mut line = all[prng.below(all.len() as u64) as usize].to_owned();
    if mix == Mix::SharedKeys {
        line =
            [" h0", " m0", " l0", " z0", " s0"].iter().fold(line, |it, key| it.replace(key, " k0"));
    }
    line.chars().map(|c| if c == '#' { prng.below(12).to_string() } else { c.into() }).collect()
}

/// Each of three replicas has a resident twin that takes the same steps.
fn compare(seed: u64) {
    let (prng, mut next) = (&mut Prng::new(seed), 0);
    let mix = [Mix::SeparateKeys, Mix::SharedKeys, Mix::Every][seed as usize % 3];

    let mut twins = [0, 1, 2].map(|me| [(); 2].map(|()| Replica::new(me, 3)));
    let mut sent = Vec::new();
    for step in 0..600 {
        let [cold, warm] = &mut twins[prng.below(3) as usize];
        let lines = [(); 3].map(|()| draw(prng, mix, &mut next));
        let context = format!("seed {seed}, step {step}: {lines:?}");
        (cold.harness.now, warm.harness.now) = (1_000 + step / 8, 1_000 + step / 8);
        match prng.below(30) {
            0..8 => drop(cold.flush()),
            8..16 => cold.keyspace().unload(),
            16 => {
                cold.crash();
                // Stored increments are in order of arrival until compaction sorts them.
                compact(cold);
                compact(warm);
            }
            _ => {}
        }
        match prng.below(10) {
            0..5 => {
                let (reply, batch) = run(warm, &lines[0]);
                assert_eq!(run(cold, &lines[0]).0, reply, "{context}");
                sent.extend(batch);
            }
            5 => {
                let is_undone = prng.below(2) == 0;
                let lines = lines.each_ref().map(String::as_str);
                cold.execute(&lines, is_undone);
                sent.extend(warm.execute(&lines, is_undone));
            }
            6 => [cold, warm].into_iter().for_each(compact),
            _ => {
                for batch in sent.iter().filter(|it| warm.receive(it)).take(prng.below(12) as usize)
                {
                    assert!(receive(cold, batch), "{context}");
                }
            }
        }
        for [cold, warm] in twins.iter_mut().filter(|_| step % 50 == 49) {
            assert_eq!(cold.views(), warm.views(), "{context}");
            assert_eq!(cold.keyspace().take_damage(), None, "{context}");
        }
    }
}

#[test]
#[ignore = "long"]
fn unloaded_replicas_answer_and_merge_like_resident_ones() {
    (0..14).chain([97]).for_each(compare);
}

#[test]
#[ignore = "long"]
fn unloaded_replicas_do_so_for_many_seeds() {
    (14..500).chain([2481]).for_each(compare);
}

/// Two replicas whose tables have collections of 1,000 elements.
fn stored() -> [Replica; 2] {
    let [mut a, mut b] = [0, 1].map(|me| Replica::new(me, 2));
    for (start, each) in
        [("HSET h", " f# 1"), ("SADD s", " m#"), ("RPUSH l", " #"), ("ZADD z", " # m#")]
    {
        let rest = String::from_iter((0..1_000).map(|n| each.replace('#', &n.to_string())));
        assert!(b.receive(&a.execute(&[&format!("{start}{rest}")], false).unwrap()));
    }
    [&mut a, &mut b].into_iter().for_each(|it| drop(it.flush()));
    [a, b]
}

#[test]
fn commands_and_their_merges_load_only_what_they_touch() {
    let [mut a, mut b] = stored();
    let lines = "HLEN h; HGET h f7; HINCRBY h f8 1; HDEL h f9; SADD s m1 new; LPOP l; RPUSH l x; \
        ZINCRBY z 5 m9; ZPOPMIN z; EXPIRE z 100; SET s 1; DEL l";
    for line in lines.split("; ") {
        assert!(run(&mut a, line).1.is_none_or(|batch| receive(&mut b, &batch)));
        assert!(a.keyspace().held_bytes().max(b.keyspace().held_bytes()) < 5_000, "{line}");
    }
    assert_eq!(a.views(), b.views());
}

#[test]
fn a_deletion_loads_only_the_concurrent_writes_that_survive_it() {
    for line in ["DEL h", "FLUSHALL"] {
        let [mut a, mut b] = stored();
        run(&mut b, "HSET h f5 new");
        b.flush();
        let batch = run(&mut a, line).1.unwrap();
        assert!(
            prefetched(
                &mut b,
                |it| it.db.shard(0).request_for_replay(&batch),
                |it| it.keyspace().held_bytes()
            ) < 1_000
        );
        assert!(receive(&mut b, &batch));
        b.harness.check("HGETALL h", "*2|$2|f5|$3|new|");
    }
}

#[test]
fn a_rollback_restores_an_expired_collection_that_another_replica_keeps() {
    for line in
        ["HSET h f 1", "SADD s m", "RPUSH l x", "ZADD z 1 m", "SADD h m", "SETNX l 1", "DEL z"]
    {
        let ([mut a, mut b], key) = (stored(), line.split(' ').nth(1).unwrap());
        assert!(receive(&mut b, &run(&mut a, &format!("PEXPIRE {key} 5")).1.unwrap()));
        let prolonged = run(&mut b, &format!("PERSIST {key}")).1.unwrap();
        a.flush();
        a.harness.now += 9;
        assert_eq!(a.execute(&[line], true), None);
        assert!(receive(&mut a, &prolonged) && a.views() == b.views(), "{line}");
    }
}

#[test]
fn the_elements_of_several_batches_take_one_read() {
    let [mut a, mut b] = stored();
    let batches = Vec::from_iter((0..50).map(|n| run(&mut a, &format!("HDEL h f{n}")).1.unwrap()));
    // The first read is of the record.
    for wait in [Wait::Brief, Wait::Brief, Wait::No] {
        assert!(batches.iter().all(|it| b.keyspace().request_for_replay(it) == wait));
        fetch(b.keyspace(), 5);
    }
}

#[test]
fn a_collection_that_cannot_fit_is_refused_and_stays_usable() {
    let [mut a, _] = stored();
    a.harness.settings.load_bytes_max = 10_000;
    for line in ["HGETALL h", "ZRANGE z 0 -1", "LRANGE l 0 -1", "RENAME s t"] {
        assert!(run(&mut a, line).0.contains("OOM this command needs more"), "{line}");
    }
    assert_eq!(run(&mut a, "RPUSH l x").0, ":1001|");
}

#[test]
fn sums_of_unloaded_members_are_corrected_after_a_read() {
    let [mut a, mut b] = stored();
    let [ours, theirs] = [(&mut a, "-0.1"), (&mut b, "-1e-7")].map(|(it, by)| {
        Vec::from_iter((0..50).map(|_| run(it, &format!("ZINCRBY z {by} m1")).1.unwrap()))
    });
    assert!(
        theirs.iter().all(|it| receive(&mut a, it)) && ours.iter().all(|it| receive(&mut b, it))
    );
    let first = |it: &mut Replica| run(it, "ZRANGE z 0 0 WITHSCORES").0;
    assert_ne!(first(&mut a), first(&mut b));
    for replica in [&mut a, &mut b] {
        replica.flush();
        let reads = replica.harness.tables[0].reads();
        for _ in 0..3 {
            replica.keyspace().compact_stable(usize::MAX);
            fetch(replica.keyspace(), 5);
        }
        assert!(
            replica.harness.tables[0].reads() == reads && replica.keyspace().held_bytes() < 2_000
        );
        replica.flush();
        replica.crash();
    }
    assert_eq!(first(&mut a), first(&mut b));
}

#[test]
fn a_merge_gets_its_read_although_clients_always_ask_first() {
    let [mut a, mut b] = stored();
    let batch = run(&mut a, "HDEL h f9").1.unwrap();
    let waits = ["f1", "f2", "f3", "f4"].map(|field| {
        let (it, hget) = (&mut b.harness, all().find(|spec| spec.name == "hget").unwrap());
        demand::request(
            &mut it.db,
            hget,
            &[b"hget", b"h", field.as_bytes()],
            &it.settings,
            Execution::Final,
        );
        let fetched = b.keyspace().take_fetch(1, 9, 9).read();
        let wait = b.keyspace().request_for_replay(&batch);
        b.keyspace().apply_fetched(fetched);
        wait
    });
    assert_eq!(waits, [Wait::Brief, Wait::Brief, Wait::Brief, Wait::No]);
}

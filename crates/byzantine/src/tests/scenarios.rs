use super::world::{EPOCH, World};
use super::{APPENDER, BUG, WRITER, charter, command, key_of, replica};
use crate::bug::Bug;
use crate::request::Request;
use crate::wire::{Batch, Message, NIL, Phase, Round, VoteData};
use crate::{Charter, MemberId, Notice, receipt};
use crate::{Lie, Profile, ReplicaState};
use quorate_resp::Proto;
use std::panic::catch_unwind;
use std::sync::Arc;

/// A replica loses power after each of its first frames, keeping each prefix of the unsynced ones,
/// alone and together with all others. Another replica equivocates. Half of the runs lose messages,
/// so that restarts also happen in later rounds and under older locks.
#[test]
#[ignore = "long"]
fn a_restart_from_every_prefix_of_the_journal() {
    let (mut runs, mut locked) = (0, 0);
    let cases = [(0, false), (1, false), (0, true), (1, true)];
    for ((victim, with_all), loss) in cases.into_iter().flat_map(|it| [(it, 0), (it, 30)]) {
        let has_old_lock = |world: &World| {
            let node = &world.nodes[victim];
            let last = node.sent.last_key_value().map(|(place, _)| *place);
            node.lock
                .zip(last)
                .is_some_and(|(lock, last)| lock.index == last.0 && lock.round < last.1)
        };
        // Such a lock is rare, so the last runs with loss wait for one.
        for frames in 1..=if loss == 0 { 75 } else { 78 } {
            for kept in 0.. {
                let mut world = World::new(frames, &charter(4, 2));
                world.lie(3, &[Lie::Equivocate, Lie::VoteForAll]);
                world.loss = loss;
                assert!(world.run_until(3_000_000, |world| match frames {
                    ..=75 => world.nodes[victim].disk.frames >= frames,
                    _ => has_old_lock(world),
                }));
                if kept > world.nodes[victim].disk.unsynced.len() {
                    break;
                }
                locked += usize::from(has_old_lock(&world));
                world.loss = 0;
                for at in (0..4).filter(|at| with_all || *at == victim) {
                    world.crash(at, if at == victim { kept } else { 0 });
                    world.start(at);
                }
                world.expect_progress(20, 30_000);
                world.expect_agreement();
                runs += 1;
            }
        }
    }
    println!("{runs} restarts, {locked} of them under the lock of an earlier round");
    assert!(locked > 0);
}

#[test]
#[ignore = "long"]
fn a_replica_catches_up_by_blocks_or_by_the_table_beside_a_liar() {
    let run = |seed, missed, transfers| {
        let mut world = World::new(seed, &charter(4, 2));
        world.lie(3, &[Lie::WrongPieces, Lie::ForgeCertificates]);
        world.run(500);
        world.crash(2, 0);
        let until = world.executed(0) + missed;
        assert!(world.run_until(60_000, |world| world.executed(0) >= until));
        world.start(2);
        assert!(
            world.run_until(5_000, |world| world.executed(2) >= world.executed(0)),
            "under load"
        );
        assert_eq!(world.count(2, |it| matches!(it, Notice::Transferred(_))), transfers);
        // Every quorum now needs the replica.
        world.crash(3, 0);
        world.expect_progress(50, 5_000);
        world.expect_agreement();
    };
    run(2, 10, 0);
    (0..8).for_each(|seed| run(seed, 300, 1));
    BUG.set(Some(Bug::OnePieceSuffices));
    assert!((0..8).any(|seed| catch_unwind(|| run(seed, 300, 1)).is_err()));
}

#[test]
fn a_replica_with_bad_memory_is_outvoted_notices_it_and_is_repaired() {
    for bug in [None, Some(Bug::StateHashUnchecked)] {
        BUG.set(bug);
        let mut world = World::quiet();
        assert_eq!(world.call(WRITER, command("SET l:k right"), false), "+OK|");
        world.run(50);
        world.nodes[0].is_corrupt = true;
        world.process(0).corrupt(b"l:k", b"wrong");
        for _ in 0..3 {
            assert_eq!(world.call(WRITER, command("GET l:k"), false), "$5|right|");
        }
        world.run(2_000);
        let is_repaired = world.count(0, |it| matches!(it, Notice::Transferred(_))) == 1;
        assert_eq!(is_repaired, bug.is_none());
        if is_repaired {
            world.crash(1, 0);
            world.nodes[0].is_corrupt = false;
            assert_eq!(world.call(WRITER, command("GET l:k"), false), "$5|right|");
        }
    }
}

#[test]
fn a_replica_that_goes_back_to_a_checkpoint_does_not_vote_again() {
    let run = || {
        let mut world = World::quiet();
        (0..20).for_each(|_| drop(world.call(WRITER, command("SET l:k right"), false)));
        world.run(50);
        world.nodes[1].is_corrupt = true;
        world.process(1).corrupt(b"l:k", b"wrong");
        (0..2).for_each(|_| drop(world.call(WRITER, command("GET l:k"), false)));
        let is_back =
            |world: &World| world.count(1, |it| matches!(it, Notice::Transferred(_))) == 1;
        assert!(world.run_until(2_000, is_back));
        // It gets no blocks, and a batch that is due at its old index.
        world.cut.extend([(0, 1), (2, 1), (3, 1)]);
        assert_eq!(world.call(WRITER + 1, command("INCR l:n"), false), ":1|");
        world.run(2_000);
        world.cut.clear();
        world.expect_agreement();
    };
    run();
    BUG.set(Some(Bug::VoteTwice));
    assert_eq!(
        catch_unwind(run).unwrap_err().downcast_ref(),
        Some(&"an honest replica contradicts itself")
    );
}

#[test]
#[ignore = "long"]
fn a_leader_that_leaves_out_a_gateway_is_replaced_before_its_term_ends() {
    for bug in [None, Some(Bug::NeverStarved)] {
        BUG.set(bug);
        let mut world = World::new(5, &charter(4, 2));
        world.lie(0, &[Lie::Censor]);
        world.run(2_000);
        assert_eq!(world.nodes[world.at(WRITER)].acknowledged > 0, bug.is_none());
    }
}

#[test]
#[ignore = "long"]
fn a_quorum_of_operators_replaces_every_replica_in_turn() {
    let mut current = charter(4, 2);
    let mut world = World::new(3, &current);
    for (old, new) in [(0, 10), (1, 11), (2, 12), (3, 13)] {
        world.expect_progress(100, 10_000);
        world.crash(world.at(old), 0);
        let mut next = Charter { version: current.version + 1, ..current.clone() };
        next.members.remove(&old);
        next.members.insert(new, replica(new));
        let newcomer = world.add(new, &next);
        let version =
            |world: &World, at: usize| world.nodes[at].process.as_ref().unwrap().charter().version;
        let staying: Vec<_> =
            current.replicas().filter(|id| *id != old).map(|id| world.at(id)).collect();
        for at in &staying {
            world.run(1_500);
            assert_eq!(version(&world, staying[0]), current.version, "too few have approved");
            world.accept(*at, &next);
        }
        assert!(world.run_until(10_000, |world| version(world, staying[0]) == next.version));
        // Gateways go on with the old charter as long as f+1 of its replicas stay.
        world.expect_progress(20, 10_000);
        (WRITER..WRITER + 2).for_each(|id| world.accept(world.at(id), &next));
        world.expect_agreement();
        assert!(world.executed(newcomer) > 0);
        current = next;
    }
}

#[test]
fn a_gateway_does_only_what_the_charter_says() {
    let mut world = World::quiet();
    let mut call = |id, line: &str| world.call(id, command(line), false);
    assert_eq!(call(APPENDER, "SET l:k 1 NX"), "+OK|");
    assert_eq!(call(APPENDER, "RPUSH l:list a"), ":1|");
    assert!(call(APPENDER, "XADD l:log * a b").starts_with('$'));
    for line in ["SET l:k 2", "DEL l:k", "EXPIRE l:k 1", "XADD l:log MAXLEN 0 * a b", "LPOP l:list"]
    {
        assert!(call(APPENDER, line).starts_with("-NOPERM"), "{line}");
    }
    assert!(call(0, "GET l:k").starts_with("-NOPERM"), "a replica has no rights by itself");
    assert!(call(WRITER, "RENAME l:k other").starts_with("-NOPERM"));
    for line in [
        "FLUSHALL",
        "RANDOMKEY",
        "EVAL x 0",
        "COPY l:k l:j DB 3",
        "BLPOP l:none 1",
        "SORT l:list BY *",
    ] {
        assert!(call(WRITER, line).starts_with("-BYZANTINE"), "{line}");
    }
    assert_eq!(call(APPENDER, "GET l:k"), "$1|1|");
}

#[test]
fn a_lying_gateway_cannot_have_an_honest_leader_replaced() {
    let mut world = World::quiet();
    world.run(100);
    let (charter, key, at) = (charter(4, 2), key_of(APPENDER), world.at(APPENDER));
    // The leader gets a batch that is not due yet, and only the others the one that is.
    for (to, number) in [(0, 3), (0, 7), (1, 2), (2, 2), (3, 2)] {
        let batch = Batch::sign((&charter, &key), (APPENDER, number, 0), false, [].into_iter());
        world.transmit(at, to, &Arc::new(Message::Batch(Arc::new(batch)).encode()));
    }
    let before = world.executed(0);
    world.run(3_000);
    assert_eq!(world.executed(0), before + 2);
    assert_eq!(world.rounds(), 0);
}

/// Sends a vote of replica 3: for the block that replica 2 has prevoted, or nil.
fn send_vote(world: &mut World, to: &[MemberId], (round, phase): (Round, Phase), is_nil: bool) {
    let (&(index, ..), _) = world.nodes[2].sent.last_key_value().unwrap();
    let block =
        if is_nil { NIL } else { world.nodes[2].sent[&(index, round, Some(Phase::Prevote))] };
    let data = VoteData { index, round, phase, block };
    let vote = Message::Vote(data, charter(4, 2).sign(&key_of(3), &data.digest(&charter(4, 2))));
    to.iter().for_each(|to| world.transmit(3, *to, &Arc::new(vote.encode())));
}

/// Replica 1 misses the proposal, and the liar's prevote makes only replica 2 lock it.
fn with_a_hidden_lock() -> (World, u64) {
    let mut world = World::quiet();
    world.run(200);
    world.crash(3, 0);
    world.cut.insert((0, 1));
    let ticket = world.submit(world.at(WRITER), command("INCR l:n"), false);
    world.run(30);
    send_vote(&mut world, &[2], (0, Phase::Prevote), false);
    world.run(30);
    world.cut.clear();
    assert!(world.nodes[2].lock.unwrap().index > world.executed(2));
    (world, ticket)
}

/// If the lock stayed hidden, the liar could do the same in every round.
#[test]
fn a_hidden_lock_does_not_cost_the_next_round() {
    for (bug, rounds) in [(None, 1), (Some(Bug::HideLock), 2)] {
        BUG.set(bug);
        let (mut world, ticket) = with_a_hidden_lock();
        assert!(world.run_until(5_000, |world| world.replies.contains_key(&ticket)));
        assert_eq!(world.rounds(), rounds, "{bug:?}");
    }
}

#[test]
fn an_idle_space_writes_nothing_even_without_its_leader() {
    let mut world = World::quiet();
    world.run(500);
    world.crash(0, 0);
    world.break_links(0);
    let frames = |world: &World| world.nodes.iter().map(|node| node.disk.frames).sum::<u64>();
    let before = frames(&world);
    world.run(60_000);
    assert_eq!((frames(&world), world.rounds()), (before, 0));
    assert_eq!(world.call(WRITER, command("INCR l:n"), false), ":1|");
    assert!(world.now < 60_600);
}

#[test]
fn long_replies_take_several_batches() {
    let mut world = World::quiet();
    assert_eq!(world.call(WRITER, command("SETRANGE l:big 999999 x"), false), ":1000000|");
    let at = world.at(WRITER);
    let tickets: Vec<_> = (0..6).map(|_| world.submit(at, command("GET l:big"), false)).collect();
    assert_eq!(world.call(WRITER, command("DEL l:none"), false), ":0|");
    assert!(tickets.iter().all(|ticket| world.replies[ticket].len() > 1_000_000));
}

#[test]
fn exec_fails_if_a_watched_key_has_changed() {
    let mut world = World::quiet();
    for (between, reply) in [(&["GET l:k"][..], "*1|:1|"), (&["SET l:k 1", "DEL l:k"], "*-1|")] {
        let tokens = world.call(WRITER, Request::Watch(vec![b"l:k"]).encode(Proto::Resp2), false);
        between.iter().for_each(|line| drop(world.call(WRITER + 1, command(line), false)));
        let watched = vec![&b"l:k"[..], tokens.split('|').nth(2).unwrap().as_bytes()];
        let exec = Request::Exec { watched, commands: vec![vec![b"INCR", b"l:n"]] };
        assert_eq!(world.call(WRITER, exec.encode(Proto::Resp2), false), reply);
    }
}

#[test]
fn a_receipt_needs_only_the_charter_and_no_byte_of_it_can_change() {
    let charter = Charter { profile: Profile::Production, ..charter(4, 0) };
    let mut world = World::new(1, &charter);
    world.lie(0, &[Lie::WrongAnswers]);
    let reply = world.call(APPENDER, command("RPUSH l:paid 100"), true);
    let text = reply.strip_prefix("*2|:1|$").unwrap().split('|').nth(1).unwrap();
    let verified = receipt::verify(&charter, text).unwrap();
    assert_eq!((verified.gateway, &verified.reply[..]), (APPENDER, &b":1\r\n"[..]));
    assert_eq!(verified.request, command("RPUSH l:paid 100"));
    assert!((EPOCH..=EPOCH + world.now).contains(&verified.time));
    assert!(receipt::verify(&Charter { space: [8; 32], ..charter.clone() }, text).is_err());
    for at in (0..text.len()).step_by(2) {
        let other = if &text[at..=at] == "0" { "1" } else { "0" };
        assert!(
            receipt::verify(&charter, &[&text[..at], other, &text[at + 1..]].concat()).is_err()
        );
        assert!(receipt::verify(&charter, &text[..at]).is_err());
    }
}

#[test]
fn a_charter_that_would_strand_the_space_is_refused() {
    let mut world = World::quiet();
    world.run(300);
    type Edit = fn(&mut Charter);
    let cases: [(Edit, &str); 5] = [
        (|it| it.version = 3, "must have version = 2"),
        (|it| (it.version, it.timeout_ms) = (1, 900), "must have version = 2"),
        (|it| it.prefix = b"l".into(), "cannot change"),
        (|it| it.members.extend((4..6).map(|id| (id, replica(id)))), "one at a time"),
        (|it| drop(it.members.insert(WRITER, replica(WRITER))), "needs a new key"),
    ];
    for (edit, expected) in cases {
        let mut next = Charter { version: 2, ..charter(4, 2) };
        edit(&mut next);
        assert!(
            world.process(0).check_charter(&next).unwrap_err().contains(expected),
            "{expected}"
        );
    }
}

#[test]
fn a_larger_charter_waits_until_its_approvers_are_its_quorum() {
    let (mut world, next) = (World::quiet(), Charter { version: 2, ..charter(5, 2) });
    world.run(300);
    for (at, version) in [1, 1, 1, 2].into_iter().enumerate() {
        world.accept(at, &next);
        world.run(3_000);
        assert_eq!(world.process(0).charter().version, version);
    }
    // The new replica has never started.
    assert_eq!(world.call(WRITER, command("SET l:k v"), false), "+OK|");
}

#[test]
fn a_gateway_names_replicas_that_are_down_or_answer_wrongly_even_late() {
    let mut world = World::quiet();
    world.call(WRITER, command("SET l:k right"), false);
    world.run(50);
    world.nodes[3].is_corrupt = true;
    world.process(3).corrupt(b"l:k", b"wrong");
    let at = world.at(WRITER);
    world.arrivals.insert((3, at), world.now + 100);
    assert_eq!(world.call(WRITER, command("GET l:k"), false), "$5|right|");
    world.run(200);
    world.crash(1, 0);
    world.run(3_000);
    let now = world.time(at);
    let states = Vec::from_iter(world.process(at).report(now).replicas.iter().map(|it| it.state));
    assert_eq!(
        states,
        [ReplicaState::Ok, ReplicaState::Down, ReplicaState::Ok, ReplicaState::Wrong]
    );
}

/// In simulated time: 1 ms per message, 2 ms per sync, and a timeout of 500 ms.
#[test]
#[ignore = "long"]
fn a_faulty_leader_pauses_the_space_for_at_most_a_round() {
    type Fault = fn(&mut World);
    let faults: [(&str, Fault, u64); 8] = [
        ("none", |_| {}, 20),
        (
            "killed",
            |world| {
                world.crash(0, 0);
                world.break_links(0);
            },
            40,
        ),
        (
            "killed when one replica has its proposal",
            |world| {
                world.cut.extend([(0, 2), (0, 3)]);
                world.run(20);
                world.crash(0, 0);
                world.break_links(0);
            },
            300,
        ),
        ("frozen", |world| world.crash(0, 0), 700),
        ("mute", |world| world.lie(0, &[Lie::Mute]), 800),
        ("censors", |world| world.lie(0, &[Lie::Censor]), 800),
        ("equivocates", |world| world.lie(0, &[Lie::Equivocate]), 800),
        ("delays", |world| world.lie(0, &[Lie::Delay]), 800),
    ];
    for (name, fault, longest_max) in faults {
        let pause = |at| {
            let mut world = World::new(4, &charter(4, 2));
            (world.hop, world.sync, world.clients) = ((1, 1), (2, 2), 1);
            world.run(at);
            fault(&mut world);
            world.latencies.clear();
            world.run(2_000);
            world.latencies.into_iter().max().unwrap()
        };
        let longest = (300..400).step_by(5).map(pause).max().unwrap();
        println!("{name}: the longest request takes {longest} ms");
        assert!(longest <= longest_max, "{name}");
    }
}

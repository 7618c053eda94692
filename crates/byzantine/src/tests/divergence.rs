use super::world::World;
use super::{WRITER, command, repeated, words};
use crate::{ExportError, ExportedState, Notice, ReplicaState, Request};
use quorate_base::Index;
use quorate_data::table::Table as _;
use quorate_resp::Proto;
use std::ops::Range;
use std::panic::catch_unwind;

fn call(world: &mut World, line: &str) -> String {
    world.call(WRITER, command(line), false)
}

/// Executes a transaction of commands that semicolons separate.
fn exec(world: &mut World, lines: &str) -> String {
    let commands = lines.split(';').map(words).collect();
    world.call(WRITER, Request::Exec { watched: Vec::new(), commands }.encode(Proto::Resp2), false)
}

fn checkpoint_of(world: &World, at: usize) -> Index {
    world.nodes[at].disk.table.mark().applied
}

/// Executes blocks until replica 1 has taken a checkpoint.
fn checkpoint(world: &mut World) {
    let before = checkpoint_of(world, 1);
    while checkpoint_of(world, 1) == before {
        call(world, "GET l:none");
    }
}

/// Starts replicas with this release, from all that they have written.
fn restart(world: &mut World, replicas: Range<usize>) {
    world.run(50);
    for at in replicas {
        world.crash(at, usize::MAX);
        world.nodes[at].is_released = false;
        world.start(at);
    }
}

/// Returns a space whose last checkpoint has deleted more keys than c345f54 drops tombstones.
fn after_mass_deletion(is_released: bool) -> World {
    let mut world = World::quiet();
    world.has_legacy_scans = is_released;
    world.nodes.iter_mut().for_each(|node| node.is_released = is_released);
    for line in [repeated("MSET", "l:# v", 0..800), repeated("DEL", "l:#", 0..700)] {
        call(&mut world, &line);
        checkpoint(&mut world);
    }
    world
}

fn adoptions(world: &World, at: usize) -> usize {
    world.count(at, |it| matches!(it, Notice::Adopted(_)))
}

fn audits(world: &World, at: usize) -> usize {
    world.count(at, |it| matches!(it, Notice::Audited(_)))
}

fn divergences(world: &World, at: usize) -> usize {
    world.count(at, |it| matches!(it, Notice::Diverged(_)))
}

fn transfers(world: &World, at: usize) -> usize {
    world.count(at, |it| matches!(it, Notice::Transferred(_)))
}

fn export(world: &World, at: usize, until: Option<Index>) -> Result<ExportedState, ExportError> {
    ExportedState::recover(&world.nodes[at].disk.restored(), until)
}

fn value_in<'a>(state: &'a ExportedState, key: &str) -> Option<&'a [u8]> {
    state.entries(0).into_iter().find(|entry| entry.key() == key.as_bytes())?.value()
}

#[test]
fn a_scan_after_many_deletions_replays_exactly() {
    let run = |is_released| {
        let mut world = after_mass_deletion(is_released);
        call(&mut world, "SCAN 0");
        call(&mut world, "SET l:balance 100");
        for at in 0..4 {
            world.crash(at, usize::MAX);
            world.start(at);
            assert_eq!(call(&mut world, "GET l:balance"), "$3|100|");
        }
    };
    run(false);
    let panic = catch_unwind(|| run(true)).unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"an honest replica diverged"));
}

#[test]
fn a_journal_with_a_legacy_scan_opens_whole_and_is_audited() {
    let mut world = after_mass_deletion(true);
    exec(&mut world, "INCR l:n;SCAN 0;INCR l:n");
    call(&mut world, "INCR l:n");
    restart(&mut world, 0..4);
    assert_eq!(value_in(&export(&world, 0, None).unwrap(), "l:n"), Some(&b"3"[..]));
    assert_eq!(call(&mut world, "INCR l:n"), ":4|");
    checkpoint(&mut world);
    assert!(world.run_until(5_000, |world| (0..4).all(|at| audits(world, at) == 1)));
    assert_eq!(call(&mut world, "INCR l:n"), ":5|");
    restart(&mut world, 0..4);
    checkpoint(&mut world);
    world.expect_agreement();
    world.run(2_000);
    for at in 0..4 {
        assert_eq!([adoptions(&world, at), audits(&world, at), transfers(&world, at)], [1, 1, 0]);
    }
}

#[test]
#[ignore = "long"]
fn a_scan_does_not_stop_any_mix_of_releases() {
    for upgraded in [0..1, 0..2, 2..4, 1..4] {
        let mut world = after_mass_deletion(true);
        restart(&mut world, upgraded.clone());
        // A single replica of the old release is outvoted, and repairs itself.
        world.nodes[0].is_corrupt = upgraded.len() == 3;
        for n in 1..=3 {
            call(&mut world, "SCAN 0");
            assert_eq!(call(&mut world, "INCR l:n"), format!(":{n}|"), "{upgraded:?}");
        }
        world.run(2_000);
        world.nodes[0].is_corrupt = false;
        (0..2).for_each(|_| checkpoint(&mut world));
        world.run(3_000);
        world.expect_agreement();
        for at in upgraded.clone() {
            assert_eq!(audits(&world, at) > 0, upgraded.len() < 3, "{upgraded:?}");
        }
    }
}

#[test]
fn an_adopted_hash_does_not_hide_wrong_data_even_across_a_restart() {
    let mut world = World::quiet();
    call(&mut world, "SET l:k right");
    world.run(50);
    world.nodes[0].is_corrupt = true;
    world.process(0).corrupt(b"l:k", b"wrong");
    exec(&mut world, "COPY l:k l:copy;SET l:k right;SCAN 0");
    while checkpoint_of(&world, 0) == 0 {
        world.submit(world.at(WRITER), command("GET l:none"), false);
        world.run_until(100, |world| checkpoint_of(world, 0) > 0);
    }
    // The journal must remember the audit once the block has left it.
    world.crash(0, 0);
    world.start(0);
    assert_eq!((adoptions(&world, 0), divergences(&world, 0)), (1, 0));
    assert!(world.run_until(5_000, |world| transfers(world, 0) == 1));
    assert_eq!((divergences(&world, 0), audits(&world, 0)), (1, 0));
    world.expect_agreement();
}

#[test]
fn an_audit_replaces_memory_that_the_table_does_not_show() {
    let mut world = after_mass_deletion(true);
    restart(&mut world, 0..1);
    call(&mut world, "SCAN 0");
    checkpoint(&mut world);
    assert!(world.run_until(100, |world| checkpoint_of(world, 0) == checkpoint_of(world, 1)));
    assert_eq!((adoptions(&world, 0), audits(&world, 0)), (1, 0));
    world.process(0).corrupt(b"l:799", b"wrong");
    assert!(world.run_until(5_000, |world| audits(world, 0) == 1));
    world.crash(3, 0);
    (0..2).for_each(|_| assert_eq!(call(&mut world, "GET l:799"), "$1|v|"));
}

/// The released replicas have a short page and execute the `INCR` in the same block. A replay has a
/// long page, which ends the batch before it.
#[test]
fn no_hash_is_adopted_if_the_length_of_a_page_decides_what_executes() {
    let mut world = after_mass_deletion(true);
    call(&mut world, &format!("SETRANGE l:long {} x", (1 << 20) - 1_000));
    let lines = ["GET l:none", "GET l:long", "SCAN 0 COUNT 100", "INCR l:n"];
    let tickets = lines.map(|line| world.submit(world.at(WRITER), command(line), false));
    assert!(world.run_until(1_000, |world| world.replies.contains_key(&tickets[3])));
    assert_eq!(call(&mut world, "GET l:n"), "$1|1|");
    world.run(50);
    let last = world.executed(0);
    world.nodes.iter_mut().for_each(|node| node.is_corrupt = true);
    restart(&mut world, 0..4);
    let files =
        |world: &World| (world.nodes[0].disk.table.pairs(), world.nodes[0].disk.restored().entries);
    let before = files(&world);
    world.run(3_000);
    assert_eq!((adoptions(&world, 0), divergences(&world, 0)), (0, 1));
    assert!(files(&world) == before);

    let index = last - 1;
    assert_eq!(export(&world, 0, None).err(), Some(ExportError::Diverged { index, last }));
    assert_eq!(export(&world, 0, Some(index - 1)).unwrap().diverged(), None);
    assert_eq!(export(&world, 0, Some(last)).unwrap().diverged(), Some(index));
}

#[test]
fn a_replica_keeps_its_files_wherever_a_transfer_is_interrupted() {
    for ms in (0..).step_by(25) {
        let mut world = World::quiet();
        call(&mut world, &repeated("MSET l:k right", "l:# v", 0..100));
        checkpoint(&mut world);
        (0..3).for_each(|_| drop(call(&mut world, "INCR l:n")));
        world.run(50);
        world.nodes[0].is_corrupt = true;
        world.process(0).corrupt(b"l:k", b"wrong");
        (0..2).for_each(|_| drop(call(&mut world, "GET l:k")));
        assert!(world.run_until(1_000, |world| divergences(world, 0) == 1));
        world.run(ms);
        let is_done = transfers(&world, 0) == 1;
        if is_done {
            // Fetching the blocks again must not erase the later ones from the journal.
            let has_one = |world: &World| world.executed(0) > checkpoint_of(world, 0);
            assert!(world.run_until(1_000, has_one));
            let mut records = world.nodes[0].disk.unsynced.iter().flat_map(|frame| &frame.records);
            assert!(records.all(|record| matches!(record, crate::Record::Macs(_))));
        }
        world.crash(0, usize::MAX);
        let state = export(&world, 0, None).unwrap();
        assert_eq!(state.entries(0).len(), 102, "after {ms} ms");
        assert_eq!(value_in(&state, "l:k"), Some(&b"right"[..]));
        assert_eq!(value_in(&state, "l:n"), Some(&b"3"[..]));
        if is_done {
            return assert!(ms > 25, "the transfer has several pieces");
        }
    }
}

#[test]
fn an_export_has_the_last_acknowledged_block_after_a_power_cut() {
    let mut world = World::quiet();
    checkpoint(&mut world);
    let first = checkpoint_of(&world, 1);
    world.crash(3, 0);
    assert_eq!(call(&mut world, "INCR l:n"), ":1|");
    for at in 0..3 {
        world.crash(at, 0);
        let state = export(&world, at, None).unwrap();
        assert_eq!((value_in(&state, "l:n"), state.is_decided()), (Some(&b"1"[..]), false));
    }
    let last = export(&world, 1, None).unwrap().index();
    assert_eq!(value_in(&export(&world, 1, Some(last - 1)).unwrap(), "l:n"), None);
    assert_eq!(
        export(&world, 1, Some(last + 1)).err(),
        Some(ExportError::OutOfRange { first, last })
    );

    let mut restored = world.nodes[1].disk.restored();
    restored.entries.clear();
    let error = ExportedState::recover(&restored, None).err();
    assert_eq!(error, Some(ExportError::Incomplete { last: first }));
}

/// Stops all replicas after `increments` blocks beyond a checkpoint, and returns the last block.
fn stopped_after(increments: usize) -> (World, Index) {
    let mut world = World::quiet();
    checkpoint(&mut world);
    (0..increments).for_each(|_| drop(call(&mut world, "INCR l:n")));
    world.run(50);
    let last = world.executed(0);
    (0..4).for_each(|at| world.crash(at, usize::MAX));
    (world, last)
}

fn own_state(world: &mut World, at: usize) -> ReplicaState {
    let (now, id) = (world.time(at), world.nodes[at].id);
    world.process(at).report(now).replicas.iter().find(|it| it.id == id).unwrap().state
}

#[test]
fn the_last_copy_of_a_block_outlives_the_transfer_of_a_table() {
    let (mut world, last) = stopped_after(3);
    world.nodes[0].disk.lose_table();
    (1..4).for_each(|at| world.nodes[at].disk.lose_blocks(last - 1..));
    (0..4).for_each(|at| world.start(at));
    assert!(world.run_until(5_000, |world| (0..4).all(|at| world.executed(at) == last)));
    assert_eq!((transfers(&world, 0), call(&mut world, "INCR l:n")), (1, ":4|".into()));
}

#[test]
fn replicas_report_lost_blocks_and_refuse_exports_until_one_has_them() {
    // With one lost block, only the lock shows that it existed.
    for lost in [1, 2] {
        let (mut world, last) = stopped_after(3);
        let last = last - lost;
        for at in 1..4 {
            world.nodes[at].disk.lose_blocks(last + 1..);
            world.start(at);
        }
        world.run(1_000);
        for at in 1..4 {
            assert_eq!(own_state(&mut world, at), ReplicaState::Lost);
            let running = world.process(at).export().unwrap().rebuild();
            for refused in [running, export(&world, at, None)] {
                assert_eq!(refused.err(), Some(ExportError::Incomplete { last }));
            }
            assert_eq!(export(&world, at, Some(last)).unwrap().index(), last);
        }
        world.start(0);
        assert_eq!(call(&mut world, "INCR l:n"), ":4|");
        world.run(1_000);
        (0..4).for_each(|at| assert_eq!(own_state(&mut world, at), ReplicaState::Ok));
    }
}

#[test]
fn an_export_stops_at_a_gap_in_the_journal() {
    let (mut world, last) = stopped_after(3);
    world.nodes[0].disk.lose_blocks(last - 1..last);
    assert_eq!(export(&world, 0, None).err(), Some(ExportError::Incomplete { last: last - 2 }));
    let first = checkpoint_of(&world, 0);
    let error = ExportError::OutOfRange { first, last: last - 2 };
    assert_eq!(export(&world, 0, Some(last)).err(), Some(error));
}

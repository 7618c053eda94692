use super::world::World;
use super::{WRITER, charter, command};
use crate::export::proof::verify;
use crate::origin::{self, Origin, OriginError, sha256};
use crate::proof::ProofError;
use crate::{Charter, ExportedState};
use std::io::Write as _;

fn files(state: &ExportedState) -> (Vec<u8>, Option<Vec<u8>>) {
    let mut file = Vec::new();
    state.write_rdb(state.time(), |bytes| file.write_all(bytes)).unwrap();
    (file, state.proof().unwrap())
}

fn export(world: &mut World, at: usize) -> (Vec<u8>, Option<Vec<u8>>) {
    world.run(500);
    files(&world.process(at).export().unwrap().rebuild().unwrap())
}

fn filled(charter: &Charter) -> World {
    let mut world = World::new(1, charter);
    world.clients = 0;
    for line in ["SET l:balance 100", "RPUSH l:list a b", "EXPIREAT l:list 9000000000"] {
        world.call(WRITER, command(line), false);
    }
    world
}

#[test]
#[ignore = "long"]
fn an_export_verifies_from_the_adoption_of_rules_2_unless_its_data_is_changed() {
    let (old, new) = (charter(4, 1), Charter { version: 2, rules: 2, ..charter(4, 1) });
    let mut world = filled(&old);
    let (earlier, proof) = export(&mut world, 0);
    assert_eq!(proof, None);
    (0..4).for_each(|at| world.accept(at, &new));
    world.run(2_000);
    for _ in 0..20 {
        world.call(WRITER, command("INCR l:balance"), false);
        let offline = ExportedState::recover(&world.nodes[1].disk.restored(), None).unwrap();
        if let (file, Some(proof)) = files(&offline) {
            assert_eq!(verify(&new, &file, &proof).unwrap().is_decided(), offline.is_decided());
        }
        let (file, proof) = export(&mut world, 0);
        assert_eq!(verify(&old, &file, &proof.unwrap()).unwrap().index(), world.executed(0));
    }
    let (file, Some(proof)) = export(&mut world, 0) else { panic!("no proof") };
    assert_eq!(verify(&new, &earlier, &proof).err(), Some(ProofError::OtherData));
    assert_eq!(
        verify(&Charter { space: [8; 32], ..old }, &file, &proof).err(),
        Some(ProofError::Unrelated)
    );
    for at in (0..proof.len()).step_by(11) {
        let mut changed = proof.clone();
        changed[at] ^= 1;
        assert!(
            verify(&new, &file, &changed).is_err() && verify(&new, &file, &proof[..at]).is_err(),
            "byte {at}"
        );
    }
}

#[test]
fn a_space_begins_with_the_export_that_its_charter_names() {
    let old = charter(4, 1);
    let (file, _) = export(&mut filled(&old), 0);
    let new = Charter {
        space: [8; 32],
        rules: 2,
        origin: Some(Origin { space: old.space, sha256: sha256(&file) }),
        ..old
    };
    assert_eq!(origin::check(&new, &file[1..]), Err(OriginError::OtherFile));
    assert_eq!(
        origin::check(&Charter { prefix: b"l:b".into(), ..new.clone() }, &file),
        Err(OriginError::Key(b"l:list".into()))
    );
    let mut world = World::new(1, &new);
    world.clients = 0;
    assert!(
        world.call(WRITER, command("GET l:balance"), false).starts_with('-'),
        "it must not start empty"
    );
    for at in 0..3 {
        world.crash(at, 0);
        world.nodes[at].disk.origin.clone_from(&file);
        world.start(at);
    }
    assert_eq!(world.call(WRITER, command("INCR l:balance"), false), ":101|");
    assert_eq!(world.call(WRITER, command("EXPIRETIME l:list"), false), ":9000000000|");
    world.run(2_000);
    let (file, proof) = export(&mut world, 3);
    assert_eq!(verify(&new, &file, &proof.unwrap()).unwrap().index(), world.executed(0));
}

#[test]
fn extreme_values_do_not_prevent_a_resume() {
    let (old, max) = (Charter { rules: 2, bytes_max: 8 << 20, ..charter(4, 1) }, i64::MAX);
    let mut world = filled(&old);
    let lines = format!(
        "XADD l:x 1-1 a b;XGROUP CREATE l:x g 0;XCLAIM l:x g c 0 1-1 FORCE RETRYCOUNT {max};XCLAIM l:x g d 0 1-1;XSETID l:x 9-9 ENTRIESADDED {max};XADD l:x * a b;HINCRBYFLOAT l:h {} 1e4900",
        "f".repeat(1_048_000)
    );
    lines
        .split(';')
        .for_each(|line| assert!(!world.call(WRITER, command(line), false).starts_with('-')));
    let (file, _) = export(&mut world, 0);
    let origin = Some(Origin { space: old.space, sha256: sha256(&file) });
    assert_eq!(origin::check(&Charter { space: [8; 32], origin, ..old }, &file), Ok(()));
}

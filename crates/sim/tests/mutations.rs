//! Deliberate bugs that the simulator must find.
use quorate_base::mutation::{Mutation, set};
use quorate_sim::{Kind, Options, SECOND, run_seed};

/// Seeds tried for one bug before it counts as missed.
const SEEDS_MAX: u64 = 60;

/// Where a bug shows: which faults bring it out, what clients do, and the first seed to try.
fn circumstances(mutation: Mutation) -> (Vec<Kind>, Option<&'static str>, u64) {
    match mutation {
        Mutation::AckBeforeSync => (vec![Kind::Crash], Some("counters"), 0),
        Mutation::AckUnsynced => (vec![Kind::Targeted], Some("counters"), 2),
        Mutation::SkipQuorum => (vec![Kind::Partition, Kind::Crash], Some("counters"), 0),
        Mutation::LeaseWithoutBound => (vec![Kind::Partition, Kind::Pause], Some("registers"), 40),
        Mutation::IgnoreSleep => (vec![Kind::Sleep], Some("registers"), 32),
        Mutation::ForgetRequests => {
            (vec![Kind::Crash, Kind::Partition, Kind::Rot], Some("lists"), 0)
        }
        Mutation::ApplyTwice => (vec![Kind::Crash], Some("lists"), 0),
        Mutation::IgnoreChecksum => (vec![Kind::Network, Kind::Rot], None, 3),
        Mutation::ReadPastLocks => (vec![Kind::Network], Some("spans"), 1),
        Mutation::AnswerUncommitted => (vec![Kind::Crash, Kind::Partition], Some("registers"), 53),
        Mutation::ServeSealed => (vec![Kind::Crash], Some("counters"), 4),
        Mutation::SealLocked => (vec![Kind::Crash], Some("spans"), 13),
        Mutation::DenySent => (vec![Kind::Crash, Kind::Partition], Some("counters"), 0),
        Mutation::KeepMoment => (vec![Kind::Network, Kind::Partition], Some("backups"), 3),
        Mutation::Unguarded(_) | Mutation::Copies(_) => {
            unreachable!("the tests of crates/log find these")
        }
    }
}

fn options(mutation: Mutation) -> Options {
    let (kinds, load, _) = circumstances(mutation);
    let (nodes, shards) = (Some(3), Some(2));
    if [Mutation::ServeSealed, Mutation::SealLocked].contains(&mutation) {
        // Only where keys go from shard to shard.
        let (grows, reshapes, faults_us) = (true, true, 8 * SECOND);
        let options = Options { grows, reshapes, faults_us, shrink_max: 0, ..Options::default() };
        return Options { kinds, load, ..options };
    }
    Options {
        nodes,
        shards,
        kinds,
        all_kinds: true,
        load,
        faults_us: 15 * SECOND,
        shrink_max: 0,
        ..Options::default()
    }
}

#[test]
fn deliberate_bugs_are_found() {
    std::panic::set_hook(Box::new(|_| {}));
    let mut missed = Vec::new();
    for mutation in Mutation::ALL {
        let options = options(mutation);
        let (_, _, from) = circumstances(mutation);
        set(Some(mutation));
        let found = (from..from + SEEDS_MAX)
            .find_map(|seed| run_seed(seed, &options).failure.map(|failure| (seed, failure.what)));
        set(None);
        let Some((seed, what)) = found else {
            missed.push(mutation);
            continue;
        };
        println!("{mutation:?}: seed {seed}: {}", what.lines().next().unwrap_or_default());
        let sound = run_seed(seed, &options).failure;
        assert!(sound.is_none(), "seed {seed} fails without {mutation:?}: {}", sound.unwrap().what);
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}

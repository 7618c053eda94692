use super::execution::Space;
use super::world::World;
use super::{WRITER, charter, command, repeated};
use crate::Charter;

const REFUSED: &str = "more than about half a second of work";

#[test]
fn cheap_requests_on_large_data_are_not_refused() {
    let mut space = Space::new(2, 256 << 20);
    space.check("setrange l:bits 4000000 x", ":4000001|");
    space.check(&format!("ping{}", ";setbit l:bits 7 1;append l:bits x".repeat(500)), "*1001|");
    space.check(&repeated("mset", "l:# v", 0..3_000), "+OK|");
    space.check(&format!("ping{}", format!(";scan 0 match *{:y>65}", "").repeat(500)), "*501|");
}

#[test]
fn tokens_and_cursors_survive_a_restart_and_a_refusal_leaves_no_trace() {
    let mut space = Space::new(2, 1 << 20);
    space.check(&repeated("sadd l:s", "m#", 100..400), ":300|");
    space.check("set l:gone v;del l:gone;set l:kept v", "*3|");
    let page = space.call("sscan l:s 0 count 2");
    space.check("srem l:s m102", ":1|");
    let reads = ["watch l:gone l:kept l:new", "scan 0"];
    let before = reads.map(|it| space.call(it));
    space.check("del l:kept;set l:new v;srandmember l:s -16000000", REFUSED);
    assert_eq!(reads.map(|it| space.call(it)), before);
    space.restart();
    assert_eq!(reads.map(|it| space.call(it)), before);
    space.check(&format!("sscan l:s {} count 1", page.split('|').nth(2).unwrap()), "|m103|");
    space.check("set l:gone v;del l:gone", "*2|");
    assert_ne!(space.call(reads[0]), before[0]);
}

#[test]
#[ignore = "long"]
fn costly_requests_stop_at_the_budget() {
    let mut space = Space::new(2, 64 << 20);
    for line in [
        repeated("zadd l:z", "# m#", 0..30_000),
        repeated("sadd l:m", "#", 0..30_000),
        repeated("pfadd l:p", "#", 0..1_500),
        format!("sadd l:long {}", "y".repeat(900_000)),
        format!("pfadd l:q a;xadd l:x * f {}", "y".repeat(900_000)),
        "setrange l:s 4194303 x".into(),
    ] {
        space.check(&line, ":");
    }
    let before = space.machine.heartbeat().bytes;
    let many = |start: &str, repeated: &str| format!("{start}{}", repeated.repeat(20_000));
    for line in [
        many("ping", ";zlexcount l:z [m29 +"),
        many("ping", ";incrbyfloat l:f 1e-4900"),
        many("ping", ";expire l:s 9;persist l:s"),
        many("ping", ";setrange l:t 4000000 x;del l:t"),
        many("ping", ";copy l:s l:t replace"),
        format!("ping{}", ";rename l:s l:t;rename l:t l:s".repeat(50)),
        many("sintercard 20000", " l:long"),
        many("zintercard 20000", " l:long"),
        many(&many("xread streams", " l:x"), " 0"),
        many("sunion", " l:m"),
        many("zintercard 20000", " l:z"),
        many("pfcount", " l:p"),
        many("bitop and l:t l:s", " l:absent"),
        format!("sscan l:long 0 match *{:y>500}", "n"),
        "setrange l:t 16000 x;lcs l:t l:t".into(),
    ] {
        space.check(&line, REFUSED);
        assert_eq!(space.machine.heartbeat().bytes, before, "{line:.40}");
    }
    space.restart();
}

#[test]
fn a_costly_gateway_yields_to_the_others() {
    let mut world = World::new(1, &Charter { rules: 2, ..charter(4, 2) });
    world.clients = 0;
    world.run(500);
    assert_eq!(world.call(WRITER, command("SADD l:s a"), false), ":1|");
    let costly = || command("SRANDMEMBER l:s -16000000");
    assert!(world.call(WRITER + 1, costly(), false).contains(REFUSED));
    let (next, rounds) = (world.submit(world.at(WRITER + 1), costly(), false), world.rounds());
    (0..10).for_each(|_| drop(world.call(WRITER, command("INCR l:n"), false)));
    assert!(!world.replies.contains_key(&next));
    world.run(2_000);
    assert!(world.replies[&next].starts_with(b"-BYZANTINE"));
    assert_eq!(world.rounds(), rounds, "the pause is no fault of the leader");
}

#[test]
fn refused_removals_leave_nothing_for_the_checkpoint() {
    let [refused, untouched] = [3, 0].map(|attempts| {
        let mut space = Space::new(2, 1 << 20);
        space.check("sadd l:s a b c", ":3|");
        space.restart();
        space.check("srem l:s a", ":1|");
        for n in 0..attempts {
            space.check(&format!("sadd l:s new{n};srandmember l:s -16000000"), REFUSED);
        }
        space.machine.checkpoint(crate::state_machine::Extent::Changes).ops.len()
    });
    assert_eq!(refused, untouched);
}

#[test]
fn costly_reads_bring_a_checkpoint() {
    let mut space = Space::new(2, 1 << 20);
    space.check("sadd l:s a", ":1|");
    (0..4).for_each(|_| space.check("srandmember l:s -16000000", REFUSED));
    assert!(space.machine.is_checkpoint_due());
}

#[test]
fn a_removal_costs_what_it_removes() {
    let mut space = Space::new(2, 1 << 20);
    for line in ["hdel l:h f", "hset l:h f short"] {
        space.check(&format!("hset l:h g v f {}", "x".repeat(100_000)), ":");
        space.check(line, ":");
        assert!(space.machine.costs()[0].1 > 100_000, "{line}");
    }
}

#[test]
fn a_request_pays_for_what_the_checkpoint_rewrites() {
    let mut space = Space::new(2, 1 << 20);
    space.check(&format!("setrange l:s 100000 x;hset l:h f {}", "x".repeat(100_000)), "*2|");
    space.restart();
    for (line, rewrites) in
        [("setbit l:s 7 1", true), ("setbit l:s 6 1", false), ("renamenx l:h l:i", true)]
    {
        space.check(line, ":");
        assert_eq!(space.machine.costs()[0].1 > 400_000, rewrites, "{line}");
    }
}

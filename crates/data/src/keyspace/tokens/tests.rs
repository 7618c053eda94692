use super::deletions::DELETIONS_MAX;
use super::*;
use crate::keyspace::slot_ownership::Share;
use crate::testing::Harness;
use quorate_base::Prng;

/// Returns the token that a leader issues now.
fn issue(h: &mut Harness, key: &str) -> (bool, u64) {
    let committed = h.index;
    h.change(0, |keyspace| {
        keyspace.note_committed(committed);
        keyspace.note_watched(key.as_bytes());
        keyspace.token(key.as_bytes()).unwrap()
    })
}

/// Whether an `EXEC` that has watched `key` succeeds.
fn is_valid(h: &mut Harness, key: &str, watched: (bool, u64)) -> bool {
    if !watched.0 {
        h.db.shard(0).accept_absence(key.as_bytes(), watched.1);
    }
    issue(h, key) == watched
}

/// Forgets what only the leader knows.
fn change_leader(h: &mut Harness) {
    h.db.shard(0).tokens.absences = Recent::default();
}

fn delete_others(h: &mut Harness, count: usize) {
    for other in 0..count {
        h.check(&format!("SET other{other} v"), "+OK|");
        h.check(&format!("DEL other{other}"), ":1|");
    }
}

fn everything() -> Part {
    Part { first: 0, last: 16_383, ..Part::default() }
}

fn set_role(h: &mut Harness, id: u64, role: Role) {
    let mut ownership = SlotOwnership::default();
    ownership.put(Share { id, other: 1, part: everything(), role, keys: 0 });
    h.change(0, |keyspace| {
        keyspace.set_ownership(ownership);
        keyspace.set_ownership(SlotOwnership::default());
    });
}

#[test]
fn only_its_own_deletion_or_a_flush_changes_the_token_of_a_missing_key() {
    let mut h = Harness::new(1);
    let first = issue(&mut h, "missing");
    delete_others(&mut h, DELETIONS_MAX + 1);
    assert_eq!(issue(&mut h, "missing"), first);
    let mut seen = vec![first];
    for (removal, reply) in
        [("DEL missing", ":1|"), ("RENAME missing other", "+OK|"), ("FLUSHDB", "+OK|")]
    {
        h.check("SET missing v", "+OK|");
        h.check(removal, reply);
        assert!(!seen.iter().any(|old| is_valid(&mut h, "missing", *old)), "{removal}");
        seen.push(issue(&mut h, "missing"));
    }
}

#[test]
fn a_later_leader_accepts_exactly_the_tokens_of_unchanged_keys() {
    let (mut h, mut prng) = (Harness::new(1), Prng::new(1));
    // Key, token, and whether the key has changed since.
    let mut watches: Vec<(String, (bool, u64), bool)> = Vec::new();
    for _ in 0..6_000 {
        let key = format!("k{}", prng.below(600));
        let is_written = match prng.below(8) {
            0 => h.run(&format!("SET {key} v")) == "+OK|",
            1..=3 => h.run(&format!("DEL {key}")) == ":1|",
            4 => {
                h.run_and_undo(&[&[b"SET", key.as_bytes(), b"v"], &[b"DEL", key.as_bytes()]]);
                false
            }
            5 => {
                change_leader(&mut h);
                false
            }
            _ => {
                watches.push((key.clone(), issue(&mut h, &key), false));
                false
            }
        };
        watches.iter_mut().filter(|it| it.0 == key).for_each(|it| it.2 |= is_written);
    }
    assert!(watches.iter().filter(|it| !it.1.0 && !it.2).count() > 100);
    for (key, token, has_changed) in watches {
        assert_eq!(is_valid(&mut h, &key, token), !has_changed, "{key}");
    }
}

#[test]
fn a_later_leader_refuses_a_token_that_is_older_than_the_deletions_it_remembers() {
    let mut h = Harness::new(1);
    let token = issue(&mut h, "k");
    h.check("SET k v", "+OK|");
    h.check("DEL k", ":1|");
    delete_others(&mut h, DELETIONS_MAX);
    change_leader(&mut h);
    assert!(!is_valid(&mut h, "k", token));
}

#[test]
fn a_migrated_key_keeps_its_token_until_it_changes() {
    let (mut source, mut target) = (Harness::new(1), Harness::with_replica(1));
    delete_others(&mut source, 10);
    for h in [&mut source, &mut target] {
        h.check("MSET kept 1 changed 1 stale 1", "+OK|");
    }
    let keys = ["kept", "changed", "stale", "missing", "recreated"];
    let tokens = keys.map(|key| (key, issue(&mut source, key)));
    source.check("SET stale 1", "+OK|");
    let watches = source.db.shard(0).export_watches(None);
    set_role(&mut target, 1, Role::Opened);
    target.change(0, |keyspace| keyspace.inherit_watches(&watches));
    target.check("MSET changed 1 recreated 1", "+OK|");
    target.check("DEL recreated", ":1|");
    let valid = tokens.map(|(key, token)| is_valid(&mut target, key, token));
    assert_eq!(valid, [true, false, false, true, false]);
    target.check_replica();
}

#[test]
fn a_key_that_was_in_another_shard_meanwhile_counts_as_changed() {
    let mut h = Harness::new(1);
    let token = issue(&mut h, "k");
    set_role(&mut h, 1, Role::Given);
    set_role(&mut h, 2, Role::Opened);
    assert!(!is_valid(&mut h, "k", token));
}

#[test]
fn a_migration_passes_on_and_forgets_only_the_tokens_of_its_prefix() {
    let mut h = Harness::new(1);
    let part = Part { prefix: b"one:".to_vec(), ..everything() };
    let token = issue(&mut h, "lock");
    assert!(h.db.shard(0).export_watches(Some(&part)).is_empty());
    let mut ownership = SlotOwnership::default();
    ownership.put(Share { id: 1, other: 1, part, role: Role::Opened, keys: 0 });
    h.change(0, |keyspace| keyspace.set_ownership(ownership));
    assert!(is_valid(&mut h, "lock", token));
}

#[test]
fn removing_a_key_that_was_watched_after_its_expiry_is_no_change() {
    let mut h = Harness::new(1);
    h.check("SET k v PX 10", "+OK|");
    let live = issue(&mut h, "k");
    h.now += 20;
    let expired = issue(&mut h, "k");
    h.expire_due(0, 10);
    assert_eq!((is_valid(&mut h, "k", live), is_valid(&mut h, "k", expired)), (false, true));
    h.check("SET k v PX 10", "+OK|");
    h.now += 20;
    h.expire_due(0, 10);
    assert!(!is_valid(&mut h, "k", expired));
}

#[test]
fn a_field_that_only_the_target_has_removed_is_a_change() {
    let (mut source, mut target) = (Harness::new(1), Harness::new(1));
    source.check("HSET h lease 1 other 1", ":2|");
    source.check("HPEXPIRE h 10 FIELDS 1 lease", "*1|:1|");
    let token = issue(&mut source, "h");
    let watches = source.db.shard(0).export_watches(None);
    target.now += 20;
    target.check("HSET h other 1", ":1|");
    target.change(0, |keyspace| keyspace.inherit_watches(&watches));
    assert!(!is_valid(&mut target, "h", token));
}

//! `CONFIG`.

use crate::testing::{Node, SHARDS};
use quorate_cluster::config::Durability;

#[test]
fn settings_change_on_all_workers_or_not_at_all() {
    let mut node = Node::new(2);
    let (a, b) = (node.client(), node.client());
    node.check(a, "CONFIG SET hash-max-ziplist-entries 5 set-max-intset-entries 6", "+OK|");
    let both = "*4|$25|hash-max-listpack-entries|$1|5|$24|hash-max-ziplist-entries|$1|5|";
    node.check(b, "CONFIG GET HASH-max-*-entries", both);
    let failed = "-ERR CONFIG SET failed (possibly related to argument";
    for (line, error) in [
        (
            "set-max-intset-entries 7 foo 1",
            "-ERR Unknown option or number of arguments for CONFIG SET - 'foo'",
        ),
        (
            "set-max-intset-entries 7 set-max-intset-entries 8",
            &format!("{failed} 'set-max-intset-entries') - duplicate parameter"),
        ),
        (
            "set-max-intset-entries 7 databases 17",
            &format!("{failed} 'databases') - can't set immutable config"),
        ),
        (
            "set-max-intset-entries x",
            &format!(
                "{failed} 'set-max-intset-entries') - argument couldn't be parsed into an integer"
            ),
        ),
        (
            "set-max-intset-entries -1",
            &format!(
                "{failed} 'set-max-intset-entries') - argument must be between 0 and 9223372036854775807 inclusive"
            ),
        ),
        (
            "hll-sparse-max-bytes x",
            &format!("{failed} 'hll-sparse-max-bytes') - argument must be a memory value"),
        ),
        ("a", "-ERR wrong number of arguments for 'config|set' command"),
        ("a b c", "-ERR syntax error"),
    ] {
        node.check(a, &format!("CONFIG SET {line}"), &format!("{error}|"));
    }
    node.check(a, "CONFIG GET set-max-intset-entries", "*2|$22|set-max-intset-entries|$1|6|");
    node.check(a, "CONFIG SET hll-sparse-max-bytes 2kb", "+OK|");
    node.check(b, "CONFIG GET hll-sparse-max-bytes", "*2|$20|hll-sparse-max-bytes|$4|2048|");
}

#[test]
fn what_has_no_meaning_here_is_accepted_and_shown() {
    let mut node = Node::new(2);
    let (a, b) = (node.client(), node.client());
    node.check(a, "CONFIG SET timeout 60 save \"900 1  300 10\" appendonly NO", "+OK|");
    let set = "*6|$10|appendonly|$2|no|$4|save|$12|900 1 300 10|$7|timeout|$2|60|";
    node.check(b, "CONFIG GET timeout save appendonly", set);
    node.check(a, "CONFIG SET slave-priority 7", "+OK|");
    node.check(b, "CONFIG GET replica-priority", "*2|$16|replica-priority|$1|7|");
    let failed = "-ERR CONFIG SET failed (possibly related to argument";
    for (name, value, why) in [
        ("timeout", "x", "argument couldn't be parsed into an integer"),
        ("timeout", "-1", "argument must be between 0 and 2147483647 inclusive"),
        ("appendonly", "maybe", "argument must be 'yes' or 'no'"),
        ("save", "900", "Invalid save parameters"),
        ("appendfsync", "x", "argument(s) must be one of the following: everysec, always, no"),
        ("requirepass", "\"\"", "set it in a command of its own"),
        (
            "replica-serve-stale-data",
            "no",
            "a node that follows Redis serves reads while its link is down",
        ),
        ("maxmemory", "lots", "argument must be a memory value"),
    ] {
        let want = format!("{failed} '{name}') - {why}|");
        node.check(a, &format!("CONFIG SET tcp-keepalive 1 {name} {value}"), &want);
    }
    node.check(a, "CONFIG GET tcp-keepalive", "*2|$13|tcp-keepalive|$3|300|");
}

#[test]
fn a_node_says_so_if_it_syncs_less_often() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "CONFIG SET appendfsync everysec", "+OK|");
    node.check(client, "CONFIG GET appendfsync", "*2|$11|appendfsync|$8|everysec|");
    let mut node = Node::with_durability(1, SHARDS, Durability::Relaxed);
    let client = node.client();
    node.check(client, "CONFIG SET appendfsync no", "+OK|");
    let said = node.run(client, "CONFIG SET appendfsync always");
    assert!(said.contains("the default space is relaxed"), "{said}");
}

#[test]
fn what_is_fixed_may_be_set_to_what_it_is() {
    let mut node = Node::new(1);
    let client = node.client();
    node.check(client, "CONFIG SET databases 16 save \"\"", "+OK|");
    node.check(client, "CONFIG GET save port save", "*4|$4|port|$4|6379|$4|save|$0||");
    node.check(client, "CONFIG GET nothing", "*0|");
    node.run(client, "HELLO 3");
    node.check(client, "CONFIG GET appendfsync", "%1|$11|appendfsync|$6|always|");
    node.check(client, "CONFIG FOO", "-ERR unknown subcommand 'FOO'. Try CONFIG HELP.|");
}

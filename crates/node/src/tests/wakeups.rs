//! A change wakes every consumer that it can serve, and its cost does not grow with those that wait.

use crate::testing::Node;
use crate::tests::distributed_txn::cluster;
use quorate_base::prng::Prng;
use quorate_protocol::event::Event;

/// How often commands have looked at the shards.
fn executions(node: &Node) -> u64 {
    node.workers
        .iter()
        .flat_map(|worker| worker.state.replicas.shards.iter())
        .map(|shard| shard.commands)
        .sum()
}

/// The executions until `count` consumers wait, and those for three jobs.
fn cost(count: usize, wait: &str, add: &str) -> (u64, u64) {
    let mut node = Node::new(1);
    let producer = node.client();
    node.run(producer, "XGROUP CREATE events all $ MKSTREAM");
    let consumers: Vec<_> = (0..count).map(|_| node.client()).collect();
    let start = executions(&node);
    for consumer in &consumers {
        node.check(*consumer, &wait.replace("NAME", &consumer.to_string()), "");
    }
    let waiting = executions(&node);
    for line in ["MULTI", add, add, add, "EXEC"] {
        node.run(producer, line);
    }
    let served: Vec<bool> = consumers.iter().map(|it| !node.text(*it).is_empty()).collect();
    assert_eq!(served, (0..count).map(|at| at < 3).collect::<Vec<_>>(), "{wait}");
    (waiting - start, executions(&node) - waiting)
}

#[test]
fn only_consumers_that_can_be_served_are_woken() {
    for (wait, add) in [
        ("BLPOP jobs 0", "RPUSH jobs job"),
        ("XREADGROUP GROUP all cNAME COUNT 1 BLOCK 0 STREAMS events >", "XADD events * f v"),
    ] {
        let (few, many) = (cost(10, wait, add), cost(100, wait, add));
        assert_eq!((many.0, many.1), (10 * few.0, few.1), "{wait}");
    }
}

#[test]
fn a_blocked_client_goes_before_the_pipeline_that_borrowed_its_shard() {
    let mut node = Node::new(2);
    let (queue, other) = (node.key_at(1, "queue"), node.key_at(0, "other"));
    let (blocked, pusher) = (node.client_at(1), node.client_at(0));
    assert_eq!(node.run(blocked, &format!("BLPOP {queue} 0")), "");
    let lines = format!("MULTI\r\nRPUSH {queue} x\r\nSET {other} 1\r\nEXEC\r\nLPOP {queue}");
    assert!(node.run(pusher, &lines).ends_with("|*2|:1|+OK|$-1|"));
    assert!(node.text(blocked).ends_with("|$1|x|"));
}

#[test]
fn a_waiting_move_does_not_hold_up_the_consumers_of_its_destination() {
    for workers in [1, 2] {
        let mut node = Node::new(workers);
        let [producer, first, second, last] = [(); 4].map(|()| node.client());
        node.check(first, "BRPOPLPUSH a b 0", "");
        node.check(second, "BLMOVE a b LEFT RIGHT 0", "");
        node.check(last, "BRPOP b 0", "");
        node.check(producer, "RPUSH a e", ":1|");
        assert_eq!([first, second, last].map(|it| node.text(it)), ["$1|e|", "", "*2|$1|b|$1|e|"]);
    }
}

#[test]
fn a_pop_that_yields_one_key_to_another_client_still_takes_from_its_other_key() {
    let (mut cluster, producers) = cluster(1);
    let waiting = ["BLPOP {t}b x y z 0", "BLPOP {t}b 0", "BLPOP {t}a {t}b 0"].map(|line| {
        let client = cluster.nodes[0].client();
        assert_eq!(cluster.wait(0, client, line, 100), "");
        client
    });
    cluster.run(0, producers[0], "MULTI\r\nRPUSH {t}b e\r\nRPUSH {t}a f\r\nEXEC");
    cluster.advance(500);
    let replies = waiting.map(|client| cluster.nodes[0].text(client));
    assert_eq!(replies, ["*2|$4|{t}b|$1|e|", "", "*2|$4|{t}a|$1|f|"]);
}

#[test]
fn a_later_waiter_that_another_key_wakes_does_not_overtake() {
    let mut node = Node::new(1);
    let waiting = ["BLPOP {t}a 0", "BLPOP {t}a 0", "BLPOP {t}a {t}b 0"].map(|line| {
        let client = node.client();
        node.check(client, line, "");
        client
    });
    let producer = node.client();
    node.run(producer, "MULTI\r\nRPUSH {t}a 1 2\r\nRPUSH {t}b 3\r\nEXEC");
    let replies = ["*2|$4|{t}a|$1|1|", "*2|$4|{t}a|$1|2|", "*2|$4|{t}b|$1|3|"];
    assert_eq!(waiting.map(|it| node.text(it)), replies);
}

#[test]
fn the_next_waiter_of_an_emptied_key_does_not_overtake_at_another_key() {
    for (second, pushes) in [
        ("BLPOP {t}a 0", "MULTI\r\nRPUSH {t}a 1\r\nRPUSH {t}b e\r\nEXEC"),
        ("BLMOVE {t}a {t}b LEFT LEFT 0", "RPUSH {t}a e"),
    ] {
        let mut node = Node::new(1);
        let [first, _, last] = ["BLPOP {t}b 0", second, "BLPOP {t}a {t}b 0"].map(|line| {
            let client = node.client();
            node.check(client, line, "");
            client
        });
        let producer = node.client();
        node.run(producer, pushes);
        assert_eq!([first, last].map(|it| node.text(it)), ["*2|$4|{t}b|$1|e|", ""], "{second}");
    }
}

#[test]
fn renaming_a_stream_ends_the_wait_of_its_consumers() {
    let mut node = Node::new(1);
    let [admin, consumer] = [(); 2].map(|()| node.client());
    node.check(admin, "XGROUP CREATE {t}a g 0 MKSTREAM", "+OK|");
    node.check(consumer, "XREADGROUP GROUP g c BLOCK 0 STREAMS {t}a >", "");
    node.check(admin, "RENAME {t}a {t}b", "+OK|");
    assert!(node.text(consumer).starts_with("-NOGROUP"));
}

#[test]
fn a_waiter_takes_nothing_from_the_database_that_a_swap_has_given_to_others() {
    for (workers, at) in [(1, 0), (2, 0), (2, 1)] {
        for (then, reply) in [("PING", ""), ("SWAPDB 0 1", "*2|$1|a|$1|e|")] {
            let mut node = Node::with_databases(workers);
            let (producer, consumer) = (node.client_at(0), node.client_at(at));
            node.check(consumer, "SELECT 1", "+OK|");
            node.check(consumer, "BRPOP a 0", "");
            let early = node.run(producer, &format!("SWAPDB 0 1\r\nRPUSH a e\r\nLLEN a\r\n{then}"));
            node.advance(300);
            assert!(
                (early + &node.text(producer)).starts_with("+OK|:1|:1|"),
                "the element stays in database 0"
            );
            assert_eq!(node.text(consumer), reply, "{workers} {at} {then}");
        }
    }
}

/// The commands are under way at other workers when the swap comes, and the pushes follow its reply.
#[test]
#[ignore = "long"]
fn a_command_from_before_a_swap_takes_nothing_that_is_pushed_after_it() {
    let mut prng = Prng::new(1);
    let mut node = Node::with_databases(3);
    let [admin, other] = [0, 1].map(|worker| node.client_at(worker));
    node.check(other, "SELECT 1", "+OK|");
    for round in 0..200 {
        let consumer = node.client_at(round % 3);
        node.check(consumer, "SELECT 1", "+OK|");
        let [a, b] = ["a", "b"].map(|it| format!("{it}{round}"));
        let blocks = prng.below(2) == 0;
        let pop = if blocks { format!("BRPOP {a} 0") } else { format!("LMPOP 2 {a} {b} LEFT") };
        let (mut pipeline, mut swapped) = (Some(format!("SET {b}x 1\r\n{pop}\r\n")), String::new());
        node.feed(admin, b"SWAPDB 0 1\r\n");
        while swapped.is_empty() {
            match prng.below(8) {
                0 => pipeline.take().into_iter().for_each(|it| node.feed(consumer, it.as_bytes())),
                1 => node.sync(),
                2 => node.turn_of(prng.below(3) as u16, vec![Event::Tick], 2),
                _ => _ = node.deliver(),
            }
            swapped = node.text(admin);
        }
        assert_eq!(swapped, "+OK|");
        if pipeline.is_none() {
            node.check(admin, &format!("RPUSH {a} zero"), ":1|");
            node.check(other, &format!("RPUSH {a} one"), ":1|");
            let got = node.text(consumer);
            assert!(got.ends_with("|one|") || !blocks && got.ends_with("*-1|"), "{round}: {got}");
        }
        node.disconnect(consumer);
    }
}

/// A question per waiter, each of which searches all of them, froze nodes with thousands.
#[test]
fn a_swap_costs_few_messages_per_waiter() {
    let mut node = Node::with_databases(4);
    let admin = node.client_at(0);
    for n in 0..100 {
        let client = node.client_at(0);
        node.check(client, &format!("BRPOP q{n} 0"), "");
    }
    node.feed(admin, b"SWAPDB 0 1\r\n");
    let mut messages = 0;
    while node.text(admin).is_empty() {
        node.sync();
        (0..4).for_each(|worker| node.turn_of(worker, vec![Event::Tick], 2));
        messages += (0..20).filter(|_| node.deliver()).count();
        assert!(messages < 300, "a waiter needs its return and its new command");
    }
}

#[test]
fn a_swap_that_is_undone_during_the_restart_of_a_waiter_does_not_end_it() {
    let mut node = Node::with_databases(2);
    let (admin, consumer) = (node.client_at(0), node.client_at(0));
    let key = node.key_at(1, "far");
    node.check(consumer, &format!("BRPOP {key} 0"), "");
    let mut prng = Prng::new(1);
    for round in 0..50 {
        node.feed(admin, b"SWAPDB 0 1\r\nSWAPDB 0 1\r\n");
        for _ in 0..40 {
            match prng.below(3) {
                0 => node.sync(),
                1 => node.turn(0, vec![Event::Tick]),
                _ => _ = node.deliver(),
            }
        }
        node.settle();
        node.advance(300);
        assert_eq!([admin, consumer].map(|it| node.text(it)), ["+OK|+OK|", ""], "{round}");
    }
    node.check(admin, &format!("RPUSH {key} e"), ":1|");
    assert!(node.text(consumer).ends_with("|e|"));
}

/// Random pops and moves wait at all nodes, on lists of which some share a shard.
#[test]
#[ignore = "long"]
fn no_client_keeps_waiting_for_a_list_that_has_an_element() {
    const LISTS: [&str; 5] = ["{t}a", "{t}a", "{t}b", "{t}b", "x"];
    for seed in 0..24 {
        let (mut cluster, producers) = cluster(1 + seed as u16 % 2);
        let (mut prng, mut waiting) = (Prng::new(seed), Vec::new());
        let mut below = move |count: usize| prng.below(count as u64) as usize;
        for _ in 0..20 {
            for _ in 0..below(5) {
                let mut keys = Vec::from_iter((0..=below(3)).map(|_| LISTS[below(5)]));
                let mut line = format!("BLPOP {} 0", keys.join(" "));
                if below(4) == 0 {
                    keys.truncate(1);
                    line = format!("BLMOVE {} {} LEFT RIGHT 0", keys[0], LISTS[below(5)]);
                }
                let at = below(3);
                let client = cluster.nodes[at].client();
                if cluster.wait(at, client, &line, 20).is_empty() {
                    waiting.push((at, client, keys, line));
                }
            }
            let pushes = (0..=below(3)).map(|_| format!("RPUSH {} e\r\n", LISTS[below(5)]));
            let (pushes, at) = (String::from_iter(pushes), below(3));
            let lines = if below(2) == 0 { format!("MULTI\r\n{pushes}EXEC") } else { pushes };
            cluster.run(at, producers[at], &lines);
            cluster.advance(500);
            cluster.nodes[at].text(producers[at]);
            waiting.retain(|(at, client, ..)| cluster.nodes[*at].text(*client).is_empty());
            for (.., keys, line) in &waiting {
                let exists = format!("EXISTS {}", keys.join(" "));
                let found = cluster.wait(at, producers[at], &exists, 1_000);
                assert_eq!(found, ":0|", "seed {seed}: {line}");
            }
        }
    }
}

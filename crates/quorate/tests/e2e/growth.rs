//! Membership changes under a checked write load: nodes join a single node, drain and leave.

use crate::support::free_addresses;
use crate::support::load::Load;
use crate::support::members::{
    Place, Token, run, subscribe, token, wait_until_disconnected, wait_until_empty,
    wait_until_healthy,
};
use crate::support::node::run_to_end;
use crate::support::{Node, alone, certificates, eventually, free_address, seed};
use rustix::process::Signal;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

/// Acknowledged writes between two events.
const CALM_WRITES: u64 = 300;

#[test]
#[ignore = "long"]
fn a_node_with_data_becomes_three_while_clients_write() {
    let (_turn, place, seed) = (alone(), Place::new(), seed());
    let mut first = place.start("a", &["--workers", "1"]);
    let load = Load::start(&[first.address], seed);
    load.wait_for(CALM_WRITES);
    load.take_gap_ms();
    let token = token(&first, "");
    load.wait_for(CALM_WRITES);
    println!("it became the first of a cluster, longest pause {} ms", load.take_gap_ms());
    let started = Instant::now();
    let mut second = place.join("b", &token, &["--workers", "1"]);
    let third = place.join("c", &token, &["--workers", "2", "--zone", "here"]);
    let late = Load::named("late", &[second.address, third.address, first.address], seed);
    eventually("it is known where they are", || {
        let list = run(&first, &["node", "list"]);
        String::from_utf8_lossy(&list.stdout).contains("here").then_some(())
    });
    wait_until_healthy(&first);
    println!("{} s later three nodes have everything", started.elapsed().as_secs());
    println!("longest pause {} ms", load.take_gap_ms());
    let mut early = load.stop();
    first.kill();
    late.wait_for(CALM_WRITES);
    println!("the first was killed, longest pause {} ms", late.take_gap_ms());
    let mut late = late.stop();
    for books in [&mut early, &mut late] {
        books.check(&mut third.client());
    }
    // Restart without the join token, at another address.
    second.kill();
    drop(second);
    let second = place.start("b", &[]);
    drop(first);
    let mut first = place.start("a", &["--workers", "2"]);
    wait_until_healthy(&second);
    replace(&place, &mut first, &third);
    for books in [&mut early, &mut late] {
        books.check(&mut second.client());
    }
}

/// Replaces node `a` under load.
fn replace(place: &Place, old: &mut Node, other: &Node) {
    let new = place.join("d", &token(other, ""), &["--workers", "1"]);
    let load = Load::named("moved", &[new.address, other.address], seed());
    // The meta group's leader first needs reports of the replica locations.
    eventually("it is refused because of what it holds", || {
        let early = run(&new, &["node", "remove", "a"]);
        assert!(!early.status.success(), "{early:?}");
        String::from_utf8_lossy(&early.stderr).contains("drain it first").then_some(())
    });
    let started = Instant::now();
    assert!(run(&new, &["node", "drain", "a"]).status.success());
    wait_until_empty(old);
    println!(
        "emptied in {} s, longest pause {} ms",
        started.elapsed().as_secs(),
        load.take_gap_ms()
    );
    let empty = run(&new, &["node", "drain", "a", "--wait"]);
    assert!(String::from_utf8_lossy(&empty.stdout).contains("holds nothing"), "{empty:?}");
    eventually("it is forgotten", || {
        run(&new, &["node", "remove", "a"]).status.success().then_some(())
    });
    let exit = old.wait();
    assert!(exit.status.success() && exit.stderr.contains("was removed from"), "{exit:?}");
    load.wait_for(CALM_WRITES);
    load.stop().check(&mut new.client());
    let exit = run_to_end(free_address(), &place.data("a"), &[]);
    assert!(exit.stderr.contains("was removed from the cluster"), "{exit:?}");
}

#[test]
#[ignore = "long"]
fn a_node_learns_later_that_it_was_removed() {
    let (_turn, place) = (alone(), Place::new());
    let first = place.start("a", &["--workers", "1"]);
    let mut second = place.join("b", &token(&first, ""), &["--workers", "1"]);
    wait_until_healthy(&second);
    assert!(run(&first, &["node", "drain", "b", "--wait"]).status.success());
    second.signal(Signal::STOP);
    eventually("nobody reaches it", || first.stderr().contains("with node 2 broke").then_some(()));
    let mut before = subscribe(&first);
    eventually("it is forgotten", || {
        run(&first, &["node", "remove", "b"]).status.success().then_some(())
    });
    wait_until_disconnected(&mut before);
    // The node accepts messages until it learns of its removal.
    let mut after = subscribe(&first);
    second.signal(Signal::CONT);
    let exit = second.wait();
    assert!(exit.status.success() && exit.stderr.contains("was removed from"), "{exit:?}");
    wait_until_disconnected(&mut after);
}

#[test]
#[ignore = "long"]
fn a_running_node_delivers_its_messages_when_it_is_removed() {
    let (_turn, place) = (alone(), Place::new());
    let first = place.start("a", &["--workers", "1"]);
    let token = token(&first, "");
    for (name, workers) in [("b", "1"), ("c", "2")] {
        let mut gateway = place.join(name, &token, &["--stateless", "--workers", workers]);
        wait_until_healthy(&gateway);
        let (mut subscriber, mut publisher) = (subscribe(&first), gateway.client());
        let mut publish = move |number: &u64| {
            let reply = publisher.try_call(&["PUBLISH", "news", &number.to_string()]);
            reply.is_ok_and(|reply| !reply.is_error())
        };
        assert!(publish(&0));
        let publishing = std::thread::spawn(move || (1..).take_while(publish).last());
        eventually("it is removed", || {
            run(&first, &["node", "remove", name]).status.success().then_some(())
        });
        assert!(gateway.wait().status.success());
        for number in 0..=publishing.join().unwrap().unwrap_or(0) {
            assert_eq!(subscriber.read().unwrap().items()[2].text(), number.to_string());
        }
        // A node looks for the gaps of absent nodes twice a second.
        std::thread::sleep(Duration::from_secs(1));
        assert_eq!(subscriber.line("PING").items()[0].text(), "pong");
    }
}

#[test]
#[ignore = "long"]
fn a_gateway_that_was_away_finds_the_cluster_though_all_nodes_it_knew_are_gone() {
    let (_turn, place) = (alone(), Place::new());
    let mut first = place.start("a", &["--workers", "1"]);
    let mut gateway = place.join("g", &token(&first, ""), &["--stateless", "--workers", "1"]);
    assert_eq!(gateway.client().line("SET k v").bytes(), b"OK");
    gateway.kill();
    // Its id is higher than that of the gateway, which would have to dial it.
    let second = place.join("b", &token(&first, ""), &["--workers", "1"]);
    eventually("the first node is emptied", || {
        run(&second, &["node", "drain", "a"]).status.success().then_some(())
    });
    wait_until_empty(&first);
    eventually("the first node is forgotten", || {
        run(&second, &["node", "remove", "a"]).status.success().then_some(())
    });
    first.wait();
    gateway.start_again();
    eventually("the gateway serves again", || {
        (gateway.client().line("GET k").bytes() == b"v").then_some(())
    });
}

#[test]
#[ignore = "long"]
fn joining_requires_a_valid_token() {
    let (_turn, place) = (alone(), Place::new());
    let first = place.start("a", &["--workers", "1"]);
    assert_eq!(first.client().line("SET k v").bytes(), b"OK");
    let good = token(&first, "");
    let brief = token(&first, " EXPIRES 1");
    let with = |text: String| Token { address: good.address.clone(), token: text };
    let flipped = |at: usize| {
        let mut text = good.token.clone().into_bytes();
        text[at] = if text[at] == b'0' { b'1' } else { b'0' };
        with(String::from_utf8(text).expect("digits"))
    };
    let refused = |name: &str, token: &Token, words: &str| {
        let listen = free_addresses(1)[0].to_string();
        let args = ["--join", &token.address, "--token", &token.token, "--name", name];
        let args = [&args[..], &["--peer-listen", &listen]].concat();
        let exit = run_to_end(free_address(), &place.data("stranger"), &args);
        assert_eq!(exit.status.code(), Some(1), "{exit:?}");
        assert!(exit.stderr.contains(words), "'{words}' is missing: {exit:?}");
    };
    refused("b", &flipped(0), "the token is not valid");
    // The node's certificate does not match the token.
    refused("b", &flipped(good.token.len() - 1), "the secret was not sent");
    refused("b", &with("12".into()), "the token is malformed");
    refused("a", &good, "has the name 'a'");
    let clients = Token { address: first.address.to_string(), token: good.token.clone() };
    refused("b", &clients, "that is a client port");
    // Let the one-second token expire.
    std::thread::sleep(Duration::from_millis(1_500));
    refused("b", &brief, "the token is not valid");
    // A plaintext link, as used by static clusters.
    let mut stranger = TcpStream::connect(&good.address).expect("it listens");
    stranger.write_all(b"QLNK nonsense").expect("the socket takes it");
    let mut said = Vec::new();
    let _ = stranger.read_to_end(&mut said);
    assert!(!said.windows(4).any(|bytes| bytes == b"QLNK"), "it is answered: {said:?}");
    // The rejected directory can still join with a valid token.
    let stranger = place.join("stranger", &good, &[]);
    assert_eq!(stranger.client().line("GET k").text(), "v");
    let map = std::fs::metadata(place.data("stranger").join("cluster.map")).expect("it is there");
    assert_eq!(map.permissions().mode() & 0o777, 0o600);
    let used = place.data("a-copy");
    assert_eq!(Node::start(&used, &[]).client().line("SET own key").bytes(), b"OK");
    let args = ["--join", &good.address, "--token", &good.token];
    let exit = run_to_end(free_address(), &used, &args);
    assert!(exit.stderr.contains("only a node without data can join"), "{exit:?}");
}

#[test]
#[ignore = "needs openssl"]
fn nodes_speak_with_certificates_that_the_operator_brought_and_with_no_others() {
    let (_turn, place) = (alone(), Place::new());
    certificates(&place.data(""), "ours", &["a", "b", "c"]);
    certificates(&place.data(""), "theirs", &["d"]);
    let files = |node: &str, authority: &str| {
        let names = [format!("{node}.pem"), format!("{node}.key"), format!("{authority}.pem")];
        names.map(|name| place.data(&name).display().to_string())
    };
    let args = |[cert, key, ca]: &[String; 3]| {
        let args = ["--workers", "1", "--peer-cert", cert, "--peer-key", key, "--peer-ca", ca];
        args.map(str::to_owned)
    };
    let start = |name: &str, join: Option<&Token>| {
        let args = args(&files(name, "ours"));
        let args = args.each_ref().map(String::as_str);
        let name = format!("node-{name}");
        match join {
            Some(token) => place.join(&name, token, &args),
            None => place.start(&name, &args),
        }
    };
    let mut first = start("a", None);
    assert_eq!(first.client().line("SET k v").bytes(), b"OK");
    let token = token(&first, "");
    let (second, third) = (start("b", Some(&token)), start("c", Some(&token)));
    wait_until_healthy(&third);
    let rotation = run(&first, &["cluster", "rotate-ca"]);
    assert!(String::from_utf8_lossy(&rotation.stderr).contains("--peer-cert"), "{rotation:?}");
    assert!(first.client().line("QUORATE CLUSTER ROTATE-CA").text().contains("--peer-cert"));
    first.kill();
    eventually("two of three go on", || {
        (second.client().line("GET k").bytes() == b"v").then_some(())
    });
    // Certificates can be replaced at run time, even with those of another CA.
    certificates(&place.data(""), "later", &["new-a", "new-b", "new-c"]);
    let renew = |from: &str, to: &str| {
        std::fs::rename(place.data(from), place.data(to)).expect("files of ours");
    };
    renew("later.pem", "ours.pem");
    for name in ["a", "b", "c"] {
        renew(&format!("new-{name}.pem"), &format!("{name}.pem"));
        renew(&format!("new-{name}.key"), &format!("{name}.key"));
    }
    for node in [&second, &third] {
        eventually("a node shows the new one", || {
            node.stderr().contains("reloaded the certificate for").then_some(())
        });
    }
    first.start_again();
    wait_until_healthy(&first);
    // An untrusted certificate is rejected regardless of the token.
    let listen = free_addresses(1)[0].to_string();
    let with_theirs = args(&files("d", "theirs"));
    let join = ["--join", &token.address, "--token", &token.token, "--peer-listen", &listen];
    let with_theirs: Vec<_> = with_theirs.iter().map(String::as_str).chain(join).collect();
    let exit = run_to_end(free_address(), &place.data("node-d"), &with_theirs);
    assert_eq!(exit.status.code(), Some(1), "{exit:?}");
}

#[test]
#[ignore = "long"]
fn gateways_are_killed_and_no_write_is_lost_or_doubled() {
    let (_turn, place, seed) = (alone(), Place::new(), seed());
    let first = place.start("a", &["--workers", "2"]);
    let token = token(&first, "");
    let gateway = |name: &str| place.join(name, &token, &["--stateless", "--workers", "1"]);
    let mut gateways = [gateway("g1"), gateway("g2")];
    let load = Load::start(&gateways.each_ref().map(|gateway| gateway.address), seed);
    for round in 0..4 {
        load.wait_for(CALM_WRITES);
        gateways[round % 2].kill();
        load.wait_for(CALM_WRITES);
        // At the same address, so that its clients find it again.
        gateways[round % 2].start_again();
    }
    load.wait_for(CALM_WRITES);
    let mut books = load.stop();
    books.check(&mut gateways[0].client());
    books.check(&mut first.client());
    for gateway in &gateways {
        let copies = gateway.client().line("QUORATE SHARDS");
        assert!(copies.items().is_empty(), "a gateway holds data: {copies:?}");
    }
}

/// Runs a command that must succeed and returns its output.
fn said(node: &Node, args: &[&str]) -> String {
    let output = run(node, args);
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The shards of a space; none while keys move.
fn shards_of(node: &Node, space: &str) -> Vec<String> {
    let page = said(node, &["space", "show", space]);
    let shards = page.lines().filter_map(|line| line.trim().strip_prefix("shard "));
    let shards = shards.filter_map(|line| line.split(' ').next()).map(str::to_owned);
    if page.contains("settled") { shards.collect() } else { Vec::new() }
}

/// Waits until migrations end and the shard count satisfies `is_wanted`. Returns the first shard.
fn wait_for_shards(node: &Node, space: &str, is_wanted: impl Fn(usize) -> bool) -> String {
    eventually("the space has its shards", || {
        let shards = shards_of(node, space);
        shards.first().filter(|_| is_wanted(shards.len())).cloned()
    })
}

#[test]
#[ignore = "long"]
fn shards_split_and_merge_and_a_space_comes_and_goes_while_clients_write() {
    let (_turn, place, seed) = (alone(), Place::new(), seed());
    // Shards that stay small for thirty load windows are merged.
    let hurried = ["--workers", "1", "--load-window-ms", "200"];
    let first = place.start("a", &hurried);
    let printed = said(&first, &["cluster", "token"]);
    let words: Vec<&str> = printed.split_whitespace().collect();
    let [.., "quorate", "serve", "--join", address, "--token", token] = words[..] else {
        panic!("this lets nobody in: {printed}");
    };
    let token = Token { address: address.into(), token: token.into() };
    let second = place.join("b", &token, &hurried);
    let mut third = place.join("c", &token, &hurried);
    wait_until_healthy(&first);
    let load = Load::named("cart:", &[first.address, second.address, third.address], seed);
    load.wait_for(CALM_WRITES);
    let set = |what: &str| {
        let reply = second.client().line(&format!("QUORATE CLUSTER SET {what}"));
        assert!(!reply.is_error(), "{what}: {reply:?}");
    };
    let step = |what: &str| println!("{what}, longest pause {} ms", load.take_gap_ms());

    said(&second, &["space", "create", "carts", "--prefix", "cart:", "--shards", "1"]);
    // This space waits for the first space's migration to finish.
    said(&third, &["space", "create", "none", "--prefix", "none:"]);
    said(&third, &["space", "drop", "none"]);
    wait_for_shards(&first, "carts", |count| count == 1);
    step("a space came");
    set("SHARD-SIZE 1mb");
    let shard = wait_for_shards(&first, "carts", |count| count >= 3);
    step("it was split");
    let why = said(&third, &["cluster", "explain", &shard]);
    let expected =
        [&format!("shard {shard} of space carts"), "(a)", "(b)", "(c)", "leader", "next: "];
    for words in expected {
        assert!(why.contains(words), "'{words}' is missing: {why}");
    }
    set("SHARD-SIZE 2gb");
    set("SHARD-LOAD 1000000");
    wait_for_shards(&first, "carts", |count| count == 1);
    step("it was merged");
    said(&third, &["space", "drop", "carts", "--keep"]);
    eventually("the space is gone", || {
        (!said(&first, &["space", "list"]).contains("carts")).then_some(())
    });
    step("it went");

    load.wait_for(CALM_WRITES);
    let mut books = load.stop();
    assert_eq!(books.failures(), Vec::<String>::new());
    books.check(&mut second.client());
    // Recover all these shards from the tables and the journal.
    third.kill();
    third.start_again();
    wait_until_healthy(&third);
    books.check(&mut third.client());
}

/// How many replicas of these shards each node has.
fn copies(nodes: &[&Node], shards: &[String]) -> Vec<usize> {
    let copies_at = |node: &&Node| {
        let lines = node.client().line("QUORATE SHARDS");
        let lines = lines.items().iter().map(crate::support::Value::text);
        let shard = |line: String| line.split(' ').next().map(|field| field.replace("shard=", ""));
        lines.filter_map(shard).filter(|shard| shards.contains(shard)).count()
    };
    nodes.iter().map(copies_at).collect()
}

#[test]
#[ignore = "long"]
fn a_space_follows_its_regions_and_lost_replicas_are_rebuilt() {
    let (_turn, place, seed) = (alone(), Place::new(), seed());
    let args = |region| ["--workers", "1", "--region", region];
    let a = place.start("a", &args("eu"));
    let token = token(&a, "");
    let b = place.join("b", &token, &args("eu"));
    let [c, mut d] = ["c", "d"].map(|name| place.join(name, &token, &args("us")));
    wait_until_healthy(&a);
    let load = Load::named("user:", &[&a, &b, &c, &d].map(|node| node.address), seed);
    let words = "space create people --prefix user: --shards 2 --replicas 2 --regions eu";
    said(&a, &words.split(' ').collect::<Vec<_>>());
    wait_for_shards(&a, "people", |count| count == 2);
    let shards = shards_of(&a, "people");
    let wait_for_replicas = |wanted: &[usize]| {
        eventually("all copies are where they should be", || {
            (copies(&[&a, &b, &c, &d], &shards) == wanted).then_some(())
        });
        println!("{wanted:?} copies, longest pause {} ms", load.take_gap_ms());
    };
    wait_for_replicas(&[2, 2, 0, 0]);
    said(&c, &["space", "alter", "people", "--regions", "us"]);
    wait_for_replicas(&[0, 0, 2, 2]);
    load.wait_for(CALM_WRITES);
    let mut books = load.stop();
    assert_eq!(books.failures(), Vec::<String>::new());
    said(&b, &["space", "alter", "people", "--regions", "any", "--replicas", "3"]);
    let all = |nodes: &[&Node]| {
        let is_there = || (copies(nodes, &shards).iter().sum::<usize>() == 6).then_some(());
        eventually("there are three copies of each shard", is_there);
    };
    all(&[&a, &b, &c, &d]);
    // Wait until the new nodes are voters.
    wait_until_healthy(&a);
    assert!(!b.client().line("QUORATE CLUSTER SET REPAIR-AFTER 1").is_error());
    d.kill();
    all(&[&a, &b, &c]);
    books.check(&mut a.client());
}

/// The last node to stop may have pending writes and no quorum to commit them.
#[test]
#[ignore = "long"]
fn all_nodes_can_stop_at_once() {
    let (_turn, place) = (alone(), Place::new());
    let first = place.start("a", &["--workers", "1"]);
    let token = token(&first, "");
    let join = |name| place.join(name, &token, &["--workers", "1"]);
    let mut nodes = [join("b"), join("c"), first];
    for _ in 0..8 {
        wait_until_healthy(&nodes[0]);
        nodes.iter().for_each(|node| node.signal(Signal::TERM));
        for node in &mut nodes {
            assert!(node.wait().status.success());
        }
        nodes.iter_mut().for_each(Node::start_again);
    }
}

#[test]
#[ignore = "long"]
fn a_survivor_recovers_from_a_permanently_lost_majority() {
    let (_turn, place, seed) = (alone(), Place::new(), seed());
    let mut first = place.start("a", &["--workers", "1"]);
    let before = token(&first, "");
    let mut second = place.join("b", &before, &["--workers", "1"]);
    let third = place.join("c", &before, &["--workers", "2"]);
    wait_until_healthy(&third);
    let load = Load::start(&[first.address, second.address, third.address], seed);
    load.wait_for(CALM_WRITES);
    let mut books = load.stop();
    // Wait until followers report that they have every acknowledged write.
    wait_until_healthy(&third);
    books.check(&mut third.client());
    first.kill();
    second.kill();
    let asked = run(&third, &["recover"]);
    let text = String::from_utf8_lossy(&asked.stdout).into_owned();
    assert!(!asked.status.success() && text.contains("17 shards without a majority"), "{text}");
    assert!(text.contains("run it again with --yes"), "{text}");
    assert!(third.client().line("SET k v").text().starts_with("NOQUORUM"));
    let done = run(&third, &["recover", "--yes"]);
    assert!(done.status.success(), "{done:?}");
    eventually("it takes writes", || {
        (third.client().line("SET k v").bytes() == b"OK").then_some(())
    });
    books.check(&mut third.client());
    let again = run(&third, &["recover", "--yes"]);
    assert!(String::from_utf8_lossy(&again.stdout).contains("nothing to recover"), "{again:?}");
    // A removed node that returns with its old data is rejected, and new nodes replace it.
    let exit = run_to_end(free_address(), &place.data("b"), &["--workers", "1"]);
    assert!(exit.stderr.contains("was removed from the cluster"), "{exit:?}");
    let now = token(&third, "");
    let _new = [place.join("d", &now, &[]), place.join("e", &now, &[])];
    wait_until_healthy(&third);
}

//! Nodes started from copied data directories while the original cluster is reachable.

use crate::support::members::{Place, run, token, wait_until_healthy};
use crate::support::node::{Launch, quorate};
use crate::support::{Node, eventually, free_address};
use std::path::Path;
use std::process::Command;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Three nodes that have a key, stopped; and a backup of them.
fn backed_up(place: &Place) -> [Node; 3] {
    let first = place.start("a", &["--workers", "1"]);
    let token = token(&first, "");
    let [second, third] = ["b", "c"].map(|name| place.join(name, &token, &["--workers", "1"]));
    let mut nodes = [first, second, third];
    wait_until_healthy(&nodes[0]);
    assert_eq!(nodes[0].client().line("SET k first").bytes(), b"OK");
    for node in &mut nodes {
        assert!(node.terminate().status.success());
    }
    for name in NAMES {
        copy(place, name, &format!("backup-{name}"));
    }
    nodes
}

fn copy(place: &Place, from: &str, to: &str) {
    let (from, to) = (place.data(from), place.data(to));
    let _ = std::fs::remove_dir_all(&to);
    let copied = Command::new("cp").arg("-a").args([&from, &to]).status();
    assert!(copied.expect("cp runs").success());
}

fn start_again(nodes: &mut [Node; 3]) {
    nodes.iter_mut().for_each(Node::start_again);
    wait_until_healthy(&nodes[0]);
}

/// Each node takes a write, and all show it.
fn check_agreement(nodes: &[Node; 3], value: &str) {
    for (at, node) in nodes.iter().enumerate() {
        let value = format!("{value}-{at}");
        assert_eq!(node.client().line(&format!("SET k {value}")).bytes(), b"OK");
        for other in nodes {
            assert_eq!(other.client().line("GET k").text(), value);
        }
    }
}

#[test]
#[ignore = "long"]
fn a_running_cluster_does_not_notice_copies_of_itself() {
    let place = Place::new();
    let mut live = backed_up(&place);
    start_again(&mut live);
    let mut copies = NAMES.map(|name| {
        let data = format!("copy-{name}");
        copy(&place, &format!("backup-{name}"), &data);
        let args = ["--peer-listen", &free_address().to_string()];
        Node::spawn(free_address(), Launch::new(&place.data(&data), &args))
    });
    for copy in &copies {
        eventually("a copy is told that it is one", || {
            copy.stderr().contains("another process of this node").then_some(())
        });
        assert!(!copy.stderr().contains("linked with node"), "it was taken for a node");
    }
    check_agreement(&live, "during");
    copies.iter_mut().for_each(|copy| drop(copy.kill()));
    check_agreement(&live, "after");
    assert!(run(&live[0], &["status"]).status.success());

    // A copy at another address stays rejected, also while the original is down.
    assert!(live[2].terminate().status.success());
    let mut clone = place.start("backup-c", &["--workers", "1"]);
    eventually("it is told", || {
        clone.stderr().contains("this process is turned away").then_some(())
    });
    eventually("a node tells whom it has turned away", || {
        live.iter().any(|node| node.stderr().contains("is turned away")).then_some(())
    });
    eventually("its workers know", || {
        let status = run(&clone, &["status"]).stdout;
        let is_its_row = |line: &str| line.contains("  turned away");
        String::from_utf8_lossy(&status).lines().any(is_its_row).then_some(())
    });
    assert_eq!(live[0].client().line("GET k").text(), "after-2");
    assert!(!clone.kill().stderr.contains("This node restarts"));
    live[2].start_again();
    wait_until_healthy(&live[0]);

    // Restoring all nodes together is allowed.
    live.iter_mut().for_each(|node| drop(node.kill()));
    for name in NAMES {
        copy(&place, &format!("backup-{name}"), name);
    }
    start_again(&mut live);
    assert_eq!(live[1].client().line("GET k").text(), "first");
}

#[test]
#[ignore = "long"]
fn a_node_whose_volume_is_rolled_back_catches_up_before_it_votes() {
    let place = Place::new();
    let mut live = backed_up(&place);
    start_again(&mut live);
    for (round, rolled_back) in [2, 0].into_iter().enumerate() {
        // Only two nodes have the write, and one of them forgets it.
        let (behind, witness) = (1, 2 - rolled_back);
        live[behind].kill();
        let set = format!("SET k {round}");
        eventually("it is written", || {
            (live[witness].client().line(&set).bytes() == b"OK").then_some(())
        });
        live[rolled_back].kill();
        copy(&place, &format!("backup-{}", NAMES[rolled_back]), NAMES[rolled_back]);
        live[rolled_back].start_again();
        live[behind].start_again();
        eventually("it notices", || {
            live[rolled_back].stderr().contains("This node restarts").then_some(())
        });
        wait_until_healthy(&live[witness]);
        live[witness].kill();
        eventually("the other two serve it", || {
            let reply = live[rolled_back].client().line("GET k").text();
            assert!(reply != "first" && (round == 0 || reply != "0"), "an old value: {reply}");
            (reply == round.to_string()).then_some(())
        });
        live[witness].start_again();
        wait_until_healthy(&live[witness]);
    }
}

#[test]
#[ignore = "long"]
fn a_rolled_back_node_catches_up_if_its_only_replica_has_been_replicated_since() {
    let place = Place::new();
    let mut live = backed_up(&place);
    start_again(&mut live);
    let create = ["space", "create", "x", "--prefix", "x:", "--replicas", "1", "--shards", "3"];
    let replicas = |node: &Node| node.client().line("QUORATE SHARDS").items().len();
    let before = replicas(&live[0]);
    assert!(run(&live[0], &create).status.success());
    let sole = eventually("it has a replica", || live.iter().position(|it| replicas(it) > before));
    wait_until_healthy(&live[0]);
    assert!(live[sole].terminate().status.success());
    copy(&place, NAMES[sole], "snapshot");
    live[sole].start_again();
    wait_until_healthy(&live[0]);
    assert!(run(&live[0], &["space", "alter", "x", "--replicas", "3"]).status.success());
    eventually("it is replicated", || {
        live.iter().all(|it| replicas(it) == before + 3).then_some(())
    });
    wait_until_healthy(&live[0]);
    assert_eq!(live[0].client().line("SET x:k new").bytes(), b"OK");
    live[sole].kill();
    copy(&place, "snapshot", NAMES[sole]);
    live[sole].start_again();
    eventually("it restarts", || live[sole].stderr().contains("This node restarts").then_some(()));
    wait_until_healthy(&live[(sole + 1) % 3]);
    assert_eq!(live[sole].client().line("GET x:k").text(), "new");
}

#[test]
#[ignore = "long"]
fn a_rolled_back_node_that_has_become_an_only_replica_leaves_room_for_its_newest_directory() {
    let place = Place::new();
    let mut live = backed_up(&place);
    start_again(&mut live);
    let replicas = |node: &Node| node.client().line("QUORATE SHARDS").items().len();
    let before = replicas(&live[0]);
    let create = "space create e --prefix e: --consistency eventual --shards 1";
    assert!(run(&live[0], &Vec::from_iter(create.split(' '))).status.success());
    eventually("it is replicated", || live.iter().all(|it| replicas(it) > before).then_some(()));
    wait_until_healthy(&live[0]);
    for (at, name) in NAMES.into_iter().enumerate() {
        assert!(live[at].terminate().status.success());
        copy(&place, name, &format!("snapshot-{name}"));
        live[at].start_again();
        wait_until_healthy(&live[at]);
    }
    assert!(run(&live[0], &["space", "alter", "e", "--replicas", "1"]).status.success());
    let sole = eventually("one replica is left", || {
        let holders = Vec::from_iter((0..3).filter(|at| replicas(&live[*at]) > before));
        (holders.len() == 1).then(|| holders[0])
    });
    wait_until_healthy(&live[0]);
    assert_eq!(live[sole].client().line("SET e:k new").bytes(), b"OK");
    live[sole].kill();
    copy(&place, NAMES[sole], "newest");
    copy(&place, &format!("snapshot-{}", NAMES[sole]), NAMES[sole]);
    live[sole].start_again();
    eventually("it refuses", || live[sole].stderr().contains("newest directory").then_some(()));
    live[sole].kill();
    let check = |args: &[&Path]| {
        let output = crate::support::node::quorate()
            .arg("check")
            .arg(place.data(NAMES[sole]))
            .args(args)
            .output();
        output.expect("the binary runs").status.code()
    };
    assert_eq!(check(&[]), Some(3));
    assert_eq!(check(&[Path::new("--salvage"), &place.data("salvaged")]), Some(1));
    copy(&place, "newest", NAMES[sole]);
    live[sole].start_again();
    wait_until_healthy(&live[(sole + 1) % 3]);
    assert_eq!(live[sole].client().line("GET e:k").text(), "new");
}

#[test]
#[ignore = "long"]
fn copies_become_a_cluster_of_their_own_beside_the_original() {
    let place = Place::new();
    let mut live = backed_up(&place);
    // One directory at a time, as on separate machines.
    for name in NAMES {
        let copy = place.data(&format!("backup-{name}"));
        let drill = || quorate().arg("drill").arg(&copy).output().expect("the binary runs");
        for output in [drill(), drill()] {
            let said = String::from_utf8_lossy(&output.stdout);
            assert!(
                said.contains("of the cluster 'quorate-drill', which is separate"),
                "{output:?}"
            );
        }
    }
    start_again(&mut live);
    let first = place.start("backup-a", &["--workers", "1"]);
    let printed = first.stdout();
    let peers = printed.lines().find_map(|line| line.trim().strip_prefix("peers"));
    let address = peers.and_then(|peers| peers.trim().strip_prefix("at ")).expect("it is printed");
    let join = |name| place.start(name, &["--workers", "1", "--join", address]);
    let copies = [join("backup-b"), join("backup-c")];
    let [second, third] = copies;
    let copies = [first, second, third];
    wait_until_healthy(&copies[0]);
    assert_eq!(copies[2].client().line("GET k").text(), "first");
    check_agreement(&copies, "copy");
    check_agreement(&live, "live");
    assert_eq!(copies[0].client().line("GET k").text(), "copy-2");
    for node in live.iter().chain(&copies) {
        let list = run(node, &["node", "list"]);
        let list = String::from_utf8_lossy(&list.stdout).into_owned();
        let is_copy = node.launch.data.to_string_lossy().contains("backup");
        assert_eq!(list.contains("backup-a"), is_copy, "{list}");
        let log = node.stderr();
        assert!(
            !log.contains("turned away")
                && !log.contains("is rejected")
                && !log.contains("rejected a "),
            "{log}"
        );
    }
}

//! Which process may act as a member: copies, divided lists, moved, removed and unused nodes.

use crate::support::members::{
    Place, output, run, subscribe, token, wait_for, wait_until_disconnected, wait_until_healthy,
};
use crate::support::node::{Launch, quorate, run_to_end};
use crate::support::{
    Client, Node, TIMEOUT, alone, eventually, free_address, free_addresses, http,
};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

/// Nodes that share `--members` and a secret. The fourth is not listed.
struct Set {
    place: Place,
    peers: Vec<SocketAddr>,
    members: Vec<SocketAddr>,
    secret: &'static str,
}

impl Set {
    fn new() -> Self {
        let peers = free_addresses(4);
        Self {
            place: Place::new(),
            members: peers[..3].to_vec(),
            peers,
            secret: "0123456789abcdef",
        }
    }

    fn data(&self, at: usize) -> std::path::PathBuf {
        self.place.data(&at.to_string())
    }

    fn launch(&self, at: usize) -> Launch {
        let members = Vec::from_iter(self.members.iter().map(ToString::to_string)).join(",");
        let peer = self.peers[at];
        let line = format!(
            "--workers 1 --shards 2 --name n{at} --members {members} --peer-listen {peer} --advertise {peer}"
        );
        let env = vec![("QUORATE_CLUSTER_SECRET", self.secret.into())];
        Launch { env, ..Launch::new(&self.data(at), &Vec::from_iter(line.split(' '))) }
    }

    fn spawn(&self, at: usize) -> Node {
        Node::spawn(free_address(), self.launch(at))
    }

    fn start(&self) -> [Node; 3] {
        let nodes = [0, 1, 2].map(|at| self.spawn(at));
        settle(&nodes);
        nodes
    }

    /// Copies the directories of stopped nodes to a set at other addresses.
    fn copy(&self) -> Self {
        let other = Self::new();
        (0..3).for_each(|at| copy(&self.data(at), &other.data(at)));
        other
    }
}

pub(crate) fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs").success());
}

/// Runs `snapshot` while the nodes are paused, so that a copy has their latest starts.
fn paused<T>(nodes: &[Node], snapshot: impl FnOnce() -> T) -> T {
    nodes.iter().for_each(|node| node.signal(rustix::process::Signal::STOP));
    let taken = snapshot();
    nodes.iter().for_each(|node| node.signal(rustix::process::Signal::CONT));
    taken
}

fn settle(nodes: &[Node]) {
    nodes.iter().for_each(|node| expect(node, "SET settled 1", "OK"));
    wait_until_healthy(&nodes[0]);
}

/// Follows the advice of `status` until no replaced member is left.
fn give_up_volume(node: &Node) {
    eventually("the replaced member is removed", || {
        let page = String::from_utf8(run(node, &["status"]).stdout).ok()?;
        if let Some((_, rest)) = page.split_once("quorate node remove ") {
            run(node, &["node", "remove", rest.split_whitespace().next()?]);
        }
        page.contains("healthy: 3 nodes").then_some(())
    });
}

fn expect(node: &Node, line: &str, reply: &str) {
    eventually(line, || {
        let mut client = Client::connect(node.address, TIMEOUT).ok()?;
        (client.try_call(&Vec::from_iter(line.split(' '))).ok()?.text() == reply).then_some(())
    });
}

#[test]
#[ignore = "long"]
fn copies_stay_rejected_while_the_original_is_rolled_until_an_operator_decides() {
    let (_turn, production) = (alone(), Set::new());
    let mut live = production.start();
    let [staging, mut same_list] = paused(&live, || [production.copy(), production.copy()]);
    same_list.members.clone_from(&production.members);
    live[0].terminate();
    let mut copies = [&staging, &same_list].map(|set| [0, 1, 2].map(|at| set.spawn(at)));
    copies.iter().for_each(|set| set[0].wait_for_refusal("run on a copy"));
    live[0].start_again();
    copies.iter().flatten().for_each(|copy| copy.wait_for_refusal("is a copy"));
    for at in 0..3 {
        live[at].terminate();
        assert!(!copies[1][at].kill().stderr.contains("linked with"));
        copies[1][at] = same_list.spawn(at);
        copies[1][at].wait_for_refusal("is a copy");
        live[at].start_again();
        settle(&live);
    }
    drop(copies);
    expect(&live[0], "SET k production", "OK");
    let drill = quorate().arg("drill").args([0, 1, 2].map(|at| staging.data(at))).output();
    assert!(drill.unwrap().status.success());
    expect(&staging.start()[0], "SET k staging NX", "OK");
    live.iter().for_each(|node| expect(node, "GET k", "production"));

    let mut successor = paused(&live, || production.copy());
    successor.members[..2].copy_from_slice(&production.members[..2]);
    let copy = successor.spawn(2);
    copy.wait_for_refusal("is a copy");
    live[2] = copy;
    std::fs::remove_file(successor.data(2).join("REJECTED")).unwrap();
    settle(&live);
}

#[test]
#[ignore = "long"]
fn copies_that_start_while_the_original_is_down_never_contact_it() {
    let (_turn, production) = (alone(), Set::new());
    drop(production.start());
    let staging = production.copy();
    let mut copies = [0, 1].map(|at| staging.spawn(at));
    expect(&copies[0], "SET k staging", "OK");
    let last = Node::launch(free_address(), production.launch(2));
    copies[0].terminate();
    copies[0].start_again();
    expect(&copies[0], "GET k", "staging");
    assert!(!last.stderr().contains("linked with"));
    let live = [production.spawn(0), production.spawn(1), last];
    settle(&live);
    expect(&live[2], "SET k production NX", "OK");
}

#[test]
#[ignore = "long"]
fn the_secret_the_list_and_the_addresses_can_change() {
    let (_turn, mut set) = (alone(), Set::new());
    let mut nodes = set.start();
    expect(&nodes[0], "SET k v", "OK");
    set.secret = "another secret of the cluster";
    for at in 0..3 {
        nodes[at].kill();
        if at > 0 {
            set.peers[at] = free_address();
            set.members[at] = set.peers[at];
        }
        nodes[at] = set.spawn(at);
        settle(&nodes);
    }
    drop(nodes);
    set.peers = free_addresses(4);
    set.members.clone_from(&set.peers);
    let nodes = [0, 1, 2, 3].map(|at| set.spawn(at));
    settle(&nodes);
    expect(&nodes[3], "GET k", "v");
}

#[test]
#[ignore = "long"]
fn no_minority_of_the_list_serves_beside_another_cluster() {
    let (_turn, set) = (alone(), Set::new());
    for at in 0..2 {
        let node = Node::start(&set.data(at), &["--peer-listen", &set.peers[at].to_string()]);
        expect(&node, &format!("SET k {at}"), "OK");
        token(&node, "");
    }
    let first = set.spawn(0);
    expect(&first, "GET k", "0");
    wait_for(&first, "status", "only 1 of the 3 nodes");
    assert!(!run(&first, &["status"]).status.success());
    let second = set.spawn(1);
    for node in [&first, &second] {
        node.wait_for_refusal("different clusters");
    }
    drop(second);
    std::fs::rename(set.data(1), set.data(2)).unwrap();
    let second = set.spawn(1);
    expect(&second, "GET k", "0");
    let third = set.spawn(2);
    third.wait_for_refusal("different clusters");
    expect(&first, "SET k majority", "OK");
}

#[test]
#[ignore = "long"]
fn a_removed_node_joins_again_on_its_old_volume_but_not_by_itself() {
    let (_turn, set) = (alone(), Set::new());
    let nodes = set.start();
    let mut launch = set.launch(3);
    launch.env.push(("KUBERNETES_SERVICE_HOST", "unused".into()));
    let mut pod = Node::launch(free_address(), launch);
    for (is_running, rotates) in [(true, false), (false, false), (false, true)] {
        wait_for(&nodes[0], "status", "healthy: 4 nodes");
        assert!(run(&nodes[0], &["node", "drain", "n3", "--wait"]).status.success());
        if !is_running {
            pod.terminate();
        }
        eventually("it is removed", || {
            run(&nodes[0], &["node", "remove", "n3"]).status.success().then_some(())
        });
        if is_running {
            pod.wait_for_refusal("was removed");
            assert!(pod.terminate().status.success());
        } else if rotates {
            let refused = run(&nodes[0], &["cluster", "rotate-ca"]);
            let why = String::from_utf8_lossy(&refused.stderr);
            assert!(!refused.status.success() && why.contains("would still admit"), "{why}");
            assert!(output(&nodes[0], "cluster rotate-ca --keep-secret").contains("now invalid"));
        }
        let mut subscriber = subscribe(&nodes[1]);
        pod.start_again();
        expect(&pod, "GET settled", "1");
        if !is_running && !rotates {
            // The node cannot know whether its last process accepted messages after the removal.
            wait_until_disconnected(&mut subscriber);
        }
    }
}

#[test]
#[ignore = "long"]
fn unreplicated_writes_can_be_read_after_an_operator_has_given_them_up() {
    let (_turn, set) = (alone(), Set::new());
    let mut nodes = set.start();
    output(&nodes[0], "space create likes --prefix like: --consistency eventual --shards 1");
    crate::eventual::wait_for_replicas(&nodes[0], 3);
    nodes[..2].iter_mut().for_each(|node| drop(node.kill()));
    expect(&nodes[2], "SET like:k alone", "OK");
    nodes[2].kill();
    std::fs::rename(set.data(2), set.data(3)).unwrap();
    nodes.iter_mut().for_each(Node::start_again);
    give_up_volume(&nodes[0]);
    settle(&nodes);
    nodes[2].terminate();
    std::fs::remove_dir_all(set.data(2)).unwrap();
    std::fs::rename(set.data(3), set.data(2)).unwrap();
    nodes[2].start_again();
    assert!(nodes[2].stderr().contains("eventual writes that the cluster lacks"));
    give_up_volume(&nodes[0]);
    settle(&nodes);
    copy(&set.data(2).join("previous-node"), &set.place.data("old"));
    assert!(quorate().arg("drill").arg(set.place.data("old")).output().unwrap().status.success());
    expect(&set.place.start("old", &["--workers", "1"]), "GET like:k", "alone");
}

#[test]
#[ignore = "long"]
fn a_returning_volume_takes_its_place_back_with_all_its_data() {
    let (_turn, set) = (alone(), Set::new());
    let mut third = set.launch(2);
    third.args.extend(["--region", "us"].map(String::from));
    let mut nodes = [set.spawn(0), set.spawn(1), Node::spawn(free_address(), third)];
    settle(&nodes);
    output(&nodes[0], "space create likes --prefix like: --consistency eventual --shards 1");
    output(&nodes[0], "space create one --prefix one: --regions us --replicas 1 --shards 1");
    wait_for(&nodes[0], "status --json", r#""moves": []"#);
    settle(&nodes);
    expect(&nodes[0], "SET one:k v", "OK");
    crate::eventual::wait_for_replicas(&nodes[0], 3);
    nodes[..2].iter_mut().for_each(|node| drop(node.kill()));
    expect(&nodes[2], "SET like:k alone", "OK");
    nodes[2].kill();
    std::fs::rename(set.data(2), set.data(3)).unwrap();
    nodes.iter_mut().for_each(Node::start_again);
    wait_for(&nodes[0], "status", "only shards with a majority can be rebuilt");
    nodes[2].terminate();
    std::fs::remove_dir_all(set.data(2)).unwrap();
    std::fs::rename(set.data(3), set.data(2)).unwrap();
    nodes[2].start_again();
    expect(&nodes[0], "GET one:k", "v");
    expect(&nodes[0], "GET like:k", "alone");
    give_up_volume(&nodes[0]);
    settle(&nodes);
    assert!(!output(&nodes[0], "node list").contains("-lost-"));
}

#[test]
#[ignore = "long"]
fn an_eventual_shard_waits_for_its_only_volume_even_at_another_address() {
    let (_turn, mut set) = (alone(), Set::new());
    let mut third = set.launch(2);
    third.args.extend(["--region", "us"].map(String::from));
    let mut nodes = [set.spawn(0), set.spawn(1), Node::spawn(free_address(), third)];
    settle(&nodes);
    output(
        &nodes[0],
        "space create one --prefix one: --consistency eventual --regions us --replicas 1",
    );
    wait_for(&nodes[0], "status --json", r#""moves": []"#);
    settle(&nodes);
    expect(&nodes[0], "SET one:k v", "OK");
    nodes[2].terminate();
    std::fs::rename(set.data(2), set.data(3)).unwrap();
    nodes[2].start_again();
    wait_for(&nodes[0], "node list", "n2-lost-");
    assert!(nodes[0].client().line("GET one:k").is_error());
    nodes[2].terminate();
    std::fs::remove_dir_all(set.data(2)).unwrap();
    std::fs::rename(set.data(3), set.data(2)).unwrap();
    (set.peers[2], set.members[2]) = (set.peers[3], set.peers[3]);
    nodes[2] = set.spawn(2);
    expect(&nodes[0], "GET one:k", "v");
    give_up_volume(&nodes[0]);
    settle(&nodes);
    assert_eq!(nodes[0].client().line("GET one:k").text(), "v");
}

#[test]
#[ignore = "long"]
fn a_cluster_moves_node_by_node_to_a_list_of_new_addresses() {
    let (_turn, mut set) = (alone(), Set::new());
    let mut nodes = set.start();
    set.peers = free_addresses(3);
    set.members.clone_from(&set.peers);
    for at in 0..3 {
        nodes[at].kill();
        nodes[at] = set.spawn(at);
        settle(&nodes);
    }
}

#[test]
#[ignore = "long"]
fn empty_nodes_that_wait_for_a_majority_do_not_block_its_recovery() {
    let (_turn, set) = (alone(), Set::new());
    let mut nodes = set.start();
    nodes[1..].iter_mut().for_each(|node| drop(node.kill()));
    for at in [1, 2] {
        std::fs::remove_dir_all(set.data(at)).unwrap();
        nodes[at] = Node::spawn(nodes[at].address, set.launch(at));
    }
    nodes[1..].iter().for_each(|node| node.wait_for_refusal(""));
    let recovery = run(&nodes[0], &["recover", "--yes"]);
    assert!(recovery.status.success(), "{recovery:?}");
    settle(&nodes);
}

#[test]
#[ignore = "long"]
fn an_unlisted_member_prevents_a_second_founding() {
    let (_turn, set) = (alone(), Set::new());
    let mut nodes = set.start();
    let unlisted = set.spawn(3);
    expect(&unlisted, "GET settled", "1");
    nodes.iter_mut().for_each(|node| drop(node.kill()));
    (0..3).for_each(|at| std::fs::remove_dir_all(set.data(at)).unwrap());
    for node in [0, 1, 2].map(|at| set.spawn(at)).iter() {
        node.wait_for_refusal("node 4 of their cluster still runs");
    }
}

#[test]
fn a_waiting_node_says_why_and_stops_on_a_signal() {
    let (set, routes) = (Set::new(), free_address());
    let mut launch = set.launch(0);
    launch.args.extend(["--http".into(), routes.to_string()]);
    let mut node = Node::spawn(free_address(), launch);
    let missing = set.peers[1].to_string();
    node.wait_for_refusal(&missing);
    let (code, _, body) = http::get(routes, "/health");
    assert!(code == 503 && body.contains(&missing), "{body}");
    assert_eq!(http::get(routes, "/health/live").0, 200);
    let status = output(&node, "status");
    assert!(status.contains(&missing) && status.contains("does not serve"), "{status}");
    assert!(node.terminate().status.success());
}

#[test]
fn a_node_that_has_run_joins_unless_it_holds_something() {
    let (place, args) = (Place::new(), ["--workers", "1", "--shards", "1"]);
    let first = place.start("a", &args);
    let token = token(&first, "");
    for (name, lines) in [
        ("key", &["SELECT 3", "SET k v"][..]),
        ("user", &["ACL SETUSER ann on"]),
        ("password", &["CONFIG SET requirepass word"]),
    ] {
        let node = place.start(name, &args);
        let mut client = node.client();
        lines.iter().for_each(|line| assert_eq!(client.line(line).text(), "OK"));
        drop(node);
        let join = ["--join", &token.address, "--token", &token.token];
        let exit = run_to_end(free_address(), &place.data(name), &join);
        assert!(exit.stderr.contains("only a node without data"), "{exit:?}");
    }
    expect(&first, "SET k v", "OK");
    drop(place.start("b", &args));
    expect(&place.join("b", &token, &args), "GET k", "v");
    let joined = place.join("password", &token, &["--requirepass", "word"]);
    assert!(joined.stderr().contains("joined the cluster"));
}

#[test]
#[ignore = "long"]
fn a_new_static_cluster_starts_with_replace_and_rejects_copies() {
    let (_turn, place, at) = (alone(), Place::new(), free_addresses(5));
    let spawn = |data: &str, node: usize, first: usize, listen: usize| {
        let line = format!(
            "--workers 1 --replace --node {node} --peers 1={},2={},3={} --peer-listen {}",
            at[first], at[1], at[2], at[listen]
        );
        Node::spawn(
            free_address(),
            Launch::new(&place.data(data), &Vec::from_iter(line.split(' '))),
        )
    };
    let first = spawn("a", 1, 0, 0);
    first.wait_for_refusal("--replace");
    let nodes = [first, spawn("b", 2, 0, 1), spawn("c", 3, 0, 2)];
    settle(&nodes);
    paused(&nodes, || ["x", "y"].map(|name| copy(&place.data("a"), &place.data(name))));
    settle(&nodes);
    spawn("x", 1, 0, 3).wait_for_refusal("answered at the node's address");
    spawn("y", 1, 4, 4).wait_for_refusal("was connected to the cluster");
}

/// Only Linux has all of 127.0.0.0/8.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "long"]
fn nodes_on_one_machine_follow_its_new_address() {
    let (_turn, place) = (alone(), Place::new());
    let mut nodes = crate::support::members::joined(&place, &["--workers", "1"]);
    nodes.iter_mut().for_each(|node| drop(node.kill()));
    for node in &mut nodes {
        let listen = &mut node.launch.args[3];
        *listen = format!("127.0.0.77:{}", listen.parse::<SocketAddr>().unwrap().port());
        node.start_again();
    }
    settle(&nodes);
}

#[cfg(target_os = "linux")]
#[test]
fn a_node_whose_name_leads_elsewhere_is_dialled_where_it_calls_from() {
    let (place, args) = (Place::new(), ["--workers", "1", "--shards", "1"]);
    let first = place.start("a", &args);
    expect(&first, "SET k v", "OK");
    // The resolver turns this name into a loopback address without asking a server.
    let second =
        place.join("b", &token(&first, ""), &["--workers", "1", "--advertise", "0x7f00004d"]);
    expect(&second, "GET k", "v");
}

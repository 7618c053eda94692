//! Three regions with 80 ms round trips share an eventual space. redis-py writes on both sides of a
//! partition, and the replicas must converge afterwards (`clients/redis_py_regions.py`).
//!
//! That needs root and `ip`, as each node has a network of its own. Other tests place the leaders,
//! voters and readers of strong spaces.

use crate::support::http::get;
use crate::support::load::Load;
use crate::support::members::{Place, run, token, wait_for, wait_until_healthy};
use crate::support::network::Network;
use crate::support::network::within;
use crate::support::node::{Launch, quorate};
use crate::support::{Node, eventually};
use quorate_rig::Relay;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const REGIONS: [&str; 3] = ["europe", "america", "asia"];

/// The region that is cut off; the script knows it as the last one.
const ISLAND: usize = 2;

const HTTP_PORT: u16 = 8080;

const ONE_WAY: Duration = Duration::from_millis(40);

#[test]
#[ignore = "needs root, ip and redis-py"]
fn both_sides_of_a_partition_accept_writes_and_converge() {
    let network = Network::new();
    let place = Place::new();
    let (nodes, _relays) = start(&network, &place);
    let create = ["space", "create", "shop", "--prefix", "shop:", "--consistency", "eventual"];
    let made = run(&nodes[0], &[&create[..], &["--shards", "2"]].concat());
    assert!(made.status.success(), "{made:?}");
    // Three replicas, none retired, and no keys left in the strong space.
    wait_for(&nodes[0], "status", "shop 3 0 0 ");
    wait_until_healthy(&nodes[0]);
    clients("together", &nodes);

    network.cut(ISLAND);
    clients("apart", &nodes);
    wait_for(&nodes[0], "status", "node 3 cannot reach a majority");
    let strong = nodes[ISLAND].client().line("SET elsewhere 1");
    assert!(strong.is_error(), "the default space is strong: {strong:?}");
    check_backup(&nodes, &place);

    network.heal(ISLAND);
    clients("healed", &nodes);
    // Nor is any key unsettled.
    wait_for(&nodes[ISLAND], "status", "shop 3 0 0 0 ");
}

#[test]
#[ignore = "needs root and ip"]
fn a_third_node_carries_a_broken_link_unless_a_residency_rule_excludes_it() {
    let (network, place) = (Network::new(), Place::new());
    let (nodes, _relays) = start(&network, &place);
    wait_until_healthy(&nodes[0]);
    wait_for(&nodes[0], "space alter default --leaders america", "altered");
    wait_for(&nodes[0], "space show default", "leaders by region: america 16");
    let health = |at: usize, space: &str| {
        get(SocketAddr::new(nodes[at].address.ip(), HTTP_PORT), &format!("/health?space={space}"))
    };
    assert_eq!([health(0, "database-15").0, health(0, "database-16").0], [200, 404]);

    let load = Load::named("", &[nodes[ISLAND].address], 1);
    let (mut subscriber, mut publisher) = (nodes[ISLAND].client(), nodes[1].client());
    subscriber.line("SUBSCRIBE news");
    network.part(1, ISLAND);
    publisher.line("PUBLISH news around");
    assert_eq!(subscriber.read().unwrap().items()[2].text(), "around");
    wait_for(&nodes[0], "status", "node 1 carries their traffic");
    load.wait_for(10);
    network.rejoin(1, ISLAND);
    wait_until_healthy(&nodes[0]);
    load.wait_for(10);
    load.stop().check(&mut publisher);

    wait_for(
        &nodes[0],
        "space create far --prefix far: --regions america,asia --strict --shards 1",
        "far",
    );
    wait_until_healthy(&nodes[0]);
    wait_for(&nodes[0], "space show default", "leaders by region: america 16");
    network.part(1, ISLAND);
    eventually("the node is not ready", || {
        // An idle shard sleeps, and then elects the node that has both links.
        publisher.line("INCR busy");
        let (code, _, body) = health(ISLAND, "default");
        (code == 503 && body.contains("no reachable leader")).then_some(())
    });
    eventually("a node with all links is ready", || (health(0, "default").0 == 200).then_some(()));
    network.rejoin(1, ISLAND);
    eventually("the node is ready again", || (health(ISLAND, "default").0 == 200).then_some(()));
}

#[test]
#[ignore = "long"]
fn leaders_voters_and_readers_are_placed_and_survive_a_restore_and_a_recovery() {
    let place = Place::new();
    let mut eu = place.start("eu", &["--region", "eu"]);
    let invitation = token(&eu, "");
    let [us, _ap] = ["us", "ap"].map(|name| place.join(name, &invitation, &["--region", name]));
    wait_until_healthy(&eu);
    let succeed = |line: &str| {
        let output = run(&us, &Vec::from_iter(line.split(' ')));
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    succeed("space alter default --leaders ap");
    wait_for(&us, "space show default", "leaders by region: ap 16 voters");

    let made = succeed(
        "space create prices --prefix price: --shards 2 --replicas 1 --voters eu \
         --readers us,ap,sa --stale 2s",
    );
    assert!(made.contains("region 'sa' has no node"), "{made}");
    let show = "space show prices";
    wait_for(&us, show, "state settled");
    wait_for(&us, show, "voters by region: eu 2 readers by region: ap 2, us 2");
    wait_for(&us, show, "2 of 2 shards lack a reader in sa; usable nodes there: 0");
    let page = succeed("space show prices");
    let shard = page.split_whitespace().skip_while(|word| *word != "shard").nth(1).unwrap();
    wait_for(&us, &format!("cluster explain {shard}"), ": reader;");
    assert_eq!(us.client().line("INCR price:1").number(), Some(1));

    let (url, data) = (place.data("backup"), place.data("restored"));
    succeed(&format!("backup create {}", url.display()));
    let restored = quorate().arg("restore").arg(&url).arg("--data").arg(&data).output();
    assert!(restored.as_ref().is_ok_and(|it| it.status.success()), "{restored:?}");
    let restored = place.start("restored", &[]);
    wait_for(&restored, "space list", "settled any eu us,ap,sa 2000ms");

    eu.kill();
    eventually("it recovers", || {
        run(&us, &["recover", "--yes"]);
        (us.client().line("GET price:1").text() == "1").then_some(())
    });
    for node in [&us, &restored] {
        assert_eq!(eventually("it serves", || node.client().line("INCR price:1").number()), 2);
    }
}

/// Checks that a backup taken during the partition has the writes of both sides.
fn check_backup(nodes: &[Node], place: &Place) {
    let add = |at: usize, by: &str| nodes[at].client().line(&format!("INCRBY shop:kept {by}"));
    assert_eq!([add(0, "1").number(), add(ISLAND, "10").number()], [Some(1), Some(10)]);
    let (url, data) = (place.data("backup"), place.data("restored"));
    let made = run(&nodes[0], &["backup", "create", url.to_str().expect("it is text")]);
    assert!(made.status.success(), "{made:?}");
    let restored = quorate().arg("restore").arg(&url).arg("--data").arg(&data).output();
    assert!(restored.as_ref().is_ok_and(|it| it.status.success()), "{restored:?}");
    let restored = place.start("restored", &[]);
    let sum = eventually("the copy serves", || restored.client().line("INCR shop:kept").number());
    assert_eq!(sum, 12);
    for at in [0, ISLAND] {
        assert_eq!(nodes[at].client().line("DEL shop:kept").number(), Some(1));
    }
}

/// A node in each region, which the others reach only through its relay.
fn start(network: &Network, place: &Place) -> (Vec<Node>, Vec<Relay>) {
    let mut nodes: Vec<Node> = Vec::new();
    let mut relays = Vec::new();
    for (region, at) in REGIONS.into_iter().zip(network.places()) {
        let inside = SocketAddr::new(at.peer.ip(), at.peer.port() + 1);
        let namespace = at.namespace.as_deref().expect("it has a namespace");
        let relay = within(namespace, || Relay::start_at(at.peer, inside, ONE_WAY));
        relays.push(relay.expect("nobody else listens in the namespace"));
        let (listen, advertise) = (inside.to_string(), at.peer.to_string());
        let own = ["--name", region, "--region", region, "--workers", "1"];
        let peers = ["--peer-listen", &listen, "--advertise", &advertise];
        let mut launch = Launch::new(&place.data(region), &[&own[..], &peers].concat());
        launch
            .args
            .extend(["--http".into(), SocketAddr::new(at.client.ip(), HTTP_PORT).to_string()]);
        if let Some(first) = nodes.first() {
            let token = token(first, "");
            launch.args.extend(["--join".into(), token.address, "--token".into(), token.token]);
        }
        launch.namespace = at.namespace;
        nodes.push(Node::launch(at.client, launch));
    }
    (nodes, relays)
}

/// Runs a part of the script.
fn clients(part: &str, nodes: &[Node]) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/redis_py_regions.py");
    let addresses = nodes.iter().map(|node| node.address.to_string());
    let output = Command::new("python3").arg(script).arg(part).args(addresses).output();
    let output = output.expect("this test needs python3");
    assert!(output.status.success(), "{part}: {}", String::from_utf8_lossy(&output.stderr));
}

//! The shards of the default space on each kind of node, with and without the setting `shards`.

use crate::support::members::{Place, output, token, wait_until_healthy};
use crate::support::{Node, free_addresses};

const AUTO: [&str; 4] = ["--shards", "auto", "--workers", "2"];

#[track_caller]
fn assert_shards(node: &Node, count: u32, minimum: u32) {
    let page = output(node, "space show default");
    let field = |name| page.split(' ').skip_while(|word| *word != name).nth(1)?.parse().ok();
    let shown = (field("shards"), field("min-shards").or(field("shards")));
    assert_eq!(shown, (Some(count), Some(minimum)), "{page}");
}

#[test]
fn an_empty_node_founds_a_cluster_of_one_shard() {
    let place = Place::new();
    let mut first = place.start("a", &AUTO);
    assert!(output(&first, "space show default").contains(" shards 16 "));
    let (mut client, mut caching) = (first.client(), first.client());
    for line in ["SET k v", "DEL k", "ACL SETUSER kept on nopass"] {
        assert!(!client.line(line).is_error());
    }
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET k"] {
        assert!(!caching.line(line).is_error());
    }
    let token = token(&first, "");
    assert_shards(&first, 1, 1);
    assert_eq!(client.line("MSET k 1 l 2 m 3").text(), "OK");
    assert_eq!(caching.read().expect("a push").items()[0].text(), "invalidate");
    first.kill();
    first.start_again();
    // The setting of a node that joins does not count.
    let [second, _third] = ["b", "c"].map(|name| place.join(name, &token, &[]));
    wait_until_healthy(&first);
    assert_shards(&second, 1, 1);
    assert_eq!(second.client().line("GET l").text(), "2");
    assert_eq!(second.client().line("ACL USERS").items().len(), 2);
    // The first node had served a key as a standalone Redis.
    assert!(second.client().line("CLUSTER SLOTS").text().contains("cluster support disabled"));
    assert_eq!(second.client().line("CONFIG SET main-port-mode cluster").text(), "OK");
    let slots = second.client().line("CLUSTER SLOTS");
    let [range] = slots.items() else { panic!("{slots:?}") };
    assert_eq!(range.items().len(), 2 + 3, "a master and two replicas: {slots:?}");
}

#[test]
fn a_node_with_keys_keeps_its_shards_until_they_merge() {
    let place = Place::new();
    let node = place.start("a", &AUTO);
    assert_eq!(node.client().line("MSET k 1 l 2 m 3").text(), "OK");
    token(&node, "");
    assert_shards(&node, 16, 1);
    assert_eq!(node.client().line("GET l").text(), "2");
}

#[test]
fn a_given_count_stays_until_it_is_lowered() {
    let place = Place::new();
    let node = place.start("a", &["--shards", "3"]);
    token(&node, "");
    assert_shards(&node, 3, 3);
    assert_eq!(output(&node, "space alter default --shards 2"), "altered space 'default'");
    assert_shards(&node, 3, 2);
}

#[test]
fn listed_members_found_a_cluster_of_one_shard() {
    let place = Place::new();
    let (peer, secret) = (free_addresses(1)[0].to_string(), place.data("secret"));
    std::fs::write(&secret, "0123456789abcdef").expect("a file of ours");
    let secret = secret.display().to_string();
    for (shards, count) in [("auto", 1), ("5", 5)] {
        let cluster =
            ["--peer-listen", &peer, "--members", &peer, "--cluster-secret-file", &secret];
        let node =
            Node::start(&place.data(shards), &[&cluster[..], &["--shards", shards]].concat());
        assert_eq!(node.client().line("SET k v").text(), "OK");
        assert_shards(&node, count, count);
    }
}

//! `quorate recover` after the only region of a space was lost.

use crate::support::members::{Place, run, token, wait_until_healthy};
use crate::support::{Node, alone, eventually};

/// Whether a command succeeded, and all that it printed.
pub(crate) fn said(node: &Node, line: &str) -> (bool, String) {
    let output = run(node, &line.split(' ').collect::<Vec<_>>());
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.success(), text)
}

#[test]
#[ignore = "long"]
fn shards_stay_down_until_their_region_has_a_node_or_recovery_is_forced() {
    let (_turn, place) = (alone(), Place::new());
    let us = place.start("us", &["--region", "us"]);
    let first = token(&us, "");
    let mut lost = ["eu", "ap"].map(|name| place.join(name, &first, &["--region", name]));
    wait_until_healthy(&us);
    for region in ["eu", "ap"] {
        let create =
            format!("space create {region} --prefix {region}: --shards 1 --regions {region},tpyo");
        let (is_done, text) = said(&us, &create);
        assert!(is_done && text.contains("region 'tpyo' has no node"), "{text}");
    }
    eventually("both settle", || (!said(&us, "space list").1.contains("moving")).then_some(()));
    for node in &mut lost {
        node.kill();
    }
    // Recovery is rejected while the node still has links to the others.
    let text = eventually("the lost nodes are forgotten", || {
        let (is_done, text) = said(&us, "recover --yes");
        assert!(!is_done, "{text}");
        text.contains("Left down").then_some(text)
    });
    assert!(text.contains("outside their regions: shards "), "{text}");
    let serves = |key: &str| us.client().call(&["SET", key, "1"]).text() == "OK";
    eventually("other spaces are served", || serves("a").then_some(()));
    assert!(!serves("eu:1") && !serves("ap:1"));

    let _newcomer = place.join("eu2", &token(&us, ""), &["--region", "eu"]);
    eventually("one shard restarts in its region", || {
        said(&us, "recover --yes").1.contains("now served again").then_some(())
    });
    eventually("it is served", || serves("eu:1").then_some(()));
    assert!(!serves("ap:1"));

    let (is_done, text) = said(&us, "recover --yes --force");
    assert!(is_done && text.contains("OUTSIDE their regions"), "{text}");
    eventually("the other is served", || serves("ap:1").then_some(()));
}

#[test]
#[ignore = "long"]
fn an_eventual_space_without_a_node_in_its_regions_is_reported_as_down() {
    let (_turn, place) = (alone(), Place::new());
    let us = place.start("us", &["--region", "us"]);
    let mut eu = place.join("eu", &token(&us, ""), &["--region", "eu"]);
    wait_until_healthy(&us);
    let create = "space create eve --prefix eve: --shards 1 --regions eu --consistency eventual";
    assert!(said(&us, create).0);
    eventually("it settles", || (!said(&us, "space list").1.contains("moving")).then_some(()));
    eu.kill();
    eventually("the lost node is forgotten", || {
        let (is_done, text) = said(&us, "recover --yes");
        assert!(!is_done, "{text}");
        text.contains("the eventual space 'eve'").then_some(())
    });
    let (is_done, text) = said(&us, "recover --yes");
    assert!(!is_done && text.contains("space alter eve --regions any"), "{text}");
    eventually("the rule is lifted", || said(&us, "space alter eve --regions any").0.then_some(()));
    eventually("it is served", || (us.client().line("SET eve:1 v").text() == "OK").then_some(()));
}

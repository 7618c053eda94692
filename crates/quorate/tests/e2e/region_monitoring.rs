//! What `quorate status`, `/metrics` and `/health` say about a cluster that spans regions.

use crate::support::http::{get, samples};
use crate::support::members::{Place, output, token, wait_for, wait_until_healthy};
use crate::support::{eventually, free_address};
use serde_json::{Value, json};

#[test]
fn a_standalone_node_answers_for_its_spaces() {
    let (place, http) = (Place::new(), free_address());
    let _node = place.start("a", &["--http", &http.to_string()]);
    for query in ["space=default", "space=%64efault&probe=1", "probe=1", ""] {
        assert_eq!(get(http, &format!("/health?{query}")).0, 200, "{query}");
    }
    for query in ["space=", "space=%ff", "space=default&space=other"] {
        let (code, _, body) = get(http, &format!("/health?{query}"));
        assert!(code == 404 && body.contains("no space '"), "{query}: {body}");
    }
}

#[test]
#[ignore = "long"]
fn readers_and_bounded_reads_are_reported_and_an_isolated_region_serves_its_space() {
    let place = Place::new();
    let http = [free_address(), free_address()];
    let mut eu = place.start("eu", &["--region", "eu", "--http", &http[0].to_string()]);
    let invitation = token(&eu, "");
    let mut us = place.join("us", &invitation, &["--region", "us", "--http", &http[1].to_string()]);
    let mut ap = place.join("ap", &invitation, &["--region", "ap"]);
    wait_for(&eu, "status", "Any one region may fail.");
    let spaces = [
        ("prices", "--replicas 1 --voters eu --leaders eu --readers us", 200),
        ("likes", "--consistency eventual", 200),
        ("orders", "--replicas 1 --regions ap", 503),
        ("views", "--replicas 1 --regions ap --consistency eventual", 503),
    ];
    let health = |space: &str| get(http[0], &format!("/health?space={space}")).0;
    for (name, flags, _) in spaces {
        println!(
            "{}",
            output(&eu, &format!("space create {name} --prefix {name}: --shards 2 {flags}"))
        );
        wait_for(&eu, &format!("space show {name}"), "state settled");
        eventually("the space is served", || (health(name) == 200).then_some(()));
    }
    wait_for(&eu, "status", "prices eu 2 (wanted: eu) eu 2 (wanted: eu) us 2 (wanted: us)");
    wait_for(&eu, "space show prices", "readers by region: us 2");
    wait_until_healthy(&eu);
    eventually("no replica is being added", || {
        (!get(http[0], "/status").2.contains(r#""learns":true"#)).then_some(())
    });

    let mut client = us.client();
    assert!(!client.line("QUORATE STALE 5s").is_error());
    let metrics = eventually("a read is local", || {
        client.line("GET prices:1");
        let metrics = samples(&get(http[1], "/metrics").2);
        (*metrics.get(r#"quorate_stale_reads_total{space="prices",route="local"}"#)? > 0.0)
            .then_some(metrics)
    });
    assert_eq!(metrics.get(r#"quorate_space_readers{space="prices",region="us"}"#), Some(&2.0));
    let status: Value = serde_json::from_str(&output(&eu, "status --json")).unwrap();
    assert_eq!(status["stale_reads"][0]["region"], "us");
    assert_eq!(status["placement"][1]["readers"], json!({"us": 2}));
    let risk = json!({"name": "eu", "spaces": ["prices"], "cluster_map": false});
    assert_eq!(status["tolerance"]["risks"][1], risk);

    us.kill();
    wait_for(&eu, "status", "space prices lacks readers in region us");
    ap.kill();
    for restarts in [false, true] {
        if restarts {
            eu.terminate();
            eu.start_again();
        }
        eventually("the majority is lost", || (get(http[0], "/health").0 == 503).then_some(()));
        for (name, _, code) in spaces.into_iter().chain([("default", "", 503)]) {
            eventually(&format!("{name} answers {code}"), || (health(name) == code).then_some(()));
        }
        eventually("it serves", || eu.client().line("INCR prices:1").number());
    }
}

#[test]
#[ignore = "long"]
fn draining_the_last_reader_of_a_region_warns() {
    let place = Place::new();
    let first = place.start("a", &["--region", "eu", "--shards", "1"]);
    let _readers = ["b", "c"].map(|it| place.join(it, &token(&first, ""), &["--region", "us"]));
    output(&first, "space alter default --voters eu --readers us");
    assert!(!output(&first, "node drain b").contains("warning"));
    let said = output(&first, "node drain c");
    assert!(said.contains("space default loses its last reader in region us"), "{said}");
}

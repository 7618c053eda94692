//! The verdict in `quorate status`, the probes, the metrics and Sentinel.

use crate::support::http::{get, rest, samples, send};
use crate::support::members::{Place, output, run, token};
use crate::support::{Node, eventually, free_address};
use serde_json::{Value, json};
use std::net::SocketAddr;

/// Three nodes and their HTTP addresses. Only the first has the client address that it announces.
fn cluster(place: &Place) -> ([Node; 3], [SocketAddr; 3]) {
    let http = [(); 3].map(|()| free_address());
    let first = place.start("a", &["--http", &http[0].to_string(), "--shards", "2"]);
    let token = token(&first, "");
    let [second, third] = [(1, "b"), (2, "c")].map(|(at, name)| {
        let (http, nowhere) = (http[at].to_string(), free_address().to_string());
        place.join(name, &token, &["--http", &http, "--announce", &nowhere, "--workers", "2"])
    });
    await_healthy(&first);
    ([first, second, third], http)
}

fn await_healthy(node: &Node) {
    assert!(run(node, &["status", "--wait", "2m"]).status.success(), "{}", output(node, "status"));
}

fn await_verdict(node: &Node, expected: &Value) {
    eventually(&expected.to_string(), || {
        let all: Value =
            serde_json::from_slice(&run(node, &["status", "--json"]).stdout).expect("JSON");
        (json!([all["health"], all["spaces"][0]["serves"], all["spaces"][0]["survives"]])
            == *expected)
            .then_some(())
    });
}

fn await_code(http: SocketAddr, path: &str, code: u16) {
    eventually(&format!("{code} from {path}"), || (get(http, path).0 == code).then_some(()));
}

#[test]
#[ignore = "long"]
fn one_node_reports_on_all_and_counts_replicas_not_members() {
    let place = Place::new();
    let ([first, mut second, mut third], http) = cluster(&place);
    await_verdict(&first, &json!(["healthy", "yes", 1]));
    let token = token(&first, "");
    for name in ["x", "y", "z"] {
        place.join(name, &token, &["--stateless"]).kill();
    }
    await_verdict(&first, &json!(["degraded", "yes", 1]));

    third.kill();
    await_verdict(&first, &json!(["degraded", "yes", 0]));
    assert_eq!(run(&first, &["status", "--wait", "1"]).status.code(), Some(1));
    http[..2].iter().for_each(|it| await_code(*it, "/health/ready", 200));
    let unreachable = r#"quorate_problems{kind="node_unreachable",health="degraded"}"#;
    eventually(unreachable, || {
        (samples(&get(http[0], "/metrics").2)[unreachable] == 4.0).then_some(())
    });
    let sentinel = || format!("{:?}", first.client().line("SENTINEL CKQUORUM mymaster"));
    eventually("a quorum", || sentinel().contains("usable").then_some(()));

    second.kill();
    await_verdict(&first, &json!(["down", "unknown", null]));
    await_code(http[0], "/health", 503);
    assert!(sentinel().contains("NOQUORUM"));
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "long"]
fn a_hung_disk_is_noticed_without_any_write() {
    let place = Place::new();
    let ([first, _second, mut third], http) = cluster(&place);
    let library = crate::support::preload::compile("hung_disk", &place.data(""));
    let switch = place.data("hung");
    third.launch.env = vec![("LD_PRELOAD", library), ("HUNG_DISK", switch.clone())];
    third.terminate();
    third.start_again();
    await_healthy(&first);

    std::fs::write(&switch, "").unwrap();
    await_code(http[2], "/health/ready", 503);
    crate::support::members::wait_for(
        &first,
        "status",
        "the disk of node 3 does not complete writes",
    );
    await_code(http[0], "/health/ready", 200);
    std::fs::remove_file(&switch).unwrap();
    await_healthy(&first);
    await_code(http[2], "/health/ready", 200);
}

#[test]
fn the_status_route_needs_the_login() {
    let (place, http) = (Place::new(), free_address());
    let _node = place.start("a", &["--http", &http.to_string(), "--requirepass", "secret"]);
    assert_eq!(
        ["/status", "/health/ready", "/metrics"].map(|path| get(http, path).0),
        [401, 200, 200]
    );
    // `default:secret` and `default:wrong`
    for (login, code) in
        [("ZGVmYXVsdDpzZWNyZXQ=", "200"), ("ZGVmYXVsdDp3cm9uZw==", "401"), ("%", "401")]
    {
        let request = format!("GET /status HTTP/1.0\r\nAuthorization: Basic {login}\r\n\r\n");
        assert_eq!(rest(send(http, request.as_bytes())).split(' ').nth(1), Some(code));
    }
}

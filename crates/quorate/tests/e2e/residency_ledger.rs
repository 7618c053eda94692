//! `quorate residency show`, `report` and `verify` on real processes.

use crate::support::members::{Place, output, run, token, wait_for, wait_until_healthy};
use crate::support::node::quorate;
use crate::support::{Node, alone, eventually, free_address, http};
use std::path::Path;

/// Writes a report to `file`, and returns the head that was printed.
fn report(node: &Node, file: &Path, flags: &[&str]) -> String {
    let output = eventually("the meta group answers", || {
        Some(run(node, &[&["residency", "report"], flags].concat()))
            .filter(|it| it.status.success())
    });
    std::fs::write(file, output.stdout).expect("the directory is writable");
    let said = String::from_utf8_lossy(&output.stderr);
    said.lines().find_map(|line| line.strip_prefix("head: ")).expect("a head").into()
}

#[track_caller]
fn verify(file: &Path, head: &str, code: i32, words: &str) {
    let output =
        quorate().args(["residency", "verify", "--head"]).args(head.split(' ')).arg(file).output();
    let output = output.expect("the binary runs");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.code() == Some(code) && said.contains(words),
        "{}: {said}",
        output.status
    );
}

#[test]
#[ignore = "long"]
fn reports_verify_across_a_rotation_and_show_an_absent_node() {
    let (_turn, place, web) = (alone(), Place::new(), free_address());
    let eu = place.start("eu1", &["--region", "eu"]);
    let token = token(&eu, "");
    let _second = place.join("eu2", &token, &["--region", "eu"]);
    let mut us =
        place.join("us", &token, &["--region", "us", "--workers", "2", "--http", &web.to_string()]);
    wait_until_healthy(&eu);
    assert!(output(&eu, "residency show").contains("No space is strict"));
    assert!(output(&eu, "residency report").contains("never had a strict space"));
    output(&eu, "space create people --prefix user: --shards 1 --regions eu --strict");
    wait_for(&us, "status", "people holds: only in eu");

    let (json, page) = (place.data("report.json"), place.data("report.html"));
    let first = report(&us, &json, &["--timeout=60"]);
    verify(&json, &first.to_uppercase(), 0, "nodes: eu1, eu2\nno gaps");
    verify(&json, &first[1..], 2, "64 hexadecimal digits");
    wait_for(&eu, "residency show --json", &first);
    assert_eq!(http::get(web, "/health?space=people").0, 503);
    let metrics = http::get(web, "/metrics").2;
    assert!(metrics.contains("quorate_residency_holds{space=\"people\"} 1"), "{metrics}");

    assert!(run(&eu, &["cluster", "rotate-ca"]).status.success());
    us.kill();
    output(&eu, "space create logs --prefix log: --shards 1 --regions eu --strict --no-wait");
    wait_for(&eu, "residency show", "waits for node 'us', which is unreachable");
    wait_for(&eu, "status", "space logs is not yet confined to eu");
    report(&eu, &page, &["--html", "--timeout=2"]);
    verify(&page, &first, 3, "node 'us' signed no statement");

    us.start_again();
    wait_for(&eu, "residency show", "logs holds");
    let last = report(&eu, &page, &["--html", "--timeout=60"]);
    verify(&page, &first, 0, "not covered by your head");
    verify(&page, &last, 0, "space 'logs': only in eu");
    let pinned = format!("{first} --max-age 1h --keys {} --expect people", json.display());
    verify(&page, &format!("{pinned}=eu,ch"), 0, "no gaps");
    verify(&page, &format!("{pinned}=ch"), 3, "NOT AS EXPECTED: space 'people'");
    verify(&json, &format!("{first} --max-age 0"), 3, "maximum age");
    verify(&json, &last, 1, "rewritten or truncated");
    let edited = std::fs::read_to_string(&json).unwrap().replace("\"us\"", "\"eu\"");
    std::fs::write(&json, edited).unwrap();
    verify(&json, &first, 1, "was changed");
}

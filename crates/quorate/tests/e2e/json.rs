//! `--json` of the subcommands that share one format.

use crate::support::members::{Place, run};
use serde_json::Value;

#[test]
fn scripts_get_results_and_errors_as_data() {
    let place = Place::new();
    let node = place.start("a", &[]);
    let json = |line: &str| {
        let line = line.replace("DIR", &place.data("files").to_string_lossy());
        let output = run(&node, &Vec::from_iter(line.split(' ').chain(["--json"])));
        let json: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"));
        assert!(json["ok"] == output.status.success() || line == "cluster status", "{json}");
        json
    };
    assert!(json("node list")["error"].as_str().unwrap().contains("standalone"));
    let lesson = crate::support::node::quorate().args(["lab", "crash", "--json"]).output().unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&lesson.stdout).unwrap()["checks"][0]["kept"], true);
    let made = json("backup create DIR");
    for line in ["backup list DIR", "backup verify DIR"] {
        assert_eq!(json(line)["series"][0]["restorable_ms"][0][1], made["time_ms"]);
    }
    node.client().line("MSET a 1 b 2");
    node.client().line("SAVE");
    assert_eq!(
        json(&format!("import {} --replace", place.data("a").join("dump.rdb").display()))["keys"],
        2
    );
    assert!(json("cluster token")["token"].is_string());
    assert_eq!(json("node list")["nodes"][0]["node"], 1);
    assert_eq!(json("space create s --prefix s:")["ok"], true);
    assert_eq!(json("space show s")["space"]["prefix"], "s:");
    assert_eq!(json("space list")["spaces"][0]["name"], "default");
    assert!(json("cluster status")["healthy"].is_boolean());
}

#[test]
fn subcommands_with_a_format_of_their_own_report_failures_as_data() {
    let nobody = crate::support::free_address();
    for (line, code) in [
        ("check no-such-directory".to_owned(), 1),
        ("plan --writes many".to_owned(), 2),
        (format!("plan --at {nobody}"), 1),
        (format!("residency show --at {nobody}"), 1),
        (format!("residency report --at {nobody}"), 1),
    ] {
        let mut command = crate::support::node::quorate();
        let output = command.args(line.split(' ')).arg("--json").output().unwrap();
        let json: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"));
        assert!(json["ok"] == false && json["error"].is_string(), "{line}: {json}");
        assert_eq!(output.status.code(), Some(code), "{line}");
    }
}

#[test]
fn the_residency_of_a_standalone_node_is_judged() {
    let place = Place::new();
    let node = place.start("a", &["--region", "frankfurt"]);
    for (region, expected) in [("frankfurt", "stays inside"), ("tokyo", "reaches frankfurt")] {
        let output = run(&node, &["plan", "--only-in", region, "--json"]);
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}

#[test]
fn an_assumption_alone_asks_for_a_plan() {
    for (assumption, code) in [("prices.core=20", 0), ("prices.core=-5", 2)] {
        let mut command = crate::support::node::quorate();
        let output = command.args(["plan", "--assume", assumption]).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(!String::from_utf8_lossy(&output.stdout).contains("Usage:"), "{output:?}");
    }
}

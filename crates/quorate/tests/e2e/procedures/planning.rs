//! Builds a plan with its printed commands, and judges the result.

use super::machine::Machine;
use super::pages::blocks;
use crate::support::network::Network;
use crate::support::node::quorate;
use crate::support::{alone, eventually};
use quorate_rig::Start as _;
use rustix::process::Signal;
use serde_json::Value;

#[test]
#[ignore = "long"]
fn the_planner_explains_itself_and_its_exit_code_is_its_verdict() {
    let mut machine = Machine::new("");
    assert!(machine.run("quorate plan").contains("quorate plan --users frankfurt"));
    let one = machine.run("quorate plan --users paris --prove --html plan.html");
    assert!(one.starts_with("● One node is enough.") && one.contains("measured"), "{one}");
    assert!(one.lines().all(|line| line.chars().count() <= 80), "{one}");
    assert!(machine.run("cat plan.html").contains("<title>One node is enough.</title>"));
    for (flags, code, words) in [
        ("--users paris,tokyo --write-within 5ms", 1, "--merge"),
        ("--users paris --loss soon", 2, "--loss: invalid loss 'soon': expected a duration"),
        ("--users paris --html no/such.html", 2, "cannot write"),
        ("--at 6379", 1, "cannot ask"),
        ("--measure --loss soon", 2, "invalid loss"),
    ] {
        let error = machine.attempt(&format!("quorate plan {flags}")).unwrap_err();
        assert!(
            error.contains(&format!("exit status: {code}")) && error.contains(words),
            "{error}"
        );
    }
}

#[test]
#[ignore = "long"]
fn a_measurement_gives_figures_that_repeat_its_plan_and_leaves_no_files() {
    let (_alone, temporary) = (alone(), tempfile::TempDir::new().unwrap());
    let plan = |flags: &str| {
        let mut command = quorate();
        command
            .env("TMPDIR", temporary.path())
            .envs([("QUORATE_USER", "other"), ("QUORATE_PASSWORD", "other")]);
        let output =
            command.args(["plan", "--json"]).args(flags.split_whitespace()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    };
    let (default, measured) = (plan(""), plan("--measure"));
    let pairs = measured["assumptions"].as_array().unwrap().iter();
    let changed = pairs.filter(|it| !default["assumptions"].as_array().unwrap().contains(it));
    let flags = Vec::from_iter(
        changed.map(|it| format!("--assume {}={}", it["name"], it["value"]).replace('"', "")),
    );
    assert!(!flags.is_empty() && flags.iter().all(|it| it.contains("_cpu")), "{flags:?}");
    assert_eq!(plan(&flags.join(" ")), measured);
    assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 0);
}

#[test]
fn a_measurement_under_nohup_outlives_sighup_and_leaves_no_files_at_sigterm() {
    let temporary = tempfile::TempDir::new().unwrap();
    let mut command = std::process::Command::new("sh");
    command.args(["-c", "trap '' HUP; exec \"$0\" plan --measure", env!("CARGO_BIN_EXE_quorate")]);
    let mut child = command.env("TMPDIR", temporary.path()).start().unwrap();
    let scratch =
        || std::fs::read_dir(temporary.path()).unwrap().next().map(|it| it.unwrap().path());
    let dir = eventually("it begins", scratch);
    child.signal(Signal::HUP).unwrap();
    let log = || std::fs::read_to_string(dir.join("1/n0.log")).unwrap_or_default();
    eventually("its node starts", || log().contains("127.0.0.1").then_some(()));
    child.signal(Signal::TERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert_eq!(scratch(), None);
}

#[test]
#[ignore = "needs root, redis-cli and curl"]
fn the_printed_commands_build_a_cluster_that_fails_as_planned() {
    let _alone = alone();
    let file = blocks("docs/planning.md").into_iter().find(|it| it.language == "toml").unwrap();
    let mut laptop = Machine::new("");
    laptop.write("shop.toml", &file.text);
    let printed = laptop.run("quorate plan shop.toml").replace("\\\n", "");
    let network = Network::of(printed.matches("\nquorate serve").count()).with_default_routes();
    let (mut machines, mut join) = (Machine::apart(&network), String::new());
    let mut others = machines.iter_mut();
    let first = others.next().unwrap();
    for line in printed.lines() {
        match Vec::from_iter(line.split(' '))[..] {
            ["quorate", "serve", "JOIN", ..] => {
                others.next().unwrap().run(&line.replace("JOIN", &join))
            }
            ["quorate", "serve", ..] => first.run(&format!("{line} --http 9121")),
            ["quorate", "cluster", "token"] => {
                let said = first.run(line);
                join = said.lines().find_map(|it| it.trim().strip_prefix("quorate serve ")).unwrap().into();
                said
            }
            ["#", .., "healthy"] => first.repeat("quorate status", |_| true),
            // `follow` runs until it is stopped, which must store everything.
            ["quorate", "backup", ..] => first.run(&format!(
                "{} > log 2>&1 & until quorate status | grep -qi backup; do kill -0 $! || exit 1; sleep 1; done; kill $!; wait $! && ! grep 'does not answer' log",
                line.replace("s3://", "./")
            )),
            ["quorate", ..] => first.run(line),
            _ => continue,
        };
    }
    let json = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    let planned = json(&laptop.run("quorate plan shop.toml --json"));
    let outline = |report: &Value| {
        let part = |list: &Value, fields: &[&str]| {
            let items = list.as_array().unwrap().iter();
            let mut all =
                Vec::from_iter(items.map(|it| {
                    format!("{:?}", Vec::from_iter(fields.iter().map(|name| &it[name])))
                }));
            all.sort();
            all
        };
        let settings = [
            "name",
            "consistency",
            "replicas",
            "regions",
            "strict",
            "leaders",
            "readers",
            "stale_ms",
        ];
        [
            part(&report["failures"], &["name", "stops", "stops_cluster_map"]),
            part(&report["cluster"]["spaces"], &settings),
        ]
    };
    let judge = "quorate plan --at 6379 --survive region --json";
    let judged = json(&first.repeat(judge, |said| outline(&json(said)) == outline(&planned)));
    assert_eq!(judged["verdict"], "This cluster survives the loss of any one region.");
    for key in ["a", "user:1", "cart:1"] {
        assert_eq!(first.run(&format!("redis-cli incr {key}")), "1");
    }

    first.run("quorate space alter people --replicas 1");
    let both =
        "quorate plan --at 6379 --json && echo PAGE && curl --silent 127.0.0.1:9121/api/cluster";
    first.repeat(both, |said| {
        let (judged, page) = said.split_once("PAGE").unwrap();
        let review = &json(judged)["review"];
        review["risks"][0] == "Losing region frankfurt would stop space people."
            && review["advice"][0]["command"] == "quorate space alter people --replicas 3"
            && *review == json(page)["review"]
    });
    assert!(first.attempt(judge).is_err());
}

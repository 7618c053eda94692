//! Builds a plan with its printed commands, and judges the result.

use super::machine::{CLIENTS, Machine};
use super::pages::blocks;
use crate::support::{Client, TIMEOUT, alone, http};
use serde_json::Value;

#[test]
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
fn the_printed_commands_build_a_cluster_that_fails_as_planned() {
    let _alone = alone();
    let (mut first, mut others, mut join) = (Machine::new(""), Vec::new(), String::new());
    let file = blocks("docs/planning.md").into_iter().find(|it| it.language == "toml").unwrap();
    first.write("shop.toml", &file.text);
    let printed = first.run("quorate plan shop.toml").replace("\\\n", "");
    for line in printed.lines() {
        match Vec::from_iter(line.split(' '))[..] {
            ["quorate", "serve", "JOIN", ..] => {
                others.push(Machine::new(""));
                others.last_mut().unwrap().run(&line.replace("JOIN", &join))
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
                "{} > log 2>&1 & until quorate status | grep -qi backup; do kill -0 $! || exit 1; sleep 1; done; kill $!; wait $!",
                line.replace("s3://", "./")
            )),
            ["quorate", ..] => first.run(line),
            _ => continue,
        };
    }
    let json = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    let planned = json(&first.run("quorate plan shop.toml --json"));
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
    let mut client = Client::connect(first.address(CLIENTS), TIMEOUT).unwrap();
    for key in ["a", "user:1", "cart:1"] {
        assert_eq!(client.call(&["INCR", key]).number(), Some(1));
    }

    first.run("quorate space alter people --replicas 1");
    let dashboard = first.address(9121);
    first.repeat("quorate plan --at 6379 --json", |said| {
        let review = &json(said)["review"];
        let request = b"GET /api/cluster HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        let page = http::rest(http::send(dashboard, request));
        review["risks"][0] == "Losing region frankfurt would stop space people."
            && review["advice"][0]["command"] == "quorate space alter people --replicas 3"
            && *review == json(page.split_once("\r\n\r\n").unwrap().1)["review"]
    });
    assert!(first.attempt(judge).is_err());
}

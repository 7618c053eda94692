//! Worked cases. `cases.txt` has each question and its answer; `QUORATE_BLESS=1` rewrites the answers.

use super::{SHOP, file, plan};
use crate::Report;
use crate::words::{number, time};

fn summary(report: &Report) -> String {
    let missed = Vec::from_iter(report.checks.iter().filter(|it| !it.met).map(|it| it.need));
    let mut lines = vec![format!("{} {missed:?}", report.verdict)];
    let concessions = report.conflicts.iter().flat_map(|it| &it.concessions);
    lines.extend(concessions.map(|it| format!("with {}={}: {}", it.need, it.value, it.topology)));
    let nodes =
        String::from_iter(report.machines.iter().map(|it| format!("{} {}, ", it.nodes, it.region)));
    lines.extend(report.cost.map(|cost| format!("{nodes}${}", number(cost.total))));
    for it in &report.predictions {
        let latency = it
            .latency
            .iter()
            .map(|it| format!(" {}/{}", number(it.latency.read_ms), number(it.latency.write_ms)));
        lines.push(format!("down {}, ms{}", time(it.downtime_s), String::from_iter(latency)));
    }
    let commands = report.steps.iter().flat_map(|step| &step.commands);
    lines.extend(commands.filter(|it| it.starts_with("quorate space")).cloned());
    lines.iter().map(|line| format!("    {line}\n")).collect()
}

#[test]
#[ignore = "long"]
fn worked_cases_have_their_answers() {
    let recorded = include_str!("cases.txt");
    let answer = |question| {
        let report = if question == "shop.toml" {
            crate::plan(&file(SHOP).unwrap())
        } else {
            plan(question)
        };
        for it in report.conflicts.iter().flat_map(|it| &it.concessions) {
            assert!(
                plan(&format!("{question} {}={}", it.need, it.value)).met,
                "{question}: {it:?}"
            );
        }
        format!("{question}\n{}", summary(&report))
    };
    let answers =
        String::from_iter(recorded.lines().filter(|line| !line.starts_with(' ')).map(answer));
    if std::env::var_os("QUORATE_BLESS").is_some() {
        std::fs::write("src/tests/cases.txt", &answers).unwrap();
    }
    assert!(answers == recorded, "{answers}");
}

#[test]
fn given_nodes_get_the_best_settings_and_a_review() {
    let nodes =
        ["paris", "paris", "tokyo"].map(|it| format!("[[node]]\nregion = '{it}'\n")).concat();
    let report =
        crate::plan(&file(&format!("users = 'paris'\nsurvive = 'region'\n{nodes}")).unwrap());
    assert_eq!(report.verdict, "With 3 nodes in 2 regions, the needs are not met.");
    assert_eq!(report.cluster.unwrap().spaces[0].settings.leaders.as_deref(), Some("paris"));
    assert_eq!(
        report.review.unwrap().risks,
        ["Losing region paris would stop space default and the cluster map."]
    );
}

#[test]
fn a_contradicting_proof_overturns_the_verdict() {
    let mut report = plan("users=paris");
    let [predicted, measured] =
        [100.0, 106.0].map(|write_ms| crate::Latency { read_ms: 1.0, write_ms });
    let latency =
        vec![crate::LatencyProof { space: "a".into(), region: "b".into(), predicted, measured }];
    report.add_proof(crate::Proof { latency, ..Default::default() });
    assert!(!report.met && report.verdict.ends_with("contradicts 1 prediction."));
}

#[test]
fn a_prefix_stays_text() {
    let page = crate::page(&plan("users=paris survive=node prefix=<script>$(id)"));
    assert!(page.contains("--prefix '&lt;script&gt;$(id)'") && !page.contains("<script"), "{page}");
}

#[test]
fn the_page_draws_the_topology_and_marks_estimates() {
    let page = crate::page(&plan("users=eu-central-1 survive=region"));
    assert_eq!(page.matches("<circle").count(), 3);
    for part in [">12 ms<", ">~11 ms<", "are estimated", "switzerland"] {
        assert!(page.contains(part), "{part}: {page}");
    }
}

#[test]
fn a_running_cluster_has_a_result_for_every_stated_need() {
    let cluster = plan("users=eu-central-1 survive=zone stale=1h").cluster.unwrap();
    let sources = super::sources("only_in=frankfurt stale=0 reads=50m");
    let input = crate::Input::read_for(&sources, &cluster, crate::Assumptions::standard()).unwrap();
    let report = crate::judge(&input, cluster);
    assert_eq!(
        Vec::from_iter(report.checks.iter().map(|it| (it.need, it.met))),
        [("residency", true), ("staleness", false)]
    );
    assert_eq!(report.not_judged[0].wanted, "reads 50m");
}

#[test]
fn a_byzantine_plan_knows_the_limits_of_its_space() {
    let plan = |words: &str| {
        super::plan(&format!("users=frankfurt distrust=true reads=1 writes=1 {words}"))
    };
    assert_eq!(["value_size=1000kb", "value_size=10mb"].map(|it| plan(it).met), [true, false]);
    let small = format!("{:?}", plan("data=2gb value_size=16"));
    assert!(small.contains("--max-size 4gb"), "{small}");
}

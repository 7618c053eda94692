use super::*;

fn section() -> Section {
    let metric = |name, better, compared| Metric { name, better, decimals: 0, compared };
    let competitor = |name: &str, equal| Competitor { name: name.into(), guarantee: "p", equal };
    let round = |ops: f64, ms: f64| Some(vec![ops, ms]);
    Section {
        id: "durable",
        title: "Durable",
        method: "m".into(),
        metrics: vec![metric("ops/s", Better::Higher, true), metric("ms", Better::Lower, false)],
        systems: vec![competitor("Q", true), competitor("R", true), competitor("S", false)],
        pairs: Vec::new(),
        cells: vec![Cell {
            work: "SET".into(),
            values: vec![
                vec![round(2000.0, 1.0), round(3000.0, 3.0), round(4000.0, 2.0)],
                vec![round(1000.0, 1.0), round(2000.0, 1.0), round(1000.0, 1.0)],
                vec![None, None, None],
            ],
            threads_us: vec![("worker".into(), 9.0), ("sync".into(), 1.0), ("idle".into(), 0.0)],
            goals: vec![
                Goal::Ratio { metric: 0, system: 1, at_least: 1.3 },
                Goal::Ratio { metric: 0, system: 2, at_least: 1.3 },
                Goal::Below { metric: 1, limit: 2.0 },
            ],
        }],
        notes: vec!["n".into()],
    }
}

#[test]
fn markdown_states_figures_ratios_goals_and_promises() {
    let text = section().markdown("here");
    for expected in [
        "- Q: p\n- R: p (equal guarantee)\n- S: p (**not** an equal guarantee)\n",
        "| SET | Q | 3,000 (2,000–4,000) | 2 (1–3) |",
        "| SET | S | – | – |",
        "| SET | R | 2.00 (1.50–4.00) | ≥ 1.30 (ops/s) | yes |",
        "| SET | S | – | ≥ 1.30 (ops/s) | – |",
        "- SET, ms: wanted below 2, 2 (1–3): not met\n",
        "- SET: worker 9.00, sync 1.00\n",
        "- Note: n",
    ] {
        assert!(text.contains(expected), "{expected:?} is not in:\n{text}");
    }
}

#[test]
fn the_documentation_gets_medians_and_ratios_but_no_goals() {
    assert_eq!(
        section().brief("here"),
        "### Durable\n\nm\n\n\
         | | ops/s: Q | R | × R |\n|---|---:|---:|---:|\n\
         | SET | 3,000 | 1,000 | 2.00 (1.50–4.00) |\n\n\
         - n\n\
         - `cargo xtask bench durable`, here\n"
    );
}

#[test]
fn pairs_show_each_peer_once_and_then_its_subjects() {
    let mut section = section();
    section.pairs = vec![Pair { subject: 0, peer: 1 }, Pair { subject: 2, peer: 1 }];
    section.cells[0].values[2][1] = Some(vec![500.0, 1.0]);
    let table = "| | ops/s: R | Q, × | S, × |\n|---|---:|---:|---:|\n\
         | SET | 1,000 | 2.00 (1.50–4.00) | 0.25 |\n";
    assert!(section.brief("here").contains(table), "{}", section.brief("here"));
    assert!(section.markdown("here").contains(table));
    let of_s = &section.json()["cells"][0]["results"][2]["metrics"][0];
    assert_eq!(of_s["advantage_over_peer"]["median"], json!(0.25));
    assert_eq!(of_s["advantage_of_subject"], Value::Null);
}

#[test]
fn json_keeps_every_round_and_the_ratios() {
    let value = section().json();
    let results = &value["cells"][0]["results"];
    assert_eq!(results[0]["metrics"][0]["rounds"], json!([2000.0, 3000.0, 4000.0]));
    assert_eq!(results[1]["metrics"][0]["advantage_of_subject"]["median"], json!(2.0));
    assert_eq!(results[2]["metrics"][0]["summary"], Value::Null);
}

#[test]
fn splice_keeps_prose_and_other_families() {
    let ids = ["durable", "memory"];
    let document = "top\n<!-- bench:begin -->\n<!-- bench:end -->\nfoot\n";
    let first = splice(document, &ids, &[("memory", "M1\n".into())]).unwrap();
    let second = splice(&first, &ids, &[("durable", "D1\n".into())]).unwrap();
    let third = splice(&second, &ids, &[("memory", "M2\n".into())]).unwrap();
    assert_eq!(
        third,
        "top\n<!-- bench:begin -->\n\n<!-- bench:durable -->\n\nD1\n\n<!-- bench:/durable -->\n\n\
         <!-- bench:memory -->\n\nM2\n\n<!-- bench:/memory -->\n\n<!-- bench:end -->\nfoot\n"
    );
    assert_eq!(splice(&third, &ids, &[]).unwrap(), third);
}

#[test]
fn splice_refuses_a_document_without_markers() {
    assert!(splice("text", &[], &[]).unwrap_err().contains("bench:begin"));
    assert!(splice("<!-- bench:end --><!-- bench:begin -->", &[], &[]).is_err());
}

#[test]
fn numbers_are_grouped() {
    assert_eq!(grouped(1_234_567.0, 0), "1,234,567");
    assert_eq!(grouped(999.5, 1), "999.5");
    assert_eq!(grouped(-1234.25, 2), "-1,234.25");
}

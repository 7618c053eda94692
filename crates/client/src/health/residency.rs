//! Residency rules that are stuck or violated.

use super::Health::Degraded;
use super::{Problem, called};
use crate::survey::Survey;
use crate::survey::residency::{Cause, Rule};
use quorate_base::Millis;
use quorate_base::text::shell_quote;

/// A stage that lasts longer is reported even without a known obstacle.
const SLOW_STAGE_MS: Millis = 15 * 60_000;

pub(super) fn find(survey: &Survey, found: &mut Vec<Problem>) {
    found.extend(survey.residency().rules.iter().filter_map(rule_problem));
}

/// Returns a problem if the rule needs an operator.
pub fn rule_problem(rule: &Rule) -> Option<Problem> {
    let nodes = |cause| -> Vec<_> {
        rule.waits_for.iter().filter(|it| it.cause == cause).filter_map(|it| it.node).collect()
    };
    let (space, regions) = (&rule.space, rule.regions.join(", "));
    let stuck = |why: String| format!("space {space} is not yet confined to {regions}: {why}");
    let region = shell_quote(rule.regions.first()?);
    let add_or_lift = |nodes: &[u64], what| {
        let advice = format!(
            "add a node with --region {region}, free up disk space there, lower --replicas, or \
             lift the rule"
        );
        let lift = format!("quorate space alter {} --regions any --release", shell_quote(space));
        let token = format!("quorate cluster token --region {region}");
        Problem::new(Degraded, nodes, what, advice).run(token).run(lift)
    };
    let problem = if rule.has(Cause::Violation) {
        let nodes = nodes(Cause::Violation);
        let what =
            format!("strict space {space} has data outside {regions}: on {}", called(&nodes));
        return Some(add_or_lift(&nodes, what));
    } else if rule.has(Cause::Unreachable) {
        let nodes = nodes(Cause::Unreachable);
        let advice = "every node must confirm the rule, so start or reconnect those missing, or \
             drain and remove them (`quorate recover` if they have eventual replicas) and erase \
             their disks";
        Problem::new(Degraded, &nodes, stuck(format!("it waits for {}", called(&nodes))), advice)
    } else if rule.has(Cause::TooFewNodes) {
        add_or_lift(&[], stuck("too few nodes there can take its replicas".into()))
    } else if !rule.holds && rule.for_ms > SLOW_STAGE_MS {
        let advice = "a large space takes long; to see what it waits for";
        let what = stuck(format!("it is still {}", rule.state));
        Problem::new(Degraded, &[], what, advice).run("quorate residency show")
    } else {
        return None;
    };
    Some(problem.lasting(Some(rule.for_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::problems;
    use crate::survey::testing::{survey, with_reader};
    use serde_json::{Value, json};

    /// Node 4 is outside, with `outside` replicas.
    fn strict(state: &str, awaited: &[u64], outside: usize) -> Vec<Value> {
        let mut nodes = with_reader();
        let rule =
            json!({"space": "people", "regions": ["eu"], "state": state, "awaited": awaited});
        nodes.iter_mut().for_each(|node| node["residency"] = json!({"rules": [rule]}));
        nodes[3]["residency"]["rules"][0]["replicas_outside"] = json!(outside);
        nodes
    }

    fn check(nodes: &[Value], causes: &[Cause], advice: Option<&str>) {
        let survey = survey(nodes);
        let rule = survey.residency().rules.remove(0);
        assert_eq!(Vec::from_iter(rule.waits_for.iter().map(|it| it.cause)), causes);
        assert_eq!(rule.holds, causes.is_empty());
        let mut found = problems(&survey);
        found.retain(|it| it.what.contains("people"));
        assert_eq!(found.len(), advice.iter().len(), "{found:?}");
        assert!(advice.is_none_or(|it| found[0].whole_advice().contains(it)), "{found:?}");
    }

    #[test]
    fn only_a_stuck_or_violated_rule_is_a_problem() {
        let lift = Some("alter people --regions any --release");
        check(&strict("enforced", &[], 0), &[], None);
        check(&strict("enforced", &[], 1), &[Cause::Violation], lift);

        let mut nodes = strict("moving", &[4], 2);
        check(&nodes, &[Cause::ReplicasOutside], None);
        let stuck = json!({"node": 4, "space": "people", "cause": "region", "copies": 2});
        nodes[0]["cluster"]["placement"] = json!({"stuck": [stuck]});
        check(&nodes, &[Cause::TooFewNodes, Cause::ReplicasOutside], lift);

        let mut nodes = strict("wiping", &[4], 0);
        check(&nodes, &[Cause::Working], None);
        nodes.iter_mut().for_each(|node| node["time_ms"] = json!(SLOW_STAGE_MS + 1));
        check(&nodes, &[Cause::Working], Some("quorate residency show"));
        nodes[..3].iter_mut().for_each(|node| node["peers"][2]["up"] = json!(false));
        check(&nodes, &[Cause::Unreachable], Some("start or reconnect"));
    }
}

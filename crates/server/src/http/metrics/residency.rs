//! The metrics of strict spaces. They have samples only in a cluster that has had one.

use super::Metrics;
use quorate_cluster::residency::Stage;
use quorate_cluster::status::ResidencyStatus;

pub(super) fn all(status: Option<&ResidencyStatus>, out: &mut Metrics) {
    let rules = status.map_or(&[][..], |it| &it.rules);
    out.family("residency_state", "gauge", "1 for the current state of a strict space's rule.");
    for rule in rules {
        for stage in [Stage::Moving, Stage::Wiping, Stage::Enforced] {
            let labels = [("space", &*rule.space), ("state", stage.name())];
            out.sample("residency_state", &labels, u8::from(rule.is_at(stage)));
        }
    }
    out.family("residency_holds", "gauge", "1 if the rule is enforced and this node complies.");
    for rule in rules {
        out.sample("residency_holds", &[("space", &rule.space)], u8::from(rule.holds()));
    }
    let name = "residency_blocked_messages_total";
    out.family(name, "counter", "Messages between nodes that a residency rule blocked.");
    if let Some(status) = status {
        out.sample(name, &[], status.blocked);
    }
    let name = "residency_ledger_records";
    out.family(name, "gauge", "Records in the residency ledger; the label gives its head.");
    if let Some(status) = status {
        out.sample(name, &[("head", &status.head)], status.records);
    }
}

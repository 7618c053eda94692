//! Placement by region, and recent bounded reads.

use crate::scene::Scene;
use quorate_client::survey::locality::Placement;
use quorate_client::survey::stale_reads::StaleReads;
use quorate_cluster::status::Fallback;
use serde::Serialize;

/// The dashboard hides each list that is empty.
#[derive(Debug, Serialize)]
pub(crate) struct Locality {
    placement: Vec<Item>,
    reads: Vec<Item>,
}

#[derive(Debug, Serialize)]
struct Item {
    name: String,
    text: String,
    notes: Vec<String>,
}

impl Locality {
    pub(crate) fn new(scene: &Scene) -> Self {
        let recent = scene
            .survey
            .stale_reads_by(|status, id| scene.reports.get(&status.node)?.stale_reads.get(&id));
        Self {
            placement: scene.survey.placements().iter().map(placement).collect(),
            reads: recent.iter().map(reads).collect(),
        }
    }
}

fn placement(of: &Placement) -> Item {
    let [leaders, voters, readers] = of.texts();
    let mut notes = vec![format!("Voters: {voters}")];
    if of.wanted.as_ref().is_some_and(|wanted| !wanted.readers.is_empty()) {
        notes.push(format!("Readers: {readers}"));
    }
    Item { name: of.space.clone(), text: format!("Leaders: {leaders}"), notes }
}

fn reads(of: &StaleReads) -> Item {
    let counts = &of.counts;
    let mut shares = vec![format!("{} local", of.share(counts.local))];
    let others = [(counts.nearer, "from a nearer replica"), (counts.leader, "from the leader")];
    for (count, whence) in others.into_iter().filter(|(count, _)| *count > 0) {
        shares.push(format!("{} {whence}", of.share(count)));
    }
    let reasons = counts.fallbacks.iter().map(|it| {
        let known = Fallback::ALL.iter().find(|reason| reason.name() == it.reason);
        format!("{}: {}", of.share(it.count), known.map_or(&*it.reason, |reason| reason.about()))
    });
    let region = of.region.as_ref().map_or(String::new(), |region| format!(" in {region}"));
    Item {
        name: format!("{}{region}", of.space),
        text: shares.join(", "),
        notes: reasons.chain(of.advice.iter().map(|advice| format!("→ {advice}"))).collect(),
    }
}

//! Who answered the bounded reads of each space and region, and what would keep more of them local.

use super::Survey;
use quorate_base::SpaceId;
use quorate_base::text::shell_quote;
use quorate_cluster::status::{Fallback, NodeStatus, SpaceStatus, StaleReadsStatus};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Advice needs this many affected reads, since each shard's first read goes to the leader.
const ADVICE_READS_MIN: u64 = 100;

/// Advice needs this share of affected reads.
const ADVICE_PERCENT_MIN: u64 = 10;

/// The bounded reads of one space by the clients of one region.
#[derive(Debug, Serialize)]
pub struct StaleReads {
    /// The space's name.
    pub space: String,
    /// The clients' region, if the cluster has several.
    pub region: Option<String>,
    /// The counts, with the most frequent reason first.
    #[serde(flatten)]
    pub counts: StaleReadsStatus,
    /// What would keep more reads local.
    pub advice: Option<String>,
}

impl Survey {
    /// Sums the bounded reads since the nodes started.
    pub fn stale_reads(&self) -> Vec<StaleReads> {
        self.stale_reads_by(|facts, id| Some(&facts.space(id)?.stale_reads))
    }

    /// Sums the bounded reads that `counts` gives for each node and space.
    pub fn stale_reads_by<'a>(
        &'a self,
        counts: impl Fn(&'a NodeStatus, SpaceId) -> Option<&'a StaleReadsStatus>,
    ) -> Vec<StaleReads> {
        let mut all = Vec::new();
        for (id, space) in self.spaces() {
            let mut regions: BTreeMap<&str, StaleReadsStatus> = BTreeMap::new();
            for facts in self.answers() {
                if let Some(counts) = counts(facts, id).filter(|it| it.total() > 0) {
                    regions.entry(self.region(facts.node)).or_default().add(counts);
                }
            }
            for (region, mut counts) in regions {
                counts.fallbacks.sort_by_key(|it| Reverse(it.count));
                all.push(StaleReads {
                    space: space.name.clone(),
                    region: self.spans_regions().then(|| region.to_owned()),
                    advice: advice(self, space, region, &counts),
                    counts,
                });
            }
        }
        all
    }
}

impl StaleReads {
    /// Formats a share of the reads. Only none is 0 %, and only all is 100 %.
    pub fn share(&self, reads: u64) -> String {
        match reads.saturating_mul(100) / self.counts.total().max(1) {
            0 if reads > 0 => "<1%".into(),
            percent => format!("{percent}%"),
        }
    }

    /// Lists why reads went to the leader.
    pub fn reasons(&self) -> String {
        let reasons = self.counts.fallbacks.iter();
        Vec::from_iter(reasons.map(|it| format!("{} {}", it.reason, self.share(it.count))))
            .join(", ")
    }
}

fn advice(
    survey: &Survey,
    space: &SpaceStatus,
    region: &str,
    counts: &StaleReadsStatus,
) -> Option<String> {
    let matters =
        |reads: u64| reads >= ADVICE_READS_MIN.max(counts.total() / 100 * ADVICE_PERCENT_MIN);
    if matters(counts.nearer + counts.count(Fallback::NoReplica))
        && let Some(advice) = add_readers(survey, space, region)
    {
        return Some(advice);
    }
    let frequent = Fallback::ALL.iter().filter(|it| matters(counts.count(**it)));
    let text = match frequent.max_by_key(|it| counts.count(**it))? {
        Fallback::Unconfirmed => {
            "raise the bound (--stale, QUORATE STALE or the user's stale=) to three round trips \
             to the leader or more, unless these reads met an outage"
        }
        Fallback::Behind => {
            "the replicas lag: check their disks and links, or move the leaders here (--leaders)"
        }
        Fallback::Changing => "read frequently written keys with GET, or give them a common {tag}",
        Fallback::Pipeline => "send reads and writes in separate pipelines",
        Fallback::Ineligible => {
            "use MGET, or plain reads within one shard, without WATCH, tracking or subscriptions"
        }
        _ => return None,
    };
    Some(text.into())
}

/// Advises readers for a region that lacks replicas of the space.
fn add_readers(survey: &Survey, space: &SpaceStatus, region: &str) -> Option<String> {
    let mut readers = space.locality.clone().unwrap_or_default().readers;
    let mut shards = survey.shards().into_iter().filter(|led| led.shard.space == space.id);
    let has_voters =
        shards.all(|led| led.shard.voter_nodes.iter().any(|it| survey.region(*it) == region));
    let is_named = survey.members().iter().any(|member| member.region == region);
    if has_voters || !is_named || readers.iter().any(|it| it == region) {
        return None;
    }
    readers.push(region.to_owned());
    let node = if survey.has_data_node(region) { "" } else { "a data node and " };
    Some(format!(
        "if the data may be stored there, add {node}readers: quorate space alter {} --readers {}",
        shell_quote(&space.name),
        shell_quote(&readers.join(","))
    ))
}

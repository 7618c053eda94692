//! The layouts that are worth trying for one space.

use crate::assumptions::Assumptions;
use crate::cluster::{Consistency, Counts, Settings};
use crate::needs::Needs;
use crate::words::distinct;

/// The regions over which voters are tried.
/// At the bound: those that are farther from the users are skipped.
const REGIONS_MAX: usize = 13;

/// The most replicas that a space accepts.
/// At the bound: the layout is skipped.
const REPLICAS_MAX: usize = 9;

/// A space's settings, and the replicas of one shard in each region.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Layout {
    pub(crate) replicas: Counts,
    pub(crate) settings: Settings,
}

/// Generates layouts.
pub(crate) struct Layouts<'a> {
    pub(crate) needs: &'a Needs,
    pub(crate) assumptions: &'a Assumptions,
    /// The regions that may have replicas; at least one.
    pub(crate) allowed: Vec<String>,
}

impl Layout {
    /// Whether these nodes can hold it.
    pub(crate) fn fits(&self, nodes: &Counts) -> bool {
        self.replicas.iter().all(|(region, count)| nodes.get(region) >= Some(count))
    }

    /// Whether every shard gets this layout on these nodes. A region with a lone voter must have no
    /// other node, or placement might give it two and another region one. An unreplicated space is
    /// not spread over nodes, each of which would stop it.
    pub(crate) fn is_stable_on(&self, nodes: &Counts) -> bool {
        let (settings, regions) = (&self.settings, self.settings.voter_regions());
        let is_even = settings.replicas > 1 && settings.replicas.is_multiple_of(regions.len());
        is_even || regions.iter().any(|region| self.replicas[region] == 1 && nodes[region] == 1)
    }
}

impl Layouts<'_> {
    /// Returns the layouts near the users, and in the `shared` regions that other spaces may use.
    pub(crate) fn all(&self, shared: &[String]) -> Vec<Layout> {
        let (needs, regions) = (self.needs, self.regions(shared));
        let over = |shapes: &[&[usize]], has_leader| {
            Vec::from_iter(
                shapes.iter().flat_map(|shape| arrangements(shape, &regions, has_leader)),
            )
        };
        if needs.distrust {
            let all = over(&[&[4], &[2, 2], &[3, 1], &[2, 1, 1], &[1, 1, 1, 1]], false);
            return all.into_iter().map(|it| self.leaderless(Consistency::Byzantine, it)).collect();
        }
        let mut voters = over(&[&[1], &[3], &[2, 1], &[1, 1, 1]], true);
        // Five voters only reduce the downtime from simultaneous failures.
        if needs.downtime_s.is_some() {
            voters.extend(over(&[&[2, 2, 1]], true));
        }
        let mut all = Vec::from_iter(voters.into_iter().map(|it| self.strong(it)));
        if needs.merge {
            let write_ms = needs.write_within_ms.map(|ms| ms - self.assumptions.sync_ms);
            let within_ms = write_ms.into_iter().chain(needs.read_within_ms).reduce(f64::min);
            let covers = over(&[&[1], &[1, 1], &[1, 1, 1]], false)
                .into_iter()
                .map(|it| self.cover(it, within_ms));
            let covers = covers.filter(|it| (2..=REPLICAS_MAX).contains(&it.len()));
            let layouts = covers.chain(over(&[&[2], &[3]], false));
            all.extend(distinct(layouts.map(|it| self.leaderless(Consistency::Eventual, it))));
        }
        all
    }

    /// Returns the regions that are nearest to each region of users, and to all of them.
    pub(crate) fn regions(&self, shared: &[String]) -> Vec<String> {
        let users = &self.needs.users;
        let rankings =
            Vec::from_iter(users.chunks(1).chain([&users[..]]).map(|it| self.by_distance(it)));
        let at = |rank: usize| rankings.iter().filter_map(move |it| it.get(rank).copied());
        let shared = shared.iter().filter(|it| self.allowed.contains(it));
        let all =
            at(0).chain((1..if self.needs.distrust { 4 } else { 3 }).flat_map(at)).chain(shared);
        distinct(all).into_iter().take(REGIONS_MAX).cloned().collect()
    }

    /// The first region of `voters` leads.
    pub(crate) fn strong(&self, voters: Vec<(String, usize)>) -> Layout {
        let needs = self.needs;
        let mut settings = Settings {
            replicas: voters.iter().map(|it| it.1).sum(),
            regions: needs.only_in.clone(),
            strict: !needs.only_in.is_empty(),
            voters: voters.iter().map(|it| it.0.clone()).collect(),
            leaders: (voters.len() > 1).then(|| voters[0].0.clone()),
            stale_ms: needs.stale_ms,
            ..Settings::default()
        };
        let all = self.cover(voters, needs.stale_ms.and(needs.read_within_ms));
        settings.readers.extend(all[settings.voters.len()..].iter().map(|it| it.0.clone()));
        Layout { replicas: all.into_iter().collect(), settings }
    }

    fn leaderless(&self, consistency: Consistency, replicas: Vec<(String, usize)>) -> Layout {
        let replicas = Counts::from_iter(replicas);
        let settings = Settings {
            consistency,
            replicas: replicas.values().sum(),
            regions: replicas.keys().cloned().collect(),
            strict: !self.needs.only_in.is_empty(),
            ..Settings::default()
        };
        Layout { replicas, settings }
    }

    /// Adds a replica near each region of users that has none within this round trip.
    fn cover(
        &self,
        mut replicas: Vec<(String, usize)>,
        within_ms: Option<f64>,
    ) -> Vec<(String, usize)> {
        let Some(within_ms) = within_ms else { return replicas };
        for users in self.needs.users.chunks(1) {
            let nearest = self.by_distance(users)[0];
            let serves = |it: &String| {
                it == nearest || self.assumptions.between_ms(&users[0], it) <= within_ms
            };
            if !replicas.iter().any(|(region, _)| serves(region)) {
                replicas.push((nearest.clone(), 1));
            }
        }
        replicas
    }

    /// Sorts the allowed regions by their round trip to the farthest of `users`.
    fn by_distance(&self, users: &[String]) -> Vec<&String> {
        let mut all = Vec::from_iter(&self.allowed);
        let farthest_us = |region| {
            users.iter().map(|it| (self.assumptions.between_ms(it, region) * 1e3) as u64).max()
        };
        all.sort_by_cached_key(|region| farthest_us(*region));
        all
    }
}

/// Returns each way to give the counts of `shape` to different regions. The order of equal counts
/// matters only for the leader's.
fn arrangements(
    shape: &[usize],
    regions: &[String],
    has_leader: bool,
) -> Vec<Vec<(String, usize)>> {
    let mut all = vec![Vec::<usize>::new()];
    for (at, count) in shape.iter().enumerate() {
        let repeats = at > usize::from(has_leader) && shape[at - 1] == *count;
        let longer = all.iter().flat_map(|chosen| {
            let next = (if repeats { chosen[at - 1] } else { 0 })..regions.len();
            next.filter(|it| !chosen.contains(it)).map(|it| [&chosen[..], &[it]].concat())
        });
        all = longer.collect();
    }
    let named = |chosen: Vec<usize>| {
        chosen.iter().zip(shape).map(|(at, count)| (regions[*at].clone(), *count)).collect()
    };
    all.into_iter().map(named).collect()
}

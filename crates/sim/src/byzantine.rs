//! Draws the members, liars and load of a run with a byzantine space. A member's id is its machine's
//! index.

use crate::chance::{between, one, part};
use crate::fault::{Fault, Planned};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::run::Options;
use crate::shape::Shape;
use quorate_base::Millis;
use quorate_byzantine::{Access, Charter, Lie, Member, MemberId, Profile, RULES, SecretKey};
use std::collections::{BTreeMap, BTreeSet};

/// The loads that run in a byzantine space, each with the prefix of its keys.
pub(crate) const BYZANTINE_LOADS: [(&str, &str); 7] = [
    ("registers", "register:"),
    ("counters", "counter:"),
    ("lists", "list:"),
    ("sets", "set:"),
    ("spans", "span:"),
    ("expiry", "expiry:"),
    ("mixed", "mixed:"),
];

/// How far an honest clock may jump, so that any two stay within the protocol's five seconds.
const HONEST_JUMP_US_MAX: i64 = 2 * SECOND as i64;

/// The byzantine space of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ByzantinePlan {
    pub(crate) load: &'static str,
    pub(crate) charter: Charter,
    /// Clients use this node and the following ones, which are honest.
    pub(crate) first_gateway: usize,
    /// The faulty replicas and their lies. One without lies has corrupt memory and tables instead.
    pub(crate) faulty: BTreeMap<usize, Vec<Lie>>,
    /// A gateway also creates, deletes and scans many keys.
    pub(crate) deletes_in_bulk: bool,
    /// The bandwidth that all links of a member share.
    pub(crate) uplink_bytes_ms: Option<u64>,
    /// A charter that replaces a faulty replica, and from when operators accept it.
    pub(crate) next: Option<(Micros, Charter)>,
}

impl ByzantinePlan {
    pub(crate) fn draw(seed: u64, shape: &Shape, options: &Options) -> Self {
        let (prng, nodes) = (&mut part(seed, 170), shape.nodes);
        let drawn = one(prng, &BYZANTINE_LOADS);
        let (load, prefix) =
            BYZANTINE_LOADS.into_iter().find(|it| Some(it.0) == options.load).unwrap_or(drawn);
        let replicas = if nodes >= 7 { 7 } else { one(prng, &[4, 4, 4, nodes]) };
        let has_spare = nodes >= replicas + 2;
        let first_gateway = if has_spare { replicas + 1 } else { nodes - 2 };
        let one_way_ms = shape.latency_us.iter().flatten().max().unwrap_or(&0) / MILLISECOND;
        let timeout_ms = one(prng, &[200, 500]).max(8 * one_way_ms);
        let listed = (0..nodes).filter(|node| *node < replicas || *node >= first_gateway);
        let members = listed.map(|node| {
            (node, format!("node {}", node + 1), node < replicas, node >= first_gateway)
        });
        let charter = Charter {
            rules: one(&mut part(seed, 171), &[1, RULES, RULES]),
            ..charter(("ledger", prefix), timeout_ms, members)
        };
        let mut faulty = BTreeMap::new();
        while faulty.len() < charter.weak_quorum() - 1 {
            let lies =
                Vec::from_iter((0..one(prng, &[0, 1, 1, 2, 2, 3])).map(|_| one(prng, &Lie::ALL)));
            faulty.insert(prng.below(replicas.min(first_gateway) as u64) as usize, lies);
        }
        let next = faulty.keys().next().filter(|_| has_spare).map(|old| {
            let mut next = Charter { version: 2, rules: RULES, ..charter.clone() };
            next.members.remove(&(*old as MemberId));
            next.members.extend([member(prefix, (replicas, "spare".into(), true, false))]);
            (between(prng, 0, options.faults_us), next)
        });
        let uplink_bytes_ms = one(&mut part(seed, 172), &[None, Some(250), Some(2_500)])
            .filter(|_| charter.has_rules_2());
        Self {
            load,
            charter,
            uplink_bytes_ms,
            first_gateway,
            faulty,
            deletes_in_bulk: prng.below(4) == 0,
            next,
        }
    }

    /// Keeps honest clocks within the fault model.
    pub(crate) fn fit_faults(&self, faults: &mut Vec<Planned>) {
        let mut jumped = BTreeSet::new();
        faults.retain_mut(|planned| match &mut planned.fault {
            Fault::ClockJump { node, by_us } if !self.faulty.contains_key(node) => {
                *by_us = (*by_us).clamp(-HONEST_JUMP_US_MAX, HONEST_JUMP_US_MAX);
                jumped.insert(*node)
            }
            _ => true,
        });
    }
}

/// A machine, its name, whether it is a replica, and whether it may write.
type Role = (usize, String, bool, bool);

pub(crate) fn charter(
    (name, prefix): (&str, &str),
    timeout_ms: Millis,
    members: impl Iterator<Item = Role>,
) -> Charter {
    Charter {
        space: [1; 32],
        origin: None,
        name: name.into(),
        version: 1,
        rules: RULES,
        profile: Profile::Simulation,
        prefix: prefix.into(),
        timeout_ms,
        bytes_max: 64 << 20,
        members: members.map(|role| member(prefix, role)).collect(),
    }
}

fn member(prefix: &str, (node, name, is_replica, writes): Role) -> (MemberId, Member) {
    let key = SecretKey::new(&key_seed(node)).public();
    let address = is_replica.then(|| format!("10.0.1.{}:19379", node + 1));
    let rights = Vec::from_iter(writes.then(|| (Access::Write, prefix.into())));
    (node as MemberId, Member { name, key, address, rights })
}

pub(crate) fn key_seed(node: usize) -> [u8; 32] {
    [node as u8; 32]
}

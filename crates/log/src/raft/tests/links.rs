//! Partial and asymmetric network partitions.

use super::scenarios::{calm, leader};
use super::world::World;
use super::*;
use crate::Log;

/// Long enough for many elections.
const LONG_MS: Millis = 20_000;

impl World {
    /// Breaks or restores one direction of a link. Both nodes notice.
    fn set_link(&mut self, from: usize, to: usize, is_up: bool) {
        let was_up = !self.cut_links.contains(&(from, to));
        if was_up == is_up {
            return;
        }
        if is_up {
            self.cut_links.remove(&(from, to));
        } else {
            self.cut_links.insert((from, to));
            self.network.retain(|_, (a, b, _)| (*a, *b) != (from, to));
        }
        for (at, peer) in [(from, to), (to, from)] {
            let now = self.clock(at);
            if let Some(replica) = &mut self.replicas[at] {
                let peer = peer as u64 + 1;
                if is_up { replica.log.link_reset(peer) } else { replica.log.peer_gone(now, peer) }
            }
        }
    }

    /// Keeps only the links for which `is_up` holds.
    pub(super) fn link_only(&mut self, is_up: impl Fn(usize, usize) -> bool) {
        for from in 0..self.nodes() {
            for to in (0..self.nodes()).filter(|to| *to != from) {
                self.set_link(from, to, is_up(from, to));
            }
        }
    }

    /// Toggles one or both directions of a random link.
    pub(super) fn change_a_link(&mut self) {
        let nodes = self.nodes() as u64;
        let from = self.prng.below(nodes) as usize;
        let to = (from + 1 + self.prng.below(nodes - 1) as usize) % nodes as usize;
        let is_cut = self.cut_links.contains(&(from, to));
        self.set_link(from, to, is_cut);
        if self.prng.below(2) == 0 {
            self.set_link(to, from, is_cut);
        }
    }

    /// Returns the time until new writes are acknowledged, if they ever are.
    fn recovers(&mut self) -> Option<Millis> {
        let (from, before) = (self.now, self.seen.acknowledged);
        while self.now < from + LONG_MS {
            self.step();
            if self.seen.acknowledged > before + 5 {
                return Some(self.now - from);
            }
        }
        None
    }
}

/// One of five voters misses some writes. Then the leader is isolated, and the others can reach
/// only the stale voter.
fn stale_hub(seed: u64, rule: &'static [ElectionRule]) -> World {
    let mut world = calm(World::with_voters(5, 5, seed)).elect_by(rule);
    (0..200).for_each(|_| world.step());
    let old = leader(&world);
    let hub = (old + 1 + seed as usize % 4) % 5;
    world.link_only(|from, to| from != hub && to != hub);
    (0..100).for_each(|_| world.step());
    world.link_only(|from, to| (from == hub || to == hub) && from != old && to != old);
    world
}

#[test]
fn a_hub_with_an_old_log_leads_by_the_rule_of_paxos_only() {
    for seed in 0..12 {
        let mut world = stale_hub(seed, &[ElectionRule::Raft]);
        assert_eq!(world.recovers(), None, "seed {seed}");
        world.link_only(|_, _| true);
        assert!(world.recovers().is_some(), "seed {seed}");

        let took = stale_hub(seed, &[ElectionRule::Paxos]).recovers();
        assert!(took.is_some_and(|ms| ms < 10 * ELECTION_MS), "seed {seed}: {took:?}");
    }
}

#[test]
fn a_group_without_a_leader_finds_one_when_the_rule_changes() {
    for seed in 0..12 {
        let mut world = stale_hub(seed, &[ElectionRule::Raft]);
        (0..200).for_each(|_| world.step());
        let took = world.elect_by(&[ElectionRule::Paxos]).recovers();
        assert!(took.is_some(), "seed {seed}");
    }
}

/// The partitions that a group survives under either rule.
#[test]
fn a_majority_around_an_up_to_date_hub_stays_available() {
    type Shape = fn(usize, usize, (usize, usize)) -> bool;
    let shapes: [(&str, u64, Shape); 4] = [
        ("star around another", 5, |from, to, (_, hub)| from == hub || to == hub),
        ("chain, the leader at its end", 3, |from, to, (old, next)| {
            [from, to] != [old, next] && [to, from] != [old, next]
        }),
        ("the leader is not heard", 3, |from, _, (old, _)| from != old),
        ("the leader hears nobody", 3, |_, to, (old, _)| to != old),
    ];
    for (name, voters, shape) in shapes {
        for rule in [&[ElectionRule::Raft], &[ElectionRule::Paxos]] {
            for seed in 0..12 {
                let world = World::with_voters(voters, voters as usize, seed);
                let mut world = calm(world).elect_by(rule);
                (0..200).for_each(|_| world.step());
                let old = leader(&world);
                let other = (old + 1 + seed as usize % (voters as usize - 1)) % voters as usize;
                world.link_only(|from, to| shape(from, to, (old, other)));
                let took = world.recovers();
                assert!(took.is_some(), "{name}, {rule:?}, seed {seed}");
            }
        }
    }
}

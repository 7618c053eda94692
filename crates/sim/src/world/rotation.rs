//! Repeatedly rotates the certificate authority (CA) in some growing clusters.
//!
//! Simulated links have no certificates. Instead the run fails if one node would reject another: a
//! node's certificate is from the signing CA in its cluster map, and it trusts the CAs that this
//! map names.

use super::World;
use crate::chance::{magnitude, part, ppm};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::shape::Shape;
use quorate_base::Prng;
use quorate_cluster::ClusterMap;
use quorate_cluster::ca::Phase;
use quorate_drivers::membership::MembershipDriver;

/// The schedule of CA rotations.
#[derive(Debug)]
pub(crate) struct Rotations {
    prng: Prng,
    next_at: Micros,
}

impl Rotations {
    pub(crate) fn draw(seed: u64, shape: &Shape) -> Option<Self> {
        let mut prng = part(seed, 91);
        let rotates = shape.grows && shape.eventual.is_none() && ppm(&mut prng, 250_000);
        rotates.then(|| Self { next_at: draw_pause(&mut prng), prng })
    }
}

impl World {
    /// Starts a rotation when one is due, and lets the nodes confirm its phases.
    pub(super) fn rotate(&mut self) {
        let Some(rotations) = &mut self.rotations else { return };
        let now = self.now;
        let mut starter = None;
        if now >= rotations.next_at && !self.healed {
            rotations.next_at = now + draw_pause(&mut rotations.prng);
            starter = Some(rotations.prng.below(self.shape.nodes as u64) as usize);
        }
        for node in 0..self.shape.nodes {
            let machine = &self.machines[node];
            let Some(map) = machine.map.as_ref().filter(|_| machine.paused_until <= now) else {
                continue;
            };
            if map.ca.waits_for(machine.id()) {
                self.drive_membership(node, MembershipDriver::confirm_rotation);
            } else if starter == Some(node) {
                let authority = format!("authority of {now}").into_bytes();
                self.drive_membership(node, |driver, now, notices| {
                    driver.start_rotation(now, node, authority, notices);
                });
            }
        }
    }

    /// Checks that all members trust each other. Runs whenever a node stores a map.
    pub(super) fn check_trust(&mut self) {
        let Some(newest) = self.newest_map().filter(|_| self.rotations.is_some()) else { return };
        let members = self.machines.iter().filter(|it| newest.nodes.contains_key(&it.id()));
        let maps: Vec<_> = members.filter_map(|it| Some((it.id(), it.map.as_ref()?))).collect();
        let refusal = maps.iter().find_map(|(node, own)| {
            let (peer, _) = maps.iter().find(|(_, other)| !trusts(own, &other.secrets))?;
            Some(format!("rotation: node {node} rejects the certificate of node {peer}"))
        });
        let completed = newest.ca.generation - u64::from(newest.ca.rotation.is_some());
        if completed > 0 {
            self.happened.insert("certificate authority rotations", completed);
        }
        if let Some(what) = refusal {
            self.violate(what);
        }
    }

    /// Returns why the last rotation is incomplete, if it is.
    pub(super) fn unrotated(&self, map: &ClusterMap) -> Option<String> {
        if let Some(rotation) = &map.ca.rotation {
            return Some(format!("the CA rotation is stuck at {rotation:?}"));
        }
        let is_behind = |own: &ClusterMap| own.secrets != map.secrets || own.ca != map.ca;
        let mut members = self.machines.iter().filter(|it| map.nodes.contains_key(&it.id()));
        let behind = members.find(|machine| machine.map.as_ref().is_some_and(is_behind))?;
        Some(format!("node {} has not completed the CA rotation", behind.id()))
    }
}

fn trusts(map: &ClusterMap, authority: &[u8]) -> bool {
    let other = map.ca.rotation.as_ref().filter(|rotation| rotation.phase != Phase::Retire);
    map.secrets == authority || other.is_some_and(|rotation| rotation.other == authority)
}

fn draw_pause(prng: &mut Prng) -> Micros {
    magnitude(prng, 500 * MILLISECOND, 8 * SECOND)
}

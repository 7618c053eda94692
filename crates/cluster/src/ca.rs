//! Rotation of the cluster's certificate authority (CA), as the cluster map records it.
//!
//! ```text
//! phase     nodes trust   signs   before it confirms the phase, a node
//! trust     old, new      old     has stored the new authority and accepts its certificates
//! reissue   old, new      new     has a new private key and a certificate of the new authority
//! retire    new           new     has no link left that only the old authority vouches for
//! ```
//!
//! A phase ends when every node of the map has confirmed it. So two nodes are at most one phase
//! apart and always accept each other, and any leader of the meta group can continue. The start
//! and the end of every phase revoke all join tokens.
//!
//! Authorities are opaque bytes here; [`ClusterMap::secrets`] is always the one that signs.
//!
//! ```text
//! field 22   generation │ [ phase u8 │ other authority: bytes │ confirmed node … ]
//! ```
//!
//! A map without this field has generation 0 and no rotation.

#[cfg(test)]
mod tests;

use super::ClusterMap;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::mutation::{self, Mutation};
use quorate_base::wire_tags;
use std::collections::BTreeSet;

/// The rotations of a cluster's authority.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CaState {
    /// How many rotations have been started.
    pub generation: u64,
    /// The last of them, until it is complete.
    pub rotation: Option<Rotation>,
}

/// A rotation in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// The current phase.
    pub phase: Phase,
    /// The authority that is trusted but does not sign: first the new one, then the old one.
    /// Empty in [`Phase::Retire`].
    pub other: Vec<u8>,
    /// The nodes that have carried out the phase.
    pub confirmed: BTreeSet<NodeId>,
}

/// The phases of a rotation, in order. The module documentation defines them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Nodes start to trust the new authority.
    Trust = 1,
    /// Nodes replace their keys and certificates.
    Reissue = 2,
    /// Nodes stop trusting the old authority.
    Retire = 3,
}

/// One phase of one rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// Identifies the rotation.
    pub generation: u64,
    /// Its phase.
    pub phase: Phase,
}

/// A change of [`CaState`]. Each is idempotent and is answered with the current generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CaChange {
    /// Starts a rotation, unless one is in progress or has started since the sender's map.
    Start {
        /// The generation in the sender's map.
        generation: u64,
        /// The new authority.
        authority: Vec<u8>,
    },
    /// A node has carried out a step, durably.
    Confirm {
        /// The node.
        node: NodeId,
        /// The step.
        step: Step,
    },
}

impl CaState {
    /// The step that nodes have to carry out, during a rotation.
    pub fn step(&self) -> Option<Step> {
        let phase = self.rotation.as_ref()?.phase;
        Some(Step { generation: self.generation, phase })
    }

    /// Whether the rotation waits for a confirmation from `node`.
    pub fn waits_for(&self, node: NodeId) -> bool {
        self.rotation.as_ref().is_some_and(|rotation| !rotation.confirmed.contains(&node))
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.generation);
        if let Some(rotation) = &self.rotation {
            out.push(rotation.phase as u8);
            put_bytes(out, &rotation.other);
            rotation.confirmed.iter().for_each(|node| put_varint(out, *node));
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let generation = reader.varint()?;
        if reader.is_empty() {
            return Some(Self { generation, rotation: None });
        }
        let (phase, other) = (Phase::decode(reader)?, reader.bytes()?.to_vec());
        let mut confirmed = BTreeSet::new();
        while !reader.is_empty() {
            confirmed.insert(reader.varint()?);
        }
        Some(Self { generation, rotation: Some(Rotation { phase, other, confirmed }) })
    }
}

impl Phase {
    /// The name in replies and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Trust => "trust",
            Self::Reissue => "reissue",
            Self::Retire => "retire",
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let number = reader.u8()?;
        [Self::Trust, Self::Reissue, Self::Retire].into_iter().find(|phase| *phase as u8 == number)
    }
}

wire_tags! {
    /// The kind of an encoded [`CaChange`].
    enum Tag {
        Start = 1,
        Confirm = 2,
    }
}

impl CaChange {
    /// Applies the change and returns the current generation.
    pub(super) fn apply(&self, map: &mut ClusterMap) -> u64 {
        match self {
            Self::Start { generation, authority } => {
                if map.ca.rotation.is_none() && map.ca.generation == *generation {
                    map.ca.generation += 1;
                    enter(map, Some((Phase::Trust, authority.clone())));
                }
            }
            Self::Confirm { node, step } => {
                let counts = map.ca.step() == Some(*step) && map.nodes.contains_key(node);
                if let Some(rotation) = map.ca.rotation.as_mut().filter(|_| counts) {
                    rotation.confirmed.insert(*node);
                }
            }
        }
        map.ca.generation
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Start { generation, authority } => {
                Tag::Start.put(out);
                put_varint(out, *generation);
                put_bytes(out, authority);
            }
            Self::Confirm { node, step } => {
                Tag::Confirm.put(out);
                put_varint(out, *node);
                put_varint(out, step.generation);
                out.push(step.phase as u8);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match Tag::read(reader)? {
            Tag::Start => {
                Self::Start { generation: reader.varint()?, authority: reader.bytes()?.to_vec() }
            }
            Tag::Confirm => Self::Confirm {
                node: reader.varint()?,
                step: Step { generation: reader.varint()?, phase: Phase::decode(reader)? },
            },
        })
    }
}

/// Ends the phase if every node has confirmed it. Runs after each change of the map, because
/// removing a node can end a phase too.
pub(super) fn advance(map: &mut ClusterMap) {
    let Some(rotation) = &map.ca.rotation else { return };
    let missing = map.nodes.keys().filter(|node| !rotation.confirmed.contains(node)).count();
    let is_minority = 2 * missing < map.nodes.len();
    if missing > 0 && !(is_minority && mutation::active(Mutation::RotateByMajority)) {
        return;
    }
    let next = match rotation.phase {
        Phase::Trust => {
            let old = std::mem::replace(&mut map.secrets, rotation.other.clone());
            Some((Phase::Reissue, old))
        }
        Phase::Reissue => Some((Phase::Retire, Vec::new())),
        Phase::Retire => None,
    };
    enter(map, next);
}

fn enter(map: &mut ClusterMap, phase: Option<(Phase, Vec<u8>)>) {
    map.ca.rotation =
        phase.map(|(phase, other)| Rotation { phase, other, confirmed: BTreeSet::new() });
    // A joining node receives the map with the new key, and a holder of the old key can intercept
    // a token that names the old authority.
    map.tokens.clear();
}

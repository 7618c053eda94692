//! Enforces residency rules on links. Every message of a worker passes here twice: at its sender, and at
//! its receiver, each with its own cluster map.
//!
//! Lists of names are filtered routinely. A blocked message would look like a timeout, so
//! `residency.rs` rejects the requests that would cause one.

use quorate_base::ids::NodeId;
use quorate_cluster::known::KnownMap;
use quorate_protocol::parts::is_empty_listing;
use quorate_protocol::peer::Address;
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::delivery::OTHER_ATTEMPT;
use quorate_protocol::peer::message::PeerMessage;
use quorate_protocol::peer::scope::{Name, Scope};
use quorate_protocol::replies;
use quorate_resp::ErrorCode;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Fence {
    /// The cluster map, if it has rules.
    map: Option<Arc<KnownMap>>,
    /// Messages with a shard's data that were not sent or not accepted.
    pub blocked: u64,
}

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Pass,
    Replace(Box<PeerMessage>),
    Drop,
}

impl Fence {
    pub fn follow(&mut self, map: &Arc<KnownMap>) {
        self.map = map.rule_index.has_rules.then(|| Arc::clone(map));
    }

    /// Whether `receiver` may have what derives from this key.
    pub fn admits(&self, receiver: NodeId, key: &[u8]) -> bool {
        self.map.as_ref().is_none_or(|map| permits(map, receiver, Name::Key(key)))
    }

    /// Whether `receiver` may learn the channels of a connection in this database.
    pub fn admits_database(&self, receiver: NodeId, inside: u8) -> bool {
        inside == 0 || self.admits(receiver, quorate_data::database::marker(inside))
    }

    /// Returns the part of a message that `receiver` may have.
    #[inline]
    pub fn filter(
        &mut self,
        receiver: NodeId,
        address: Address,
        message: PeerMessage,
    ) -> Option<PeerMessage> {
        match self.check(receiver, address, &message) {
            Verdict::Pass => Some(message),
            Verdict::Replace(part) => Some(*part),
            Verdict::Drop => None,
        }
    }

    #[inline]
    pub fn check(&mut self, receiver: NodeId, address: Address, message: &PeerMessage) -> Verdict {
        let Some(map) = self.map.as_ref().filter(|map| map.rule_index.restricts(receiver)) else {
            return Verdict::Pass;
        };
        let permits = |name: Name<'_>| permits(map, receiver, name);
        match message.scope(permits) {
            Scope::Control => Verdict::Pass,
            Scope::Filtered(part) => Verdict::Replace(part),
            Scope::Channel(channel) if permits(Name::Channel(channel)) => Verdict::Pass,
            Scope::Channel(_) => Verdict::Drop,
            Scope::Shard | Scope::Reply(_) if is_within_fence(map, address, receiver) => {
                Verdict::Pass
            }
            Scope::Reply(reply) if is_status_or_count(reply) => Verdict::Pass,
            Scope::OfShard(shard) if is_within_fence(map, Address::Shard(shard), receiver) => {
                Verdict::Pass
            }
            Scope::Shard | Scope::Reply(_) | Scope::OfShard(_) => {
                self.blocked += 1;
                Verdict::Drop
            }
        }
    }
}

fn permits(map: &KnownMap, receiver: NodeId, name: Name<'_>) -> bool {
    let space = match name {
        Name::Key(key) => map.strict_space_of_key(key),
        Name::Channel(channel) => map.strict_space_of_channel(channel),
    };
    space.is_none_or(|space| map.is_inside(&space.regions, receiver))
}

fn is_within_fence(map: &KnownMap, address: Address, node: NodeId) -> bool {
    let Address::Shard(shard) = address else { return false };
    let rule = map.strict_space_of_shard(shard).and_then(|space| space.residency.as_ref());
    rule.is_none_or(|rule| rule.fence.is_empty() || map.is_inside(&rule.fence, node))
}

/// Whether a reply is one that an outside node gets for counting, flushing, delivering or holding keys,
/// or for listing none.
fn is_status_or_count(reply: &[u8]) -> bool {
    use ErrorCode::{Loading, Misconf, NoQuorum, ReadOnly, Residency, TryAgain, Unknown};
    match ShardAnswer::decode(reply) {
        ShardAnswer::Restart | ShardAnswer::Busy | ShardAnswer::Changed | ShardAnswer::Moved => {
            true
        }
        ShardAnswer::Tokens(rest) | ShardAnswer::Contended(_, rest) => rest.is_empty(),
        // These describe the state of a node, and quote no data.
        ShardAnswer::Error(
            Loading | Residency | NoQuorum | Unknown | TryAgain | Misconf | ReadOnly,
            _,
        ) => true,
        _ => {
            matches!(reply, b"+OK\r\n" | [b':', ..])
                || is_empty_listing(reply)
                || reply == replies::forgotten()
                || reply.starts_with(OTHER_ATTEMPT)
        }
    }
}

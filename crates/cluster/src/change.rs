//! Changes to the cluster map, and how the meta group's leader applies them.

mod codec;

use super::ca::{self, CaChange};
use super::layout::{AlteredSpace, NewConsistency, NewSize, NewSpace};
use super::ledger::LedgerRequest;
use super::locality::NewLocality;
use super::replica_sets::ReplicaSetChange;
use super::residency::{self, Disposal, NewResidency, ResidencyChange};
use super::undo::UndoChange;
use super::{ClusterMap, Member, Token};
use crate::definitions;
use crate::definitions::Definitions;
use quorate_base::ids::NodeId;
use quorate_base::text::shell_quote;
use quorate_base::{Millis, ShardId};
use quorate_log::ElectionRule;
use quorate_resp::{ErrorReply, error_reply};

/// Join tokens that are valid at one time.
const TOKENS_MAX: usize = 64;

/// Nodes of a cluster.
pub const NODES_MAX: usize = 1024;

/// Bytes of a name or an address.
const TEXT_BYTES_MAX: usize = 255;

/// The reply to a change that arrives before the first map exists.
pub const BEING_FOUNDED: &str = "TRYAGAIN the cluster is being founded";

/// The start of the reply to a change that arrives while the meta group has lost the map.
pub const BEING_REPAIRED: &str = "TRYAGAIN the cluster map is being repaired";

/// A change to the cluster map. It takes effect when the meta group commits it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Installs the first map.
    Found(Box<ClusterMap>),
    /// Ends the hold on writes of a new cluster, which has its voters; see `founding.rs`.
    EndFounding,
    /// Admits a new node, and replies with its id.
    Admit {
        /// The hash of the token that the node presented.
        hash: Vec<u8>,
        /// The new node.
        candidate: Box<Candidate>,
        /// The candidate has no id up to this one. If a later node was removed, that may have been the
        /// candidate, and a delayed request must not bring it back.
        newer_than: NodeId,
    },
    /// Updates the entry of a node that has started, possibly with new addresses or another
    /// release.
    Introduce {
        /// The node's id.
        node: NodeId,
        /// Its current description.
        candidate: Box<Candidate>,
    },
    /// Adds a join token.
    AddToken {
        /// The hash of its secret.
        hash: Vec<u8>,
        /// Its TTL.
        lasts: Millis,
        /// See [`Token::region`].
        region: String,
    },
    /// Starts or cancels draining a node.
    Drain {
        /// Its name or id.
        node: String,
        /// True to start, false to cancel.
        on: bool,
    },
    /// Removes a drained node.
    Remove {
        /// Its name or id.
        node: String,
    },
    /// Removes a permanently lost node, giving up its replicas.
    Forget {
        /// Its name or id.
        node: String,
    },
    /// Sets [`ClusterMap::secrets`].
    KeepSecrets(Vec<u8>),
    /// Sets how long a node must be unreachable before its replicas are replaced.
    SetRepairAfter(Millis),
    /// Creates a space, and replies with its id.
    CreateSpace(Box<NewSpace>),
    /// Changes the settings of a space.
    AlterSpace(Box<AlteredSpace>),
    /// Sets the size limit of the default space, for `CONFIG SET` with Redis' setting names.
    SizeDefault(NewSize),
    /// Creates the shards of a database on its first use.
    UseDatabase(u8),
    /// Marks a database as usable: its shards have all their replicas.
    DatabaseReady(u8),
    /// Drops a space, migrating its keys to the enclosing space.
    DropSpace(String),
    /// Like `DropSpace`, but an eventual space deletes its keys, including those that replicas
    /// deliver late.
    DiscardSpace(String),
    /// Splits a shard in two.
    Split {
        /// The shard to split.
        shard: ShardId,
        /// The first slot of the new shard.
        at: u16,
        /// The node that founds the new shard.
        founder: NodeId,
    },
    /// Skips shard ids, so that the next new shard has this home.
    AlignShardId {
        /// The home.
        worker: u16,
        /// The workers of a node.
        workers: u16,
    },
    /// Merges two adjacent shards.
    Merge {
        /// The surviving shard.
        left: ShardId,
        /// The shard whose slots follow those of `left`.
        right: ShardId,
    },
    /// Records that the migration with this id is complete.
    MigrationComplete(u64),
    /// A node asks whether it may found a shard.
    MayFound(ShardId, NodeId),
    /// Records that a node has founded a shard.
    Founded(ShardId, NodeId),
    /// Replaces a shard whose founder is gone with a new shard that this node founds.
    FoundElsewhere(ShardId, NodeId),
    /// Changes the replica set of an eventual shard.
    ReplicaSet {
        /// The shard.
        shard: ShardId,
        /// The epoch of the replica set, as the sender knows it.
        epoch: u64,
        /// The change.
        change: ReplicaSetChange,
    },
    /// Sets the size above which shards are split; 0 means never.
    SetShardBytes(u64),
    /// Sets [`ClusterMap::shard_load_max`].
    SetShardLoad(u64),
    /// Changes function libraries, users or settings; see `cluster/src/definitions.rs`.
    Functions(Vec<u8>),
    /// Turns the cluster into a drill; see [`ClusterMap::become_drill`].
    BecomeDrill {
        /// The drill's cluster id.
        id: u64,
        /// The suffix that is appended to the cluster's name.
        name: String,
    },
    /// Starts or advances a rotation of the certificate authority.
    Ca(CaChange),
    /// Concerns residency rules.
    Residency(ResidencyChange),
    /// Concerns the undo of a change of spaces.
    Undo(UndoChange),
    /// Reads or extends the residency ledger; `node-control/src/ledger/store.rs` executes it.
    Ledger(LedgerRequest),
    /// Reserves the name and prefix of a byzantine space.
    Reserve(String, Vec<u8>),
    /// Ends a reservation.
    Unreserve(String),
    /// Records whether a node is a member of any byzantine space.
    SetByzantineMember(NodeId, bool),
    /// Records where the requests for a shard come from, if its leader follows them.
    SetOrigin {
        /// The shard.
        shard: ShardId,
        /// The region.
        region: String,
    },
}

/// A node that asks to join the cluster.
pub type Candidate = Member;

impl Change {
    /// Returns the election rule that the change sets, if any.
    fn elections(&self) -> Option<ElectionRule> {
        match self {
            Self::CreateSpace(new) => new.elections,
            Self::AlterSpace(altered) => altered.elections,
            _ => None,
        }
    }

    /// Returns the size limit that the change sets, if any.
    fn size(&self) -> Option<NewSize> {
        let size = match self {
            Self::CreateSpace(new) => new.size,
            Self::AlterSpace(altered) => altered.size,
            Self::SizeDefault(size) => *size,
            _ => return None,
        };
        (size != NewSize::default()).then_some(size)
    }

    /// Returns the consistency options that the change sets, if any.
    fn consistency(&self) -> Option<NewConsistency> {
        let consistency = match self {
            Self::CreateSpace(new) => new.consistency,
            Self::AlterSpace(altered) => altered.consistency,
            _ => return None,
        };
        (consistency != NewConsistency::default()).then_some(consistency)
    }

    /// Returns the locality settings that the change sets, if any.
    fn locality(&self) -> Option<&NewLocality> {
        let locality = match self {
            Self::CreateSpace(new) => &new.locality,
            Self::AlterSpace(altered) => &altered.locality,
            _ => return None,
        };
        (*locality != NewLocality::default()).then_some(locality)
    }

    fn residency(&self) -> Option<NewResidency> {
        let residency = match self {
            Self::CreateSpace(new) => new.residency,
            Self::AlterSpace(altered) => altered.residency,
            _ => return None,
        };
        (residency != NewResidency::default()).then_some(residency)
    }

    /// Applies the change to `map` at Unix time `now` and returns the reply. An error leaves the
    /// map unchanged.
    pub fn apply(&self, map: &mut Option<ClusterMap>, now: Millis) -> Result<i64, ErrorReply> {
        if let Self::Found(first) = self {
            return match map {
                Some(map) if map.id != first.id => Err("ERR the cluster already exists".into()),
                Some(_) => Ok(0),
                None => {
                    *map = Some((**first).clone());
                    Ok(0)
                }
            };
        }
        let Some(old) = map else { return Err(BEING_FOUNDED.into()) };
        let mut new = old.clone();
        let mut answer = self.change(&mut new, now)?;
        if let Some(instead) = residency::isolate_released(old, &new) {
            (new, answer) = (instead, residency::POSTPONED);
        }
        new.advance_undos();
        new.check_follower()?;
        new.check_reserved()?;
        ca::advance(&mut new);
        residency::advance(old, &mut new, now)?;
        new.tokens.retain(|token| token.expires > now);
        new.level = crate::LEVEL;
        if new != *old {
            new.version += 1;
            *old = new;
        }
        Ok(answer)
    }

    fn change(&self, map: &mut ClusterMap, now: Millis) -> Result<i64, ErrorReply> {
        match self {
            Self::Found(_) | Self::Ledger(_) => {}
            Self::EndFounding => map.founding_nodes = 0,
            Self::Reserve(name, prefix) => map.reserve(name, prefix)?,
            Self::Unreserve(name) => drop(map.reserved.remove(name)),
            Self::SetByzantineMember(node, is_member) => {
                map.byzantine_members.retain(|it| it != node && map.nodes.contains_key(it));
                map.byzantine_members.extend(is_member.then_some(*node));
            }
            Self::Admit { hash, candidate, newer_than } => {
                return admit(map, hash, candidate, *newer_than, now);
            }
            Self::Introduce { node, candidate } => introduce(map, *node, candidate)?,
            Self::AddToken { hash, lasts, region } => add_token(map, hash, *lasts, region, now)?,
            Self::Drain { node, on } => drain(map, node, *on)?,
            Self::Remove { node } => remove(map, node)?,
            Self::Functions(change) => {
                let newer = "ERR The libraries and users were written by a newer release";
                let mut definitions = Definitions::decode(&map.functions.1).ok_or(newer)?;
                let before = definitions.clone();
                definitions::Change::decode(change).ok_or(newer)?.apply(&mut definitions)?;
                if definitions != before {
                    map.check_swaps(&before, &definitions)?;
                    map.functions = (map.version + 1, definitions.encode());
                }
            }
            Self::Forget { node } => {
                let node = find(map, node)?;
                if map.nodes.len() == 1 {
                    return Err("ERR the only node of a cluster cannot be forgotten".into());
                }
                map.nodes.remove(&node);
                map.copies.values_mut().for_each(|copies| copies.forget(node));
                map.forgotten += 1;
            }
            Self::Ca(change) => return Ok(change.apply(map) as i64),
            Self::KeepSecrets(bytes) => map.secrets.clone_from(bytes),
            Self::BecomeDrill { id, name } => map.become_drill(*id, name),
            Self::SetRepairAfter(ms) => map.repair_after_ms = *ms,
            Self::CreateSpace(new) => return map.create_space(new),
            Self::UseDatabase(database) => return map.use_database(*database),
            Self::DatabaseReady(database) => map.database_is_ready(*database),
            Self::AlterSpace(altered) => return map.alter_space(altered),
            Self::SizeDefault(size) => map.size_default(*size),
            Self::DropSpace(name) => return map.drop_space(name, Disposal::Keep),
            Self::DiscardSpace(name) => return map.drop_space(name, Disposal::Discard),
            Self::Residency(change) => return change.apply(map),
            Self::Undo(change) => change.apply(map)?,
            Self::Split { shard, at, founder } => return map.split(*shard, *at, *founder),
            &Self::AlignShardId { worker, workers } => {
                let mut ids = (map.next_shard()..).take(workers.into());
                let id = ids.find(|id| id % u32::from(workers) == u32::from(worker));
                map.last_shard = id.ok_or("ERR no such worker")? - 1;
            }
            Self::Merge { left, right } => return map.merge(*left, *right),
            Self::MigrationComplete(id) => {
                map.complete_migration(*id);
                map.forget_ended_replica_sets();
            }
            Self::ReplicaSet { shard, epoch, change } => {
                map.change_replica_set(*shard, *epoch, *change)?;
            }
            Self::MayFound(shard, node) => return map.may_found(*shard, *node),
            Self::Founded(shard, node) => return map.founded(*shard, *node),
            Self::FoundElsewhere(shard, node) => return map.found_elsewhere(*shard, *node),
            Self::SetShardBytes(bytes) => map.shard_bytes_max = *bytes,
            Self::SetShardLoad(load) => map.shard_load_max = *load,
            Self::SetOrigin { shard, region } => map.set_origin(*shard, region),
        }
        Ok(0)
    }
}

fn add_token(
    map: &mut ClusterMap,
    hash: &[u8],
    lasts: Millis,
    region: &str,
    now: Millis,
) -> Result<(), ErrorReply> {
    map.tokens.retain(|token| token.expires > now && token.hash != hash);
    if map.tokens.len() >= TOKENS_MAX {
        return Err(error_reply!(
            "ERR a cluster has at most {TOKENS_MAX} valid join \
                         tokens; reuse one, or wait until one expires"
        ));
    }
    let expires = now.saturating_add(lasts);
    map.tokens.push(Token { hash: hash.to_vec(), expires, region: region.to_owned() });
    Ok(())
}

fn drain(map: &mut ClusterMap, node: &str, on: bool) -> Result<(), ErrorReply> {
    let node = find(map, node)?;
    if map.nodes[&node].weight == 0 {
        let text = "ERR the node is a gateway and has no data to drain: stop it, \
                         then run `quorate node remove`";
        return Err(text.into());
    }
    let stays =
        |(id, member): (&NodeId, &Member)| *id != node && member.weight > 0 && !member.draining;
    if on && !map.nodes.iter().any(stays) {
        return Err("ERR no other node can take this node's replicas; add a node first".into());
    }
    map.nodes.get_mut(&node).expect("`find` returns members").draining = on;
    Ok(())
}

fn remove(map: &mut ClusterMap, node: &str) -> Result<(), ErrorReply> {
    let node = find(map, node)?;
    if map.is_dispensable(node) {
        map.copies.values_mut().for_each(|copies| copies.forget(node));
    }
    let member = &map.nodes[&node];
    if member.weight > 0 && !member.draining {
        return Err(error_reply!(
            "ERR node '{}' is a data node; drain it first: quorate node drain {}",
            member.name,
            shell_quote(&member.name)
        ));
    }
    if let copies @ 1.. = map.copies_on(node) {
        return Err(error_reply!(
            "ERR node '{}' is draining and still has replicas of {copies} shards; \
                         retry when it has none",
            member.name
        ));
    }
    map.nodes.remove(&node);
    Ok(())
}

fn admit(
    map: &mut ClusterMap,
    hash: &[u8],
    candidate: &Candidate,
    newer_than: NodeId,
    now: Millis,
) -> Result<i64, ErrorReply> {
    let Some(token) = map.tokens.iter().find(|it| it.hash == hash && it.expires > now) else {
        return Err(
            "ERR the token is not valid or has expired; run `quorate cluster token` on a node \
             of the cluster to get a new one"
                .into(),
        );
    };
    check(candidate)?;
    if !token.region.is_empty() && token.region != candidate.region {
        return Err(error_reply!(
            "ERR the token admits only nodes with --region {}",
            shell_quote(&token.region)
        ));
    }
    // A candidate retries if the reply was lost.
    let again = map.nodes.iter().find(|(_, member)| member.directory == candidate.directory);
    let replaced = map.predecessor(candidate);
    let node = match (again, map.named(&candidate.name).filter(|_| replaced.is_none())) {
        (Some((id, _)), other) if other.is_none_or(|other| other == *id) => *id,
        (_, Some(other)) => {
            return Err(error_reply!(
                "ERR node {other} has the name '{}'; choose another with --name, or, if that \
                 node is permanently gone, drain it first, then remove it: quorate node drain {}",
                candidate.name,
                shell_quote(&candidate.name)
            ));
        }
        _ if map.nodes.len() >= NODES_MAX => {
            return Err(error_reply!("ERR a cluster has at most {NODES_MAX} nodes"));
        }
        _ if has_removed_after(map, newer_than) => {
            return Err(
                "ERR a node was removed while this request to join was pending; try again".into()
            );
        }
        _ => {
            map.last_node += 1;
            map.last_node
        }
    };
    replaced.into_iter().for_each(|old| map.mark_lost(old));
    map.nodes.insert(node, candidate.clone());
    Ok(node as i64)
}

fn has_removed_after(map: &ClusterMap, node: NodeId) -> bool {
    (node..map.last_node).any(|before| !map.nodes.contains_key(&(before + 1)))
}

fn introduce(map: &mut ClusterMap, node: NodeId, now: &Candidate) -> Result<(), ErrorReply> {
    check(now)?;
    if let Some(successor) = map.successor(node, now) {
        let draining = map.nodes[&successor].draining;
        map.nodes.entry(node).and_modify(|member| member.draining = draining);
        map.mark_lost(successor);
    }
    if let Some(other) = map.named(&now.name).filter(|other| *other != node) {
        return Err(error_reply!("ERR node {other} has the name '{}'", now.name));
    }
    let Some(member) = map.nodes.get_mut(&node) else {
        return Err(error_reply!("ERR node {node} was removed from the cluster"));
    };
    let (weight, draining, other) = (member.weight, member.draining, member.other.clone());
    *member = Member { weight, draining, other, ..now.clone() };
    Ok(())
}

fn check(candidate: &Candidate) -> Result<(), ErrorReply> {
    let texts = [
        ("name", &candidate.name),
        ("peer address", &candidate.peer_address),
        ("client address", &candidate.client_address),
        ("region", &candidate.region),
        ("zone", &candidate.zone),
        ("release", &candidate.version),
    ];
    for (what, text) in texts {
        if text.len() > TEXT_BYTES_MAX {
            return Err(error_reply!("ERR the {what} is longer than {TEXT_BYTES_MAX} bytes"));
        }
        if text.chars().any(char::is_control) {
            return Err(error_reply!("ERR the {what} contains a control character"));
        }
    }
    if candidate.name.is_empty() || candidate.name.parse::<NodeId>().is_ok() {
        return Err("ERR a node needs a name that is not a number".into());
    }
    if candidate.peer_address.is_empty() {
        return Err("ERR a node needs a peer address that other nodes can reach".into());
    }
    Ok(())
}

/// Looks up a node by name or id.
fn find(map: &ClusterMap, node: &str) -> Result<NodeId, ErrorReply> {
    let by_id = || node.parse().ok().filter(|id| map.nodes.contains_key(id));
    map.named(node).or_else(by_id).ok_or_else(|| error_reply!("ERR no node '{node}'"))
}

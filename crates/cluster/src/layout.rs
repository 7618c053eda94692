//! Online changes to spaces and shards.
//!
//! The map switches to the new layout immediately and lists the migrations that lead there. Routing
//! takes these into account (`data/src/place.rs`).
//!
//! ```text
//!           a new space "cart:"              split of 3           merge of 3 and 4
//! new       shards for it                    shard 9              –
//! founded   on nodes that may hold it        where 3 is led       –
//! moving    its keys from the shards of      the upper slots      all of 4
//!           the enclosing space              from 3 to 9          to 3
//! ```
//!
//! A dropped space migrates its keys back in the same way, and stays listed until it is done. A
//! shard that belongs to no space and no migration is *over*: nodes delete their replicas of it.
//!
//! A shard takes part in one such change at a time; a conflicting change is rejected. `undo.rs`
//! has the exception.

use super::locality::NewLocality;
use super::replica_sets::ReplicaSet;
use super::residency::{Disposal, NewResidency};
use super::undo::CancelStage;
use super::{ClusterMap, Space, SpaceKind};
use crate::config::{Durability, SizeLimit};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::limits::SLOTS;
use quorate_base::{ShardId, SpaceId};
use quorate_data::database;
use quorate_data::eviction::Eviction;
use quorate_data::place::{META_PREFIX, Migration, Part, SpaceShards};
use quorate_log::ElectionRule;
use quorate_resp::{ErrorReply, error_reply};
use std::collections::BTreeSet;

/// Spaces of a cluster: SCAN queries one shard of each at a time, and ranked cursors hold this
/// many.
/// At the bound: rejected.
pub const SPACES_MAX: usize = 200;

/// Initial shards of a space.
/// At the bound: rejected.
pub const SPACE_SHARDS_MAX: u32 = 1_024;

/// Initial shards of a database other than 0. They are split as needed.
const DATABASE_SHARDS: u32 = 1;

/// Voters of a shard.
pub const REPLICAS_MAX: u8 = 9;

/// Bytes of a space's name or prefix.
const TEXT_BYTES_MAX: usize = 255;

/// The parameters of a new space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewSpace {
    /// Its name.
    pub name: String,
    /// Its prefix.
    pub prefix: Vec<u8>,
    /// Replicas per shard. `None` inherits from the enclosing space.
    pub replicas: Option<u8>,
    /// The durability. `None` inherits from the enclosing space.
    pub durability: Option<Durability>,
    /// The election rule. `None` inherits from the enclosing space.
    pub elections: Option<ElectionRule>,
    /// The size limit, which is never inherited.
    pub size: NewSize,
    /// The regions allowed to hold its data. An empty list inherits from the enclosing space.
    pub regions: Vec<String>,
    /// The initial number of shards.
    pub shards: u32,
    /// The consistency options.
    pub consistency: NewConsistency,
    /// Where its leaders and replicas are, and its staleness bound.
    pub locality: NewLocality,
    /// Whether its regions are strict.
    pub residency: NewResidency,
    /// See [`Space::has_literal_prefix`].
    pub has_literal_prefix: bool,
}

/// Changes to a space's settings. Unset fields keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlteredSpace {
    /// Its name.
    pub name: String,
    /// Replicas per shard.
    pub replicas: Option<u8>,
    /// The durability.
    pub durability: Option<Durability>,
    /// The election rule.
    pub elections: Option<ElectionRule>,
    /// The size limit.
    pub size: NewSize,
    /// The minimum number of shards.
    pub shards: Option<u32>,
    /// Regions that its data may be in; an empty list allows all.
    pub regions: Option<Vec<String>>,
    /// The consistency options. The kind cannot change.
    pub consistency: NewConsistency,
    /// Where its leaders and replicas are, and its staleness bound.
    pub locality: NewLocality,
    /// Whether its regions are strict.
    pub residency: NewResidency,
    /// See [`Space::has_literal_prefix`].
    pub has_literal_prefix: bool,
}

/// The consistency options of a new or altered space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewConsistency {
    /// The kind. `None` inherits from the enclosing space.
    pub kind: Option<SpaceKind>,
    /// Whether an eventual space executes commands that need consensus to be safe.
    pub allows_unsafe: Option<bool>,
    /// Whether an eventual space executes transactions shard by shard.
    pub splits_transactions: Option<bool>,
}

impl NewConsistency {
    /// Rejects options that do not apply to `kind`.
    fn check(self, kind: SpaceKind, elections: Option<ElectionRule>) -> Result<(), ErrorReply> {
        match kind {
            SpaceKind::Strong if self.allows_unsafe.is_some() => {
                Err("ERR UNSAFE-COMMANDS is for eventual spaces: in a strong space all commands \
                     are safe"
                    .into())
            }
            SpaceKind::Strong if self.splits_transactions.is_some() => {
                Err("ERR SPLIT-TRANSACTIONS is for eventual spaces: in a strong space all \
                     transactions are atomic"
                    .into())
            }
            SpaceKind::Eventual if elections.is_some() => {
                Err("ERR CONSENSUS is for strong spaces: an eventual space has no leaders".into())
            }
            _ => Ok(()),
        }
    }

    /// `kind + 1, or 0 for none │ allows_unsafe + 1, or 0 for none`
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.push(self.kind.map_or(0, |kind| kind.number() + 1));
        out.push(self.allows_unsafe.map_or(0, |allows| u8::from(allows) + 1));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let kind = match reader.u8()?.checked_sub(1) {
            Some(number) => Some(SpaceKind::from_number(number)?),
            None => None,
        };
        let allows_unsafe = reader.u8()?.checked_sub(1).map(|allows| allows != 0);
        Some(Self { kind, allows_unsafe, splits_transactions: None })
    }
}

/// Changes to a space's size limit. Unset fields keep their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewSize {
    /// The limit in bytes; 0 means unlimited.
    pub bytes: Option<u64>,
    /// The eviction policy at the limit.
    pub eviction: Option<Eviction>,
}

impl NewSize {
    /// Returns `old` with these changes applied. `space` names the space in errors.
    fn of(self, space: &str, old: SizeLimit) -> Result<SizeLimit, ErrorReply> {
        let bytes = self.bytes.unwrap_or(old.bytes);
        let eviction = self.eviction.unwrap_or(old.eviction);
        // `CONFIG SET` may have left a policy without a limit, which must not block other changes.
        if self != Self::default() && eviction != Eviction::Never && bytes == 0 {
            return Err(error_reply!(
                "ERR Space '{space}' needs a MAXSIZE before it can evict keys by {}",
                eviction.name()
            ));
        }
        Ok(SizeLimit { bytes, eviction })
    }
}

impl Space {
    /// Returns the database that the space's keys belong to.
    pub fn database(&self) -> u8 {
        database::of_prefix(&self.prefix).unwrap_or(0)
    }

    /// Returns the assignment of the space's slots to shards.
    pub fn places(&self) -> SpaceShards {
        if self.ranges.is_empty() {
            SpaceShards::equal(self.id, self.prefix.as_slice(), self.first, self.shards)
        } else {
            SpaceShards::from_ranges(self.id, self.prefix.as_slice(), self.ranges.clone())
        }
    }
}

impl ClusterMap {
    /// Returns the next unused shard id.
    pub fn next_shard(&self) -> ShardId {
        let ends = self.spaces.iter().map(|space| space.first + space.shards);
        ends.chain([self.meta + 1, self.last_shard + 1]).max().unwrap_or(0)
    }

    /// Returns the meta group and all shards that belong to a space or take part in a migration.
    pub fn shards_in_use(&self) -> BTreeSet<ShardId> {
        let moving = self.moving.iter().flat_map(|migration| [migration.from, migration.to]);
        let mut shards: BTreeSet<ShardId> = moving.chain([self.meta]).collect();
        self.spaces.iter().for_each(|space| shards.extend(space.places().shards()));
        shards
    }

    /// Whether a shard is the source or target of a migration.
    fn is_moving(&self, shard: ShardId) -> bool {
        self.moving.iter().any(|migration| migration.from == shard || migration.to == shard)
    }

    pub(super) fn add_migration(&mut self, from: ShardId, to: ShardId, part: Part) {
        self.last_migration += 1;
        self.moving.push(Migration { id: self.last_migration, from, to, part, done: false });
    }

    /// Adds a migration for each slot range in which a shard of `from` overlaps a shard of `to`.
    pub(super) fn add_migrations(&mut self, prefix: &[u8], from: &SpaceShards, to: &SpaceShards) {
        // Between two boundaries, both source and target are constant.
        let cuts: BTreeSet<u16> =
            from.ranges().chain(to.ranges()).map(|(first, _)| first).collect();
        let ends = cuts.iter().skip(1).copied().chain([SLOTS]);
        for (&first, end) in cuts.iter().zip(ends) {
            let (old, new) = (from.shard_at(first), to.shard_at(first));
            self.add_migration(old, new, Part { prefix: prefix.to_vec(), first, last: end - 1 });
        }
    }

    /// Returns the index of the enclosing space: the one with the longest proper prefix of
    /// `prefix`.
    pub(super) fn around(&self, prefix: &[u8]) -> usize {
        let around = |(_, space): &(usize, &Space)| {
            space.prefix.len() < prefix.len() && prefix.starts_with(&space.prefix)
        };
        let found = self.spaces.iter().enumerate().filter(around);
        let found = found.max_by_key(|(_, space)| space.prefix.len());
        found.map(|(at, _)| at).expect("the empty prefix encloses every other")
    }

    pub(super) fn check_at_rest(&self, space: &Space) -> Result<(), ErrorReply> {
        let busy = space.places().shards().any(|shard| self.is_moving(shard));
        if !busy && !space.leaving {
            return Ok(());
        }
        Err(error_reply!(
            "TRYAGAIN shards of space '{}' are migrating keys; nothing was changed",
            space.name
        ))
    }

    pub(super) fn find_space(&self, name: &str) -> Result<usize, ErrorReply> {
        let found = self.spaces.iter().position(|space| space.name == name);
        found.ok_or_else(|| {
            error_reply!("ERR no space '{name}'; `quorate space list` shows all spaces")
        })
    }

    /// Returns the nodes that may hold data restricted to these regions.
    pub fn nodes_in<'a>(&'a self, regions: &'a [String]) -> impl Iterator<Item = NodeId> + 'a {
        let may = |region: &String| regions.is_empty() || regions.contains(region);
        let nodes = self.nodes.iter();
        let nodes = nodes.filter(move |(_, m)| m.weight > 0 && !m.draining && may(&m.region));
        nodes.map(|(id, _)| *id)
    }

    pub(super) fn check_regions(&self, regions: &[String]) -> Result<(), ErrorReply> {
        if self.nodes_in(regions).next().is_some() {
            return Ok(());
        }
        let known = self.nodes_in(&[]).map(|node| self.nodes[&node].region.as_str());
        let mut known = Vec::from_iter(known.filter(|region| !region.is_empty()));
        known.sort_unstable();
        known.dedup();
        let hint = if known.is_empty() { "" } else { "; the regions are " };
        Err(error_reply!(
            "ERR no data node is available in {}{hint}{}",
            regions.join(", "),
            known.join(", ")
        ))
    }

    pub(super) fn create_space(&mut self, new: &NewSpace) -> Result<i64, ErrorReply> {
        check_name(&new.name)?;
        check_prefix(&new.prefix)?;
        let is_taken = |space: &&Space| space.name == new.name || space.prefix == new.prefix;
        if let Some(space) = self.spaces.iter().filter(is_taken).find(|space| space.leaving) {
            let name = &space.name;
            return Err(error_reply!(
                "TRYAGAIN space '{name}' is being dropped; its name and prefix are free once \
                 its keys have migrated; nothing was changed"
            ));
        }
        if self.spaces.iter().any(|space| space.name == new.name) {
            return Err(error_reply!("ERR space '{}' already exists", new.name));
        }
        if let Some(space) = self.spaces.iter().find(|space| space.prefix == new.prefix) {
            return Err(error_reply!("ERR space '{}' already has this prefix", space.name));
        }
        if self.spaces.iter().filter(|space| space.database() == 0).count() >= SPACES_MAX {
            return Err(error_reply!("ERR a cluster has at most {SPACES_MAX} spaces"));
        }
        if !(1..=SPACE_SHARDS_MAX).contains(&new.shards) {
            return Err(error_reply!("ERR a space must start with 1 to {SPACE_SHARDS_MAX} shards"));
        }
        let around = self.spaces[self.around(&new.prefix)].clone();
        self.check_at_rest(&around)?;
        let replicas = new.replicas.unwrap_or(around.replicas);
        check_replicas(replicas)?;
        let regions =
            if new.regions.is_empty() { around.regions.clone() } else { new.regions.clone() };
        self.check_regions(&regions)?;
        let kind = new.consistency.kind.unwrap_or(around.kind);
        new.consistency.check(kind, new.elections)?;
        let mut space = Space {
            name: new.name.clone(),
            prefix: new.prefix.clone(),
            shards: new.shards,
            kind,
            allows_unsafe: new.consistency.allows_unsafe.unwrap_or(false),
            splits_transactions: new.consistency.splits_transactions.unwrap_or(false),
            elections: new.elections.unwrap_or(around.elections),
            durability: new.durability.unwrap_or(around.durability),
            size: new.size.of(&new.name, SizeLimit::default())?,
            replicas,
            regions,
            has_literal_prefix: new.has_literal_prefix,
            ..Space::default()
        };
        space.residency = self.rule_for(&space, &around, new.residency)?;
        let parent = self.around(&new.prefix);
        if let Some(rule) = &mut self.spaces[parent].residency {
            // Its shards are about to hold traces of the new space.
            rule.is_isolated = false;
        }
        space.locality = around.locality.inherited_by(&space, &new.locality);
        space.locality = new.locality.of(&space, self)?;
        let space = self.add_space(space)?;
        let (places, id) = (space.places(), space.id);
        self.add_migrations(&new.prefix, &around.places(), &places);
        Ok(i64::from(id))
    }

    /// Adds a space, assigning its id, its shard ids and their founders.
    fn add_space(&mut self, space: Space) -> Result<&Space, ErrorReply> {
        let last = self.spaces.last().map_or(0, |space| space.id).max(self.last_space);
        let id: SpaceId = last.checked_add(1).ok_or("ERR the cluster has run out of space ids")?;
        let first = self.next_shard();
        (self.last_space, self.last_shard) = (id, first + space.shards - 1);
        let nodes = self.founders_for(&space, |_| true);
        for shard in first..first + space.shards {
            self.founders.insert(shard, nodes[shard as usize % nodes.len()]);
            if space.kind == SpaceKind::Eventual {
                self.copies.insert(shard, ReplicaSet::default());
            }
        }
        self.spaces.push(Space { id, first, ..space });
        Ok(self.spaces.last().expect("it was just added"))
    }

    /// Returns the usable nodes that suit a new shard of `space` best: those where it should be led,
    /// or else where it should vote, or else where its data may be.
    pub fn founders_for(&self, space: &Space, is_usable: impl Fn(&NodeId) -> bool) -> Vec<NodeId> {
        let leaders = space.locality.leaders.region().map(|region| vec![region.to_owned()]);
        let choices = leaders.as_deref().into_iter().chain([space.voter_regions(), &space.regions]);
        let mut choices = choices.map(|it| Vec::from_iter(self.nodes_in(it).filter(&is_usable)));
        choices.find(|nodes| !nodes.is_empty()).unwrap_or_default()
    }

    /// Creates the space of a database, with the settings of the default space. No migration is
    /// needed, because the database cannot have keys yet.
    pub(super) fn use_database(&mut self, number: u8) -> Result<i64, ErrorReply> {
        if self.spaces.iter().any(|space| space.database() == number) {
            return Ok(0);
        }
        let default = self.spaces.iter().find(|space| space.prefix.is_empty());
        let default = default.expect("the default space always exists").clone();
        self.check_regions(&default.regions)?;
        let mut name = format!("database-{number}");
        while self.spaces.iter().any(|space| space.name == name) {
            name.push('_');
        }
        let prefix = database::marker(number).to_vec();
        let Space { kind, elections, durability, replicas, regions, locality, residency, .. } =
            default;
        let (shards, preparing) = (DATABASE_SHARDS, true);
        let like_default =
            Space { kind, elections, durability, replicas, regions, locality, ..Space::default() };
        self.add_space(Space { name, prefix, shards, preparing, residency, ..like_default })?;
        Ok(0)
    }

    pub(super) fn database_is_ready(&mut self, number: u8) {
        let mut spaces = self.spaces.iter_mut();
        if let Some(space) = spaces.find(|space| space.database() == number) {
            space.preparing = false;
        }
    }

    pub(super) fn alter_space(&mut self, altered: &AlteredSpace) -> Result<i64, ErrorReply> {
        let at = self.find_space(&altered.name)?;
        let before = self.spaces[at].clone();
        let kind = before.kind;
        if altered.consistency.kind.is_some_and(|wanted| wanted != kind) {
            return Err(error_reply!(
                "ERR space '{0}' is {1}, and its consistency cannot be altered because clients \
                 rely on it; DROP it with KEEP and CREATE it again",
                altered.name,
                kind.name()
            ));
        }
        altered.consistency.check(kind, altered.elections)?;
        self.spaces[at].has_literal_prefix |= altered.has_literal_prefix;
        if let Some(allows) = altered.consistency.allows_unsafe {
            self.spaces[at].allows_unsafe = allows;
        }
        if let Some(splits) = altered.consistency.splits_transactions {
            self.spaces[at].splits_transactions = splits;
        }
        self.spaces[at].size = altered.size.of(&altered.name, self.spaces[at].size)?;
        if let Some(replicas) = altered.replicas {
            check_replicas(replicas)?;
            self.spaces[at].replicas = replicas;
        }
        if let Some(shards) = altered.shards {
            self.set_shards_min(at, shards)?;
        }
        if let Some(regions) = &altered.regions {
            self.check_regions(regions)?;
            self.spaces[at].regions.clone_from(regions);
        }
        self.alter_residency(at, &before, altered.residency)?;
        self.alter_locality(at, &altered.locality)?;
        if let Some(durability) = altered.durability {
            self.spaces[at].durability = durability;
        }
        if let Some(elections) = altered.elections {
            self.spaces[at].elections = elections;
        }
        Ok(0)
    }

    /// Alters the locality of a space. The databases follow the default space.
    fn alter_locality(&mut self, at: usize, new: &NewLocality) -> Result<(), ErrorReply> {
        self.spaces[at].locality = new.of(&self.spaces[at], self)?;
        self.spaces[at].prune_origins();
        for other in 0..self.spaces.len() {
            if self.spaces[at].prefix.is_empty() && self.spaces[other].database() > 0 {
                let name = self.spaces[other].name.clone();
                self.alter_locality(other, new)
                    .map_err(|why| error_reply!("{why} (space '{name}')"))?;
            }
        }
        Ok(())
    }

    /// Sets the size limit of the default space.
    pub(super) fn size_default(&mut self, size: NewSize) {
        let default = self.spaces.iter_mut().find(|space| space.prefix.is_empty());
        let default = default.expect("the default space always exists");
        // As in Redis, a policy without a limit is allowed and has no effect.
        let SizeLimit { bytes, eviction } = default.size;
        default.size = SizeLimit {
            bytes: size.bytes.unwrap_or(bytes),
            eviction: size.eviction.unwrap_or(eviction),
        };
    }

    /// Returns the kind of a space and the kind of its enclosing space.
    pub fn kinds_at_drop(&self, name: &str) -> Option<(SpaceKind, SpaceKind)> {
        let space = &self.spaces[self.find_space(name).ok()?];
        let around =
            (!space.prefix.is_empty()).then(|| &self.spaces[self.around(&space.prefix)])?;
        Some((space.kind, around.kind))
    }

    pub(super) fn drop_space(&mut self, name: &str, disposal: Disposal) -> Result<i64, ErrorReply> {
        let at = self.find_space(name)?;
        if self.is_undropping(&self.spaces[at]) {
            self.check_at_rest(&self.spaces[at])?;
        } else if self.spaces[at].leaving {
            return Ok(0);
        }
        let space = self.spaces[at].clone();
        if space.prefix.is_empty() {
            return Err(error_reply!(
                "ERR space '{name}' cannot be dropped: it holds all keys that \
                 belong to no other space"
            ));
        }
        if space.database() > 0 {
            return Err(error_reply!(
                "ERR '{name}' is a database and cannot be dropped; FLUSHDB empties it"
            ));
        }
        let around = self.spaces[self.around(&space.prefix)].clone();
        // Deleting the space's keys would miss those that have not arrived.
        let is_undo = disposal != Disposal::Discard && self.cancel_migrations(&around, &space);
        if !is_undo {
            self.check_at_rest(&space)?;
            self.check_at_rest(&around)?;
        }
        self.spaces[at].leaving = true;
        self.spaces[at].discards =
            disposal == Disposal::Discard && space.kind == SpaceKind::Eventual;
        self.merge_rules((at, self.around(&space.prefix)), disposal)?;
        if !is_undo {
            self.add_migrations(&space.prefix, &space.places(), &around.places());
        }
        Ok(0)
    }

    /// Moves the slots from `at` upwards to a new shard, which `founder` founds. Returns its id.
    pub(super) fn split(
        &mut self,
        shard: ShardId,
        at: u16,
        founder: NodeId,
    ) -> Result<i64, ErrorReply> {
        let space = self.space_at_rest(shard)?;
        let mut places = self.spaces[space].places();
        let (first, last) = places.slots(shard);
        if at <= first || at > last {
            return Err(error_reply!("ERR shard {shard} has slots {first} to {last}"));
        }
        let new = self.next_shard();
        self.last_shard = new;
        self.founders.insert(new, founder);
        if self.copies.contains_key(&shard) {
            self.copies.insert(new, ReplicaSet::default());
        }
        let mut ranges: Vec<(u16, ShardId)> = places.ranges().collect();
        ranges.push((at, new));
        ranges.sort_unstable();
        self.spaces[space].ranges = ranges;
        self.spaces[space].inherit_origin(shard, new);
        let prefix = std::mem::take(&mut places.prefix);
        self.add_migration(shard, new, Part { prefix, first: at, last });
        Ok(i64::from(new))
    }

    /// Migrates all slots of `right` to its neighbour `left`.
    pub(super) fn merge(&mut self, left: ShardId, right: ShardId) -> Result<i64, ErrorReply> {
        let space = self.space_at_rest(left)?;
        if self.space_at_rest(right)? != space {
            return Err("ERR only shards of one space can be merged".into());
        }
        let mut places = self.spaces[space].places();
        let ((_, last), (first, end)) = (places.slots(left), places.slots(right));
        if last + 1 != first {
            return Err(error_reply!("ERR shard {right} does not follow shard {left}"));
        }
        self.spaces[space].ranges = places.ranges().filter(|(_, other)| *other != right).collect();
        self.spaces[space].inherit_origin(right, left);
        let prefix = std::mem::take(&mut places.prefix);
        self.add_migration(right, left, Part { prefix, first, last: end });
        Ok(0)
    }

    fn space_at_rest(&self, shard: ShardId) -> Result<usize, ErrorReply> {
        let at = self.spaces.iter().position(|space| space.places().has(shard));
        let at = at.ok_or_else(|| error_reply!("ERR no space has shard {shard}"))?;
        let is_undoing = self.cancelling_in(&self.spaces[at]).next().is_some();
        if self.is_moving(shard) || self.spaces[at].leaving || is_undoing {
            return Err(error_reply!("TRYAGAIN shard {shard} is migrating keys"));
        }
        Ok(at)
    }

    /// Records that a migration is complete.
    pub(super) fn complete_migration(&mut self, id: u64) {
        let Some(at) = self.moving.iter().position(|migration| migration.id == id) else { return };
        if self.cancelling.contains_key(&id) {
            // The undo brings these keys back.
            self.moving[at].done = true;
            return;
        }
        let from = self.moving[at].from;
        let leaving = self.spaces.iter().find(|space| space.leaving && space.places().has(from));
        let Some(space) = leaving.map(Space::places) else {
            self.moving.remove(at);
            return;
        };
        // A dropped space's migrations stay listed until all of them are done.
        self.moving[at].done = true;
        let theirs = |migration: &Migration| space.has(migration.from);
        if self.moving.iter().filter(|migration| theirs(migration)).all(|migration| migration.done)
        {
            self.moving.retain(|migration| !theirs(migration));
            self.spaces.retain(|other| other.id != space.id);
        }
    }

    /// Removes the replica sets of shards that are over.
    pub(super) fn forget_ended_replica_sets(&mut self) {
        if !self.copies.is_empty() {
            let in_use = self.shards_in_use();
            self.copies.retain(|shard, _| in_use.contains(shard));
        }
    }

    /// Checks that `node` is the founder of a shard that is not founded yet. Returns its replica id
    /// for an eventual shard, and 0 otherwise.
    pub(super) fn may_found(&self, shard: ShardId, node: NodeId) -> Result<i64, ErrorReply> {
        if self.founders.get(&shard) == Some(&node) {
            return self.copies.get(&shard).map_or(Ok(0), ReplicaSet::next_id).map(i64::from);
        }
        Err(error_reply!("ERR node {node} is not the designated founder of shard {shard}"))
    }

    pub(super) fn founded(&mut self, shard: ShardId, node: NodeId) -> Result<i64, ErrorReply> {
        self.may_found(shard, node)?;
        self.founders.remove(&shard);
        if let Some(copies) = self.copies.get_mut(&shard) {
            copies.begin_at(node);
        }
        Ok(0)
    }

    /// Assigns an unfounded shard a new id and a new founder. The old founder may have created a
    /// replica already, which must never be mistaken for the new shard.
    pub(super) fn found_elsewhere(
        &mut self,
        shard: ShardId,
        node: NodeId,
    ) -> Result<i64, ErrorReply> {
        if self.founders.remove(&shard).is_none() {
            return Err(error_reply!("ERR shard {shard} is already founded"));
        }
        let new = self.next_shard();
        self.last_shard = new;
        self.founders.insert(new, node);
        if self.copies.remove(&shard).is_some() {
            self.copies.insert(new, ReplicaSet::default());
        }
        for space in &mut self.spaces {
            let places = space.places();
            if places.has(shard) {
                let renamed = |(slot, other)| (slot, if other == shard { new } else { other });
                space.ranges = places.ranges().map(renamed).collect();
                space.inherit_origin(shard, new);
            }
        }
        // Migrations that involve the old shard restart under new ids.
        let mut renamed: BTreeSet<usize> = BTreeSet::new();
        for (at, migration) in self.moving.iter_mut().enumerate() {
            for end in
                [&mut migration.from, &mut migration.to].into_iter().filter(|it| **it == shard)
            {
                *end = new;
                renamed.insert(at);
            }
        }
        for at in renamed {
            self.last_migration += 1;
            if self.cancelling.remove(&self.moving[at].id).is_some() {
                self.cancelling.insert(self.last_migration, CancelStage::StoppingSource);
            }
            self.moving[at].id = self.last_migration;
        }
        Ok(i64::from(new))
    }
}

fn check_name(name: &str) -> Result<(), ErrorReply> {
    let is_sound = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if name.is_empty() || name.len() > TEXT_BYTES_MAX || !name.bytes().all(is_sound) {
        return Err(error_reply!(
            "ERR a space's name must be 1 to {TEXT_BYTES_MAX} letters, digits, '-', '_' or '.'"
        ));
    }
    Ok(())
}

pub(super) fn check_prefix(prefix: &[u8]) -> Result<(), ErrorReply> {
    if prefix.is_empty() || prefix.len() > TEXT_BYTES_MAX {
        return Err(error_reply!("ERR a space's prefix must be 1 to {TEXT_BYTES_MAX} bytes long"));
    }
    if prefix.starts_with(META_PREFIX) || META_PREFIX.starts_with(prefix) {
        return Err("ERR keys that begin with \\0quorate: are the cluster's own".into());
    }
    if database::split(prefix).0 > 0 {
        return Err(
            "ERR a space's prefix cannot begin with \\0db and a hexadecimal digit from 1 to f: \
                    such prefixes are reserved for the spaces of databases 1 to 15"
                .into(),
        );
    }
    Ok(())
}

fn check_replicas(replicas: u8) -> Result<(), ErrorReply> {
    if !(1..=REPLICAS_MAX).contains(&replicas) {
        return Err(error_reply!("ERR a space must have 1 to {REPLICAS_MAX} replicas"));
    }
    Ok(())
}

// --- encoding ------------------------------------------------------------------------------------

pub(super) fn put_texts(out: &mut Vec<u8>, texts: &[String]) {
    put_varint(out, texts.len() as u64);
    texts.iter().for_each(|text| put_bytes(out, text.as_bytes()));
}

pub(super) fn text(reader: &mut Reader<'_>) -> Option<String> {
    String::from_utf8(reader.bytes()?.to_vec()).ok()
}

pub(super) fn texts(reader: &mut Reader<'_>) -> Option<Vec<String>> {
    let count = usize::try_from(reader.varint()?).ok()?;
    if count > reader.rest().len() {
        return None;
    }
    (0..count).map(|_| text(reader)).collect()
}

/// Encodes `None` as 0.
fn put_durability(out: &mut Vec<u8>, durability: Option<Durability>) {
    out.push(match durability {
        None => 0,
        Some(Durability::Sync) => 1,
        Some(Durability::Relaxed) => 2,
    });
}

fn durability(reader: &mut Reader<'_>) -> Option<Option<Durability>> {
    Some(match reader.u8()? {
        0 => None,
        1 => Some(Durability::Sync),
        2 => Some(Durability::Relaxed),
        _ => return None,
    })
}

/// Decodes 0, which is not a valid count, as `None`.
fn replicas(reader: &mut Reader<'_>) -> Option<Option<u8>> {
    reader.u8().map(|replicas| (replicas != 0).then_some(replicas))
}

/// `bytes + 1, or 0 for none │ policy + 1, or 0`
impl NewSize {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        put_varint(out, self.bytes.map_or(0, |bytes| bytes.saturating_add(1)));
        out.push(self.eviction.map_or(0, |eviction| eviction.number() + 1));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let bytes = reader.varint()?.checked_sub(1);
        let eviction = match reader.u8()?.checked_sub(1) {
            Some(number) => Some(Eviction::numbered(number)?),
            None => None,
        };
        Some(Self { bytes, eviction })
    }
}

impl NewSpace {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.name.as_bytes());
        put_bytes(out, &self.prefix);
        out.push(self.replicas.unwrap_or(0));
        put_durability(out, self.durability);
        put_texts(out, &self.regions);
        put_varint(out, u64::from(self.shards));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            name: text(reader)?,
            prefix: reader.bytes()?.to_vec(),
            replicas: replicas(reader)?,
            durability: durability(reader)?,
            elections: None,
            size: NewSize::default(),
            regions: texts(reader)?,
            shards: reader.varint()?.try_into().ok()?,
            consistency: NewConsistency::default(),
            locality: NewLocality::default(),
            residency: NewResidency::default(),
            has_literal_prefix: false,
        })
    }
}

impl AlteredSpace {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.name.as_bytes());
        out.push(self.replicas.unwrap_or(0));
        put_durability(out, self.durability);
        out.push(u8::from(self.regions.is_some()));
        put_texts(out, self.regions.as_deref().unwrap_or_default());
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (name, replicas) = (text(reader)?, replicas(reader)?);
        let (durability, is_some) = (durability(reader)?, reader.u8()? == 1);
        let regions = Some(texts(reader)?).filter(|_| is_some);
        Some(Self { name, replicas, durability, regions, ..Self::default() })
    }
}

//! The replica sets of eventual shards. They live in the cluster map, because an eventual shard has
//! no shared log in which to commit its membership.
//!
//! ```text
//!            add             ready             leave              gone
//!  nothing ───────▶ joining ───────▶ serving ─────────▶ leaving ────────▶ nothing
//!                                       │ retire           │ retire  ▲
//!                                       └──────────▶ retired ◀┘──────┘ gone
//! ```
//!
//! Each change starts a new *epoch*. Replica ids are never reused. A retired replica is no longer a
//! member, but stays listed until its node has delivered its unreplicated writes or is forgotten.

use super::ClusterMap;
use quorate_base::ShardId;
use quorate_base::codec::{Reader, put_varint};
use quorate_base::ids::NodeId;
use quorate_data::eventual::{REPLICA_ID_MAX, ReplicaId};
use quorate_log::ReplicaName;
use quorate_resp::{ErrorReply, error_reply};

/// The replicas of one eventual shard. Empty until the shard is founded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaSet {
    /// Incremented by each change.
    pub epoch: u64,
    /// The last replica id assigned.
    pub last_id: ReplicaId,
    /// Sorted by id, at most one per node.
    pub all: Vec<Listed>,
}

/// A replica's entry in the cluster map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The replica's identity. Its `life` is unknown while it joins.
    pub name: ReplicaName,
    /// The node that hosts it.
    pub node: NodeId,
    /// Its lifecycle state.
    pub state: EventualState,
}

/// The lifecycle state of a replica of an eventual shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventualState {
    /// Receiving the data.
    Joining,
    /// Serving reads and writes.
    Serving,
    /// To be removed once another replica has all its writes.
    Leaving,
    /// The other replicas no longer wait for it.
    Retired,
}

/// A change to the replica set of an eventual shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaSetChange {
    /// No replica is left, so this node founds the shard again.
    Found(NodeId),
    /// Adds a replica on this node.
    Add(NodeId),
    /// A joining replica has received the data.
    Ready(ReplicaName),
    /// Starts removing a replica.
    Leave(ReplicaId),
    /// Retires the first replica at the request of the second.
    Retire(ReplicaId, ReplicaId),
    /// Removes a replica that its node no longer has, or whose writes are all delivered.
    Gone(ReplicaId),
}

impl EventualState {
    const ALL: [Self; 4] = [Self::Joining, Self::Serving, Self::Leaving, Self::Retired];

    /// Returns the state's name in replies.
    pub fn name(self) -> &'static str {
        ["joining", "serving", "leaving", "retired"][self as usize]
    }

    /// Whether a replica in this state may create batches.
    pub fn writes(self) -> bool {
        matches!(self, Self::Serving | Self::Leaving)
    }
}

impl ReplicaSet {
    /// Returns a set whose only replica is on `node`, as when a standalone node founds a cluster.
    pub fn of_first(node: NodeId) -> Self {
        let mut copies = Self::default();
        copies.begin_at(node);
        copies
    }

    /// Returns all replicas that are not retired.
    pub fn members(&self) -> impl Iterator<Item = &Listed> {
        self.all.iter().filter(|copy| copy.state != EventualState::Retired)
    }

    /// Returns the nodes of the replicas in `state`.
    pub fn nodes(&self, state: EventualState) -> impl Iterator<Item = NodeId> {
        self.all.iter().filter(move |copy| copy.state == state).map(|copy| copy.node)
    }

    /// Returns the replica with this id.
    pub fn get(&self, id: ReplicaId) -> Option<&Listed> {
        self.all.iter().find(|copy| copy.name.id == id)
    }

    /// Returns the replica on `node`.
    pub fn at(&self, node: NodeId) -> Option<&Listed> {
        self.all.iter().find(|copy| copy.node == node)
    }

    /// Whether a retired replica may still deliver writes.
    pub fn has_retired(&self) -> bool {
        self.nodes(EventualState::Retired).next().is_some()
    }

    /// Whether only this replica and one other have the shard's data.
    pub fn is_one_of_two(&self, id: ReplicaId) -> bool {
        self.get(id).is_some_and(|it| it.state.writes())
            && self.all.iter().filter(|it| it.state.writes()).count() == 2
    }

    pub(super) fn next_id(&self) -> Result<ReplicaId, ErrorReply> {
        let used_up = || {
            error_reply!("ERR a shard can have at most {REPLICA_ID_MAX} replicas over its lifetime")
        };
        self.last_id.checked_add(1).filter(|id| *id <= REPLICA_ID_MAX).ok_or_else(used_up)
    }

    /// Replaces all replicas with a new one on `node`.
    pub(super) fn begin_at(&mut self, node: NodeId) {
        (self.epoch, self.last_id) = (self.epoch + 1, self.last_id.saturating_add(1));
        let name = ReplicaName::founder(self.last_id);
        self.all = vec![Listed { name, node, state: EventualState::Serving }];
    }

    /// Removes the replica of a permanently lost node.
    pub(super) fn forget(&mut self, node: NodeId) {
        if self.at(node).is_some() {
            self.all.retain(|copy| copy.node != node);
            self.end_change();
        }
    }

    /// Stops waiting for the replica of a node that may still return with its writes.
    pub(super) fn retire_at(&mut self, node: NodeId) {
        match self.at(node).filter(|copy| copy.state != EventualState::Joining) {
            Some(copy) => {
                self.edit(copy.name.id, |copy| copy.state = EventualState::Retired);
                self.end_change();
            }
            None => self.forget(node),
        }
    }

    fn change(&mut self, change: ReplicaSetChange) -> Result<(), ErrorReply> {
        let before = self.all.clone();
        let state_of = |id| self.get(id).map(|copy| copy.state);
        let is_last =
            |id| !self.all.iter().any(|it| it.name.id != id && it.state == EventualState::Serving);
        match change {
            ReplicaSetChange::Add(node) if self.at(node).is_none() => {
                self.last_id = self.next_id()?;
                let name = ReplicaName { id: self.last_id, life: 0 };
                self.all.push(Listed { name, node, state: EventualState::Joining });
            }
            ReplicaSetChange::Ready(name) if state_of(name.id) == Some(EventualState::Joining) => {
                self.edit(name.id, |copy| (copy.name, copy.state) = (name, EventualState::Serving));
            }
            ReplicaSetChange::Leave(id)
            | ReplicaSetChange::Retire(id, _)
            | ReplicaSetChange::Gone(id)
                if state_of(id) == Some(EventualState::Joining) =>
            {
                self.all.retain(|copy| copy.name.id != id);
            }
            ReplicaSetChange::Leave(id)
                if state_of(id) == Some(EventualState::Serving) && !is_last(id) =>
            {
                self.edit(id, |copy| copy.state = EventualState::Leaving);
            }
            ReplicaSetChange::Retire(id, by)
                if id != by && state_of(by).is_some_and(EventualState::writes) =>
            {
                self.edit(id, |copy| copy.state = EventualState::Retired);
            }
            // The last replica with data stays listed until an operator forgets its node.
            ReplicaSetChange::Gone(id)
                if self
                    .all
                    .iter()
                    .any(|it| it.name.id != id && it.state != EventualState::Joining) =>
            {
                self.all.retain(|copy| copy.name.id != id);
            }
            _ => {}
        }
        if self.all != before {
            self.end_change();
        }
        Ok(())
    }

    fn edit(&mut self, id: ReplicaId, change: impl FnMut(&mut Listed)) {
        self.all.iter_mut().filter(|copy| copy.name.id == id).for_each(change);
    }

    /// Starts a new epoch and ensures that a replica is serving, if any has data.
    fn end_change(&mut self) {
        self.epoch += 1;
        let states = [EventualState::Serving, EventualState::Leaving, EventualState::Retired];
        let first = |state| self.all.iter().position(|copy| copy.state == state);
        match states.into_iter().find_map(first) {
            Some(at) => self.all[at].state = EventualState::Serving,
            None => self.all.clear(),
        }
    }

    /// `epoch │ last number │ ( number │ life u64 │ node │ state u8 ) …`
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.epoch);
        put_varint(out, u64::from(self.last_id));
        for copy in &self.all {
            put_varint(out, u64::from(copy.name.id));
            out.extend_from_slice(&copy.name.life.to_le_bytes());
            put_varint(out, copy.node);
            out.push(copy.state as u8);
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let mut copies = Self { epoch: reader.varint()?, last_id: id(reader)?, all: Vec::new() };
        while !reader.is_empty() {
            let (name, node) =
                (ReplicaName { id: id(reader)?, life: reader.u64()? }, reader.varint()?);
            let state = *EventualState::ALL.get(usize::from(reader.u8()?))?;
            copies.all.push(Listed { name, node, state });
        }
        Some(copies)
    }
}

impl ReplicaSetChange {
    /// `kind u8 │ two numbers`
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let (kind, first, second) = match self {
            Self::Found(node) => (1, node, 0),
            Self::Add(node) => (2, node, 0),
            Self::Ready(name) => (3, name.id.into(), name.life),
            Self::Leave(id) => (4, id.into(), 0),
            Self::Retire(id, by) => (5, id.into(), by.into()),
            Self::Gone(id) => (6, id.into(), 0),
        };
        out.push(kind);
        put_varint(out, first);
        put_varint(out, second);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (kind, first, second) = (reader.u8()?, reader.varint()?, reader.varint()?);
        let id = ReplicaId::try_from(first).ok();
        Some(match kind {
            1 => Self::Found(first),
            2 => Self::Add(first),
            3 => Self::Ready(ReplicaName { id: id?, life: second }),
            4 => Self::Leave(id?),
            5 => Self::Retire(id?, second.try_into().ok()?),
            6 => Self::Gone(id?),
            _ => return None,
        })
    }
}

fn id(reader: &mut Reader<'_>) -> Option<ReplicaId> {
    reader.varint()?.try_into().ok()
}

impl ClusterMap {
    /// Changes a shard's replica set, provided that it is still at `epoch`. A change that no longer
    /// applies is ignored.
    pub(super) fn change_replica_set(
        &mut self,
        shard: ShardId,
        epoch: u64,
        change: ReplicaSetChange,
    ) -> Result<(), ErrorReply> {
        let Some(copies) = self.copies.get_mut(&shard).filter(|it| it.epoch == epoch) else {
            return Err(error_reply!("TRYAGAIN the replica set of shard {shard} has changed"));
        };
        match change {
            ReplicaSetChange::Found(node) | ReplicaSetChange::Add(node)
                if !self.nodes.contains_key(&node) => {}
            ReplicaSetChange::Found(node) if copies.all.is_empty() => {
                self.founders.entry(shard).or_insert(node);
            }
            _ if copies.all.is_empty() => {}
            _ => copies.change(change)?,
        }
        Ok(())
    }

    /// Counts the eventual replicas on `node`, including retired ones.
    pub fn copies_on(&self, node: NodeId) -> usize {
        self.copies.values().filter(|copies| copies.at(node).is_some()).count()
    }
}

#[cfg(test)]
mod tests {
    use super::ReplicaSetChange::{Add, Gone, Leave, Ready, Retire};
    use super::*;

    /// Applies the changes and returns each replica's id and state.
    fn after(copies: &mut ReplicaSet, changes: &[ReplicaSetChange]) -> String {
        for change in changes {
            let mut bytes = Vec::new();
            change.encode(&mut bytes);
            copies.change(ReplicaSetChange::decode(&mut Reader::new(&bytes)).unwrap()).unwrap();
        }
        let mut bytes = Vec::new();
        copies.encode(&mut bytes);
        assert_eq!(ReplicaSet::decode(&mut Reader::new(&bytes)).as_ref(), Some(&*copies));
        let text = |copy: &Listed| format!("{} {}", copy.name.id, copy.state.name());
        copies.all.iter().map(text).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn the_last_replica_with_data_stays() {
        let mut copies = ReplicaSet::of_first(1);
        let ready = |id| Ready(ReplicaName { id, life: 5 });
        assert_eq!(
            after(&mut copies, &[Add(2), Add(2), Leave(1), Gone(1)]),
            "1 serving, 2 joining"
        );
        assert_eq!(after(&mut copies, &[Leave(2), Add(2), ready(2)]), "1 serving, 3 joining");
        assert_eq!(after(&mut copies, &[ready(3), Leave(1), Leave(3)]), "1 leaving, 3 serving");
        assert_eq!(after(&mut copies, &[Retire(3, 1), Retire(1, 3)]), "1 serving, 3 retired");
        after(&mut copies, &[Add(3)]);
        copies.forget(1);
        assert_eq!(after(&mut copies, &[]), "3 serving, 4 joining");
        copies.forget(2);
        assert_eq!((after(&mut copies, &[]).as_str(), copies.next_id()), ("", Ok(5)));
    }
}

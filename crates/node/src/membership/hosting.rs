//! Which nodes have replicas of a shard, where nodes come and go.
//!
//! The members of a shard's log say who has a replica; its leader tells all nodes whenever it or
//! they change (*leads*), and each node that it is linked with anew. Who has none keeps what it was
//! told, and sends its clients' requests there.
//!
//! ```text
//!  leader                                       another node
//!   │ members: a learner there, that knows nothing    │ absent: no log, no table
//!   ├── host: the members ───────────────────────────▶│ opening: asks for an empty table
//!   │                                                 │ serving, as a replica that is lost
//!   │◀─────── a log's own messages, a snapshot ──────▶│ …
//!   │ members: without it, committed                  │
//!   ├── removed, as of an index ─────────────────────▶│ leaving: until its last write is durable
//!   │                                                 │ absent: a tombstone goes to the journal,
//!   │                                                 │ then the table is dropped
//! ```
//!
//! A replica that hears of no leader, or finds that it is no member or that others have gone on to
//! another term, asks everybody (*member?*): the message that removed it may have been lost.
//!
//! A leader may take what an earlier replica of a node said last for the word of the one that is to
//! begin there. So a node does not depend on being told: it begins a replica whenever it hears who
//! leads (*leads*) that it is a member and has none, and asks once an earlier one is gone.
//!
//! # Why this is safe
//!
//! A new replica begins as one that is lost (`log/src/raft/lost.rs`): it neither votes nor
//! acknowledges anything that could matter before it has caught up. So it does not matter that an
//! earlier replica of this node may have voted and was dropped. A replica goes only when it hears
//! of members without it that were committed after those that it knows itself. It may have been
//! added once more since; then it is told to host the shard again. It cannot have become a voter
//! since: for that it would have had to follow the log past the change that added it.

mod worker;

use quorate_base::ids::NodeId;
use quorate_base::{Index, Term};
use quorate_log::Members;

/// What is known of where a shard's replicas are.
#[derive(Debug)]
pub(crate) struct Locations {
    /// Who said last that it leads, and in which term.
    pub(crate) leader: Option<NodeId>,
    term: Term,
    /// The members, and since which index.
    pub(crate) members: Members,
    index: Index,
    /// The index of members without this node that it was told of while it had a replica.
    left_out: Index,
    /// This node reaches a majority of them, as far as known.
    pub(crate) reaches: bool,
    /// The term and members' index that this node, leading, told of last.
    told: (Term, Index),
}

impl Default for Locations {
    /// Nobody is refused before anything is known.
    fn default() -> Self {
        let (leader, term, members, index, told) = (None, 0, Members::default(), 0, (0, 0));
        Self { leader, term, members, index, left_out: 0, reaches: true, told }
    }
}

fn names(members: &Members, node: NodeId) -> bool {
    let Members { voters, learners, outgoing } = members;
    [voters, learners, outgoing].iter().any(|nodes| nodes.contains(&node))
}

impl Locations {
    /// The index of the members.
    pub(crate) fn since(&self) -> Index {
        self.index
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = NodeId> + '_ {
        let Members { voters, learners, outgoing } = &self.members;
        voters.iter().chain(learners).chain(outgoing).copied()
    }
}

//! Creates, removes and locates the replicas of strong shards in a dynamic cluster.
//!
//! The membership of a shard's log defines its replicas. The leader announces itself and the
//! members (*leads*) to all nodes whenever either changes, and on each new link. A node without a
//! replica routes its clients' requests by the last announcement.
//!
//! ```text
//!  leader                                       another node
//!   │ members: adds an empty learner there            │ absent: no log, no table
//!   ├── host: the members ───────────────────────────▶│ opening: asks for an empty table
//!   │                                                 │ serving, as a lost replica
//!   │◀─────── a log's own messages, a snapshot ──────▶│ …
//!   │ members: without it, committed and saved        │
//!   ├── removed, as of an index ─────────────────────▶│ leaving: until its last write is durable
//!   │                                                 │ absent: a tombstone goes to the journal,
//!   │                                                 │ then the table is dropped
//! ```
//!
//! A replica asks all nodes (*member?*) if it knows no leader, is not a member or is behind in
//! term: the message that removed it may have been lost.
//!
//! A leader may attribute the last acknowledgement of a node's previous replica to the new one, and
//! so never send *host*. Therefore a node also creates a replica when *leads* lists it as a member,
//! and asks for the leader after dropping a replica.
//!
//! # Why this is safe
//!
//! A new replica starts as a lost replica (`log/src/raft/lost.rs`): it neither votes nor
//! acknowledges anything that matters until it has caught up. So the votes of a dropped predecessor
//! on the same node are harmless. A replica is removed only by a committed membership that excludes
//! it and is newer than its own. If it has been re-added since, it receives *host* again. It cannot
//! have become a voter since, because that requires following the log past the change that added
//! it.
//!
//! The leader saves that membership first. After a crash it would otherwise campaign under the one
//! before, in which it may need the vote of the deleted replica.

pub mod absent;
pub mod lifecycle;

use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, Term};
use quorate_log::Members;

/// This node's view of a shard's leader and members.
#[derive(Debug)]
pub struct Locations {
    /// The last announced leader, for `term`.
    pub leader: Option<NodeId>,
    term: Term,
    /// The members as of `index`.
    pub members: Members,
    index: Index,
    /// The index of the latest membership that excluded this node while it had a replica.
    left_out: Index,
    /// Whether this node reaches a majority of the known members.
    pub(crate) reaches: bool,
    /// Since when this node has reached no leader, as of the last periodic check.
    pub leaderless_since: Option<Millis>,
    /// The former members that this leader has yet to tell to delete their replicas.
    pub removed: Vec<NodeId>,
    /// The term and membership index that this node last announced as leader.
    announced: (Term, Index),
}

impl Default for Locations {
    /// Assumes a reachable majority, so that no request is rejected before the members are known.
    fn default() -> Self {
        let (leader, term, members, index, announced) = (None, 0, Members::default(), 0, (0, 0));
        Self {
            leader,
            term,
            members,
            index,
            left_out: 0,
            removed: Vec::new(),
            reaches: true,
            leaderless_since: None,
            announced,
        }
    }
}

fn names(members: &Members, node: NodeId) -> bool {
    let Members { voters, learners, outgoing } = members;
    [voters, learners, outgoing].iter().any(|nodes| nodes.contains(&node))
}

impl Locations {
    /// Returns the log index of the membership.
    pub fn since(&self) -> Index {
        self.index
    }

    pub fn all(&self) -> impl Iterator<Item = NodeId> + '_ {
        let Members { voters, learners, outgoing } = &self.members;
        voters.iter().chain(learners).chain(outgoing).copied()
    }
}

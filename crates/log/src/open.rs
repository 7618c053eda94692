//! Opens a replica's log, whatever its engine.

use crate::raft::RaftLog;
use crate::{Entry, Log};
use quorate_base::ids::NodeId;
use quorate_base::{Index, ShardId, Term};

/// A shard's consensus protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Engine {
    /// Raft: [`crate::raft`].
    #[default]
    Raft,
}

/// What happens to a candidate whose log is older than its voters'. Both rules preserve committed
/// entries, and the replicas of a shard may use different ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ElectionRule {
    /// The candidate loses.
    #[default]
    Raft,
    /// The candidate fetches the newest log from its voters and campaigns again. This elects a
    /// leader even if the only replica that reaches a majority has a stale log.
    Paxos,
}

/// The parameters for opening a log.
#[derive(Clone, Copy, Debug)]
pub struct Opening<'a> {
    /// The consensus protocol. It is the same for all replicas and never changes.
    pub engine: Engine,
    /// The initial election rule; see [`Log::set_election_rule`].
    pub elections: ElectionRule,
    /// The shard.
    pub shard: ShardId,
    /// The node of this replica.
    pub node: NodeId,
    /// The initial voters; later changes are read from the log.
    pub voters: &'a [NodeId],
    /// Allows a replica that is not a member, or no longer one. It follows the group's leader and
    /// does not campaign until it is a voter.
    pub may_join: bool,
    /// Seeds the election jitter. Must differ between replicas and between restarts.
    pub seed: u64,
}

impl Opening<'_> {
    /// Opens the log from `restored`.
    pub fn open(&self, restored: Restored) -> Result<Box<dyn Log>, RestoreError> {
        let Self { engine, elections, shard, node, voters, may_join, seed } = *self;
        let mut log = match engine {
            Engine::Raft if may_join => RaftLog::joining(shard, node, voters, restored, seed)?,
            Engine::Raft => RaftLog::new(shard, node, voters, restored, seed)?,
        };
        log.set_election_rule(elections);
        Ok(Box::new(log))
    }
}

/// A replica's durable state, as recovered at startup.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// The last [`Body::State`](crate::Body::State) of the journal.
    pub state: Option<Vec<u8>>,
    /// The journal's entries in order, starting anywhere up to `applied + 1`. If there is a gap in
    /// that range, the entries before it are ignored.
    pub entries: Vec<Entry>,
    /// The store contains all entries up to this index.
    pub applied: Index,
    /// The term of the entry at `applied`.
    pub applied_term: Term,
    /// The journal or the store was corrupt, so acknowledged entries may be missing. `state` may
    /// then be stale or absent, and only the `entries` that follow `applied` without a gap are
    /// kept.
    pub lost: bool,
    /// Set if the journal has lost entries, and the replica nothing else.
    pub gap: Option<Gap>,
}

/// What a damaged journal still knows of a log beyond its first missing entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gap {
    /// The readable entries, ascending. Those of one run are known to follow each other.
    pub runs: Vec<Vec<Entry>>,
    /// The term and index of the log's last entry, if that and the state are certain.
    pub end: Option<(Term, Index)>,
}

impl Gap {
    /// Returns the entries as a journal can store them after the index `last`. Adjacent entries there count
    /// as following each other, so a run loses its first entry if that would touch the run before.
    pub fn into_entries(self, mut last: Index) -> Vec<Entry> {
        let mut entries = Vec::new();
        for run in self.runs {
            entries.extend(run.into_iter().skip_while(|entry| entry.index == last + 1));
            last = entries.last().map_or(last, |entry: &Entry| entry.index);
        }
        entries
    }
}

impl Restored {
    /// Removes the runs of a damaged journal, or else finds those that its successor has stored.
    pub(crate) fn take_runs(&mut self) -> Vec<Vec<Entry>> {
        if let Some(gap) = &mut self.gap {
            return std::mem::take(&mut gap.runs);
        }
        let from = self.entries.partition_point(|entry| entry.index <= self.applied);
        let runs = self.entries[from..].chunk_by(|a, b| a.index + 1 == b.index);
        runs.filter(|run| run[0].index > self.applied + 1).map(<[Entry]>::to_vec).collect()
    }
}

/// Why a replica cannot start from what it found on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreError {
    /// The engine's state is corrupt or was written by a newer release.
    State,
    /// There are entries but no engine state, so the replica's vote is unknown.
    NoState,
    /// An entry is missing, or its term is smaller than its predecessor's.
    Gap {
        /// The expected index.
        expected: Index,
        /// The index found.
        found: Index,
    },
    /// The log and the table disagree on the term of the last applied entry, at this index.
    TermMismatch(Index),
    /// The membership change at this index is malformed.
    Members(Index),
    /// The replica is not among the members.
    NotAVoter(NodeId),
    /// The replica has lost data, and there is no other member to recover it from.
    NoOtherReplica,
}

impl std::fmt::Display for RestoreError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::State => write!(f, "invalid term and vote saved with the log"),
            Self::NoState => write!(f, "the log has entries but its term and vote are missing"),
            Self::Gap { expected, found } => {
                write!(f, "the log has entry {found} where entry {expected} was expected")
            }
            Self::TermMismatch(index) => {
                write!(f, "the store and the log disagree on entry {index}")
            }
            Self::Members(index) => write!(f, "entry {index} has an invalid list of members"),
            Self::NotAVoter(node) => write!(f, "node {node} is not among the members"),
            Self::NoOtherReplica => {
                write!(f, "part of the log is lost and there is no other replica")
            }
        }
    }
}

impl std::error::Error for RestoreError {}

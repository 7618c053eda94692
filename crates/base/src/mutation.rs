//! Deliberate bugs, to prove that the simulator finds them.
//!
//! Each is a place in the code that asks [`active`] whether to be wrong. Without the feature
//! `mutations`, which only tests turn on, the answer is a constant and the question costs nothing.

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutation {
    /// A write counts as durable before the journal has synced it.
    AckBeforeSync,
    /// A follower acknowledges entries before the journal has synced them.
    AckUnsynced,
    /// A leader commits what only itself holds.
    SkipQuorum,
    /// A leader believes in its lease for ever.
    LeaseWithoutBound,
    /// A leader does not notice that its machine stood still with the clock by which leases go.
    IgnoreSleep,
    /// A snapshot leaves out which requests were executed.
    ForgetRequests,
    /// After a restart, requests that the table knows to be executed are executed once more. (That
    /// entries are replayed twice would change nothing: they carry effects, not commands.)
    ApplyTwice,
    /// A damaged frame of a link or of the journal is taken for a good one.
    IgnoreChecksum,
    /// Reads do not wait for keys that a transaction over several shards holds.
    ReadPastLocks,
    /// A read is answered before what it saw is committed.
    AnswerUncommitted,
    /// A write that was sent and not answered is said never to be executed.
    DenySent,
    /// A shard serves keys that another one is about to serve.
    ServeSealed,
    /// Keys go to another shard though a transaction over several shards holds some of them.
    SealLocked,
    /// A node that is told of a moment for backups does not pass it on.
    KeepMoment,
    /// The patterns of `SORT` read the cluster's own keys.
    SortReadsReserved,
    /// `SWAPDB` is answered as soon as it is committed, and other nodes follow when they hear of it.
    SwapInOnePhase,
    /// The leader of a transaction's keys executes its commands about the connection.
    ForwardServerCommands,
    /// A phase of a rotation of the authority ends when most nodes have confirmed it.
    RotateByMajority,
    /// A guard of elections is missing. The tests of `quorate_log` find these: most take more nodes
    /// and terms than the simulator's runs have.
    Unguarded(ElectionGuard),
    /// The copies of an eventual space do something wrong.
    Copies(EventualBug),
    /// A guard of the node is missing. Random runs rarely need these, so each has a scenario in
    /// `node/src/testing/guards/`.
    Without(NodeGuard),
}

/// A deliberate bug of eventual spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventualBug {
    /// A batch is merged before what its author had seen of other copies.
    IgnoreCausalOrder,
    /// A batch that comes twice is merged twice.
    MergeTwice,
    /// One copy is not waited for when changes settle.
    SettleWithoutOne,
    /// What copies said before others came or went counts when changes settle.
    SettleInOldEpoch,
    /// A batch leaves before the journal has synced it.
    SendBeforeSync,
    /// A flush leaves out the batches that other copies lack.
    FlushWithoutBacklog,
    /// Expired keys are removed by the clock of one copy.
    ExpireAlone,
    /// Keys go to another shard before every copy has stopped serving them.
    SealAlone,
    /// Connections go on at another copy that lacks what they have seen.
    ForgetSessions,
    /// A retired copy goes with what only it has.
    DropRetired,
}

/// What keeps elections by the rule of Paxos safe; `quorate_log` says why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ElectionGuard {
    /// Votes go to logs that are new enough.
    VoteForNewLog,
    /// A voter hands over its log only in the candidate's term.
    HandInTerm,
    /// Only a candidate of this term takes one, before it hears a leader.
    TakeAsCandidate,
    /// It takes only a newer one.
    TakeNewer,
    /// What it takes follows a position that both hold.
    TakeBehindShared,
    /// It gives up nothing that it knows to be committed.
    KeepCommitted,
}

/// A check in the node that only a rare order of events needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeGuard {
    /// A read waits for proof that its replica still leads.
    ReadBarrier,
    /// A leader that refuses a request drops the rest of that round.
    DropRefusedRound,
    /// A link accepts only the next frame in sequence.
    FrameSequence,
    /// A replica accepts only chunks of the snapshot that it is installing.
    ChunkOfSnapshot,
    /// A read-only transaction in one shard waits for the commit of what it read.
    ExecAwaitsCommit,
    /// A shard's part of a read over several shards waits for the commit of what it read.
    LookAwaitsCommit,
    /// A coordinator that reports a transaction as not committed makes it void.
    VoidWhenAsked,
    /// A decision that waited for a lock is refused if its transaction became void meanwhile.
    RefuseVoidDecision,
    /// A coordinator sends a decision to the participants only after it is committed.
    DecisionCommitted,
    /// The target of a migration accepts only pieces of the current attempt.
    PieceOfAttempt,
    /// The source of a migration accepts only answers to the current attempt.
    AnswerOfAttempt,
    /// The target of a migration drops the keys of earlier attempts.
    DropEarlierAttempt,
    /// The source lets the target open the keys only after the seal is committed.
    SealCommitted,
    /// The source lets the target open the keys only with the last changes.
    OpenWithLastChanges,
    /// A leader serves nothing while its cluster map is older than the shard's last migration.
    MapFloor,
}

impl NodeGuard {
    /// Whether the guard is in force: always, unless a test has switched it off.
    #[inline]
    pub fn is_on(self) -> bool {
        !active(Mutation::Without(self))
    }
}

impl Mutation {
    /// All that the simulator must find.
    pub const ALL: [Self; 18] = [
        Self::AckBeforeSync,
        Self::AckUnsynced,
        Self::SkipQuorum,
        Self::LeaseWithoutBound,
        Self::IgnoreSleep,
        Self::ForgetRequests,
        Self::ApplyTwice,
        Self::IgnoreChecksum,
        Self::ReadPastLocks,
        Self::AnswerUncommitted,
        Self::DenySent,
        Self::ServeSealed,
        Self::SealLocked,
        Self::KeepMoment,
        Self::SortReadsReserved,
        Self::SwapInOnePhase,
        Self::ForwardServerCommands,
        Self::RotateByMajority,
    ];
}

#[cfg(feature = "mutations")]
mod switch {
    use super::Mutation;
    use std::cell::Cell;

    // Of the thread: tests of one process run side by side.
    std::thread_local! {
        static ACTIVE: Cell<Option<Mutation>> = const { Cell::new(None) };
    }

    /// Makes this thread's code wrong in this way, or right again.
    pub fn set(mutation: Option<Mutation>) {
        ACTIVE.with(|active| active.set(mutation));
    }

    /// Whether this thread's code is to be wrong in this way.
    pub fn active(mutation: Mutation) -> bool {
        ACTIVE.with(|active| active.get() == Some(mutation))
    }
}

#[cfg(feature = "mutations")]
pub use switch::{active, set};

/// Whether the code is to be wrong in this way: never, in this build.
#[cfg(not(feature = "mutations"))]
#[inline]
pub const fn active(_: Mutation) -> bool {
    false
}

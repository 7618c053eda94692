//! Coverage counters for rare, safety-critical code paths (*sometimes* assertions).
//!
//! The code counts each hit in a [`Reached`]. The simulator sums the counts and reports the paths
//! that no run reached, and that are therefore untested.
//!
//! [`RarePath`] lists only paths of replicated shards, since faults lead there. `crates/sim` tests
//! that its seeds keep reaching the same paths, and that the manual lists them all.

use std::collections::BTreeMap;

macro_rules! rare_paths {
    ($($variant:ident, $name:literal, $about:literal;)*) => {
        /// A rare path.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum RarePath {
            $(#[doc = $about] $variant,)*
        }

        impl RarePath {
            /// All paths: the log's, then the node's, then those between nodes.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the name, which is also a metric label.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns a one-sentence description.
            pub fn about(self) -> &'static str {
                match self {
                    $(Self::$variant => $about,)*
                }
            }
        }
    };
}

rare_paths! {
    LogTruncated, "log truncated",
        "Another leader's entries replaced uncommitted ones.";
    WriteReplaced, "journal write under way replaced",
        "Entries were replaced during their journal write.";
    CommitBeforeSync, "committed before the own sync",
        "Followers formed a quorum before the leader's own sync.";
    StaleRejection, "stale rejection ignored",
        "A follower's rejection arrived after it had caught up.";
    HeartbeatBeyond, "heartbeat beyond the log's end",
        "A leader overestimated a follower's log.";
    EntriesLetGo, "entries let go that a follower lacks",
        "A leader evicted entries that a slow follower needed.";
    SentFromJournal, "entries sent from the journal",
        "A leader read evicted entries back for a follower.";
    QuorumLost, "leader stepped down by lost quorum",
        "A leader had no quorum for an election timeout.";
    LeaseRefused, "lease refused",
        "A read found no lease and needed a quorum round.";
    PauseNoticed, "pause noticed by the wall clock",
        "A lease had expired by the wall clock but not by the monotonic clock.";
    ReadRepeated, "read barrier asked again",
        "A leadership check timed out and was retried.";
    VotePromised, "vote refused by a promise",
        "A voter had recently heard from a leader.";
    CampaignPromised, "campaign held back by a promise",
        "A lease promise delayed a campaign.";
    TransferAccepted, "hand-over taken",
        "A leadership transfer made a replica campaign.";
    TransferRejected, "hand-over refused while lost",
        "A lost replica rejected a leadership transfer.";
    LogHanded, "log handed to a candidate",
        "A voter sent a candidate its missing entries.";
    LogTaken, "newer log taken",
        "A candidate accepted a voter's newer log.";
    ReplicaLost, "replica lost",
        "Corruption or an incoming snapshot voided a replica's acknowledgements.";
    VotesForgotten, "votes forgotten",
        "A replica started without its record of votes.";
    VoteRefusedLost, "vote refused while lost",
        "A lost replica was asked for a vote.";
    OldLifeIgnored, "acknowledgement of another life ignored",
        "A leader ignored another incarnation of a lost replica.";
    MarkerAppended, "entry appended for a lost peer",
        "A leader appended the entry that a lost replica needs to vote again.";
    PiecesBroken, "long entry broken off",
        "A leader's term ended partway through a split entry.";
    RecoveredByLog, "lost replica whole by its log",
        "A lost replica's log regained its former length.";
    RecoveredByBarrier, "lost replica whole by a leader's word",
        "A lost replica reached the index set by the leader.";
    MembersLearned, "members learned after a snapshot",
        "A replica got the membership from the leader after a snapshot.";
    SnapshotKeptLog, "snapshot kept the log",
        "A snapshot matched a prefix of the receiver's log.";
    SnapshotCutLog, "snapshot shorter than the log",
        "A snapshot replaced a longer, conflicting log.";
    FellAsleep, "group fell asleep",
        "An idle Raft group stopped its heartbeats and timers.";
    StayedAwake, "follower stayed awake",
        "A follower was asked to sleep before it had caught up.";
    WokenByLoss, "sleeping replica woken by a lost peer",
        "A peer became unreachable while a group slept.";
    ForcedSoleVoter, "replica left alone",
        "Forced recovery made a replica the only voter.";

    LeadershipGained, "leadership gained",
        "A replica became leader.";
    LeadershipLost, "leadership lost",
        "A leader stepped down.";
    Rebuilt, "memory rebuilt",
        "A former leader discarded its uncommitted state.";
    RebuildWaited, "rebuild waited for a flush",
        "A rebuild found a flush in progress.";
    WrittenAgain, "entries written to the journal again",
        "A shard without a quorum rewrote its entries to free old journal segments.";
    TransferBySlowNode, "handed over by a slow node",
        "A node with a slow disk or event loop transferred a leadership.";
    TransferBeforeStop, "handed over before a stop",
        "A stopping node transferred a leadership.";
    TransferForBalance, "handed over to a node that asked",
        "A node requested a leadership to balance leaders.";
    ReplicaBegun, "replica begun on another node",
        "A node was asked to create a replica.";
    HostOutdated, "late word to begin a replica",
        "A request to create a replica arrived after its removal.";
    ReplicaRemoved, "replica removed",
        "A replica learned of its removal and was deleted.";
    ShardFounded, "shard founded",
        "A node bootstrapped a new shard in a running cluster.";
    FounderReplaced, "founder of a shard replaced",
        "The node chosen to bootstrap a shard was gone.";
    MigrationBegun, "handover begun",
        "A leader started or restarted a migration.";
    MigrationInPieces, "big value handed over in pieces",
        "A value was too large for one migration message.";
    MigrationSealed, "handover sealed",
        "A migration's source stopped serving the keys.";
    SealLifted, "seal lifted",
        "A new leader unsealed a migration and restarted it.";
    MigrationCancelled, "migration cancelled",
        "A shard did its part of cancelling a migration into an eventual space.";
    MigrationAgain, "handover given up",
        "A migration piece was rejected or timed out.";
    MigrationDone, "handover done",
        "A migration's target began serving the keys.";
    AttemptRefused, "piece of an earlier attempt refused",
        "A migration's target received keys from a stale leader.";
    RequestParked, "request waited for a handover",
        "A request arrived for sealed keys.";
    RequestSentOn, "request sent on to another shard",
        "A request arrived after its keys had migrated.";
    FanoutRestarted, "command over all keys begun anew",
        "Keys migrated during a command over all shards.";
    MapTooOld, "cluster map too old to serve",
        "A new leader's cluster map predated the shard's last migration.";
    MetaMoved, "meta group led by another node",
        "The meta group's leader changed.";
    WaitersSent, "blocked commands sent elsewhere",
        "A leader stepped down with clients blocked on keys.";
    RequestsMoved, "requests sent again",
        "A gateway's leader, or the link to it, changed.";
    RequestRefused, "requests refused by a former leader",
        "A request reached a replica that no longer leads.";
    RoundDropped, "request of a refused round dropped",
        "A request followed a rejected one.";
    RequestRepeated, "repeated request answered from the record",
        "A retried request had already been executed.";
    RequestVoid, "repeated request given up before",
        "A retried request had already been voided.";
    SessionDropped, "session of requests dropped",
        "The shard no longer knew a request's session.";
    ReadOvertaken, "read overtaken",
        "A read's reply was lost, and a later write of its pipeline executed.";
    PlaceKept, "stream position reported",
        "A new leader did not know a blocked client's stream position.";
    NoQuorum, "refused without a majority",
        "A node without a quorum rejected a request at once.";
    NoLeader, "no leader in time",
        "A request timed out before any leader accepted it.";
    OutcomeUnknown, "outcome unknown in time",
        "A write timed out with an unknown outcome.";
    OutcomeExecuted, "outcome told",
        "An outcome query found the write executed.";
    OutcomeVoid, "write given up by a question",
        "An outcome query voided a write that was not executed.";
    JournalFellShort, "journal could not serve a follower",
        "A leader fell back from its journal to a snapshot.";
    SnapshotBegun, "snapshot begun",
        "A leader began to send a snapshot.";
    SnapshotInstalled, "snapshot installed",
        "A replica installed a snapshot.";
    SnapshotStalled, "snapshot begun anew after a stall",
        "A snapshot transfer stalled for ten seconds.";
    SnapshotReplaced, "snapshot replaced by another",
        "A new snapshot transfer superseded an unfinished one.";
    SnapshotWaited, "snapshot waited for a flush or the journal",
        "A snapshot arrived while the old state was in use.";
    TableGivenUp, "damaged table given up",
        "A replica's table could not be repaired in place.";
    ReadErrorPassed, "read error passed",
        "A key range that had failed could be read again.";
    RangeRepaired, "key range repaired from a peer",
        "A replica replaced an unreadable key range with another's.";
    RangeMerged, "eventual keys repaired from a peer",
        "An eventual replica replaced unreadable keys with another's, merged with its own batches.";
    ElementsRepaired, "eventual elements repaired from a peer",
        "An eventual replica replaced a range of a collection that no replica could send whole.";
    GapFilled, "journal gap filled from a peer",
        "A replica without a leader fetched the entries that its journal had lost.";
    LostReplicaResumed, "damaged eventual replica resumed",
        "An eventual replica that had lost journal entries resumed, since no peer was intact.";
    RangeRewritten, "key range repaired from memory",
        "A replica rewrote an unreadable key range.";
    ReplayBlocked, "replay stopped by damage",
        "A log entry needed data that could not be read.";
    ReplaySkipped, "replay skipped unreadable keys",
        "A replica replayed past damage to reach a peer's checkpoint.";
    ReplicasCompared, "strong replicas compared",
        "A replica learned whether its table equals the others'.";
    TableDamagedAtStart, "damaged table found at a start",
        "A table could not be read at startup.";
    TransferAfterCorruption, "damaged leader handed over",
        "A leader could not read its table.";
    StateWanted, "state asked for",
        "A replica without a table requested a snapshot.";

    LockWaited, "waited for a locked key",
        "A request needed a key locked by a distributed transaction.";
    LoadWaited, "waited for a value to be loaded",
        "A request waited for data from disk.";
    TransactionBusy, "transaction tried again in order",
        "A distributed transaction hit a conflict or an error, and started again.";
    TransactionHandedOver, "transaction handed to another coordinator",
        "A batch met the locks of a coordinator that it may not wait for.";
    PipelineReturned, "pipeline routed again",
        "A leader returned a connection's requests, so that none overtook another.";
    TransactionMoved, "command divided anew among shards",
        "A command or transaction restarted because its keys had migrated.";
    MultiShardReadRetried, "read over several shards repeated",
        "A write conflicted with a multi-shard read.";
    TogetherLocked, "keys locked to be copied",
        "A multi-shard command locked its read set after repeated conflicts.";
    ScriptWidened, "script needed further keys",
        "A multi-shard script used undeclared keys and ran again with them.";
    ScriptStepped, "script waited for a key",
        "A multi-shard script with a long chain of reads was suspended until its next key arrived.";
    KeyTried, "commands tried on a big key",
        "A key was too large to fetch, so its shard ran the script's commands.";
    ScriptsTogether, "scripts committed together",
        "Concurrent scripts on the same keys shared one transaction.";
    SpuriousWakeup, "woken in vain",
        "A client blocked on several shards woke and found nothing.";
    OfferEnded, "offered element not taken in time",
        "An element's reservation for a blocked client expired.";
    OfferWithdrawn, "offered element not needed",
        "Two shards woke the same client; one element went to the next waiter.";
    PingBeforePop, "node pinged before a pop",
        "A write waited until the nodes of blocked clients had responded.";
    PopReturned, "pop returned to a silent node",
        "A blocked client's node did not answer a ping, and got the command back.";
    LocksTakenUp, "locks taken up by another leader",
        "A new leader inherited a prepared transaction.";
    DecisionTakenUp, "decision taken up by another leader",
        "A new leader inherited an undelivered transaction decision.";
    FateAsked, "fate of a transaction asked for",
        "A participant queried the coordinator about a long-prepared transaction.";
    TransactionTimedOut, "undecided transaction aborted",
        "A participant's query aborted a transaction that could still have committed.";
    TransactionVoid, "transaction given up by a question",
        "A query aborted an undecided transaction.";

    StaleBehind, "bounded read found its replica behind",
        "A replica did not apply the index that a bounded read needed in time.";
    StaleLocked, "bounded read found a locked key",
        "A distributed transaction sent a bounded read to the leader.";
    StaleExpired, "bounded read found an expired key",
        "A replica left it to the leader to decide whether a key had expired.";
    StaleUncommitted, "bounded read found an uncommitted write",
        "A bounded read at the leader had to wait for a commit.";
    StaleMigrating, "bounded read found a migration",
        "A migration or a new cluster map sent a bounded read to the leader.";
    LinkDamaged, "link broken by damage",
        "A frame between two nodes failed its checksum.";
    EntryDeclined, "entry declined for lack of memory",
        "A follower left a long entry to be sent again.";
    LongMessage, "long message in pieces",
        "A long peer message was split.";
    LinkGap, "link broken by a gap",
        "Frames between two nodes were lost, duplicated or reordered.";
    LinkSilent, "link silent",
        "A link timed out.";
    NodeRepaired, "damaged node repaired",
        "A node recovered all its state after disk corruption.";

    Unloaded, "keys unloaded",
        "The least recently used keys left memory, and are served from disk.";
    ReplayWaited, "replay waited for the disk",
        "A follower applied an entry after reading the keys that it changes.";
    ScriptMissed, "script waited for the disk",
        "A script was rolled back because it used data that was not in memory.";
}

/// Hit counts by rare path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reached(BTreeMap<RarePath, u64>);

impl Reached {
    /// Counts one hit.
    pub fn mark(&mut self, path: RarePath) {
        *self.0.entry(path).or_default() += 1;
    }

    /// Counts one hit if `reached`.
    #[inline]
    pub fn mark_if(&mut self, reached: bool, path: RarePath) {
        if reached {
            self.mark(path);
        }
    }

    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Self) {
        for (path, count) in &other.0 {
            *self.0.entry(*path).or_default() += count;
        }
    }

    /// Returns how often `path` was reached.
    pub fn count(&self, path: RarePath) -> u64 {
        self.0.get(&path).copied().unwrap_or(0)
    }

    /// Returns the paths that were reached, with their counts.
    pub fn counts(&self) -> impl Iterator<Item = (RarePath, u64)> {
        self.0.iter().map(|(path, count)| (*path, *count))
    }

    /// Returns the paths that were not reached, in list order.
    pub fn missing(&self) -> impl Iterator<Item = RarePath> {
        RarePath::ALL.iter().copied().filter(|path| self.count(*path) == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn counts_add_up_and_the_rest_is_missing() {
        let (mut a, mut b) = (Reached::default(), Reached::default());
        a.mark(RarePath::Rebuilt);
        b.mark(RarePath::Rebuilt);
        b.mark(RarePath::LinkGap);
        a.add(&b);
        assert_eq!((a.count(RarePath::Rebuilt), a.count(RarePath::LinkGap)), (2, 1));
        let missing: BTreeSet<_> = a.missing().collect();
        assert_eq!(missing.len(), RarePath::ALL.len() - 2);
        assert!(!missing.contains(&RarePath::Rebuilt) && !missing.contains(&RarePath::LinkGap));
    }

    #[test]
    fn names_differ() {
        let names: BTreeSet<_> = RarePath::ALL.iter().map(|path| path.name()).collect();
        assert_eq!(names.len(), RarePath::ALL.len());
    }
}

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
        "Entries that were not committed gave way to those of another leader.";
    WriteReplaced, "journal write under way replaced",
        "Entries were replaced while they were on their way to the journal.";
    CommitBeforeSync, "committed before the own sync",
        "A leader's entry was durable at a majority of others before it was at the leader.";
    StaleRejection, "stale rejection ignored",
        "A follower's refusal arrived after it had caught up.";
    HeartbeatBeyond, "heartbeat beyond the log's end",
        "A leader believed a follower to hold more than it did.";
    EntriesLetGo, "entries let go that a follower lacks",
        "A leader's memory for a slow follower was full.";
    QuorumLost, "leader stepped down by lost quorum",
        "A leader heard no majority for an election timeout.";
    LeaseRefused, "lease refused",
        "A leader had no lease when a read came, and asked a majority.";
    PauseNoticed, "pause noticed by the wall clock",
        "A lease held by the clock that counts time, and had ended by the wall clock.";
    ReadRepeated, "read barrier asked again",
        "The question whether a replica still leads was not answered in time.";
    VotePromised, "vote refused by a promise",
        "A replica asked for a vote had heard a leader of late.";
    CampaignPromised, "campaign held back by a promise",
        "A replica that should have campaigned had promised not to.";
    HandOverTaken, "hand-over taken",
        "A replica was told by its leader to campaign at once.";
    HandOverRefused, "hand-over refused while lost",
        "A replica that had lost its state was told to campaign.";
    LogHanded, "log handed to a candidate",
        "A candidate's log was old, and a voter sent what it lacked.";
    LogTaken, "newer log taken",
        "A candidate took over a newer log from a voter.";
    ReplicaLost, "replica lost",
        "A replica's acknowledgements ceased to count: damage, or a snapshot about to replace its state.";
    VotesForgotten, "votes forgotten",
        "A replica started that may have forgotten votes.";
    VoteRefusedLost, "vote refused while lost",
        "A replica that had lost its state, and perhaps votes, was asked for one.";
    OldLifeIgnored, "acknowledgement of another life ignored",
        "A lost replica's acknowledgement from before, or after, what its leader knew of it.";
    MarkerAppended, "entry appended for a lost peer",
        "A leader appended the entry that a peer without its votes waits for.";
    PiecesBroken, "long entry broken off",
        "A leader ended before all pieces of a long entry were in the log.";
    WholeByItself, "lost replica whole by its log",
        "A lost replica's log reached as far as before.";
    WholeByLeader, "lost replica whole by a leader's word",
        "A lost replica held what a leader named.";
    MembersLearned, "members learned after a snapshot",
        "A replica whose log begins with a snapshot heard from a leader who the members are.";
    SnapshotKeptLog, "snapshot kept the log",
        "A snapshot ended within the log of the replica that got it.";
    SnapshotCutLog, "snapshot shorter than the log",
        "A snapshot ended before the log of the replica, which had other entries.";
    FellAsleep, "group fell asleep",
        "Nothing happened in a shard, and its replicas ceased to send and to time anything.";
    StayedAwake, "follower stayed awake",
        "A follower told to sleep did not hold all yet.";
    WokenByLoss, "sleeping replica woken by a lost peer",
        "A peer's node went out of reach while a group slept.";
    StoodAlone, "replica left alone",
        "An operator gave up a majority of the replicas, and another one became the only voter.";

    LeadershipGained, "leadership gained",
        "A replica began to lead.";
    LeadershipLost, "leadership lost",
        "A replica ceased to lead.";
    Rebuilt, "memory rebuilt",
        "A replica that ceased to lead dropped its memory, which was ahead of what was committed.";
    RebuildWaited, "rebuild waited for a flush",
        "A flush was on its way to the table that a rebuild begins with.";
    WrittenAgain, "entries written to the journal again",
        "A shard without a majority kept old segments of the journal, and had its last entries moved.";
    SlowHandedOver, "handed over by a slow node",
        "A node whose disk or event loop was slow handed over a shard.";
    StopHandedOver, "handed over before a stop",
        "A node about to stop handed over a shard.";
    ShareHandedOver, "handed over to a node that asked",
        "A node asked for a shard that it should lead, so that each leads its share.";
    ReplicaBegun, "replica begun on another node",
        "A node was told to begin a replica of a shard.";
    HostOutdated, "late word to begin a replica",
        "A node was told to begin a replica that had been removed since.";
    ReplicaRemoved, "replica removed",
        "A replica heard that it is no member of its shard any more, and went.";
    ShardFounded, "shard founded",
        "A node founded a shard that was made while the cluster ran.";
    FounderReplaced, "founder of a shard replaced",
        "The node that was to found a shard was gone.";
    MigrationBegun, "handover begun",
        "A shard's leader began to hand keys over to another shard, or began anew.";
    MigrationInPieces, "big value handed over in pieces",
        "One key had more than is handed over at once.";
    MigrationSealed, "handover sealed",
        "A shard ceased to serve keys that another was about to have.";
    SealLifted, "seal lifted",
        "A leader that came to a sealed handover began it anew, and served the keys again.";
    MigrationAgain, "handover given up",
        "A piece of a handover was refused, or not answered in time.";
    MigrationDone, "handover done",
        "Another shard had opened the keys that were handed over to it.";
    AttemptRefused, "piece of an earlier attempt refused",
        "A shard was sent keys by a leader that is not the one that hands them over.";
    RequestParked, "request waited for a handover",
        "A request arrived for keys that were sealed.";
    RequestSentOn, "request sent on to another shard",
        "A request arrived where its keys had been.";
    GatheredAnew, "command over all keys begun anew",
        "Keys went from one shard to another while all shards were asked.";
    MapTooOld, "cluster map too old to serve",
        "A replica began to lead a shard whose handovers its node had not heard of.";
    MetaMoved, "meta group led by another node",
        "The node that changes the cluster map was another one than before.";
    WaitersSent, "blocked commands sent elsewhere",
        "A replica ceased to lead while commands of clients waited there for keys.";
    RequestsMoved, "requests sent again",
        "The leader that a node's requests went to changed, or the link to it.";
    RequestRefused, "requests refused by a former leader",
        "A request arrived where nothing executes any more.";
    RoundDropped, "request of a refused round dropped",
        "A request arrived behind one that was refused.";
    RequestRepeated, "repeated request answered from the record",
        "A request arrived again that had been executed.";
    RequestVoid, "repeated request given up before",
        "A request arrived again that had been given up.";
    SessionDropped, "session of requests dropped",
        "The shard did not know the session of a request any more.";
    ReadOvertaken, "read overtaken",
        "A read's answer was lost, and a later write of its pipeline executed.";
    PlaceLost, "place in a stream lost",
        "A client waited for the end of a stream, and another leader does not know where that was.";
    NoQuorum, "refused without a majority",
        "A node that reached no majority refused a request at once.";
    NoLeader, "no leader in time",
        "A request was never executed, because no leader took it in time.";
    OutcomeUnknown, "outcome unknown in time",
        "Nobody could tell in time whether a write was executed.";
    OutcomeExecuted, "outcome told",
        "A client asked what became of a write, and it had been executed.";
    OutcomeVoid, "write given up by a question",
        "A client asked what became of a write that was not executed, and never will be.";
    SnapshotBegun, "snapshot begun",
        "A leader began to send a shard's state.";
    SnapshotInstalled, "snapshot installed",
        "A replica took over a leader's state.";
    SnapshotStalled, "snapshot begun anew after a stall",
        "A transfer did not go on for ten seconds.";
    SnapshotReplaced, "snapshot replaced by another",
        "Another transfer began before one had ended.";
    SnapshotWaited, "snapshot waited for a flush or the journal",
        "The old state was still needed when a leader's state arrived.";
    TableGivenUp, "damaged table given up",
        "A replica's table could not be read.";
    TableDamagedAtStart, "damaged table found at a start",
        "A table could not be read when a node started.";
    DamageHandedOver, "damaged leader handed over",
        "A replica that led could not read its table.";
    StateWanted, "state asked for",
        "A replica without a table asked its leader for another state.";

    LockWaited, "waited for a locked key",
        "A request came for a key that a transaction over several shards held.";
    LoadWaited, "waited for a value to be loaded",
        "A request came for a big value that was on disk, and others went on while it was read.";
    TransactionBusy, "transaction tried again in order",
        "A transaction over several shards met others on its keys, and locked them one after the other.";
    TransactionMoved, "command divided anew among shards",
        "A shard did not serve all keys of a command or transaction any more, which was begun anew.";
    LookRepeated, "read over several shards repeated",
        "Somebody wrote while a command read keys of several shards.";
    TogetherLocked, "keys locked to be copied",
        "Others changed keys again and again that a command over several shards needed together.";
    ScriptWidened, "script needed further keys",
        "A script over several shards used keys that it had not named, and executed again with them.";
    KeyTried, "commands tried on a big key",
        "A key was too big to copy, and its shard executed what a script does to it.";
    ScriptsTogether, "scripts committed together",
        "Scripts on the same keys were called at once, and became one transaction.";
    WokenInVain, "woken in vain",
        "A client that waited for keys of several shards was woken, and found nothing.";
    OfferEnded, "offered element not taken in time",
        "An element was offered to such a client, who did not take it before others might.";
    OfferWithdrawn, "offered element not needed",
        "Two shards woke the same client at once, and what one of them had went to the next.";
    LocksTakenUp, "locks taken up by another leader",
        "A replica began to lead a shard in which a transaction over several shards was prepared.";
    DecisionTakenUp, "decision taken up by another leader",
        "A replica began to lead a shard whose decision others had not heard of.";
    FateAsked, "fate of a transaction asked for",
        "A transaction stayed prepared for long, and its shard asked the one that decides.";
    TransactionVoid, "transaction given up by a question",
        "A transaction was asked for that was not decided, and never will be committed.";

    LinkDamaged, "link broken by damage",
        "A frame between two nodes failed its checksum.";
    LongMessage, "long message in pieces",
        "A message to another node was so long that it went in pieces.";
    LinkGap, "link broken by a gap",
        "Frames between two nodes were lost, doubled or reordered.";
    LinkSilent, "link silent",
        "Nothing came over a link for too long.";
    NodeRepaired, "damaged node repaired",
        "A node with damage on its disk had all of its state again.";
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

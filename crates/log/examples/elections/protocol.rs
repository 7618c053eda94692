//! The model: the transitions of one log's replicas, and the invariants that must hold.
//!
//! Messages are not modelled individually. Anything once sent may arrive at any time, never, or
//! repeatedly: any range of a leader's entries, votes for a candidate that still waits for them,
//! acknowledgements to a leader that still counts them. Entries commit as soon as the
//! acknowledgements allow.

use crate::log::{ENTRIES_MAX, Log, Members, TERMS_MAX};

/// The protocol's safety rules: first those that Paxos-style elections add, named as in
/// `quorate_base::mutation`, then those they rely on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guard {
    VoteForNewLog,
    HandInTerm,
    TakeAsCandidate,
    TakeNewer,
    TakeBehindShared,
    KeepCommitted,
    /// Received entries are durable before they are acknowledged.
    SyncBeforeAck,
    /// A leader counts replicas only for entries of its own term; earlier ones commit with them.
    CommitInTerm,
    /// A leader changes membership only after committing an entry of its term and all earlier
    /// changes.
    ChangeInTerm,
    /// A replica that installed a snapshot votes by the end of its previous log.
    VoteByOldEnd,
}

impl Guard {
    pub(crate) const ALL: [Self; 10] = [
        Self::VoteForNewLog,
        Self::HandInTerm,
        Self::TakeAsCandidate,
        Self::TakeNewer,
        Self::TakeBehindShared,
        Self::KeepCommitted,
        Self::SyncBeforeAck,
        Self::CommitInTerm,
        Self::ChangeInTerm,
        Self::VoteByOldEnd,
    ];
}

/// The bounds of a search and the transitions it allows.
#[derive(Clone, Debug)]
pub(crate) struct Rules {
    pub(crate) terms: u8,
    pub(crate) entries: u8,
    /// The initial membership, then the one after each change.
    pub(crate) members: Vec<Members>,
    /// Leaders send snapshots.
    pub(crate) snapshots: bool,
    /// Replicas restart, and lose what was not synced.
    pub(crate) crashes: bool,
    /// The search starts with the conflicting logs of two leaders.
    pub(crate) rivals: bool,
    pub(crate) without: Option<Guard>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Follower,
    Candidate,
    /// A candidate whose votes were voided by a membership change.
    Beaten,
    Leader,
    /// A leader that has stepped down within its term.
    Deposed,
}

#[derive(Clone, Copy, Debug)]
struct Replica<const N: usize> {
    term: u8,
    role: Role,
    voted: bool,
    /// For a candidate: the replicas that voted for it.
    votes: u8,
    /// For a leader: how much each replica has acknowledged.
    acks: [u8; N],
    log: Log,
    /// The log on disk, while it differs from `log`.
    disk: Option<Log>,
    /// The commit index as this replica knows it.
    commit: u8,
    /// The end of the log that a snapshot replaced, until the new log has caught up with it.
    bound: (u8, u8),
}

impl<const N: usize> Replica<N> {
    /// Returns a replica restarted from its durable state.
    fn started(term: u8, voted: bool, log: Log, bound: (u8, u8)) -> Self {
        let role = Role::Follower;
        Self { term, role, voted, votes: 0, acks: [0; N], log, disk: None, commit: 0, bound }
    }

    fn enter(&mut self, term: u8) {
        if term > self.term {
            let Self { log, disk, commit, bound, .. } = *self;
            *self = Self { disk, commit, ..Self::started(term, false, log, bound) };
        }
    }

    fn is_whole(&self) -> bool {
        self.bound == (0, 0)
    }

    /// Advances the commit index. Every membership change but the last is known to be committed,
    /// since the message carrying the next one says so.
    fn learn(&mut self, commit: u8) {
        let sure = self.log.changes().rev().nth(1).unwrap_or(0);
        self.commit = self.commit.max(commit).max(sure);
    }
}

/// All replicas, and what has been sent and committed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct State<const N: usize> {
    replicas: [Replica<N>; N],
    /// What the leader of each term has appended, and how much of it was committed.
    led: [(Log, u8); TERMS_MAX as usize],
    committed: Log,
    /// The first term in which each of these entries was committed.
    committed_in: [u8; ENTRIES_MAX as usize],
    /// The prefix that all members were known to hold, and may therefore compact.
    held: Log,
}

/// A transition. Replicas are identified by number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Campaign { at: usize, term: u8 },
    Vote { from: usize, to: usize },
    Lead { at: usize },
    Append { at: usize, change: bool },
    Receive { at: usize, term: u8, first: u8, last: u8 },
    Heartbeat { at: usize, from: usize },
    HearCommit { at: usize, from: usize },
    TakeLog { at: usize, from: usize, upto: u8 },
    Install { at: usize, term: u8, upto: u8 },
    Sync { at: usize },
    Restart { at: usize, kept: u8 },
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match *self {
            Self::Campaign { at, term } => write!(f, "{at} campaigns in term {term}"),
            Self::Vote { from, to } => write!(f, "{from} votes for {to}"),
            Self::Lead { at } => write!(f, "{at} leads"),
            Self::Append { at, change: false } => write!(f, "{at} appends an entry"),
            Self::Append { at, change: true } => write!(f, "{at} appends a membership change"),
            Self::Receive { at, term, first, last } => {
                write!(f, "{at} gets {first}..{last} from the leader of term {term}")
            }
            Self::Heartbeat { at, from } => write!(f, "{at} gets a heartbeat from {from}"),
            Self::HearCommit { at, from } => write!(f, "{at} learns the commit index from {from}"),
            Self::TakeLog { at, from, upto } => write!(f, "{at} takes {upto} entries from {from}"),
            Self::Install { at, term, upto } => {
                write!(f, "{at} installs a snapshot of {upto} from the leader of term {term}")
            }
            Self::Sync { at } => write!(f, "{at} has synced its log"),
            Self::Restart { at, kept } => write!(f, "{at} restarts with {kept} entries"),
        }
    }
}

/// A violated invariant.
pub(crate) type Violation = &'static str;

/// Three elections among five: 0 leads in terms 1 and 3, 4 in term 2, and no entry is replicated.
const RIVALS: [Step; 12] = [
    Step::Campaign { at: 0, term: 1 },
    Step::Vote { from: 1, to: 0 },
    Step::Vote { from: 2, to: 0 },
    Step::Lead { at: 0 },
    Step::Campaign { at: 4, term: 2 },
    Step::Vote { from: 2, to: 4 },
    Step::Vote { from: 3, to: 4 },
    Step::Lead { at: 4 },
    Step::Campaign { at: 0, term: 3 },
    Step::Vote { from: 1, to: 0 },
    Step::Vote { from: 2, to: 0 },
    Step::Lead { at: 0 },
];

impl Rules {
    /// Returns the initial state.
    pub(crate) fn start<const N: usize>(&self) -> State<N> {
        let steps = if self.rivals { &RIVALS[..] } else { &[] };
        steps.iter().fold(Self::nothing(), |state, wanted| {
            let mut next = Vec::new();
            self.next(&state, &mut next);
            let step = next.into_iter().find(|(step, _)| step == wanted);
            let (step, mut after) = step.expect("rivals needs five replicas and three terms");
            self.settle(&state, step, &mut after).expect("elections alone violate no invariant");
            after
        })
    }

    fn nothing<const N: usize>() -> State<N> {
        State {
            replicas: [Replica::started(0, false, Log::default(), (0, 0)); N],
            led: Default::default(),
            committed: Log::default(),
            committed_in: Default::default(),
            held: Log::default(),
        }
    }

    fn keeps(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    /// Returns the membership in effect at a replica.
    fn members_of<const N: usize>(&self, replica: &Replica<N>) -> Members {
        let changes = replica.log.upto(replica.commit).changes().count();
        self.members[changes.min(self.members.len() - 1)]
    }

    /// Appends all successors of `state` to `next`.
    pub(crate) fn next<const N: usize>(&self, state: &State<N>, next: &mut Vec<(Step, State<N>)>) {
        for at in 0..N {
            self.elect(state, at, next);
            self.append(state, at, next);
            self.receive(state, at, next);
            self.hear(state, at, next);
            self.take_logs(state, at, next);
            if self.snapshots {
                self.install(state, at, next);
            }
            if self.crashes {
                self.restart(state, at, next);
            }
        }
    }

    fn elect<const N: usize>(&self, state: &State<N>, at: usize, next: &mut Vec<(Step, State<N>)>) {
        let own = &state.replicas[at];
        if own.is_whole() && self.members_of(own).contain(at) {
            for term in own.term + 1..=self.terms {
                let mut after = *state;
                let replica = &mut after.replicas[at];
                replica.enter(term);
                (replica.role, replica.voted, replica.votes) = (Role::Candidate, true, 1 << at);
                next.push((Step::Campaign { at, term }, after));
            }
        }
        if own.role != Role::Candidate {
            return;
        }
        for from in (0..N).filter(|from| *from != at) {
            let voter = &state.replicas[from];
            let is_free = voter.term < own.term || voter.term == own.term && !voter.voted;
            let is_new_enough = own.log.end() >= voter.log.end().max(voter.bound);
            if is_free && (is_new_enough || !self.keeps(Guard::VoteForNewLog)) {
                let mut after = *state;
                after.replicas[from].enter(own.term);
                after.replicas[from].voted = true;
                after.replicas[at].votes |= 1 << from;
                next.push((Step::Vote { from, to: at }, after));
            }
        }
        if self.members_of(own).agree(own.votes) {
            let mut after = *state;
            let replica = &mut after.replicas[at];
            (replica.role, replica.votes) = (Role::Leader, 0);
            self.push_entry(&mut after, at, false);
            next.push((Step::Lead { at }, after));
        }
    }

    fn append<const N: usize>(
        &self,
        state: &State<N>,
        at: usize,
        next: &mut Vec<(Step, State<N>)>,
    ) {
        let own = &state.replicas[at];
        if own.role != Role::Leader || own.log.len() == self.entries {
            return;
        }
        let changes = own.log.changes().count();
        let is_settled = own.log.changes().all(|index| index <= own.commit)
            && own.log.term(own.commit) == own.term;
        let may_change =
            changes + 1 < self.members.len() && (is_settled || !self.keeps(Guard::ChangeInTerm));
        for change in [false, true] {
            if !change || may_change {
                let mut after = *state;
                self.push_entry(&mut after, at, change);
                next.push((Step::Append { at, change }, after));
            }
        }
    }

    /// Appends an entry at a leader, unless its log has reached the search bound.
    fn push_entry<const N: usize>(&self, state: &mut State<N>, at: usize, change: bool) {
        let leader = &mut state.replicas[at];
        if leader.log.len() < self.entries {
            leader.log.push(leader.term, change);
        }
        state.led[leader.term as usize - 1].0 = leader.log;
    }

    /// Delivers and acknowledges any range of the entries that a leader has sent.
    fn receive<const N: usize>(
        &self,
        state: &State<N>,
        at: usize,
        next: &mut Vec<(Step, State<N>)>,
    ) {
        let own = &state.replicas[at];
        for term in own.term.max(1)..=self.terms {
            let (sent, committed) = state.led[term as usize - 1];
            if term == own.term && matches!(own.role, Role::Leader | Role::Deposed) {
                continue;
            }
            for last in 0..=sent.len() {
                for first in own.commit.min(last)..=last {
                    if sent == Log::default()
                        || first > own.log.len()
                        || own.log.term(first) != sent.term(first)
                    {
                        continue;
                    }
                    let mut log = own.log;
                    if log.shared(sent.upto(last)) < last {
                        log = log.joined(first, sent.upto(last));
                    }
                    for commit in [0, last.min(committed)] {
                        let mut after = *state;
                        let replica = &mut after.replicas[at];
                        replica.enter(term);
                        (replica.role, replica.votes, replica.log) = (Role::Follower, 0, log);
                        if self.keeps(Guard::SyncBeforeAck) {
                            replica.disk = None;
                        }
                        replica.learn(commit);
                        acknowledge(&mut after, at, last.max(own.commit));
                        next.push((Step::Receive { at, term, first, last }, after));
                    }
                }
            }
        }
    }

    /// Propagates commit indexes from other replicas.
    fn hear<const N: usize>(&self, state: &State<N>, at: usize, next: &mut Vec<(Step, State<N>)>) {
        let own = &state.replicas[at];
        for from in (0..N).filter(|from| *from != at) {
            let other = &state.replicas[from];
            if other.role == Role::Leader && other.term >= own.term && own.is_whole() {
                // Accepted without a log check, because the follower acknowledged this much.
                let commit = other.acks[at].min(other.commit);
                let mut after = *state;
                let replica = &mut after.replicas[at];
                replica.enter(other.term);
                (replica.role, replica.votes) = (Role::Follower, 0);
                replica.learn(commit);
                next.push((Step::Heartbeat { at, from }, after));
            }
            // Vote requests and rejections carry the commit index and term, which are checked.
            let vote = [own.role, other.role].contains(&Role::Candidate);
            let is_held = own.log.term(other.commit) == other.log.term(other.commit);
            if vote && is_held && other.commit > own.commit {
                let mut after = *state;
                after.replicas[at].learn(other.commit);
                self.recount(own, &mut after.replicas[at]);
                next.push((Step::HearCommit { at, from }, after));
            }
        }
    }

    /// A candidate takes a prefix of the log of a voter that rejects it. It keeps its term and
    /// votes, which is more permissive than the implementation.
    fn take_logs<const N: usize>(
        &self,
        state: &State<N>,
        at: usize,
        next: &mut Vec<(Step, State<N>)>,
    ) {
        let own = &state.replicas[at];
        let is_candidate = matches!(own.role, Role::Candidate | Role::Beaten);
        if own.role == Role::Leader
            || !own.is_whole()
            || !is_candidate && self.keeps(Guard::TakeAsCandidate)
        {
            return;
        }
        for from in (0..N).filter(|from| *from != at) {
            let voter = &state.replicas[from];
            let leads = voter.term == own.term && voter.role == Role::Leader;
            let is_in_term = voter.term <= own.term && !leads;
            if !voter.is_whole() || !is_in_term && self.keeps(Guard::HandInTerm) {
                continue;
            }
            for upto in 0..=voter.log.len() {
                let newer = voter.log.upto(upto);
                // How many of its own entries the replica may keep ahead of the received ones.
                let wrong = if self.keeps(Guard::TakeBehindShared) { 0 } else { own.log.len() };
                for behind in 0..=wrong.min(upto) {
                    let log = own.log.joined(behind, newer);
                    if log == own.log
                        || log.end() <= own.log.end() && self.keeps(Guard::TakeNewer)
                        || log.shared(own.log) < own.commit && self.keeps(Guard::KeepCommitted)
                    {
                        continue;
                    }
                    let mut after = *state;
                    after.replicas[from].enter(own.term);
                    let replica = &mut after.replicas[at];
                    replica.log = log;
                    replica.learn(voter.commit.min(upto));
                    if self.crashes && own.disk.is_none() {
                        replica.disk = Some(own.log);
                    }
                    self.recount(own, replica);
                    next.push((Step::TakeLog { at, from, upto }, after));
                }
            }
        }
    }

    /// Voids a candidate's votes if its membership has changed.
    fn recount<const N: usize>(&self, before: &Replica<N>, after: &mut Replica<N>) {
        let count = |replica: &Replica<N>| replica.log.upto(replica.commit).changes().count();
        if after.role == Role::Candidate && count(before) != count(after) {
            (after.role, after.votes) = (Role::Beaten, 0);
        }
    }

    /// Installs a leader's committed prefix as a snapshot. A log that extends it may be kept.
    fn install<const N: usize>(
        &self,
        state: &State<N>,
        at: usize,
        next: &mut Vec<(Step, State<N>)>,
    ) {
        let own = &state.replicas[at];
        for term in own.term.max(1)..=self.terms {
            let (sent, committed) = state.led[term as usize - 1];
            if term == own.term && matches!(own.role, Role::Leader | Role::Deposed) {
                continue;
            }
            for upto in 1..=committed {
                let mut after = *state;
                let replica = &mut after.replicas[at];
                replica.enter(term);
                (replica.role, replica.votes, replica.disk) = (Role::Follower, 0, None);
                acknowledge(&mut after, at, upto);
                if own.log.term(upto) == sent.term(upto) {
                    let mut kept = after;
                    kept.replicas[at].learn(upto);
                    next.push((Step::Install { at, term, upto }, kept));
                }
                let replica = &mut after.replicas[at];
                if self.keeps(Guard::VoteByOldEnd) {
                    replica.bound = own.bound.max(own.log.end());
                }
                (replica.log, replica.commit) = (sent.upto(upto), upto);
                next.push((Step::Install { at, term, upto }, after));
            }
        }
    }

    fn restart<const N: usize>(
        &self,
        state: &State<N>,
        at: usize,
        next: &mut Vec<(Step, State<N>)>,
    ) {
        let own = &state.replicas[at];
        if own.disk.is_some() {
            let mut after = *state;
            after.replicas[at].disk = None;
            next.push((Step::Sync { at }, after));
        }
        // Any prefix of the unsynced write may survive.
        let disk = own.disk.unwrap_or(own.log);
        let torn = disk.shared(own.log)..=own.log.len();
        for log in std::iter::once(disk).chain(torn.map(|kept| own.log.upto(kept))) {
            let mut after = *state;
            let Replica { term, voted, bound, .. } = *own;
            let led = matches!(own.role, Role::Leader | Role::Deposed);
            let role = if led { Role::Deposed } else { Role::Follower };
            // The membership is durable.
            let commit = own.log.upto(own.commit).changes().next_back().unwrap_or(0);
            after.replicas[at] = Replica { role, ..Replica::started(term, voted, log, bound) };
            after.replicas[at].learn(commit);
            next.push((Step::Restart { at, kept: log.len() }, after));
        }
    }

    /// Completes a step: recovers lost replicas, advances commits and checks the invariants.
    pub(crate) fn settle<const N: usize>(
        &self,
        before: &State<N>,
        step: Step,
        state: &mut State<N>,
    ) -> Result<(), Violation> {
        if let Step::Lead { at } = step
            && before.led[before.replicas[at].term as usize - 1].0 != Log::default()
        {
            return Err("two replicas lead in one term");
        }
        for at in 0..N {
            let replica = &mut state.replicas[at];
            if replica.log.end() >= replica.bound {
                replica.bound = (0, 0);
            }
            while self.commit(state, at)? {}
        }
        self.check(state)?;
        // Drop messages that no replica can accept any more.
        let term = state.replicas.iter().map(|replica| replica.term).min().unwrap_or(0);
        state.led[..term.saturating_sub(1) as usize].fill(Default::default());
        Ok(())
    }

    /// Advances a leader's commit index. Returns whether it moved.
    fn commit<const N: usize>(&self, state: &mut State<N>, at: usize) -> Result<bool, Violation> {
        let leader = state.replicas[at];
        if leader.role != Role::Leader {
            return Ok(false);
        }
        let is_durable = leader.disk.is_none() || !self.keeps(Guard::SyncBeforeAck);
        let mut acks = leader.acks;
        acks[at] = if is_durable { leader.log.len() } else { 0 };
        let members = self.members_of(&leader);
        let have = |index| (0..N).filter(|id| acks[*id] >= index).map(|id| 1 << id).sum();
        let counts = |index: &u8| {
            let is_own = leader.log.term(*index) == leader.term;
            (is_own || !self.keeps(Guard::CommitInTerm)) && members.agree(have(*index))
        };
        let Some(commit) = (leader.commit + 1..=leader.log.len()).rev().find(counts) else {
            return Ok(false);
        };
        let log = leader.log.upto(commit);
        if log.shared(state.committed) < commit.min(state.committed.len()) {
            return Err("two entries are committed at one index");
        }
        if commit > state.committed.len() {
            state.committed = log;
        }
        for first in &mut state.committed_in[..commit as usize] {
            *first = if *first == 0 { leader.term } else { leader.term.min(*first) };
        }
        state.replicas[at].commit = commit;
        let led = &mut state.led[leader.term as usize - 1].1;
        *led = commit.max(*led);
        if !self.members_of(&state.replicas[at]).contain(at) {
            state.replicas[at].role = Role::Deposed;
        }
        let is_fixed = self.members.len() == 1 && !self.snapshots;
        let held = acks.into_iter().min().unwrap_or(0).min(commit);
        if is_fixed && held > state.held.len() {
            state.held = log.upto(held);
        }
        Ok(true)
    }

    fn check<const N: usize>(&self, state: &State<N>) -> Result<(), Violation> {
        for replica in &state.replicas {
            if replica.log.shared(state.committed) < replica.commit {
                return Err("a replica treats an uncommitted entry as committed");
            }
            if replica.log.shared(state.held) < state.held.len() {
                return Err("a replica truncated entries that the others may have compacted");
            }
        }
        for (term, (log, _)) in (1..).zip(&state.led) {
            let first_in = &state.committed_in[..state.committed.len() as usize];
            let earlier = first_in.iter().filter(|first| **first < term).count() as u8;
            if *log != Log::default() && log.shared(state.committed) < earlier {
                return Err("a leader lacks what was committed before its term");
            }
        }
        Ok(())
    }

    /// Returns a hash of the state that is invariant under renumbering the replicas.
    pub(crate) fn fingerprint<const N: usize>(&self, state: &State<N>) -> u64 {
        let place = |at: usize| {
            let bits = |members: &Members| (members.voters >> at & 1, members.outgoing >> at & 1);
            self.members.iter().map(bits).fold(0, |all, (a, b)| all << 2 | u64::from(a << 1 | b))
        };
        let own: [u64; N] = std::array::from_fn(|at| {
            let Replica { term, role, voted, log, disk, commit, bound, .. } = state.replicas[at];
            let small = [term, role as u8, voted.into(), commit, bound.0, bound.1];
            let small = small.into_iter().fold(0, |all, part| all << 8 | u64::from(part));
            let logs = u64::from(log.0) << 32 | disk.map_or(1 << 16, |disk| u64::from(disk.0));
            mix(mix(mix(0, small), logs), place(at))
        });
        // The votes and acknowledgements between two replicas.
        let link = |from: usize, to: usize| {
            let Replica { votes, acks, .. } = state.replicas[from];
            u64::from(votes >> to & 1) << 8 | u64::from(acks[to])
        };
        let with_others = (0..N).map(|at| {
            let pair = |other| mix(mix(own[other], link(at, other)), link(other, at));
            mix(own[at], (0..N).filter(|other| *other != at).map(pair).fold(0, u64::wrapping_add))
        });
        let State { led, committed, committed_in, held, .. } = state;
        let led = led.iter().map(|(log, commit)| u64::from(log.0) << 8 | u64::from(*commit));
        let first_in = committed_in.iter().fold(0, |all, term| all << 8 | u64::from(*term));
        let ends = [u64::from(committed.0) << 16 | u64::from(held.0), first_in];
        led.chain(ends).fold(with_others.fold(0, u64::wrapping_add), mix)
    }
}

/// Records an acknowledgement at the leader of this replica's term, if it still leads.
fn acknowledge<const N: usize>(state: &mut State<N>, at: usize, upto: u8) {
    let term = state.replicas[at].term;
    for leader in state.replicas.iter_mut() {
        if leader.role == Role::Leader && leader.term == term {
            leader.acks[at] = leader.acks[at].max(upto);
        }
    }
}

fn mix(hash: u64, word: u64) -> u64 {
    let wide = u128::from(hash ^ word ^ 0x9E37_79B9_7F4A_7C15) * 0xD6E8_FEB8_6659_FD93;
    let hash = wide as u64 ^ (wide >> 64) as u64;
    (hash ^ hash >> 32).wrapping_mul(0xE703_7ED1_A0B4_28DB)
}

impl<const N: usize> std::fmt::Display for State<N> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for Replica { term, role, log, disk, commit, .. } in &self.replicas {
            let role = ["", "?", "x", "!", "x"][*role as usize];
            write!(f, "{term}{role}{log}{commit}")?;
            if let Some(disk) = disk {
                write!(f, " disk {disk}")?;
            }
            write!(f, "  ")?;
        }
        write!(f, "committed {}", self.committed)
    }
}

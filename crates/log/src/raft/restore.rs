//! Restores the engine's state from the journal.
//!
//! The engine's state in a [`Body::State`](crate::Body::State) record, numbers in varints:
//!
//! ```text
//! format u8 = 3 │ flags u8 │ term │ vote │ commit │ life │ void │ bound term │ bound index │
//! index of the members │ members │ pace of the lease promise
//! ```
//!
//! The record is written when any field but `commit` changes, so `commit` is only a hint. A sole
//! voter's learner also writes it when `commit` advances. Flags: 1
//! the replica is lost, 2 its votes are lost too, 4 it may have missed membership changes. `life`
//! is the incarnation, and `bound` is where the log may have ended before the loss (`lost`).
//! Journal entries up to `void` are obsolete: a snapshot replaced them, or corruption exposed an
//! older branch. The members are committed at their index and encoded as in `members`. Format 1 has
//! only term, vote and commit. Format 2 lacks the pace, and stands for the default one.

use super::members::{Conf, is_change};
use super::pace::TICKS_MS;
use super::store::Store;
use crate::{Entry, RestoreError, Restored};
use quorate_base::codec::{Reader, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, Term};
use raft::eraftpb::HardState;
use raft::{RaftState, Storage};

const STATE_FORMAT: u8 = 3;
const STATE_FORMAT_2: u8 = 2;
const STATE_FORMAT_1: u8 = 1;
const LOST: u8 = 1;
const FORGOT_VOTES: u8 = 2;
const MISSED_MEMBERS: u8 = 4;

/// A state record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) term: Term,
    pub(super) vote: NodeId,
    pub(super) commit: Index,
    pub(super) lost: bool,
    pub(super) forgot_votes: bool,
    pub(super) life: u64,
    pub(super) void: Index,
    pub(super) bound: (Term, Index),
    pub(super) knows_members: bool,
    pub(super) conf_index: Index,
    /// `None` in records of format 1.
    pub(super) conf: Option<Conf>,
    /// `None` at the default pace.
    pub(super) promise_tick_ms: Option<Millis>,
}

/// The initial state of a log.
pub(super) struct Start {
    pub(super) store: Store,
    pub(super) hard: HardState,
    pub(super) state: State,
    pub(super) conf: Conf,
}

/// Validates the recovered data and builds the engine's storage and state.
pub(super) fn restore(
    id: NodeId,
    voters: &[NodeId],
    restored: Restored,
) -> Result<Start, RestoreError> {
    let Restored { state, entries, applied, applied_term, lost, .. } = restored;
    let no_state = state.is_none();
    let mut state = match state {
        Some(bytes) => decode_state(&bytes).ok_or(RestoreError::State)?,
        None => State { knows_members: true, ..State::default() },
    };
    let mut conf = state.conf.take().unwrap_or_else(|| Conf::of_voters(voters));
    state.lost |= lost;
    state.forgot_votes |= lost;
    if state.lost && conf.is_only(id) {
        return Err(RestoreError::NoOtherReplica);
    }
    let mut store = if state.lost {
        let ends = entries.iter().map(|entry| (entry.term, entry.index));
        state.bound = ends.fold(state.bound, Ord::max);
        // Entries up to `applied` are known to be committed only if the log contains that position.
        // Otherwise a snapshot may have replaced them, or they may be an older branch.
        let passes = |entry: &Entry| (entry.index, entry.term) == (applied, applied_term);
        let end = entries.iter().position(passes);
        // The state already accounts for a table that ends at `void`.
        state.knows_members &= applied <= state.conf_index.max(state.void) || end.is_some();
        if end.is_none() {
            // Such a branch must stay void after the replica has recovered.
            state.void = state.void.max(applied);
        }
        let run = &entries[..end.map_or(0, |end| end + 1)];
        let gap = |pair: &[Entry]| pair[1].index != pair[0].index + 1;
        let start = run.windows(2).rposition(gap).map_or(0, |position| position + 1);
        for entry in &run[start..] {
            let later = entry.index > state.void.max(state.conf_index);
            if let Some(members) = Conf::of_entry(&entry.payload).filter(|_| later) {
                (state.conf_index, conf) = (entry.index, members);
            }
        }
        remains(entries, state.void, (applied, applied_term))
    } else {
        history(entries, state.void, (applied, applied_term))?
    };
    for index in store.changes() {
        let entry = store.get(index).expect("the store counts its own entries");
        Conf::of_entry(&entry.payload).ok_or(RestoreError::Members(index))?;
    }
    let last = store.last();
    let last_term = store.term(last).expect("the last position is known");
    let mut hard = HardState { term: state.term, vote: state.vote, ..HardState::default() };
    if hard.term < last_term {
        if !no_state && !state.lost {
            return Err(RestoreError::State);
        }
        if no_state && !state.lost && !conf.is_only(id) {
            return Err(RestoreError::NoState);
        }
        (hard.term, hard.vote) = (last_term, 0);
    }
    hard.commit = applied;
    if !state.lost {
        hard.commit = state.commit.clamp(applied, last);
        catch_up_members(id, &mut store, &mut hard, (&mut state.conf_index, &mut conf));
    }
    store.set_initial(RaftState::new(hard.clone(), conf.to_engine()));
    Ok(Start { store, hard, state, conf })
}

/// Returns the state of a replica that has lost its table, which had the entries up to `released`, but
/// nothing of its journal. It keeps its votes, and knows where its log has ended at the latest.
pub fn state_without_table(state: &[u8], entries: &[Entry], released: Index) -> Option<Vec<u8>> {
    let mut state = decode_state(state)?;
    let conf = state.conf.take()?;
    let ends = entries.iter().map(|entry| entry.index).chain([released, state.commit, state.void]);
    (state.lost, state.bound) = (true, state.bound.max((state.term, ends.max()?)));
    Some(encode_state(&state, &conf))
}

/// Returns the state of a replica that has lost only entries between `applied` and its log's `end`. It keeps
/// its votes. Returns `None` if it was lost before.
pub fn state_with_gap(state: &[u8], applied: Index, end: (Term, Index)) -> Option<Vec<u8>> {
    let mut state = decode_state(state).filter(|state| !state.lost)?;
    let conf = state.conf.take()?;
    (state.lost, state.bound, state.void) = (true, end, state.void.max(applied));
    Some(encode_state(&state, &conf))
}

/// Builds the log of a replica that is not lost.
fn history(
    mut entries: Vec<Entry>,
    void: Index,
    (applied, applied_term): (Index, Term),
) -> Result<Store, RestoreError> {
    entries.retain(|entry| entry.index > void);
    if entries.last().is_some_and(|entry| entry.index < applied) {
        // The store is ahead of the journal, which relaxed durability allows.
        entries.clear();
    }
    // A gap means that the store was once ahead of the journal, or that a snapshot was installed.
    let gap = |pair: &[Entry]| pair[1].index != pair[0].index + 1;
    let old = entries.windows(2).rposition(|pair| gap(pair) && pair[1].index <= applied + 1);
    entries.drain(..old.map_or(0, |position| position + 1));
    // Drop stale entries past a snapshot's end that have not been overwritten yet.
    if let Some(entry) = entries.iter().find(|entry| entry.index > applied)
        && void > 0
        && (entry.term < applied_term || (applied == void && entry.index > applied + 1))
    {
        entries.retain(|entry| entry.index <= applied);
    }
    // Entries up to `applied` are kept for lagging voters. The first serves as the position before
    // the log, unless its index is 1.
    let (base, mut term) = match entries.first() {
        Some(entry) if entry.index == 1 => (0, 0),
        Some(entry) if entry.index <= applied => (entry.index, entry.term),
        _ => (applied, applied_term),
    };
    let mut store = Store::new(base, term);
    for entry in entries.into_iter().skip_while(|entry| entry.index <= base) {
        let expected = store.last() + 1;
        if entry.index != expected || entry.term < term {
            return Err(RestoreError::Gap { expected, found: entry.index });
        }
        term = entry.term;
        store.push(entry.term, entry.payload);
    }
    if store.term(applied) != Ok(applied_term) {
        return Err(RestoreError::TermMismatch(applied));
    }
    Ok(store)
}

/// Builds the usable part of a lost replica's log.
fn remains(entries: Vec<Entry>, void: Index, (applied, mut term): (Index, Term)) -> Store {
    let mut store = Store::new(applied, term);
    let other = entries.iter().any(|entry| entry.index == applied && entry.term != term);
    for entry in entries.into_iter().skip_while(|entry| entry.index <= applied.max(void)) {
        if other || entry.index != store.last() + 1 || entry.term < term {
            break;
        }
        if is_change(&entry.payload) && Conf::of_entry(&entry.payload).is_none() {
            break;
        }
        term = entry.term;
        store.push(entry.term, entry.payload);
    }
    store
}

/// Applies the log's committed membership changes, including any followed by another change and any
/// that `id` commits as the only member.
fn catch_up_members(
    id: NodeId,
    store: &mut Store,
    hard: &mut HardState,
    (conf_index, conf): (&mut Index, &mut Conf),
) {
    while let Some(index) = store.first_change() {
        if index > hard.commit && store.changes().count() == 1 && !conf.is_only(id) {
            break;
        }
        hard.commit = hard.commit.max(index);
        if index > *conf_index {
            let payload = &store.get(index).expect("the store counts its own entries").payload;
            (*conf_index, *conf) = (index, Conf::of_entry(payload).expect("checked before"));
        }
        store.pop_change();
    }
    if conf.is_only(id) {
        hard.commit = store.last();
    }
}

pub(super) fn encode_state(state: &State, conf: &Conf) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    out.push(if state.promise_tick_ms.is_some() { STATE_FORMAT } else { STATE_FORMAT_2 });
    out.push(
        u8::from(state.lost) * LOST
            + u8::from(state.forgot_votes) * FORGOT_VOTES
            + u8::from(!state.knows_members) * MISSED_MEMBERS,
    );
    for number in
        [state.term, state.vote, state.commit, state.life, state.void, state.bound.0, state.bound.1]
    {
        put_varint(&mut out, number);
    }
    put_varint(&mut out, state.conf_index);
    conf.encode(&mut out);
    state.promise_tick_ms.into_iter().for_each(|tick_ms| put_varint(&mut out, tick_ms));
    out
}

pub(super) fn decode_state(bytes: &[u8]) -> Option<State> {
    let mut reader = Reader::new(bytes);
    let format = reader.u8()?;
    let flags = match format {
        STATE_FORMAT | STATE_FORMAT_2 => reader.u8().filter(|flags| *flags < 2 * MISSED_MEMBERS)?,
        STATE_FORMAT_1 => 0,
        _ => return None,
    };
    let (term, vote, commit) = (reader.varint()?, reader.varint()?, reader.varint()?);
    let mut state = State { term, vote, commit, ..State::default() };
    (state.lost, state.forgot_votes) = (flags & LOST != 0, flags & FORGOT_VOTES != 0);
    state.knows_members = flags & MISSED_MEMBERS == 0;
    if format != STATE_FORMAT_1 {
        (state.life, state.void) = (reader.varint()?, reader.varint()?);
        state.bound = (reader.varint()?, reader.varint()?);
        state.conf_index = reader.varint()?;
        state.conf = Some(Conf::decode(&mut reader)?);
    }
    if format == STATE_FORMAT {
        state.promise_tick_ms = Some(reader.varint().filter(|ms| TICKS_MS.contains(ms))?);
    }
    reader.is_empty().then_some(state)
}

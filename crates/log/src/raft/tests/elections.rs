//! The messages of Paxos-style elections, and which logs a candidate accepts.

use super::*;
use crate::raft::elections::{NEWER_LOG_BYTES_MAX, NewerLog};
use crate::raft::wire::{Own, decode_own, encode_own};

const TERMS: [Term; 3] = [1, 2, 2];

pub(super) fn newer_log(term: Term, after: (Index, Term), terms: &[Term]) -> NewerLog {
    let entries = terms.iter().map(|term| (*term, Arc::new(vec![*term as u8]))).collect();
    NewerLog { term, after, commit: 0, entries }
}

/// Returns one of five voters, in term 2, with entries of these terms.
pub(super) fn voter(id: NodeId, rule: ElectionRule, terms: &[Term]) -> RaftLog {
    let mut log = RaftLog::new(SHARD, id, &[1, 2, 3, 4, 5], Restored::default(), 9).unwrap();
    log.set_election_rule(rule);
    log.step(clocks(0), 5, &append(2, (0, 0), terms, 0));
    sent(&mut log);
    // Let the promise to the leader expire.
    log.tick(clocks(ELECTION_MS));
    log
}

/// Syncs the log's writes and returns its outgoing messages.
pub(super) fn sent(log: &mut RaftLog) -> Vec<(NodeId, Vec<u8>)> {
    let out = take(log);
    log.persisted(out.seq);
    out.send_now.into_iter().chain(out.send_durable).collect()
}

/// Encodes a granted pre-vote or vote.
pub(super) fn vote(kind: MessageType, term: Term) -> Vec<u8> {
    let mut yes = Message::default();
    yes.set_msg_type(kind);
    yes.term = term;
    wire::encode(&yes, 0, &Store::new(0, 0)).unwrap()
}

/// Campaigns in term 3. Returns the pre-vote and vote requests to node 2.
pub(super) fn campaign(log: &mut RaftLog) -> [Vec<u8>; 2] {
    let request = |sent: Vec<(NodeId, Vec<u8>)>| {
        sent.into_iter().find_map(|(to, bytes)| (to == 2).then_some(bytes)).unwrap()
    };
    log.campaign();
    let pre_vote = request(sent(log));
    for id in [3, 4] {
        log.step(clocks(ELECTION_MS), id, &vote(MessageType::MsgRequestPreVoteResponse, 3));
    }
    assert_eq!(log.term(), 3);
    [pre_vote, request(sent(log))]
}

#[test]
pub(super) fn newer_logs_round_trip_and_malformed_ones_are_rejected() {
    let own = Own::NewerLog(newer_log(3, (4, 1), &TERMS));
    let bytes = encode_own(&own);
    assert_eq!(decode_own(&bytes), Some(own));
    for cut in 0..bytes.len() {
        assert_eq!(decode_own(&bytes[..cut]), None, "truncated at {cut}");
    }
    for (term, after, terms) in [
        (1, (4, 1), &TERMS[..]),
        (3, (4, 2), &TERMS),
        (3, (4, 1), &[2, 1]),
        (3, (4, 0), &[0]),
        (3, (u64::MAX - 1, 1), &TERMS),
        (3, (u64::MAX - 3, 1), &TERMS),
    ] {
        let bytes = encode_own(&Own::NewerLog(newer_log(term, after, terms)));
        assert_eq!(decode_own(&bytes), None, "{term}, {after:?}, {terms:?}");
    }
    let too_many = [35, 3, 4, 1, 0, 200, 1, 2, 0];
    assert_eq!(decode_own(&too_many), None);
}

#[test]
fn a_log_is_sent_only_if_both_sides_use_the_paxos_rule() {
    use ElectionRule::{Paxos, Raft};
    for (candidate, asked) in [(Raft, Raft), (Raft, Paxos), (Paxos, Raft), (Paxos, Paxos)] {
        let requests = campaign(&mut voter(1, candidate, &[1]));
        let mark: &[u8] = if candidate == Paxos { &[1, 1, 0] } else { &[0, 0] };
        assert_eq!(requests[0], [&[5, 0, 3, 1, 1, 0, 0, 0, 0], mark].concat());
        assert_eq!(requests[1], [&[3, 0, 3, 1, 1, 0, 0, 0, 0], mark].concat());

        let mut log = voter(2, asked, &TERMS);
        let mut answers = Vec::new();
        for request in requests {
            log.step(clocks(ELECTION_MS), 1, &request);
            answers.extend(sent(&mut log));
        }
        let kinds: Vec<_> = answers.iter().map(|(_, bytes)| (bytes[0], bytes[1])).collect();
        if (candidate, asked) == (Paxos, Paxos) {
            // The log is sent first, so that the rejection does not end the candidacy before it
            // arrives.
            assert_eq!(kinds, [(6, 0), (35, 3), (4, 1)]);
            let newer = newer_log(3, (1, 1), &TERMS[1..]);
            assert_eq!(decode_own(&answers[1].1), Some(Own::NewerLog(newer)));
        } else {
            assert_eq!(kinds, [(6, 1), (4, 1)], "{candidate:?} asks {asked:?}");
        }
    }
}

#[test]
fn a_candidate_takes_a_newer_log_and_campaigns_with_it() {
    for rule in [ElectionRule::Paxos, ElectionRule::Raft] {
        let mut log = voter(1, rule, &[1]);
        campaign(&mut log);
        let newer = encode_own(&Own::NewerLog(newer_log(3, (1, 1), &TERMS[1..])));
        log.step(clocks(ELECTION_MS), 2, &newer);
        let takes = rule == ElectionRule::Paxos;
        assert_eq!(log.last_index(), if takes { 3 } else { 1 });
        assert_eq!(sent(&mut log).len(), if takes { 4 } else { 0 });
        assert_eq!(log.rejected_messages(), 0);
    }
}

#[test]
fn inconsistent_vote_requests_are_rejected() {
    for (end, commit) in [((0, 0), (1, 1)), ((1, 1), (u64::MAX, 1)), ((1, 1), (1, 9))] {
        let mut log = voter(2, ElectionRule::Paxos, &TERMS);
        for kind in [MessageType::MsgRequestPreVote, MessageType::MsgRequestVote] {
            let mut request = Message::default();
            request.set_msg_type(kind);
            (request.term, request.index, request.log_term) = (3, end.0, end.1);
            (request.commit, request.commit_term) = commit;
            request.context = vec![1].into();
            log.step(clocks(ELECTION_MS), 1, &wire::encode(&request, 0, log.raft.store()).unwrap());
            sent(&mut log);
        }
        assert_eq!((log.raft.vote, log.last_index()), (0, 3), "{end:?}, {commit:?}");
    }
}

#[test]
fn no_received_log_crashes_a_candidate() {
    let mut prng = Prng::new(1);
    let mut taken = 0;
    for _ in 0..500 {
        let mut log = voter(1, ElectionRule::Paxos, &TERMS[..prng.below(4) as usize]);
        campaign(&mut log);
        for _ in 0..20 {
            let mut terms: Vec<_> = (0..prng.below(4)).map(|_| 1 + prng.below(3)).collect();
            terms.sort_unstable();
            let mut newer = newer_log(3, (prng.below(4), prng.below(3)), &terms);
            newer.commit = prng.below(6);
            log.step(clocks(ELECTION_MS), 2, &encode_own(&Own::NewerLog(newer)));
            let commit = log.commit();
            sent(&mut log);
            assert!(log.commit() >= commit && log.last_index() >= log.commit());
        }
        taken += log.reached().count(RarePath::LogTaken);
    }
    assert!(taken > 500, "{taken}");
}

/// A long log is sent in several parts, one per election.
#[test]
fn a_voter_sends_no_more_than_its_bound() {
    let mut log = voter(2, ElectionRule::Paxos, &[]);
    let mut store = Store::new(0, 0);
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgAppend);
    message.term = 2;
    for term in [1, 2, 2, 2] {
        store.push(term, Arc::new(vec![7; NEWER_LOG_BYTES_MAX / 2]));
    }
    message.set_entries((1..).zip([1, 2, 2, 2]).map(|(at, term)| engine_entry(at, term)).collect());
    log.step(clocks(0), 5, &wire::encode(&message, 0, &store).unwrap());
    sent(&mut log);
    log.tick(clocks(2 * ELECTION_MS));
    let request = |end: (Index, Term), term| {
        let mut request = Message::default();
        request.set_msg_type(MessageType::MsgRequestVote);
        (request.term, request.index, request.log_term) = (term, end.0, end.1);
        request.context = vec![1].into();
        wire::encode(&request, 0, &store).unwrap()
    };
    let mut handed = |end, term| {
        log.step(clocks(2 * ELECTION_MS), 1, &request(end, term));
        let own = sent(&mut log).into_iter().find_map(|(_, bytes)| decode_own(&bytes));
        own.map(|own| match own {
            Own::NewerLog(newer) => (newer.after.0, newer.entries.len()),
            other => panic!("{other:?}"),
        })
    };
    // With its overhead an entry exceeds half the bound, so exactly one is sent.
    assert_eq!(handed((0, 0), 3), Some((0, 1)));
    assert_eq!(handed((1, 1), 4), Some((1, 1)));
    assert_eq!(handed((3, 2), 5), Some((3, 1)));
    // The first entry alone is not newer than an unknown one of term 1.
    assert_eq!(handed((2, 1), 6), None);
}

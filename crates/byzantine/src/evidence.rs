//! Two signed votes of one replica that contradict each other, which no correct replica casts.
//!
//! ```text
//! evidence, in hexadecimal   kind u8 │ member │ vote │ member │ vote
//! ```

use crate::charter::{Charter, MemberId};
use crate::proof::{Kind, ProofError};
use crate::wire::{Certificate, Message, Vote};
use quorate_base::Index;
use quorate_base::codec::Reader;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The latest votes of each byzantine replica that are compared with new ones.
/// At the bound: a conflict with an older vote goes unnoticed.
const VOTES_MAX: usize = 32;

/// What valid evidence proves.
#[derive(Debug, PartialEq, Eq)]
pub struct DoubleVote {
    /// The replica whose key signed both votes.
    pub replica: MemberId,
    /// The block that they are for.
    pub index: Index,
    /// Their round.
    pub round: u32,
}

/// Checks evidence against a charter that lists the replica.
pub fn verify(charter: &Charter, text: &str) -> Result<DoubleVote, ProofError> {
    let votes = Vote::decode_all(Reader::new(&Kind::Evidence.decode(text)?));
    let Some([one, other]) = votes.as_deref() else { return Err(ProofError::Malformed) };
    if !conflict(one, other, charter) {
        return Err(ProofError::Signatures);
    }
    Ok(DoubleVote { replica: one.by, index: one.data.index, round: one.data.round })
}

fn conflict(one: &Vote, other: &Vote, charter: &Charter) -> bool {
    is_rival(one, other) && one.is_signed(charter) && other.is_signed(charter)
}

fn is_rival(one: &Vote, other: &Vote) -> bool {
    let place = |it: &Vote| (it.by, it.data.index, it.data.round, it.data.phase);
    place(one) == place(other) && one.data.block != other.data.block
}

/// Compares the votes that a replica receives, directly or through others.
#[derive(Default)]
pub(crate) struct Witness {
    /// Unverified, so only their voter adds to them.
    votes: BTreeMap<MemberId, VecDeque<Vote>>,
    convicted: BTreeSet<MemberId>,
    found: Vec<(MemberId, String)>,
}

impl Witness {
    /// Returns a replica that the message of replica `from` convicts for the first time.
    pub(crate) fn on_message(
        &mut self,
        from: MemberId,
        message: &Message,
        charter: &Charter,
    ) -> Option<MemberId> {
        let votes_of = |it: &Certificate| {
            Vec::from_iter(it.signatures.iter().map(|&(by, signature)| Vote {
                by,
                data: it.data,
                signature,
            }))
        };
        let votes = match message {
            &Message::Vote(data, signature) => {
                let (vote, own) =
                    (Vote { by: from, data, signature }, self.votes.entry(from).or_default());
                if own.iter().all(|it| it.data != data) {
                    own.truncate(VOTES_MAX - 1);
                    own.push_front(vote);
                }
                vec![vote]
            }
            Message::RoundVotes(votes) => votes.clone(),
            Message::Locked(lock) => votes_of(&lock.certificate),
            Message::Blocks(blocks) => votes_of(&blocks.first()?.certificate),
            _ => return None,
        };
        // One pair per message, so that a liar cannot make this verify many signatures.
        let rival = |vote: &Vote| {
            Some([*self.votes.get(&vote.by)?.iter().find(|it| is_rival(it, vote))?, *vote])
        };
        let pair = votes.iter().filter(|it| !self.convicted.contains(&it.by)).find_map(rival);
        let pair = pair.filter(|[one, other]| conflict(one, other, charter))?;
        let mut bytes = Vec::new();
        pair.iter().for_each(|vote| vote.put(&mut bytes));
        self.convicted.insert(pair[0].by);
        self.found.push((pair[0].by, Kind::Evidence.encode(&bytes)));
        Some(pair[0].by)
    }

    pub(crate) fn take_evidence(&mut self) -> Option<(MemberId, String)> {
        self.found.pop()
    }
}

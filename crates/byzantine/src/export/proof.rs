//! The proof of an export: a signed checkpoint, and the certified blocks after it. A verifier executes
//! them, and must arrive at the same file.
//!
//! ```text
//! magic │ checkpoint │ last block │ history │ blocks with certificates │ (key │ value) …
//! ```

use super::{ExportError, ExportedState, open};
use crate::charter::Charter;
use crate::history;
use crate::origin::sha256;
use crate::proof::ProofError;
use crate::state_machine::{Extent, stored_charter};
use crate::table_digest::{TableDigest, is_signed, visit_signed};
use crate::wire::{Batch, Certified, Message, Phase, strings};
use quorate_base::Index;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_data::table::{PairTable, Table};
use std::convert::Infallible;
use std::sync::Arc;

/// The start of a proof, with the version of its format.
pub const MAGIC: &[u8] = b"quorate export proof 1\n";

struct Proof<'a> {
    table: PairTable,
    last: Index,
    history: &'a str,
    blocks: Vec<Certified>,
}

impl ExportedState {
    /// Returns the proof of the file as of [`Self::time`], unless no quorum has signed this state's checkpoint.
    pub fn proof(&self) -> Result<Option<Vec<u8>>, ExportError> {
        let has_digest = stored_charter(&*self.table).is_some_and(|it| it.has_rules_2());
        if !has_digest || self.blocks.is_empty() || self.diverged.is_some() {
            return Ok(None);
        }
        let mut out = MAGIC.to_vec();
        put_varint(&mut out, self.table.mark().applied);
        put_varint(&mut out, self.index());
        put_bytes(&mut out, self.machine.history().as_bytes());
        put_bytes(&mut out, &Message::Blocks(self.blocks.clone()).encode());
        visit_signed(&*self.table, |key, value| {
            put_bytes(&mut out, key);
            put_bytes(&mut out, value);
        })
        .map_err(ExportError::Table)?;
        Ok(Some(out))
    }
}

/// Checks that `file` is the data of the `trusted` charter's space after some block, and returns that state.
pub fn verify(trusted: &Charter, file: &[u8], proof: &[u8]) -> Result<ExportedState, ProofError> {
    let Proof { table, last, history, blocks } =
        Proof::decode(trusted, proof).ok_or(ProofError::Malformed)?;
    let (chain, checkpoint) = (history::verify(trusted, history)?, table.mark().applied);
    let is_certified = |Certified { certificate, block }: &Certified, charter: &Charter| {
        // A replica may stop before it has recorded the decision of its last block.
        let phase = if block.index < last { Phase::Precommit } else { certificate.data.phase };
        certificate.certifies(phase, block, charter)
    };
    // Nothing is loaded or executed before its signatures are checked.
    let root = TableDigest::read(&table).map_err(|_| ProofError::Malformed)?.root(checkpoint);
    let signers = stored_charter(&table).filter(|it| chain.contains(it));
    if !blocks.first().zip(signers).is_some_and(|(first, signers)| {
        first.block.state_hash == root && is_certified(first, &signers)
    }) {
        return Err(ProofError::Signatures);
    }
    let mut machine = open(&table).map_err(|_| ProofError::Malformed)?;
    for next in blocks.iter().take_while(|it| it.block.index <= last) {
        if machine.is_checkpoint_due() {
            machine.checkpoint(Extent::Changes);
        }
        if next.block.index != machine.next()
            || !machine.has_state_hash_of(&next.block)
            || !is_certified(next, machine.charter())
        {
            return Err(ProofError::Signatures);
        }
        machine.execute(&next.block);
    }
    let state = ExportedState { machine, diverged: None, table: Box::new(table), blocks };
    let Ok((_, written)) = state.write_rdb(state.time(), |_| Ok::<_, Infallible>(()));
    if state.index() == last && written == sha256(file) {
        Ok(state)
    } else {
        Err(ProofError::OtherData)
    }
}

impl<'a> Proof<'a> {
    fn decode(charter: &Charter, bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes.strip_prefix(MAGIC)?);
        let (checkpoint, last, history) =
            (reader.varint()?, reader.varint()?, str::from_utf8(reader.bytes()?).ok()?);
        let batch = |bytes: &[u8]| Batch::decode(&charter.space, bytes).map(Arc::new);
        let Message::Blocks(blocks) = Message::decode(reader.bytes()?, batch)? else { return None };
        let mut strings = strings(reader.rest()).map(<[u8]>::to_vec);
        let pairs =
            std::iter::from_fn(|| strings.next().zip(strings.next())).filter(|it| is_signed(&it.0));
        Some(Self { table: PairTable::at(checkpoint, pairs), last, history, blocks })
    }
}

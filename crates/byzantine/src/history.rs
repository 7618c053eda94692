//! The chain of a space's charters. From `rules = 2`, the replicas of each version sign its successor.
//!
//! ```text
//! history, in hexadecimal   kind u8 │ link …
//! link                      charter │ (member │ signature of this version and the next) …
//! ```

use crate::charter::{Charter, MemberId};
use crate::crypto::{Digest, Domain, Signature, digest};
use crate::proof::{Kind, ProofError};
use crate::wire::{put_signatures, signatures, strings};
use quorate_base::codec::{Reader, put_bytes};
use quorate_data::table::{Table, TableError, TableOp};
use std::collections::BTreeMap;

/// Precedes a link's version in its table key.
const PREFIX: u8 = 0x9f;

/// The replaced charters, by version.
#[derive(Default)]
pub(crate) struct History(BTreeMap<u64, Link>);

struct Link {
    charter: Charter,
    signatures: Vec<(MemberId, Signature)>,
}

/// Returns what a replica signs when it approves `next`.
pub(crate) fn succession(current: &Charter, next: &Charter) -> Digest {
    digest(Domain::Succession, &[&current.fingerprint(), &next.fingerprint()])
}

/// Returns all charters of a history that contains the `trusted` one, oldest first.
pub fn verify(trusted: &Charter, text: &str) -> Result<Vec<Charter>, ProofError> {
    let links: Option<Vec<_>> = strings(&Kind::History.decode(text)?).map(Link::decode).collect();
    // Only the last link has no signatures, so a truncated text is noticed.
    let links = links
        .filter(|all| all.last().is_some_and(|it| it.signatures.is_empty()))
        .ok_or(ProofError::Malformed)?;
    if links.iter().all(|link| link.charter != *trusted) {
        return Err(ProofError::Unrelated);
    } else if !links.is_sorted_by(|link, next| link.leads_to(&next.charter)) {
        return Err(ProofError::Signatures);
    }
    Ok(links.into_iter().map(|link| link.charter).collect())
}

impl History {
    pub(crate) fn read(table: &dyn Table) -> Result<Self, TableError> {
        let mut links = BTreeMap::new();
        table.scan(&[PREFIX], Some(&[PREFIX + 1]), &mut |_, value| {
            links.extend(value.and_then(Link::decode).map(|link| (link.charter.version, link)));
            true
        })?;
        Ok(Self(links))
    }

    /// Adds the link from `current` to `next`, if the signatures suffice.
    pub(crate) fn extend(
        &mut self,
        current: &Charter,
        next: &Charter,
        signatures: &[(MemberId, Signature)],
    ) -> bool {
        let link = Link { charter: current.clone(), signatures: signatures.to_vec() };
        link.leads_to(next) && self.0.insert(current.version, link).is_none()
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = TableOp> {
        self.0.iter().map(|(version, link)| {
            TableOp::Put([&[PREFIX][..], &version.to_be_bytes()].concat(), link.encode())
        })
    }

    /// Returns the chain that ends with `current`.
    pub(crate) fn text(&self, current: &Charter) -> String {
        let (last, mut bytes) =
            (Link { charter: current.clone(), signatures: Vec::new() }, Vec::new());
        self.0.values().chain([&last]).for_each(|link| put_bytes(&mut bytes, &link.encode()));
        Kind::History.encode(&bytes)
    }
}

impl Link {
    /// An honest replica of either version must have signed, so that trust passes in both directions.
    fn leads_to(&self, next: &Charter) -> bool {
        let kept = self.signatures.iter().filter(|(id, _)| next.replica_key(*id).is_some());
        next.has_rules_2()
            && self.charter.check_successor(next).is_ok()
            && self.signatures.len() >= self.charter.approvals_for(next)
            && kept.count() >= next.weak_quorum()
            && self.charter.verifies_all(&succession(&self.charter, next), &self.signatures)
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_bytes(&mut bytes, &self.charter.encode());
        put_signatures(&mut bytes, &self.signatures);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        Some(Self { charter: Charter::decode(reader.bytes()?)?, signatures: signatures(reader)? })
    }
}

//! Verifies an export, and drafts the terms of a space that resumes it.

use quorate_base::hex::hex;
use quorate_byzantine::export::proof;
use quorate_byzantine::origin::{self, Origin, sha256};
use quorate_byzantine::proof::ProofError;
use quorate_byzantine::{Charter, ExportedState};
use quorate_client::output;
use quorate_client::terminal::warn;
use quorate_server::byzantine::charter_file::quoted;
use quorate_server::byzantine::export::proof_path;
use serde_json::json;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;

pub(super) fn is_export(path: &Path) -> bool {
    let mut start = [0; 5];
    path.is_file()
        && File::open(path).and_then(|mut it| it.read_exact(&mut start)).is_ok()
        && start == *b"REDIS"
}

/// Says whether a new export has a proof.
pub(super) fn note_proof(path: &Path) {
    if proof_path(path).exists() {
        eprintln!("note: keep {} with it, for `quorate space verify`", proof_path(path).display());
    } else {
        warn(Err(unverified(path)));
    }
}

/// Returns what the export proves to someone who trusts these charters.
pub(super) fn verify(trusted: &[Charter], path: &Path) -> Result<String, String> {
    let file = read(path)?;
    let state = check(trusted, path, &file)?.ok_or_else(|| unverified(path))?;
    let charter = state.charter();
    let mut text = format!(
        "The export is valid. It proves:\nblock      {} of space '{}'\ntime       {}\nid         {}\n\
         SHA-256    {}\ncharter    version {}, fingerprint {}\n\
         Not signed: that this is the last block. Compare its number with the other operators.",
        state.index(),
        charter.name,
        crate::residency::text::time(state.time()),
        hex(&charter.space),
        hex(&sha256(&file)),
        charter.version,
        hex(&charter.fingerprint())
    );
    if !state.is_decided() {
        text += "\nNot signed: that the block was decided. A quorum has only cast its first votes for it.";
    }
    if charter.version > 1 || trusted.iter().any(|it| it.version > 1) {
        text += "\nNot signed: that the signers are still members. Retired keys can still sign for their version.";
    }
    output::fields(json!({
        "kind": "export",
        "block": state.index(),
        "time_ms": state.time(),
        "sha256": hex(&sha256(&file)),
        "charter": super::verify::charter_json(charter),
        "not_signed": Vec::from_iter(text.split("\nNot signed: ").skip(1)),
    }));

    Ok(text)
}

/// Makes a draft resume the `old` space from an export. Returns the last charter of that space.
pub(super) fn resume(draft: &mut Charter, old: Charter, path: &Path) -> Result<Charter, String> {
    if draft.prefix != old.prefix {
        return Err(format!("the prefix must stay {}", quoted(&old.prefix)));
    }
    let file = read(path)?;
    let state = check(std::slice::from_ref(&old), path, &file)?;
    match &state {
        Some(state) => {
            eprintln!("resumes      block {} of '{}', verified", state.index(), old.name);
        }
        None => warn(Err(unverified(path))),
    }
    draft.origin = Some(Origin { space: old.space, sha256: sha256(&file) });
    check_origin(draft, path, &file)?;
    Ok(state.map(|it| it.charter().clone()).filter(|it| it.version > old.version).unwrap_or(old))
}

/// Reads the export that a charter resumes.
pub(super) fn read_origin(charter: &Charter, path: &Path) -> Result<Vec<u8>, String> {
    if charter.origin.is_none() {
        return Err("the charter resumes no space; draft it with --resume, or omit --export".into());
    }
    let file = read(path)?;
    check_origin(charter, path, &file).map(|()| file)
}

fn check_origin(charter: &Charter, path: &Path, file: &[u8]) -> Result<(), String> {
    origin::check(charter, file)
        .map_err(|why| format!("the space cannot begin with {}: {why}", path.display()))
}

/// Returns `None` if the export has no proof.
fn check(trusted: &[Charter], path: &Path, file: &[u8]) -> Result<Option<ExportedState>, String> {
    if !proof_path(path).exists() {
        return Ok(None);
    }
    let bytes = read(&proof_path(path))?;
    let mut results = trusted.iter().map(|charter| proof::verify(charter, file, &bytes));
    match results.find(|it| !matches!(it, Err(ProofError::Unrelated))) {
        Some(result) => result.map(Some).map_err(|why| format!("the export is NOT valid: {why}")),
        None => {
            Err("the export is NOT valid: it is of another space, or older than this charter"
                .into())
        }
    }
}

fn unverified(path: &Path) -> String {
    format!(
        "the export is unverified, since {} does not exist. A proof needs a checkpoint that a quorum \
         has signed under rules = 2; without one, compare the SHA-256 with other operators' exports",
        proof_path(path).display()
    )
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

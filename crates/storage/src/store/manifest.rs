//! The manifest, which lists a tree's files. Replacing it is the only way in which a tree changes.
//!
//! It has the format of `lsm-tree` and two more sections. Releases before 0.3 know only that format
//! (`older_data.rs`). They would ignore holes, so a manifest with holes has a version that they reject.
//!
//! ```text
//! current    version u64 │ xxh3-128 of the file v<version> │ kind 0
//! v<n>       an `sfa` archive, whose sections include
//!   tables   levels u8 × (runs u8 × (files u32 × (id u64 │ kind 0 │ xxh3-128 │ 0 u64)))
//!   quorate  format 1 │ shard │ owner u64 │ checkpoint │ count × (deleted prefix │ sequence number)
//!            │ for each file: layout │ count × (hole's from │ to)
//!   records  see `duplicates.rs`
//! spare      the bytes of `current` │ those of the manifest
//! ```
//!
//! The spare is written after the switch and never synced. It is used only if `current` or the manifest
//! is damaged, and the other shows that the spare is not older.

use super::duplicates::Duplicates;
use super::gone::RangeTombstones;
use super::holes::Holes;
use super::layout::Layout;
use super::runs::{BASE, Runs};
use super::{StoreError, files, keys};
use crate::descriptors;
use quorate_base::ShardId;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_data::table::{Checkpoint, KeyRange};
use std::fs;
use std::io::{Cursor, ErrorKind, Write as _};
use std::path::Path;
use xxhash_rust::xxh3::xxh3_128;

const CURRENT: &str = "current";
const CURRENT_NEW: &str = "current.new";
const CURRENT_BYTES: usize = 25;
const SPARE: &str = "spare";
const OWN_SECTION: &str = "quorate";
const RECORDS_SECTION: &str = "records";
const OWN_FORMAT: u8 = 1;
/// The format version of `lsm-tree`, and the one that it rejects.
const TREE_FORMAT: u8 = 3;
const TREE_FORMAT_WITH_HOLES: u8 = 4;

pub(super) struct Manifest {
    pub(super) version: u64,
    /// Each run's level and files, newest first.
    pub(super) runs: Vec<(usize, Vec<Listed>)>,
    /// Absent if an older release wrote the manifest, and before the first persist.
    pub(super) state: Option<State>,
    /// Absent if the state is.
    pub(super) identity: Option<Identity>,
    pub(super) copies: Copies,
}

/// Whose tree it is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) shard: ShardId,
    /// See [`super::StoreOptions::owner`].
    pub(super) owner: u64,
}

/// Which copies of a manifest are intact.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Copies {
    Both,
    /// A power failure can tear the spare, so this is no fault.
    Primary,
    Spare,
}

/// A file in the manifest.
pub(super) struct Listed {
    pub(super) id: u64,
    pub(super) checksum: u128,
    /// Absent if the state is.
    pub(super) layout: Option<Layout>,
    pub(super) holes: Holes,
}

/// What opening a shard needs of its tree.
#[derive(Clone, Default)]
pub(super) struct State {
    pub(super) checkpoint: Checkpoint,
    pub(super) gone: RangeTombstones,
    pub(super) duplicates: Duplicates,
}

/// Reads and verifies the current manifest of the tree in `dir`.
pub(super) fn read(dir: &Path) -> Result<Manifest, StoreError> {
    let spare = descriptors::retry(|| fs::read(dir.join(SPARE)));
    match (read_primary(dir), spare) {
        (Ok(bytes), spare) => {
            let is_copied = spare.is_ok_and(|spare| spare == bytes);
            verify(dir, &bytes, if is_copied { Copies::Both } else { Copies::Primary })
        }
        (Err(StoreError::Damaged { .. }), Err(error)) if error.kind() != ErrorKind::NotFound => {
            Err(StoreError::io("read", &dir.join(SPARE), error))
        }
        (Err(error), Ok(spare)) => match verify(dir, &spare, Copies::Spare) {
            Ok(manifest) if is_newest(dir, manifest.version, &spare)? => Ok(manifest),
            _ => Err(error),
        },
        (Err(error), _) => Err(error),
    }
}

/// Returns the bytes of `current` and of the manifest that it names, if they match.
fn read_primary(dir: &Path) -> Result<Vec<u8>, StoreError> {
    let read = |name: &str| {
        descriptors::retry(|| fs::read(dir.join(name))).map_err(|error| match error.kind() {
            ErrorKind::NotFound => {
                StoreError::damaged(dir, format!("its file `{name}` is missing"))
            }
            _ => StoreError::io("read", &dir.join(name), error),
        })
    };
    let mut bytes = read(CURRENT)?;
    let Some(version) = Reader::new(&bytes).u64().filter(|_| bytes.len() == CURRENT_BYTES) else {
        return Err(StoreError::damaged(dir, "its file `current` has the wrong length"));
    };
    bytes.extend(read(&name(version))?);
    if !has_valid_sum(&bytes) {
        return Err(StoreError::damaged(
            dir,
            format!("its manifest v{version} fails its checksum"),
        ));
    }
    Ok(bytes)
}

fn has_valid_sum(bytes: &[u8]) -> bool {
    bytes.split_at_checked(CURRENT_BYTES).is_some_and(|(current, manifest)| {
        current[8..24] == xxh3_128(manifest).to_le_bytes() && current[24] == 0
    })
}

fn verify(dir: &Path, bytes: &[u8], copies: Copies) -> Result<Manifest, StoreError> {
    let version = Reader::new(bytes).u64().filter(|_| has_valid_sum(bytes));
    let manifest = version.and_then(|version| decode(version, &bytes[CURRENT_BYTES..], copies));
    manifest.ok_or_else(|| StoreError::damaged(dir, "its manifest is malformed"))
}

/// Whether no manifest is newer than the spare, and `current` or a file name confirms its version.
fn is_newest(dir: &Path, version: u64, spare: &[u8]) -> Result<bool, StoreError> {
    let names = files::list(dir)?.into_iter();
    let newest = names.filter_map(|(_, name)| name.strip_prefix('v')?.parse::<u64>().ok()).max();
    let is_named = || {
        descriptors::retry(|| fs::read(dir.join(CURRENT)))
            .is_ok_and(|it| it == spare[..CURRENT_BYTES])
    };
    Ok(newest == Some(version) || newest < Some(version) && is_named())
}

/// Rewrites a damaged `current` or manifest from the spare. This must precede [`prepare`], whose newer
/// file would disqualify the spare after a crash.
pub(super) fn restore_primary(dir: &Path) -> Result<(), StoreError> {
    let (Ok(Manifest { version, copies: Copies::Spare, .. }), Ok(spare)) =
        (read(dir), descriptors::retry(|| fs::read(dir.join(SPARE))))
    else {
        return Ok(());
    };
    let (current, manifest) = spare.split_at(CURRENT_BYTES.min(spare.len()));
    for (path, bytes) in [(dir.join(name(version)), manifest), (dir.join(CURRENT), current)] {
        files::write_synced(&dir.join(CURRENT_NEW), bytes)?;
        fs::rename(dir.join(CURRENT_NEW), &path)
            .map_err(|e| StoreError::io("replace", &path, e))?;
    }
    files::sync_dir(dir)
}

/// A manifest that is durable and not current yet.
pub(super) struct Prepared {
    version: u64,
    spare: Vec<u8>,
}

/// Writes a manifest durably, without making it current. After an error nothing has changed.
pub(super) fn prepare(
    dir: &Path,
    runs: &Runs,
    state: Option<(&State, Identity)>,
) -> Result<Prepared, StoreError> {
    let bytes = encode(runs, state).expect("an archive in memory can be written");
    files::write_synced(&dir.join(name(runs.version)), &bytes)?;
    let sum = xxh3_128(&bytes).to_le_bytes();
    let current = [&runs.version.to_le_bytes()[..], &sum, &[0]].concat();
    files::write_synced(&dir.join(CURRENT_NEW), &current)?;
    files::sync_dir(dir)?;
    Ok(Prepared { version: runs.version, spare: [current, bytes].concat() })
}

/// Makes the prepared manifest current. After [`StoreError::Full`] nothing has changed.
pub(super) fn switch(dir: &Path, Prepared { version, spare }: Prepared) -> Result<(), StoreError> {
    let path = dir.join(CURRENT);
    fs::rename(dir.join(CURRENT_NEW), &path).map_err(|e| StoreError::io("replace", &path, e))?;
    files::sync_dir(dir)?;
    // Truncating a file would make ext4 write it out at once. The tree is valid without a spare.
    let _ = fs::remove_file(dir.join(SPARE));
    let _ = descriptors::retry(|| fs::write(dir.join(SPARE), &spare));
    match version.checked_sub(1).map(|older| dir.join(name(older))) {
        Some(older) => {
            files::remove_obsolete(&older).map_err(|e| StoreError::fatal("remove", &older, e))
        }
        None => Ok(()),
    }
}

pub(super) fn name(version: u64) -> String {
    format!("v{version}")
}

fn encode(runs: &Runs, state: Option<(&State, Identity)>) -> Result<Vec<u8>, sfa::Error> {
    let mut tables = vec![BASE as u8 + 1];
    for level in 0..=BASE {
        let runs = runs.runs.iter().filter(|run| run.level == level);
        tables.push(runs.clone().count().try_into().expect("a level has at most 255 runs"));
        for run in runs {
            tables.extend((run.parts.len() as u32).to_le_bytes());
            for part in &run.parts {
                tables.extend(part.file.id.to_le_bytes().into_iter().chain([0]));
                tables.extend(part.file.checksum.to_le_bytes().into_iter().chain([0; 8]));
            }
        }
    }
    let has_holes = runs.parts().any(|part| !part.holes.is_empty());
    let sections: [(&str, &[u8]); 8] = [
        ("format_version", &[if has_holes { TREE_FORMAT_WITH_HOLES } else { TREE_FORMAT }]),
        ("crate_version", b"3.1.10"),
        ("tree_type", &[0]),
        ("level_count", &[BASE as u8 + 1]),
        ("filter_hash_type", &[0]),
        ("tables", &tables),
        ("blob_files", &[0; 4]),
        ("blob_gc_stats", &[0; 4]),
    ];
    let own = state.map(|state| {
        [(OWN_SECTION, encode_own(runs, state)), (RECORDS_SECTION, state.0.duplicates.encode())]
    });
    let own = own.iter().flatten().map(|(name, bytes)| (*name, &bytes[..]));
    let mut archive = sfa::Writer::from_writer(Cursor::new(Vec::new()));
    for (name, bytes) in sections.into_iter().chain(own) {
        archive.start(name)?;
        archive.write_all(bytes)?;
    }
    Ok(archive.into_inner()?.into_inner())
}

fn encode_own(runs: &Runs, (state, identity): (&State, Identity)) -> Vec<u8> {
    let mut out = vec![OWN_FORMAT];
    put_varint(&mut out, identity.shard.into());
    out.extend(identity.owner.to_le_bytes());
    out.extend(keys::encode_checkpoint(state.checkpoint));
    put_varint(&mut out, state.gone.iter().count() as u64);
    for (prefix, seqno) in state.gone.iter() {
        put_bytes(&mut out, prefix);
        put_varint(&mut out, seqno);
    }
    for part in runs.parts() {
        part.file.layout.encode(&mut out);
        put_varint(&mut out, part.holes.ranges().len() as u64);
        for hole in part.holes.ranges() {
            put_bytes(&mut out, &hole.from);
            put_bytes(&mut out, &hole.to);
        }
    }
    out
}

fn decode(version: u64, bytes: &[u8], copies: Copies) -> Option<Manifest> {
    let archive = sfa::Reader::from_reader(&mut Cursor::new(bytes)).ok()?;
    let section = |name: &str| {
        let start = archive.toc().section(name.as_bytes())?.pos();
        bytes.get(usize::try_from(start).ok()?..).map(Reader::new)
    };
    if !(TREE_FORMAT..=TREE_FORMAT_WITH_HOLES).contains(&section("format_version")?.u8()?) {
        return None;
    }
    let (mut tables, mut runs) = (section("tables")?, Vec::new());
    for level in 0..usize::from(tables.u8()?) {
        for _ in 0..tables.u8()? {
            let files = (0..tables.u32()?).map(|_| {
                let id = tables.u64()?;
                let checksum = u128::from_le_bytes(tables.take(25)?[1..17].try_into().ok()?);
                Some(Listed { id, checksum, layout: None, holes: Holes::default() })
            });
            runs.push((level, files.collect::<Option<Vec<_>>>().filter(|_| level <= BASE)?));
        }
    }
    let own = match section(OWN_SECTION) {
        Some(own) => {
            let duplicates =
                section(RECORDS_SECTION).and_then(|mut it| Duplicates::decode(&mut it));
            let files = runs.iter_mut().flat_map(|(_, files)| files);
            Some(decode_own(own, duplicates.unwrap_or_default(), files)?)
        }
        None => None,
    };
    let (state, identity) = own.unzip();
    Some(Manifest { version, runs, state, identity, copies })
}

fn decode_own<'a>(
    mut own: Reader<'_>,
    duplicates: Duplicates,
    files: impl Iterator<Item = &'a mut Listed>,
) -> Option<(State, Identity)> {
    own.u8().filter(|format| *format == OWN_FORMAT)?;
    let identity = Identity { shard: own.varint()?.try_into().ok()?, owner: own.u64()? };
    let checkpoint = keys::decode_checkpoint(own.take(24)?)?;
    let mut gone = RangeTombstones::default();
    for _ in 0..own.varint()? {
        gone.add(own.bytes()?.to_vec(), own.varint()?);
    }
    for file in files {
        file.layout = Some(Layout::decode(&mut own)?);
        for _ in 0..own.varint()? {
            file.holes.add(KeyRange { from: own.bytes()?.to_vec(), to: own.bytes()?.to_vec() });
        }
    }
    Some((State { checkpoint, gone, duplicates }, identity))
}

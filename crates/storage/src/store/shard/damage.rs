//! Finds damage in a shard's files, and works out which table keys it costs.
//!
//! An unreadable block may also hold records of the store's own. A chunk costs the key that owns it.
//! The others cost nothing: the manifest has the checkpoint and the range tombstones, and a full
//! compaction drops the chunks that an incomplete roster leaves. So once no key needs the block, its
//! own records become a hole, and compaction goes on.

use super::Shard;
use crate::store::cursor::{Order, Query};
use crate::store::error::Cause;
use crate::store::holes::{Holes, overlap};
use crate::store::recent::Batch;
use crate::store::runs::Part;
use crate::store::snapshot::View;
use crate::store::sums::{Medium, Pace};
use crate::store::table_file::Caching;
use crate::store::{ReadError, chunks, keys, older_data};
use quorate_data::table::KeyRange;
use std::sync::Arc;

/// The separate ranges that a scrub reports for one file.
/// At the bound: the next pass finds the others.
const RANGES_PER_FILE_MAX: usize = 4096;

impl Shard {
    /// Repeats the failed reads. Returns an error that still costs keys, if any.
    pub(super) fn review_damage(&self) -> Option<ReadError> {
        // The files would fail again before they have these holes.
        let view = self.view().filter(|view| !view.has_new_holes())?;
        let mut found = None;
        for part in view.files().parts() {
            let Some(range) = part.file.damage() else { continue };
            let error = part.first_error(&range).or_else(|| {
                // The block that a reader met may not be the only one.
                part.file.forget_damage();
                part.first_error(&part.file.range())
            });
            match error {
                None => {}
                Some(_) if found.is_some() => {}
                Some(error) => {
                    let error = with_following_blocks(part, &error);
                    found = self.first_loss(&view, part, &error);
                    if found.is_none() {
                        self.drop_own_records(&view, part, error.range());
                    }
                }
            }
        }
        found
    }

    /// See [`crate::store::Store::survey`].
    pub(in crate::store) fn survey(&self) -> Vec<ReadError> {
        let Some(view) = self.view() else { return Vec::new() };
        let due = view.files().parts().filter(|part| part.file.begin_survey());
        let errors = due.flat_map(|part| errors_in(part).into_iter().map(move |it| (part, it)));
        errors.flat_map(|(part, error)| losses(&view, part, &error)).collect()
    }

    /// See [`crate::store::Store::scrub`].
    pub(in crate::store) fn scrub(&self, pace: &mut Pace<'_>, report: &mut dyn FnMut(ReadError)) {
        if let Some(view) = self.view().filter(|view| !view.generation().verify_manifest())
            && self.view().is_some_and(|now| Arc::ptr_eq(now.generation(), view.generation()))
        {
            report(ReadError::without_keys(view.generation().path().to_owned(), Cause::Manifest));
        }
        let ids =
            self.view().map(|view| view.files().parts().map(|it| it.file.id).collect::<Vec<_>>());
        for id in ids.unwrap_or_default() {
            // Holding one file at a time keeps no other from being deleted.
            let held = self.view().and_then(|view| {
                Some((Arc::clone(view.generation()), Arc::clone(&view.files().part(id)?.file)))
            });
            let Some((generation, file)) = held else { continue };
            let current = || {
                let view = self.view().filter(|view| Arc::ptr_eq(view.generation(), &generation));
                view.filter(|_| !file.is_obsolete())
            };
            let mut goes_on = true;
            let verified = file.verify(Medium::Disk, &mut |bytes| {
                goes_on = pace(bytes);
                goes_on && current().is_some()
            });
            if !goes_on {
                return;
            } else if let Err(cause) = verified
                && let Some(view) = current()
                && let Some(part) = view.files().part(id)
            {
                let errors = errors_in(part);
                if errors.is_empty() && part.holes.is_empty() {
                    file.request_rewrite();
                    report(ReadError::without_keys(file.path(), cause));
                }
                for error in errors {
                    let lost = losses(&view, part, &error);
                    if lost.is_empty() {
                        report(error);
                    }
                    lost.into_iter().for_each(&mut *report);
                }
            }
        }
    }

    fn first_loss(&self, view: &View, part: &Part, error: &ReadError) -> Option<ReadError> {
        if error.keys().is_some() {
            return Some(error.clone());
        }
        // Finding an owner may take a long scan, so the last one is tried first.
        let mut last = self.last_loss.lock().expect("no holder of this lock panics");
        let owner_in = |heads: &KeyRange| owners(view, part, error, heads).next();
        let found = last.as_ref().and_then(owner_in);
        let found = found.or_else(|| owner_in(&chunks::owners_of(error.range())?));
        *last = found.as_ref().and_then(ReadError::keys);
        found
    }

    /// Makes a hole of own records that no key needs. The next persist writes it.
    fn drop_own_records(&self, view: &View, part: &Part, range: &KeyRange) {
        let mut writer = self.writer();
        let Some(live) = writer.live.clone().filter(|live| Arc::ptr_eq(live, view.generation()))
        else {
            return;
        };
        let mut batch = Batch::new(live.take_seqno());
        older_data::put_checkpoint(&mut batch, writer.written);
        for (prefix, seqno) in writer.gone.iter() {
            older_data::put_range_tombstone(&mut batch, prefix, seqno);
        }
        self.push(&mut writer, &live, batch, Default::default());
        writer.recent.delete_from_file(part.file.id, range.clone());
        self.publish(&mut writer);
    }
}

/// Extends an error over the unreadable blocks that follow it, so that one repair covers them all.
fn with_following_blocks(part: &Part, error: &ReadError) -> ReadError {
    let mut range = error.range().clone();
    while range.to < KeyRange::all().to
        && let Some(next) =
            part.first_error(&KeyRange::of(&range.to)).filter(|next| next.range().to > range.to)
    {
        range.to.clone_from(&next.range().to);
    }
    error.at(range)
}

/// Reads every block of a file, and returns an error for each unreadable range.
fn errors_in(part: &Part) -> Vec<ReadError> {
    let (mut errors, mut rest) = (Vec::<ReadError>::new(), part.file.range());
    while errors.len() < RANGES_PER_FILE_MAX
        && rest.from < rest.to
        && let Some(mut error) = part.first_error(&rest)
    {
        rest.from.clone_from(&error.range().to);
        if let Some(before) = errors.pop_if(|before| before.range().to >= error.range().from) {
            error =
                before.at(KeyRange { from: before.range().from.clone(), to: rest.from.clone() });
        }
        errors.push(error);
    }
    errors
}

/// Returns the ranges of table keys that an error in `part` makes unreadable.
fn losses(view: &View, part: &Part, error: &ReadError) -> Vec<ReadError> {
    let mut lost = Holes::default();
    error.keys().into_iter().for_each(|keys| lost.add(keys));
    let heads = chunks::owners_of(error.range()).map_or_else(Vec::new, |heads| lost.outside(heads));
    let owners = heads.iter().flat_map(|heads| owners(view, part, error, heads));
    owners.take(RANGES_PER_FILE_MAX).filter_map(|it| it.keys()).for_each(|keys| lost.add(keys));
    lost.ranges().iter().map(|keys| error.at(keys.clone())).collect()
}

/// Returns an error for each key in `heads` that needs a chunk in the range of `error`, and the
/// errors that may hide such keys.
fn owners<'a>(
    view: &'a View,
    part: &'a Part,
    error: &'a ReadError,
    heads: &KeyRange,
) -> impl Iterator<Item = ReadError> + use<'a> {
    let mut rest = overlap(heads, &KeyRange::all());
    std::iter::from_fn(move || {
        let range = rest.take()?;
        let query = Query::new(&range.from, &range.to, Order::Ascending, Caching::On);
        let found = view.pairs(&query).find_map(|pair| {
            let pair = match pair {
                Ok(pair) => pair,
                Err(other) => return Some(other),
            };
            let mut needed = chunks::decode(&pair)?.1?.chunk_keys();
            let key = &pair.key.user_key;
            needed
                .any(|chunk| {
                    error.range().contains(&chunk) && view.needs_file(&chunk, part.file.id)
                })
                .then(|| error.at(keys::range_of(key)))
        })?;
        rest = overlap(&range, &KeyRange { from: found.range().to.clone(), to: range.to.clone() });
        Some(found)
    })
}

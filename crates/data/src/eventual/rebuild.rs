//! Rebuilds the unreadable batches of a retired replica, so that they and the later ones can be adopted.
//!
//! No other replica has them, so their writes are not stable, and the histories still name each one that
//! nothing has replaced. Deletions leave no history, and stay lost.

use super::IS_EVENTUAL;
use super::batch::{Batch, Header};
use super::cell::{Cell, Written};
use super::dot::{Dot, ReplicaId, VersionVector};
use super::history::History;
use crate::keyspace::Keyspace;
use crate::keyspace::effects::Recorder;
use crate::place::place_hash;
use crate::value::entry::{Coll, Entry, Kind};
use crate::value::sorted::Val;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The batches that are rebuilt at a time.
/// At the bound: the next offer has the others.
const REBUILT_MAX: usize = 256;

impl Keyspace {
    /// Returns the first batches of former replicas that `seen` lacks, if the backlog lacks them too. `next`
    /// is its first batch that `seen` lacks.
    pub fn rebuild_lost(
        &mut self,
        next: Option<&[u8]>,
        seen: &VersionVector,
        is_former: impl Fn(ReplicaId) -> bool,
    ) -> Vec<Arc<Vec<u8>>> {
        let eventual = self.eventual().expect(IS_EVENTUAL);
        let past =
            next.map_or_else(|| eventual.seen.clone(), |it| Batch::own(it).context().clone());
        let Some(last) = past.dots().find(|dot| is_former(dot.replica) && !seen.has(*dot)) else {
            return Vec::new();
        };
        let is_lost = |dot: &Dot| dot.replica == last.replica && *dot <= last && !seen.has(*dot);
        let mut keys = BTreeMap::from([(last, BTreeSet::new())]);
        for (key, history) in eventual.histories.iter() {
            for dot in history.dots().filter(is_lost) {
                keys.entry(dot).or_default().insert(key.to_vec());
            }
        }
        let (format, epoch, mut context) =
            (super::batch::Format::V3, eventual.roster.epoch(), past);
        context.intersect(seen);
        let mut batches = Vec::new();
        for (dot, keys) in keys.into_iter().take(REBUILT_MAX) {
            let mut out = Recorder::default();
            let header = Header { format, dot, now: dot.ms(), depth: 0, epoch };
            out.set_eventual_header(dot.replica, |bytes| header.encode(&context, bytes));
            out.begin_eventual_batch();
            for key in keys {
                let place = place_hash(self.index.seed(), &key);
                let is_readable = self.fetch(place, &key).is_ok();
                let entry = self.peek(place, &key).filter(|_| is_readable);
                if let Some(history) =
                    self.eventual().expect(IS_EVENTUAL).histories.get(place, &key)
                    && (entry.is_some() || !is_readable)
                {
                    record(&mut out, dot, (&key, entry), history);
                }
            }
            batches.push(Arc::new(out.take()));
            context.add(dot);
        }
        batches
    }
}

/// Records what is left of the writes that the batch `dot` has made to a key. If the key is unreadable,
/// those are the writes whose values its history holds.
fn record(out: &mut Recorder, dot: Dot, (key, entry): (&[u8], Option<&Entry>), history: &History) {
    let only_kind =
        || history.values().next().map(|it| it.0).filter(|it| !history.has_other_than(*it));
    let Some(kind) = entry.map(Entry::kind).or_else(only_kind) else { return };
    let expiry = entry.map_or_else(|| history.lifetime.until().flatten(), Entry::expiry);
    let (coll, mut is_open) = (entry.and_then(Entry::coll), false);
    let is_assigned =
        |(.., cell): (_, _, &Cell)| cell.written_by(dot).any(|it| matches!(it, Written::Value(_)));
    if let Some((entry, value)) = entry.and_then(|it| Some((it, it.value()?)))
        && history.lifetime.is_assigned_by(dot)
        && !history.values().any(is_assigned)
    {
        // A later batch has replaced the value of its `SET`, and has kept the TTL.
        out.set(key, value, expiry, entry.is_raw(), false, 0);
    }
    for (_, sub, cell) in history.values().filter(|it| it.0 == kind) {
        let mut writes = cell.written_by(dot).peekable();
        let shown = writes.peek().and_then(|_| match (entry, coll) {
            (_, Some(coll)) => Some(Val::from_slice(coll.get(sub).unwrap_or_default())),
            (Some(entry), None) => entry.value().map(Val::from_slice),
            (None, None) => cell.value(),
        });
        let Some(shown) = shown else { continue };
        if kind != Kind::String && !std::mem::replace(&mut is_open, true) {
            out.inherits(expiry);
            out.open(key, kind, false);
        }
        for written in writes {
            let value = match written {
                Written::Value(value) => value.unwrap_or(&shown),
                Written::Increment(by) => {
                    out.added(by, None);
                    if !is_open {
                        out.keeps_expiry();
                    }
                    &shown
                }
            };
            if is_open {
                out.put(sub, value);
            } else {
                out.set(key, value, expiry, entry.is_some_and(Entry::is_raw), false, 0);
            }
        }
    }
    if is_open {
        out.close(false, coll.map_or(0, Coll::encoding), &[]);
    }
    if history.lifetime.is_set_by(dot) && entry.is_some() {
        out.expire(key, expiry);
    }
}

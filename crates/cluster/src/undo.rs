//! Undoes a change of spaces that moves keys from strong shards into eventual ones.
//!
//! A stream or a hash with field TTLs blocks such a migration for as long as it exists. Dropping the
//! new space, or undoing a drop, therefore cancels the migrations of the change:
//!
//! ```text
//! StoppingSource  the source makes sure that it has no seal and will never make one
//! ClearingTarget  the target rejects further pieces, and deletes those that it has
//! Cancelled       the keys have never left the source
//! ```
//!
//! `node-executor/src/migration/cancel.rs` has the shards' side. A migration that is already sealed may complete instead.
//! All stay listed, and so route as before, until each is cancelled or complete. Then they are replaced
//! by migrations that bring back the keys which have moved.

use super::residency::needs_release;
use super::{ClusterMap, Space, SpaceKind, layout};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::wire_tags;
use quorate_data::place::Migration;
use quorate_resp::{ErrorReply, error_reply};

/// How far the cancellation of a migration has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CancelStage {
    /// It waits for the source.
    StoppingSource = 0,
    /// It waits for the target.
    ClearingTarget = 1,
    /// It waits for the other migrations of the change.
    Cancelled = 2,
}

/// A change of the cluster map that concerns an undo.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UndoChange {
    /// Keeps a strong space that is being dropped into an eventual one.
    Undrop {
        /// The space.
        name: String,
        /// The operator agrees that its keys may leave the regions of the enclosing space.
        releases: bool,
    },
    /// A shard has done its part of a stage.
    Confirm {
        /// The migration's id.
        migration: u64,
        /// The stage.
        stage: CancelStage,
    },
}

impl CancelStage {
    pub(super) fn from_number(number: u8) -> Option<Self> {
        [Self::StoppingSource, Self::ClearingTarget, Self::Cancelled]
            .get(usize::from(number))
            .copied()
    }

    fn next(self) -> Self {
        match self {
            Self::StoppingSource => Self::ClearingTarget,
            Self::ClearingTarget | Self::Cancelled => Self::Cancelled,
        }
    }
}

wire_tags! {
    /// The kind of an encoded [`UndoChange`].
    enum Tag {
        Undrop = 1,
        Confirm = 2,
    }
}

impl UndoChange {
    pub(super) fn apply(&self, map: &mut ClusterMap) -> Result<(), ErrorReply> {
        match self {
            Self::Undrop { name, releases } => map.undrop(name, *releases),
            Self::Confirm { migration, stage } => {
                if let Some(current) = map.cancelling.get_mut(migration).filter(|it| *it == stage) {
                    *current = stage.next();
                }
                Ok(())
            }
        }
    }

    /// `1 │ name │ releases u8`, or `2 │ migration │ stage u8`
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Undrop { name, releases } => {
                Tag::Undrop.put(out);
                put_bytes(out, name.as_bytes());
                out.push(u8::from(*releases));
            }
            Self::Confirm { migration, stage } => {
                Tag::Confirm.put(out);
                put_varint(out, *migration);
                out.push(*stage as u8);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match Tag::read(reader)? {
            Tag::Undrop => {
                Self::Undrop { name: layout::text(reader)?, releases: reader.u8()? != 0 }
            }
            Tag::Confirm => Self::Confirm {
                migration: reader.varint()?,
                stage: CancelStage::from_number(reader.u8()?)?,
            },
        })
    }
}

impl ClusterMap {
    /// Starts to cancel the migrations from the strong space `from` to the eventual space `to`. Returns
    /// false if there are none, or if either space takes part in others.
    pub(super) fn cancel_migrations(&mut self, from: &Space, to: &Space) -> bool {
        let (sources, targets) = (from.places(), to.places());
        let is_involved = |shard| sources.has(shard) || targets.has(shard);
        let all = self.moving.iter().filter(|it| is_involved(it.from) || is_involved(it.to));
        let all = Vec::from_iter(all);
        let may_cancel = (from.kind, to.kind) == (SpaceKind::Strong, SpaceKind::Eventual)
            && !all.is_empty()
            && all.iter().all(|it| sources.has(it.from) && targets.has(it.to));
        for migration in all.into_iter().filter(|_| may_cancel) {
            self.cancelling.entry(migration.id).or_insert(CancelStage::StoppingSource);
        }
        may_cancel
    }

    /// Returns the migrations from or to a space that are being cancelled.
    pub(super) fn cancelling_in(&self, space: &Space) -> impl Iterator<Item = &Migration> {
        let places = space.places();
        let all = self.moving.iter().filter(|it| self.cancelling.contains_key(&it.id));
        all.filter(move |it| places.has(it.from) || places.has(it.to))
    }

    /// Whether a space is leaving, but is going to stay.
    pub(super) fn is_undropping(&self, space: &Space) -> bool {
        space.leaving && self.cancelling_in(space).any(|it| space.places().has(it.from))
    }

    fn undrop(&mut self, name: &str, releases: bool) -> Result<(), ErrorReply> {
        let space = self.spaces[self.find_space(name)?].clone();
        if !space.leaving {
            return Err(error_reply!("ERR space '{name}' is not being dropped"));
        }
        let parent = self.spaces[self.around(&space.prefix)].clone();
        if space.discards || !self.cancel_migrations(&space, &parent) {
            return Err(error_reply!(
                "ERR the drop of space '{name}' cannot be undone, because no key can block it; \
                 create the space again once it is gone"
            ));
        } else if parent.residency.is_some() && !space.is_confined_to(&parent.regions) && !releases
        {
            return Err(needs_release(&parent, ""));
        }
        Ok(())
    }

    /// Reverses each change whose migrations are all cancelled or complete.
    pub(super) fn advance_undos(&mut self) {
        if self.cancelling.is_empty() {
            return;
        }
        for space in Vec::from_iter(self.spaces.iter().filter(|it| it.leaving).cloned()) {
            let all = Vec::from_iter(self.cancelling_in(&space).cloned());
            let has_ended =
                |it: &Migration| it.done || self.cancelling[&it.id] == CancelStage::Cancelled;
            if all.is_empty() || !all.iter().all(has_ended) {
                continue;
            }
            let stays = self.is_undropping(&space);
            self.moving.retain(|it| !all.contains(it));
            self.cancelling.retain(|id, _| all.iter().all(|it| it.id != *id));
            let (moved, cancelled): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| it.done);
            if stays {
                self.reverse_drop(&space, moved);
            } else {
                self.reverse_creation(&space, &cancelled);
            }
        }
    }

    fn reverse_drop(&mut self, space: &Space, moved: Vec<Migration>) {
        let at = self.find_space(&space.name).expect("a leaving space is listed");
        self.spaces[at].leaving = false;
        self.separate_rules((at, self.around(&space.prefix)));
        for Migration { from, to, part, .. } in moved {
            self.add_migration(to, from, part);
        }
    }

    /// Drops the space as usual, except that the cancelled ranges have nothing to migrate.
    fn reverse_creation(&mut self, space: &Space, cancelled: &[Migration]) {
        let (parent, last) =
            (self.spaces[self.around(&space.prefix)].places(), self.last_migration);
        self.add_migrations(&space.prefix, &space.places(), &parent);
        for old in cancelled {
            let is_reverse = |it: &&Migration| {
                it.id > last && (it.from, it.to, &it.part) == (old.to, old.from, &old.part)
            };
            let reverse = self.moving.iter().find(is_reverse);
            self.complete_migration(reverse.expect("shards that migrate keys keep their slots").id);
        }
        self.forget_ended_replica_sets();
    }
}

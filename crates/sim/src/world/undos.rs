//! The operator of the `undos` load: moves keys into eventual spaces, and undoes the moves.
//!
//! Its changes skip the search for streams and field TTLs, as if those had been written right after it.

use super::World;
use super::growth::Growth;
use crate::chance::{between, ppm};
use crate::load::undos::{CREATED, DROPPED};
use crate::queue::{Micros, SECOND};
use quorate_base::prng::Prng;
use quorate_cluster::layout::NewSpace;
use quorate_cluster::undo::UndoChange;
use quorate_cluster::{Change, ClusterMap, Space, SpaceKind};

/// The prefix of the eventual space that encloses [`DROPPED`].
const ENCLOSING: &str = "e:";

/// The mean time from a move to its undo, which so meets every phase of the migrations.
const UNDO_AFTER: Micros = 2 * SECOND;

impl World {
    /// Sometimes draws a move or its undo. After the faults, it only undoes unfinished moves.
    pub(super) fn draw_undo(&mut self) -> Option<Change> {
        let map = self.newest_map().filter(|_| self.shape.undoes_moves)?.clone();
        let Growth { prng, pause, .. } = self.growth.as_mut()?;
        let change = match (undo(&map, self.healed), self.healed) {
            (undo, true) => undo,
            (Some(undo), false) => (prng.below(UNDO_AFTER) < *pause).then_some(undo),
            (None, false) => ppm(prng, 500_000).then(|| draw_move(prng, &map)),
        };
        if matches!(change, Some(Change::Undo(_))) && map.moving.iter().any(|it| it.done) {
            *self.happened.entry("drops undone after some keys had moved").or_default() += 1;
        }
        change
    }
}

/// Returns the change that undoes a move into an eventual space, if one is under way. The creation
/// of the enclosing space is left to complete, unless the run `is_ending`.
fn undo(map: &ClusterMap, is_ending: bool) -> Option<Change> {
    let mut moving = map.moving.iter().filter(|it| !map.cancelling.contains_key(&it.id));
    moving.find_map(|migration| {
        let of = |shard| map.spaces.iter().find(|space| space.places().has(shard));
        let (from, to) = (of(migration.from)?, of(migration.to)?);
        match (from.kind, to.kind) {
            (SpaceKind::Strong, SpaceKind::Eventual) if from.leaving => {
                Some(Change::Undo(UndoChange::Undrop { name: from.name.clone(), releases: false }))
            }
            _ if to.prefix == ENCLOSING.as_bytes() && !is_ending => None,
            (SpaceKind::Strong, SpaceKind::Eventual) => Some(Change::DropSpace(to.name.clone())),
            _ => None,
        }
    })
}

/// Draws the next step towards a move of either prefix.
fn draw_move(prng: &mut Prng, map: &ClusterMap) -> Change {
    let prefix = if ppm(prng, 500_000) { CREATED } else { DROPPED };
    let (prefix, kind) = match (prefix, space(map, prefix)) {
        (CREATED, None) => (CREATED, SpaceKind::Eventual),
        (_, None) => (DROPPED, SpaceKind::Strong),
        (DROPPED, Some(_)) if space(map, ENCLOSING).is_none() => (ENCLOSING, SpaceKind::Eventual),
        (_, Some(space)) => return Change::DropSpace(space.name.clone()),
    };
    let (name, shards) = (format!("space-{}", map.last_space + 1), between(prng, 1, 3) as u32);
    let mut new = NewSpace { name, prefix: prefix.into(), shards, ..NewSpace::default() };
    new.consistency.kind = Some(kind);
    Change::CreateSpace(Box::new(new))
}

fn space<'a>(map: &'a ClusterMap, prefix: &str) -> Option<&'a Space> {
    map.spaces.iter().find(|space| space.prefix == prefix.as_bytes())
}

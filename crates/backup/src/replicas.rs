//! Which replica of each eventual shard is archived.
//!
//! A node answers from its own replica, so the archiver meets another one after a failover or when
//! replicas move. Only that shard is then copied again, in a new generation (`repository/generation.rs`).

use crate::repository::{Replica, Writer, generation};
use quorate_archive::{About, Ask, LogAnswer, Record};
use quorate_base::{Index, ShardId, Term};
use quorate_cluster::ClusterMap;
use std::collections::BTreeMap;

/// Translates between the archiver's indexes and the repository's. The writer holds the state.
pub(crate) struct Replicas(pub(crate) Writer);

impl Replicas {
    /// Returns the log positions at which the archiver resumes.
    pub(crate) fn resume(&self) -> BTreeMap<ShardId, (Index, Term)> {
        let mut positions = self.0.positions();
        self.0.update(|state| {
            positions.retain(|shard, (end, _)| {
                let generation = generation::of(*end);
                *end = generation::index(*end);
                if generation > 0 {
                    state.replicas.entry(*shard).or_insert(Replica { generation, id: 0 });
                }
                // The first copy of a later generation may not have been finished.
                state.replicas.get(shard).is_none_or(|replica| replica.generation == generation)
            });
        });
        positions
    }

    /// Learns which shards are eventual.
    pub(crate) fn on_about(&self, about: &About) {
        let of_cluster = ClusterMap::decode(&about.map).map(|map| map.copies.into_keys());
        let spaces = about.spaces.iter().filter(|space| space.eventual);
        let of_node = spaces.flat_map(|space| space.first_shard..space.first_shard + space.shards);
        self.0.update(|state| {
            for shard in of_node.chain(of_cluster.into_iter().flatten()) {
                state.replicas.entry(shard).or_default();
            }
        });
    }

    /// The command for a request, made so that only the archived replica accepts it.
    pub(crate) fn command(&self, ask: &Ask, archiver: u64) -> Vec<Vec<u8>> {
        let (Ask::Log { shard, .. } | Ask::Table { shard, .. }) = *ask else {
            return ask.command(archiver);
        };
        let Replica { generation, id } = self.get(shard).unwrap_or_default();
        // A replica serves its table only to an archiver that has read its log under the same id.
        let archiver = archiver.wrapping_add(generation.into());
        match *ask {
            Ask::Log { after: Some((index, _)), .. } if id > 0 => {
                Ask::Log { shard, after: Some((index, id)) }.command(archiver)
            }
            _ => ask.command(archiver),
        }
    }

    /// Turns the log answer of another replica into a gap, after which the shard is copied again.
    pub(crate) fn on_log(&self, shard: ShardId, answer: Vec<u8>) -> Vec<u8> {
        let Some(replica) = self.get(shard) else { return answer };
        let (replica, answer) = match LogAnswer::decode(&answer) {
            Some(LogAnswer::Here { term, .. }) if [0, term].contains(&replica.id) => {
                (Replica { id: term, ..replica }, answer)
            }
            Some(LogAnswer::Here { .. } | LogAnswer::Other) => {
                match replica.generation.checked_add(1) {
                    Some(generation) => (Replica { generation, id: 0 }, LogAnswer::Gone.encode()),
                    // This starts a new series.
                    None => return LogAnswer::Other.encode(),
                }
            }
            _ => return answer,
        };
        self.0.update(|state| state.replicas.insert(shard, replica));
        answer
    }

    /// Puts the indexes of a record into their stored form.
    pub(crate) fn add_generations(&self, record: &mut Record) {
        self.0.update(|state| {
            let add = |shard: &ShardId, index: &mut Index| {
                let generation = state.replicas.get(shard).map_or(0, |replica| replica.generation);
                *index = generation::join(generation, *index);
            };
            match record {
                Record::Table { shard, mark, .. } => add(shard, &mut mark.applied),
                Record::Log { shard, entries } => {
                    entries.iter_mut().for_each(|entry| add(shard, &mut entry.index));
                }
                Record::Cut(cut) => cut.ends.iter_mut().for_each(|(shard, end)| add(shard, end)),
                Record::Unshared { .. } => {}
            }
        });
    }

    fn get(&self, shard: ShardId) -> Option<Replica> {
        self.0.update(|state| state.replicas.get(&shard).copied())
    }
}

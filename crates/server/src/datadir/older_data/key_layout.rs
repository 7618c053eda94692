//! Checks an older release's `node.json`, which has no checksum, against the tables.
//!
//! Without a cluster map, that file decides where keys are looked up. A wrong seed, prefix or number of
//! shards would make them read as missing, and shows at the ends of the tables.

use crate::error::ServeError;
use crate::identity_files::NODE;
use quorate_data::keyspace::flush::REQUESTS_KEY;
use quorate_data::place::{Place, SpaceMap};
use quorate_data::table::record_of;
use quorate_storage::store::Store;
use std::path::Path;

/// The pairs that are sampled at each end of a table.
const SAMPLED_PAIRS: usize = 16;

/// Fails if `map`, from the `node.json` in `dir`, does not lead to the stored keys.
pub(super) fn verify(dir: &Path, map: &SpaceMap, store: &Store) -> Result<(), ServeError> {
    for (shard, is_back) in store.shards().into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let (table, mut left, mut fits) = (store.table(shard), SAMPLED_PAIRS, true);
        let mut visit = |key: &[u8], value: Option<&[u8]>| {
            // The first release had no databases, and placed names with their prefix like any other.
            if let Some((hash, name)) =
                value.and(record_of(key)).filter(|it| !it.1.starts_with(&[0]))
            {
                fits = map.place(name) == Place { shard, hash };
            }
            left -= 1;
            fits && left > 0
        };
        // The scrub reports what is unreadable.
        let _ = if is_back {
            table.scan_back(&[], Some(REQUESTS_KEY), &mut visit)
        } else {
            table.scan(&[], Some(REQUESTS_KEY), &mut visit)
        };
        if !fits {
            let reason = format!("its seed or its spaces do not match the keys in store/{shard}");
            return Err(ServeError::Identity { path: dir.join(NODE), reason });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_data::place::SpaceShards;
    use quorate_data::table::{Checkpoint, Flush, TableOp};
    use quorate_storage::store::StoreOptions;

    #[test]
    fn another_seed_or_number_of_shards_is_noticed() {
        let map = |seed, shards| SpaceMap::new(vec![SpaceShards::equal(0, "", 0, shards)], seed);
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), StoreOptions::default()).unwrap();
        for name in (0..100).map(|it| format!("k{it}").into_bytes()) {
            let Place { shard, hash } = map(1, 2).place(&name);
            let ops = vec![TableOp::Put([&hash.to_be_bytes()[..], &[0], &name].concat(), vec![1])];
            store
                .write(Flush {
                    shard,
                    mark: Checkpoint::default(),
                    clear: false,
                    durable: false,
                    ops,
                })
                .unwrap();
        }
        let fits =
            [map(1, 2), map(0, 2), map(1, 3)].map(|it| verify(dir.path(), &it, &store).is_ok());
        assert_eq!(fits, [true, false, false]);
    }
}

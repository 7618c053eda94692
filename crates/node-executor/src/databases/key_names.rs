//! The one check of the key names that clients and scripts write.
//!
//! Every command passes it before it is routed, queued or executed. Keys that a value refers to
//! (`SORT … BY`) are checked by `Db::referred`, and the meta shard refuses data commands by itself
//! (`leader.rs`).

use quorate_data::command::KeyPositions;
use quorate_data::place::{META_PREFIX, SpaceMap};
use quorate_data::{Spec, database};

/// The reply to a command that names one of the cluster's own keys.
pub const RESERVED: &str = "ERR Keys that begin with \\0quorate: are the cluster's own";

/// A quick test for the hot path: false if no argument can be a reserved or an escaped name.
#[inline]
pub fn may_be_special(args: &[&[u8]]) -> bool {
    args[1..].iter().any(|arg| {
        arg.first() == Some(&0) && (database::needs_escape(arg) || arg.starts_with(META_PREFIX))
    })
}

/// Checks a command's internal key names.
pub fn check<R>(map: &SpaceMap, spec: &Spec<R>, args: &[&[u8]]) -> Result<(), &'static str> {
    let mut positions = KeyPositions::new();
    spec.key_positions(args, &mut positions);
    for key in positions.iter().filter_map(|&at| args.get(at)) {
        if map.is_reserved(key) {
            return Err(RESERVED);
        }
    }
    Ok(())
}

//! Finds the shards that a command needs.

use crate::host::HasExecutor;
use crate::script::needs_all_shards;
use quorate_base::ShardId;
use quorate_data::command::{KeyPositions, Keys, Split, flag};
use quorate_data::{Spec, database};
use quorate_node_context::command::{Command, Commands};
use quorate_node_context::stack::Stack;
use quorate_protocol::request::Args;
use smallvec::SmallVec;

/// The shards of a command.
pub type ShardList = SmallVec<[ShardId; 4]>;

/// Appends the shards that hold the command's keys, ascending, each once.
#[inline]
pub fn shards_of(
    worker: &mut Stack<impl HasExecutor>,
    spec: &Spec,
    args: &[&[u8]],
    out: &mut ShardList,
) {
    if let Keys::Range { first: 1, last: 1, .. } = spec.keys {
        out.push(worker.replicas.shards.db.route(args[1]).shard);
        return;
    }
    let mut positions = KeyPositions::new();
    let wide = spec.flags & flag::SCRIPT != 0 && needs_all_shards(worker, spec, args);
    if !wide && spec.key_positions(args, &mut positions) {
        out.extend(
            positions
                .iter()
                .filter_map(|&at| args.get(at))
                .map(|key| worker.replicas.shards.db.map().place(key).shard),
        );
        out.sort_unstable();
        out.dedup();
    } else {
        out.clear();
        let map = worker.replicas.shards.db.map();
        match spec.keys {
            Keys::Everywhere => out.extend(map.user_shards()),
            _ => out.extend(map.shards_of(database::of_command(args))),
        }
    }
}

/// Whether a command names keys, and its values may name further ones: `SORT … BY`.
pub fn refers_to_keys(spec: &Spec) -> bool {
    spec.has_keys() && spec.split == Split::Never
}

/// Whether this call may use keys of any shard, so that no leader can execute it alone.
pub fn has_key_patterns(commands: &Commands, args: &Args) -> bool {
    matches!(commands.get(args.first()), Some(Command::Data(spec))
        if !spec.key_positions(&args.slices(), &mut KeyPositions::new()))
}

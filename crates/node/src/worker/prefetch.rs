//! Prefetches the keys of upcoming commands so that their cache misses overlap
//! (`quorate_data::db::prefetch`). This affects only speed.

use crate::protocol::ids::ConnId;
use crate::worker::Worker;
use crate::worker::command::Command;
use quorate_data::command::Keys;
use quorate_data::db::prefetch::LookUps;
use quorate_data::value::WARM_MAX;
use quorate_resp::look_ahead;

/// The minimum argument count for which key positions are looked up.
const MANY_ARGS: usize = 5;

impl Worker {
    /// Prefetches for the first command of each input. Call this before passing the inputs to
    /// [`Worker::step`].
    pub fn expect_inputs<'a>(&self, inputs: impl Iterator<Item = (ConnId, &'a [u8])>) {
        let mut wanted = LookUps::default();
        for (conn, bytes) in inputs {
            let Some(client) = self.clients.connected.get(&conn) else { continue };
            look_ahead(bytes, |args| {
                wanted.add(self.shards.db.map(), client.conn.selected.inside, args);
                false
            });
        }
        self.shards.db.warm(&wanted);
    }

    /// Prefetches for the first commands of a pipeline. Returns their length in bytes, or `None` if
    /// they have fewer than two keys.
    pub(super) fn warm(&self, database: u8, bytes: &[u8]) -> Option<usize> {
        let map = self.shards.db.map();
        let (mut wanted, mut commands) = (LookUps::default(), 0);
        let len = look_ahead(bytes, |args| {
            match self.step_between_keys(args) {
                Some(step) => {
                    args[1..]
                        .iter()
                        .step_by(step)
                        .for_each(|key| wanted.add_key(map, database, key));
                }
                None => wanted.add(map, database, args),
            }
            commands += 1;
            wanted.len().max(commands) < WARM_MAX
        });
        if wanted.len() < 2 {
            return None;
        }
        self.shards.db.warm(&wanted);
        Some(len)
    }

    /// Returns the stride between the keys of a long command such as `MGET` or `MSET`.
    fn step_between_keys(&self, args: &[&[u8]]) -> Option<usize> {
        if args.len() < MANY_ARGS {
            return None;
        }
        let Command::Data(spec) = self.commands.get(args[0])? else { return None };
        let Keys::Range { first: 1, last: -1, step } = spec.keys else { return None };
        Some(step)
    }
}

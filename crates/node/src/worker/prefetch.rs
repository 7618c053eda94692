//! Looks ahead in what clients have sent, and has the keys of several commands fetched side by side
//! (`quorate_data::db::prefetch`). It changes nothing but how long they take.

use crate::protocol::ids::ConnId;
use crate::worker::Worker;
use crate::worker::command::Command;
use quorate_data::command::Keys;
use quorate_data::db::prefetch::LookUps;
use quorate_data::value::WARM_MAX;
use quorate_resp::look_ahead;

/// A command with fewer arguments has too few keys to be worth looking up where they are.
const MANY_ARGS: usize = 5;

impl Worker {
    /// Fetches what the first command of each input is going to look up. For inputs that are about to
    /// be handed to [`Worker::step`].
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

    /// Fetches what the first commands of a pipeline are going to look up. Returns how many bytes
    /// these commands take, if they have more than one key.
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

    /// How far apart the keys are of a command that has many, as `MGET` or `MSET` may.
    fn step_between_keys(&self, args: &[&[u8]]) -> Option<usize> {
        if args.len() < MANY_ARGS {
            return None;
        }
        let Command::Data(spec) = self.commands.get(args[0])? else { return None };
        let Keys::Range { first: 1, last: -1, step } = spec.keys else { return None };
        Some(step)
    }
}

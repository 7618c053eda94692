//! Keeps a script linear in time whose commands on a remote key depend on that key's replies.
//!
//! Each round gives only one more of those commands its reply. So a coordinator that leads the key's
//! shard predicts them exactly, by trying the commands on the key while the script runs. The execution
//! stays speculative: the next round asks the shard for all of these commands, as usual.

use quorate_base::ShardId;
use quorate_data::Db;
use quorate_data::remote_key::Trial;
use quorate_data::settings::Settings;
use quorate_protocol::plan::ScriptInputs;
use std::collections::BTreeMap;

/// The remote keys on which an execution tries its commands.
pub(crate) struct Trials {
    /// The coordinator's shard.
    shard: ShardId,
    chance: ScriptInputs,
    open: BTreeMap<Vec<u8>, Trial>,
}

impl Trials {
    pub(crate) fn new(shard: ShardId, chance: ScriptInputs) -> Self {
        Self { shard, chance, open: BTreeMap::new() }
    }

    pub(crate) fn covers(&self, own: &Db, key: &[u8]) -> bool {
        own.map().place(key).shard == self.shard
    }

    /// Predicts the reply to the last of a key's `commands`, if the key is here.
    pub(crate) fn reply(
        &mut self,
        own: &mut Db,
        settings: &Settings,
        key: &[u8],
        commands: &[Vec<u8>],
    ) -> Option<Vec<u8>> {
        if !self.open.contains_key(key) && self.covers(own, key) {
            let trial = Trial::begin(own, self.shard, key, self.chance.now, self.chance.seed)?;
            self.open.insert(key.to_vec(), trial);
        }
        Some(self.open.get_mut(key)?.reply(own, settings, commands))
    }

    /// Returns the keys to their shard, unchanged.
    pub(crate) fn end(&mut self, own: &mut Db) {
        std::mem::take(&mut self.open).into_values().for_each(|trial| trial.end(own));
    }
}

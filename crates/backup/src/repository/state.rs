//! The `state` object of a series, in JSON. Restores do not need it; without it the next archiver
//! copies more.

use super::names::{Name, SeriesName};
use super::{Repository, Result, Series, Store};
use quorate_base::{Millis, ShardId, Term};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An archiver's heartbeat and the state that its successor resumes from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct ArchiverState {
    /// When the archiver last wrote this, by its clock.
    pub(crate) heartbeat: Millis,
    /// The marker that the nodes must know for the series to continue; 0 if there is none.
    pub(crate) marker: Millis,
    /// The archived replica of each eventual shard.
    pub(crate) replicas: BTreeMap<ShardId, Replica>,
    /// The newest log object when this was written. A listing alone cannot show a lost tail.
    pub(crate) last_log: Option<u64>,
    /// The newest cut has shortfalls. A listing reads no cuts, which may hold data of strict spaces.
    pub(crate) is_incomplete: bool,
}

/// The replica of an eventual shard whose log is archived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Replica {
    /// See `repository/generation.rs`.
    pub(crate) generation: u16,
    /// Its number, which is the term of its entries; 0 until one has answered.
    pub(crate) id: Term,
}

impl Repository {
    /// The state that the last archiver of a series wrote.
    pub(crate) fn state(&self, series: &Series) -> Result<ArchiverState> {
        ArchiverState::read(&self.0, series.name)
    }
}

impl ArchiverState {
    pub(super) fn read(store: &Store, series: SeriesName) -> Result<Self> {
        let text = store.storage.get(&series.path(&Name::State))?;
        Ok(text.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default())
    }

    pub(super) fn write(&self, store: &Store, series: SeriesName) -> Result<()> {
        let text = serde_json::to_vec(self).expect("it has only numbers");
        Ok(store.storage.put(&series.path(&Name::State), &text)?)
    }
}

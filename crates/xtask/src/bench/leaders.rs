//! The slot map, as cluster-aware clients learn it.

use std::io::{Error, Result};

use quorate_base::limits::SLOTS;
use quorate_base::slot::slot_of;

use quorate_resp::Value;

use super::client::Client;

/// The index of each slot's leader node.
pub(crate) struct Leaders(Vec<usize>);

impl Leaders {
    /// Asks the first of the nodes at these ports (`CLUSTER SLOTS`).
    pub(crate) fn ask(ports: &[u16]) -> Result<Self> {
        let reply = Client::connect(ports[0])?.ask(&["CLUSTER", "SLOTS"])?;
        let strange = || Error::other(format!("CLUSTER SLOTS answered {reply:?}"));
        let mut leaders = vec![None; usize::from(SLOTS)];
        let Value::Array(ranges) = &reply else { return Err(strange()) };
        for range in ranges {
            let Value::Array(range) = range else { return Err(strange()) };
            let [Value::Int(first), Value::Int(last), Value::Array(leader), ..] = &range[..] else {
                return Err(strange());
            };
            let Some(Value::Int(port)) = leader.get(1) else { return Err(strange()) };
            let node = ports.iter().position(|own| i64::from(*own) == *port).ok_or_else(strange)?;
            (*first..=*last).for_each(|slot| leaders[slot as usize] = Some(node));
        }
        leaders.into_iter().collect::<Option<_>>().map(Self).ok_or_else(strange)
    }

    /// Returns the index of the node that leads `key`.
    pub(crate) fn of(&self, key: &[u8]) -> usize {
        self.0[usize::from(slot_of(key))]
    }
}

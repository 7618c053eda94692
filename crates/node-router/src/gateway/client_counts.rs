//! The number of unanswered requests of each client.

use quorate_protocol::ids::ConnId;
use quorate_protocol::request::Origin;
use std::collections::btree_map::{BTreeMap, Entry};

#[derive(Default)]
pub(crate) struct ClientCounts(BTreeMap<ConnId, usize>);

impl ClientCounts {
    pub(crate) fn add(&mut self, origin: Origin) {
        if let Some((client, _)) = origin.reply_id() {
            *self.0.entry(client).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, origin: Origin) {
        if let Some((client, _)) = origin.reply_id()
            && let Entry::Occupied(mut count) = self.0.entry(client)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    pub(crate) fn contains(&self, client: ConnId) -> bool {
        self.0.contains_key(&client)
    }
}

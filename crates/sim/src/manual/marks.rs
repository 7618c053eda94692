//! Follows a marked value by searching raw bytes, without knowing any message or file format.

use super::ManualCluster;
use crate::net::{Packet, Payload};
use crate::world::What;

/// Counts the packets that bring a mark to one node.
pub(super) struct Tap {
    node: usize,
    mark: &'static str,
    packets: usize,
}

impl Tap {
    pub(super) fn note_delivery(&mut self, what: &What) {
        if let What::Packet(Packet { to, payload: Payload::Frame(bytes), .. }) = what {
            self.packets +=
                usize::from(*to == self.node && String::from_utf8_lossy(bytes).contains(self.mark));
        }
    }
}

impl ManualCluster {
    /// Starts counting, from zero, the packets that bring `mark` to `node`.
    pub(crate) fn tap(&mut self, node: usize, mark: &'static str) {
        self.tap = Some(Tap { node, mark, packets: 0 });
    }

    /// Returns that count.
    pub(crate) fn tapped(&self) -> usize {
        self.tap.as_ref().map_or(0, |tap| tap.packets)
    }

    /// Whether `mark` is in a node's journal files or tables.
    pub fn stores(&self, node: usize, mark: &str) -> bool {
        self.world.machines[node].find_on_disk(mark.as_bytes()).is_some()
    }
}

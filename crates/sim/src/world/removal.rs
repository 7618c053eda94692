//! The exit of a removed node, as in `server/src/membership/removal.rs`.

use super::{What, World};
use crate::machine::{End, Input};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::trace::NoteKind;
use quorate_cluster::ClusterMap;
use quorate_drivers::membership::{Call, LEAVE_TIMEOUT, LEFT_CALL_TIMEOUT};
use quorate_node::Worker;

/// How often a removed node checks whether it may exit.
const CHECK: Micros = 10 * MILLISECOND;

impl World {
    /// Stops the workers and the membership driver of a node that has learnt of its removal.
    pub(super) fn leave(&mut self, node: usize) {
        let process = self.machines[node].process.as_mut();
        if process.and_then(|it| it.membership.take()).is_none() {
            return;
        }
        let now = self.now;
        self.trace.record(now, || NoteKind::Node { node, what: "removed from the cluster".into() });
        self.deliver_all(node, || Input::Shutdown);
        self.continue_leaving(node, now);
    }

    pub(super) fn continue_leaving(&mut self, node: usize, since: Micros) {
        let machine = &self.machines[node];
        let Some(process) = &machine.process else { return };
        let workers = || process.slots.iter().map(|slot| &slot.worker);
        let is_stopped = workers().all(Worker::is_stopped);
        let has_delivered = is_stopped && workers().all(Worker::has_delivered_messages);
        let (life, waited) = (machine.life, self.now - since);
        if (is_stopped || waited >= LEAVE_TIMEOUT)
            && (has_delivered || self.report_lost_messages(node) || waited >= LEFT_CALL_TIMEOUT)
        {
            self.machines[node].removed = true;
            self.stop(node, End::Killed, SECOND);
        } else {
            self.queue.push(self.now + CHECK, What::Leave { node, life, since });
        }
    }

    /// Calls a member. Returns false if none can be reached.
    fn report_lost_messages(&mut self, node: usize) -> bool {
        let map = self.machines[node].map.as_ref();
        let Some(cluster) = map.map(ClusterMap::link_id) else { return true };
        let answers = |peer: &usize| self.answers_calls(*peer, node);
        let Some(peer) = (0..self.shape.nodes).find(answers) else { return false };
        *self.happened.entry("removed nodes that reported lost messages").or_default() += 1;
        self.drive_membership(peer, |driver, now, notices| {
            driver.on_call(now, Call::Left { cluster }, node, notices);
        });
        true
    }
}

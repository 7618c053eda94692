//! Runs the production membership driver, which stores the cluster map, admits nodes through the
//! meta group, updates the node's own entry, and answers nodes that have no link.

use super::{What, World};
use crate::machine::Input;
use crate::manual::Cue;
use crate::queue::Micros;
use quorate_base::ids::NodeId;
use quorate_cluster::ClusterMap;
use quorate_drivers::membership::{Answer, Call, Here, MembershipDriver, Notice};
use quorate_node::home;

/// Callers are identified by machine index.
type Driver = MembershipDriver<usize>;

impl World {
    /// Calls a node's driver and dispatches the resulting notices.
    pub(crate) fn drive_membership<T: Default>(
        &mut self,
        node: usize,
        go: impl FnOnce(&mut Driver, Micros, &mut Vec<Notice<usize>>) -> T,
    ) -> T {
        let (now, machine) = (self.now, &mut self.machines[node]);
        let life = machine.life;
        let driver = machine.process.as_mut().and_then(|process| process.membership.as_mut());
        let Some(driver) = driver else { return T::default() };
        let mut notices = Vec::new();
        let done = go(driver, now, &mut notices);
        if let Some(at) = driver.next_at() {
            self.queue.push(at.max(now + 1), What::Membership { node, life });
        }
        for notice in notices {
            self.on_membership(node, notice);
        }
        done
    }

    /// Runs the driver's retry timer.
    pub(crate) fn tick_membership(&mut self, node: usize) {
        self.drive_membership(node, MembershipDriver::next);
    }

    fn on_membership(&mut self, node: usize, notice: Notice<usize>) {
        let worker = home(self.shape.shards, self.shape.workers);
        match notice {
            Notice::Change { ticket, change } => {
                self.deliver(node, worker, Input::Change(ticket, change));
            }
            Notice::Map(map) => self.deliver(node, worker, Input::Map(map)),
            Notice::MessagesLost => self.deliver(node, 0, Input::MessagesLost),
            Notice::Token(_, done) => {
                self.on_token(done.is_ok());
                self.cue(Cue::Token(done.is_ok()));
            }
            Notice::Answer(who, answer) => self.on_answer(node, who, &answer),
            // Simulated addresses never change, so any known node can be dialled.
            Notice::Places => {
                for peer in 0..self.shape.nodes {
                    self.plan_dial(node, peer, 0);
                    self.plan_dial(peer, node, 0);
                }
            }
            Notice::NotIntroduced(_) | Notice::Rotation(..) => {}
        }
    }

    /// Handles a node's reply to a member or a joining node.
    fn on_answer(&mut self, node: usize, who: usize, answer: &Answer) {
        match answer {
            Answer::Welcome(id) => {
                let driver =
                    self.machines[node].process.as_ref().and_then(|p| p.membership.as_ref());
                let map = driver.expect("it has just answered").map().clone();
                self.cue(Cue::Welcome { node: who, map: Box::new(map.clone()) });
                self.on_welcome(who, *id, map);
            }
            Answer::Refused(_) => {
                if let Some(map) = self.machines[who].map.clone() {
                    let call = Call::Map { node: who as NodeId + 1, map: Box::new(map) };
                    self.drive_membership(node, |driver, now, notices| {
                        driver.on_call(now, call, who, notices);
                    });
                }
            }
            Answer::Removed => self.leave(who),
            Answer::Noted | Answer::Elsewhere => {}
        }
    }

    /// Handles a cluster map that a node has learned.
    pub(crate) fn on_map(&mut self, node: usize, map: &ClusterMap) {
        let machine = &mut self.machines[node];
        let driver = machine.process.as_ref().and_then(|process| process.membership.as_ref());
        let Some(driver) = driver.filter(|driver| driver.is_news(map)) else { return };
        if driver.is_removed_by(map) {
            return self.leave(node);
        }
        machine.map = Some(map.clone());
        self.check_trust();
        let map = map.clone();
        self.drive_membership(node, |driver, now, notices| driver.on_map(now, map, notices));
    }

    /// Returns the newest map of the nodes that would answer a call from `node`.
    pub(super) fn newest_peer_map(&self, node: usize) -> Option<ClusterMap> {
        let peers = (0..self.shape.nodes).filter(|peer| self.answers_calls(*peer, node));
        peers
            .filter_map(|peer| self.machines[peer].map.as_ref())
            .max_by_key(|it| it.version)
            .cloned()
    }

    pub(super) fn answers_calls(&self, peer: usize, caller: usize) -> bool {
        let machine = &self.machines[peer];
        machine.process.as_ref().is_some_and(|process| process.membership.is_some())
            && machine.paused_until <= self.now
            && !self.net.is_broken(caller, peer)
    }

    /// Has every node announce its address to all running nodes, as it does to unlinked peers. This
    /// is how a node learns that it was removed while unreachable.
    pub(super) fn announce_addresses(&mut self) {
        for (node, peer) in self.shape.pairs() {
            let machine = &self.machines[node];
            let driver = machine.process.as_ref().and_then(|process| process.membership.as_ref());
            let Some(driver) = driver.filter(|_| !machine.removed) else { continue };
            let member = self.shape.member(node);
            let here = Here {
                node: machine.id(),
                address: member.peer_address,
                cluster: driver.link_id(),
                directory: member.directory,
                is_linked: false,
            };
            self.drive_membership(peer, |driver, now, notices| {
                driver.on_call(now, Call::Here(here), node, notices);
            });
        }
    }
}

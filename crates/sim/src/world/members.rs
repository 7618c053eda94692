//! What a node's membership thread does: it keeps the cluster map, has the meta group let newcomers in,
//! says what is new of its node, and answers those that have no link with it. Driven as
//! `crates/quorate` drives it.

use super::{What, World};
use crate::machine::{End, Input};
use crate::manual::Cue;
use crate::queue::{Micros, SECOND};
use crate::trace::Told;
use quorate_base::ids::NodeId;
use quorate_drivers::membership::{Answer, Call, Here, MembershipDriver, Notice};
use quorate_node::cluster::ClusterMap;
use quorate_node::home;

/// Who waits for an answer: the machine of this index.
type Driver = MembershipDriver<usize>;

impl World {
    /// Has a node's driver decide something, and passes on what comes of it.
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

    /// The time has come to ask again.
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
            Notice::Token(_, done) => {
                self.on_token(done.is_ok());
                self.cue(Cue::Token(done.is_ok()));
            }
            Notice::Answer(who, answer) => self.on_answer(node, who, &answer),
            // Whoever knows a node here knows where it is.
            Notice::Places => {
                for peer in 0..self.shape.nodes {
                    self.plan_dial(node, peer, 0);
                    self.plan_dial(peer, node, 0);
                }
            }
            Notice::NotIntroduced(_) | Notice::Rotation(..) => {}
        }
    }

    /// A node answers another one, or one that wants to be.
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

    /// A node has heard of a cluster map.
    pub(crate) fn on_map(&mut self, node: usize, map: &ClusterMap) {
        let machine = &mut self.machines[node];
        let driver = machine.process.as_ref().and_then(|process| process.membership.as_ref());
        if !driver.is_some_and(|driver| driver.is_news(map)) {
            return;
        }
        let old = machine.map.replace(map.clone());
        if !self.healed && old.is_some_and(|old| old.level < map.level) {
            *self.happened.entry("nodes told of a higher level").or_default() += 1;
        }
        self.check_trust();
        let map = map.clone();
        if !self.drive_membership(node, |driver, now, notices| driver.on_map(now, map, notices)) {
            self.leave(node);
        }
    }

    /// A node was removed, and ends.
    fn leave(&mut self, node: usize) {
        let now = self.now;
        self.trace.tell(now, || Told::Node { node, what: "it was removed".into() });
        self.machines[node].removed = true;
        self.stop(node, End::Killed, SECOND);
    }

    /// Each node says where it is to those that run, as it does to those that it has no link with. So one
    /// that was removed while it was out of reach hears of it.
    pub(super) fn say_where(&mut self) {
        for (node, peer) in self.shape.pairs() {
            let machine = &self.machines[node];
            let driver = machine.process.as_ref().and_then(|process| process.membership.as_ref());
            let Some(driver) = driver.filter(|_| !machine.removed) else { continue };
            let member = self.shape.member(node, machine.level);
            let here = Here {
                node: machine.id(),
                address: member.peer_address,
                cluster: Some(driver.link_id()),
                directory: Some(member.directory),
                is_linked: false,
            };
            self.drive_membership(peer, |driver, now, notices| {
                driver.on_call(now, Call::Here(here), node, notices);
            });
        }
    }
}

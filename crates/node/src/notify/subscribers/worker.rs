//! Both sides of a cluster-wide PUBSUB query.

use super::{ANSWER_MS, Shape, Survey, write};
use crate::clients::conn::{Conn, Parked};
use crate::notify::Notifier;
use crate::notify::pubsub::PubSub;
use crate::worker::Worker;
use quorate_base::ids::NodeId;
use quorate_cluster::Feature;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{AskedSubscribers, SubscriberCounts};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_resp::Reply;
use std::collections::BTreeSet;

impl Worker {
    pub(crate) fn on_subscribed(&mut self, from: NodeId, ticket: u64, found: SubscriberCounts) {
        let Some(survey) = self.cluster.surveys.running.get_mut(&ticket) else { return };
        if !survey.missing.remove(&from) {
            return;
        }
        for (name, count) in found {
            *survey.found.entry(name).or_default() += count;
        }
        self.end_surveys();
    }

    /// Stops waiting for a disconnected node.
    pub(crate) fn survey_without(&mut self, gone: NodeId) {
        for survey in self.cluster.surveys.running.values_mut() {
            survey.missing.remove(&gone);
        }
        self.end_surveys();
    }

    /// Replies to the queries that are complete or have timed out.
    pub(crate) fn end_surveys(&mut self) {
        let now = self.turn.now.mono;
        let is_over =
            |_: &u64, survey: &mut Survey| survey.missing.is_empty() || survey.until <= now;
        let over: Vec<_> = self.cluster.surveys.running.extract_if(.., is_over).collect();
        for (_, survey) in over {
            let mut out = Vec::new();
            let reply = Reply::new(&mut out, survey.proto);
            write(reply, &survey.asked, survey.shape, &survey.found);
            self.on_reply(survey.conn, survey.slot, out);
        }
    }
}

impl Notifier<'_> {
    /// Replies with the subscribers of all nodes, or only the local ones if the command cannot
    /// wait.
    pub(crate) fn reply_subscribers(
        &mut self,
        conn: &mut Conn,
        asked: AskedSubscribers,
        shape: Shape,
    ) {
        let found = self.notifications.pubsub.find(&asked);
        let knows = |node: &NodeId| {
            self.links.supports(*node, Feature::SubscriberCounts, self.topology.cluster_map())
                == Some(true)
        };
        let missing: BTreeSet<NodeId> = self.links.reachable().filter(knows).collect();
        if missing.is_empty() || conn.in_exec || self.clients.splits_answers(conn) {
            return write(conn.reply(), &asked, shape, &found);
        }
        let slot = conn.output.reserve(0);
        conn.parked = Some(Parked::Soon(slot));
        let surveys = &mut *self.surveys;
        surveys.last += 1;
        let ticket = surveys.last;
        for &node in &missing {
            let message =
                PeerMessage::Subscribers { ticket, worker: self.id, asked: asked.clone() };
            self.links.post_in_order(node, Address::Worker(0), message);
        }
        let (conn, proto, until) = (conn.id, conn.proto, self.turn.now.mono + ANSWER_MS);
        let survey = Survey { conn, slot, proto, asked, shape, found, missing, until };
        surveys.running.insert(ticket, survey);
    }

    /// Answers another node's query.
    pub(crate) fn answer_survey(
        &mut self,
        from: NodeId,
        worker: WorkerId,
        ticket: u64,
        asked: &AskedSubscribers,
    ) {
        let found = self.notifications.pubsub.find(asked);
        let message = PeerMessage::Subscribed { ticket, found };
        self.links.post_in_order(from, Address::Worker(worker), message);
    }
}

impl PubSub {
    /// Counts the local subscribers that match a query.
    fn find(&self, asked: &AskedSubscribers) -> SubscriberCounts {
        if asked.exact {
            let count = |name: &Vec<u8>| (name.clone(), self.count(asked.kind, name) as u64);
            return asked.names.iter().map(count).collect();
        }
        let pattern = asked.names.first().map_or(&b"*"[..], Vec::as_slice);
        let fits = |name: &[u8]| quorate_data::parse::glob(pattern, name);
        let all = self.all(asked.kind).filter(|(name, _)| fits(name));
        all.map(|(name, count)| (name.to_vec(), count as u64)).collect()
    }
}

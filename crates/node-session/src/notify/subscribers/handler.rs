//! Both sides of a cluster-wide PUBSUB query.

use crate::clients::replies::on_reply;
use crate::conn::{Conn, Parked};
use crate::host::SessionHost;
use crate::notify::Notifier;
use crate::notify::pubsub::PubSub;
use crate::notify::subscribers::{ANSWER_MS, Shape, Survey, write};
use quorate_base::ids::NodeId;
use quorate_node_context::stack::Stack;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{SubscriberCounts, SubscriberQuery};
use quorate_protocol::peer::Address;
use quorate_protocol::peer::message::PeerMessage;
use quorate_resp::Reply;
use std::collections::BTreeSet;

pub fn on_subscribed(
    worker: &mut Stack<impl SessionHost>,
    from: NodeId,
    ticket: u64,
    found: SubscriberCounts,
) {
    let Some(survey) = worker.sessions.surveys.running.get_mut(&ticket) else { return };
    if !survey.missing.remove(&from) {
        return;
    }
    for (name, count) in found {
        *survey.found.entry(name).or_default() += count;
    }
    end_surveys(worker);
}

/// Stops waiting for a disconnected node.
pub fn survey_without(worker: &mut Stack<impl SessionHost>, gone: NodeId) {
    for survey in worker.sessions.surveys.running.values_mut() {
        survey.missing.remove(&gone);
    }
    end_surveys(worker);
}

/// Replies to the queries that are complete or have timed out.
pub fn end_surveys(worker: &mut Stack<impl SessionHost>) {
    let now = worker.cx.turn.now.mono;
    let is_over = |_: &u64, survey: &mut Survey| survey.missing.is_empty() || survey.until <= now;
    let over: Vec<_> = worker.sessions.surveys.running.extract_if(.., is_over).collect();
    for (_, survey) in over {
        let mut out = Vec::new();
        let reply = Reply::new(&mut out, survey.proto);
        write(reply, &survey.query, survey.shape, &survey.found);
        on_reply(worker, survey.conn, survey.reply_id, out);
    }
}

impl Notifier<'_> {
    /// Replies with the subscribers of all nodes, or only the local ones if the command cannot
    /// wait. A script passes its shards: its caller may be outside a channel's rule.
    pub fn reply_subscribers(
        &mut self,
        conn: &mut Conn,
        query: SubscriberQuery,
        shape: Shape,
        script: Option<&[quorate_base::ShardId]>,
    ) {
        let mut found = self.notifications.pubsub.find(&query);
        if let (Shape::Names, Some(shards), Some(map)) =
            (shape, script, self.topology.cluster_map())
        {
            let own = if let [shard] = shards { map.strict_space_of_shard(*shard) } else { None };
            found.retain(|name, _| {
                let databases = self
                    .notifications
                    .pubsub
                    .databases(query.kind, name)
                    .filter_map(|it| map.strict_database(it));
                databases
                    .chain(map.strict_space_of_channel(name))
                    .all(|rule| own.is_some_and(|it| it.is_confined_to(&rule.regions)))
            });
        }
        let may_have = |node: &NodeId| {
            query.names.is_empty() || self.links.fence.admits_database(*node, conn.selected.inside)
        };
        let missing: BTreeSet<NodeId> = self.links.reachable().filter(may_have).collect();
        if missing.is_empty() || conn.in_exec || conn.sees_one_node() {
            return write(conn.reply(), &query, shape, &found);
        }
        let reply_id = conn.output.reserve(0);
        conn.parked = Some(Parked::Soon(reply_id));
        let surveys = &mut *self.surveys;
        surveys.last += 1;
        let ticket = surveys.last;
        for &node in &missing {
            let message =
                PeerMessage::Subscribers { ticket, worker: self.id, query: query.clone() };
            self.links.post_in_order(node, Address::Worker(0), message);
        }
        let (conn, proto, until) = (conn.id, conn.proto, self.turn.now.mono + ANSWER_MS);
        let survey = Survey { conn, reply_id, proto, query, shape, found, missing, until };
        surveys.running.insert(ticket, survey);
    }

    /// Answers another node's query.
    pub fn answer_survey(
        &mut self,
        from: NodeId,
        worker: WorkerId,
        ticket: u64,
        query: &SubscriberQuery,
    ) {
        let (pubsub, fence) = (&self.notifications.pubsub, &self.links.fence);
        let mut found = pubsub.find(query);
        found.retain(|name, count| {
            *count > 0
                && pubsub.databases(query.kind, name).any(|it| fence.admits_database(from, it))
        });
        let message = PeerMessage::Subscribed { ticket, found };
        self.links.post_in_order(from, Address::Worker(worker), message);
    }
}

impl PubSub {
    /// Counts the local subscribers that match a query.
    fn find(&self, query: &SubscriberQuery) -> SubscriberCounts {
        if query.exact {
            let count = |name: &Vec<u8>| (name.clone(), self.count(query.kind, name) as u64);
            return query.names.iter().map(count).collect();
        }
        let pattern = query.names.first().map_or(&b"*"[..], Vec::as_slice);
        let fits = |name: &[u8]| quorate_data::parse::glob(pattern, name);
        let all = self.all(query.kind).filter(|(name, _)| fits(name));
        all.map(|(name, count)| (name.to_vec(), count as u64)).collect()
    }
}

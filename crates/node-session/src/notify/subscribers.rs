//! Cluster-wide PUBSUB queries, which ask every node for its subscribers.
//!
//! A node that does not answer in time counts as one without subscribers.

pub mod handler;

use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::message::{SubscriberCounts, SubscriberQuery};
use quorate_resp::{Proto, Reply};
use std::collections::{BTreeMap, BTreeSet};

/// How long the other nodes have to answer.
/// At the bound: the reply counts the subscribers of those that did.
const ANSWER_MS: Millis = 1_000;

/// The form of the reply.
#[derive(Clone, Copy, Debug)]
pub enum Shape {
    /// The names that have subscribers.
    Names,
    /// Each name that was asked for, and how many it has.
    Numbers,
    /// How many names there are.
    Count,
}

/// The questions that other nodes have not answered yet.
#[derive(Debug, Default)]
pub struct Surveys {
    running: BTreeMap<u64, Survey>,
    last: u64,
}

#[derive(Debug)]
struct Survey {
    conn: ConnId,
    reply_id: ReplyId,
    proto: Proto,
    query: SubscriberQuery,
    shape: Shape,
    found: SubscriberCounts,
    missing: BTreeSet<NodeId>,
    until: Millis,
}

impl Surveys {
    pub fn deadline(&self) -> Option<Millis> {
        self.running.values().map(|survey| survey.until).min()
    }
}

fn write(mut reply: Reply<'_>, query: &SubscriberQuery, shape: Shape, found: &SubscriberCounts) {
    match shape {
        Shape::Names => {
            reply.array(found.len());
            found.keys().for_each(|name| reply.bulk(name));
        }
        Shape::Numbers => {
            // No map in RESP3 either.
            reply.array(query.names.len() * 2);
            for name in &query.names {
                reply.bulk(name);
                reply.int(found.get(name).copied().unwrap_or(0) as i64);
            }
        }
        Shape::Count => reply.int(found.len() as i64),
    }
}

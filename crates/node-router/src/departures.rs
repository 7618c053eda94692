//! The clients of this node that have recently left during a blocking command.
//!
//! A departure is announced to every worker. A request that travels by way of a third worker can
//! arrive after the announcement, so each worker remembers it for a while.

use crate::forwarding::cancel_request;
use crate::host::{HasRouter, RouterHost};
use crate::transactions::waiting::cut_off_transactions;
use quorate_base::Millis;
use quorate_node_context::command::Commands;
use quorate_node_context::stack::Stack;
use quorate_protocol::blocking::Cancellation;
use quorate_protocol::ids::ConnId;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::{InternalRequest, Origin};
use std::collections::{BTreeMap, VecDeque};

/// How long a departure is remembered; longer than a request waits for a cluster map.
/// At the bound: it is forgotten when the next one is recorded.
const REMEMBERED_MS: Millis = 10_000;

#[derive(Debug, Default)]
pub struct Departures {
    /// Each client's cutoff, and when it was last announced.
    by_client: BTreeMap<ConnId, (Millis, Millis)>,
    /// The announcements, oldest first.
    announced: VecDeque<(Millis, ConnId)>,
}

impl Departures {
    pub fn record(&mut self, now: Millis, client: ConnId, cutoff: Millis) {
        while let Some((at, old)) = self.announced.pop_front_if(|it| it.0 + REMEMBERED_MS <= now) {
            if self.by_client.get(&old).is_some_and(|(_, last)| *last == at) {
                self.by_client.remove(&old);
            }
        }
        self.by_client.insert(client, (cutoff, now));
        self.announced.push_back((now, client));
    }

    /// Returns the time from which nothing may be consumed for `client`, if it has left.
    pub(crate) fn cutoff(&self, client: ConnId) -> Option<Millis> {
        self.by_client.get(&client).map(|(cutoff, _)| *cutoff)
    }
}

/// Returns how to cancel a new request, if it would pop for a client that has left.
#[inline]
pub(crate) fn cancellation(
    worker: &Stack<impl HasRouter>,
    origin: Origin,
    body: &Body,
) -> Option<Cancellation> {
    let cutoff = worker.router.departures.cutoff(origin.client()?)?;
    may_pop(&worker.cx.commands, origin, body).then(|| Cancellation::departure(cutoff))
}

/// Whether a request is a blocking command, or the pop of a cross-shard one.
pub(crate) fn may_pop(commands: &Commands, origin: Origin, body: &Body) -> bool {
    match (origin, body) {
        // Its transaction withdraws it at the cutoff.
        (_, Body::Transact { .. }) => false,
        (Origin::InternalRequest { internal, .. }, _) => {
            matches!(internal, InternalRequest::Taken { .. })
        }
        (_, Body::Command(args)) => commands.timeout_of(args).is_some(),
        _ => false,
    }
}

/// Records a client's departure, and cancels its requests and transactions that would pop.
pub fn cut_off_requests(worker: &mut Stack<impl RouterHost>, client: ConnId, cutoff: Millis) {
    worker.router.departures.record(worker.cx.turn.now.mono, client, cutoff);
    let mut requests = Vec::new();
    for local in worker.replicas.shards.iter() {
        let pending = worker.router.shards[local.id].gateway.requests_of(client);
        let blocking =
            pending.filter(|(_, origin, body)| may_pop(&worker.cx.commands, *origin, body));
        requests.extend(blocking.map(|(ticket, ..)| (local.id, ticket)));
    }
    for (shard, ticket) in requests {
        cancel_request(worker, shard, ticket, Cancellation::departure(cutoff));
    }
    cut_off_transactions(worker, client, cutoff);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_departure_is_remembered_from_its_last_announcement() {
        let mut departures = Departures::default();
        departures.record(0, ConnId(1), 7);
        departures.record(0, ConnId(2), 8);
        departures.record(5, ConnId(2), 0);
        departures.record(REMEMBERED_MS, ConnId(3), 9);
        assert_eq!(
            [1, 2, 3].map(|client| departures.cutoff(ConnId(client))),
            [None, Some(0), Some(9)]
        );
    }
}

//! Holds and resumes the requests whose keys a migration has spread over several shards.

use crate::host::RouterHost;
use crate::transactions::driver::Driver;
use quorate_base::ShardId;
use quorate_base::rare::RarePath;
use quorate_node_context::stack::Stack;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_protocol::blocking::WaitLimits;
use quorate_protocol::ids::{ConnId, ReplyId};
use quorate_protocol::message::{Message, TransactionRequest};
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::{Division, Step};
use quorate_protocol::request::Origin;

const OVERTAKEN: &str = "TRYAGAIN keys of this command migrated to another shard, and later \
     commands of its pipeline overtook it; it was not executed";

impl Driver<'_> {
    /// Whether a known migration is about to separate a request's keys.
    #[inline]
    pub fn will_be_resharded(&self, body: &Body) -> bool {
        let map = self.shards.db.map();
        if map.moving().is_empty() {
            return false;
        }
        let (mut first, mut is_resharded) = (None, false);
        self.commands.for_each_key(body, |key| {
            let shard = map.destination(key);
            is_resharded |= *first.get_or_insert(shard) != shard;
        });
        is_resharded
    }

    /// Holds a returned request, to plan it again as a transaction if its keys now span shards.
    /// Returns false for internal requests and those without keys.
    pub(crate) fn divide_request(&mut self, shard: ShardId, ticket: u64) -> bool {
        let gateway = &mut self.routes[shard].gateway;
        let mut has_keys = false;
        if let Some(body) = gateway.client_body(ticket) {
            self.commands.for_each_key(body, |_| has_keys = true);
        }
        if !has_keys {
            return false;
        }
        let Some((origin, proto, body)) = gateway.take_back(self.turn.now.mono, ticket) else {
            return false;
        };
        let (mut division, mut timeout_ms) = (Division::default(), None);
        match body {
            Body::Command(args) => {
                timeout_ms = self.commands.timeout_of(&args);
                let source = division.add(shard, args);
                division.plan.steps.push(Step::Whole(source));
            }
            Body::Exec { watched, commands } => {
                division.plan.exec = true;
                for args in commands {
                    let source = division.add(shard, args);
                    division.plan.steps.push(Step::Whole(source));
                }
                division.parts.entry(shard).or_default().watched = watched;
            }
            Body::Watch(keys) => {
                let keys = keys.slices();
                division.watching = vec![shard; keys.len()];
                let watched = keys.iter().map(|key| (key.to_vec(), false, 0)).collect();
                division.parts.entry(shard).or_default().watched = watched;
            }
            _ => unreachable!("the keys of other requests do not matter"),
        }
        self.turn.mark(RarePath::TransactionMoved);
        let until = self.turn.now.mono + REQUEST_MS;
        let worker = match origin {
            Origin::Remote { worker, .. } => worker,
            _ => self.id,
        };
        let origin = origin.seen_from(self.id, worker);
        let mut what = TransactionRequest::new(origin, proto, division, until);
        what.limits = timeout_ms.map(|ms| WaitLimits::new(self.turn.now.mono, ms));
        if worker == self.id {
            self.keep_resharded(what);
        } else {
            self.turn.send(worker, Message::Parted(Box::new(what)));
        }
        true
    }

    /// Holds a request until the next map or tick, since the current map might route it to the same
    /// shard.
    pub fn keep_resharded(&mut self, what: TransactionRequest) {
        if let Origin::Reply { conn, reply_id } = what.origin {
            self.transactions.resharded.entry(conn).or_default().insert(reply_id, what);
        }
    }
}

/// Extends the deadlines of a client's held requests after a reply, and tries to resume them.
pub fn resume_resharded_after(
    worker: &mut Stack<impl RouterHost>,
    client: ConnId,
    reply_id: ReplyId,
) {
    let Some(kept) = worker.router.transactions.resharded.get_mut(&client) else { return };
    let now = worker.cx.turn.now.mono;
    for what in kept.values_mut().filter(|what| what.until > now) {
        what.until = now + REQUEST_MS;
    }
    resume_resharded_of(worker, client);
    worker.router.transactions.note_end(Origin::Reply { conn: client, reply_id });
}

/// Tries to resume all held requests. Runs periodically and after a map change.
pub(crate) fn resume_resharded(worker: &mut Stack<impl RouterHost>) {
    let clients: Vec<ConnId> = worker.router.transactions.resharded.keys().copied().collect();
    clients.into_iter().for_each(|client| resume_resharded_of(worker, client));
}

/// Fails overtaken and expired requests. Replans the first of the rest once the client has
/// nothing else in flight.
fn resume_resharded_of<H: RouterHost>(worker: &mut Stack<H>, client: ConnId) {
    let Some(mut kept) = worker.router.transactions.resharded.remove(&client) else { return };
    let answered = H::last_answered(worker, client);
    let now = worker.cx.turn.now.mono;
    let is_hopeless = |reply_id: &ReplyId, what: &mut TransactionRequest| {
        Some(*reply_id) < answered || what.until <= now
    };
    for (_, what) in kept.extract_if(.., is_hopeless) {
        worker.cx.turn.replies.push((
            what.origin,
            crate::transactions::driver::give_up(&what, &worker.cx.commands, now, OVERTAKEN),
        ));
    }
    let in_flight = H::hold_next_command(worker, client, kept.keys().next().copied());
    let transactions = &mut worker.router.transactions;
    if in_flight == Some(kept.len()) {
        transactions.moved.extend(kept.pop_first().map(|(_, first)| first));
    }
    if !kept.is_empty() {
        transactions.resharded.insert(client, kept);
    }
}

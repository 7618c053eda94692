//! Creates session tokens and waits for them (`crate::eventual::tokens`).

use crate::clients::conn::{Conn, Parked};
use crate::eventual::handler::EventualView;
use crate::eventual::tokens::{Applied, SEEN, Token};
use crate::gateway::REQUEST_MS;
use crate::worker::Worker;
use quorate_base::{Millis, ShardId};
use quorate_cluster::SpaceKind;
use quorate_data::Keyspace;
use quorate_data::eventual::VersionVector;
use quorate_protocol::parts::bulks;
use quorate_protocol::peer::message::Body;
use quorate_protocol::replies;
use quorate_protocol::request::{Args, Origin, PendingRequest};
use quorate_resp::{Proto, Reply};

const NOT_YET: &str =
    "TRYAGAIN the copies that serve this node have not caught up with the token yet";
const NO_REPLICA: &str = "TRYAGAIN a shard that this connection has used has no responding replica";

impl Worker {
    /// `QUORATE SEEN`.
    pub(crate) fn make_token(&mut self, conn: &mut Conn, args: &[&[u8]]) {
        // An earlier command of the pipeline may yet be forwarded to another shard.
        if self.waits_for_answers(conn, args) {
            return;
        }
        let used = conn.used_shards.all().iter().map(|shard| (*shard, VersionVector::default()));
        self.begin_token_wait(conn, Token(used.collect()), true, REQUEST_MS);
    }

    /// `QUORATE AFTER`.
    pub(crate) fn wait_for_token(&mut self, conn: &mut Conn, token: Token, timeout_ms: Millis) {
        // This connection continues the token's session.
        self.eventual_view().note_used(conn, &Vec::from_iter(token.0.keys().copied()));
        self.begin_token_wait(conn, token, false, timeout_ms);
    }

    fn begin_token_wait(
        &mut self,
        conn: &mut Conn,
        mut wanted: Token,
        makes: bool,
        timeout_ms: Millis,
    ) {
        wanted.0.retain(|shard, _| self.eventual_view().may_lack(*shard));
        if wanted.0.is_empty() {
            return conn.reply().raw(&done(makes.then(Token::default)));
        }
        let reply_id = conn.output.reserve(0);
        conn.parked = Some(Parked::Reply(reply_id));
        let until = self.turn.now.mono.saturating_add(timeout_ms);
        let number = self.cluster.tokens.begin((conn.id, reply_id), wanted, makes, until);
        self.ask_for_token(number);
    }

    fn ask_for_token(&mut self, number: u64) {
        let Some(mut wait) = self.cluster.tokens.running.remove(&number) else { return };
        wait.wanted.0.retain(|shard, _| self.eventual_view().may_lack(*shard));
        // The other shards are in a map that this node has not received yet.
        let known = wait
            .wanted
            .0
            .keys()
            .copied()
            .filter(|shard| self.topology.kind(*shard) == SpaceKind::Eventual);
        let queried: Vec<ShardId> = known.collect();
        wait.note_query(self.turn.now.mono, queried.len());
        self.cluster.tokens.running.insert(number, wait);
        for shard in queried {
            let origin = Origin::Gather { worker: self.id, gather: number, shard };
            self.request(shard, origin, Proto::Resp2, Body::Command(Args::new(&[SEEN])));
        }
    }

    /// Handles a replica's reply to `SEEN`.
    pub(crate) fn on_seen(&mut self, number: u64, shard: ShardId, reply: &[u8]) {
        let Some(wait) = self.cluster.tokens.running.get_mut(&number) else { return };
        let seen = bulks(reply).first().and_then(|bytes| Applied::decode(bytes));
        wait.on_answer(shard, seen);
        if wait.wanted.0.is_empty() {
            self.end_token_wait(number);
        }
    }

    fn end_token_wait(&mut self, number: u64) {
        let Some(wait) = self.cluster.tokens.running.remove(&number) else { return };
        let reply = match wait.made {
            made if wait.wanted.0.is_empty() => done(made),
            Some(_) => replies::error(NO_REPLICA),
            None => replies::error(NOT_YET),
        };
        self.on_reply(wait.conn, wait.reply_id, reply);
    }

    pub(crate) fn tick_tokens(&mut self) {
        let now = self.turn.now.mono;
        let (waits, clients) = (&mut self.cluster.tokens.running, &self.clients.connected);
        waits.retain(|_, wait| clients.contains_key(&wait.conn));
        let due = waits.iter().filter(|(_, wait)| wait.deadline() <= now);
        let due =
            due.map(|(number, wait)| (*number, wait.until <= now || wait.wanted.0.is_empty()));
        for (number, is_over) in due.collect::<Vec<_>>() {
            if is_over {
                self.end_token_wait(number);
            } else {
                self.ask_for_token(number);
            }
        }
    }

    /// Replies with the local replica's version vector, once that is durable.
    pub(crate) fn reply_applied(&mut self, queried: PendingRequest) {
        self.proposer().propose_one(queried.shard);
        let (mut applied, mut reply) = (Applied::default(), Vec::new());
        if let Some(merged) = self.shards.db.get(queried.shard).and_then(Keyspace::eventual) {
            applied.seen = merged.seen().clone();
            if let Some(copies) =
                self.shards.eventual(queried.shard).map(|eventual| &eventual.copies)
                && !copies.has_retired()
                && merged.is_complete_in(copies.epoch)
            {
                (applied.last_id, applied.members) =
                    (copies.last_id, merged.roster().replicas().collect());
            }
        }
        Reply::new(&mut reply, Proto::Resp2).bulk(&applied.encode());
        self.hold_behind_all(queried, reply);
    }
}

impl EventualView<'_> {
    /// Whether a replica of this shard may be behind. A shard that is over cannot be: its keys
    /// migrated only after all replicas had every write.
    fn may_lack(&self, shard: ShardId) -> bool {
        self.topology.cluster_map().is_some_and(|map| shard >= map.next_shard())
            || self.topology.kind(shard) == SpaceKind::Eventual
    }
}

/// Encodes the reply: the new token, or `OK` after a wait.
fn done(made: Option<Token>) -> Vec<u8> {
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, Proto::Resp2);
    match made {
        Some(token) => reply.bulk(token.text().as_bytes()),
        None => reply.ok(),
    }
    out
}

//! Simulated clients. Each connects to a random node and has one pipeline in flight.

use crate::chance::{between, ppm};
use crate::load::{Exit, FinalView, Finale, Load};
use crate::queue::{MILLISECOND, Micros, SECOND};
use crate::shape::Shape;
use quorate_base::Prng;
use quorate_node::ConnId;
use quorate_resp::{Decoder, ReplyDecoder};
use std::ops::ControlFlow;

/// The longest delay before a client reconnects.
const RECONNECT: Micros = 50 * MILLISECOND;

/// The chance per pipeline that a roaming client switches nodes.
const MOVES_PPM: u64 = 30_000;

/// What a client sends to a node.
#[derive(Debug)]
pub(crate) enum ToNode {
    Connect,
    Bytes(Vec<u8>),
    /// Half-close: the client stops sending but still reads.
    Ended,
    Leave,
}

/// What a node sends to a client.
#[derive(Debug)]
pub(crate) enum ToClient {
    Accepted,
    Bytes(Vec<u8>),
    Closed,
}

/// The state of a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Away,
    Connecting,
    Open,
}

#[derive(Debug)]
struct Client {
    state: State,
    node: usize,
    conn: ConnId,
    /// Requests without a reply.
    open_requests: u64,
    sent_at: Micros,
    replies: ReplyDecoder,
    patience_us: Micros,
    /// The id of the current wake-up; earlier ones are ignored.
    wake: u64,
    /// The latest arrival time in each direction.
    last_us: [Micros; 2],
    /// The target of the last redirect.
    next: Option<usize>,
}

/// An action that a client asks the world to perform.
#[derive(Debug)]
pub(crate) enum Action {
    /// Send this to a node.
    Send { node: usize, conn: ConnId, what: ToNode, at: Micros },
    /// Wake the client up.
    Wake { at: Micros, wake: u64 },
}

/// All clients of a run, and the load that drives them.
pub(crate) struct Clients {
    pub(crate) load: Box<dyn Load>,
    /// The load's clients, and one more for the final reads.
    all: Vec<Client>,
    finale: Option<Finale>,
    prng: Prng,
    last_conn: ConnId,
    last_wake: u64,
    one_way_us: Micros,
    think_us: Micros,
    pub(crate) moved: u64,
    /// Clients of an eventual or strict space roam; otherwise they would all stay with the first node.
    moves_ppm: u64,
    /// Clients connect to this node and the following ones.
    first_node: usize,
    /// Clients send no new requests.
    pub(crate) stopping: bool,
    /// A sequential load should make its final checks.
    pub(crate) is_ending: bool,
    /// The run has been checked, and the clients are making the final backup.
    pub(crate) are_backing_up: bool,
    pub(crate) requests: u64,
    pub(crate) replies: u64,
    pub(crate) errors: u64,
}

impl Clients {
    pub(crate) fn new(load: Box<dyn Load>, shape: &Shape, mut prng: Prng) -> Self {
        let client = |prng: &mut Prng| Client {
            state: State::Away,
            node: 0,
            conn: ConnId(0),
            open_requests: 0,
            sent_at: 0,
            replies: ReplyDecoder::default(),
            patience_us: between(prng, SECOND, 15 * SECOND),
            wake: 0,
            last_us: [0; 2],
            next: None,
        };
        Self {
            all: (0..=load.clients()).map(|_| client(&mut prng)).collect(),
            finale: None,
            load,
            prng,
            last_conn: ConnId(0),
            last_wake: 0,
            one_way_us: shape.knobs.client_us,
            think_us: shape.knobs.think_us,
            moved: 0,
            moves_ppm: if shape.eventual.is_some() || shape.has_rules { MOVES_PPM } else { 0 },
            first_node: shape.byzantine.as_ref().map_or(0, |plan| plan.first_gateway),
            stopping: false,
            is_ending: false,
            are_backing_up: false,
            requests: 0,
            replies: 0,
            errors: 0,
        }
    }

    /// Returns the number of the load's clients.
    pub(crate) fn len(&self) -> usize {
        self.all.len() - 1
    }

    /// Starts the client that makes the final reads, and returns its number.
    pub(crate) fn begin_finale(&mut self, now: Micros) -> usize {
        self.finale = Some(Finale::new(&*self.load, now));
        self.len()
    }

    /// Returns the final reads once all are answered.
    pub(crate) fn final_view(&self) -> Option<&FinalView> {
        self.finale.as_ref().filter(|finale| finale.is_done()).map(Finale::view)
    }

    /// Returns the number of final reads answered so far.
    pub(crate) fn final_reads(&self) -> usize {
        self.finale.as_ref().map_or(0, |finale| finale.view().answers.len())
    }

    fn is_stopping(&self, client: usize) -> bool {
        self.stopping && client < self.len()
    }

    /// Returns the clients that await a reply, with the times of their requests.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = (usize, Micros)> + '_ {
        let waits = |(n, c): (usize, &Client)| (c.open_requests > 0).then_some((n, c.sent_at));
        self.all.iter().enumerate().filter_map(waits)
    }

    /// Returns the node and time of a client's last request.
    pub(crate) fn last_request(&self, client: usize) -> (usize, Micros) {
        (self.all[client].node, self.all[client].sent_at)
    }

    /// Whether `conn` is the client's current connection.
    pub(crate) fn is_at(&self, client: usize, conn: ConnId) -> bool {
        self.all.get(client).is_some_and(|it| it.conn == conn && it.state != State::Away)
    }

    /// Wakes a client to connect, time out or send its next request.
    pub(crate) fn wake(
        &mut self,
        client: usize,
        now: Micros,
        wake: u64,
        nodes: usize,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        if wake != 0 && self.all[client].wake != wake {
            return actions;
        }
        match self.all[client].state {
            State::Away if self.is_stopping(client) => {}
            State::Away => {
                let node =
                    self.first_node + self.prng.below((nodes - self.first_node) as u64) as usize;
                let node = self.all[client].next.take().unwrap_or(node);
                let node = if self.load.keeps_node(client) { self.all[client].node } else { node };
                let conn = self.last_conn.advance();
                let new = Client {
                    state: State::Connecting,
                    node,
                    conn,
                    sent_at: now,
                    replies: ReplyDecoder::default(),
                    last_us: [0; 2],
                    ..self.all[client]
                };
                self.all[client] = new;
                actions.push(self.send(client, now, ToNode::Connect));
                actions.push(self.wake_at(client, now + SECOND));
            }
            State::Connecting => actions.extend(self.give_up(client, now)),
            State::Open if self.all[client].open_requests > 0 => {
                let exit = self.exit(client);
                let until = self.all[client].sent_at + exit.after_us;
                // At the end of a run, every request must be answered at its first attempt.
                let is_last = self.is_stopping(client) || client == self.len();
                if now >= until && !is_last && self.load.sequential().is_none() {
                    let what = if exit.is_reset { ToNode::Leave } else { ToNode::Ended };
                    actions.push(self.send(client, now, what));
                    actions.extend(self.broken(client, now));
                } else {
                    actions.push(self.wake_at(client, until.max(now + SECOND)));
                }
            }
            State::Open => self.send_next(client, now, &mut actions),
        }
        actions
    }

    fn send_next(&mut self, client: usize, now: Micros, actions: &mut Vec<Action>) {
        if self.is_stopping(client) {
            return;
        }
        let bytes = match &mut self.finale {
            Some(finale) if client + 1 == self.all.len() => finale.next_request(),
            _ => self.load.next(client, now, &mut self.prng),
        };
        let Some(bytes) = bytes else {
            let at = now + between(&mut self.prng, MILLISECOND, 10 * MILLISECOND);
            return actions.push(self.wake_at(client, at));
        };
        let requests = count_requests(&bytes);
        self.requests += requests;
        self.all[client].open_requests += requests;
        self.all[client].sent_at = now;
        actions.push(self.send(client, now, ToNode::Bytes(bytes)));
        actions.push(self.wake_at(client, now + self.exit(client).after_us));
    }

    /// Returns when and how a client gives up waiting for its replies.
    fn exit(&self, client: usize) -> Exit {
        let after_us = self.all[client].patience_us;
        self.load.exit(client).unwrap_or(Exit { after_us, is_reset: true })
    }

    /// Closes the connection and schedules a reconnect.
    fn give_up(&mut self, client: usize, now: Micros) -> Vec<Action> {
        let leave = self.send(client, now, ToNode::Leave);
        let mut actions = vec![leave];
        actions.extend(self.broken(client, now));
        actions
    }

    fn broken(&mut self, client: usize, now: Micros) -> Vec<Action> {
        let was_open = self.all[client].state == State::Open;
        let state = &mut self.all[client];
        (state.state, state.open_requests) = (State::Away, 0);
        if was_open {
            match &mut self.finale {
                Some(finale) if client + 1 == self.all.len() => finale.disconnected(),
                _ => self.load.disconnected(client, now),
            }
        }
        let at = now + self.prng.below(RECONNECT) + 1;
        vec![self.wake_at(client, at)]
    }

    /// Handles an event from the node at the other end of `conn`.
    pub(crate) fn receive(
        &mut self,
        client: usize,
        now: Micros,
        conn: ConnId,
        what: ToClient,
    ) -> Vec<Action> {
        if !self.is_at(client, conn) {
            return Vec::new();
        }
        match what {
            ToClient::Accepted => {
                self.all[client].state = State::Open;
                let at = now + self.prng.below(self.think_us + 1);
                vec![self.wake_at(client, at)]
            }
            ToClient::Closed => self.broken(client, now),
            ToClient::Bytes(bytes) => {
                let (replies, errors) = count_replies(&mut self.all[client].replies, &bytes);
                self.replies += replies;
                self.errors += errors;
                let state = &mut self.all[client];
                state.open_requests = state.open_requests.saturating_sub(replies);
                state.next = moved_to(&bytes).filter(|_| state.open_requests == 0);
                let goes = state.next.is_some();
                match &mut self.finale {
                    Some(finale) if client + 1 == self.all.len() => {
                        // A malformed reply surfaces as a timeout of the final reads.
                        let _ = finale.reply(now, &bytes);
                    }
                    _ => self.load.reply(client, now, &bytes),
                }
                if let Some(load) = self.load.sequential() {
                    self.all[client].open_requests = load.awaits_reply(client).into();
                }
                if self.all[client].open_requests > 0 {
                    return Vec::new();
                }
                if goes {
                    self.moved += 1;
                    return self.give_up(client, now);
                } else if ppm(&mut self.prng, self.moves_ppm) && !self.are_backing_up {
                    // An archiver must stay: each eventual replica has its own log.
                    return self.give_up(client, now);
                }
                let at = now + 1 + self.prng.below(self.think_us + 1);
                vec![self.wake_at(client, at)]
            }
        }
    }

    /// Returns the arrival time of data sent to the client now.
    pub(crate) fn arrival(&mut self, client: usize, now: Micros) -> Micros {
        let way = between(&mut self.prng, self.one_way_us / 2 + 1, self.one_way_us + 1);
        let last = &mut self.all[client].last_us[1];
        *last = (now + way).max(*last);
        *last
    }

    fn send(&mut self, client: usize, now: Micros, what: ToNode) -> Action {
        let way = between(&mut self.prng, self.one_way_us / 2 + 1, self.one_way_us + 1);
        let client = &mut self.all[client];
        let at = (now + way).max(client.last_us[0]);
        client.last_us[0] = at;
        Action::Send { node: client.node, conn: client.conn, what, at }
    }

    fn wake_at(&mut self, client: usize, at: Micros) -> Action {
        self.last_wake += 1;
        self.all[client].wake = self.last_wake;
        Action::Wake { at, wake: self.last_wake }
    }
}

/// The node that a redirect names.
fn moved_to(bytes: &[u8]) -> Option<usize> {
    let address = std::str::from_utf8(bytes.strip_prefix(b"-MOVED ")?).ok()?.split(' ').nth(1)?;
    let node = address.split(':').next()?.rsplit('.').next()?.parse::<usize>().ok()?;
    node.checked_sub(1)
}

/// Counts the requests in `bytes`, which must all be complete.
fn count_requests(bytes: &[u8]) -> u64 {
    let mut requests = 0;
    let count = |_: &[&[u8]]| {
        requests += 1;
        ControlFlow::Continue(())
    };
    Decoder::new().feed(bytes, count).expect("a load sends well-formed requests");
    requests
}

/// Counts the replies that `bytes` complete, and the errors among them.
fn count_replies(decoder: &mut ReplyDecoder, bytes: &[u8]) -> (u64, u64) {
    let (mut replies, mut errors) = (0, 0);
    decoder.feed(bytes);
    // The load reports malformed replies.
    while let Ok(Some(reply)) = decoder.next_bytes() {
        replies += u64::from(reply[0] != b'>');
        errors += u64::from(reply[0] == b'-');
    }
    (replies, errors)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted() {
        assert_eq!(count_requests(b"*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\n"), 2);
        assert_eq!(count_requests(b"PING\r\nPING\r\n"), 2);
    }

    #[test]
    fn replies_are_counted_wherever_they_are_cut() {
        let stream: &[u8] = b"+OK\r\n$4\r\na\r\nb\r\n$-1\r\n*2\r\n:1\r\n*1\r\n$0\r\n\r\n-ERR x\r\n\
                              %1\r\n+a\r\n:1\r\n*0\r\n>1\r\n+p\r\n_\r\n";
        for cut in 0..stream.len() {
            let mut replies = ReplyDecoder::default();
            let (a, e) = count_replies(&mut replies, &stream[..cut]);
            let (b, f) = count_replies(&mut replies, &stream[cut..]);
            assert_eq!((a + b, e + f), (8, 1), "cut at {cut}");
        }
    }
}

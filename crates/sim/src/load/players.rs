//! Behaviour shared by the clients of all loads: send when idle, pause between requests, and stop
//! after a wrong reply.

use super::wire::{Command, Connection};
use super::{Exit, FinalView, Load, Options, Tally, Violation};
use quorate_base::prng::Prng;
use quorate_resp::Value as Reply;

/// The part of a load that generates requests and checks replies.
pub(super) trait Play {
    /// Identifies the request that a reply belongs to.
    type Tag;

    /// The name of the load in reports.
    fn name(&self) -> &'static str;

    /// Adds the requests, if any, that an idle client sends now.
    fn ask(
        &mut self,
        client: usize,
        now_us: u64,
        prng: &mut Prng,
        requests: &mut Requests<'_, Self::Tag>,
    );

    /// Handles a reply. Fails if the reply cannot be correct.
    fn hear(
        &mut self,
        client: usize,
        tag: Self::Tag,
        reply: Reply,
        now_us: u64,
    ) -> Result<(), String>;

    /// Whether this idle client skips its pause.
    fn hurries(&self, _client: usize) -> bool {
        false
    }

    /// See [`Load::exit`].
    fn exit(&self, _client: usize) -> Option<Exit> {
        None
    }

    /// See [`Load::keeps_node`].
    fn keeps_node(&self, _client: usize) -> bool {
        false
    }

    /// Handles a closed connection and its unanswered requests.
    fn lose(&mut self, client: usize, lost: Vec<Self::Tag>);

    /// See [`Load::final_requests`].
    fn final_requests(&self) -> Vec<Vec<u8>>;

    /// See [`Load::finish`]. `open` holds the unanswered requests.
    fn finish(&mut self, view: &FinalView, open: Vec<Self::Tag>) -> Result<(), Violation>;

    /// See [`Load::tally`].
    fn tally(&self) -> Tally;
}

/// The pipeline that a client is about to send.
pub(super) struct Requests<'a, T> {
    connection: &'a mut Connection<T>,
    bytes: Vec<u8>,
    /// The pause after the replies.
    pub(super) pause_us: u64,
}

impl<T> Requests<'_, T> {
    /// Adds a command whose reply is for `tag`.
    pub(super) fn send(&mut self, command: &Command, tag: T) {
        self.connection.send(&mut self.bytes, command, tag);
    }
}

struct Client<T> {
    connection: Connection<T>,
    ready_at_us: u64,
    pause_us: u64,
}

/// The clients of a load.
pub(super) struct Players<P: Play> {
    play: P,
    clients: Vec<Client<P::Tag>>,
    pause_max_us: u64,
    broken: Option<Violation>,
}

impl<P: Play> Players<P> {
    pub(super) fn new(play: P, options: &Options) -> Self {
        let client = |_| Client { connection: Connection::default(), ready_at_us: 0, pause_us: 0 };
        Self {
            play,
            clients: (0..options.clients).map(client).collect(),
            pause_max_us: options.pause_max_us,
            broken: None,
        }
    }
}

impl<P: Play> Load for Players<P> {
    fn clients(&self) -> usize {
        self.clients.len()
    }

    fn next(&mut self, client: usize, now_us: u64, prng: &mut Prng) -> Option<Vec<u8>> {
        let state = &mut self.clients[client];
        if !state.connection.is_idle() || now_us < state.ready_at_us || self.broken.is_some() {
            return None;
        }
        // Pause only half of the time.
        let pause_us = if prng.below(2) == 0 { 0 } else { prng.below(self.pause_max_us + 1) };
        let connection = &mut state.connection;
        let mut requests = Requests { connection, bytes: Vec::new(), pause_us };
        self.play.ask(client, now_us, prng, &mut requests);
        state.pause_us = requests.pause_us;
        Some(requests.bytes).filter(|bytes| !bytes.is_empty())
    }

    fn reply(&mut self, client: usize, now_us: u64, bytes: &[u8]) {
        let received = self.clients[client].connection.receive(bytes);
        let heard = received.and_then(|replies| {
            let mut replies = replies.into_iter();
            replies.try_for_each(|(tag, reply)| self.play.hear(client, tag, reply, now_us))
        });
        if let Err(why) = heard {
            let name = self.play.name();
            self.broken.get_or_insert_with(|| {
                Violation::new(format!("{name}: client {client} at {now_us} µs: {why}"))
            });
        }
        let state = &mut self.clients[client];
        if state.connection.is_idle() && !self.play.hurries(client) {
            state.ready_at_us = now_us + state.pause_us;
        }
    }

    fn disconnected(&mut self, client: usize, _now_us: u64) {
        let lost = self.clients[client].connection.reset();
        self.play.lose(client, lost.into());
    }

    fn exit(&self, client: usize) -> Option<Exit> {
        self.play.exit(client)
    }

    fn keeps_node(&self, client: usize) -> bool {
        self.play.keeps_node(client)
    }

    fn final_requests(&self) -> Vec<Vec<u8>> {
        self.play.final_requests()
    }

    fn finish(&mut self, view: &FinalView) -> Result<(), Violation> {
        self.broken.clone().map_or(Ok(()), Err)?;
        let open = self.clients.iter_mut().flat_map(|client| client.connection.reset());
        self.play.finish(view, open.collect())
    }

    fn violation(&self) -> Option<&Violation> {
        self.broken.as_ref()
    }

    fn tally(&self) -> Tally {
        self.play.tally()
    }
}

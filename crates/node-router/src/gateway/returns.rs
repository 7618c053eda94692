//! Ordered requests that go back to their client's worker without having executed.
//!
//! The leader then returns the client's later requests too. The gateway marks them as *recalled*, so
//! that the next leader does the same if they are resent.

use crate::gateway::{Gateway, is_same_client, publication_unknown};
use quorate_base::Millis;
use quorate_node_context::turn::Turn;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_protocol::ids::ConnId;
use quorate_protocol::message::{Ordering, Returned};
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::message::Place;
use quorate_protocol::replies::no_quorum;
use quorate_protocol::request::Origin;

impl Gateway {
    /// Returns the place of a new ordered request.
    #[inline]
    pub(crate) fn place_of(&mut self, origin: Origin, ordering: Ordering) -> Place {
        let client = origin.client().expect("only clients send ordered requests");
        if ordering.is_first {
            self.recalled.remove(&client);
            Place::First
        } else if self.is_recalled(client) {
            Place::Recalled
        } else {
            Place::Next
        }
    }

    #[inline]
    pub(crate) fn is_recalled(&self, client: ConnId) -> bool {
        self.recalled.contains_key(&client)
    }

    pub(crate) fn is_ordered(&self, ticket: u64) -> bool {
        self.requests.get(&ticket).is_some_and(|request| request.place.is_some())
    }

    /// Whether this is an ordered write that was resent, so that its reply may be a recorded one.
    #[inline]
    pub(crate) fn is_repeated_write(&self, ticket: u64) -> bool {
        self.requests.get(&ticket).is_some_and(|it| it.sent > 1 && it.writes && it.place.is_some())
    }

    /// Gives an ordered request back to its client's worker, and recalls the client's later ones.
    pub(crate) fn give_back(&mut self, turn: &mut Turn, ticket: u64, answer: Vec<u8>) {
        let Some((origin, proto, body)) = self.take_back(turn.now.mono, ticket) else { return };
        let client = origin.client().expect("only clients send ordered requests");
        let (_, first) = self.recalled.entry(client).or_insert((origin, u64::MAX));
        if ticket < *first {
            let unmarked = self.requests.range_mut(ticket..std::mem::replace(first, ticket));
            for (_, request) in unmarked.filter(|(_, it)| is_same_client(it.origin, origin)) {
                request.place = request.place.and(Some(Place::Recalled));
            }
        }
        turn.returned.push(Returned { origin, proto, body, answer });
    }

    /// Fails a request that cannot execute here. A guest gets the chance to execute elsewhere.
    pub(crate) fn refuse(&mut self, turn: &mut Turn, ticket: u64, why: &str) {
        let request = &self.requests[&ticket];
        if request.may_have_published() {
            self.conclude(turn, ticket, publication_unknown());
        } else if request.is_guest {
            self.give_back(turn, ticket, ShardAnswer::Moved.encode());
        } else {
            self.conclude(turn, ticket, no_quorum(why));
        }
    }

    /// Restarts the timeout of a request on which its coordinator or leader is still working.
    pub(crate) fn extend(&mut self, now: Millis, ticket: u64) {
        if let Some(deadline) = self.requests.get_mut(&ticket).and_then(|it| it.deadline.as_mut()) {
            *deadline = now + REQUEST_MS;
        }
    }
}

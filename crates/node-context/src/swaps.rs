//! What a worker knows of the `SWAPDB`s in a cluster.
//!
//! A node that was absent during a swap may still use the old numbers when it returns. So every request says
//! how many swaps its node knew of, and leaders refuse one that missed a swap of their database
//! ([`Swapping::fence`]). A command causes requests until it is answered, and other workers send them too. So
//! a node counts a swap as known only when none of its workers has a command from before it.
//!
//! A swap does not wait for keyspace events, so they carry the number that their database had at the
//! write. A leader that may have outdated numbers leaves it out ([`Swapping::is_behind`]).

use quorate_base::Millis;
use quorate_cluster::swaps::Swaps;

/// How long commands, and `SWAPDB` itself, wait for a swap to end.
/// At the bound: they get `TRYAGAIN`, and `SWAPDB` gets `UNKNOWN`.
pub const END_MS: Millis = 10_000;

const STUCK: &str = "TRYAGAIN SWAPDB of this database is still pending because the meta group \
     does not answer; the command was not executed";

const FENCED: &str =
    "TRYAGAIN SWAPDB has given this database another number; the command was not executed";

/// The swaps that a worker has heard of.
#[derive(Debug, Default)]
pub struct Swapping {
    swaps: Swaps,
    /// When this worker heard that the last swap began.
    since: Millis,
    /// The last swap before which no worker of this node has a command left.
    known: u64,
}

/// What happens to a client's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Proceed,
    Hold,
    Refuse(&'static str),
}

impl Swapping {
    /// Returns the state that the meta group has agreed on.
    pub fn agreed(&self) -> &Swaps {
        &self.swaps
    }

    /// Returns when the agreed state last changed.
    pub fn since(&self) -> Millis {
        self.since
    }

    /// Takes a new agreed state.
    pub fn follow(&mut self, swaps: Swaps, now: Millis) {
        (self.swaps, self.since) = (swaps, now);
    }

    /// Notes that no worker of this node has a command from before swap `id`. Returns whether that is new.
    pub fn on_drained(&mut self, id: u64) -> bool {
        let is_new = id > self.known;
        self.known = self.known.max(id);
        is_new
    }

    #[inline]
    pub fn is_pending(&self) -> bool {
        self.swaps.is_pending()
    }

    /// Whether some commands must wait.
    #[inline]
    pub fn holds_commands(&self) -> bool {
        self.is_pending() || self.known < self.swaps.last_id()
    }

    /// The swap count that requests carry for [`Swapping::fence`]. It includes a pending swap,
    /// since this node has stopped using the old numbers.
    pub fn swaps_known(&self) -> u64 {
        self.known
    }

    /// The error for a request whose node missed a swap of this database.
    #[inline]
    pub fn fence(&self, inside: u8, swaps_known: u64) -> Option<&'static str> {
        (swaps_known < self.swaps.last_move(inside)).then_some(FENCED)
    }

    /// Whether a request for keys shows that its node may use a newer number for their database than
    /// this worker does. `number` returns this worker's.
    #[inline]
    pub fn is_behind(&self, swaps_known: u64, number: impl Fn() -> u8) -> bool {
        swaps_known > self.swaps.ended
            && (swaps_known > self.swaps.last_id()
                || self.swaps.pending_numbers().any(|paused| paused == number()))
    }

    /// For a command on the database with this number, or, without one, on any database.
    pub fn admit(&self, number: Option<u8>, now: Millis) -> Admission {
        let is_paused = |paused| number.is_none_or(|it| it == paused);
        // After a missed swap, requests would be refused until the node has drained.
        match self.swaps.pending_numbers().any(is_paused) || self.known < self.swaps.ended {
            false => Admission::Proceed,
            true if now < self.since + END_MS => Admission::Hold,
            true => Admission::Refuse(STUCK),
        }
    }
}

//! The memory budget of a process, which its workers share.
//!
//! ```text
//! │ data, client state          │ input, replies, effects ▶   ◀ one request │ floor │
//! │◀───────────── shared: data gives way ─────────────▶│◀─────── reserve ──────────▶│
//! ```
//!
//! A request is charged before it allocates much. It may always use the *reserve*, so its limit is the same
//! however full the cache is, and waits while others use that. The *floor* stays free for short requests.
//!
//! What outlasts a turn, such as an unread reply, is *held*. Once that reaches into the reserve, the
//! budget is [`Level::Crowded`], and its holders get no more.
//!
//! Charges are estimates, so the runtime also measures the heap. What no charge explains is *unseen*, and
//! keeps large requests and log entries waiting too.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Smaller allocations are counted only afterwards.
pub const SMALL_BYTES: usize = 16 << 10;

/// How often a write's bytes exist at once, besides its input: as value, log entry, frame, message and flush.
const WRITE_COPIES: usize = 6;

/// Its input, as a message and as a request, is counted before it executes.
const INPUT_COPIES: usize = 2;

/// The same for a log entry: as pieces, frame, payload, value and flush.
pub const ENTRY_COPIES: usize = 6;

/// The same for a reply: in its buffer, which may be moved to grow, and in a message.
pub const REPLY_COPIES: usize = 3;

/// A worker publishes what it holds once that has changed by this much.
const GRAIN_BYTES: usize = 64 << 10;

/// What memory is held for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// Keys and values. The cache of them can give way.
    Data,
    /// Connections and what they register. It stays until the client gives it up.
    State,
    /// Commands that have not executed yet, here or at their leader.
    Input,
    /// Replies that clients have not read.
    Output,
    /// Writes and messages on their way to the disk or to peers.
    Work,
    /// Copies that are still to be made, which no measurement can show.
    Expected,
}

const USES: usize = 6;

/// How full the budget is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The largest request fits.
    #[default]
    Calm,
    /// Clients that hold memory wait.
    Crowded,
    /// All commands on data wait.
    Exhausted,
}

/// The budget.
#[derive(Debug)]
pub struct Budget {
    bytes: usize,
    /// An eighth of what a full cache leaves. The floor has one, the reserve seven, and one is shared.
    part: usize,
    used: [AtomicUsize; USES],
    unseen: AtomicUsize,
}

impl Budget {
    /// Creates a budget of `bytes`, of which the cache should get `data_bytes`.
    pub fn new(bytes: usize, data_bytes: usize) -> Arc<Self> {
        let left = bytes.saturating_sub(with_slack(data_bytes)).max(bytes / 8);
        Arc::new(Self { bytes, part: left / 8, used: Default::default(), unseen: 0.into() })
    }

    /// Creates a budget that nothing exhausts.
    pub fn unlimited() -> Arc<Self> {
        Self::new(usize::MAX / 4, 0)
    }

    /// Creates an unused budget of the same size, for another process.
    pub fn like(&self) -> Arc<Self> {
        Arc::new(Self { used: Default::default(), unseen: 0.into(), ..*self })
    }

    /// Returns the most that one request may be charged.
    pub fn request_bytes_max(&self) -> usize {
        6 * self.part
    }

    /// Returns the most that one request may send or write.
    pub fn write_bytes_max(&self) -> usize {
        self.request_bytes_max() / (WRITE_COPIES + INPUT_COPIES)
    }

    /// Returns the most that one request may load or reply.
    pub fn read_bytes_max(&self) -> usize {
        self.request_bytes_max() / REPLY_COPIES
    }

    /// Returns the most that all clients together may register: half of what is shared.
    pub fn state_bytes_max(&self) -> usize {
        (self.bytes - self.reserve()) / 2
    }

    /// Returns what the cache may keep now, with a margin for the growth of the other uses.
    pub fn data_room(&self) -> usize {
        let others = self.used(Use::State) + self.in_transit() / 4 * 5;
        (self.bytes - self.reserve()).saturating_sub(others) / 9 * 8
    }

    /// Returns what all workers hold for one use.
    pub fn used(&self, what: Use) -> usize {
        self.used[what as usize].load(Relaxed)
    }

    /// Returns what is held for requests, and will be freed without anybody's help.
    pub fn in_transit(&self) -> usize {
        [Use::Input, Use::Output, Use::Work, Use::Expected].map(|it| self.used(it)).iter().sum()
    }

    /// Returns what a request can be charged now.
    pub fn room(&self) -> usize {
        self.really_free().saturating_sub(self.part)
    }

    /// Whether work that has already been accepted fits now. It may use the floor.
    pub fn has_free(&self, bytes: usize) -> bool {
        bytes <= self.really_free()
    }

    /// Takes a measurement of the memory that the budget covers.
    pub fn on_measured(&self, bytes: usize) {
        let allocated = self.in_transit().saturating_sub(self.used(Use::Expected));
        let seen = self.bytes - self.free(allocated);
        self.unseen.store(bytes.saturating_sub(seen), Relaxed);
    }

    /// Counts memory that its owner has allocated already, until the result is dropped.
    pub fn hold(self: &Arc<Self>, bytes: usize) -> Option<Charge> {
        (bytes > SMALL_BYTES).then(|| self.count(Use::Work, bytes))
    }

    /// Likewise for memory that will be allocated.
    pub fn expect(self: &Arc<Self>, bytes: usize) -> Option<Charge> {
        (bytes > SMALL_BYTES).then(|| self.count(Use::Expected, bytes))
    }

    fn count(self: &Arc<Self>, what: Use, bytes: usize) -> Charge {
        self.used[what as usize].fetch_add(bytes, Relaxed);
        Charge { budget: Arc::clone(self), what, bytes }
    }

    fn level(&self) -> Level {
        let in_transit = self.in_transit();
        // Input gets no room of an empty cache: it multiplies as it executes, as does that of other nodes.
        let is_input_small = self.used(Use::Input) <= self.part;
        // Unseen memory may never be freed, so it slows clients only when it leaves no room for a request.
        if self.free(in_transit) >= self.reserve()
            && self.really_free() >= 2 * self.part
            && is_input_small
        {
            Level::Calm
        // Only commands that execute free their input.
        } else if self.free(in_transit.saturating_sub(self.used(Use::Input))) >= self.part / 2 {
            Level::Crowded
        } else {
            Level::Exhausted
        }
    }

    /// Data that fails to give way must not stop all requests, so it never counts against their eight parts.
    fn free(&self, in_transit: usize) -> usize {
        let settled = with_slack(self.used(Use::Data)) + self.used(Use::State);
        (self.bytes - settled.min(self.bytes - 8 * self.part)).saturating_sub(in_transit)
    }

    fn really_free(&self) -> usize {
        self.free(self.in_transit()).saturating_sub(self.unseen.load(Relaxed))
    }

    fn reserve(&self) -> usize {
        7 * self.part
    }
}

/// Adds what the allocator loses between small values.
fn with_slack(data_bytes: usize) -> usize {
    data_bytes.saturating_add(data_bytes / 8)
}

/// Memory that counts until this is dropped.
#[derive(Debug)]
pub struct Charge {
    budget: Arc<Budget>,
    what: Use,
    bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.used[self.what as usize].fetch_sub(self.bytes, Relaxed);
    }
}

/// Bytes that many clients get, and that count once.
#[derive(Clone, Debug)]
pub struct SharedBytes(Arc<(Vec<u8>, Charge)>);

impl SharedBytes {
    /// Counts `bytes` until the last clone is dropped.
    pub fn new(budget: &Arc<Budget>, bytes: Vec<u8>) -> Self {
        let charge = budget.count(Use::Work, bytes.len());
        Self(Arc::new((bytes, charge)))
    }
}

impl std::ops::Deref for SharedBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0.0
    }
}

/// Why a request gets no more memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// It exceeds [`Budget::request_bytes_max`].
    Never,
    /// Other requests have the memory. It would have been charged this much in all.
    Now(usize),
}

impl Shortage {
    /// Returns the error reply.
    pub fn text(self) -> &'static str {
        match self {
            Self::Never => {
                "OOM the request needs more memory than this node's limit allows, and has changed \
                 nothing; split it into smaller ones"
            }
            Self::Now(_) => {
                "OOM other requests use the memory that this one needs; it has changed nothing, so \
                 try again"
            }
        }
    }
}

/// One worker's use of the budget.
#[derive(Debug)]
pub struct Account {
    budget: Arc<Budget>,
    held: [Cell<usize>; USES],
    published: [Cell<usize>; USES],
    level: Cell<Level>,
    /// The charges of this turn, which [`Use::Work`] includes.
    turn: Cell<usize>,
    /// Those of the running request.
    request: Cell<RequestCharges>,
    shortage: Cell<Option<Shortage>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct RequestCharges {
    all: usize,
    replies: usize,
    /// Short replies that are not charged yet.
    loose: usize,
}

impl Account {
    /// Opens an account.
    pub fn new(budget: Arc<Budget>) -> Self {
        let (held, published, level, turn, request, shortage) = Default::default();
        Self { budget, held, published, level, turn, request, shortage }
    }

    /// Returns the budget.
    pub fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    /// Returns the level when this worker last looked.
    #[inline]
    pub fn level(&self) -> Level {
        self.level.get()
    }

    /// Records that one holder has changed from `old` to `new` bytes.
    #[inline]
    pub fn change(&self, what: Use, old: usize, new: usize) {
        if old != new {
            self.set(what, self.held[what as usize].get() + new - old);
        }
    }

    /// Records all that this worker holds for one use.
    #[inline]
    pub fn set(&self, what: Use, bytes: usize) {
        self.held[what as usize].set(bytes);
        if bytes.abs_diff(self.published[what as usize].get()) > GRAIN_BYTES {
            self.publish(what as usize, bytes);
            self.look();
        }
    }

    /// Returns what all workers hold for one use, this one's part exactly.
    pub fn used(&self, what: Use) -> usize {
        let (held, published) = (&self.held[what as usize], &self.published[what as usize]);
        self.budget.used(what) - published.get() + held.get()
    }

    /// Starts counting towards the limit of one request.
    #[inline]
    pub fn begin_request(&self) {
        self.request.take();
        self.shortage.take();
    }

    /// Charges the running request before it allocates `bytes`.
    #[inline]
    pub fn charge(&self, bytes: usize) -> Result<(), Shortage> {
        if bytes <= SMALL_BYTES { Ok(()) } else { self.charge_large(bytes) }
    }

    /// Charges it before it writes `bytes`.
    #[inline]
    pub fn charge_write(&self, bytes: usize) -> Result<(), Shortage> {
        if bytes <= SMALL_BYTES {
            Ok(())
        } else if bytes > self.budget.write_bytes_max() {
            self.charge_large(usize::MAX)
        } else {
            self.charge_large(bytes * WRITE_COPIES)
        }
    }

    /// Charges it before its reply grows by `bytes`.
    pub fn charge_reply(&self, bytes: usize) -> Result<(), Shortage> {
        let bytes = bytes.saturating_mul(REPLY_COPIES);
        self.charge_large(bytes)?;
        self.request.update(|it| RequestCharges { replies: it.replies + bytes, ..it });
        Ok(())
    }

    /// Counts the uncharged start of one of a transaction's replies, since there may be many.
    #[inline]
    pub fn count_reply(&self, bytes: usize) -> Result<(), Shortage> {
        let loose = self.request.get().loose + bytes.min(SMALL_BYTES);
        let is_due = loose > SMALL_BYTES;
        self.request.update(|it| RequestCharges { loose: if is_due { 0 } else { loose }, ..it });
        if is_due { self.charge_reply(loose) } else { Ok(()) }
    }

    /// Returns the charges for replies so far, a mark for [`Self::refund_replies`].
    #[inline]
    pub fn reply_mark(&self) -> (usize, usize) {
        (self.request.get().replies, self.request.get().loose)
    }

    /// Takes back the charges for the replies since `mark`, which were freed.
    #[inline]
    pub fn refund_replies(&self, (replies, loose): (usize, usize)) {
        let request = self.request.get();
        let bytes = request.replies - replies;
        self.request.set(RequestCharges { all: request.all - bytes, replies, loose });
        self.refund(bytes);
    }

    /// Returns why a charge of the running request has failed.
    #[inline]
    pub fn shortage(&self) -> Option<Shortage> {
        self.shortage.get()
    }

    /// Takes back all charges of a request that has left nothing behind.
    pub fn cancel_request(&self) {
        self.refund(self.request.take().all);
    }

    /// Ends the turn's charges. What they paid for is freed, or its holder counts it.
    pub fn end_turn(&self) {
        self.begin_request();
        self.refund(self.turn.get());
        self.look();
    }

    #[cold]
    fn charge_large(&self, bytes: usize) -> Result<(), Shortage> {
        let all = self.request.get().all.saturating_add(bytes);
        let shortage = if all > self.budget.request_bytes_max() {
            Shortage::Never
        } else {
            // Adding first keeps two workers from taking the same room.
            self.budget.used[Use::Work as usize].fetch_add(bytes, Relaxed);
            self.turn.update(|it| it + bytes);
            if self.budget.really_free() >= self.budget.part {
                self.request.update(|it| RequestCharges { all, ..it });
                return Ok(());
            }
            self.refund(bytes);
            Shortage::Now(all)
        };
        self.shortage.set(Some(shortage));
        Err(shortage)
    }

    #[inline]
    fn refund(&self, bytes: usize) {
        if bytes > 0 {
            self.budget.used[Use::Work as usize].fetch_sub(bytes, Relaxed);
            self.turn.update(|it| it - bytes);
        }
    }

    fn publish(&self, what: usize, bytes: usize) {
        let change = bytes.wrapping_sub(self.published[what].replace(bytes));
        self.budget.used[what].fetch_add(change, Relaxed);
    }

    /// Updates [`Self::level`], which other workers change.
    pub fn look(&self) {
        self.level.set(self.budget.level());
    }
}

impl Default for Account {
    fn default() -> Self {
        Self::new(Budget::unlimited())
    }
}

/// A clone is a new account with the same budget.
impl Clone for Account {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.budget))
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.refund(self.turn.get());
        (0..USES).for_each(|what| self.publish(what, 0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Two workers. A full cache leaves 80 MiB, so a request may take 60.
    fn workers() -> [Account; 2] {
        let account = Account::new(Budget::new(152 * MIB, 64 * MIB));
        account.set(Use::Data, 64 * MIB);
        [account.clone(), account]
    }

    #[test]
    fn a_request_waits_for_others_or_never_fits() {
        let [a, b] = workers();
        assert_eq!(a.charge(61 * MIB), Err(Shortage::Never));
        assert_eq!(a.charge_write(8 * MIB), Err(Shortage::Never));
        assert_eq!((a.charge_write(7 * MIB), a.charge(18 * MIB)), (Ok(()), Ok(())));
        assert_eq!(a.charge(MIB), Err(Shortage::Never));
        assert_eq!(b.charge(11 * MIB), Err(Shortage::Now(11 * MIB)));
        assert_eq!(b.charge(10 * MIB), Ok(()));
        a.end_turn();
        b.begin_request();
        assert_eq!(b.charge(60 * MIB), Ok(()));
        let budget = Arc::clone(a.budget());
        drop([a, b]);
        assert_eq!((budget.in_transit(), budget.used(Use::Data)), (0, 0));
    }

    #[test]
    fn data_gives_way_to_what_clients_hold() {
        let [a, b] = workers();
        assert!(a.budget().data_room() >= 64 * MIB);
        a.set(Use::Output, 20 * MIB);
        assert_eq!(a.level(), Level::Crowded);
        b.set(Use::Data, a.budget().data_room());
        assert_eq!(b.level(), Level::Calm);
        a.change(Use::Input, 0, 200 * MIB);
        assert_eq!(a.level(), Level::Crowded);
        a.set(Use::Output, 100 * MIB);
        assert_eq!(a.level(), Level::Exhausted);
    }

    #[test]
    fn memory_that_only_a_measurement_shows_keeps_large_requests_waiting() {
        let [a, _] = workers();
        a.budget().on_measured(112 * MIB);
        assert_eq!((a.charge(40 * MIB), a.level()), (Err(Shortage::Now(40 * MIB)), Level::Calm));
        a.budget().on_measured(152 * MIB);
        a.end_turn();
        assert_eq!((a.charge(SMALL_BYTES), a.level()), (Ok(()), Level::Crowded));
        a.budget().on_measured(70 * MIB);
        assert_eq!(a.charge(60 * MIB), Ok(()));
    }

    #[test]
    fn input_gets_no_room_of_an_empty_cache() {
        let account = Account::new(Budget::new(152 * MIB, 64 * MIB));
        account.set(Use::Input, 10 * MIB);
        assert_eq!(account.level(), Level::Calm);
        account.set(Use::Input, 11 * MIB);
        assert_eq!(account.level(), Level::Crowded);
    }

    #[test]
    fn short_replies_add_up_unless_they_are_freed() {
        let [a, _] = workers();
        for _ in 0..100_000 {
            let mark = a.reply_mark();
            a.count_reply(10_000).unwrap();
            a.refund_replies(mark);
        }
        assert!((0..100_000).any(|_| a.count_reply(1_000).is_err()));
    }
}

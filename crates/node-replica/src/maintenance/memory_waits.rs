//! The requests that wait until others have freed the memory that they need.
//!
//! Such a request has failed without effect, and waits like one whose data is on disk. It is recognised by its
//! arguments, so equal requests wait without failing first.

use quorate_base::Millis;
use quorate_base::budget::Budget;
use quorate_base::hash::hash64;
use quorate_data::Spec;
use std::collections::BTreeMap;

/// How long requests wait while none of them gets its memory. Stalled clients are closed sooner.
/// At the bound: they get `OOM`.
const TIMEOUT_MS: Millis = 3_000;

/// How long a request may get its memory and lose it again, as when its own data takes that.
/// At the bound: it gets `OOM`.
const ATTEMPTS_MS: Millis = 2 * TIMEOUT_MS;

/// The arguments, and the bytes of each, that identify a request. A collision only adds a wait.
const HASHED: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct MemoryWaits {
    wanted: BTreeMap<Identity, Wanted>,
    /// When a request last got its memory.
    progress_at: Millis,
}

#[derive(Debug)]
struct Wanted {
    bytes: usize,
    since: Millis,
    asked_at: Millis,
    /// It has passed [`MemoryWaits::holds`] since it last failed. Requests without keys bypass that.
    was_asked: bool,
}

impl MemoryWaits {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.wanted.is_empty()
    }

    /// Whether some request would fit in `room`.
    pub(crate) fn has_fitting(&self, room: usize) -> bool {
        self.wanted.values().any(|it| it.bytes <= room)
    }

    /// Notes that a request needs at least `bytes`. Returns false if its wait for as much has timed out.
    pub(crate) fn add(&mut self, now: Millis, budget: &Budget, id: Identity, bytes: usize) -> bool {
        let new = Wanted { bytes: 0, since: now, asked_at: now, was_asked: false };
        let wanted = self.wanted.entry(id).or_insert(new);
        if bytes <= wanted.bytes {
            if now >= wanted.since + ATTEMPTS_MS {
                // Equal requests go on waiting.
                wanted.since = now;
                return false;
            }
            // Another worker may have taken the room first.
            let was_asked = std::mem::take(&mut wanted.was_asked);
            return was_asked && now < wanted.since.max(self.progress_at) + TIMEOUT_MS;
        }
        // A reply fails where the room ends, so doubling keeps the attempts few.
        wanted.bytes = bytes.max(2 * wanted.bytes).min(budget.request_bytes_max());
        true
    }

    /// Whether a request should wait on.
    pub(crate) fn holds(&mut self, now: Millis, budget: &Budget, id: Identity) -> bool {
        let Some(wanted) = self.wanted.get_mut(&id) else { return false };
        (wanted.asked_at, wanted.was_asked) = (now, true);
        if wanted.bytes <= budget.room() {
            self.progress_at = now;
            return false;
        }
        now < wanted.since.max(self.progress_at) + TIMEOUT_MS
    }

    /// Forgets the requests that no longer ask.
    pub(crate) fn age(&mut self, now: Millis) {
        self.wanted.retain(|_, it| now < it.asked_at + TIMEOUT_MS / 4);
    }
}

/// What a command or transaction is recognised by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Identity(u64);

impl Identity {
    pub(crate) fn of<'k>(calls: &[(&Spec, impl AsRef<[&'k [u8]]>)]) -> Self {
        let add =
            |hash: u64, arg: &&[u8]| hash64(hash ^ arg.len() as u64, &arg[..arg.len().min(HASHED)]);
        let args = calls.iter().flat_map(|(_, args)| args.as_ref());
        Self(args.clone().take(HASHED).fold(args.count() as u64, add))
    }
}

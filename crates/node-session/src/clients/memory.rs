//! Charges client state to the memory budget: subscriptions, tracking prefixes, watched keys, blocked
//! commands and queued transactions. Unlike buffers, it stays until its client gives it up, so a client that asks for too much
//! gets `OOM` instead of waiting.

use quorate_base::budget::{Account, Budget, Use};

/// Overhead per stored name.
const NAME_OVERHEAD_BYTES: usize = 96;

/// The memory of an idle connection, in the node and in its runtime.
pub(crate) const CONNECTION_BYTES: usize = 3 << 10;

const CLIENT_FULL: &str = "OOM This connection has too many subscriptions, watched keys, \
     tracking prefixes, or queued or blocking commands for the memory of this node";
const NODE_FULL: &str = "OOM The clients of this node together have too many subscriptions, watched \
                         keys, tracking prefixes, or queued or blocking commands for its memory";

/// The bytes that one client is charged.
#[derive(Debug, Default)]
pub struct Charges {
    pub(crate) subscriptions: usize,
    pub prefixes: usize,
    pub(crate) watched: usize,
    pub(crate) queued: usize,
    /// The arguments of the command that it waits in.
    pub(crate) blocked: usize,
    /// The sum as its worker last noted it.
    noted: usize,
}

/// Returns the memory for a name stored in `places` places.
pub fn cost(name: &[u8], places: usize) -> usize {
    (name.len() + NAME_OVERHEAD_BYTES) * places
}

/// Returns the state that one client may have.
/// At the bound: `SUBSCRIBE`, `WATCH`, `CLIENT TRACKING` and commands in `MULTI` get `OOM`.
pub(crate) fn client_bytes_max(budget: &Budget) -> usize {
    (budget.state_bytes_max() / 2).min(budget.write_bytes_max())
}

impl Charges {
    /// Checks that the client may use `bytes` more. The caller charges them.
    pub fn admit(&mut self, memory: &Account, bytes: usize) -> Result<(), &'static str> {
        self.note(memory);
        if self.noted + bytes > client_bytes_max(memory.budget()) {
            Err(CLIENT_FULL)
        } else if self.noted + bytes > CONNECTION_BYTES
            && memory.used(Use::State) + bytes > memory.budget().state_bytes_max()
        {
            Err(NODE_FULL)
        } else {
            Ok(())
        }
    }

    /// Brings the account up to date.
    #[inline]
    pub(crate) fn note(&mut self, memory: &Account) {
        let bytes = self.subscriptions + self.prefixes + self.watched + self.queued + self.blocked;
        memory.change(Use::State, std::mem::replace(&mut self.noted, bytes), bytes);
    }

    /// Releases the charges of a disconnected client.
    pub(crate) fn forget(&self, memory: &Account) {
        memory.change(Use::State, self.noted + CONNECTION_BYTES, 0);
    }
}

//! The condition of the node's disk.

/// What the runtime last reported about the disk.
#[derive(Debug, Default)]
pub struct Disk {
    /// Writes that need more space are rejected.
    pub is_full: bool,
    /// `None` until the first report.
    pub free_bytes: Option<u64>,
    /// See [`Event::ReserveUsed`](quorate_protocol::event::Event::ReserveUsed).
    pub reserve_used: bool,
    /// Writes wait until the tables have caught up with the journal.
    pub throttled: bool,
}

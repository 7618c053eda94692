//! The interface through which a backup that runs inside a node's process reaches that node.

use std::net::TcpStream;

/// A node in which an archiver runs.
pub trait Host {
    /// A connection with it that needs no password.
    fn connect(&self) -> Result<TcpStream, String>;

    /// An error if nothing more may be written to its disk.
    fn check_room(&self) -> Result<(), String>;
}

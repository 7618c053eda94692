//! The interface through which a backup that runs inside a node's process reaches that node.

use std::net::TcpStream;

/// A node in which an archiver runs.
pub trait Host: Sync {
    /// Opens a connection to the node that needs no password.
    fn connect(&self) -> Result<TcpStream, String>;

    /// Fails if the node's disk has too little free space.
    fn check_free_space(&self) -> Result<(), String>;

    /// Whether the node's stop waits for this backup.
    fn is_stopping(&self) -> bool;
}

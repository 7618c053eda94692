//! What the tests and benchmarks that run real servers share. The product does not depend on it.

mod ports;
mod process;
mod relay;

pub use ports::{free_address, free_addresses};
pub use process::{Process, Signal, Start};
pub use relay::{Relay, Route};

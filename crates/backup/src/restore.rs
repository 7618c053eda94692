//! Rebuilds the tables of all shards from a repository. The caller supplies the store.
//!
//! ```text
//! time.rs    parses and formats points in time
//! source.rs  selects a backup and reads its records
//! tables.rs  replays the records into tables
//! ```

mod source;
mod tables;
pub mod time;

pub use source::{RestorePoint, Source};
pub use tables::Tables;

//! Requests to eventual shards: which replica gets them, session guarantees, and the commands that need
//! consensus. The replicas themselves are in `quorate_node_replica::eventual`.

pub mod migration;
pub mod routing;
pub mod sessions;

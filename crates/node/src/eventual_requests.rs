//! Requests to eventual shards: which replica gets them, session guarantees, and the commands that need
//! consensus. The replicas themselves are in `quorate_node_replica::eventual`.

pub(crate) mod messages;
pub(crate) mod migration;
pub(crate) mod routing;
pub(crate) mod sessions;
pub(crate) mod tokens;

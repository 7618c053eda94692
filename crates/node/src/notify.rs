//! Messages that clients receive without a request: pub/sub, keyspace events and the invalidations of
//! client-side caching.

pub(crate) mod events;
pub(crate) mod listeners;
pub(crate) mod pubsub;
pub(crate) mod subscribers;
pub(crate) mod tracking;

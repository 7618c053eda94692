//! Opens the stream at a key, to read or to change it.

use crate::db::Db;
use crate::error::Error;
use crate::types::stream::{Editor, View};
use crate::value::entry::Kind;

impl<'a> View<'a> {
    /// The stream at `key`, or `WRONGTYPE`.
    pub(super) fn open(db: &'a mut Db, key: &[u8]) -> Result<Option<Self>, Error> {
        Ok(db.coll(key, Kind::Stream)?.map(Self::new))
    }
}

impl<'a> Editor<'a> {
    /// Opens the stream at `key`, which may be absent, or `WRONGTYPE`.
    pub(super) fn open(db: &'a mut Db, key: &[u8]) -> Result<Self, Error> {
        let coll = db.open(key, Kind::Stream)?;
        Ok(Self::new(coll))
    }

    /// Opens the stream for a change to groups or metadata, which WATCH ignores as in Redis.
    /// Creating the stream still triggers WATCH.
    pub(super) fn open_quietly(db: &'a mut Db, key: &[u8]) -> Result<Self, Error> {
        let mut coll = db.open(key, Kind::Stream)?;
        coll.be_quiet();
        Ok(Self::new(coll))
    }

    /// Like [`Self::open_quietly`], but wakes no blocked command either. For changes to consumers,
    /// deliveries and acknowledgements.
    pub(super) fn open_silently(db: &'a mut Db, key: &[u8]) -> Result<Self, Error> {
        let mut coll = db.open(key, Kind::Stream)?;
        coll.be_quiet();
        coll.wake_nobody();
        Ok(Self::new(coll))
    }
}

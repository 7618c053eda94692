//! The sessions from which a gateway allocates request ids.
//!
//! A shard keeps a bounded number of outcomes per session, starting at the oldest unanswered
//! request, and expires idle sessions. A blocking command can stay unanswered for days and must
//! still be recognized after a failover, so blocking commands have their own session.

use quorate_base::Millis;
use quorate_data::requests::{IDLE_MS, REMEMBERED_MAX, RequestId};
use std::collections::BTreeSet;

/// The session is replaced once this many ids follow its oldest blocked command.
const PINNED_MAX: u64 = REMEMBERED_MAX as u64 / 2;

/// The keepalive interval while a command is blocked.
const REFRESH_MS: Millis = IDLE_MS / 4;

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    plain: Option<Session>,
    waiting: Option<Session>,
}

#[derive(Debug)]
pub struct Session {
    id: u64,
    open: bool,
    /// The ticket of the request that opens it, while that is on its way.
    opening: Option<u64>,
    last_number: u64,
    /// Numbers that are not answered.
    pending: BTreeSet<u64>,
    used: Millis,
}

impl Sessions {
    fn all(&mut self) -> [&mut Option<Session>; 2] {
        [&mut self.plain, &mut self.waiting]
    }

    fn find(&mut self, id: u64) -> Option<&mut Session> {
        self.all().into_iter().flatten().find(|session| session.id == id)
    }

    /// Allocates a request id. Returns `None` until a session is open.
    pub(crate) fn name(&mut self, waits: bool, now: Millis) -> Option<RequestId> {
        let entry = if waits { &mut self.waiting } else { &mut self.plain };
        let is_pinned = |session: &mut Session| {
            let first = session.pending.first();
            waits && first.is_some_and(|first| session.last_number - first > PINNED_MAX)
        };
        entry.take_if(is_pinned);
        let session = entry.as_mut().filter(|session| session.open)?;
        session.used = now;
        session.last_number += 1;
        session.pending.insert(session.last_number);
        Some(RequestId { session: session.id, number: session.last_number })
    }

    /// Starts opening a session with request `ticket`; a new one gets the id `fresh`. Returns
    /// `None` if it is already being opened.
    pub(crate) fn begin(
        &mut self,
        waits: bool,
        fresh: u64,
        ticket: u64,
        now: Millis,
    ) -> Option<u64> {
        let entry = if waits { &mut self.waiting } else { &mut self.plain };
        let session = entry.get_or_insert(Session {
            id: fresh,
            open: false,
            opening: None,
            last_number: 0,
            pending: BTreeSet::new(),
            used: now,
        });
        let begins = session.opening.is_none();
        session.opening.get_or_insert(ticket);
        begins.then_some(session.id)
    }

    /// Whether the request with this ticket has opened a session.
    pub(crate) fn opened(&mut self, ticket: u64) -> bool {
        let mut all = self.all().into_iter().flatten();
        let Some(session) = all.find(|session| session.opening == Some(ticket)) else {
            return false;
        };
        (session.open, session.opening) = (true, None);
        true
    }

    /// Releases a request id that will not be sent again.
    pub(crate) fn conclude(&mut self, id: RequestId) {
        if let Some(session) = self.find(id.session) {
            session.pending.remove(&id.number);
        }
    }

    /// Returns the number up to which all requests of the session are answered.
    pub(crate) fn floor(&mut self, id: RequestId) -> u64 {
        let first = self.find(id.session).and_then(|session| session.pending.first());
        first.map_or(0, |first| first - 1)
    }

    /// Abandons a session, so that later requests open a new one.
    pub(crate) fn leave(&mut self, id: u64) {
        self.all().into_iter().for_each(|entry| drop(entry.take_if(|session| session.id == id)));
    }

    /// Abandons the sessions whose opening is unconfirmed.
    pub(crate) fn leave_unopened(&mut self) {
        self.all().into_iter().for_each(|entry| drop(entry.take_if(|s| s.opening.is_some())));
    }

    /// Returns when the next keepalive is due.
    pub(crate) fn refresh_at(&self) -> Option<Millis> {
        let waits = |session: &&Session| session.open && !session.pending.is_empty();
        self.waiting.as_ref().filter(waits).map(|session| session.used + REFRESH_MS)
    }

    /// Returns the blocking session if its keepalive, a repeated open request, is due.
    pub(crate) fn refresh(&mut self, now: Millis) -> Option<u64> {
        self.refresh_at().filter(|at| *at <= now)?;
        let session = self.waiting.as_mut()?;
        session.used = now;
        Some(session.id)
    }
}

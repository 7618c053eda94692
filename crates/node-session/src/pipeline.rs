//! A connection's ordered requests, from their arrival until their replies (`pipeline/ordered.rs`).

pub mod barriers;
pub mod in_flight;
pub mod ordered;
pub mod snapshot_reads;

use quorate_base::{Millis, ShardId};
use quorate_protocol::ids::ReplyId;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::Args;
use quorate_resp::{ErrorCode, Proto};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How often a returned request is sent again without a pause.
/// At the bound: it waits before each further attempt, until the request timeout.
const QUICK_RETURNS_MAX: u32 = 3;

const RETRY_MS: Millis = 20;

#[derive(Debug, Default)]
pub struct Pipeline {
    /// The shard that has the requests in flight, and their reply ids.
    target: Target,
    sent: VecDeque<ReplyId>,
    /// Requests that were returned or could not follow those in flight, by reply id.
    unsent: BTreeMap<ReplyId, Unsent>,
    /// `PUBLISH` commands that wait for the earlier replies.
    messages: VecDeque<(ReplyId, Args)>,
    /// The last of them that was published. No request up to it is under way, but some may lack their count.
    published: ReplyId,
    /// The last request that has, or may have, executed.
    executed: ReplyId,
    stall: Option<Stall>,
    gathering: Gathering,
    attempt: Option<Box<snapshot_reads::Attempt>>,
}

/// Whether the first requests of an input are kept until it is clear which shards they need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Gathering {
    #[default]
    Off,
    /// The input has several commands, and none was a request so far.
    Begun,
    /// The kept requests all need only this shard.
    For(ShardId),
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Target {
    pub(crate) shard: ShardId,
    /// It was chosen for a contended key.
    pub(crate) is_contended: bool,
    /// A request that went there may change data.
    pub(crate) has_writes: bool,
}

#[derive(Debug)]
pub(crate) struct Unsent {
    pub(crate) proto: Proto,
    pub(crate) body: Body,
    pub(crate) route: Route,
}

impl Unsent {
    /// Makes a plain command of a bounded read, and returns its first shard.
    fn promote(&mut self) -> Option<ShardId> {
        let (Body::Stale(read), &(Route::Shard(shard) | Route::Snapshot(shard))) =
            (&self.body, &self.route)
        else {
            return None;
        };
        (self.body, self.route) = (Body::Command(read.args.clone()), Route::Usual);
        Some(shard)
    }
}

/// Where a request goes if it is the first in flight.
#[derive(Debug)]
pub(crate) enum Route {
    Usual,
    /// To one of its own shards, although a key is contended.
    Own,
    /// To this shard, which has its keys.
    Shard(ShardId),
    /// To the local replicas of this shard and others.
    Snapshot(ShardId),
    /// To this coordinator, because the next requests need other shards.
    Spanning(ShardId),
    /// To this coordinator, which has a contended key.
    Contended(ShardId),
    /// This node executes it, with these undeclared keys.
    Here(BTreeSet<Vec<u8>>),
}

/// The attempts since the last reply.
#[derive(Clone, Copy, Debug)]
struct Stall {
    since: Millis,
    reply_id: ReplyId,
    attempts: u32,
    last: Millis,
}

/// What to do with the oldest unsent request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    Send,
    WaitUntil(Millis),
    Overtaken,
    Late,
}

impl Pipeline {
    /// Whether a later command would overtake something unless it is ordered too.
    #[inline]
    pub(crate) fn is_busy(&self) -> bool {
        !self.sent.is_empty() || self.has_unsent()
    }

    #[inline]
    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty() || !self.messages.is_empty()
    }

    #[inline]
    pub(crate) fn has_messages(&self) -> bool {
        !self.messages.is_empty()
    }

    #[inline]
    pub(crate) fn target(&self) -> Option<Target> {
        (!self.sent.is_empty()).then_some(self.target)
    }

    #[inline]
    pub(crate) fn on_sent(&mut self, reply_id: ReplyId, target: Target) {
        self.target = target;
        self.sent.push_back(reply_id);
    }

    /// Returns whether the request was in flight.
    #[inline]
    pub(crate) fn remove_sent(&mut self, reply_id: ReplyId) -> bool {
        if self.sent.pop_front_if(|first| *first == reply_id).is_some() {
            return true;
        }
        self.sent.binary_search(&reply_id).is_ok_and(|at| self.sent.remove(at).is_some())
    }

    #[inline]
    pub(crate) fn on_reply(&mut self, reply_id: ReplyId, reply: &[u8]) {
        let is_refusal = || {
            matches!(ErrorCode::of_reply(reply), Some(ErrorCode::NoQuorum | ErrorCode::TryAgain))
        };
        if self.remove_sent(reply_id) && !is_refusal() {
            (self.executed, self.stall) = (self.executed.max(reply_id), None);
        }
    }

    #[inline]
    pub(crate) fn gathering(&self) -> Gathering {
        self.gathering
    }

    /// Returns the earlier state.
    #[inline]
    pub(crate) fn set_gathering(&mut self, gathering: Gathering) -> Gathering {
        std::mem::replace(&mut self.gathering, gathering)
    }

    pub(crate) fn route_first(&mut self, route: Route) {
        self.unsent.first_entry().expect("a request is unsent").get_mut().route = route;
    }

    pub(crate) fn keep(&mut self, reply_id: ReplyId, request: Unsent) {
        self.unsent.insert(reply_id, request);
    }

    #[inline]
    pub(crate) fn first_unsent(&self) -> Option<ReplyId> {
        self.unsent.keys().next().copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.sent.len() + self.unsent.len() + self.messages.len()
    }

    /// Counts the requests and messages after `reply_id` that wait for their turn.
    pub(crate) fn held_after(&self, reply_id: ReplyId) -> usize {
        self.unsent.range(reply_id..).count()
            + self.messages.iter().filter(|it| it.0 > reply_id).count()
    }

    pub(crate) fn pop_unsent(&mut self) -> Option<(ReplyId, Unsent)> {
        self.unsent.pop_first()
    }

    /// Makes plain commands of the bounded reads, which are always the last unsent requests. Returns
    /// whether there were some, and no others.
    pub(crate) fn promote_reads(&mut self, mut on_each: impl FnMut(ShardId)) -> bool {
        for request in self.unsent.values_mut().rev() {
            let Some(shard) = request.promote() else { return false };
            on_each(shard);
        }
        !self.unsent.is_empty()
    }

    pub(crate) fn keep_message(&mut self, reply_id: ReplyId, args: Args) {
        self.messages.push_back((reply_id, args));
    }

    /// Takes the message with this reply id.
    pub(crate) fn pop_message(&mut self, reply_id: ReplyId) -> Option<Args> {
        let (_, args) = self.messages.pop_front_if(|(first, _)| *first == reply_id)?;
        self.published = reply_id;
        Some(args)
    }

    pub(crate) fn published(&self) -> ReplyId {
        self.published
    }

    /// Decides on the unsent request `reply_id`, whose turn has come. Each gets at least one attempt.
    pub(crate) fn turn_of(&mut self, reply_id: ReplyId, now: Millis, timeout_ms: Millis) -> Turn {
        if reply_id < self.executed {
            return Turn::Overtaken;
        }
        let stall =
            self.stall.get_or_insert(Stall { since: now, reply_id, attempts: 0, last: now });
        if stall.reply_id != reply_id {
            // Requests that arrive after a pause do not inherit the wait of earlier ones.
            let since = if now > stall.last + timeout_ms { now } else { stall.since };
            *stall = Stall { since, reply_id, attempts: 0, last: now };
        }
        if stall.attempts >= QUICK_RETURNS_MAX && now >= stall.since + timeout_ms {
            return Turn::Late;
        } else if stall.attempts >= QUICK_RETURNS_MAX && now < stall.last + RETRY_MS {
            return Turn::WaitUntil(stall.last + RETRY_MS);
        }
        (stall.attempts, stall.last) = (stall.attempts + 1, now);
        Turn::Send
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_keeps_returning_backs_off_and_times_out() {
        let mut pipeline = Pipeline::default();
        (0..QUICK_RETURNS_MAX)
            .for_each(|_| assert_eq!(pipeline.turn_of(ReplyId(1), 0, 100), Turn::Send));
        assert_eq!(pipeline.turn_of(ReplyId(1), 1, 100), Turn::WaitUntil(RETRY_MS));
        assert_eq!(pipeline.turn_of(ReplyId(1), RETRY_MS, 100), Turn::Send);
        assert_eq!(pipeline.turn_of(ReplyId(1), 100, 100), Turn::Late);
        assert_eq!(pipeline.turn_of(ReplyId(2), 100, 100), Turn::Send);
    }

    #[test]
    fn only_a_request_that_may_have_executed_overtakes() {
        let mut pipeline = Pipeline::default();
        (1..=3).for_each(|reply_id| pipeline.on_sent(ReplyId(reply_id), Target::default()));
        assert!(pipeline.remove_sent(ReplyId(1)));
        pipeline.on_reply(ReplyId(3), b"-NOQUORUM no leader\r\n");
        assert_eq!(pipeline.turn_of(ReplyId(1), 0, 100), Turn::Send);
        pipeline.on_reply(ReplyId(2), b"-UNKNOWN 1-2-3\r\n");
        assert_eq!(pipeline.turn_of(ReplyId(1), 0, 100), Turn::Overtaken);
    }
}

//! The replies of one client in the order of its requests, held back as long as something they
//! depend on is not committed.

use quorate_base::budget::SharedBytes;
use quorate_base::{Index, ShardId};
use quorate_protocol::ids::{ConnId, Owner, ReplyId};
use std::collections::VecDeque;

/// Fixed cost of an in-flight request. It limits a client to about a thousand: more would only
/// delay other clients.
const REQUEST_COST_BYTES: usize = 4 << 10;

/// The assumed size of a remote reply until the first one arrives.
const FIRST_REPLY_BYTES: usize = 64 << 10;

/// An ordered reply buffer. Bytes behind a commit barrier or a pending remote reply are held.
#[derive(Debug)]
pub struct Output {
    pub(crate) owner: Owner,
    /// The final recipient.
    pub(crate) client: Option<ConnId>,
    /// The segment being written.
    tail: Segment,
    /// The chunks before the tail.
    queue: VecDeque<Chunk>,
    /// The sequence number of the first chunk. A reply id is the number of its chunk.
    first: u64,
    /// Bytes of replies in the queue.
    queued_bytes: usize,
    /// The part of them that is shared.
    shared_bytes: usize,
    /// How many requests other workers have not answered, and their bytes.
    owed: usize,
    owed_bytes: usize,
    /// The estimated size of a pending reply, from recent replies.
    reply_bytes: usize,
    /// What is written now may be dropped.
    muted: bool,
    /// A mark has been set and not been reached.
    marked: bool,
    /// A reply that is still being extended, and holds back all that follows.
    open: Option<ReplyId>,
}

#[derive(Debug, Default)]
struct Segment {
    bytes: Vec<u8>,
    /// Bytes already released from the front.
    gone: usize,
    barriers: VecDeque<Barrier>,
}

/// Holds the bytes from `start` until `index` of `shard` commits. `start` counts released bytes
/// too.
#[derive(Clone, Copy, Debug)]
struct Barrier {
    start: usize,
    shard: ShardId,
    index: Index,
}

#[derive(Debug)]
enum Chunk {
    Local(Segment),
    Remote {
        request_bytes: usize,
        /// Push messages, which are sent without waiting for this reply.
        before: Segment,
        reply: Option<Vec<u8>>,
        muted: bool,
    },
    /// A part of a message that other clients get too.
    Shared(SharedBytes),
    /// The position of [`Output::set_mark`].
    Checkpoint,
}

impl Output {
    pub fn new(owner: Owner, client: Option<ConnId>) -> Self {
        Self {
            owner,
            client,
            tail: Segment::default(),
            queue: VecDeque::new(),
            first: 1,
            queued_bytes: 0,
            shared_bytes: 0,
            owed: 0,
            owed_bytes: 0,
            reply_bytes: FIRST_REPLY_BYTES,
            muted: false,
            marked: false,
            open: None,
        }
    }

    /// Where replies are appended.
    #[inline]
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.tail.bytes
    }

    /// The length of the buffer, to be handed to [`Output::hold`].
    #[inline]
    pub fn mark(&self) -> usize {
        self.tail.bytes.len()
    }

    /// Holds everything written since `start` until an entry commits. Returns true for a new
    /// barrier, which the caller must register with the shard.
    #[inline]
    pub(crate) fn hold(&mut self, start: usize, shard: ShardId, index: Index) -> bool {
        self.tail.hold(start, shard, index)
    }

    /// Begins a reply that [`Output::unmute`] keeps or drops, and that does not leave before.
    pub fn mute(&mut self) {
        self.push_tail();
        self.muted = true;
    }

    /// Ends what [`Output::mute`] began.
    pub fn unmute(&mut self, keep: bool) {
        self.muted = false;
        if !keep {
            self.tail = Segment::default();
        }
    }

    /// True between [`Output::mute`] and [`Output::unmute`].
    #[inline]
    pub fn is_muted(&self) -> bool {
        self.muted
    }

    /// Marks the end of what was written so far; one mark at a time.
    pub fn set_mark(&mut self) {
        self.push_tail();
        self.queue.push_back(Chunk::Checkpoint);
        self.marked = true;
    }

    /// True until everything before the mark has been taken.
    #[inline]
    pub fn is_marked(&self) -> bool {
        self.marked
    }

    fn push_tail(&mut self) {
        if !self.tail.bytes.is_empty() {
            self.queued_bytes += self.tail.bytes.len();
            self.queue.push_back(Chunk::Local(std::mem::take(&mut self.tail)));
        }
    }

    fn id_at(&self, position: usize) -> ReplyId {
        ReplyId(self.first + position as u64)
    }

    /// Reserves a position for a remote reply and returns its reply id.
    pub fn reserve(&mut self, request_bytes: usize) -> ReplyId {
        self.push_tail();
        let reply_id = self.id_at(self.queue.len());
        self.owed += 1;
        self.owed_bytes += request_bytes;
        let (before, muted) = (Segment::default(), self.muted);
        self.queue.push_back(Chunk::Remote { request_bytes, before, reply: None, muted });
        reply_id
    }

    /// Estimates the memory of in-flight requests and their replies.
    #[inline]
    pub fn owed_bytes(&self) -> usize {
        self.owed_bytes + self.owed * (REQUEST_COST_BYTES + self.reply_bytes)
    }

    /// Returns the id of the last pending reply.
    pub fn awaits(&self) -> Option<ReplyId> {
        let is_owed = |chunk: &Chunk| matches!(chunk, Chunk::Remote { reply: None, .. });
        self.queue.iter().rposition(is_owed).map(|at| self.id_at(at))
    }

    /// Returns the id of the first pending reply.
    pub fn first_owed(&self) -> Option<ReplyId> {
        let is_owed = |chunk: &Chunk| matches!(chunk, Chunk::Remote { reply: None, .. });
        self.queue.iter().position(is_owed).map(|at| self.id_at(at))
    }

    /// Returns the id of the first pending reply that follows `reply_id`.
    pub fn first_owed_after(&self, reply_id: ReplyId) -> Option<ReplyId> {
        let skipped = (reply_id.0 + 1).saturating_sub(self.id_at(0).0) as usize;
        let is_owed = |chunk: &Chunk| matches!(chunk, Chunk::Remote { reply: None, .. });
        self.queue.iter().skip(skipped).position(is_owed).map(|at| self.id_at(skipped + at))
    }

    /// Returns the number of pending replies.
    pub fn owed(&self) -> usize {
        self.owed
    }

    /// Returns the id of the last remote reply that has arrived but not been sent.
    pub fn last_filled(&self) -> Option<ReplyId> {
        let is_filled = |chunk: &Chunk| matches!(chunk, Chunk::Remote { reply: Some(_), .. });
        self.queue.iter().rposition(is_filled).map(|at| self.id_at(at))
    }

    /// Whether this reply is pending.
    pub fn is_owed(&self, reply_id: ReplyId) -> bool {
        let at = reply_id.0.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
        matches!(at.and_then(|at| self.queue.get(at)), Some(Chunk::Remote { reply: None, .. }))
    }

    fn chunk(&mut self, reply_id: ReplyId) -> Option<&mut Chunk> {
        self.queue.get_mut(usize::try_from(reply_id.0.checked_sub(self.first)?).ok()?)
    }

    /// Stores a pending reply.
    pub fn fill(&mut self, reply_id: ReplyId, bytes: Vec<u8>) {
        let chunk = self.chunk(reply_id);
        let Some(Chunk::Remote { request_bytes, reply: reply @ None, muted, .. }) = chunk else {
            return;
        };
        let answered_bytes = *request_bytes;
        let bytes = if *muted { Vec::new() } else { bytes };
        let reply_bytes = bytes.len();
        *reply = Some(bytes);
        self.owed -= 1;
        self.owed_bytes -= answered_bytes;
        self.reply_bytes = reply_bytes.max(self.reply_bytes / 2);
        self.queued_bytes += reply_bytes;
    }

    /// Keeps a reply that was just filled open for [`Output::extend`].
    pub fn keep_open(&mut self, reply_id: ReplyId) {
        self.open = Some(reply_id);
    }

    /// Moves what was written since `start` into the open reply, and closes that if `is_last`.
    pub fn extend(&mut self, start: usize, is_last: bool) {
        let bytes = self.tail.bytes.split_off(start);
        let chunk = self.chunk(self.open.expect("a reply is open"));
        if let Some(Chunk::Remote { reply: Some(reply), muted: false, .. }) = chunk {
            reply.extend_from_slice(&bytes);
            self.queued_bytes += bytes.len();
        }
        self.open.take_if(|_| is_last);
    }

    /// Writes a push message just before the given reply if that is pending, otherwise at the end. It is
    /// held until the entries in `after` commit, which the caller must register with their shards.
    pub fn push(
        &mut self,
        reply_id: Option<ReplyId>,
        after: &[(ShardId, Index)],
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let (segment, is_queued) = match reply_id.and_then(|it| self.chunk(it)) {
            Some(Chunk::Remote { before, reply: None, .. }) => (before, true),
            _ => (&mut self.tail, false),
        };
        let start = segment.bytes.len();
        write(&mut segment.bytes);
        for &(shard, index) in after {
            segment.hold(start, shard, index);
        }
        let written = segment.bytes.len() - start;
        self.queued_bytes += if is_queued { written } else { 0 };
    }

    /// Appends bytes without copying them.
    pub fn push_shared(&mut self, bytes: SharedBytes) {
        self.push_tail();
        self.queued_bytes += bytes.len();
        self.shared_bytes += bytes.len();
        self.queue.push_back(Chunk::Shared(bytes));
    }

    /// Takes the shared bytes at which [`Output::take`] has stopped, if any.
    #[inline]
    pub fn take_shared(&mut self) -> Option<SharedBytes> {
        let chunk = self.queue.pop_front_if(|it| matches!(it, Chunk::Shared(_)))?;
        let Chunk::Shared(bytes) = chunk else { unreachable!("it was just matched") };
        self.first += 1;
        self.queued_bytes -= bytes.len();
        self.shared_bytes -= bytes.len();
        Some(bytes)
    }

    #[inline]
    pub fn shared_bytes(&self) -> usize {
        self.shared_bytes
    }

    /// True if nothing is held back and nothing waits to be taken.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.tail.bytes.is_empty()
    }

    /// The bytes held back or not yet taken.
    pub fn len(&self) -> usize {
        self.queued_bytes + self.tail.bytes.len()
    }

    /// Takes the whole output, provided that none of it is held.
    pub(crate) fn take_all(&mut self, committed: impl Fn(ShardId) -> Index) -> Option<Vec<u8>> {
        let is_free = |segment: &Segment| {
            segment.barriers.iter().all(|barrier| committed(barrier.shard) >= barrier.index)
        };
        let all = self.queue.iter().all(|chunk| match chunk {
            Chunk::Local(segment) => is_free(segment),
            Chunk::Remote { before, reply, .. } => is_free(before) && reply.is_some(),
            Chunk::Shared(_) => false,
            Chunk::Checkpoint => true,
        });
        (all && !self.muted && is_free(&self.tail)).then(|| self.take(committed))
    }

    /// Takes the bytes that can be sent now. `committed` returns a shard's commit index.
    pub fn take(&mut self, committed: impl Fn(ShardId) -> Index) -> Vec<u8> {
        let mut out = Vec::new();
        let all = self.take_queued(&mut out, &committed);
        self.queued_bytes -= out.len();
        if all && !self.muted {
            self.tail.release(&mut out, &committed);
        }
        out
    }
}

impl Output {
    /// Moves sendable chunks to `out`. Returns true if none remain.
    fn take_queued(&mut self, out: &mut Vec<u8>, committed: &impl Fn(ShardId) -> Index) -> bool {
        while let Some(chunk) = self.queue.front_mut() {
            match chunk {
                Chunk::Remote { before, reply, .. } => {
                    if !before.release(out, committed) {
                        return false;
                    }
                    let Some(reply) = reply else { return false };
                    append(out, reply);
                    if self.open == Some(ReplyId(self.first)) {
                        return false;
                    }
                }
                Chunk::Shared(_) => return false,
                Chunk::Checkpoint => self.marked = false,
                Chunk::Local(segment) => {
                    if !segment.release(out, committed) {
                        return false;
                    }
                }
            }
            self.queue.pop_front();
            self.first += 1;
        }
        true
    }
}

impl Segment {
    #[inline]
    fn hold(&mut self, start: usize, shard: ShardId, index: Index) -> bool {
        if let Some(last) = self.barriers.back()
            && (last.shard, last.index) == (shard, index)
        {
            return false;
        }
        self.barriers.push_back(Barrier { start: self.gone + start, shard, index });
        true
    }

    /// Moves sendable bytes to `out`. Returns true if none remain.
    fn release(&mut self, out: &mut Vec<u8>, committed: &impl Fn(ShardId) -> Index) -> bool {
        while let Some(barrier) = self.barriers.front() {
            if committed(barrier.shard) < barrier.index {
                let free = barrier.start - self.gone;
                if free > 0 {
                    out.extend(self.bytes.drain(..free));
                    self.gone += free;
                }
                return false;
            }
            self.barriers.pop_front();
        }
        append(out, &mut self.bytes);
        self.gone = 0;
        true
    }
}

fn append(out: &mut Vec<u8>, bytes: &mut Vec<u8>) {
    if out.is_empty() {
        std::mem::swap(out, bytes);
    } else {
        out.append(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_leave_in_order_and_not_before_their_barriers() {
        let mut output = Output::new(Owner::Conn(ConnId(1)), Some(ConnId(1)));
        output.buffer().extend_from_slice(b"read");
        let start = output.mark();
        output.buffer().extend_from_slice(b"write1");
        assert!(output.hold(start, 3, 10));
        let start = output.mark();
        output.buffer().extend_from_slice(b"write2");
        assert!(!output.hold(start, 3, 10));
        assert_eq!(output.take(|_| 9), b"read");
        assert_eq!(output.take(|_| 9), b"");
        assert_eq!(output.take(|shard| if shard == 3 { 10 } else { 0 }), b"write1write2");
        assert!(output.is_empty());
    }

    #[test]
    fn a_reserved_place_holds_back_what_follows() {
        let mut output = Output::new(Owner::Conn(ConnId(1)), Some(ConnId(1)));
        output.buffer().extend_from_slice(b"a");
        let first = output.reserve(1);
        output.buffer().extend_from_slice(b"c");
        let second = output.reserve(1);
        output.fill(second, b"d".to_vec());
        assert_eq!(output.take(|_| 0), b"a");
        output.fill(first, b"b".to_vec());
        assert_eq!(output.take(|_| 0), b"bcd");
    }

    #[test]
    fn places_are_found_whatever_has_left() {
        let mut output = Output::new(Owner::Conn(ConnId(1)), Some(ConnId(1)));
        let slots: Vec<ReplyId> = (0..100).map(|_| output.reserve(1)).collect();
        assert_eq!(output.awaits(), Some(slots[99]));
        for (n, &reply_id) in slots.iter().enumerate() {
            output.fill(reply_id, vec![n as u8]);
            // A duplicate reply is ignored.
            output.fill(reply_id, b"again".to_vec());
            if n % 7 == 0 {
                output.take(|_| 0);
            }
        }
        assert_eq!(output.take(|_| 0), [99]);
        assert_eq!((output.awaits(), output.len()), (None, 0));
        let reply_id = output.reserve(1);
        output.fill(reply_id, b"x".to_vec());
        assert_eq!(output.take_all(|_| 0).unwrap(), b"x");
    }

    #[test]
    fn parts_leave_as_their_barriers_fall() {
        let mut output = Output::new(Owner::Conn(ConnId(1)), Some(ConnId(1)));
        for index in 1..=3 {
            let start = output.mark();
            output.buffer().extend_from_slice(format!("write{index}").as_bytes());
            assert!(output.hold(start, 3, index));
        }
        assert_eq!(output.take_all(|_| 2), None);
        assert_eq!(output.take(|_| 1), b"write1");
        let start = output.mark();
        output.buffer().extend_from_slice(b"write4");
        assert!(output.hold(start, 3, 4));
        assert_eq!(output.take(|_| 2), b"write2");
        assert_eq!(output.take(|_| 3), b"write3");
        assert_eq!(output.take_all(|_| 4).unwrap(), b"write4");
        assert_eq!(output.len(), 0);
    }

    #[test]
    fn messages_pass_a_reply_that_is_owed_and_tear_none_apart() {
        let mut output = Output::new(Owner::Conn(ConnId(1)), Some(ConnId(1)));
        let earlier = output.reserve(1);
        let blocked = output.reserve(1);
        let message = |text: &'static [u8]| move |out: &mut Vec<u8>| out.extend_from_slice(text);
        output.push(Some(blocked), &[], message(b"<1>"));
        assert_eq!(output.take(|_| 0), b"", "replies before it come first");
        output.fill(earlier, b"a".to_vec());
        assert_eq!(output.take(|_| 0), b"a<1>");
        output.push(Some(blocked), &[(3, 1)], message(b"<2>"));
        assert_eq!(output.take(|_| 0), b"");
        assert_eq!(output.take(|_| 1), b"<2>");
        output.fill(blocked, b"b".to_vec());
        output.push(Some(blocked), &[], message(b"<3>"));
        assert_eq!(output.take(|_| 0), b"b<3>");
        assert!(output.is_empty());
    }
}

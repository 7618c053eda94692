//! The messages between nodes.
//!
//! ```text
//! 1 RAFT      bytes of the shard's log
//! 2 REQUEST   ticket │ round │ what follows u8: the sum of 1 to 128 │ [1: session u64 │ number │ floor]
//!             │ [2: the client, if it tracks with NOLOOP] │ [4: authority]
//!             │ [8: swaps known] │ [16: client │ place u8] │ [32: the clients' node]
//!             │ [128: count │ count × ( session u64 │ number )] │ proto u8 │ body; 64: scripts are digests
//! 3 ANSWER    ticket │ reply
//! 4 REFUSED   round │ ticket │ why u8: 0 the whole round, 1 the session is not known
//! 5 CANCEL    ticket │ how u8: 0 the client is gone, 1 as a timeout, 2 with an error
//! 7 CHUNK     transfer u64 │ number │ applied │ term │ keys │ last u8 │ ( key │ value ) …
//! 8 RECEIVED  transfer u64 │ number
//! 9 WANT      a snapshot of the shard
//! 10 ABOUT    ( field │ value ) …: 1 client address, 2 version, 3 free bytes of its disk,
//!             5 started │ uptime │ 2 earlier starts │ rank │ 3 ports │ has monitors u8; of the sender
//! 11 PING     stamp
//! 12 PONG     stamp
//! 13 LEADS    term │ index │ members      14 HOST  index │ members      15 MEMBER  here u8
//! 16 REMOVED  index      17 MAP  bytes    18 REPORT, 19 ORDER, members: see `placement.rs`
//! 20 CLAIM    count │ count × node: those that the sender reaches
//! 21 PIECE    worker │ bytes left │ bytes of a longer message     22 TAKEN  shard + 1, or 0: such a piece
//! 23 GOES-ON  a long entry is on its way into the shard's log     24 BUSY  the sender may be, soon
//! 25 SUBSCRIBERS? ticket │ worker │ kind u8 │ exact u8 │ name …: see `node-session/src/notify/subscribers.rs`
//! 26 SUBSCRIBERS  ticket │ ( name │ number ) …
//! 30 to 32 are not for workers: see `process_identity.rs`
//! 33 TRACK    ticket │ worker: subscribes to invalidations; ticket 0 unsubscribes
//! 34 TRACKED  ticket │ by │ of: worker `by` of `of` confirms     35 CHANGED  all u8 │ key …
//! 37 MARKER   time │ backed up │ verified: for every worker, see `node-replica/src/archive.rs`
//! 38 OWN      ( client │ key ) …: like CHANGED, but not for the client that wrote the key
//! 39 SOURCE    up u8 │ syncing u8 │ offset │ heard │ left out │ id: see `redis_sync.rs`
//!              optionally: │ incomplete │ count │ (address │ up u8 │ offset) …
//! 40 EVENTUAL  see `eventual.rs`
//! 41 and 42 are not for workers: see `status_query.rs`
//! 43 SWAP READY  through │ worker │ workers │ count │ node …: see `node-session/src/databases/swap.rs`
//! 44 UNNAMED READS  may be stale u8 │ count │ key …: see `node-session/src/notify/tracking.rs`
//! 46 AWAIT VERSION  source u8 │ number │ worker     47 KNOWS VERSION  source u8 │ number │ by │ of:
//!             see `node-control/src/rollout.rs`
//! 48 FEED     see `feed.rs`      49 FEED RECEIVED  number
//! 50 STALE    see `stale.rs`     55 INQUIRY  see `inquiry.rs`
//! 64 FEED CLOCK  time: for every worker
//! 54 and 59   see `delegation.rs`
//! 56 RUNNING SCRIPT  worker │ workers: for every worker     57 REPAIR  see `repair.rs`
//! 60 to 63 are not for workers: see `proof.rs` and `peer_session/flow.rs`
//!
//! body        1 COMMAND args │ 2 PART map │ args │ 3 EXEC count × ( key │ live u8 │ token ), count × args
//!             │ 4 WATCH args │ 5 OPEN session u64 │ 6 OUTCOME session u64 │ number
//!             │ 7 CHANGE of the cluster map, see `cluster/src/change.rs` │ 8 EXPLAIN shard
//!             │ 9 LOOK args │ commands │ 10 PREPARE transaction │ patient u8 │ exec u8 │ part
//!             │ 11 DECIDE patient u8 │ part │ plan, see `plan.rs` │ count × ( shard │ replies )
//!             │ 12 SETTLE transaction │ committed u8 │ 13 FATE session u64 │ number
//!             │ 14 DELIVER, see `delivery.rs` │ 15 PROBE │ 16 TRANSACT exec u8 │ part
//!             │ 17 FETCH hold u8 │ transaction │ part │ 18 RELEASE transaction │ args
//! transaction coordinator │ session u64 │ number
//! part        count × ( key │ live u8 │ token ) │ commands
//! commands    count │ count × args
//! args        count │ count × argument
//! ```
//!
//! A node ignores unknown messages and unknown fields of ABOUT, so later releases can add more.
//!
//! Numbers without a type are varints; byte strings carry a varint length.

mod request;
#[cfg(test)]
pub(super) mod tests;

pub use request::{Body, Hold, Place, Request, Sequence, args, put_args};

use super::topics::Topics;
use crate::ids::{ConnId, WorkerId};
use crate::marker::Marker;
use crate::message::{
    Kind, ShardSizes, SubscriberCounts, SubscriberQuery, SwapReady, UnnamedReads,
};
use crate::peer::comparison::ComparisonMessage;
use crate::peer::delegation::GatherId;
use crate::peer::eventual::EventualMessage;
use crate::peer::feed::Numbered;
use crate::peer::feed::order::{OrderKind, OrderMessage};
use crate::peer::inquiry::InquiryMessage;
use crate::peer::placement::{Order, Report};
use crate::peer::repair::RepairMessage;
use crate::peer::stale::StaleMessage;
use crate::peer::tag::Tag;
use crate::peer::{MESSAGE_BATCH_BYTES_MAX, placement};
use crate::redis_sync::{PrimaryFacts, SourceFacts};
use crate::request::Args;
use quorate_base::Millis;
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::{Index, ShardId, Term};
use quorate_cluster::definitions::Version;
use quorate_cluster::known::MigrationEpoch;
use quorate_cluster::ports::Ports;
use quorate_cluster::status::PeerAbout;
use quorate_cluster::status::ProcessAbout;
use quorate_data::table::Checkpoint;
use quorate_log::Members;
use request::BodyTag;

/// The ticket with which a leader that steps down ends a round. Unlike a rejection, this does not say
/// that the round's requests were skipped: their entries may yet commit.
pub const STEPPED_DOWN: u64 = 0;

/// A message between nodes.
#[derive(Debug, PartialEq)]
pub enum PeerMessage {
    Log(Vec<u8>),
    Request(Request),
    Answer {
        ticket: u64,
        reply: Vec<u8>,
    },
    Refused {
        round: u64,
        ticket: u64,
        why: Refusal,
    },
    Cancel {
        ticket: u64,
        how: Cancel,
    },
    Chunk(Chunk),
    Received {
        transfer: u64,
        number: u64,
    },
    Want,
    About(PeerAbout),
    Ping {
        stamp: u64,
    },
    Pong {
        stamp: u64,
    },
    /// The sender leads the shard.
    Leads {
        term: Term,
        index: Index,
        members: Members,
    },
    /// The receiver is a member and should have a replica.
    Host {
        index: Index,
        members: Members,
    },
    /// Asks for the shard's leader. `here` is true if the sender has a replica.
    Member {
        here: bool,
    },
    /// The receiver is not a member, as of an index.
    Removed {
        index: Index,
    },
    /// The newest cluster map.
    Map(Vec<u8>),
    /// A shard's report for the meta group's leader.
    Report(Box<Report>),
    /// The planner's order for a shard's leader.
    Order(Order),
    /// The sender, which reaches these other nodes, wants to lead the shard.
    Claim {
        reaches: Vec<NodeId>,
    },
    /// A part of a message that is too long to be sent at once.
    Piece {
        /// The sending worker, which has at most one long message in flight to this node.
        worker: WorkerId,
        /// How many bytes are still to follow.
        left: usize,
        bytes: Vec<u8>,
    },
    /// Acknowledges a `Piece` for this shard.
    Taken {
        shard: Option<ShardId>,
    },
    /// A long entry is being replicated, so requests that wait for it should not time out.
    GoesOn,
    /// The sender, which leads the shard, sends a long entry and may be silent for a while.
    Busy,
    /// The same for all shards at home in one of the sender's workers, which is in a long turn.
    Working {
        worker: WorkerId,
        workers: WorkerId,
    },
    /// How many subscribers does the receiver have?
    Subscribers {
        ticket: u64,
        /// The worker that receives the answer.
        worker: WorkerId,
        query: SubscriberQuery,
    },
    /// The sender's sizes by shard.
    ShardSizes {
        worker: WorkerId,
        sizes: ShardSizes,
    },
    /// The answer to `Subscribers`.
    Subscribed {
        ticket: u64,
        found: SubscriberCounts,
    },
    /// Subscribes to invalidations; see `node-session/src/notify/tracking.rs`.
    Track {
        ticket: u64,
        worker: WorkerId,
    },
    Tracked {
        ticket: u64,
        by: WorkerId,
        of: WorkerId,
    },
    Changed {
        all: bool,
        keys: Vec<Vec<u8>>,
    },
    /// Keys written by NOLOOP clients of the receiver, each with its writer.
    ChangedOwn(Vec<(ConnId, Vec<u8>)>),
    /// Asks every worker of the receiver to confirm once it has this version of the definitions.
    AwaitVersion {
        worker: WorkerId,
        version: Version,
    },
    /// The confirmation of worker `by` out of `of` workers.
    KnowsVersion {
        version: Version,
        by: WorkerId,
        of: WorkerId,
    },
    /// Precedes a confirmation: worker `by` omitted keyspace events that it enabled `age_ms` ago.
    EventsEnabled {
        by: WorkerId,
        age_ms: Millis,
    },
    /// For the leader of the meta group.
    SwapReady(SwapReady),
    /// For a worker whose clients track keys.
    UnnamedReads(UnnamedReads),
    /// The status of the Redis server that the cluster follows through the sender, without its
    /// address.
    Source(Box<SourceFacts>),
    /// An archiver has issued a marker.
    Marker(Marker),
    /// About an eventual shard.
    Eventual(EventualMessage),
    /// About reads with bounded staleness.
    Stale(StaleMessage),
    Repair(RepairMessage),
    Comparison(ComparisonMessage),
    /// About the clients and scripts of all nodes.
    Inquiry(InquiryMessage),
    Feed(Numbered),
    /// The sender has the receiving worker's feed up to this number.
    FeedReceived(u64),
    /// What a worker's clients subscribe to; for all workers.
    Topics(Topics),
    /// The monotonic time of a node that skips messages, for [`Topics::since`].
    FeedClock(Millis),
    FeedOrder(OrderMessage),
    /// Worker `by`, one of `of`, has the topics up to this ticket.
    KnowsTopics {
        ticket: u64,
        /// It no longer had all that it has skipped since the subscription.
        has_gap: bool,
        by: WorkerId,
        of: WorkerId,
    },
    /// See [`delegation`](super::delegation).
    Delegated(GatherId, Box<Body>),
    DelegatedReply(GatherId, Vec<u8>),
    /// The longest keepalive interval that a worker accepts. It is a batch of its own, and ends at the link.
    Keepalive {
        worker: WorkerId,
        workers: WorkerId,
        interval_ms: u64,
    },
}

/// Why a request was not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The receiver is not the leader, and rejects the rest of this round too.
    NotLeader,
    /// The session of this request is not known.
    NoSession,
}

/// How a blocked request is cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cancel {
    /// Without a reply: the client is gone.
    Gone,
    /// As if it had timed out.
    TimeOut,
    /// With the error of CLIENT UNBLOCK.
    Error,
    /// So that the client's worker restarts the command. Peers receive it as `Error`.
    Restart,
}

/// A piece of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    pub transfer: u64,
    /// From 0.
    pub number: u64,
    /// The checkpoint of the snapshot.
    pub mark: Checkpoint,
    pub last: bool,
    /// Ascending.
    pub pairs: Vec<(Vec<u8>, Vec<u8>)>,
}

impl PeerMessage {
    /// Whether a client may be waiting for the receiver, whose failure must then be noticed quickly.
    pub fn is_awaited(&self) -> bool {
        match self {
            Self::Feed(numbered) => !matches!(*numbered.item, super::feed::Item::Withheld),
            Self::FeedOrder(message) => message.kind == OrderKind::Await,
            _ => matches!(
                self,
                Self::Request(_)
                    | Self::Inquiry(_)
                    | Self::Subscribers { .. }
                    | Self::Topics(_)
                    | Self::Track { .. }
                    | Self::AwaitVersion { .. }
                    | Self::Eventual(_)
                    | Self::Stale(_)
            ),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode_into(&mut out);
        out
    }

    pub(crate) fn encode_into(&self, out: &mut Vec<u8>) {
        match self {
            Self::Log(bytes) => {
                out.reserve(bytes.len() + 1);
                Tag::Log.put(out);
                out.extend_from_slice(bytes);
            }
            Self::Request(request) => {
                out.reserve(request.body.content_bytes() + 64);
                Tag::Request.put(out);
                request.encode(out);
            }
            Self::Answer { ticket, reply } => {
                Tag::Answer.put(out);
                put_varint(out, *ticket);
                put_bytes(out, reply);
            }
            Self::Refused { round, ticket, why } => {
                Tag::Refused.put(out);
                put_varint(out, *round);
                put_varint(out, *ticket);
                out.push(match why {
                    Refusal::NotLeader => 0,
                    Refusal::NoSession => 1,
                });
            }
            Self::Cancel { ticket, how } => {
                Tag::Cancel.put(out);
                put_varint(out, *ticket);
                out.push(match how {
                    Cancel::Gone => 0,
                    Cancel::TimeOut => 1,
                    Cancel::Error | Cancel::Restart => 2,
                });
            }
            Self::Chunk(chunk) => {
                Tag::Chunk.put(out);
                out.extend_from_slice(&chunk.transfer.to_le_bytes());
                for number in [chunk.number, chunk.mark.applied, chunk.mark.term, chunk.mark.keys] {
                    put_varint(out, number);
                }
                out.push(u8::from(chunk.last));
                for (key, value) in &chunk.pairs {
                    put_bytes(out, key);
                    put_bytes(out, value);
                }
            }
            Self::Received { transfer, number } => {
                Tag::Received.put(out);
                out.extend_from_slice(&transfer.to_le_bytes());
                put_varint(out, *number);
            }
            Self::Want => Tag::Want.put(out),
            Self::About(about) => {
                Tag::About.put(out);
                for (field, value) in [(1, &about.client_address), (2, &about.version)] {
                    put_varint(out, field);
                    put_bytes(out, value.as_bytes());
                }
                if let Some(bytes) = about.disk_free_bytes {
                    put_varint(out, 3);
                    put_bytes(out, &bytes.to_le_bytes());
                }
                if about.process != ProcessAbout::default() {
                    put_varint(out, 5);
                    put_bytes(out, &encode_process(&about.process));
                }
                if let Some(time) = about.agreed_time {
                    put_varint(out, 7);
                    put_bytes(out, &time.to_le_bytes());
                }
                for name in &about.listed_spaces {
                    put_varint(out, 6);
                    put_bytes(out, name.as_bytes());
                }
            }
            Self::Ping { stamp } => {
                Tag::Ping.put(out);
                put_varint(out, *stamp);
            }
            Self::Pong { stamp } => {
                Tag::Pong.put(out);
                put_varint(out, *stamp);
            }
            Self::Leads { term, index, members } => {
                Tag::Leads.put(out);
                put_varint(out, *term);
                put_varint(out, *index);
                placement::put_members(out, members);
            }
            Self::Host { index, members } => {
                Tag::Host.put(out);
                put_varint(out, *index);
                placement::put_members(out, members);
            }
            Self::Member { here } => out.extend([Tag::Member as u8, u8::from(*here)]),
            Self::Removed { index } => {
                Tag::Removed.put(out);
                put_varint(out, *index);
            }
            Self::Map(bytes) => {
                Tag::Map.put(out);
                out.extend_from_slice(bytes);
            }
            Self::Report(report) => {
                Tag::Report.put(out);
                placement::put_report(out, report);
            }
            Self::Order(order) => {
                Tag::Order.put(out);
                placement::put_order(out, order);
            }
            Self::Claim { reaches } => {
                Tag::Claim.put(out);
                placement::put_nodes(out, reaches);
            }
            Self::Piece { worker, left, bytes } => {
                out.reserve(bytes.len() + 16);
                Tag::Piece.put(out);
                put_varint(out, u64::from(*worker));
                put_varint(out, *left as u64);
                out.extend_from_slice(bytes);
            }
            Self::Marker(marker) => {
                Tag::Marker.put(out);
                for time in [marker.time, marker.backed_up, marker.verified] {
                    put_varint(out, time);
                }
            }
            Self::Taken { shard } => {
                Tag::Taken.put(out);
                put_varint(out, shard.map_or(0, |shard| u64::from(shard) + 1));
            }
            Self::Eventual(message) => {
                Tag::Eventual.put(out);
                message.encode(out);
            }
            Self::Inquiry(message) => {
                Tag::Inquiry.put(out);
                message.encode(out);
            }
            Self::Stale(message) => {
                Tag::Stale.put(out);
                message.encode(out);
            }
            Self::Comparison(message) => {
                Tag::Comparison.put(out);
                message.encode(out);
            }
            Self::Repair(message) => {
                Tag::Repair.put(out);
                message.encode(out);
            }
            Self::Feed(numbered) => {
                Tag::Feed.put(out);
                numbered.encode(out);
            }
            Self::FeedOrder(message) => {
                Tag::FeedOrder.put(out);
                message.encode(out);
            }
            &Self::FeedClock(now) => {
                Tag::FeedClock.put(out);
                put_varint(out, now);
            }
            Self::Topics(topics) => {
                Tag::Topics.put(out);
                topics.encode(out);
            }
            Self::Delegated(id, body) => {
                Tag::Delegated.put(out);
                id.put(out);
                body.encode(out);
            }
            Self::DelegatedReply(id, reply) => {
                Tag::DelegatedReply.put(out);
                id.put(out);
                put_bytes(out, reply);
            }
            &Self::KnowsTopics { ticket, has_gap, by, of } => {
                Tag::KnowsTopics.put(out);
                [ticket, has_gap.into(), by.into(), of.into()]
                    .into_iter()
                    .for_each(|it| put_varint(out, it));
            }
            &Self::Keepalive { worker, workers, interval_ms } => {
                Tag::Keepalive.put(out);
                [worker.into(), workers.into(), interval_ms]
                    .into_iter()
                    .for_each(|it| put_varint(out, it));
            }
            Self::FeedReceived(number) => {
                Tag::FeedReceived.put(out);
                put_varint(out, *number);
            }
            Self::GoesOn => Tag::GoesOn.put(out),
            Self::Busy => Tag::Busy.put(out),
            Self::Working { worker, workers } => {
                Tag::Working.put(out);
                put_varint(out, u64::from(*worker));
                put_varint(out, u64::from(*workers));
            }
            Self::Subscribers { ticket, worker, query } => {
                Tag::Subscribers.put(out);
                put_varint(out, *ticket);
                put_varint(out, u64::from(*worker));
                out.extend([query.kind as u8, u8::from(query.exact)]);
                query.names.iter().for_each(|name| put_bytes(out, name));
            }
            Self::Subscribed { ticket, found } => {
                Tag::Subscribed.put(out);
                put_varint(out, *ticket);
                for (name, count) in found {
                    put_bytes(out, name);
                    put_varint(out, *count);
                }
            }
            Self::ShardSizes { worker, sizes: ShardSizes { epoch, bytes } } => {
                Tag::ShardSizes.put(out);
                for number in [u64::from(*worker), epoch.last, epoch.pending, bytes.len() as u64] {
                    put_varint(out, number);
                }
                for (shard, bytes) in bytes {
                    put_varint(out, u64::from(*shard));
                    put_varint(out, *bytes);
                }
            }
            Self::Track { ticket, worker } => {
                Tag::Track.put(out);
                put_varint(out, *ticket);
                put_varint(out, u64::from(*worker));
            }
            Self::Tracked { ticket, by, of } => {
                Tag::Tracked.put(out);
                for number in [*ticket, u64::from(*by), u64::from(*of)] {
                    put_varint(out, number);
                }
            }
            Self::Changed { all, keys } => {
                out.extend([Tag::Changed as u8, u8::from(*all)]);
                keys.iter().for_each(|key| put_bytes(out, key));
            }
            Self::SwapReady(SwapReady { through, worker, workers, linked }) => {
                Tag::SwapReady.put(out);
                let head = [*through, u64::from(*worker), u64::from(*workers), linked.len() as u64];
                head.iter().chain(linked).for_each(|number| put_varint(out, *number));
            }
            Self::AwaitVersion { worker, version } => {
                out.extend([Tag::AwaitVersion as u8, version.0]);
                [version.1, u64::from(*worker)].iter().for_each(|number| put_varint(out, *number));
            }
            &Self::EventsEnabled { by, age_ms } => {
                Tag::EventsEnabled.put(out);
                put_varint(out, by.into());
                put_varint(out, age_ms);
            }
            Self::KnowsVersion { version, by, of } => {
                out.extend([Tag::KnowsVersion as u8, version.0]);
                let numbers = [version.1, u64::from(*by), u64::from(*of)];
                numbers.iter().for_each(|number| put_varint(out, *number));
            }
            Self::UnnamedReads(UnnamedReads { keys, may_be_stale }) => {
                out.extend([Tag::UnnamedReads as u8, u8::from(*may_be_stale)]);
                put_varint(out, keys.len() as u64);
                keys.iter().for_each(|key| put_bytes(out, key));
            }
            Self::ChangedOwn(own) => {
                Tag::ChangedOwn.put(out);
                for (client, key) in own {
                    put_varint(out, client.0);
                    put_bytes(out, key);
                }
            }
            Self::Source(facts) => {
                out.extend([Tag::Source as u8, u8::from(facts.is_up), u8::from(facts.is_syncing)]);
                for number in [facts.offset, facts.heard_s, facts.left_out] {
                    put_varint(out, number);
                }
                put_bytes(out, facts.id.as_bytes());
                if facts.has_details() {
                    put_bytes(out, facts.incomplete.as_bytes());
                    put_varint(out, facts.primaries.len() as u64);
                    for primary in &facts.primaries {
                        put_bytes(out, primary.address.as_bytes());
                        out.push(u8::from(primary.is_up));
                        put_varint(out, primary.offset);
                    }
                    out.extend(facts.is_behind.then_some(1));
                }
            }
        }
    }

    /// Returns the approximate size of the user data in the message.
    pub fn content_bytes(&self) -> usize {
        match self {
            Self::Request(request) => request.body.content_bytes(),
            Self::Delegated(_, body) => body.content_bytes(),
            Self::Answer { reply: bytes, .. } | Self::DelegatedReply(_, bytes) => bytes.len(),
            Self::Chunk(chunk) => chunk.pairs.iter().map(|(key, val)| key.len() + val.len()).sum(),
            Self::Eventual(message) => message.content_bytes(),
            Self::Feed(numbered) => numbered.item.bytes(),
            Self::Stale(message) => message.content_bytes(),
            Self::Repair(message) => message.content_bytes(),
            Self::Inquiry(message) => message.content_bytes(),
            _ => 0,
        }
    }

    /// Like [`PeerMessage::decode`], but reuses the buffer for a command's arguments.
    pub fn decode_long(bytes: Vec<u8>) -> Option<Self> {
        let mut places = Vec::new();
        let command = |reader: &mut Reader<'_>| {
            if BodyTag::read(reader)? != BodyTag::Command {
                return None;
            }
            for _ in 0..reader.varint()? {
                let arg = reader.bytes()?;
                let end = bytes.len() - reader.rest().len();
                places.push(end - arg.len()..end);
            }
            Some(Body::Watch(Args::default()))
        };
        let mut reader = Reader::new(&bytes);
        let request = match Tag::read(&mut reader)? {
            Tag::Request => Request::decode(&mut reader, command),
            _ => None,
        };
        match request {
            Some(request) if reader.is_empty() && !places.is_empty() => {
                let body = Body::Command(Args::within(bytes, &places));
                Some(Self::Request(Request { body, ..request }))
            }
            _ => Self::decode(&bytes),
        }
    }

    /// Returns `None` if the message is malformed or unknown.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let message = match Tag::read(&mut reader)? {
            Tag::Log => return Some(Self::Log(reader.rest().to_vec())),
            Tag::Request => Self::Request(Request::decode(&mut reader, Body::decode)?),
            Tag::Answer => {
                Self::Answer { ticket: reader.varint()?, reply: reader.bytes()?.to_vec() }
            }
            Tag::Refused => {
                let (round, ticket) = (reader.varint()?, reader.varint()?);
                let why = match reader.u8()? {
                    0 => Refusal::NotLeader,
                    1 => Refusal::NoSession,
                    _ => return None,
                };
                Self::Refused { round, ticket, why }
            }
            Tag::Cancel => {
                let ticket = reader.varint()?;
                let how = match reader.u8()? {
                    0 => Cancel::Gone,
                    1 => Cancel::TimeOut,
                    2 => Cancel::Error,
                    _ => return None,
                };
                Self::Cancel { ticket, how }
            }
            Tag::Chunk => {
                let (transfer, number) = (reader.u64()?, reader.varint()?);
                let (applied, term, keys): (Index, Term, u64) =
                    (reader.varint()?, reader.varint()?, reader.varint()?);
                let last = flag(&mut reader)?;
                let mut pairs = Vec::new();
                while !reader.is_empty() {
                    pairs.push((reader.bytes()?.to_vec(), reader.bytes()?.to_vec()));
                }
                let mark = Checkpoint { applied, term, keys };
                Self::Chunk(Chunk { transfer, number, mark, last, pairs })
            }
            Tag::Received => Self::Received { transfer: reader.u64()?, number: reader.varint()? },
            Tag::Want => Self::Want,
            Tag::About => Self::About(about(&mut reader)?),
            Tag::Ping => Self::Ping { stamp: reader.varint()? },
            Tag::Pong => Self::Pong { stamp: reader.varint()? },
            Tag::Leads => Self::Leads {
                term: reader.varint()?,
                index: reader.varint()?,
                members: placement::members(&mut reader)?,
            },
            Tag::Host => {
                Self::Host { index: reader.varint()?, members: placement::members(&mut reader)? }
            }
            Tag::Member => Self::Member { here: flag(&mut reader)? },
            Tag::Removed => Self::Removed { index: reader.varint()? },
            Tag::Map => return Some(Self::Map(reader.rest().to_vec())),
            Tag::Report => Self::Report(Box::new(placement::report(&mut reader)?)),
            Tag::Order => Self::Order(placement::order(&mut reader)?),
            Tag::Claim => Self::Claim { reaches: placement::nodes(&mut reader)? },
            Tag::Piece => {
                let worker = reader.varint()?.try_into().ok()?;
                let left = usize::try_from(reader.varint()?).ok()?;
                let fits = left <= MESSAGE_BATCH_BYTES_MAX;
                return fits.then(|| Self::Piece { worker, left, bytes: reader.rest().to_vec() });
            }
            Tag::Taken => {
                let shard = reader.varint()?.checked_sub(1).map(ShardId::try_from);
                Self::Taken { shard: shard.transpose().ok()? }
            }
            Tag::Feed => Self::Feed(Numbered::decode(&mut reader)?),
            Tag::FeedOrder => Self::FeedOrder(OrderMessage::decode(&mut reader)?),
            Tag::FeedClock => Self::FeedClock(reader.varint()?),
            Tag::Topics => Self::Topics(Topics::decode(&mut reader)?),
            Tag::Delegated => Self::Delegated(
                GatherId::read(&mut reader)?,
                Box::new(Body::decode(&mut reader).filter(|it| matches!(it, Body::Part { .. }))?),
            ),
            Tag::DelegatedReply => {
                Self::DelegatedReply(GatherId::read(&mut reader)?, reader.bytes()?.to_vec())
            }
            Tag::KnowsTopics => Self::KnowsTopics {
                ticket: reader.varint()?,
                has_gap: flag(&mut reader)?,
                by: reader.varint()?.try_into().ok()?,
                of: reader.varint()?.try_into().ok()?,
            },
            Tag::Keepalive => Self::Keepalive {
                worker: reader.varint()?.try_into().ok()?,
                workers: reader.varint()?.try_into().ok()?,
                interval_ms: reader.varint()?,
            },
            Tag::FeedReceived => Self::FeedReceived(reader.varint()?),
            Tag::GoesOn => Self::GoesOn,
            Tag::Eventual => Self::Eventual(EventualMessage::decode(&mut reader)?),
            Tag::Stale => Self::Stale(StaleMessage::decode(&mut reader)?),
            Tag::Inquiry => Self::Inquiry(InquiryMessage::decode(&mut reader)?),
            Tag::Repair => Self::Repair(RepairMessage::decode(&mut reader)?),
            Tag::Comparison => Self::Comparison(ComparisonMessage::decode(&mut reader)?),
            Tag::Busy => Self::Busy,
            Tag::Working => Self::Working {
                worker: reader.varint()?.try_into().ok()?,
                workers: reader.varint()?.try_into().ok().filter(|count| *count > 0)?,
            },
            Tag::Marker => Self::Marker(Marker {
                time: reader.varint()?,
                backed_up: reader.varint()?,
                verified: reader.varint()?,
            }),
            Tag::Source => Self::Source(Box::new(source_facts(&mut reader)?)),
            Tag::Subscribers => Self::Subscribers {
                ticket: reader.varint()?,
                worker: reader.varint()?.try_into().ok()?,
                query: query(&mut reader)?,
            },
            Tag::Subscribed => {
                let (ticket, mut found) = (reader.varint()?, SubscriberCounts::new());
                while !reader.is_empty() {
                    found.insert(reader.bytes()?.to_vec(), reader.varint()?);
                }
                Self::Subscribed { ticket, found }
            }
            Tag::ShardSizes => {
                let worker = reader.varint()?.try_into().ok()?;
                let epoch = MigrationEpoch { last: reader.varint()?, pending: reader.varint()? };
                let mut bytes = Vec::new();
                for _ in 0..reader.varint()? {
                    bytes.push((reader.varint()?.try_into().ok()?, reader.varint()?));
                }
                Self::ShardSizes { worker, sizes: ShardSizes { epoch, bytes } }
            }
            Tag::Track => Self::Track {
                ticket: reader.varint()?,
                worker: WorkerId::try_from(reader.varint()?).ok()?,
            },
            Tag::Tracked => Self::Tracked {
                ticket: reader.varint()?,
                by: WorkerId::try_from(reader.varint()?).ok()?,
                of: WorkerId::try_from(reader.varint()?).ok()?,
            },
            Tag::Changed => {
                let (all, mut keys) = (flag(&mut reader)?, Vec::new());
                while !reader.is_empty() {
                    keys.push(reader.bytes()?.to_vec());
                }
                Self::Changed { all, keys }
            }
            Tag::SwapReady => Self::SwapReady(SwapReady {
                through: reader.varint()?,
                worker: WorkerId::try_from(reader.varint()?).ok()?,
                workers: WorkerId::try_from(reader.varint()?).ok()?,
                linked: (0..reader.varint()?).map(|_| reader.varint()).collect::<Option<_>>()?,
            }),
            Tag::AwaitVersion => Self::AwaitVersion {
                version: (reader.u8()?, reader.varint()?),
                worker: WorkerId::try_from(reader.varint()?).ok()?,
            },
            Tag::EventsEnabled => Self::EventsEnabled {
                by: WorkerId::try_from(reader.varint()?).ok()?,
                age_ms: reader.varint()?,
            },
            Tag::KnowsVersion => Self::KnowsVersion {
                version: (reader.u8()?, reader.varint()?),
                by: WorkerId::try_from(reader.varint()?).ok()?,
                of: WorkerId::try_from(reader.varint()?).ok()?,
            },
            Tag::UnnamedReads => {
                let may_be_stale = flag(&mut reader)?;
                let keys = (0..reader.varint()?).map(|_| reader.bytes().map(<[u8]>::to_vec));
                Self::UnnamedReads(UnnamedReads {
                    keys: keys.collect::<Option<_>>()?,
                    may_be_stale,
                })
            }
            Tag::ChangedOwn => {
                let mut own = Vec::new();
                while !reader.is_empty() {
                    own.push((ConnId(reader.varint()?), reader.bytes()?.to_vec()));
                }
                Self::ChangedOwn(own)
            }
            // The links handle these, and no worker sees them.
            Tag::Introduction
            | Tag::Verdict
            | Tag::Company
            | Tag::StatusQuestion
            | Tag::StatusAnswer
            | Tag::Proof
            | Tag::Probe
            | Tag::Ack
            | Tag::Fragment => return None,
        };
        reader.is_empty().then_some(message)
    }
}

fn about(reader: &mut Reader<'_>) -> Option<PeerAbout> {
    let mut about = PeerAbout::default();
    while !reader.is_empty() {
        let (field, value) = (reader.varint()?, reader.bytes()?);
        let text = || String::from_utf8(value.to_vec()).ok();
        match field {
            1 => about.client_address = text()?,
            2 => about.version = text()?,
            3 => about.disk_free_bytes = Some(u64::from_le_bytes(value.try_into().ok()?)),
            5 => about.process = process(&mut Reader::new(value))?,
            7 => about.agreed_time = Some(u64::from_le_bytes(value.try_into().ok()?)),
            6 => about.listed_spaces.push(text()?),
            _ => {}
        }
    }
    Some(about)
}

fn encode_process(process: &ProcessAbout) -> Vec<u8> {
    let ProcessAbout {
        started_us,
        uptime_ms,
        earlier_starts: [older, newer],
        rank,
        ports,
        has_monitors,
        byzantine_access,
    } = *process;
    let (mut out, numbers) = (Vec::new(), [started_us, uptime_ms, older, newer, rank]);
    numbers.into_iter().chain(ports.0.map(u64::from)).for_each(|it| put_varint(&mut out, it));
    out.push(has_monitors.into());
    put_varint(&mut out, byzantine_access);
    out
}

fn process(reader: &mut Reader<'_>) -> Option<ProcessAbout> {
    let port = |reader: &mut Reader<'_>| reader.varint()?.try_into().ok();
    Some(ProcessAbout {
        started_us: reader.varint()?,
        uptime_ms: reader.varint()?,
        earlier_starts: [reader.varint()?, reader.varint()?],
        rank: reader.varint()?,
        ports: Ports([port(reader)?, port(reader)?, port(reader)?]),
        has_monitors: flag(reader)?,
        byzantine_access: reader.varint()?,
    })
}

fn query(reader: &mut Reader<'_>) -> Option<SubscriberQuery> {
    let kind = match reader.u8()? {
        0 => Kind::Channel,
        1 => Kind::Pattern,
        2 => Kind::Sharded,
        _ => return None,
    };
    let (exact, mut names) = (flag(reader)?, Vec::new());
    while !reader.is_empty() {
        names.push(reader.bytes()?.to_vec());
    }
    Some(SubscriberQuery { kind, exact, names })
}

pub(super) fn flag(reader: &mut Reader<'_>) -> Option<bool> {
    match reader.u8()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

fn source_facts(reader: &mut Reader<'_>) -> Option<SourceFacts> {
    let text = |reader: &mut Reader<'_>| String::from_utf8(reader.bytes()?.to_vec()).ok();
    let mut facts = SourceFacts {
        is_up: flag(reader)?,
        is_syncing: flag(reader)?,
        offset: reader.varint()?,
        heard_s: reader.varint()?,
        left_out: reader.varint()?,
        id: text(reader)?,
        ..SourceFacts::default()
    };
    if reader.is_empty() {
        return Some(facts);
    }
    facts.incomplete = text(reader)?;
    for _ in 0..reader.varint()? {
        let (address, is_up, offset) = (text(reader)?, flag(reader)?, reader.varint()?);
        facts.primaries.push(PrimaryFacts { address, is_up, offset, id: String::new() });
    }
    facts.is_behind = !reader.is_empty() && flag(reader).filter(|it| *it)?;
    facts.has_details().then_some(facts)
}

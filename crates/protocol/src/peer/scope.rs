//! Says what user data each peer message carries. Residency rules depend on it.
//!
//! The compiler keeps this honest. The matches here name every variant, and a message without user data
//! passes all its fields to [`control`], which accepts no bytes or text.

use super::feed::order::OrderMessage;
use super::topics::{Topic, Topics};
use crate::marker::Marker;
use crate::message::{ShardSizes, SubscriberQuery, SwapReady, UnnamedReads};
use crate::peer::eventual::EventualMessage;
use crate::peer::feed::Numbered;
use crate::peer::inquiry::InquiryMessage;
use crate::peer::message::{Cancel, PeerMessage, Refusal};
use crate::peer::placement::{Order, Report};
use crate::redis_sync::SourceFacts;
use quorate_base::ShardId;
use quorate_cluster::definitions::Version;
use quorate_cluster::status::PeerAbout;
use quorate_data::eventual::VersionVector;
use quorate_log::Members;

/// The user data of a message, relative to the names that its receiver may learn.
#[derive(Debug, PartialEq)]
pub enum Scope<'a> {
    /// No keys or values.
    Control,
    /// Data for or from the shard that the message is addressed to.
    Shard,
    /// That shard's reply, which may be no more than a status or a count.
    Reply(&'a [u8]),
    /// Data of this shard, in a message to a worker.
    OfShard(ShardId),
    /// A message on this channel.
    Channel(&'a [u8]),
    /// A list of names. This is the same message with only the permitted ones.
    Filtered(Box<PeerMessage>),
}

impl Scope<'_> {
    fn filtered(part: PeerMessage) -> Self {
        Self::Filtered(Box::new(part))
    }
}

/// A name in a message.
#[derive(Clone, Copy, Debug)]
pub enum Name<'a> {
    /// The internal name of a key.
    Key(&'a [u8]),
    /// A channel or a pattern.
    Channel(&'a [u8]),
}

/// A type that cannot hold keys, values or channel names.
trait Metadata {}

macro_rules! metadata {
    ($($kind:ty),*) => { $(impl Metadata for $kind {})* };
}

metadata!(bool, u16, u32, u64, usize, Option<u32>, Vec<u64>, Version, VersionVector, Members);
metadata!(Cancel, Refusal, Marker, Order, Box<Report>, ShardSizes, SwapReady);
metadata!(PeerAbout, Vec<Topic>, Box<SourceFacts>, OrderMessage);

fn control(_fields: &[&dyn Metadata]) -> Scope<'static> {
    Scope::Control
}

impl PeerMessage {
    /// Returns the scope of this message for a receiver that may learn the names that `permits` accepts.
    pub fn scope(&self, permits: impl Fn(Name<'_>) -> bool) -> Scope<'_> {
        let key = |key: &Vec<u8>| permits(Name::Key(key));
        let channel = |name: &[u8]| permits(Name::Channel(name));
        match self {
            Self::Answer { ticket: _, reply }
            | Self::DelegatedReply(_, reply)
            | Self::Eventual(EventualMessage::Delivered { ticket: _, reply }) => {
                Scope::Reply(reply)
            }
            Self::Eventual(EventualMessage::Await(seen) | EventualMessage::Seen(seen)) => {
                control(&[seen])
            }
            Self::Log(_)
            | Self::Request(_)
            | Self::Chunk(_)
            | Self::Delegated(..)
            | Self::Repair(_)
            | Self::Comparison(_)
            | Self::Stale(_)
            | Self::Eventual(_) => Scope::Shard,

            Self::Changed { all, keys } => {
                Scope::filtered(Self::Changed { all: *all, keys: only(keys, key) })
            }
            Self::ChangedOwn(own) => Scope::filtered(Self::ChangedOwn(only(own, |it| key(&it.1)))),
            Self::UnnamedReads(reads) => Scope::filtered(Self::UnnamedReads(UnnamedReads {
                keys: only(&reads.keys, key),
                ..*reads
            })),
            &Self::Subscribers { ticket, worker, ref query } => {
                let names = only(&query.names, |name| channel(name));
                // An empty list of exact names matches nothing.
                let exact = query.exact || names.len() < query.names.len();
                let query = SubscriberQuery { names, exact, ..*query };
                Scope::filtered(Self::Subscribers { ticket, worker, query })
            }
            Self::Subscribed { ticket, found } => {
                let mut found = found.clone();
                found.retain(|name, _| channel(name));
                Scope::filtered(Self::Subscribed { ticket: *ticket, found })
            }
            Self::Inquiry(InquiryMessage::Relayed { shard: Some(shard), .. }) => {
                Scope::OfShard(*shard)
            }
            Self::Inquiry(message) => message
                .redacted(channel)
                .map_or(Scope::Control, |it| Scope::filtered(Self::Inquiry(it))),

            // Every node needs the map's prefixes, functions and ACL patterns. The message in a piece is
            // checked before it is split, and again after it is reassembled.
            Self::Map(_) | Self::Piece { .. } => Scope::Control,
            Self::Feed(numbered) => {
                numbered.item.redacted(&permits).map_or(Scope::Control, |item| {
                    Scope::filtered(Self::Feed(Numbered { item: item.into(), ..*numbered }))
                })
            }
            // The sender derives no topic from a name under a rule.
            Self::Topics(Topics { worker, workers, ticket, since, is_complete, topics }) => {
                control(&[worker, workers, ticket, since, is_complete, topics])
            }
            Self::KnowsTopics { ticket, has_gap, by, of } => control(&[ticket, has_gap, by, of]),
            Self::Keepalive { worker, workers, interval_ms } => {
                control(&[worker, workers, interval_ms])
            }
            Self::FeedReceived(number) | Self::FeedClock(number) => control(&[number]),
            Self::FeedOrder(message) => control(&[message]),
            Self::Want | Self::GoesOn | Self::Busy => control(&[]),
            Self::Refused { round, ticket, why } => control(&[round, ticket, why]),
            Self::Cancel { ticket, how } => control(&[ticket, how]),
            Self::Received { transfer, number } => control(&[transfer, number]),
            Self::About(about) => control(&[about]),
            Self::Working { worker, workers } => control(&[worker, workers]),
            Self::Ping { stamp } | Self::Pong { stamp } => control(&[stamp]),
            Self::Leads { term, index, members } => control(&[term, index, members]),
            Self::Host { index, members } => control(&[index, members]),
            Self::Member { here } => control(&[here]),
            Self::Removed { index } => control(&[index]),
            Self::Report(report) => control(&[report]),
            Self::Order(order) => control(&[order]),
            Self::Claim { reaches } => control(&[reaches]),
            Self::Taken { shard } => control(&[shard]),
            Self::ShardSizes { worker, sizes } => control(&[worker, sizes]),
            Self::Track { ticket, worker } => control(&[ticket, worker]),
            Self::Tracked { ticket, by, of } => control(&[ticket, by, of]),
            Self::AwaitVersion { worker, version } => control(&[worker, version]),
            Self::KnowsVersion { version, by, of } => control(&[version, by, of]),
            Self::EventsEnabled { by, age_ms } => control(&[by, age_ms]),
            Self::SwapReady(ready) => control(&[ready]),
            Self::Source(facts) => control(&[facts]),
            Self::Marker(marker) => control(&[marker]),
        }
    }
}

fn only<T: Clone>(items: &[T], keeps: impl Fn(&T) -> bool) -> Vec<T> {
    items.iter().filter(|item| keeps(item)).cloned().collect()
}

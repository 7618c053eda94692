//! Classifies peer messages by the user data that they may carry. Residency rules depend on it.

use crate::protocol::peer::message::PeerMessage;

/// The user data that a message may carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// No keys or values.
    Control,
    /// Data for or from the shard that the message is addressed to.
    OneShard,
    /// Keys of any shard, or channel names and payloads, which may contain keys.
    AnyShard,
}

impl PeerMessage {
    /// Returns the scope of this message. A `Piece` is only framing: the message inside is checked
    /// before it is split, and again after it is reassembled.
    #[inline]
    pub(crate) fn scope(&self) -> Scope {
        match self {
            Self::Log(_)
            | Self::Request(_)
            | Self::Answer { .. }
            | Self::Chunk(_)
            | Self::Stale(_)
            | Self::Eventual(_) => Scope::OneShard,
            Self::Publish { .. }
            | Self::Events(_)
            | Self::Changed { .. }
            | Self::ChangedOwn(_)
            | Self::UnnamedReads(_)
            | Self::Subscribers { .. }
            | Self::Subscribed { .. }
            | Self::Listening { .. } => Scope::AnyShard,
            Self::Refused { .. }
            | Self::Cancel { .. }
            | Self::Received { .. }
            | Self::Want
            | Self::About(_)
            | Self::Ping { .. }
            | Self::Pong { .. }
            | Self::Leads { .. }
            | Self::Host { .. }
            | Self::Member { .. }
            | Self::Removed { .. }
            | Self::Map(_)
            | Self::Report(_)
            | Self::Order(_)
            | Self::Claim { .. }
            | Self::Piece { .. }
            | Self::Taken { .. }
            | Self::GoesOn
            | Self::Busy
            | Self::Sizes { .. }
            | Self::ShardSizes { .. }
            | Self::Track { .. }
            | Self::Tracked { .. }
            | Self::AwaitVersion { .. }
            | Self::KnowsVersion { .. }
            | Self::SwapReady(_)
            | Self::Source(_)
            | Self::Marker(_) => Scope::Control,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::definitions::Version;
    use crate::protocol::message::{AskedSubscribers, Kind, SwapReady, UnnamedReads};
    use crate::protocol::peer::eventual::EventualMessage;
    use crate::protocol::peer::message::{Body, Cancel, Refusal, Request};
    use crate::protocol::peer::placement::{Order, Report};
    use quorate_log::Members;
    use quorate_placement::Action;
    use quorate_resp::Proto;

    fn assert_scope(scope: Scope, messages: &[PeerMessage]) {
        for message in messages {
            assert_eq!(message.scope(), scope, "{message:?}");
        }
    }

    #[test]
    fn replication_and_requests_carry_data_of_one_shard() {
        let request = Request {
            ticket: 1,
            round: 1,
            name: None,
            author: None,
            authority: 0,
            swaps_known: 0,
            proto: Proto::Resp2,
            body: Body::Open(1),
        };
        assert_scope(
            Scope::OneShard,
            &[
                PeerMessage::Log(vec![]),
                PeerMessage::Request(request),
                PeerMessage::Answer { ticket: 1, reply: vec![] },
                PeerMessage::Chunk(Default::default()),
                PeerMessage::Eventual(EventualMessage::Seen(Default::default())),
            ],
        );
    }

    #[test]
    fn notifications_carry_keys_of_any_shard() {
        let asked = AskedSubscribers { kind: Kind::Channel, exact: true, names: vec![] };
        assert_scope(
            Scope::AnyShard,
            &[
                PeerMessage::Publish { sharded: false, channel: vec![], payload: vec![] },
                PeerMessage::Events(vec![]),
                PeerMessage::Changed { all: false, keys: vec![] },
                PeerMessage::ChangedOwn(vec![]),
                PeerMessage::UnnamedReads(UnnamedReads { keys: vec![], may_be_stale: false }),
                PeerMessage::Subscribers { ticket: 1, worker: 0, asked },
                PeerMessage::Subscribed { ticket: 1, found: Default::default() },
                PeerMessage::Listening { worker: 0, listening: Default::default() },
            ],
        );
    }

    #[test]
    fn all_other_messages_are_control() {
        let version = Version::default();
        let report = Report {
            shard: 1,
            leader: 1,
            term: 1,
            epoch: 1,
            members: Members::default(),
            near: vec![],
            bytes: 0,
            load: 0,
            cut: None,
        };
        assert_scope(
            Scope::Control,
            &[
                PeerMessage::Refused { round: 1, ticket: 1, why: Refusal::NotLeader },
                PeerMessage::Cancel { ticket: 1, how: Cancel::Gone },
                PeerMessage::Received { transfer: 1, number: 1 },
                PeerMessage::Want,
                PeerMessage::About(Default::default()),
                PeerMessage::Ping { stamp: 1 },
                PeerMessage::Pong { stamp: 1 },
                PeerMessage::Leads { term: 1, index: 1, members: Members::default() },
                PeerMessage::Host { index: 1, members: Members::default() },
                PeerMessage::Member { here: true },
                PeerMessage::Removed { index: 1 },
                PeerMessage::Map(vec![]),
                PeerMessage::Report(Box::new(report)),
                PeerMessage::Order(Order {
                    shard: 1,
                    epoch: 1,
                    action: Action::Promote { node: 1 },
                }),
                PeerMessage::Claim { reaches: vec![] },
                PeerMessage::Piece { worker: 0, left: 0, bytes: vec![] },
                PeerMessage::Taken { shard: None },
                PeerMessage::GoesOn,
                PeerMessage::Busy,
                PeerMessage::Sizes { worker: 0, sizes: Default::default() },
                PeerMessage::ShardSizes { worker: 0, sizes: Default::default() },
                PeerMessage::Track { ticket: 1, worker: 0 },
                PeerMessage::Tracked { ticket: 1, by: 0, of: 1 },
                PeerMessage::AwaitVersion { worker: 0, version },
                PeerMessage::KnowsVersion { version, by: 0, of: 1 },
                PeerMessage::SwapReady(SwapReady {
                    through: 1,
                    worker: 0,
                    workers: 1,
                    linked: vec![],
                }),
                PeerMessage::Source(Box::default()),
                PeerMessage::Marker(Default::default()),
            ],
        );
    }
}

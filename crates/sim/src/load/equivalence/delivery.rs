//! After each command: every connection gets the messages that its twin got, and no others.

use super::stream::{Checked, Stream};
use super::table::{members, text};
use crate::queue::{MILLISECOND, Micros, SECOND};
use quorate_resp::Value;

/// How long a healthy cluster may take to deliver a message, or to close a connection.
const DELIVERY: Micros = 2 * SECOND;

/// How long the load waits for that during faults.
const DELIVERY_WITH_FAULTS: Micros = 100 * MILLISECOND;

impl Stream {
    pub(super) fn collect_messages(&mut self) {
        for pair in self.pairs.values_mut() {
            let expected = self.reference.take_messages(pair.twin);
            pair.ledger.add(self.cluster.now(), self.cluster.take_messages(pair.conn), expected);
        }
    }

    /// Waits until every connection has received what its twin has, and is closed if its twin is.
    pub(super) async fn check_messages(&mut self, began: Micros) -> Checked {
        let (cluster, since) = (self.cluster.clone(), self.cluster.now());
        let mut outstanding = None;
        let has_waited = || {
            self.collect_messages();
            let mut open = self.pairs.iter().filter(|(_, pair)| cluster.is_open(pair.conn));
            outstanding = open.find_map(|(client, pair)| {
                let closing = self.reference.is_closed(pair.twin).then(|| "closed".into());
                let what = closing.or_else(|| Some(format!("sent {}", pair.ledger.outstanding()?)));
                Some(format!("client {client} has not been {}", what?))
            });
            let timeout = if cluster.was_healthy(began) { DELIVERY } else { DELIVERY_WITH_FAULTS };
            outstanding.is_none() || cluster.now() >= since + timeout
        };
        cluster.until(has_waited).await;
        let is_healthy = cluster.was_healthy(began);
        if let Some(what) = outstanding.filter(|_| is_healthy) {
            return Err(what);
        }
        for client in self.pairs.keys().copied().collect::<Vec<_>>() {
            self.check_surplus(client, cluster.was_healthy(began.saturating_sub(DELIVERY)))?;
            let pair = &self.pairs[&client];
            if self.reference.is_closed(pair.twin) {
                self.hang_up(client).await;
            } else if !cluster.is_open(pair.conn) {
                if is_healthy {
                    return Err(format!("only the cluster has closed client {client}"));
                }
                self.drop_pair(client);
            } else if cluster.has_reply(pair.conn) {
                let reply = cluster.reply(pair.conn).await;
                if is_healthy || !matches!(reply, Some(Value::Error(_))) {
                    return Err(format!("client {client} got an unsolicited reply: {reply:?}"));
                }
            }
        }
        Ok(())
    }

    /// A message that the twin has not received must be a late one.
    fn check_surplus(&mut self, client: usize, is_healthy: bool) -> Checked {
        let pair = self.pairs.get_mut(&client).expect("the client is connected");
        let may_be_late = !is_healthy || self.cluster.now() < pair.listening_since + DELIVERY;
        pair.ledger.forgive_messages();
        for message in pair.ledger.take_surplus() {
            let parts = members(Some(&message));
            let content = &parts[parts.len().saturating_sub(2)..];
            let is_eviction = content.iter().any(|part| text(part).ends_with("evicted"));
            // The observer cannot subscribe to shard channels by a pattern.
            let is_real = text(&parts[0]) == "smessage"
                || self.reference.was_published(content)
                || missed_key(content).is_some_and(|key| self.refused_args.contains(key));
            if !(may_be_late && is_real || is_eviction && (self.is_evicting || may_be_late)) {
                return Err(format!("only the cluster sends {message:?} to client {client}"));
            }
        }
        Ok(())
    }
}

/// The key of a `keymiss` event. A leader reports the lookup even if its reply is then lost.
fn missed_key(channel_and_payload: &[Value]) -> Option<&[u8]> {
    let [Value::Bulk(channel), Value::Bulk(payload)] = channel_and_payload else { return None };
    let subject = channel.splitn(2, |byte| *byte == b':').nth(1)?;
    match (subject, &payload[..]) {
        (b"keymiss", key) | (key, b"keymiss") => Some(key),
        _ => None,
    }
}

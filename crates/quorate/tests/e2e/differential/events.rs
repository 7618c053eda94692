//! Keyspace events: a node and a real Redis 7.2 must send the same for the same commands.

use super::start_node;
use crate::support::{Client, Redis, Value};
use quorate_data::testing::events_of_redis;
use tempfile::TempDir;

/// A subscriber to all events, and a client that triggers them.
struct Listener {
    events: Client,
    client: Client,
}

impl Listener {
    fn new(mut events: Client, mut client: Client) -> Self {
        client.line("CONFIG SET notify-keyspace-events KEAnm");
        client.line("FLUSHALL");
        events.line("PSUBSCRIBE __key*__:*");
        events.line("SUBSCRIBE end");
        Self { events, client }
    }

    /// The events of a command, as `event key`.
    fn told(&mut self, words: &[Vec<u8>]) -> Vec<String> {
        self.client.call(words);
        self.client.line("PUBLISH end 1");
        let mut events = Vec::new();
        loop {
            let message = self.events.read().expect("a message");
            let [.., channel, payload] = message.items() else { panic!("{message:?}") };
            let (channel, payload) = (channel.text(), payload.text());
            if channel == "end" {
                return events;
            }
            let (kind, name) = channel.split_once("@0__:").expect("a channel of events");
            // The keyspace message comes first, and the keyevent message must match it.
            match kind {
                "__keyspace" => events.push(format!("{payload} {name}")),
                _ => assert_eq!(events.last(), Some(&format!("{name} {payload}"))),
            }
        }
    }
}

/// Checks a server against the events that were recorded from Redis 7.2.
fn check_events(connect: impl Fn() -> Client) {
    let mut listener = Listener::new(connect(), connect());
    for (words, expected) in events_of_redis() {
        let line = String::from_utf8_lossy(&words.join(&b' ')).into_owned();
        assert_eq!(listener.told(&words), expected, "{line}");
    }
    let setting = listener.client.line("CONFIG GET notify-keyspace-events");
    assert_eq!(setting.items().last().map(Value::text).as_deref(), Some("AKEm"));
}

#[test]
fn events_are_those_of_redis_7_2() {
    let data = TempDir::new().expect("a temporary directory");
    let node = start_node(&data);
    check_events(|| node.client());
}

#[test]
#[ignore = "needs redis-server"]
fn redis_sends_the_recorded_events() {
    let redis = Redis::start();
    check_events(|| redis.client());
}

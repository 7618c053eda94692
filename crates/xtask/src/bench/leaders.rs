//! Which node leads which slot.

use std::io::{Error, Result};

use quorate_base::limits::SLOTS;
use quorate_base::slot::slot_of;

use quorate_resp::Value;

use super::client::Client;

/// The index of each slot's leader node.
pub(crate) struct Leaders(Vec<usize>);

impl Leaders {
    /// Asks the nodes at these ports which shards they lead. Their slot map would name one master.
    pub(crate) fn ask(ports: &[u16]) -> Result<Self> {
        let mut led = Vec::new();
        for port in ports {
            led.push(Client::connect(*port)?.ask(&["QUORATE", "SHARDS"])?);
        }
        let space = Client::connect(ports[0])?.ask(&["QUORATE", "SPACE", "SHOW", "default"])?;
        Self::from_replies(&space, &led)
            .ok_or_else(|| Error::other(format!("some slot of {space:?} has no leader in {led:?}")))
    }

    fn from_replies(space: &Value, led: &[Value]) -> Option<Self> {
        let field = items(space).chunks_exact(2).find(|pair| pair[0] == Value::bulk("slots"))?;
        let mut leaders = vec![None; usize::from(SLOTS)];
        for range in items(&field[1]) {
            let [Value::Int(first), Value::Int(last), Value::Int(shard)] = items(range) else {
                return None;
            };
            let start = format!("shard={shard} ");
            let leads = |line: &Value| {
                matches!(line, Value::Bulk(line)
                    if line.starts_with(start.as_bytes()) && line.ends_with(b"state=leader"))
            };
            let node = led.iter().position(|lines| items(lines).iter().any(leads))?;
            leaders.get_mut(*first as usize..=*last as usize)?.fill(Some(node));
        }
        leaders.into_iter().collect::<Option<_>>().map(Self)
    }

    /// Returns the index of the node that leads `key`.
    pub(crate) fn of(&self, key: &[u8]) -> usize {
        self.0[usize::from(slot_of(key))]
    }
}

fn items(value: &Value) -> &[Value] {
    if let Value::Array(items) = value { items } else { &[] }
}

//! Executes commands at the reference whose replies depend on a choice of the server: random members,
//! stream ids, client ids and cursors.

use super::generator::Call;
use super::messages::invalidates_all;
use super::reference::strings;
use super::stream::{Checked, Stream, show};
use super::table::members;
use crate::load::wire::command;
use quorate_resp::Value;

impl Stream {
    /// Executes at the reference what the cluster answered with `reply`, with the same random choices.
    pub(super) fn replay(
        &mut self,
        client: usize,
        call: &Call,
        reply: &Value,
    ) -> Checked<Vec<Value>> {
        self.reference.advance_to(self.cluster.now());
        let mut args = call.args.clone();
        if let (true, Value::Bulk(id)) = (call.is("xadd") && call.writes_at_random(), reply) {
            args.iter_mut().filter(|arg| *arg == b"*").for_each(|arg| arg.clone_from(id));
        } else if call.is("client|tracking")
            && let Some(at) = args.iter().position(|arg| arg == b"REDIRECT")
        {
            self.redirects = true;
            let id = String::from_utf8_lossy(&args[at + 1]).parse().expect("an id was drawn");
            args[at + 1] = self.ids[&id].to_string().into();
        }
        self.check_sample(client, call, reply)?;
        let queued = &self.pairs[&client].queued;
        let flushes = call.is("exec") && queued.iter().any(|it| it.is("flushall flushdb"));
        if flushes {
            self.collect_messages();
        }
        let mut expected = self.reference.execute(self.pairs[&client].twin, &args);
        for pair in self.pairs.values_mut().filter(|_| flushes) {
            // The cluster invalidates each deleted key instead.
            let mut messages = self.reference.take_messages(pair.twin);
            messages.retain(|message| !invalidates_all(message));
            pair.ledger.add(self.cluster.now(), Vec::new(), messages);
        }
        match &mut expected[..] {
            [popped] if call.is("spop") && popped != reply => {
                let database = self.session(client).database;
                self.collect_messages();
                for (name, members) in [("SADD", &*popped), ("SREM", reply)] {
                    let repair = [vec![name.into(), args[1].clone()], strings(members)].concat();
                    self.reference.inspect(database, &repair);
                }
                self.pairs.values().for_each(|pair| drop(self.reference.take_messages(pair.twin)));
            }
            // The reference's observer has a pattern.
            [Value::Int(count)] if call.is("pubsub|numpat") => *count -= 1,
            _ => {}
        }
        Ok(expected)
    }

    /// Checks that randomly chosen members exist at the reference.
    fn check_sample(&mut self, client: usize, call: &Call, reply: &Value) -> Checked {
        let (name, options): (&str, &[&str]) = match &*call.name {
            "spop" | "srandmember" => ("SMEMBERS", &[]),
            "hrandfield" => ("HGETALL", &[]),
            "zrandmember" => ("ZRANGE", &["0", "-1", "WITHSCORES"]),
            "randomkey" => ("KEYS", &["*"]),
            _ => return Ok(()),
        };
        let chosen = strings(reply);
        if chosen.is_empty() {
            return Ok(());
        }
        let mut read = command![name];
        read.extend(call.args.get(1).cloned());
        read.extend(options.iter().map(|option| option.as_bytes().to_vec()));
        let database = self.session(client).database;
        let all = strings(&self.reference.inspect(database, &read));
        if chosen.iter().all(|member| all.contains(member)) {
            return Ok(());
        }
        Err(format!(
            "{} returned {reply:?}, which the standalone node does not have",
            show(&call.args)
        ))
    }

    pub(super) fn with_reference_ids(&self, reply: &Value) -> Value {
        let each = |value| self.with_reference_ids(value);
        match reply {
            Value::Int(id) => Value::Int(*self.ids.get(id).unwrap_or(id)),
            Value::Array(members) => Value::Array(members.iter().map(each).collect()),
            Value::Map(pairs) => {
                Value::Map(pairs.iter().map(|(k, v)| (k.clone(), each(v))).collect())
            }
            _ => reply.clone(),
        }
    }

    /// `CLIENT TRACKINGINFO` shows `broken_redirect` from the first invalidation after the target has
    /// gone, and the cluster's may be spurious or early. While the target is there, the flag is compared.
    pub(super) fn drop_broken_redirect(&self, info: &mut Value) {
        let mut values: Vec<&mut Value> = match info {
            Value::Array(fields) => fields.iter_mut().skip(1).step_by(2).collect(),
            Value::Map(fields) => fields.iter_mut().map(|(_, value)| value).collect(),
            _ => return,
        };
        let mut open = self.pairs.values().filter(|pair| self.cluster.is_open(pair.conn));
        if let [Value::Array(flags) | Value::Set(flags), Value::Int(target @ 1..), ..] =
            &mut values[..]
            && open.all(|pair| self.ids[&pair.id] != *target)
        {
            flags.retain(|flag| *flag != Value::bulk("broken_redirect"));
        }
    }

    /// Cursors differ, so a whole iteration is compared.
    pub(super) async fn scan(&mut self, client: usize, mut call: Call) -> Checked {
        let (conn, twin) = (self.pairs[&client].conn, self.pairs[&client].twin);
        let mut found = [Vec::new(), Vec::new()];
        for (side, keys) in found.iter_mut().enumerate() {
            loop {
                let reply = match side {
                    0 => self.cluster.call(conn, &call.args).await,
                    _ => self.reference.execute(twin, &call.args).pop(),
                };
                let [Value::Bulk(cursor), page] = members(reply.as_ref()) else {
                    // The error is compared, or tolerated, like any other.
                    return self.exchange(client, &call).await.map(drop);
                };
                keys.extend_from_slice(members(Some(page)));
                call.args[1].clone_from(cursor);
                if cursor == b"0" {
                    break;
                }
            }
            keys.sort();
            keys.dedup();
        }
        let [actual, expected] = found;
        if actual == expected {
            return Ok(());
        }
        let call = show(&call.args);
        Err(format!("{call} finds {actual:?} in the cluster and {expected:?} on a standalone node"))
    }
}

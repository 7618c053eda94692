//! Streams with one group each, as the load of groups uses them.

use crate::load::wire::Command;
use quorate_resp::Value as Reply;
use std::collections::BTreeMap;

type Id = (u64, u64);

#[derive(Clone, Default)]
pub(super) struct Stream {
    entries: BTreeMap<Id, Vec<u8>>,
    has_group: bool,
    last: Id,
    /// The owner of each pending entry.
    pending: BTreeMap<Id, Vec<u8>>,
}

fn shown((ms, seq): Id) -> Reply {
    Reply::bulk(format!("{ms}-{seq}"))
}

fn number(word: &[u8]) -> u64 {
    std::str::from_utf8(word).unwrap().parse().unwrap()
}

fn behind(command: &Command, option: &str) -> Option<u64> {
    let at = command.iter().position(|word| word == option.as_bytes())?;
    Some(number(&command[at + 1]))
}

/// How long a command waits for entries, in ms.
pub(super) fn block_ms(command: &Command) -> Option<u64> {
    behind(command, "BLOCK")
}

fn key(command: &Command) -> &Vec<u8> {
    match &command[0][..] {
        b"XGROUP" | b"XINFO" => &command[2],
        b"XREADGROUP" => &command[command.len() - 2],
        _ => &command[1],
    }
}

impl Stream {
    /// Whether `command` would get something.
    pub(super) fn has_new(streams: &BTreeMap<Vec<u8>, Self>, command: &Command) -> bool {
        let stream = streams.get(key(command));
        stream
            .is_some_and(|s| !s.has_group || s.entries.range(s.last..).any(|(id, _)| *id > s.last))
    }

    /// Executes a command on streams; `None` for any other.
    pub(super) fn execute(
        streams: &mut BTreeMap<Vec<u8>, Self>,
        command: &Command,
        now_us: u64,
    ) -> Option<Reply> {
        if command[0].first() != Some(&b'X') {
            return None;
        }
        let stream = streams.entry(key(command).clone()).or_default();
        Some(match &command[0][..] {
            b"XADD" => {
                let last = stream.entries.last_key_value().map_or((0, 0), |(id, _)| *id);
                let id = (last.0, last.1 + 1).max((now_us / 1_000, 0));
                stream.entries.insert(id, command[4].clone());
                shown(id)
            }
            b"XGROUP" if stream.has_group => {
                Reply::Error("BUSYGROUP Consumer Group name already exists".into())
            }
            b"XGROUP" => {
                stream.has_group = true;
                Reply::ok()
            }
            b"XACK" => {
                let (ms, seq) = std::str::from_utf8(&command[3]).unwrap().split_once('-').unwrap();
                let id = (ms.parse().unwrap(), seq.parse().unwrap());
                Reply::Int(stream.pending.remove(&id).is_some().into())
            }
            b"XREADGROUP" if !stream.has_group => Reply::Error("NOGROUP No such group".into()),
            b"XREADGROUP" => stream.read(command),
            b"XAUTOCLAIM" if !stream.has_group => Reply::Error("NOGROUP No such group".into()),
            b"XAUTOCLAIM" => {
                let count = behind(command, "COUNT").unwrap() as usize;
                let ids: Vec<Id> = stream.pending.keys().take(count).copied().collect();
                let claimed = stream.assign(&ids, &command[3]);
                Reply::Array(vec![Reply::bulk("0-0"), claimed, Reply::Array(Vec::new())])
            }
            b"XRANGE" => {
                let ids: Vec<Id> = stream.entries.keys().copied().collect();
                stream.reply(&ids)
            }
            b"XPENDING" => {
                let entry = |(id, owner): (&Id, &Vec<u8>)| {
                    Reply::Array(vec![shown(*id), Reply::bulk(owner), Reply::Int(0), Reply::Int(1)])
                };
                Reply::Array(stream.pending.iter().map(entry).collect())
            }
            b"XINFO" => Reply::Array(vec![Reply::Array(vec![
                Reply::bulk("pending"),
                Reply::Int(stream.pending.len() as i64),
                Reply::bulk("last-delivered-id"),
                shown(stream.last),
            ])]),
            _ => return None,
        })
    }

    fn read(&mut self, command: &Command) -> Reply {
        let count = behind(command, "COUNT").unwrap() as usize;
        let new = self.entries.keys().filter(|id| **id > self.last);
        let ids: Vec<Id> = new.take(count).copied().collect();
        let Some(&last) = ids.last() else { return Reply::Null };
        self.last = last;
        let entries = self.assign(&ids, &command[3]);
        Reply::Array(vec![Reply::Array(vec![Reply::bulk(key(command)), entries])])
    }

    fn assign(&mut self, ids: &[Id], consumer: &[u8]) -> Reply {
        self.pending.extend(ids.iter().map(|id| (*id, consumer.to_vec())));
        self.reply(ids)
    }

    fn reply(&self, ids: &[Id]) -> Reply {
        let entry = |id: &Id| {
            let fields = vec![Reply::bulk("n"), Reply::bulk(&self.entries[id])];
            Reply::Array(vec![shown(*id), Reply::Array(fields)])
        };
        Reply::Array(ids.iter().map(entry).collect())
    }
}

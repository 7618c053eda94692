//! `XREAD` and `XREADGROUP` as commands on single streams, which the streams' shards can execute
//! (`internal/remote_key.rs`). Every release knows these commands.
//!
//! Each command that depends on an earlier reply costs a round trip, so all streams are inspected before
//! any result is used.

use super::read::{MISSING_GROUP, Request, Start, no_group, parse_request};
use crate::command::{Block, OnTimeout, Spec, Wanted};
use crate::error::Error;
use crate::types::stream::id::Id;
use quorate_resp::{Proto, Reply, Token, Value};

/// Executes a command on one key without blocking, and returns its reply.
type Run<'a> = dyn FnMut(&[&[u8]]) -> Vec<u8> + 'a;

/// One read of several streams.
pub struct ByStream<'a> {
    /// Executes the pieces.
    pub run: &'a mut Run<'a>,
    /// The protocol of all replies.
    pub proto: Proto,
    /// The command is not part of a transaction or script.
    pub may_block: bool,
    /// The command has blocked before.
    pub retried: bool,
}

impl ByStream<'_> {
    /// Appends the command's reply to `out`, or returns how it blocks.
    pub fn read(
        &mut self,
        spec: &Spec,
        args: &[&[u8]],
        out: &mut Vec<u8>,
    ) -> Result<Option<Block>, Error> {
        let is_grouped = spec.is(crate::command::flag::WRITE);
        let request = parse_request(args, spec.name, is_grouped)?;
        let options = &args[..args.len() - 2 * request.keys.len()];
        let mut streams =
            Vec::from_iter(request.keys.iter().zip(request.ids).map(|(key, id)| [*key, *id]));
        if is_grouped {
            streams = self.readable(
                request.group.ok_or(MISSING_GROUP)?.0,
                request.claim_ms.is_some(),
                streams,
            )?;
        }
        // An error may be speculative, and must not hide the later pieces.
        let read = streams.iter().map(|stream| (self.run)(&[options, stream].concat()));
        let (mut count, mut served) = (0, Vec::new());
        for reply in Vec::from_iter(read) {
            let mut rest = &reply[..];
            match Token::take(&mut rest) {
                Ok(Some(Token::Array(1) | Token::Map(1))) => {
                    count += 1;
                    served.extend_from_slice(rest);
                }
                Ok(Some(Token::Error(text)))
                    if !(self.retried && text.starts_with(b"WRONGTYPE")) =>
                {
                    return Err(Error::owned(String::from_utf8_lossy(text).into_owned()));
                }
                _ => {}
            }
        }
        let mut reply = Reply::new(out, self.proto);
        match (count, request.block_ms.filter(|_| self.may_block), self.proto) {
            (0, Some(timeout_ms), _) => return self.block(options, &request, timeout_ms).map(Some),
            (0, None, _) => reply.null_array(),
            (.., Proto::Resp2) => reply.array(count),
            (.., Proto::Resp3) => reply.map(count),
        }
        reply.raw(&served);
        Ok(None)
    }

    /// Validates all streams before any is changed. After blocking, it drops those without new entries:
    /// reading them would update the consumer, and blocked consumers would keep waking each other.
    fn readable<'s>(
        &mut self,
        group: &[u8],
        claims: bool,
        streams: Vec<[&'s [u8]; 2]>,
    ) -> Result<Vec<[&'s [u8]; 2]>, Error> {
        let inspected = Vec::from_iter(streams.iter().map(|[key, _]| {
            let groups = (self.run)(&[b"xinfo", b"groups", key]);
            (
                groups,
                self.retried.then(|| (self.run)(&[b"xrevrange", key, b"+", b"-", b"count", b"1"])),
            )
        }));
        let mut readable = Vec::new();
        for ([key, id], (groups, last)) in streams.into_iter().zip(inspected) {
            let groups = members(inspection(&groups)?);
            let own = groups.iter().find(|it| field(it, b"name") == Some(group));
            let delivered = own
                .and_then(|it| field(it, b"last-delivered-id"))
                .ok_or_else(|| no_group(key, group))?;
            let delivered = Some(Id::parse(delivered)?);
            let may_claim =
                claims && own.is_some_and(|it| value(it, b"pending") != Some(&Value::Int(0)));
            let is_drained = !may_claim && last.is_some_and(|last| first_id(&last) <= delivered);
            if Start::of_group(id)? != Start::New || !is_drained {
                readable.push([key, id]);
            }
        }
        Ok(readable)
    }

    fn block(
        &mut self,
        options: &[&[u8]],
        request: &Request<'_>,
        timeout_ms: u64,
    ) -> Result<Block, Error> {
        let mut ids = Vec::new();
        for (key, id) in request.keys.iter().zip(request.ids) {
            ids.push(match *id {
                b"$" => {
                    let info = inspection(&(self.run)(&[b"xinfo", b"stream", key]))?;
                    field(&info, b"last-generated-id").unwrap_or(b"0-0").to_vec()
                }
                // The stream is empty, or its last entry would have been the reply.
                b"+" => b"0-0".to_vec(),
                id => id.to_vec(),
            });
        }
        let before = options.iter().chain(request.keys).map(|arg| arg.to_vec());
        Ok(Block {
            timeout_ms,
            on_timeout: OnTimeout::NullArray,
            retry_ms: None,
            rewritten: (ids != request.ids).then(|| before.chain(ids).collect()),
            wanted: request.group.map_or(Wanted::StreamEntry, |it| {
                Wanted::GroupEntry(it.0.to_vec(), request.claim_ms)
            }),
        })
    }
}

/// Decodes a reply of `XINFO`, which is null for a missing stream.
fn inspection(reply: &[u8]) -> Result<Value, Error> {
    match Value::parse(reply) {
        Ok(Value::Error(text)) if text != Error::NoSuchKey.to_string() => Err(Error::owned(text)),
        Ok(Value::Error(_)) | Err(_) => Ok(Value::Null),
        Ok(value) => Ok(value),
    }
}

fn members(array: Value) -> Vec<Value> {
    if let Value::Array(members) = array { members } else { Vec::new() }
}

fn text(value: &Value) -> Option<&[u8]> {
    if let Value::Bulk(text) = value { Some(text) } else { None }
}

/// Looks up a string in a map of either protocol.
fn field<'v>(map: &'v Value, name: &[u8]) -> Option<&'v [u8]> {
    text(value(map, name)?)
}

fn value<'v>(map: &'v Value, name: &[u8]) -> Option<&'v Value> {
    Some(match map {
        Value::Map(pairs) => &pairs.iter().find(|it| text(&it.0) == Some(name))?.1,
        Value::Array(flat) => &flat.chunks_exact(2).find(|it| text(&it[0]) == Some(name))?[1],
        _ => return None,
    })
}

fn first_id(entries: &[u8]) -> Option<Id> {
    let entry = members(members(Value::parse(entries).ok()?).into_iter().next()?);
    Id::parse(text(entry.first()?)?).ok()
}

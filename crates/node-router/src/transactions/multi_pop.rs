//! Multi-shard commands that pop from the first non-empty key, such as BLPOP.
//!
//! A read set would fetch whole lists to pop one element, so the client's node fetches only the
//! keys' types:
//!
//! ```text
//!  gateway                                    shards
//!     ├── read tokens and types ─────────────▶│ read
//!     │◀──────────────────────────────────────┤
//!     │ nothing there: wait (`waiting.rs`)
//!     ├── a transaction: the command with the ▶│ of the key's shard, and of those before it, whose
//!     │   first non-empty key                 │ tokens must be the same
//! ```
//!
//! The pop is an ordinary transaction with the command's limits. If another client took the element,
//! or an earlier key has changed, the types are read again.

use crate::coordinator::choice;
use crate::division::divide_exec;
use crate::host::{HasRouter, RouterHost};
use crate::transactions::driver::{
    Driver, Next, Stage, Transaction, continue_transaction, submit_transaction,
};
use crate::transactions::waiting::awaited;
use quorate_base::ShardId;
use quorate_base::codec::Reader;
use quorate_data::command::{KeyPositions, Wait};
use quorate_node_context::command::Command;
use quorate_node_context::context::Context;
use quorate_node_context::stack::Stack;
use quorate_node_executor::participant::answers::{replies_of, tokens_of};
use quorate_node_executor::read_set::remote_key::with_key;
use quorate_node_executor::timeouts::REQUEST_MS;
use quorate_protocol::blocking::WaitLimits;
use quorate_protocol::message::{Requested, TransactionRequest};
use quorate_protocol::peer::answer::ShardAnswer;
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::{Part, ReadSetCommands};
use quorate_protocol::replies;
use quorate_protocol::request::{InternalRequest, Origin};
use quorate_resp::ErrorCode;
use std::collections::BTreeMap;

/// A key's type, existence and token.
type Seen = (Vec<u8>, bool, u64);

impl Transaction {
    /// Returns the state of each key, or a shard's error.
    fn types(&self) -> Result<BTreeMap<Vec<u8>, Seen>, Vec<u8>> {
        let mut types = BTreeMap::new();
        let Stage::Looking { seen, .. } = &self.stage else { return Ok(types) };
        for (shard, part) in &self.what.division.parts {
            let mut tokens = Reader::new(tokens_of(&seen[shard]));
            for (args, reply) in part.commands.iter().zip(replies_of(&seen[shard], true)) {
                if reply.starts_with(b"-") {
                    return Err(reply);
                }
                if let (Some(live), Some(token)) = (tokens.u8(), tokens.varint()) {
                    types.insert(args.slices()[1].to_vec(), (reply, live == 1, token));
                }
            }
        }
        Ok(types)
    }
}

/// Pops from the first non-empty key. Returns `None` if all are empty; the caller then executes
/// the command on an empty read set.
pub(crate) fn pick(
    worker: &mut Stack<impl RouterHost>,
    number: u64,
    transaction: &mut Transaction,
) -> Option<Next> {
    let types = match transaction.types() {
        Ok(types) => types,
        Err(refusal) => return Some(Next::Answer(refusal)),
    };
    let whole =
        transaction.what.division.whole.as_ref().expect("a multi-key pop keeps its command");
    let args = whole.commands[0].slices();
    let Some(command @ Command::Data(spec)) = worker.cx.commands.get(args[0]) else { return None };
    let mut keys = KeyPositions::new();
    spec.key_positions(&args, &mut keys);
    let wanted = [b"+", awaited(spec).0.as_bytes(), b"\r\n"].concat();
    // A command that has blocked skips keys of other types; on the first attempt they are an
    // error.
    let waited = transaction.what.has_blocked();
    let ends = |at: &usize| {
        let of = types.get(args[*at]).map(|(of, ..)| of);
        of.is_some_and(|of| *of == wanted || !waited && of != b"+none\r\n")
    };
    let first = keys.iter().position(ends)?;
    let before = keys[..first].iter().map(|&at| {
        let (_, live, token) = types[args[at]];
        (args[at].to_vec(), live, token)
    });
    let queued = [(command, with_key(spec, &args, &keys, keys[first]))];
    let coordinator = worker.replicas.shards.db.map().place(args[keys[first]]).shard;
    let division = match divide_exec(worker, before.collect(), &queued, coordinator) {
        Ok(division) => division,
        Err(text) => return Some(Next::Answer(replies::error(&text))),
    };
    drop(args);
    let origin = Origin::InternalRequest {
        worker: worker.cx.id,
        internal: InternalRequest::Taken { transaction: number, client: transaction.client() },
    };
    let proto = transaction.what.proto;
    let shards = Vec::from_iter(division.parts.keys().copied());
    if shards.len() > 1 && choice::may_coordinate(&worker.cx, &shards) {
        let part = Part { watched: division.watched(), commands: division.commands() };
        take_at_coordinator(worker, number, transaction, part, &shards);
    } else if shards.len() > 1 {
        transaction.stage = Stage::Taking { shard: None, is_coordinated: false };
        let until = worker.cx.turn.now.mono + REQUEST_MS;
        let mut what = TransactionRequest::new(origin, proto, division, until);
        what.limits = transaction.what.limits;
        submit_transaction(worker, what);
    } else {
        let (shard, body): (ShardId, _) = division.into_request();
        transaction.stage = Stage::Taking { shard: Some(shard), is_coordinated: false };
        worker.cx.internal_requests.push_back(Requested { shard, origin, proto, body });
    }
    Some(Next::Wait)
}

/// Whether a blocking command that has something to commit leaves that to a coordinator.
pub(crate) fn takes_at_coordinator(cx: &Context, transaction: &Transaction) -> bool {
    let division = &transaction.what.division;
    transaction.what.limits.is_some()
        && division.whole.is_some()
        && choice::may_coordinate(cx, &Vec::from_iter(division.parts.keys().copied()))
}

/// Has a coordinator execute the whole command, which does not block there.
pub(crate) fn take_whole(
    worker: &mut Stack<impl HasRouter>,
    number: u64,
    transaction: &mut Transaction,
) -> Next {
    let division = &transaction.what.division;
    let part = Part { watched: Vec::new(), commands: division.commands() };
    let shards = Vec::from_iter(division.parts.keys().copied());
    take_at_coordinator(worker, number, transaction, part, &shards);
    Next::Wait
}

fn take_at_coordinator(
    worker: &mut Stack<impl HasRouter>,
    number: u64,
    transaction: &mut Transaction,
    part: Part,
    shards: &[ShardId],
) {
    let body = Body::Transact { exec: true, part };
    let shard = choice::coordinator_for(worker, &body, shards);
    transaction.stage = Stage::Taking { shard: Some(shard), is_coordinated: true };
    let internal = InternalRequest::Taken { transaction: number, client: transaction.client() };
    let (origin, proto) =
        (Origin::InternalRequest { worker: worker.cx.id, internal }, transaction.what.proto);
    worker.cx.internal_requests.push_back(Requested { shard, origin, proto, body });
}

/// Handles the result of the pop transaction.
pub fn on_taken(worker: &mut Stack<impl RouterHost>, number: u64, reply: Vec<u8>) {
    let Some(mut transaction) = worker.router.transactions.running.remove(&number) else {
        return;
    };
    // A command that has blocked skips a key whose type has changed.
    let waited = transaction.what.has_blocked();
    let is_nothing =
        |taken: &[u8]| replies::is_nil(taken) || waited && ErrorCode::WrongType.matches(taken);
    let again = transaction.outcome.take().and_then(|outcome| outcome.again);
    let answer = ShardAnswer::decode(&reply);
    if let ShardAnswer::Contended(coordinator, _) = answer {
        let commands = transaction.what.division.commands();
        choice::note_contended(worker, &Body::Exec { watched: Vec::new(), commands }, coordinator);
    }
    let next = match reply.strip_prefix(b"*1\r\n") {
        Some(taken) if !is_nothing(taken) => Next::Answer(taken.to_vec()),
        Some(_) if again.is_some() => {
            again.into_iter().for_each(|again| transaction.begin_to_wait(again));
            Next::Look
        }
        None if replies::is_unblocked(&reply) => {
            transaction.what.limit(WaitLimits::end_attempts);
            Next::Look
        }
        None if ErrorCode::TryAgain.matches(&reply) => Next::Look,
        None if reply.starts_with(b"-") => Next::Answer(reply),
        None if answer.is_returned() => Next::Look,
        // Another client took the element, or an earlier key changed.
        _ => {
            transaction.what.limit(WaitLimits::on_conflict);
            Next::Look
        }
    };
    transaction.reset_attempt();
    continue_transaction(worker, number, transaction, next);
}

impl Driver<'_> {
    /// Whether this is a single command that pops from its first non-empty key.
    pub(crate) fn picks(&self, whole: &ReadSetCommands) -> bool {
        let command = whole.commands.first().and_then(|args| self.commands.get(args.first()));
        let takes = |wait| matches!(wait, Some(Wait::ToTake(..)));
        !whole.exec && matches!(command, Some(Command::Data(spec)) if takes(spec.wait))
    }
}

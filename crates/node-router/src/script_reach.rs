//! Routes scripts and functions that use undeclared keys in a cluster.
//!
//! ```text
//!  client's worker     gateway                              leader of the declared keys
//!     ├── the script ─────┼───────────────────────────────────▶│ executes until it needs a key of
//!     │                   │◀── the additional keys ────────────┤ another shard; rolls back
//!     │                   │ retries on a read set: `transactions/read_set_rounds.rs`
//! ```
//!
//! That is the path in eventual spaces. Any other script is ordered, whatever
//! `pipeline-order` says, since its keys are unknown. Its leader passes it to its coordinator instead.
//!
//! Each worker remembers these scripts and runs them on a read set from the start, unless a key has
//! a `{tag}`, which derived keys are likely to share.
//!
//! Pipelined commands must not overtake a retried script, so they wait for its reply until the
//! script is known to stay within its shard. If it later needs other shards while commands follow
//! it, it is rejected.

use crate::handlers::driver;
use crate::host::RouterHost;
use crate::transactions::driver::transaction_request;
use quorate_base::ShardId;
use quorate_base::hash::hash64;
use quorate_data::Spec;
use quorate_data::command::flag;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_executor::executor::Executor;
use quorate_node_executor::script::own_args;
use quorate_protocol::message::Message;
use quorate_protocol::peer::answer::EncodedKeys;
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::ReadSetCommands;
use quorate_protocol::replies;
use std::collections::BTreeMap;

/// Scripts and functions whose key usage a worker remembers.
/// At the bound: the cache is cleared.
const REACHES_MAX: usize = 16_384;

/// The error for a script that could not be kept in the order of its pipeline.
const FOLLOWED: &str = "TRYAGAIN The script was not executed: it needs undeclared keys in other \
     shards, and later commands of its pipeline did not wait for it; they will from now on";

/// Which keys a script or function uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// So far, only keys in the shard of its declared keys.
    Named,
    /// Also keys of other shards.
    Others,
}

/// Observed key usage, by hash of the script's text or the function's name.
#[derive(Debug, Default)]
pub struct Reaches(pub BTreeMap<u64, Reach>);

impl Reaches {
    pub fn note(&mut self, id: u64, reach: Reach) {
        if self.0.len() >= REACHES_MAX {
            self.0.clear();
        }
        self.0.insert(id, reach);
    }
}

pub fn script_id(executor: &Executor, spec: &Spec, args: &[&[u8]]) -> u64 {
    let text = own_args(spec, args)[1];
    if spec.is(flag::FUNCTION) {
        return hash64(1, &text.to_ascii_lowercase());
    }
    let body = if spec.is(flag::BY_SHA) { executor.scripts.body(text) } else { None };
    hash64(0, body.as_deref().unwrap_or(text))
}

// --- at the gateway ----------------------------------------------------------------------

/// Retries on a read set a script that its leader has returned.
pub(crate) fn widen_request(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    ticket: u64,
    keys: EncodedKeys<'_>,
) {
    let gateway = &mut worker.router.shards[shard].gateway;
    let is_followed = gateway.is_followed(ticket);
    let taken = gateway.take_back(worker.cx.turn.now.mono, ticket);
    let Some((origin, proto, body)) = taken else { return };
    let whole = ReadSetCommands { more: keys.decode(), ..ReadSetCommands::default() };
    let whole = match body {
        Body::Command(args) => ReadSetCommands { commands: vec![args], ..whole },
        Body::Exec { watched, commands } => {
            ReadSetCommands { exec: true, watched, commands, ..whole }
        }
        _ => unreachable!("scripts are commands, or in transactions"),
    };
    for args in &whole.commands {
        let Some(Command::Data(spec)) = worker.cx.commands.get(args.first()) else { continue };
        if spec.flags & flag::SCRIPT != 0 {
            let id = script_id(&worker.executor, spec, &args.slices());
            worker.router.note_reach(id, Reach::Others);
            let others =
                (0..worker.cx.config.workers).filter(|worker_id| *worker_id != worker.cx.id);
            others.collect::<Vec<_>>().into_iter().for_each(|worker_id| {
                worker.cx.turn.send(worker_id, Message::Reaches(id));
            });
        }
    }
    let division =
        if is_followed { Err(FOLLOWED.into()) } else { driver(worker).plan_read_set(whole) };
    match division {
        Ok(division) => transaction_request(worker, origin, proto, division),
        Err(text) => worker.cx.turn.replies.push((origin, replies::error(&text))),
    }
}

//! Divides a command or transaction over several shards into one part for each.
//!
//! A command or transaction whose keys share a shard executes there. Any other is divided among its
//! shards or, if indivisible, executes on a read set.

use crate::forwarding::{forget_requests_of, requested};
use crate::handlers::driver;
use crate::host::{HasRouter, RouterHost};
use crate::transactions::waiting::end_transactions;
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_data::command::{KeyPositions, Keys, Split, flag};
use quorate_data::{Db, Error, Spec};
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_executor::read_set::listings::needs_whole_keyspace;
use quorate_node_executor::script::{travelling_args, travelling_script};
use quorate_node_executor::shard_list::{ShardList, shards_of};
use quorate_node_replica::shards::Shards;
use quorate_protocol::ids::ConnId;
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::{Division, ReadSetCommands, Step};
use quorate_protocol::request::Args;
use quorate_resp::ErrorReply;

/// Redis Cluster's error for keys in different hash slots.
pub const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// Why a command is not divided among shards.
pub(crate) enum Undivided {
    /// The command needs a read set.
    Together,
    /// The command is invalid; this is the error reply.
    Wrong(ErrorReply),
}

/// Returns the memory that a request takes until it is answered.
#[inline]
pub fn request_bytes(body: &Body) -> usize {
    match body {
        Body::Watch(keys) => keys.memory_bytes(),
        _ => body.commands().iter().map(Args::memory_bytes).sum(),
    }
}

/// Returns the arguments per key of a command that can be divided.
fn key_step(spec: &Spec) -> usize {
    match spec.keys {
        Keys::Range { step, .. } if spec.split != Split::Never => step,
        _ => 1,
    }
}

/// Checks that each key has its values, without which a command cannot be divided.
pub fn check_pairs(spec: &Spec, args: &[&[u8]]) -> Result<(), ErrorReply> {
    let is_complete = (args.len() - 1).is_multiple_of(key_step(spec));
    if is_complete { Ok(()) } else { Err(Error::WrongArity(spec.name.into()).into()) }
}

pub fn shards_of_keys(shards: &Shards, args: &[&[u8]], positions: &KeyPositions) -> ShardList {
    let keys = positions.iter().filter_map(|&at| args.get(at));
    keys.map(|key| shards.db.map().place(key).shard).collect()
}

pub fn divide_command(
    worker: &mut Stack<impl HasRouter>,
    spec: &'static Spec,
    args: &[&[u8]],
) -> Result<Division, ErrorReply> {
    let mut division = Division::default();
    match divide(worker, &mut division, spec, args) {
        Ok(step) => {
            division.plan.steps.push(step);
            Ok(division)
        }
        Err(Undivided::Together) => {
            let commands = vec![travelling_args(worker, Args::new(args))];
            driver(worker).plan_read_set(ReadSetCommands { commands, ..ReadSetCommands::default() })
        }
        Err(Undivided::Wrong(text)) => Err(text),
    }
}

/// Divides a command among the shards of its keys.
pub(crate) fn divide(
    worker: &mut Stack<impl HasRouter>,
    division: &mut Division,
    spec: &'static Spec,
    args: &[&[u8]],
) -> Result<Step, Undivided> {
    division.writes |= spec.flags & flag::WRITES != 0;
    let mut shards = ShardList::new();
    shards_of(worker, spec, args, &mut shards);
    // PFCOUNT stores its count, which a transaction that fails must not do.
    division.writes |= division.plan.exec
        && spec.is(flag::COUNTS_AS_WRITE)
        && shards.iter().all(|shard| match worker.cx.topology.kind(*shard) {
            SpaceKind::Strong => true,
            SpaceKind::Eventual => false,
        });
    let (step, pairs) = (key_step(spec), check_pairs(spec, args));
    let odd = pairs.is_err();
    if !division.plan.exec {
        pairs.map_err(Undivided::Wrong)?;
    }
    if division.plan.exec && (spec.is(flag::SCRIPT) || needs_whole_keyspace(spec, args)) {
        // It may use keys that it has not declared.
        return Err(Undivided::Together);
    }
    if odd {
        // The leader of the first key gives the error; it would refuse the keys of other shards.
        let (name, key) = (args[0], args[1]);
        let shard = worker.replicas.shards.db.map().place(key).shard;
        return Ok(Step::Whole(division.add(shard, Args::new(&[name, key, b"", key]))));
    }
    if let [shard] = shards[..] {
        let script = travelling_script(worker, spec, args);
        let args = script.unwrap_or_else(|| Args::new(args));
        return Ok(Step::Whole(division.add(shard, args)));
    }
    let map = worker.replicas.shards.db.map();
    let of = |key: &[u8]| map.place(key).shard;
    Ok(match spec.split {
        Split::PerKey => {
            let (sources, order) = division.spread(args, step, of);
            Step::Merge { sources, order }
        }
        Split::Sum => Step::Sum(division.spread(args, step, of).0),
        Split::Same => Step::Same(division.spread(args, step, of).0),
        Split::AllOrNone if !division.plan.exec => {
            division.all_or_none = true;
            Step::Same(division.spread(args, step, of).0)
        }
        Split::Never | Split::AllOrNone | Split::Join | Split::Any | Split::Walk => {
            return Err(Undivided::Together);
        }
    })
}

pub fn divide_exec(
    worker: &mut Stack<impl HasRouter>,
    watched: Vec<(Vec<u8>, bool, u64)>,
    queued: &[(Command, Args)],
    coordinator: ShardId,
) -> Result<Division, ErrorReply> {
    let mut division = Division::default();
    division.plan.exec = true;
    for (key, live, token) in watched {
        let shard = worker.replicas.shards.db.map().place(&key).shard;
        division.parts.entry(shard).or_default().watched.push((key, live, token));
    }
    for (command, args) in queued {
        let step = match command {
            Command::Data(spec) => match divide(worker, &mut division, spec, &args.slices()) {
                Ok(step) => step,
                Err(Undivided::Together) => {
                    let watched = division.watched();
                    let queued = queued.iter().map(|(_, args)| args.clone());
                    let commands = queued.map(|args| travelling_args(worker, args)).collect();
                    let whole = ReadSetCommands {
                        exec: true,
                        watched,
                        commands,
                        ..ReadSetCommands::default()
                    };
                    return driver(worker).plan_read_set(whole);
                }
                Err(Undivided::Wrong(text)) => return Err(text),
            },
            Command::Server(_) => {
                // Side effects such as PUBLISH must happen only once.
                division.writes = true;
                Step::Whole(division.add(coordinator, args.clone()))
            }
        };
        division.plan.steps.push(step);
    }
    Ok(division)
}

/// Replans a division with the current cluster map.
pub fn replan_division(
    worker: &mut Stack<impl HasRouter>,
    old: &Division,
) -> Result<Division, ErrorReply> {
    let watched: Vec<_> = old.watched();
    let of = |db: &Db, key: &[u8]| db.map().place(key).shard;
    if !old.watching.is_empty() {
        let mut division = Division::default();
        for (key, live, token) in watched {
            let shard = of(&worker.replicas.shards.db, &key);
            division.parts.entry(shard).or_default().watched.push((key, live, token));
            division.watching.push(shard);
        }
        return Ok(division);
    }
    let mut queued = Vec::new();
    let mut shards: ShardList =
        watched.iter().map(|(key, ..)| of(&worker.replicas.shards.db, key)).collect();
    for args in old.commands() {
        let command = worker.cx.commands.get(args.slices()[0]).expect("it was known before");
        if let Command::Data(spec) = command {
            let mut some = ShardList::new();
            shards_of(worker, spec, &args.slices(), &mut some);
            shards.extend_from_slice(&some);
        }
        queued.push((command, args));
    }
    let coordinator = shards.into_iter().max().expect("some command names keys");
    match queued.pop() {
        Some((Command::Data(spec), args)) if !old.is_exec() => {
            divide_command(worker, spec, &args.slices())
        }
        last => {
            queued.extend(last);
            divide_exec(worker, watched, &queued, coordinator)
        }
    }
}

/// Drops the requests and transactions of a disconnected client of any worker.
pub fn forget_client(
    worker: &mut Stack<impl RouterHost>,
    from: quorate_protocol::ids::WorkerId,
    gone: ConnId,
) {
    let is_its = requested(worker.cx.id, from, gone);
    forget_requests_of(worker, &is_its);
    worker.router.unroutable.retain(|(.., (origin, ..))| !is_its(origin));
    // Nobody gets this reply.
    end_transactions(worker, |what| is_its(&what.origin), &[]);
}

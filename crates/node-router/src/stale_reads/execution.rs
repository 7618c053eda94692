//! Connects reads with bounded staleness (`stale_reads.rs`) to the gateway, the log and the executor.

use crate::forwarding::{answered, caller, enqueue, on_client_request, pump_requests};
use crate::handlers::stale_reader;
use crate::host::{HasRouter, RouterHost};
use crate::stale_reads::handler::Step;
use crate::stale_reads::is_eligible;
use crate::stale_reads::queue::Queued;
use quorate_base::ids::NodeId;
use quorate_base::{Index, Millis, ShardId, Term};
use quorate_cluster::SpaceKind;
use quorate_cluster::staleness::Fallback;
use quorate_data::command::KeyPositions;
use quorate_data::commands::demand::Execution;
use quorate_data::keyspace::fetching::Wait;
use quorate_node_context::call::{Mode, keys_of};
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_node_executor::execute::execute_in;
use quorate_node_executor::jobs::loading::data_calls;
use quorate_node_replica::handlers::{loader, proposer};
use quorate_node_replica::log_outputs::{drain, set_deadline};
use quorate_node_replica::repair::check_damage;
use quorate_node_replica::shards::Shards;
use quorate_protocol::calls::Caller;
use quorate_protocol::ids::{ReplyId, home};
use quorate_protocol::message::Message;
use quorate_protocol::peer::MESSAGE_BATCH_BYTES_MAX;
use quorate_protocol::peer::message::Body;
use quorate_protocol::peer::stale::{Needs, Served, Shown, StaleMessage};
use quorate_protocol::request::{Args, InternalRequest, Origin};
use quorate_resp::Proto;
use std::collections::BTreeMap;

/// Bytes of replies to one batch of bounded reads, unless the last one is longer.
/// At the bound: the other reads form the next batch.
const SERVED_BYTES_MAX: usize = 1 << 20;

/// Answers or forwards a shard's bounded reads at the end of a turn, after its log was drained.
pub fn settle(worker: &mut Stack<impl RouterHost>, shard: ShardId) {
    if !worker.router.shards[shard].stale.is_active() {
        return;
    }
    if stale_reader(worker).update(shard) {
        stale_reader(worker).expect_probe(shard);
        let origin =
            Origin::InternalRequest { worker: worker.cx.id, internal: InternalRequest::Nothing };
        on_client_request(worker, shard, origin, Proto::Resp2, Body::Probe);
    }
    for client in stale_reader(worker).clients(shard) {
        loop {
            let rest = match stale_reader(worker).next_step(shard, client) {
                Step::Wait => break,
                Step::Forward(reads) => reads,
                Step::Execute(origin, needs, reads) => {
                    let until = stale_reader(worker).deadline_of(shard, client);
                    if awaits_disk(worker, shard, &reads, until) {
                        break;
                    }
                    let served =
                        execute(worker, shard, needs, &reads, caller(worker.cx.id, origin));
                    stale_reader(worker).complete(shard, client, served)
                }
            };
            forward(worker, shard, rest);
        }
    }
    super::snapshot::serve_parts(worker, shard);
    for peer_batch in stale_reader(worker).take_peer_batches(shard) {
        if awaits_disk(worker, shard, &peer_batch.batch.reads, Some(peer_batch.until)) {
            stale_reader(worker).defer(shard, peer_batch);
            continue;
        }
        let served = execute(worker, shard, peer_batch.batch.needs, &peer_batch.batch.reads, None);
        stale_reader(worker).answer_peer(shard, &peer_batch, served);
    }
    stale_reader(worker).report_uses(shard);
    set_deadline(worker, shard);
}

/// Moves the reads that a request must not overtake to the gateway, without sending them yet.
pub(crate) fn enqueue_earlier(
    worker: &mut Stack<impl HasRouter>,
    shard: ShardId,
    origin: Origin,
    body: &Body,
) {
    let (clients, reply_id) = match (origin.reply_id(), body) {
        (Some((client, reply_id)), _) => (vec![client], reply_id),
        // A part of a command over all shards does not name its client.
        (None, Body::Part { .. }) => (stale_reader(worker).clients(shard), ReplyId(u64::MAX)),
        // A distributed transaction begins only once its client has all earlier replies.
        (None, _) => return,
    };
    for client in clients {
        let reads = stale_reader(worker).take_before(shard, client, reply_id);
        enqueue_all(worker, shard, reads);
    }
}

/// Moves the reads behind a request to the gateway before it becomes a distributed transaction, which
/// checks there what follows it. Returns whether there were any.
pub(crate) fn enqueue_later(
    worker: &mut Stack<impl HasRouter>,
    shard: ShardId,
    ticket: u64,
) -> bool {
    let origin = worker.router.shards[shard].gateway.origin(ticket);
    let Some((client, _)) = origin.and_then(Origin::reply_id) else { return false };
    let reads = stale_reader(worker).take_before(shard, client, ReplyId(u64::MAX));
    enqueue_all(worker, shard, reads)
}

pub fn on_message(
    worker: &mut Stack<impl RouterHost>,
    from: NodeId,
    shard: ShardId,
    message: StaleMessage,
) {
    match worker.replicas.shards.kind(shard) {
        SpaceKind::Strong => {}
        SpaceKind::Eventual => return,
    }
    match message {
        StaleMessage::Answer { ticket, reply, position } => {
            stale_reader(worker).on_answer(shard, (ticket, &reply), Some(position));
            answered(worker, shard, ticket, reply);
            learn_commit(worker, shard, (position.commit, position.term));
        }
        StaleMessage::Read(batch) => {
            learn_commit(worker, shard, batch.commit);
            stale_reader(worker).on_peer_batch(shard, from, batch);
        }
        StaleMessage::Served { client, id, served } => {
            if stale_reader(worker).awaits(shard, client, id, from) {
                let rest = stale_reader(worker).complete(shard, client, served);
                forward(worker, shard, rest);
                worker.replicas.shards.mark_ready(shard);
            }
        }
        StaleMessage::Used(reads) if worker.replicas.shards.may_execute(shard) => {
            worker.replicas.shards.touch(&mut worker.cx.turn, shard);
            worker.replicas.shards.db.shard(shard).apply_reads(&reads);
            loader(worker).note_reads(shard);
        }
        StaleMessage::Used(_) => {}
        StaleMessage::Shown(shown) => on_shown(worker, Some(shown)),
    }
}

/// What replies have shown of other workers' shards. Such a report could reach the shard's home after a
/// read that the reply has caused, so the client's worker repeats it before the read.
#[derive(Debug, Default)]
pub(crate) struct Relay {
    shown: BTreeMap<ShardId, Shown>,
    /// The last turn in which a reply has shown unknown shards.
    unknown_in: u64,
}

/// Tells all workers what the next replies show of shards other than their own; `None` if that is unknown.
pub(crate) fn on_shown(worker: &mut Stack<impl HasRouter>, shown: Option<Vec<Shown>>) {
    let turn = worker.cx.turn.number;
    if shown.is_none() && std::mem::replace(&mut worker.router.relay.unknown_in, turn) == turn {
        return;
    }
    worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::Shown(shown.clone()));
    note_shown(worker, shown);
}

pub fn note_shown(worker: &mut Stack<impl HasRouter>, shown: Option<Vec<Shown>>) {
    let unknown = |shard| Shown { shard, index: Index::MAX, time: 0 };
    for one in shown.unwrap_or_else(|| worker.replicas.shards.ids().map(unknown).collect()) {
        if !worker.replicas.shards.is_home(one.shard) {
            let known = worker.router.relay.shown.entry(one.shard).or_insert(one);
            (known.index, known.time) = (known.index.max(one.index), known.time.max(one.time));
        } else if worker.replicas.shards.get(one.shard).is_some_and(|local| local.replica.is_some())
        {
            stale_reader(worker).on_shown(one);
        }
    }
}

/// Precedes a bounded read that goes to another worker.
pub fn relay_shown(worker: &mut Stack<impl HasRouter>, shard: ShardId) {
    if let Some(shown) = worker.router.relay.shown.remove(&shard) {
        worker
            .cx
            .turn
            .send(home(shard, worker.cx.config.workers), Message::Shown(Some(vec![shown])));
    }
}

/// Lets a follower apply an entry without waiting for the leader's next heartbeat.
fn learn_commit(worker: &mut Stack<impl RouterHost>, shard: ShardId, (index, term): (Index, Term)) {
    if worker.replicas.shards.is_serving(shard)
        && index > worker.replicas.shards.commit_index(shard)
    {
        proposer(worker).propose_one(shard);
        worker.replicas.shards[shard].log.learn_commit(index, term);
        drain(worker, shard);
    }
}

fn forward(worker: &mut Stack<impl RouterHost>, shard: ShardId, reads: Vec<Queued>) {
    if enqueue_all(worker, shard, reads) {
        pump_requests(worker, shard);
    }
}

fn enqueue_all(worker: &mut Stack<impl HasRouter>, shard: ShardId, reads: Vec<Queued>) -> bool {
    let mut has_any = false;
    for Queued { origin, proto, read, .. } in reads {
        has_any |= enqueue(worker, shard, origin, proto, Body::Command(read.args), None, None);
    }
    has_any
}

/// Requests the stored data of `reads`, and returns whether they should wait for it.
pub(super) fn awaits_disk(
    worker: &mut Stack<impl HasRouter>,
    shard: ShardId,
    reads: &[(Proto, Args)],
    until: Option<Millis>,
) -> bool {
    if !is_cold(&worker.replicas.shards, shard)
        || until.is_some_and(|at| at <= worker.cx.turn.latest.mono)
    {
        return false;
    }
    let calls = data_calls(&worker.cx, reads.iter().map(|(_, args)| args));
    loader(worker).request_in(Execution::Final, shard, &calls, &[]) == Wait::Brief
}

fn is_cold(shards: &Shards, shard: ShardId) -> bool {
    !shards.are_resident(&[shard]) && shards.is_serving(shard)
}

/// Executes reads on the local replica, up to the first that it cannot answer.
pub(super) fn execute(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    needs: Needs,
    reads: &[(Proto, Args)],
    caller: Option<Caller>,
) -> Served {
    let mut served = Served { applied: worker.replicas.shards.applied(shard), ..Served::default() };
    let mut bytes = 0;
    stale_reader(worker).record_uses(shard);
    for read in reads {
        match execute_one(worker, shard, needs, read, caller) {
            Ok(reply) => {
                bytes += reply.len();
                served.replies.push(reply);
            }
            Err(reason) => served.fallback = Some(reason),
        }
        if served.fallback.is_some() || bytes >= SERVED_BYTES_MAX {
            break;
        }
    }
    if worker.replicas.shards.is_serving(shard) && check_damage(worker, shard) {
        return Served { fallback: Some(Fallback::Behind), ..Served::default() };
    }
    served
}

fn execute_one(
    worker: &mut Stack<impl RouterHost>,
    shard: ShardId,
    needs: Needs,
    (proto, args): &(Proto, Args),
    caller: Option<Caller>,
) -> Result<Vec<u8>, Fallback> {
    let args = args.slices();
    // Another node may run another release.
    let spec = match worker.cx.commands.get(args[0]) {
        Some(command @ Command::Data(spec))
            if command.accepts(args.len())
                && is_eligible(spec, &args)
                && spec.key_positions(&args, &mut KeyPositions::new())
                && worker.replicas.shards.db.map().meta() != Some(shard) =>
        {
            spec
        }
        _ => return Err(Fallback::Ineligible),
    };
    let keys = keys_of(spec, &args);
    if is_cold(&worker.replicas.shards, shard)
        && loader(worker).request_in(Execution::Final, shard, &[(spec, &args)], &[]) != Wait::No
    {
        return Err(Fallback::Loading);
    }
    let applied = worker.replicas.shards.applied(shard);
    let hidden = worker.replicas.shards.db.shard(shard).show_earlier(&keys, applied);
    let checked = stale_reader(worker).check(shard, needs, &keys);
    let done =
        checked.map(|()| execute_in(worker, shard, *proto, spec, &args, Mode::default(), caller).0);
    worker.replicas.shards.db.shard(shard).show_current(hidden);
    let done = done?;
    assert!(!done.changed, "shard {shard}: the read-only command {} has written", spec.name);
    stale_reader(worker).check_committed(shard, done.observed)?;
    let fits_message = done.reply.len() < MESSAGE_BATCH_BYTES_MAX / 2;
    if fits_message { Ok(done.reply) } else { Err(Fallback::Ineligible) }
}

//! Fetches the listings that a transaction lacks.

use crate::coordinator::choice;
use crate::fanout;
use crate::host::{HasRouter, RouterHost};
use crate::transactions::driver::{Next, Stage, Transaction, continue_transaction};
use quorate_data::command::Split;
use quorate_node_context::command::Command;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_node_executor::read_set::listings::{record, shards_of};
use quorate_protocol::plan::Division;
use quorate_protocol::replies;
use quorate_protocol::request::{InternalRequest, Origin};

pub(crate) const NO_COORDINATOR: &str = "TRYAGAIN The keys cannot be listed until their strict space has a leader \
    in its regions; nothing was changed";

/// Fetches the first listing that a transaction lacks.
pub(crate) fn fetch(
    worker: &mut Stack<impl RouterHost>,
    number: u64,
    transaction: &mut Transaction,
) -> Next {
    if needs_coordinator(worker, &transaction.what.division) {
        return Next::Answer(replies::error(NO_COORDINATOR));
    }
    request_listing(
        worker,
        InternalRequest::Listed { transaction: number },
        &transaction.what.division,
    );
    transaction.stage = Stage::Listing;
    Next::Wait
}

/// Whether only a residency rule has kept a transaction from a coordinator, which would isolate it.
pub(crate) fn needs_coordinator(worker: &Stack<impl HasRouter>, division: &Division) -> bool {
    let listed = division.whole.iter().flat_map(|whole| shards_of(worker, &whole.listings));
    let shards = Vec::from_iter(listed.chain(division.parts.keys().copied()));
    RuleCheck::local(&worker.cx.topology, &worker.cx.commands).is_some()
        && choice::may_coordinate(&worker.cx, &shards)
}

/// Requests the first missing listing.
pub(crate) fn request_listing(
    worker: &mut Stack<impl RouterHost>,
    internal: InternalRequest,
    division: &Division,
) {
    let words = division.missing_listing().expect("the caller has seen one");
    let args = Vec::from_iter(words.iter().map(Vec::as_slice));
    let Some(Command::Data(spec)) = worker.cx.commands.get(args[0]) else {
        unreachable!("it has executed")
    };
    let whole = division.whole.as_ref().expect("it has a read set");
    let is_held = matches!(internal, InternalRequest::BatchListing(_));
    let time = whole.chance.filter(|_| is_held).map(|inputs| inputs.now);
    fanout::fan_out_for(
        worker,
        Origin::InternalRequest { worker: worker.cx.id, internal },
        (Some(whole), time),
        spec,
        // The number of a draw is no argument.
        if spec.split == Split::Any { &args[..1] } else { &args },
    );
}

pub fn on_listed(worker: &mut Stack<impl RouterHost>, number: u64, reply: Vec<u8>) {
    let Some(mut transaction) = worker.router.transactions.running.remove(&number) else { return };
    let division = &mut transaction.what.division;
    let rules = RuleCheck::local(&worker.cx.topology, &worker.cx.commands);
    let checked = record(division, reply, worker.cx.config.limits.listed_keys).and_then(|()| {
        rules.map_or(Ok(()), |it| {
            it.check_transaction(division).map_err(|text| replies::error(&text))
        })
    });
    let next = match checked {
        Err(reply) => Next::Answer(reply),
        Ok(()) if transaction.patient => Next::Name,
        Ok(()) => Next::Look,
    };
    continue_transaction(worker, number, transaction, next);
}

//! Sends a long script's text to a shard's leader once, and its digest from then on.
//!
//! The gateway remembers what it has sent in its current round. A leader that has lost a script refuses
//! the request, so the next round brings the text again.

use crate::host::HasRouter;
use quorate_base::ShardId;
use quorate_data::command::flag;
use quorate_node_context::command::{Command, Commands};
use quorate_node_context::stack::Stack;
use quorate_node_executor::script::{learn_script, own_args};
use quorate_protocol::peer::message::Request;
use quorate_protocol::request::Args;

/// Requests with fewer bytes are sent as they are.
const SHORT_BYTES: usize = 256;

/// Returns the position of the script's text among a command's arguments, if it has one.
fn text_position(commands: &Commands, args: &Args) -> Option<usize> {
    let Command::Data(spec) = commands.get(args.first())? else { return None };
    if spec.flags & (flag::SCRIPT | flag::FUNCTION | flag::BY_SHA) != flag::SCRIPT {
        return None;
    }
    let args = args.slices();
    spec.accepts(args.len()).then(|| args.len() - own_args(spec, &args).len() + 1)
}

fn replace(args: &Args, at: usize, new: &[u8]) -> Args {
    let mut slices = args.slices();
    slices[at] = new;
    Args::new(&slices)
}

/// Replaces the scripts of an ordered request by their digests, if the leader has had them all.
pub(crate) fn abbreviate(
    worker: &mut Stack<impl HasRouter>,
    shard: ShardId,
    request: &mut Request,
) {
    if request.sequence.is_none() || request.body.content_bytes() < SHORT_BYTES {
        return;
    }
    let (commands, sent) =
        (request.body.client_commands_mut(), &mut worker.router.shards[shard].sent_scripts);
    let (mut shortened, mut are_sent) = (Vec::new(), true);
    for (number, args) in commands.iter().enumerate() {
        let Some(at) = text_position(&worker.cx.commands, args) else { continue };
        let Some(digest) = worker.executor.scripts.digest_of(args.slices()[at]) else { return };
        are_sent &= sent.note(request.round, digest);
        shortened.push((number, replace(args, at, digest.as_bytes())));
    }
    request.has_digests = are_sent && !shortened.is_empty();
    if request.has_digests {
        shortened.into_iter().for_each(|(number, args)| commands[number] = args);
    }
}

/// Restores the scripts of a received request, or caches those that it brings. Returns false if one is
/// unknown.
pub(crate) fn expand(worker: &mut Stack<impl HasRouter>, request: &mut Request) -> bool {
    let may_bring_text = request.sequence.is_some() && request.body.content_bytes() >= SHORT_BYTES;
    if !request.has_digests && !may_bring_text {
        return true;
    }
    for args in request.body.client_commands_mut() {
        let Some(at) = text_position(&worker.cx.commands, args) else { continue };
        let sent = args.slices()[at];
        if !request.has_digests {
            // The request may wait in a queue while the next one arrives. Its execution reports errors.
            let _ = learn_script(worker, sent);
        } else if let Some(text) = worker.executor.scripts.body(sent) {
            *args = replace(args, at, &text);
        } else {
            return false;
        }
    }
    true
}

//! Settings that govern how a leader executes commands, and so must be the same on all nodes.
//!
//! They are not stored. Nodes exchange them with timestamps, at each change and on each new link, and the
//! later value wins. So they last until all nodes have stopped. `SCRIPT FLUSH` spreads in the same way.

use crate::commands::config;
use crate::inquiries;
use crate::layers::WorkerState;
use quorate_base::ids::NodeId;
use quorate_protocol::message::Question;
use quorate_protocol::peer::inquiry::SHARE;
use std::collections::BTreeMap;

pub(crate) const SCRIPT_FLUSH: &str = "script-flush";

/// A name, a timestamp and a value.
type Stamped = (String, u64, String);

#[derive(Default)]
pub(crate) struct SharedSettings(BTreeMap<String, (u64, String)>);

/// Spreads those of a client's changes that all nodes share.
pub(crate) fn share(worker: &mut WorkerState, values: &[(String, String)]) {
    let cx = &mut worker.cx;
    let known = &mut worker.admin.shared_settings.0;
    let stamp = known.values().fold(cx.turn.now.wall_us, |stamp, it| stamp.max(it.0 + 1));
    let changes = Vec::from_iter(values.iter().filter_map(|(name, value)| {
        let name =
            if name == SCRIPT_FLUSH { name } else { config::shared_name(&cx.topology, name)? };
        Some((name.to_owned(), stamp, value.clone()))
    }));
    if !changes.is_empty() {
        known.extend(changes.iter().cloned().map(|it| (it.0, (it.1, it.2))));
        cx.turn.broadcast_question(&cx.topology, &Question::Share(changes));
        Vec::from_iter(cx.links.reachable()).into_iter().for_each(|node| send(worker, node));
    }
}

pub(crate) fn send(worker: &mut WorkerState, node: NodeId) {
    let known = worker.admin.shared_settings.0.iter();
    let texts =
        Vec::from_iter(known.flat_map(|(name, it)| [name.clone(), it.0.to_string(), it.1.clone()]));
    if !texts.is_empty() {
        let words = [SHARE].into_iter().chain(texts.iter().map(String::as_bytes));
        inquiries::ask(&mut worker.cx, node, 0, &Vec::from_iter(words));
    }
}

pub(crate) fn decode(words: &[&[u8]]) -> Option<Vec<Stamped>> {
    let text = |word: &[u8]| String::from_utf8(word.to_vec()).ok();
    words
        .chunks_exact(3)
        .map(|it| Some((text(it[0])?, text(it[1])?.parse().ok()?, text(it[2])?)))
        .collect()
}

pub(crate) fn merge(worker: &mut WorkerState, settings: &[Stamped]) {
    for (name, stamp, value) in settings.iter().cloned() {
        let known = worker.admin.shared_settings.0.entry(name.clone()).or_default();
        if (stamp, &value) <= (known.0, &known.1) {
            continue;
        }
        *known = (stamp, value.clone());
        if name == SCRIPT_FLUSH {
            worker.executor.scripts.flush();
        } else if let Ok(values) = config::valid(worker, &[(name, value.as_bytes())]) {
            config::apply_settings(worker, &values);
        }
    }
}

//! Recent `INFO` figures of every worker, for scripts, which cannot wait for the others.

use crate::commands::answers::info_numbers;
use crate::layers::WorkerState;
use quorate_base::Millis;
use quorate_protocol::event::Event;
use quorate_protocol::ids::WorkerId;
use quorate_protocol::message::{Answer, InfoNumbers, Message};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A worker shares its figures this long after they may have changed.
const DELAY_MS: Millis = 1_000;

#[derive(Debug, Default)]
pub(crate) struct SharedFigures {
    latest: BTreeMap<WorkerId, Arc<InfoNumbers>>,
    share_at: Option<Millis>,
}

impl SharedFigures {
    /// The worker's own figures are no newer than the others, since it may have borrowed their shards.
    pub(crate) fn answers(&self) -> Vec<Answer> {
        self.latest.values().map(|it| Answer::Info(Box::new((**it).clone()))).collect()
    }
}

/// Ticks and the figures of others do not count, so that an idle node comes to rest.
#[inline]
pub fn on_event(worker: &mut WorkerState, event: &Event<'_>) {
    match event {
        Event::Tick => {}
        Event::Message { message, .. } if matches!(**message, Message::Figures(_)) => {}
        _ if worker.cx.config.workers > 1 => note_activity(worker),
        _ => {}
    }
}

#[inline]
fn note_activity(worker: &mut WorkerState) {
    worker.admin.figures.share_at.get_or_insert(worker.cx.turn.now.mono + DELAY_MS);
}

#[inline]
pub fn deadline(worker: &WorkerState) -> Option<Millis> {
    worker.admin.figures.share_at
}

pub fn tick(worker: &mut WorkerState) {
    if worker.admin.figures.share_at.take_if(|at| *at <= worker.cx.turn.now.mono).is_none() {
        return;
    }
    let own = Arc::new(info_numbers(worker, None));
    if own.rates.commands >= 1.0 || own.stats.blocked > 0 {
        // Rates fall and clients time out without activity.
        note_activity(worker);
    }
    worker.cx.turn.broadcast(&worker.cx.topology, &|| Message::Figures(Arc::clone(&own)));
    on_figures(worker, worker.cx.id, own);
}

pub fn on_figures(worker: &mut WorkerState, from: WorkerId, figures: Arc<InfoNumbers>) {
    worker.admin.figures.latest.insert(from, figures);
}

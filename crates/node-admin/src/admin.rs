//! The state of the admin layer.

use crate::commands::ask::EarlyQuestions;
use crate::commands::config::accepted::AcceptedValues;
use crate::inquiries::Inquiries;
use crate::relay::Relays;
use quorate_base::Millis;

/// What the server commands keep between calls.
#[derive(Default)]
pub struct Admin {
    pub(crate) accepted_settings: AcceptedValues,
    pub(crate) inquiries: Inquiries,
    pub(crate) relays: Relays,
    pub(crate) figures: crate::shared_figures::SharedFigures,
    pub(crate) early_questions: EarlyQuestions,
    pub(crate) shared_settings: crate::shared_settings::SharedSettings,
    pub(crate) last_pause: crate::commands::pause::LastPause,
    /// How many `CLIENT UNBLOCK`s this worker has asked.
    pub(crate) unblock_count: u64,
    pub(crate) unblocked: crate::commands::slowlog::Unblocked,
    /// The node that sentinels last named under each name.
    pub(crate) masters: std::collections::BTreeMap<String, quorate_base::ids::NodeId>,
    /// Until when the loss of that node is not announced.
    pub(crate) announce_at: Option<Millis>,
}

impl Admin {
    #[inline]
    pub fn early_questions_deadline(&self) -> Option<Millis> {
        self.early_questions.deadline()
    }

    /// Returns when a question to other nodes next needs a tick.
    #[inline]
    pub fn deadline(&self) -> Option<Millis> {
        self.inquiries
            .deadline()
            .into_iter()
            .chain(self.relays.deadline())
            .chain(self.announce_at)
            .min()
    }

    /// Panics unless the state is consistent. Call it between turns.
    pub fn check_invariants(&self) {
        self.inquiries.check_invariants();
    }
}

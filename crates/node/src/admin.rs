//! The state of the admin layer.

use crate::server_commands::ask::EarlyQuestions;
use crate::server_commands::config::accepted::AcceptedValues;
use crate::worker::inquiries::Inquiries;

/// What the server commands keep between calls.
#[derive(Default)]
pub(crate) struct Admin {
    pub(crate) accepted_settings: AcceptedValues,
    pub(crate) inquiries: Inquiries,
    pub(crate) early_questions: EarlyQuestions,
}

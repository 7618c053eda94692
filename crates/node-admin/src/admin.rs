//! The state of the admin layer.

use crate::commands::ask::EarlyQuestions;
use crate::commands::config::accepted::AcceptedValues;
use crate::inquiries::Inquiries;

/// What the server commands keep between calls.
#[derive(Default)]
pub struct Admin {
    pub(crate) accepted_settings: AcceptedValues,
    pub inquiries: Inquiries,
    pub early_questions: EarlyQuestions,
}

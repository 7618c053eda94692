//! The final reads of a run, sent one at a time by an extra client.

use super::{FinalView, Load};
use quorate_resp::ReplyDecoder;

/// Executes [`Load::final_requests`] and collects the replies.
///
/// The driver treats it like any other client: it polls [`Finale::next_request`] while connected
/// and delivers the replies. Failed reads are retried.
#[derive(Clone, Debug)]
pub struct Finale {
    requests: Vec<Vec<u8>>,
    replies: ReplyDecoder,
    is_waiting: bool,
    view: FinalView,
}

impl Finale {
    /// Prepares the final reads of `load`.
    pub fn new(load: &dyn Load, now_us: u64) -> Self {
        Self {
            requests: load.final_requests(),
            replies: ReplyDecoder::default(),
            is_waiting: false,
            view: FinalView { began_us: now_us, ended_us: now_us, ..FinalView::default() },
        }
    }

    /// Whether every read has been answered.
    pub fn is_done(&self) -> bool {
        self.view.answers.len() == self.requests.len()
    }

    /// Returns the next request, or `None` while awaiting a reply and when done.
    pub fn next_request(&mut self) -> Option<Vec<u8>> {
        if self.is_waiting {
            return None;
        }
        let request = self.requests.get(self.view.answers.len())?;
        self.is_waiting = true;
        Some(request.clone())
    }

    /// Handles received bytes. Fails on a malformed or unsolicited reply.
    pub fn reply(&mut self, now_us: u64, bytes: &[u8]) -> Result<(), String> {
        self.replies.feed(bytes);
        while let Some(reply) = self.replies.next_bytes().map_err(|error| error.to_string())? {
            self.is_waiting = false;
            if reply.starts_with(b"-") {
                continue;
            }
            let Some(request) = self.requests.get(self.view.answers.len()) else {
                return Err(format!("unsolicited reply {}", reply.escape_ascii()));
            };
            self.view.answers.push((request.clone(), reply.to_vec()));
            self.view.ended_us = now_us;
        }
        Ok(())
    }

    /// Handles a lost connection. The read in flight is retried on the next one.
    pub fn disconnected(&mut self) {
        self.replies = ReplyDecoder::default();
        self.is_waiting = false;
    }

    /// Returns the replies so far.
    pub fn view(&self) -> &FinalView {
        &self.view
    }
}

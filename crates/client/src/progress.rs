//! The progress line of long-running commands, shown only if standard error is a terminal.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

/// The shortest time between two redraws, and the delay before the first.
pub const REFRESH: Duration = Duration::from_millis(250);

/// A rate-limited progress line that is erased on drop.
#[derive(Debug)]
pub struct ProgressLine {
    started: Instant,
    drawn: Option<Instant>,
}

impl ProgressLine {
    /// Starts timing an operation.
    pub fn start() -> Self {
        Self { started: Instant::now(), drawn: None }
    }

    /// Redraws the line if that is due. `text` receives the time since the start.
    pub fn update(&mut self, text: impl FnOnce(Duration) -> String) {
        if self.drawn.unwrap_or(self.started).elapsed() >= REFRESH {
            draw(&text(self.started.elapsed()));
            self.drawn = Some(Instant::now());
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.drawn.is_some() {
            clear();
        }
    }
}

/// Replaces the progress line immediately.
pub fn draw(text: &str) {
    if std::io::stderr().is_terminal() {
        eprint!("\r\x1b[K{text}");
    }
}

/// Erases the progress line, so that a message can be printed.
pub fn clear() {
    draw("");
}

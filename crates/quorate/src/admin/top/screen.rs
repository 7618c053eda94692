//! Raw mode and the alternate screen, restored on exit and on panic.

use quorate_client::terminal::Line;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::Write as _;

/// Enter and leave the alternate screen, hiding the cursor meanwhile.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";

/// Synchronized output: supporting terminals draw a frame atomically.
const BEGIN_FRAME: &str = "\x1b[?2026h";
const END_FRAME: &str = "\x1b[?2026l";

/// The fallback size.
const SIZE: (usize, usize) = (80, 24);

/// Restores the terminal on drop.
pub(super) struct Screen {
    before: Termios,
    colours: bool,
}

impl Screen {
    /// Enters raw mode and the alternate screen.
    pub(super) fn open() -> std::io::Result<Self> {
        let before = tcgetattr(std::io::stdin())?;
        let report = std::panic::take_hook();
        let at_panic = before.clone();
        std::panic::set_hook(Box::new(move |info| {
            leave(&at_panic);
            report(info);
        }));
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(std::io::stdin(), OptionalActions::Flush, &raw)?;
        let colours = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let screen = Self { before, colours };
        let mut out = std::io::stdout().lock();
        out.write_all(ENTER.as_bytes())?;
        out.flush()?;
        Ok(screen)
    }

    /// Columns and rows.
    pub(super) fn size(&self) -> (usize, usize) {
        match tcgetwinsize(std::io::stdout()) {
            Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
                (size.ws_col.into(), size.ws_row.into())
            }
            _ => SIZE,
        }
    }

    /// Replaces the screen's contents.
    pub(super) fn draw(&mut self, lines: &[Line]) -> std::io::Result<()> {
        let (width, height) = self.size();
        let mut frame = format!("{BEGIN_FRAME}\x1b[H");
        for (at, line) in lines.iter().take(height).enumerate() {
            if at > 0 {
                frame += "\r\n";
            }
            frame += &line.show(self.colours, width);
            frame += "\x1b[K";
        }
        frame += "\x1b[J";
        frame += END_FRAME;
        let mut out = std::io::stdout().lock();
        out.write_all(frame.as_bytes())?;
        out.flush()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        leave(&self.before);
    }
}

/// Restores the terminal's previous state.
fn leave(before: &Termios) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(LEAVE.as_bytes());
    let _ = out.flush();
    let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, before);
}

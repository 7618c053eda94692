//! Standard error, written by a thread of its own, so that a reader that stalls holds up nothing.
//!
//! A caller still waits briefly for its line, which a crash would otherwise lose. After one such timeout,
//! nobody waits until the reader has caught up.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::io::{self, Write};
use std::sync::Once;
use std::time::Duration;

/// Bytes that wait for the reader.
/// At the bound: further lines are dropped, and counted.
const QUEUED_BYTES_MAX: usize = 1 << 20;

const LINE_TIMEOUT: Duration = Duration::from_millis(20);

/// How long a process that ends waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: Mutex<Queue> =
    Mutex::new(Queue { bytes: Vec::new(), is_written: true, is_stalled: false, dropped: 0 });
static CHANGED: Condvar = Condvar::new();

struct Queue {
    bytes: Vec<u8>,
    /// Nothing is queued, and nothing is being written.
    is_written: bool,
    is_stalled: bool,
    dropped: u64,
}

/// Takes whole lines.
pub(super) struct Writer;

impl Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        static STARTED: Once = Once::new();
        // Never joined.
        STARTED.call_once(|| drop(crate::serve::spawn("log".into(), write_lines)));
        let mut queue = QUEUE.lock();
        if queue.bytes.len() >= QUEUED_BYTES_MAX {
            queue.dropped += 1;
            return Ok(line.len());
        }
        queue.bytes.extend_from_slice(line);
        queue.is_written = false;
        CHANGED.notify_all();
        if !queue.is_stalled {
            wait(&mut queue, LINE_TIMEOUT);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a line for the operator, whatever the log's level and format.
pub(crate) fn say(text: &str) {
    let _ = Writer.write_all(format!("quorate: {text}\n").as_bytes());
}

/// Waits for the last lines, unless nobody reads them.
pub(crate) fn flush() {
    wait(&mut QUEUE.lock(), FLUSH_TIMEOUT);
}

pub(crate) fn exit(code: i32) -> ! {
    flush();
    std::process::exit(code)
}

fn wait(queue: &mut MutexGuard<'_, Queue>, timeout: Duration) {
    CHANGED.wait_while_for(queue, |it| !it.is_written, timeout);
    queue.is_stalled = !queue.is_written;
}

fn write_lines() {
    loop {
        let mut queue = QUEUE.lock();
        if queue.bytes.is_empty() {
            (queue.is_written, queue.is_stalled) = (true, false);
            CHANGED.notify_all();
            CHANGED.wait_while(&mut queue, |it| it.bytes.is_empty());
        }
        let (bytes, dropped) =
            (std::mem::take(&mut queue.bytes), std::mem::take(&mut queue.dropped));
        drop(queue);
        if dropped > 0 {
            tracing::warn!(dropped, "log lines were dropped, because nobody read standard error");
        }
        // A node serves without a log too.
        let _ = io::stderr().write_all(&bytes);
    }
}

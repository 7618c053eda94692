//! A queue that wakes its reader only for awaited requests.
//!
//! Waking a thread costs both sides several microseconds, more than a small request takes to serve.
//! After serving unawaited requests, the reader therefore *lingers* while more accumulate. Only an
//! awaited request wakes it early.

use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SendError, Sender};
use std::thread::{self, Thread};
use std::time::Duration;

/// Wakes a lingering reader.
#[derive(Default)]
struct Bell {
    reader: OnceLock<Thread>,
    lingers: AtomicBool,
    /// An awaited request has arrived since the reader last lingered.
    rung: AtomicBool,
}

/// Puts requests into a queue.
pub(crate) struct Writer<T> {
    sender: Sender<T>,
    is_awaited: fn(&T) -> bool,
    bell: Arc<Bell>,
}

/// Takes requests from a queue, in one thread.
pub(crate) struct Reader<T> {
    receiver: Receiver<T>,
    bell: Arc<Bell>,
}

/// Creates a queue. `is_awaited` selects the requests that must be served immediately.
pub(crate) fn queue<T>(is_awaited: fn(&T) -> bool) -> (Writer<T>, Reader<T>) {
    let (sender, receiver) = mpsc::channel();
    let bell = Arc::<Bell>::default();
    (Writer { sender, is_awaited, bell: Arc::clone(&bell) }, Reader { receiver, bell })
}

impl<T> Clone for Writer<T> {
    fn clone(&self) -> Self {
        let (sender, bell) = (self.sender.clone(), Arc::clone(&self.bell));
        Self { sender, is_awaited: self.is_awaited, bell }
    }
}

impl<T> Writer<T> {
    /// Fails when the reader is gone.
    pub(crate) fn send(&self, request: T) -> Result<(), SendError<T>> {
        let awaited = (self.is_awaited)(&request);
        self.sender.send(request)?;
        if awaited {
            // Either the reader sees `rung` before it parks, or this thread sees `lingers`.
            self.bell.rung.store(true, SeqCst);
            if self.bell.lingers.load(SeqCst) {
                self.bell.reader.get().inspect(|reader| reader.unpark());
            }
        }
        Ok(())
    }
}

impl<T> Reader<T> {
    pub(crate) fn recv_timeout(&self, wait: Duration) -> Result<T, RecvTimeoutError> {
        self.receiver.recv_timeout(wait)
    }

    pub(crate) fn try_recv(&self) -> Option<T> {
        self.receiver.try_recv().ok()
    }

    /// Sleeps for `time`, or until an awaited request arrives.
    pub(crate) fn linger(&self, time: Duration) {
        self.bell.reader.get_or_init(thread::current);
        self.bell.lingers.store(true, SeqCst);
        if !self.bell.rung.swap(false, SeqCst) {
            thread::park_timeout(time);
        }
        self.bell.lingers.store(false, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Longer than any test may take.
    const EVER: Duration = Duration::from_secs(3600);

    #[test]
    fn a_reader_lingers_until_something_is_waited_for() {
        let (writer, reader) = queue(|awaited| *awaited);
        let reading = thread::spawn(move || {
            let mut taken = Vec::new();
            while taken.last() != Some(&true) {
                reader.linger(EVER);
                taken.extend(std::iter::from_fn(|| reader.try_recv()));
            }
            taken
        });
        for _ in 0..3 {
            writer.send(false).unwrap();
        }
        writer.send(true).unwrap();
        assert_eq!(reading.join().unwrap(), [false, false, false, true]);
    }

    #[test]
    fn what_came_before_the_reader_lingered_counts() {
        let (writer, reader) = queue(|awaited| *awaited);
        for _ in 0..1000 {
            writer.send(true).unwrap();
            reader.linger(EVER);
            assert_eq!(reader.try_recv(), Some(true));
        }
        reader.linger(Duration::from_millis(1));
        drop(writer);
        assert_eq!(reader.recv_timeout(EVER), Err(RecvTimeoutError::Disconnected));
    }
}

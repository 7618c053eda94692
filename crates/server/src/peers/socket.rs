//! The two directions of a link's socket. Each moves bulk data on a helper thread, if it has one, while the
//! session frames the next bytes. The session moves small amounts itself, because waking a thread adds latency.

use super::threads::Assigned;
use crate::wire::{Reader, Writer};
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot::{Receiver, channel};

/// From this size on, moving bytes costs more than waking a thread.
const BULK_BYTES: usize = 32 << 10;
/// The most that one read returns.
const READ_BYTES: usize = 256 << 10;

/// State that is either here or at work on the helper.
struct Lendable<T> {
    here: Option<T>,
    away: Option<Receiver<io::Result<T>>>,
    helper: Option<Assigned>,
}

impl<T: Send + 'static> Lendable<T> {
    fn new(state: T) -> Self {
        Self { here: Some(state), away: None, helper: None }
    }

    /// Starts work on the helper, if there is one. Dropping `self` cancels it.
    fn lend<F: Future<Output = io::Result<T>> + Send + 'static>(
        &mut self,
        work: impl FnOnce(T) -> F,
    ) {
        let Some(helper) = &self.helper else { return };
        let (work, (mut done, away)) =
            (work(self.here.take().expect("it is lent once")), channel());
        self.away = Some(away);
        helper.spawn(async {
            tokio::select! {
                state = work => drop(done.send(state)),
                () = done.closed() => {}
            }
        });
    }

    fn poll_return(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let state = ready!(Pin::new(self.away.as_mut().expect("it is lent")).poll(context));
        self.away = None;
        self.here = Some(state.map_err(io::Error::other)??);
        Poll::Ready(Ok(()))
    }
}

/// The sending direction.
pub(super) struct Output(Lendable<Writer>);

impl Output {
    pub(super) fn new(writer: Writer) -> Self {
        Self(Lendable::new(writer))
    }

    pub(super) fn set_helper(&mut self, helper: Option<Assigned>) {
        self.0.helper = helper;
    }

    /// Takes all of `bytes`, or none while earlier ones are unsent.
    pub(super) fn write(&mut self, bytes: &mut Vec<u8>) -> io::Result<()> {
        let Some(writer) = &mut self.0.here else { return Ok(()) };
        if writer.has_unsent() && !writer.try_flush()? || bytes.is_empty() {
            return Ok(());
        }
        let is_bulk = bytes.len() >= BULK_BYTES;
        writer.load(bytes);
        if is_bulk {
            self.0.lend(async |mut writer| writer.flush().await.map(|()| writer));
        }
        self.0.here.as_mut().map(Writer::try_flush).transpose().map(drop)
    }

    /// Waits until an unfinished write has ended or can continue.
    pub(super) fn poll_progress(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.0.here {
            None => self.0.poll_return(context),
            Some(writer) if writer.has_unsent() => writer.poll_ready(context),
            Some(_) => Poll::Pending,
        }
    }
}

/// The receiving direction.
pub(super) struct Intake {
    ahead: Lendable<ReadAhead>,
    buffer: Box<[u8]>,
}

struct ReadAhead {
    reader: Reader,
    buffer: Box<[u8]>,
    len: usize,
    /// The EOF or the error that follows the buffered bytes.
    end: Option<io::Result<usize>>,
}

impl ReadAhead {
    fn has_input(&self) -> bool {
        self.len > 0 || self.end.is_some()
    }

    fn fill(&mut self, limit: usize) {
        while self.len < limit && self.end.is_none() {
            match self.reader.try_read(&mut self.buffer[self.len..limit]) {
                Ok(bytes @ 1..) => self.len += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                end => self.end = Some(end),
            }
        }
    }

    async fn wait_and_fill(mut self) -> io::Result<Self> {
        while !self.has_input() {
            self.reader.ready().await?;
            self.fill(READ_BYTES);
        }
        Ok(self)
    }
}

impl Intake {
    pub(super) fn new(reader: Reader) -> Self {
        let buffer = || vec![0; READ_BYTES].into_boxed_slice();
        Self {
            ahead: Lendable::new(ReadAhead { reader, buffer: buffer(), len: 0, end: None }),
            buffer: buffer(),
        }
    }

    pub(super) fn set_helper(&mut self, helper: Option<Assigned>) {
        self.ahead.helper = helper;
    }

    pub(super) fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.ahead.here {
            None => self.ahead.poll_return(context),
            Some(ahead) if ahead.has_input() => Poll::Ready(Ok(())),
            Some(ahead) => ahead.reader.poll_ready(context),
        }
    }

    /// Returns the next bytes, which are empty at EOF, or `None` if none are ready.
    pub(super) fn read(&mut self) -> io::Result<Option<&[u8]>> {
        let Some(ahead) = &mut self.ahead.here else { return Ok(None) };
        ahead.fill(if self.ahead.helper.is_some() { BULK_BYTES } else { READ_BYTES });
        let len = std::mem::take(&mut ahead.len);
        if len == 0 {
            return Ok(ahead.end.take().transpose()?.map(|_| &[][..]));
        }
        std::mem::swap(&mut ahead.buffer, &mut self.buffer);
        if len >= BULK_BYTES {
            self.ahead.lend(ReadAhead::wait_and_fill);
        }
        Ok(Some(&self.buffer[..len]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::threads::Threads;
    use crate::wire::Wire;
    use std::future::poll_fn;
    use tokio::net::{TcpListener, TcpStream};

    async fn connect() -> (Output, Intake) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut output = Output::new(Wire::dial(stream, None, 1).await.unwrap().writer);
        let stream = listener.accept().await.unwrap().0;
        let mut intake = Intake::new(Wire::accept(stream, None).await.unwrap().reader);
        let threads = Threads::start(4).unwrap();
        output.set_helper(threads.helper());
        intake.set_helper(threads.helper());
        (output, intake)
    }

    async fn read_to_end(mut intake: Intake) -> Vec<u8> {
        let mut all = Vec::new();
        loop {
            poll_fn(|context| intake.poll_ready(context)).await.unwrap();
            match intake.read().unwrap() {
                Some([]) => return all,
                bytes => all.extend(bytes.unwrap_or_default()),
            }
        }
    }

    #[tokio::test]
    async fn small_and_bulk_writes_arrive_in_order() {
        let (mut output, intake) = connect().await;
        let received = tokio::spawn(read_to_end(intake));
        let sizes = [1, BULK_BYTES, 7, 5 << 20, BULK_BYTES - 1, READ_BYTES].repeat(4);
        let writes = Vec::from_iter(sizes.into_iter().zip(0..).map(|(len, byte)| vec![byte; len]));
        for mut bytes in writes.clone() {
            output.write(&mut bytes).unwrap();
            while !bytes.is_empty() {
                poll_fn(|context| output.poll_progress(context)).await.unwrap();
                output.write(&mut bytes).unwrap();
            }
        }
        assert!(output.0.here.is_none());
        poll_fn(|context| output.poll_progress(context)).await.unwrap();
        drop(output);
        assert!(received.await.unwrap() == writes.concat());
    }

    #[tokio::test]
    async fn the_end_of_a_session_closes_a_socket_that_a_helper_waits_for() {
        let (_output, mut intake) = connect().await;
        // The helper's thread outlives the session.
        let threads = Threads::start(4).unwrap();
        intake.set_helper(threads.helper());
        let (held, released) = channel::<()>();
        intake.ahead.lend(async |ahead| {
            let _held = held;
            ahead.wait_and_fill().await
        });
        assert!(intake.read().unwrap().is_none());
        drop(intake);
        assert!(released.await.is_err());
    }
}

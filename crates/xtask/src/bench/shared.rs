//! A multiplexed connection to Quorate, as in Lettuce, StackExchange.Redis, redis-rs and etcd's
//! clients. Requests that queue up are sent in one write, and replies arrive in request order.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{Error, ErrorKind};
use std::rc::Rc;

use tokio::net::TcpStream;
use tokio::sync::{Notify, oneshot};

use quorate_resp::{ReplyDecoder, Value, write_request};

use super::session::Failure;

const READ_BYTES: usize = 64 << 10;

/// A handle to the connection.
#[derive(Clone)]
pub(crate) struct SharedSession(Rc<Line>);

struct Line {
    stream: TcpStream,
    /// Encoded requests that have not been sent.
    requests: RefCell<Vec<u8>>,
    /// Callers waiting for replies, oldest first.
    callers: RefCell<VecDeque<oneshot::Sender<Value>>>,
    asked: Notify,
}

impl SharedSession {
    /// A task of the current `LocalSet` serves the connection from here on.
    pub(crate) fn new(stream: TcpStream) -> Self {
        let line = Rc::new(Line {
            stream,
            requests: RefCell::default(),
            callers: RefCell::default(),
            asked: Notify::new(),
        });
        let served = Rc::clone(&line);
        tokio::task::spawn_local(async move {
            // Dropping the senders reports the failure to the callers.
            let _ = served.serve().await;
            served.callers.borrow_mut().clear();
        });
        Self(line)
    }

    pub(crate) async fn ask(&self, arguments: &[&[u8]]) -> Result<Value, Failure> {
        let (caller, reply) = oneshot::channel();
        write_request(&mut self.0.requests.borrow_mut(), arguments);
        self.0.callers.borrow_mut().push_back(caller);
        self.0.asked.notify_one();
        reply.await.map_err(|_| Failure::Unknown("the connection is lost".to_owned()))
    }
}

impl Line {
    async fn serve(&self) -> std::io::Result<()> {
        let mut replies = ReplyDecoder::default();
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let unsent = !self.requests.borrow().is_empty();
            tokio::select! {
                biased;
                ready = self.stream.readable() => {
                    ready?;
                    match self.stream.try_read(&mut buffer) {
                        Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                        Ok(count) => replies.feed(&buffer[..count]),
                        Err(e) if e.kind() == ErrorKind::WouldBlock => {}
                        Err(e) => return Err(e),
                    }
                    self.deliver(&mut replies)?;
                }
                ready = self.stream.writable(), if unsent => {
                    ready?;
                    let mut requests = self.requests.borrow_mut();
                    match self.stream.try_write(&requests) {
                        Ok(sent) => drop(requests.drain(..sent)),
                        Err(e) if e.kind() == ErrorKind::WouldBlock => {}
                        Err(e) => return Err(e),
                    }
                }
                () = self.asked.notified() => {}
            }
        }
    }

    /// Delivers complete replies to their callers.
    fn deliver(&self, replies: &mut ReplyDecoder) -> std::io::Result<()> {
        while let Some(reply) = replies.next_value().map_err(Error::other)? {
            let caller = self.callers.borrow_mut().pop_front();
            let caller =
                caller.ok_or_else(|| Error::other("received a reply without a request"))?;
            // A caller may have given up.
            let _ = caller.send(reply);
        }
        Ok(())
    }
}

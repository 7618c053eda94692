//! Answers on the peer port of a node that has not started. Links and calls are closed, and retry.

use super::inquiry::{Inquirer, KNOCK};
use crate::config::described::Description;
use crate::error::ServeError;
use crate::membership::probe::{self, PROBE_BYTES, PROBE_TIMEOUT, Probe, ProbeState};
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, Semaphore};

/// Connections to the peer port of a node that has not started.
/// At the bound: further ones stay in the backlog.
const EARLY_PEERS_MAX: usize = 64;

/// Answers until it is dropped.
pub(crate) struct Responder {
    stop: Arc<Notify>,
    thread: Option<JoinHandle<()>>,
}

impl Responder {
    /// `answer` gets the first bytes of each connection.
    pub(crate) fn start(
        listener: &TcpListener,
        answer: impl Fn(&Probe) -> Vec<u8> + Send + Sync + 'static,
    ) -> Result<Self, ServeError> {
        let prepare = || -> io::Result<_> {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            listener.set_nonblocking(true)?;
            let register = async { tokio::net::TcpListener::from_std(listener.try_clone()?) };
            Ok((runtime.block_on(register)?, runtime))
        };
        let (listener, runtime) = prepare().map_err(ServeError::Thread)?;
        runtime.spawn(accept(listener, Arc::new(answer)));
        let stop = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop);
        let run = move || runtime.block_on(stopped.notified());
        Ok(Self { stop, thread: Some(crate::serve::spawn("responder".into(), run)?) })
    }

    pub(super) fn of_member(
        listener: &TcpListener,
        inquirer: &Inquirer,
        description: Option<Description>,
    ) -> Result<Self, ServeError> {
        let (card, &Inquirer { cluster, directory, .. }) = (inquirer.card(false), inquirer);
        Self::start(listener, move |first| match first {
            &KNOCK => card.clone(),
            probe => {
                probe::answer(description.as_ref(), probe, directory, |_| {
                    match probe::asker(probe) {
                        Some(_) => {
                            ProbeState::Of { cluster, is_running: false, has_removed_asker: false }
                        }
                        None => ProbeState::Member,
                    }
                })
            }
        })
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.stop.notify_one();
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

async fn accept(
    listener: tokio::net::TcpListener,
    answer: Arc<impl Fn(&Probe) -> Vec<u8> + Send + Sync + 'static>,
) {
    let permits = Arc::new(Semaphore::new(EARLY_PEERS_MAX));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let Ok((mut stream, _)) = listener.accept().await else {
            tokio::time::sleep(super::ROUND_PAUSE).await;
            continue;
        };
        let answer = Arc::clone(&answer);
        // The other node reports a failure.
        tokio::spawn(tokio::time::timeout(PROBE_TIMEOUT, async move {
            let (_permit, mut first) = (permit, [0; PROBE_BYTES]);
            stream.read_exact(&mut first).await?;
            stream.write_all(&answer(&first)).await
        }));
    }
}

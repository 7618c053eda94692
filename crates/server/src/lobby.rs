//! Answers for a node that has not started yet, and receives the process's first stop signal.
//!
//! During an ordinary start, connections wait in their sockets' backlogs. Once the node has waited for
//! something else for a while, clients get `LOADING` and the HTTP routes 503, both with the reason.

use crate::client_tls::ClientAcceptor;
use crate::error::ServeError;
use crate::listeners::{self, Acceptor, Listeners};
use axum::Router;
use axum::http::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE};
use axum::http::{StatusCode, Uri};
use axum::response::IntoResponse;
use quorate_base::text::printable;
use quorate_client::os::signal;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix;
use tokio::sync::{Semaphore, oneshot, watch};

/// How long connections wait for a node that waits for its cluster.
/// At the bound: they are told the reason.
const QUIET_WAIT: Duration = Duration::from_secs(3);

/// Clients that a waiting node answers at a time.
/// At the bound: further ones stay in the backlog.
const WAITING_CLIENTS_MAX: usize = 16;

/// How long a waiting node waits for a client's first command.
/// At the bound: the connection is closed.
const FIRST_COMMAND_TIMEOUT: Duration = Duration::from_secs(2);

const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// Yields the name of the first stop signal. If this is dropped, a signal ends the process at once.
pub(crate) type StopSignal = oneshot::Receiver<&'static str>;

/// The handle of the thread that answers.
pub(crate) struct Lobby {
    reason: watch::Sender<String>,
    close: oneshot::Sender<oneshot::Sender<&'static str>>,
}

impl Lobby {
    pub(crate) fn open(
        clients: &Listeners,
        http: Option<&TcpListener>,
        tls: Option<Arc<ClientAcceptor>>,
    ) -> Result<Self, ServeError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(ServeError::Thread)?;
        let clients =
            runtime.block_on(async { clients.acceptors() }).map_err(ServeError::Thread)?;
        let http = http.map(TcpListener::try_clone).transpose().map_err(ServeError::Thread)?;
        let ((reason, reasons), (close, closed)) =
            (watch::channel(String::new()), oneshot::channel());
        let lobby = Self { reason, close };
        let run = async move {
            // Log rotation and sidecars send SIGHUP to mean "reload", and Redis ignores it.
            let _hangups = unix::signal(unix::SignalKind::hangup());
            let stop = async { signal(false).await.expect("stop signals can be handled") };
            tokio::pin!(stop);
            let node = tokio::select! {
                biased;
                node = closed => node.ok(),
                name = &mut stop => exit(name),
                () = answer(clients, http, tls, reasons) => None,
            };
            let name = stop.await;
            if node.is_none_or(|node| node.send(name).is_err()) {
                exit(name);
            }
        };
        crate::serve::spawn("lobby".into(), move || runtime.block_on(run))?;
        Ok(lobby)
    }

    /// Publishes why the node waits, and logs it if it is new.
    pub(crate) fn wait(&self, reason: &str) {
        if self.publish(reason) {
            tracing::warn!("{reason}");
        }
    }

    /// Publishes why the node waits. Returns whether that is new.
    pub(crate) fn publish(&self, reason: &str) -> bool {
        self.reason.send_replace(reason.to_owned()) != reason
    }

    /// Withdraws the reason, if any: what is left is an ordinary start.
    pub(crate) fn end_wait(&self) {
        if !self.reason.borrow().is_empty() {
            self.publish("this node is starting");
        }
    }

    /// Leaves the ports and the stop signal to the node.
    pub(crate) fn close(self) -> StopSignal {
        let (sender, stop) = oneshot::channel();
        // Sending fails only if the process is exiting.
        let _ = self.close.send(sender);
        stop
    }
}

/// A start may be interrupted anywhere, as by a crash.
fn exit(signal: &str) -> ! {
    tracing::info!("{signal}: exiting");
    crate::logging::exit(0)
}

async fn answer(
    mut clients: Vec<Acceptor>,
    http: Option<TcpListener>,
    tls: Option<Arc<ClientAcceptor>>,
    mut reason: watch::Receiver<String>,
) {
    // If the lobby closes instead, this future is dropped.
    let _ = reason.changed().await;
    tokio::time::sleep(QUIET_WAIT).await;
    let routes = async {
        let (Some(listener), reason) = (http, reason.clone()) else { return };
        let route = move |uri: Uri| std::future::ready(health(&uri, &reason.borrow()));
        let tls = tls.clone().map(|tls| Arc::new(move || tls.config()) as quorate_dashboard::Tls);
        quorate_dashboard::serve(listener, Router::new().fallback(route), tls).await;
    };
    let commands = async {
        let permits = Arc::new(Semaphore::new(WAITING_CLIENTS_MAX));
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok(stream) = listeners::accept(&mut clients).await else {
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            };
            let (reply, tls) =
                (format!("-LOADING {}\r\n", printable(&reason.borrow())), tls.clone());
            tokio::task::spawn_blocking(move || drop((refuse(stream, tls, &reply), permit)));
        }
    };
    tokio::join!(routes, commands);
}

/// The process is alive, since restarting it would not help.
fn health(uri: &Uri, reason: &str) -> axum::response::Response {
    let (code, status, reasons, warnings) = match uri.path() {
        "/health/live" => (StatusCode::OK, "ok", vec![], vec![reason]),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "unavailable", vec![reason], vec![]),
    };
    let body = serde_json::json!({
        "status": status, "node": 0, "reasons": reasons, "warnings": warnings,
    });
    let headers =
        [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store"), (CONNECTION, "close")];
    (code, headers, format!("{body}\n")).into_response()
}

/// Replies to a client's first command, and closes the connection.
fn refuse(stream: TcpStream, tls: Option<Arc<ClientAcceptor>>, reply: &str) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(FIRST_COMMAND_TIMEOUT))?;
    let mut first = [0];
    stream.peek(&mut first)?;
    match tls.filter(|_| first == [TLS_HANDSHAKE]) {
        Some(tls) => {
            let connection =
                rustls::ServerConnection::new(tls.config()).map_err(io::Error::other)?;
            reply_once(rustls::StreamOwned::new(connection, stream), reply)
        }
        None => reply_once(stream, reply),
    }
}

fn reply_once(mut stream: impl Read + Write, reply: &str) -> io::Result<()> {
    if stream.read(&mut [0; 16 << 10])? > 0 {
        stream.write_all(reply.as_bytes())?;
    }
    stream.flush()
}

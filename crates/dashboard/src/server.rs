//! The HTTP server, with timeouts and a connection limit.
//!
//! TLS and plain text share the port. No HTTP request starts with the first byte of a handshake.

use axum::Router;
use axum::http::header::{CONNECTION, HeaderValue};
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::ServerConfig;
use std::net::{IpAddr, TcpListener};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_rustls::TlsAcceptor;

/// Concurrent connections.
/// At the bound: a new one evicts the longest idle one.
const CONNECTIONS_MAX: usize = 128;

/// Above this many connections, keep-alive is disabled.
const CROWDED: usize = 16;

/// How long a connection has to send a request before it may be evicted.
const GRACE: Duration = Duration::from_millis(100);

/// Time to idle or send request headers, chosen not to race with polls every 5, 10 or 15 seconds.
/// At the bound: the connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12);

/// Duration of a request, including a slow client's reads.
/// At the bound: the connection is closed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Bytes of a request's headers.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// Delay after a failed `accept`.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The first byte of a handshake (RFC 8446, 5.1).
const HANDSHAKE: u8 = 22;

/// Returns the current TLS configuration, which changes when the certificate is renewed.
pub type Tls = Arc<dyn Fn() -> Arc<ServerConfig> + Send + Sync>;

/// The client of a request, attached to each request as an extension.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The remote address.
    pub address: IpAddr,
    /// Whether the connection uses TLS.
    pub has_tls: bool,
}

/// Serves requests forever.
pub async fn serve(listener: TcpListener, router: Router, tls: Option<Tls>) {
    let listener =
        listener.set_nonblocking(true).and_then(|()| tokio::net::TcpListener::from_std(listener));
    let listener = listener.expect("a listening socket can be polled");
    let server =
        Arc::new(Server { router, tls, places: Arc::new(Semaphore::new(CONNECTIONS_MAX)) });
    let mut open: Vec<(AbortHandle, Arc<Activity>)> = Vec::new();
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                let place = acquire_permit(&server.places, &mut open).await;
                let (server, activity) = (Arc::clone(&server), Arc::new(Activity::new()));
                let own = Arc::clone(&activity);
                let task = tokio::spawn(async move {
                    server.greet(stream, from.ip(), &own).await;
                    drop(place);
                });
                open.push((task.abort_handle(), activity));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Waits for a connection permit. Evicts idle connections so that they cannot block health checks.
async fn acquire_permit(
    places: &Arc<Semaphore>,
    open: &mut Vec<(AbortHandle, Arc<Activity>)>,
) -> OwnedSemaphorePermit {
    loop {
        open.retain(|(task, _)| !task.is_finished());
        if places.available_permits() == 0 {
            let idle = open.iter().filter(|(_, activity)| activity.is_idle());
            if let Some((task, _)) = idle.min_by_key(|(_, activity)| *activity.begun()) {
                task.abort();
            }
        }
        if let Ok(place) = timeout(GRACE, Arc::clone(places).acquire_owned()).await {
            return place.expect("the semaphore is never closed");
        }
    }
}

/// What a connection is doing.
struct Activity {
    /// When it was accepted, or its last request began.
    begun: Mutex<Instant>,
    is_answering: AtomicBool,
}

impl Activity {
    fn new() -> Self {
        Self { begun: Mutex::new(Instant::now()), is_answering: AtomicBool::new(false) }
    }

    fn begun(&self) -> MutexGuard<'_, Instant> {
        self.begun.lock().expect("no holder of this lock panics")
    }

    fn is_idle(&self) -> bool {
        !self.is_answering.load(Ordering::Relaxed) && self.begun().elapsed() >= GRACE
    }
}

struct Server {
    router: Router,
    tls: Option<Tls>,
    places: Arc<Semaphore>,
}

impl Server {
    /// Detects TLS and serves the connection. Malformed input or a timeout closes it silently.
    async fn greet(&self, stream: TcpStream, address: IpAddr, activity: &Activity) -> Option<()> {
        // A failure only costs latency.
        let _ = stream.set_nodelay(true);
        if let Some(tls) = &self.tls {
            let mut first = [0];
            timeout(IDLE_TIMEOUT, stream.peek(&mut first)).await.ok()?.ok()?;
            if first == [HANDSHAKE] {
                let handshake = TlsAcceptor::from(tls()).accept(stream);
                let stream = timeout(IDLE_TIMEOUT, handshake).await.ok()?.ok()?;
                return self.converse(stream, Caller { address, has_tls: true }, activity).await;
            }
        }
        self.converse(stream, Caller { address, has_tls: false }, activity).await
    }

    async fn converse(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        caller: Caller,
        activity: &Activity,
    ) -> Option<()> {
        let router = TowerToHyperService::new(self.router.clone());
        let service = service_fn(|mut request: hyper::Request<_>| {
            *activity.begun() = Instant::now();
            activity.is_answering.store(true, Ordering::Relaxed);
            request.extensions_mut().insert(caller);
            let is_crowded = self.places.available_permits() < CONNECTIONS_MAX - CROWDED;
            let response = router.call(request);
            async move {
                let response = response.await;
                activity.is_answering.store(false, Ordering::Relaxed);
                response.map(|mut response| {
                    if is_crowded {
                        response
                            .headers_mut()
                            .insert(CONNECTION, HeaderValue::from_static("close"));
                    }
                    response
                })
            }
        });
        let connection = hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service);
        // Each request extends the deadline. Between requests the shorter idle timeout applies.
        let deadline = || *activity.begun() + REQUEST_TIMEOUT;
        let takes_too_long = async {
            while Instant::now() < deadline() {
                sleep_until(deadline()).await;
            }
        };
        tokio::select! {
            ended = connection => ended.ok(),
            () = takes_too_long => None,
        }
    }
}

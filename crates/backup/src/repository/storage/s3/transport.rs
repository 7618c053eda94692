//! Sends the requests of `object_store` with `ureq`, and blocks meanwhile.
//!
//! The library's own transport, `reqwest`, cannot tell a slow upload from a silent peer, and takes
//! longer to build. Every response is judged here, because the library's errors hide S3's error
//! codes: it would take a missing bucket for a missing object, and a web page for an empty listing.

use super::failure::{Failure, check};
use super::settings::Settings;
use http_body_util::BodyExt as _;
use object_store::aws::AmazonS3Builder;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use quorate_client::certificates;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use ureq::http::{HeaderValue, Method, Request, Response};
use ureq::tls::{Certificate, RootCerts, TlsConfig};

/// Attempts per request on transient errors.
/// At the bound: it fails with the last error.
const TRIES_MAX: usize = 15;

/// Attempts per request if the endpoint has never responded and may be wrong.
/// At the bound: the request fails.
pub(super) const FIRST_TRIES_MAX: u32 = 4;

/// How long a request is retried. Its signature is valid for 15 minutes.
/// At the bound: it fails with the last error.
const RETRYING_MAX: Duration = Duration::from_secs(600);

/// The initial retry delay. It grows after each failure, with jitter.
pub(super) const PAUSE: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 200 });

/// The delay between retries.
/// At the bound: it stops growing.
const PAUSE_MAX: Duration =
    if cfg!(test) { Duration::from_millis(20) } else { Duration::from_secs(5) };

/// How long a request may transfer nothing.
/// At the bound: it is retried.
const SILENCE_MAX: Duration =
    if cfg!(test) { Duration::from_secs(3) } else { Duration::from_secs(30) };

/// The total duration of an attempt.
/// At the bound: it fails.
const REQUEST_MAX: Duration = Duration::from_secs(900);

/// Concurrent deletions.
/// At the bound: the others wait.
pub(super) const CONNECTIONS_MAX: usize = 16;

/// The connections to one service. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct Transport(Arc<Service>);

#[derive(Debug)]
struct Service {
    agent: ureq::Agent,
    url: String,
    /// Otherwise it issues credentials, and its errors say nothing about an object.
    is_storage: bool,
    /// Whether it has ever responded, even with an error.
    has_answered: AtomicBool,
    failures: AtomicU32,
}

impl Transport {
    pub(super) fn to_storage(url: &str, settings: &Settings<'_>) -> Result<Self, String> {
        Self::new(url, settings, true)
    }

    pub(super) fn to_issuer(url: &str, settings: &Settings<'_>) -> Result<Self, String> {
        Self::new(url, settings, false)
    }

    fn new(url: &str, settings: &Settings<'_>, is_storage: bool) -> Result<Self, String> {
        let mut config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            // A redirect to another region would need a new signature.
            .max_redirects(0)
            .max_redirects_will_error(false)
            .max_idle_connections_per_host(CONNECTIONS_MAX)
            .timeout_global(Some(REQUEST_MAX))
            .timeout_connect(Some(SILENCE_MAX))
            .timeout_per_read(Some(SILENCE_MAX))
            .timeout_per_write(Some(SILENCE_MAX))
            .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")));
        let (scheme, host) = url.split_once("://").unwrap_or_default();
        if scheme == "https" {
            config = config.tls_config(tls(settings)?);
        }
        let is_here = ["127.", "localhost", "[::1]"].iter().any(|here| host.starts_with(here));
        // A proxy would see credentials in the clear, or answer with those of its own machine.
        if is_here || !is_storage && scheme != "https" {
            config = config.proxy(None);
        }
        Ok(Self(Arc::new(Service {
            agent: config.build().new_agent(),
            url: url.into(),
            is_storage,
            has_answered: AtomicBool::new(false),
            failures: AtomicU32::new(0),
        })))
    }

    /// Begins a client that sends everything through this transport.
    pub(super) fn client(self) -> AmazonS3Builder {
        let backoff = BackoffConfig { init_backoff: PAUSE, max_backoff: PAUSE_MAX, base: 3.0 };
        let retry =
            RetryConfig { backoff, max_retries: TRIES_MAX - 1, retry_timeout: RETRYING_MAX };
        AmazonS3Builder::new().with_retry(retry).with_http_connector(self)
    }

    /// Sends a request once, and returns the whole response if it reports success.
    pub(super) fn send(&self, request: Request<&[u8]>) -> Result<Response<Vec<u8>>, Failure> {
        let Service { agent, url, is_storage, has_answered, .. } = &*self.0;
        let broken = |error| Failure::Broken { url: url.clone(), error };
        let method = request.method().clone();
        let is_listing = *is_storage && request.uri().query().is_some();
        let sent = match method {
            Method::PUT | Method::POST => agent.run(request),
            _ => agent.run(request.map(drop)),
        };
        let (head, mut body) = sent.map_err(broken)?.into_parts();
        has_answered.store(true, Ordering::Relaxed);
        let body = body.with_config().limit(u64::MAX).read_to_vec().map_err(broken)?;
        let response = Response::from_parts(head, body);
        // An object may contain anything.
        if !(method == Method::GET && !is_listing && response.status().is_success()) {
            check(&response, is_listing).map_err(|failure| match failure {
                Failure::Refused(refusal) if !is_storage => {
                    Failure::NotIssued { url: url.clone(), refusal }
                }
                failure => failure,
            })?;
        }
        Ok(response)
    }

    fn is_worth_retrying(&self, failure: &Failure) -> bool {
        let is_hopeless = || {
            !self.0.has_answered.load(Ordering::Relaxed)
                && (self.0.failures.fetch_add(1, Ordering::Relaxed) + 1)
                    .is_multiple_of(FIRST_TRIES_MAX)
        };
        failure.is_transient() && !is_hopeless()
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = request.into_parts();
        let mut body = body.collect().await?.to_bytes();
        if head.method == Method::POST
            && let Some((url, form)) = head.uri.to_string().split_once('?')
        {
            // The query ends with the file of a web identity's token, line ending included. Proxies log URLs.
            body = form.trim_end_matches("%0A").trim_end_matches("%0D").to_owned().into();
            head.uri = url.parse().expect("a URL without its query is a URL");
            let kind = HeaderValue::from_static("application/x-www-form-urlencoded");
            head.headers.insert("content-type", kind);
        }
        match self.send(Request::from_parts(head, &body[..])) {
            Ok(mut response) => {
                // The library requires it, but a proxy may have sent chunks.
                let bytes = response.body().len();
                response.headers_mut().insert("content-length", bytes.into());
                Ok(response.map(Into::into))
            }
            // The library retries this kind whatever the method. All our requests may be repeated.
            Err(failure) if self.is_worth_retrying(&failure) => {
                Err(HttpError::new(HttpErrorKind::Request, failure))
            }
            Err(failure) => Err(HttpError::new(HttpErrorKind::Unknown, failure)),
        }
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

/// Trusts the configured CAs, or else those of the system.
fn tls(settings: &Settings<'_>) -> Result<TlsConfig, String> {
    let trusted = match settings.ca_bundle() {
        Some(path) => {
            certificates::chain(path.as_ref()).map_err(|why| format!("AWS_CA_BUNDLE: {why}"))?
        }
        None => rustls_native_certs::load_native_certs().certs,
    };
    let trusted = Vec::from_iter(trusted.iter().map(|der| Certificate::from_der(der).to_owned()));
    Ok(TlsConfig::builder()
        .unversioned_rustls_crypto_provider(certificates::provider())
        .root_certs(RootCerts::new_with_certs(&trusted))
        .build())
}

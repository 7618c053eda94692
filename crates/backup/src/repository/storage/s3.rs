//! Stores objects in an S3-compatible bucket.
//!
//! Addressing defaults to virtual-hosted style on AWS, and to path style with `AWS_ENDPOINT_URL`,
//! as other providers rarely have a host name per bucket.
//!
//! ```text
//! repository/storage/s3/settings.rs     reads profiles
//! repository/storage/s3/credentials.rs  finds and renews credentials
//! repository/storage/s3/sign.rs         signs requests
//! repository/storage/s3/answer.rs       reads lists and errors
//! ```

mod answer;
mod credentials;
#[cfg(test)]
mod request_tests;
mod settings;
mod sign;
#[cfg(test)]
pub(in super::super) mod tests;

use super::{Result, StorageError};
use answer::{List, Refusal};
use credentials::Provider;
use jiff::Timestamp;
use quorate_client::certificates;
use settings::Profile;
use sign::Signer;
use std::fmt::{Display, Formatter};
use std::io::ErrorKind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use ureq::config::ConfigBuilder;
use ureq::http::{Method, Request};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::typestate::AgentScope;

/// Attempts per request on transient errors.
/// At the bound: it fails with the last error.
const TRIES_MAX: u32 = 15;

/// Attempts per request if the endpoint has never responded and may be wrong.
/// At the bound: the request fails.
const FIRST_TRIES_MAX: u32 = 4;

/// The initial retry delay. It doubles after each failure, with jitter.
const PAUSE: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 200 });

/// The delay between retries.
/// At the bound: it stops growing.
const PAUSE_MAX: Duration =
    if cfg!(test) { Duration::from_millis(20) } else { Duration::from_secs(5) };

/// How long a request may transfer nothing.
/// At the bound: it is retried.
const SILENCE_MAX: Duration =
    if cfg!(test) { Duration::from_secs(3) } else { Duration::from_secs(30) };

/// The total duration of a request.
/// At the bound: it is retried.
const REQUEST_MAX: Duration = Duration::from_secs(900);

/// Concurrent deletions.
/// At the bound: the others wait.
const DELETES_MAX: usize = 16;

pub(in super::super) struct Bucket {
    agent: ureq::Agent,
    credentials: Provider,
    region: String,
    bucket: String,
    /// The prefix of all object names: empty, or ending in a slash.
    prefix: String,
    /// `https://host`, without a slash at its end.
    origin: String,
    /// Before names in URLs: `/`, or `/bucket/`.
    root: String,
    /// Whether the endpoint has ever responded, even with an error.
    has_answered: AtomicBool,
}

/// Why an attempt failed.
enum Failure {
    /// A transport error before or during the response.
    Broken(ureq::Error),
    Refused(Refusal),
    /// No credentials could be loaded.
    Credentials(String),
}

impl Bucket {
    /// `place` is the URL after `s3://`. `variable` looks up environment variables.
    pub(super) fn new(
        place: &str,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> std::result::Result<Self, String> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if bucket.is_empty() || !bucket.chars().all(is_name) {
            return Err("invalid bucket name: expected s3://bucket/prefix".into());
        }
        let prefix = prefix.trim_matches('/');
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        let variable = |name: &str| {
            variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
        };
        // An unreadable profile matters only if the credentials are in it, and is reported then.
        let profile = Profile::new(&variable).read().unwrap_or_default();
        let setting = |variables: &[&str], name: &str| {
            variables.iter().copied().find_map(variable).or_else(|| profile.get(name).cloned())
        };
        let region = setting(&["AWS_REGION", "AWS_DEFAULT_REGION"], "region");
        let region = region.unwrap_or("us-east-1".into());
        let endpoint = setting(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], "endpoint_url");
        let is_virtual = match setting(&["AWS_S3_ADDRESSING_STYLE"], "addressing_style").as_deref()
        {
            Some("virtual") => true,
            Some("path") => false,
            // Wildcard certificates do not match bucket names with dots.
            None | Some("auto") => endpoint.is_none() && !bucket.contains('.'),
            Some(other) => {
                return Err(format!(
                    "invalid addressing style '{other}': expected path, virtual or auto"
                ));
            }
        };
        let endpoint = endpoint.unwrap_or_else(|| amazon("s3", &region));
        let (origin, root) = address(&endpoint, bucket, is_virtual)?;
        let credentials = Provider::new(&variable, &region)?;
        let agent = agent_config(&origin).build().new_agent();
        let bucket = bucket.into();
        let has_answered = AtomicBool::new(false);
        Ok(Self { agent, credentials, region, bucket, prefix, origin, root, has_answered })
    }

    pub(super) fn folders(&self) -> Result<Vec<String>> {
        Ok(self.list_all("", true)?.folders)
    }

    pub(super) fn top_objects(&self) -> Result<Vec<(String, u64)>> {
        Ok(self.list_all("", true)?.objects)
    }

    pub(super) fn list(&self, folder: &str) -> Result<Vec<(String, u64)>> {
        Ok(self.list_all(&format!("{folder}/"), false)?.objects)
    }

    pub(super) fn get(&self, path: &str) -> Result<Option<Vec<u8>>> {
        match self.send(&Method::GET, path, &[], &[], &[]) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(Failure::Refused(refusal)) if refusal.is_missing() => Ok(None),
            Err(failure) => Err(self.explain("read", path, failure)),
        }
    }

    pub(super) fn put(&self, path: &str, bytes: &[u8]) -> Result<()> {
        let sent = self.send(&Method::PUT, path, &[], &[], bytes);
        sent.map(drop).map_err(|failure| self.explain("written", path, failure))
    }

    pub(super) fn put_if_absent(&self, path: &str, bytes: &[u8]) -> Result<()> {
        match self.send(&Method::PUT, path, &[], &[("if-none-match", "*")], bytes) {
            Err(Failure::Refused(refusal)) if refusal.is_precondition_failed() => Ok(()),
            Err(Failure::Refused(refusal)) if refusal.is_unsupported() => self.put(path, bytes),
            sent => sent.map(drop).map_err(|failure| self.explain("written", path, failure)),
        }
    }

    pub(super) fn delete(&self, paths: &[String]) -> Result<()> {
        let waiting = Mutex::new(paths.iter());
        let next = || waiting.lock().ok()?.next();
        let work = || {
            while let Some(path) = next() {
                match self.send(&Method::DELETE, path, &[], &[], &[]) {
                    Err(Failure::Refused(refusal)) if refusal.is_missing() => {}
                    sent => drop(sent.map_err(|failure| self.explain("deleted", path, failure))?),
                }
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let workers = paths.len().min(DELETES_MAX);
            let workers: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
            workers.into_iter().try_for_each(|worker| worker.join().expect("it does not panic"))
        })
    }

    /// Lists all names with the prefix `start`, which is stripped.
    fn list_all(&self, start: &str, folders: bool) -> Result<List> {
        let prefix = format!("{}{start}", self.prefix);
        let mut all = List::default();
        loop {
            let mut query = vec![("list-type", "2"), ("prefix", &prefix)];
            query.extend(folders.then_some(("delimiter", "/")));
            let next = all.next.take();
            query.extend(next.as_deref().map(|next| ("continuation-token", next)));
            let page = self.send(&Method::GET, "", &query, &[], &[]);
            let page = page.map_err(|failure| self.explain("listed", start, failure))?;
            if !all.add(&String::from_utf8_lossy(&page), &prefix) {
                let url = self.url(start);
                return Err(StorageError::Request { url, doing: "listed", why: NO_LIST.into() });
            }
            if all.next.is_none() {
                return Ok(all);
            }
        }
    }

    /// Sends a request, retrying transient failures.
    fn send(
        &self,
        method: &Method,
        path: &str,
        query: &[(&str, &str)],
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> std::result::Result<Vec<u8>, Failure> {
        // List requests address the bucket itself.
        let path = if query.is_empty() { format!("{}{path}", self.prefix) } else { String::new() };
        let (mut pause, mut may_renew) = (PAUSE, self.credentials.can_renew());
        for attempt in 1.. {
            let failure = match self.send_once(method, &path, query, headers, body) {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            if matches!(&failure, Failure::Refused(refusal) if refusal.rejects_credentials())
                && std::mem::take(&mut may_renew)
            {
                self.credentials.invalidate();
                continue;
            }
            let has_answered = self.has_answered.load(Ordering::Relaxed);
            let tries_max = if has_answered { TRIES_MAX } else { FIRST_TRIES_MAX };
            if attempt >= tries_max || !failure.is_transient() {
                return Err(failure);
            }
            let chance = f64::from(super::super::sealed::random::<1>()[0]) / 255.0;
            std::thread::sleep(pause.mul_f64(0.5 + chance / 2.0));
            pause = (pause * 2).min(PAUSE_MAX);
        }
        unreachable!("the last try returns")
    }

    fn send_once(
        &self,
        method: &Method,
        path: &str,
        query: &[(&str, &str)],
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> std::result::Result<Vec<u8>, Failure> {
        let root = if path.is_empty() && self.root.len() > 1 {
            self.root.trim_end_matches('/')
        } else {
            &self.root
        };
        let path = sign::escape(&format!("{root}{path}"), true);
        let query = sign::query(query);
        let now = Timestamp::now();
        let credentials = self.credentials.get(now).map_err(Failure::Credentials)?;
        let signer = Signer { credentials, region: &self.region };
        let host = self.origin.split_once("://").map_or("", |(_, host)| host);
        let signed =
            signer.sign(now.as_second().unsigned_abs(), method.as_str(), host, &path, &query, body);
        let separator = if query.is_empty() { "" } else { "?" };
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}{separator}{query}", self.origin));
        for (name, value) in signed {
            request = request.header(name, value);
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let answer = if *method == Method::PUT {
            self.agent.run(request.body(body).map_err(ureq::Error::from)?)
        } else {
            self.agent.run(request.body(()).map_err(ureq::Error::from)?)
        };
        let mut answer = answer?;
        self.has_answered.store(true, Ordering::Relaxed);
        let text = answer.body_mut().with_config().limit(u64::MAX).read_to_vec()?;
        // A storage that sends its status early reports a later failure in the body.
        let has_error = *method != Method::GET
            && answer::element(&String::from_utf8_lossy(&text), "Error").is_some();
        if answer.status().is_success() && !has_error {
            return Ok(text);
        }
        Err(Failure::Refused(Refusal::new(answer.status(), answer.headers(), &text)))
    }

    fn explain(&self, doing: &'static str, path: &str, failure: Failure) -> StorageError {
        let why = match failure {
            Failure::Broken(error) => match error {
                ureq::Error::Timeout(_) => format!("the request to {} timed out", self.origin),
                ureq::Error::HostNotFound => format!("cannot resolve the host of {}", self.origin),
                ureq::Error::Io(error) if error.kind() == ErrorKind::InvalidData => {
                    format!("{}: {error}. To trust another CA, set SSL_CERT_FILE", self.origin)
                }
                error => format!("{}: {error}", self.origin),
            },
            Failure::Refused(refusal) if refusal.is_expired() && !self.credentials.can_renew() => {
                return StorageError::Expired(self.to_string());
            }
            Failure::Refused(refusal) => refusal.explain(&self.bucket, &self.region),
            Failure::Credentials(why) => format!("no credentials: {why}"),
        };
        StorageError::Request { url: self.url(path), doing, why }
    }

    fn url(&self, path: &str) -> String {
        format!("s3://{}/{}{path}", self.bucket, self.prefix)
    }
}

const NO_LIST: &str =
    "the response is not a bucket listing: check that AWS_ENDPOINT_URL is an S3 endpoint";

impl From<ureq::Error> for Failure {
    fn from(error: ureq::Error) -> Self {
        Self::Broken(error)
    }
}

impl Failure {
    fn is_transient(&self) -> bool {
        match self {
            // `InvalidData` is a TLS error, such as an unknown CA.
            Self::Broken(ureq::Error::Io(error)) => error.kind() != ErrorKind::InvalidData,
            Self::Broken(error) => matches!(
                error,
                ureq::Error::Timeout(_)
                    | ureq::Error::ConnectionFailed
                    | ureq::Error::HostNotFound
                    | ureq::Error::Protocol(_)
            ),
            Self::Refused(refusal) => refusal.is_transient(),
            Self::Credentials(_) => true,
        }
    }
}

impl Display for Bucket {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.url("").trim_end_matches('/'))
    }
}

fn amazon(service: &str, region: &str) -> String {
    let china = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https://{service}.{region}.amazonaws.com{china}")
}

/// Origin and root of a bucket's URL.
fn address(
    endpoint: &str,
    bucket: &str,
    is_virtual: bool,
) -> std::result::Result<(String, String), String> {
    let endpoint = endpoint.trim().trim_end_matches('/');
    let Some((scheme @ ("http" | "https"), rest)) = endpoint.split_once("://") else {
        return Err(format!("AWS_ENDPOINT_URL must begin with http:// or https://: {endpoint}"));
    };
    let (host, path) = rest
        .split_once('/')
        .map_or((rest, String::new()), |(host, path)| (host, format!("/{path}")));
    // Requests omit the default port.
    let port = if scheme == "http" { ":80" } else { ":443" };
    let host = host.strip_suffix(port).unwrap_or(host);
    if is_virtual {
        return Ok((format!("{scheme}://{bucket}.{host}"), format!("{path}/")));
    }
    Ok((format!("{scheme}://{host}"), format!("{path}/{bucket}/")))
}

fn agent_config(origin: &str) -> ConfigBuilder<AgentScope> {
    let config = ureq::Agent::config_builder()
        .http_status_as_error(false)
        // A redirect to another region would need a new signature.
        .max_redirects(0)
        .max_redirects_will_error(false)
        .max_idle_connections_per_host(DELETES_MAX)
        .timeout_global(Some(REQUEST_MAX))
        .timeout_connect(Some(SILENCE_MAX))
        .timeout_per_read(Some(SILENCE_MAX))
        .timeout_per_write(Some(SILENCE_MAX))
        .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")));
    let config = if origin.starts_with("https:") {
        let trusted = rustls_native_certs::load_native_certs().certs;
        let trusted: Vec<_> =
            trusted.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(certificates::provider())
            .root_certs(RootCerts::new_with_certs(&trusted));
        config.tls_config(tls.build())
    } else {
        config
    };
    let host = origin.split_once("://").map_or("", |(_, host)| host);
    let is_here = ["127.", "localhost", "[::1]"].iter().any(|here| host.starts_with(here));
    // Bypass the proxy for loopback addresses.
    if is_here { config.proxy(None) } else { config }
}

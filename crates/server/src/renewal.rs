//! Reloads the operator's certificates when their files change, and warns before they expire.
//!
//! A dedicated thread polls the files, since file access can block. Renewal needs no restart and
//! does not affect open connections. If the new files are invalid, the previous configuration stays
//! in use.

use crate::observed::Observed;
use quorate_base::Millis;
use quorate_client::certificates::{self, TlsError, Validity};
use quorate_cluster::status::CertificateStatus;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Interval between expiry warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Warn when less than this remains, or a fifth of the lifetime if that is shorter: a 90-day
/// certificate is usually renewed after 60.
const LEFT_MS_MIN: Millis = 30 * 24 * 60 * 60 * 1_000;

/// A TLS configuration that is rebuilt when its files change.
pub(crate) struct Renewed<T> {
    /// The certificate's audience: clients or other nodes.
    shown_to: &'static str,
    /// The certificate first.
    files: Vec<PathBuf>,
    make: Box<Make<T>>,
    current: Mutex<Current<T>>,
}

type Make<T> = dyn Fn() -> Result<T, TlsError> + Send + Sync;

struct Current<T> {
    made: Arc<T>,
    /// The files' stamps when they were last read.
    stamps: Vec<Stamp>,
    validity: Option<Validity>,
    said: Option<Instant>,
}

/// A file's device, inode and change time; `None` if it is missing.
type Stamp = Option<[i64; 4]>;

impl<T> Renewed<T> {
    /// Builds the initial configuration with `make`. The first file must be the certificate.
    pub(crate) fn new(
        shown_to: &'static str,
        files: Vec<PathBuf>,
        make: impl Fn() -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Self, TlsError> {
        let stamps = stamps(&files);
        let (made, validity) = (Arc::new(make()?), validity(&files[0]));
        let current = Mutex::new(Current { made, stamps, validity, said: None });
        Ok(Self { shown_to, files, make: Box::new(make), current })
    }

    /// Returns the current configuration.
    pub(crate) fn get(&self) -> Arc<T> {
        Arc::clone(&self.current().made)
    }

    fn current(&self) -> MutexGuard<'_, Current<T>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A type-erased [`Renewed`].
pub(crate) trait Renewable: Send + Sync {
    /// Rebuilds the configuration if the files have changed.
    fn renew(&self);

    /// Returns the certificate's status, and logs a warning if it expires soon.
    fn facts(&self, now: Millis) -> Option<CertificateStatus>;
}

impl<T: Send + Sync> Renewable for Renewed<T> {
    fn renew(&self) {
        let stamps = stamps(&self.files);
        if stamps == self.current().stamps {
            return;
        }
        let made = (self.make)();
        let mut current = self.current();
        current.stamps = stamps;
        match made {
            Ok(made) => {
                current.made = Arc::new(made);
                (current.validity, current.said) = (validity(&self.files[0]), None);
                tracing::info!("reloaded the certificate for {}", self.shown_to);
            }
            Err(error) => tracing::warn!(
                "{error}; keeping the previous certificate for {} until the files change again",
                self.shown_to
            ),
        }
    }

    fn facts(&self, now: Millis) -> Option<CertificateStatus> {
        let mut current = self.current();
        let validity = current.validity?;
        let left_ms = validity.until.saturating_sub(now);
        let runs_out = left_ms < LEFT_MS_MIN.min((validity.until - validity.from) / 5);
        if runs_out && current.said.is_none_or(|said| said.elapsed() >= WARN_INTERVAL) {
            current.said = Some(Instant::now());
            let (file, hours) = (self.files[0].display(), left_ms / 3_600_000);
            let left = match hours {
                0 if left_ms == 0 => "has expired".to_owned(),
                0..48 => format!("is valid for {hours} more hours"),
                _ => format!("is valid for {} more days", hours / 24),
            };
            tracing::warn!(
                "the certificate in {file}, used for {}, {left}: replace the file; no restart \
                 is needed",
                self.shown_to
            );
        }
        let shown_to = self.shown_to.to_owned();
        Some(CertificateStatus { shown_to, valid_until_ms: validity.until, runs_out })
    }
}

/// Polls the files forever.
pub(crate) fn watch(all: &[Arc<dyn Renewable>], observed: &Observed) {
    loop {
        all.iter().for_each(|one| one.renew());
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let now = now.map_or(0, |now| now.as_millis() as u64);
        observed.certificates(all.iter().filter_map(|one| one.facts(now)).collect());
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |path: &PathBuf| {
        let file = std::fs::metadata(path).ok()?;
        Some([file.dev() as i64, file.ino() as i64, file.ctime(), file.ctime_nsec()])
    };
    files.iter().map(stamp).collect()
}

fn validity(certificate: &Path) -> Option<Validity> {
    certificates::validity(&certificates::chain(certificate).ok()?)
}

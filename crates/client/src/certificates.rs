//! Loads certificates and keys from PEM files, and selects the TLS crypto provider.

use crate::text_file::{self, Content, TextError};
use quorate_base::Millis;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error, RootCertStore};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode as _;

/// The size of a PEM file.
/// At the bound: an error.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// An error in setting up TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// Issuing a certificate failed.
    #[error("cannot issue a certificate: {0}")]
    Issue(#[from] rcgen::Error),
    /// rustls rejected a certificate or a key.
    #[error("a certificate or key cannot be used: {0}")]
    Use(#[from] rustls::Error),
    /// No verifier can be built from the CA certificates.
    #[error("{0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    /// The named file gives no text.
    #[error("{0} cannot be read: {1}")]
    Text(String, TextError),
    /// The named file lacks this kind of item.
    #[error("{0} has no {1} in PEM format, which begins with a line -----BEGIN")]
    NoItem(String, &'static str),
    /// The named PEM input is malformed.
    #[error("{0} cannot be read: {1}")]
    File(String, pem::Error),
    /// A certificate and a key cannot be used together.
    #[error("the certificate in {} cannot be used with the key in {}: {source}", cert.display(), key.display())]
    Pair {
        /// The certificate file.
        cert: PathBuf,
        /// The key file.
        key: PathBuf,
        /// Why rustls rejected them.
        source: rustls::Error,
    },
    /// The certificate in this file is not X.509 version 3.
    #[error(
        "the certificate in {} is X.509 version 1, but version 3 is required. Reissue it with \
         extensions (`openssl x509 -req` with -extfile); see docs/tls.md", .0.display()
    )]
    Version(PathBuf),
    /// A certificate is restricted to one side of a connection.
    #[error(
        "the certificate in {} is for {only} only (extended key usage), but peer links need \
         both client and server usage, which public CAs do not issue. Omit --peer-cert, since \
         joining nodes get certificates automatically, or use your own CA; see docs/clusters.md", path.display()
    )]
    Purpose {
        /// The certificate file.
        path: PathBuf,
        /// The side that it is valid for.
        only: &'static str,
    },
    /// No certificate authority is available.
    #[error("the cluster map has no certificate authority")]
    NoAuthority,
}

/// Returns the crypto provider for all TLS connections.
pub fn provider() -> Arc<CryptoProvider> {
    // ring has no post-quantum key exchange, but the alternative needs cmake and takes longer to
    // build than all our crates.
    #[expect(deprecated)]
    Arc::new(crypto::ring::default_provider())
}

/// Loads a non-empty certificate chain.
pub fn chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text(path)?.as_bytes()).collect();
    all.and_then(|all| if all.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(all) })
        .map_err(|error| malformed(path, "certificate", error))
}

fn text(path: &Path) -> Result<String, TlsError> {
    text_file::read(path, FILE_BYTES_MAX, Content::Ascii)
        .map_err(|error| TlsError::Text(path.display().to_string(), error))
}

fn malformed(path: &Path, wanted: &'static str, error: pem::Error) -> TlsError {
    match error {
        pem::Error::NoItemsFound => TlsError::NoItem(path.display().to_string(), wanted),
        error => TlsError::File(path.display().to_string(), error),
    }
}

/// Loads the chain that this endpoint presents, rejecting an X.509 version 1 leaf.
pub fn own_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain = chain(path)?;
    match ParsedCertificate::try_from(&chain[0]) {
        Err(error) if is_version_1(&error) => Err(TlsError::Version(path.to_owned())),
        // rustls reports other defects when the chain is used.
        _ => Ok(chain),
    }
}

/// Returns whether a certificate was rejected for its X.509 version.
pub fn is_version_1(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(error)) = error else { return false };
    error.to_string().contains("UnsupportedCertVersion")
}

/// A validity period, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start of the period, in Unix time.
    pub from: Millis,
    /// The end of the period, in Unix time.
    pub until: Millis,
}

/// Returns the period in which the whole chain is valid, or `None` if it is malformed.
pub fn validity(chain: &[CertificateDer<'_>]) -> Option<Validity> {
    let each = chain.iter().map(validity_of).collect::<Option<Vec<_>>>()?;
    let from = each.iter().map(|one| one.from).max()?;
    Some(Validity { from, until: each.iter().map(|one| one.until).min()?.max(from) })
}

fn validity_of(certificate: &CertificateDer<'_>) -> Option<Validity> {
    let certificate = CertificateInner::<Raw>::from_der(certificate).ok()?;
    let validity = certificate.tbs_certificate().validity();
    let [from, until] =
        [validity.not_before, validity.not_after].map(|it| it.to_unix_duration().as_secs() * 1_000);
    Some(Validity { from, until })
}

/// Verifies a server certificate at a Unix time, with no trusted CA, and returns the first error.
fn judge(certificate: &ParsedCertificate<'_>, seconds: u64) -> Option<CertificateError> {
    let (time, roots) = (at(seconds), RootCertStore::empty());
    let algorithms = provider().signature_verification_algorithms.all;
    let judged =
        verify_server_cert_signed_by_trust_anchor(certificate, &roots, &[], time, algorithms);
    match judged {
        Err(Error::InvalidCertificate(error)) => Some(error),
        _ => None,
    }
}

fn at(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

/// Rejects a node certificate that is not valid for both client and server authentication.
pub fn check_purposes(
    path: &Path,
    chain: &[CertificateDer<'_>],
    verifier: &dyn ClientCertVerifier,
) -> Result<(), TlsError> {
    let Some(validity) = validity(&chain[..1]) else { return Ok(()) };
    // Ignore the current time: the clock may be wrong, and an expired certificate may be renewed.
    let seconds = validity.from.div_ceil(1_000);
    let is_purpose = |error: &CertificateError| {
        matches!(
            error,
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }
        )
    };
    let refused = |only| Err(TlsError::Purpose { path: path.to_owned(), only });
    let as_client = verifier.verify_client_cert(&chain[0], &[], at(seconds));
    if matches!(as_client, Err(Error::InvalidCertificate(error)) if is_purpose(&error)) {
        return refused("servers");
    }
    let parsed = ParsedCertificate::try_from(&chain[0])?;
    if judge(&parsed, seconds).as_ref().is_some_and(is_purpose) {
        return refused("clients");
    }
    Ok(())
}

/// Loads a private key.
pub fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(text(path)?.as_bytes())
        .map_err(|error| malformed(path, "unencrypted private key", error))
}

/// Loads one or more CA certificates.
pub fn authorities(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in chain(path)? {
        roots.add(certificate)?;
    }
    Ok(roots)
}

/// Loads the system's trusted CAs, if any.
pub(crate) fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    // Skip malformed certificates; the rest are still usable.
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{
        BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    };
    use rustls::server::WebPkiClientVerifier;

    /// What `openssl x509 -req` of OpenSSL 3.0 makes without `-extfile`.
    const VERSION_1: &str = "\
-----BEGIN CERTIFICATE-----\n\
MIHAMHQCAQEwBQYDK2VwMAwxCjAIBgNVBAMMAWEwIBcNMjYxMjI0MDc0MzE1WhgP\n\
MjEyNjExMzAwNzQzMTVaMAwxCjAIBgNVBAMMAXgwKjAFBgMrZXADIQCVCE/a4WUp\n\
L3STw1BYtfTyZhmoeA7T3sc++v4/Dt1DlzAFBgMrZXADQQA0xVURo3bA0jDHjtdI\n\
ybBsI9R2+AyUyXVMgGnnOGBeNore6Mb4u94KmwdjsltbPJyTb1jde5piSgFRhPqQ\n\
Zj8G\n\
-----END CERTIFICATE-----\n";

    #[test]
    fn a_certificate_of_version_1_is_refused_in_plain_words() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("v1.pem");
        std::fs::write(&path, VERSION_1).unwrap();
        assert!(own_chain(&path).unwrap_err().to_string().contains("X.509 version 1"));
        // A version 1 CA certificate is accepted.
        assert!(!authorities(&path).unwrap().is_empty());
    }

    #[test]
    fn pem_files_may_come_from_windows() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let windows = format!("\u{feff}{VERSION_1}").replace('\n', "\r\n").repeat(2);
        let wide = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [[b"name: \xE9\n", windows.as_bytes()].concat(), wide] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(chain(file.path()).unwrap().len(), 2);
        }
        let error = key(file.path()).unwrap_err().to_string();
        assert!(error.contains("has no unencrypted private key"), "{error}");
    }

    #[test]
    fn validity_and_purposes_are_read() {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let mut roots = RootCertStore::empty();
        roots.add(params.self_signed(&key).unwrap().der().clone()).unwrap();
        let issuer = Issuer::new(params, key);
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
        let verifier = verifier.build().unwrap();
        let (server, client) =
            (ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth);
        for (purposes, only) in [
            (vec![], None),
            (vec![server.clone(), client.clone()], None),
            (vec![server], Some("for servers only")),
            (vec![client], Some("for clients only")),
        ] {
            let mut params = CertificateParams::new(["node".to_owned()]).unwrap();
            // Expiry must not affect the purpose check.
            params.not_before = rcgen::date_time_ymd(1999, 12, 31);
            params.not_after = rcgen::date_time_ymd(2000, 1, 1);
            params.extended_key_usages = purposes;
            let key = KeyPair::generate().unwrap();
            let chain = [params.signed_by(&key, &issuer).unwrap().der().clone()];
            let until = 946_684_800_000;
            let expected = Validity { from: until - 24 * 60 * 60 * 1_000, until };
            assert_eq!(validity(&chain), Some(expected));
            let refused = check_purposes(Path::new("node.pem"), &chain, &*verifier).err();
            let refused = refused.map(|error| error.to_string());
            assert_eq!(refused.is_some(), only.is_some(), "{refused:?}");
            assert!(only.is_none_or(|only| refused.unwrap().contains(only)));
        }
    }
}

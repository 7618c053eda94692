//! Client TLS settings.

use clap::Args;
use std::path::PathBuf;

/// Raw settings from flags, the environment and the `[tls]` table.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct TlsSettings {
    /// PEM certificate that enables TLS on the client port
    #[arg(long = "tls-cert", value_name = "FILE", help_heading = "TLS with clients")]
    pub(super) cert: Option<PathBuf>,

    /// Private key for --tls-cert. Both files are reloaded when they change
    #[arg(long = "tls-key", value_name = "FILE", help_heading = "TLS with clients")]
    pub(super) key: Option<PathBuf>,

    /// Reject clients that do not use TLS
    #[arg(long = "tls-only", help_heading = "TLS with clients")]
    pub(super) only: bool,

    /// Require client certificates signed by this certificate authority; implies --tls-only
    #[arg(long = "tls-ca", value_name = "FILE", help_heading = "TLS with clients")]
    pub(super) ca: Option<PathBuf>,
}

/// Validated client TLS settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientTls {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    /// The CA of client certificates, if they are required.
    pub(crate) ca: Option<PathBuf>,
    /// Reject plain-text clients.
    pub(crate) only: bool,
}

impl ClientTls {
    /// Validates `settings`; `None` if TLS is off.
    pub(crate) fn new(settings: &TlsSettings) -> Result<Option<Self>, String> {
        match settings.clone() {
            // A CA implies TLS only, since plain text would bypass the certificate check.
            TlsSettings { cert: Some(cert), key: Some(key), ca, only } => {
                Ok(Some(Self { cert, key, only: only || ca.is_some(), ca }))
            }
            TlsSettings { cert: None, key: None, ca: None, only: false } => Ok(None),
            _ => Err("client TLS needs a certificate and its key: give both --tls-cert FILE and \
                 --tls-key FILE"
                .into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_has_a_key_and_clients_with_one_speak_tls() {
        let new = |given: &str, only| {
            let file = |name: &str| given.contains(name).then(|| name.into());
            let (cert, key, ca) = (file("cert"), file("key"), file("ca"));
            ClientTls::new(&TlsSettings { cert, key, only, ca })
        };
        assert_eq!(new("", false), Ok(None));
        assert!(!new("cert key", false).unwrap().unwrap().only);
        assert!(new("cert key ca", false).unwrap().unwrap().only);
        for (given, only) in [("cert", false), ("key", false), ("ca", false), ("", true)] {
            assert!(new(given, only).unwrap_err().contains("--tls-cert"));
        }
    }
}

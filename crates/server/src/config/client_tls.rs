//! Client TLS settings.

use clap::Args;
use quorate_client::args::switch_flag;
use std::path::PathBuf;

/// Raw settings from flags, the environment and the `[tls]` table.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct TlsSettings {
    /// PEM certificate for the client ports; clients on other machines must then use TLS
    #[arg(long = "tls-cert", value_name = "FILE", help_heading = "TLS with clients")]
    pub(super) cert: Option<PathBuf>,

    /// Private key for --tls-cert. Both files are reloaded when they change
    #[arg(long = "tls-key", value_name = "FILE", help_heading = "TLS with clients")]
    pub(super) key: Option<PathBuf>,

    /// Reject plain text from this machine too. With =no, accept it from other machines as well
    #[arg(
        long = "tls-only",
        value_name = "yes|no",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "yes",
        value_parser = switch_flag,
        help_heading = "TLS with clients"
    )]
    pub(super) only: Option<bool>,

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
    pub(crate) plain_text: PlainText,
}

/// What becomes of clients that do not use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlainText {
    Refused,
    /// Accepted over loopback, where nobody can listen in.
    Local,
    Accepted,
}

impl ClientTls {
    /// Validates `settings`; `None` if TLS is off.
    pub(crate) fn new(settings: &TlsSettings) -> Result<Option<Self>, String> {
        match settings.clone() {
            TlsSettings { cert: Some(cert), key: Some(key), ca, only } => {
                // Plain text would bypass the check of client certificates.
                let plain_text = match (only, &ca) {
                    (Some(true), _) | (_, Some(_)) => PlainText::Refused,
                    (None, None) => PlainText::Local,
                    (Some(false), None) => PlainText::Accepted,
                };
                Ok(Some(Self { cert, key, ca, plain_text }))
            }
            TlsSettings { cert: None, key: None, ca: None, only: None | Some(false) } => Ok(None),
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
        assert_eq!([new("", None), new("", Some(false))], [Ok(None), Ok(None)]);
        for (given, only, expected) in [
            ("cert key", None, PlainText::Local),
            ("cert key", Some(true), PlainText::Refused),
            ("cert key", Some(false), PlainText::Accepted),
            ("cert key ca", None, PlainText::Refused),
            ("cert key ca", Some(false), PlainText::Refused),
        ] {
            assert_eq!(new(given, only).unwrap().unwrap().plain_text, expected, "{given} {only:?}");
        }
        for (given, only) in [("cert", None), ("key", None), ("ca", None), ("", Some(true))] {
            assert!(new(given, only).unwrap_err().contains("--tls-cert"));
        }
    }
}

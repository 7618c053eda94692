//! TLS with clients.
//!
//! TLS and plain text share a port, since no command starts with a handshake's first byte. The
//! addresses that a cluster advertises therefore work for both.
//!
//! The certificate and key are reloaded when their files change (`renewal.rs`).

use crate::config::{ClientTls, PlainText};
use crate::renewal::{Renewable, Renewed};
use quorate_client::certificates::{self, TlsError, provider};
use rustls::server::WebPkiClientVerifier;
use rustls::{ServerConfig, ServerConnection, SupportedCipherSuite};
use std::borrow::Cow;
use std::io::{Read as _, Write as _};
use std::net::IpAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

/// The first byte of a handshake (RFC 8446, 5.1).
const HANDSHAKE: u8 = 22;

/// The fatal alert "handshake failure" (RFC 8446, 6), sent when TLS is unavailable.
const NO_TLS: [u8; 7] = [21, 3, 3, 0, 2, 2, 40];

const TLS_ONLY: &[u8] =
    b"-ERR this node accepts only TLS connections: enable TLS, as in redis-cli --tls\r\n";

/// Time for a client's handshake where it must use TLS, so that it cannot crowd out others.
/// At the bound: the connection is closed.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Plaintext bytes per TLS record.
const RECORD_BYTES: usize = 16 << 10;

/// Records reserved for outstanding replies once a connection stops accepting commands.
const RECORDS_SPARE: u64 = 1 << 16;

/// The node's TLS configuration for clients.
pub(crate) struct ClientAcceptor {
    plain_text: PlainText,
    config: Arc<Renewed<ServerConfig>>,
}

impl ClientAcceptor {
    pub(crate) fn new(settings: ClientTls) -> Result<Self, TlsError> {
        let ClientTls { cert, key, ca, plain_text } = settings.clone();
        let files = [cert, key].into_iter().chain(ca).collect();
        let config = Renewed::new("clients", files, move || read(&settings))?;
        Ok(Self { plain_text, config: Arc::new(config) })
    }

    /// Whether a client at this address must speak TLS.
    pub(crate) fn is_required_of(&self, client: IpAddr) -> bool {
        match self.plain_text {
            PlainText::Refused => true,
            PlainText::Local => !client.to_canonical().is_loopback(),
            PlainText::Accepted => false,
        }
    }

    /// Returns the current rustls configuration.
    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        self.config.get()
    }

    /// Returns the handle that reloads the files.
    pub(crate) fn files(&self) -> Arc<dyn Renewable> {
        Arc::clone(&self.config) as _
    }

    /// Starts a TLS session with a client.
    fn accept(&self) -> Result<Encrypted, rustls::Error> {
        let mut connection = ServerConnection::new(self.config())?;
        // The buffer is always drained immediately.
        connection.set_buffer_limit(None);
        Ok(Encrypted { connection, records: 0 })
    }
}

fn read(settings: &ClientTls) -> Result<ServerConfig, TlsError> {
    // Prefer ChaCha20: with other ciphers, a TLS 1.2 connection has a record limit.
    let mut provider = (*provider()).clone();
    provider.cipher_suites.sort_by_key(|suite| records_max(*suite) != u64::MAX);
    let provider = Arc::new(provider);
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?;
    let builder = match &settings.ca {
        Some(ca) => {
            let roots = Arc::new(certificates::authorities(ca)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider);
            builder.with_client_cert_verifier(verifier.build()?)
        }
        None => builder.with_no_client_auth(),
    };
    let ClientTls { cert, key, .. } = settings;
    let config = builder.with_single_cert(certificates::own_chain(cert)?, certificates::key(key)?);
    let mut config =
        config.map_err(|source| TlsError::Pair { cert: cert.clone(), key: key.clone(), source })?;
    config.ignore_client_order = true;
    Ok(config)
}

/// Returns the number of records after which a connection must close.
fn records_max(suite: SupportedCipherSuite) -> u64 {
    match suite {
        SupportedCipherSuite::Tls12(suite) => suite.common.confidentiality_limit,
        // TLS 1.3 updates its keys before the limit.
        SupportedCipherSuite::Tls13(_) => u64::MAX,
    }
}

/// A client's transport: plain text or TLS.
pub(crate) enum Transport {
    /// The client has sent nothing yet.
    Undetected {
        needs_tls: bool,
    },
    Plain,
    Encrypted(Box<Encrypted>),
}

/// The server side of a TLS connection.
pub(crate) struct Encrypted {
    connection: ServerConnection,
    /// Records sent.
    records: u64,
}

/// The result of decoding bytes from a client's socket.
pub(crate) struct Decoded<'a> {
    /// Plaintext RESP input.
    pub(crate) commands: Cow<'a, [u8]>,
    /// Raw bytes to write to the socket immediately.
    pub(crate) answer: Cow<'static, [u8]>,
    pub(crate) next: Next,
}

/// The state of a connection after a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    More,
    /// The client's input has ended, but it still reads replies.
    Ended,
    /// The client is rejected.
    Refused,
}

impl<'a> Decoded<'a> {
    fn plain(bytes: &'a [u8]) -> Self {
        Self { commands: Cow::Borrowed(bytes), answer: Cow::Borrowed(&[]), next: Next::More }
    }

    fn refused(answer: Cow<'static, [u8]>) -> Self {
        Self { commands: Cow::Borrowed(&[]), answer, next: Next::Refused }
    }
}

impl Transport {
    /// Whether the transport is known and any handshake is complete.
    pub(crate) fn is_open(&self) -> bool {
        match self {
            Self::Undetected { .. } => false,
            Self::Plain => true,
            Self::Encrypted(sealed) => !sealed.connection.is_handshaking(),
        }
    }

    /// Decodes bytes from the socket. `bytes` must not be empty.
    pub(crate) fn decode<'a>(
        &mut self,
        shown: Option<&ClientAcceptor>,
        bytes: &'a [u8],
    ) -> Decoded<'a> {
        let needs_tls = match self {
            Self::Plain => return Decoded::plain(bytes),
            Self::Encrypted(sealed) => return sealed.open(bytes),
            Self::Undetected { needs_tls } => *needs_tls,
        };
        match shown {
            Some(shown) if bytes[0] == HANDSHAKE => match shown.accept() {
                Ok(mut sealed) => {
                    let heard = sealed.open(bytes);
                    *self = Self::Encrypted(Box::new(sealed));
                    heard
                }
                Err(error) => {
                    tracing::warn!(%error, "rejected a client: cannot start a TLS session");
                    Decoded::refused(Cow::Borrowed(&NO_TLS))
                }
            },
            None if bytes[0] == HANDSHAKE => {
                static SAID: Once = Once::new();
                SAID.call_once(|| {
                    tracing::warn!(
                        "rejected a TLS client: this node has no certificate for clients; set \
                         --tls-cert and --tls-key"
                    );
                });
                Decoded::refused(Cow::Borrowed(&NO_TLS))
            }
            _ if needs_tls => Decoded::refused(Cow::Borrowed(TLS_ONLY)),
            _ => {
                *self = Self::Plain;
                Decoded::plain(bytes)
            }
        }
    }

    /// Encodes replies for the socket. Fails if the TLS session can send no more.
    pub(crate) fn seal(&mut self, bytes: Vec<u8>) -> std::io::Result<Vec<u8>> {
        match self {
            Self::Encrypted(sealed) => sealed.seal(&bytes),
            Self::Undetected { .. } | Self::Plain => Ok(bytes),
        }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(self, Self::Encrypted(_))
    }

    /// Returns the bytes that close the transport: `close_notify` for TLS.
    pub(crate) fn end(&mut self) -> Vec<u8> {
        let Self::Encrypted(sealed) = self else { return Vec::new() };
        sealed.connection.send_close_notify();
        sealed.take_out()
    }
}

impl Encrypted {
    fn open(&mut self, mut bytes: &[u8]) -> Decoded<'static> {
        if self.is_used_up() {
            // Ignore further commands, but still deliver outstanding replies.
            let (commands, answer) = (Vec::new().into(), Vec::new().into());
            return Decoded { commands, answer, next: Next::Ended };
        }
        let mut commands = Vec::new();
        let mut next = Next::More;
        while !bytes.is_empty() && next == Next::More {
            next = self.open_some(&mut bytes, &mut commands).unwrap_or_else(|error| {
                let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
                if cause.is_some_and(certificates::is_version_1) {
                    tracing::warn!(
                        "rejected a client: its certificate is X.509 version 1, but only \
                         version 3 is supported"
                    );
                }
                tracing::debug!(%error, "client TLS error");
                Next::Refused
            });
        }
        Decoded { commands: commands.into(), answer: self.take_out().into(), next }
    }

    fn open_some(&mut self, bytes: &mut &[u8], opened: &mut Vec<u8>) -> std::io::Result<Next> {
        self.connection.read_tls(bytes)?;
        let state = self.connection.process_new_packets().map_err(std::io::Error::other)?;
        let from = opened.len();
        opened.resize(from + state.plaintext_bytes_to_read(), 0);
        self.connection.reader().read_exact(&mut opened[from..])?;
        Ok(if state.peer_has_closed() { Next::Ended } else { Next::More })
    }

    fn is_used_up(&self) -> bool {
        let max = self.connection.negotiated_cipher_suite().map_or(u64::MAX, records_max);
        self.records >= max - RECORDS_SPARE
    }

    fn seal(&mut self, bytes: &[u8]) -> std::io::Result<Vec<u8>> {
        let mut sealed = Vec::with_capacity(bytes.len() + bytes.len() / 64 + 64);
        for record in bytes.chunks(RECORD_BYTES) {
            self.records += 1;
            self.connection.writer().write_all(record)?;
            self.take_into(&mut sealed);
        }
        Ok(sealed)
    }

    fn take_out(&mut self) -> Vec<u8> {
        let mut sealed = Vec::new();
        self.take_into(&mut sealed);
        sealed
    }

    fn take_into(&mut self, sealed: &mut Vec<u8>) {
        while self.connection.wants_write() {
            self.connection.write_tls(sealed).expect("writing to a Vec cannot fail");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::{ClientConfig, ClientConnection, RootCertStore};

    /// Connects a client that supports only `suite`, and returns both ends.
    fn connected(suite: SupportedCipherSuite) -> (ClientConnection, Encrypted) {
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::new(["node".to_owned()]).unwrap();
        let certificate = certificate.self_signed(&key).unwrap().der().clone();
        let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        let server = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.clone()], key);
        let mut only = (*provider()).clone();
        only.cipher_suites = vec![suite];
        let mut roots = RootCertStore::empty();
        roots.add(certificate).unwrap();
        let client = ClientConfig::builder_with_provider(Arc::new(only))
            .with_protocol_versions(&[suite.version()])
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut client =
            ClientConnection::new(Arc::new(client), "node".try_into().unwrap()).unwrap();
        let connection = ServerConnection::new(Arc::new(server.unwrap())).unwrap();
        let mut sealed = Encrypted { connection, records: 0 };
        while client.is_handshaking() {
            say(&mut client, &mut sealed, b"");
        }
        (client, sealed)
    }

    fn say(client: &mut ClientConnection, sealed: &mut Encrypted, text: &[u8]) -> Decoded<'static> {
        client.writer().write_all(text).unwrap();
        let mut bytes = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut bytes).unwrap();
        }
        let heard = sealed.open(&bytes);
        client.read_tls(&mut &*heard.answer).unwrap();
        client.process_new_packets().unwrap();
        heard
    }

    #[test]
    fn a_connection_whose_key_is_used_up_ends_between_a_reply_and_a_command() {
        // The certificate has no RSA key.
        let is_usable = |s: &SupportedCipherSuite| !format!("{:?}", s.suite()).contains("_RSA_");
        let suites = provider().cipher_suites.clone();
        for suite in suites.into_iter().filter(is_usable) {
            let (mut client, mut sealed) = connected(suite);
            let heard = say(&mut client, &mut sealed, b"PING\r\n");
            assert_eq!((&*heard.commands, heard.next), (&b"PING\r\n"[..], Next::More));
            let max = records_max(suite);
            sealed.records = (max - RECORDS_SPARE).min(1 << 30);
            let heard = say(&mut client, &mut sealed, b"PING\r\n");
            let expected = if max == u64::MAX { Next::More } else { Next::Ended };
            assert_eq!((heard.commands.is_empty(), heard.next), (max != u64::MAX, expected));
            let reply = sealed.seal(b"+PONG\r\n").unwrap();
            client.read_tls(&mut reply.as_slice()).unwrap();
            assert_eq!(client.process_new_packets().unwrap().plaintext_bytes_to_read(), 7);
        }
    }
}

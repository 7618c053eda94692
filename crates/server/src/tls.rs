//! Node certificates and TLS 1.3 between peers.
//!
//! Every cluster but a static one has its own certificate authority (CA). The founder generates the
//! CA key and the cluster map stores it, so any node can admit others. Each node has a private key
//! that never leaves it, and a certificate that names its id:
//!
//! ```text
//! dialler    verifies that the peer is the intended node
//! acceptor   allows anonymous connections, since a joining node has no certificate; ALPN
//!            selects a link or a call, and a link requires the certificate of the
//!            node that its hello names
//! newcomer   sends nothing until the CA matches the fingerprint in its token
//! ```
//!
//! These certificates do not expire: a node outside the cluster map is rejected regardless of its
//! certificate. With an operator's CA, every certificate that it signed is accepted, whatever its
//! name. `tls/issued.rs` handles rotation of the cluster's own CA.

mod issued;

pub(crate) use issued::{Issued, LinkTrust};

use crate::renewal::{Renewable, Renewed};
use quorate_base::codec::{Reader, put_bytes};
use quorate_base::ids::NodeId;
use quorate_client::certificates::{self, TlsError, provider};
use quorate_cluster::ClusterMap;
use quorate_protocol::peer_session::UPGRADE_ADVICE;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ED25519, PublicKeyData, SignatureAlgorithm,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, Connection,
    DigitallySignedStruct, Error, RootCertStore, ServerConfig, ServerConnection, SignatureScheme,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The ALPN protocol names. That of calls has their version; a link's is in its hello.
const LINK: &[u8] = b"quorate-link/1";
const CALL: &[u8] = b"quorate-call/2";

/// Bytes of the CA fingerprint in a token; enough to resist second preimages.
pub(crate) const FINGERPRINT_BYTES: usize = 16;

/// A cluster's certificate authority.
pub(crate) struct Authority {
    certificate: CertificateDer<'static>,
    key: Vec<u8>,
}

/// A node's certificate and private key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeCredentials {
    pub(crate) certificate: Vec<u8>,
    pub(crate) key: Vec<u8>,
}

/// A public key that came from another machine.
struct PublicKey(Vec<u8>);

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

impl Authority {
    /// Generates a key and a self-signed certificate.
    pub(crate) fn new() -> Result<Self, TlsError> {
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        let certificate = Self::params().self_signed(&key)?.der().clone();
        Ok(Self { certificate, key: key.serialize_der() })
    }

    fn params() -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "Quorate cluster");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params
    }

    /// Encodes the CA for the cluster map.
    pub(crate) fn to_secrets(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_bytes(&mut bytes, &self.certificate);
        put_bytes(&mut bytes, &self.key);
        bytes
    }

    /// Decodes the output of [`Authority::to_secrets`].
    pub(crate) fn from_secrets(bytes: &[u8]) -> Result<Self, TlsError> {
        let mut reader = Reader::new(bytes);
        let parts = reader.bytes().zip(reader.bytes());
        let (certificate, key) = parts.ok_or(TlsError::NoAuthority)?;
        Ok(Self { certificate: certificate.to_vec().into(), key: key.to_vec() })
    }

    /// Issues a certificate that binds `node` to `public_key`.
    pub(crate) fn issue(&self, node: NodeId, public_key: &[u8]) -> Result<Vec<u8>, TlsError> {
        let key = PrivatePkcs8KeyDer::from(self.key.clone()).into();
        let key = KeyPair::from_der_and_sign_algo(&key, &PKCS_ED25519)?;
        let name = name_of(node);
        let mut params = CertificateParams::new([name.clone()])?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        let issuer = Issuer::new(Self::params(), key);
        Ok(params.signed_by(&PublicKey(public_key.to_vec()), &issuer)?.der().to_vec())
    }

    /// Returns the fingerprint used in join tokens.
    pub(crate) fn fingerprint(&self) -> Vec<u8> {
        fingerprint(&self.certificate)
    }
}

impl NodeCredentials {
    /// This pass if the authority of `map` has signed it, or else a new one. The key is replaced
    /// too, because it may have leaked together with the old authority's.
    pub(crate) fn renewed(&self, map: &ClusterMap, node: NodeId) -> Result<Self, TlsError> {
        let authority = Authority::from_secrets(&map.secrets)?;
        if is_signed_by(&self.certificate.as_slice().into(), &authority.certificate) {
            return Ok(self.clone());
        }
        let (key, public_key) = new_key()?;
        Ok(Self { certificate: authority.issue(node, &public_key)?, key })
    }
}

/// Generates a key pair, as (private, public).
pub(crate) fn new_key() -> Result<(Vec<u8>, Vec<u8>), TlsError> {
    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    Ok((key.serialize_der(), key.public_key_raw().to_vec()))
}

/// SHA-256.
pub(crate) fn hash(bytes: &[u8]) -> Vec<u8> {
    ring::digest::digest(&ring::digest::SHA256, bytes).as_ref().to_vec()
}

fn fingerprint(certificate: &[u8]) -> Vec<u8> {
    hash(certificate)[..FINGERPRINT_BYTES].to_vec()
}

/// Returns a node's name in certificates.
fn name_of(node: NodeId) -> String {
    format!("n{node}.quorate")
}

fn server_name(node: NodeId) -> ServerName<'static> {
    ServerName::try_from(name_of(node)).expect("a letter and digits are a name")
}

fn has_name(certificate: &CertificateDer<'_>, node: NodeId) -> bool {
    ParsedCertificate::try_from(certificate)
        .is_ok_and(|parsed| verify_server_name(&parsed, &server_name(node)).is_ok())
}

fn is_signed_by(certificate: &CertificateDer<'_>, authority: &CertificateDer<'_>) -> bool {
    let verify = || {
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone())?;
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], UnixTime::now(), algorithms)
    };
    verify().is_ok()
}

/// This node's TLS configuration for peers.
#[derive(Clone)]
pub(crate) enum Tls {
    /// Cluster-issued certificates, which name their node.
    Issued(Arc<Issued>),
    /// Operator-supplied certificates, which are reloaded on change.
    Brought(Arc<Renewed<PeerConfigs>>),
}

/// The rustls configuration for each kind of connection.
pub(crate) struct PeerConfigs {
    server: Arc<ServerConfig>,
    link: Arc<ClientConfig>,
    call: Arc<ClientConfig>,
}

impl Tls {
    /// Uses cluster-issued certificates.
    pub(crate) fn issued(map: &ClusterMap, pass: &NodeCredentials) -> Result<Self, TlsError> {
        Issued::new(map, pass).map(Arc::new).map(Self::Issued)
    }

    /// Uses the operator's certificate, key and CA files.
    pub(crate) fn brought(files: [&Path; 3]) -> Result<Self, TlsError> {
        let files = files.map(Path::to_owned);
        let make = {
            let files = files.clone();
            move || PeerConfigs::read(&files)
        };
        let renewed = Renewed::new("other nodes", files.to_vec(), make)?;
        Ok(Self::Brought(Arc::new(renewed)))
    }

    /// Returns the handle that reloads the operator's files, if any.
    pub(crate) fn files(&self) -> Option<Arc<dyn Renewable>> {
        match self {
            Self::Issued(_) => None,
            Self::Brought(renewed) => Some(Arc::clone(renewed) as _),
        }
    }

    /// Runs `call`, and discards its result if the trusted authorities may have changed meanwhile.
    pub(crate) fn unless_changed<T>(&self, call: impl FnOnce() -> Option<T>) -> Option<T> {
        let before = self.ends();
        call().filter(|_| Arc::ptr_eq(&before, &self.ends()))
    }

    fn ends(&self) -> Arc<PeerConfigs> {
        match self {
            Self::Issued(issued) => issued.ends(),
            Self::Brought(renewed) => renewed.get(),
        }
    }

    /// Starts TLS on an accepted connection.
    pub(crate) fn accept(&self) -> Result<Connection, Error> {
        ServerConnection::new(Arc::clone(&self.ends().server)).map(Connection::Server)
    }

    /// Starts TLS for a link to `node`.
    pub(crate) fn dial(&self, node: NodeId) -> Result<Connection, Error> {
        let config = Arc::clone(&self.ends().link);
        ClientConnection::new(config, server_name(node)).map(Connection::Client)
    }

    /// Starts TLS for a call.
    pub(crate) fn call(&self) -> Result<ClientConnection, Error> {
        ClientConnection::new(Arc::clone(&self.ends().call), server_name(0))
    }

    /// Whether an established connection's certificate is valid for `node`.
    pub(crate) fn is_with(&self, connection: &Connection, node: NodeId) -> bool {
        let Some([certificate, ..]) = connection.peer_certificates() else { return false };
        match self {
            // The authority may have been retired since the handshake.
            Self::Issued(issued) => issued.issuer(certificate, node).is_some(),
            Self::Brought(_) => true,
        }
    }
}

impl PeerConfigs {
    /// Loads the certificate, key and CA from PEM files.
    fn read([certificate, key, ca]: &[PathBuf; 3]) -> Result<Self, TlsError> {
        let (chain, roots) =
            (certificates::own_chain(certificate)?, certificates::authorities(ca)?);
        let roots_too = Arc::new(roots.clone());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots_too, provider()).build()?;
        certificates::check_purposes(certificate, &chain, &*verifier)?;
        Self::new(&chain, &certificates::key(key)?, roots, false)
    }

    fn new(
        chain: &[CertificateDer<'static>],
        key: &PrivateKeyDer<'static>,
        roots: RootCertStore,
        are_named: bool,
    ) -> Result<Self, TlsError> {
        let (provider, roots) = (provider(), Arc::new(roots));
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
            .with_single_cert(chain.to_vec(), key.clone_key())?;
        server.alpn_protocols = vec![LINK.to_vec(), CALL.to_vec()];
        // Links are long-lived, so they need no session resumption.
        server.send_tls13_tickets = 0;
        let client = |protocol: &[u8], is_named| -> Result<_, TlsError> {
            let builder = client_builder(&provider)?;
            let builder = if is_named {
                builder.with_root_certificates(Arc::clone(&roots))
            } else {
                let trust = Trust::Roots(Arc::clone(&roots));
                let verifier =
                    Signed { trust, algorithms: provider.signature_verification_algorithms };
                builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
            };
            let mut client = builder.with_client_auth_cert(chain.to_vec(), key.clone_key())?;
            client.alpn_protocols = vec![protocol.to_vec()];
            client.resumption = Resumption::disabled();
            Ok(Arc::new(client))
        };
        // Any node may be called.
        let (link, call) = (client(LINK, are_named)?, client(CALL, false)?);
        Ok(Self { server: Arc::new(server), link, call })
    }
}

/// Whether a handshake has failed because the two ends have no protocol in common.
pub(crate) fn is_other_release(error: &std::io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(
            Error::NoApplicationProtocol
                | Error::AlertReceived(AlertDescription::NoApplicationProtocol)
        )
    )
}

/// Describes the failure of a connection with a peer.
pub(crate) fn explain(error: &std::io::Error) -> String {
    match is_other_release(error) {
        true => format!("the peer runs another release. {UPGRADE_ADVICE}"),
        false => error.to_string(),
    }
}

/// Whether an established connection is for a call.
pub(crate) fn is_call(connection: &Connection) -> bool {
    connection.alpn_protocol() == Some(CALL)
}

/// Starts TLS for a joining node, which has only the CA's fingerprint and no certificate.
pub(crate) fn newcomer(fingerprint: &[u8]) -> Result<ClientConnection, TlsError> {
    let provider = provider();
    let trust = Trust::Fingerprint(fingerprint.to_vec());
    let verifier = Signed { trust, algorithms: provider.signature_verification_algorithms };
    let mut client = client_builder(&provider)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    client.alpn_protocols = vec![CALL.to_vec()];
    Ok(ClientConnection::new(Arc::new(client), server_name(0))?)
}

fn client_builder(
    provider: &Arc<CryptoProvider>,
) -> Result<rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>, Error> {
    ClientConfig::builder_with_provider(Arc::clone(provider)).with_protocol_versions(&[&TLS13])
}

/// Accepts every certificate that an authority signed, whatever name it has.
#[derive(Debug)]
struct Signed {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
enum Trust {
    Roots(Arc<RootCertStore>),
    Fingerprint(Vec<u8>),
}

impl ServerCertVerifier for Signed {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let roots = match &self.trust {
            Trust::Roots(roots) => Arc::clone(roots),
            Trust::Fingerprint(known) => {
                let authority = intermediates.iter().find(|c| fingerprint(c) == *known);
                let authority = authority.ok_or(CertificateError::UnknownIssuer)?;
                let mut roots = RootCertStore::empty();
                roots.add(authority.clone().into_owned())?;
                Arc::new(roots)
            }
        };
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &roots,
            intermediates,
            now,
            algorithms,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Carries bytes between two ends until the handshake is done or one of them refuses.
    pub(crate) fn shake(client: &mut Connection, server: &mut Connection) -> Result<(), Error> {
        for _ in 0..10 {
            for turn in 0..2 {
                let (from, to) = if turn == 0 {
                    (&mut *client, &mut *server)
                } else {
                    (&mut *server, &mut *client)
                };
                let mut bytes = Vec::new();
                while from.wants_write() {
                    from.write_tls(&mut bytes).unwrap();
                }
                let mut bytes = bytes.as_slice();
                while !bytes.is_empty() {
                    to.read_tls(&mut bytes).unwrap();
                    to.process_new_packets()?;
                }
            }
        }
        assert!(!client.is_handshaking() && !server.is_handshaking());
        Ok(())
    }

    fn node(authority: &Authority, node: NodeId) -> Tls {
        let (key, public) = new_key().unwrap();
        let certificate = authority.issue(node, &public).unwrap();
        let map = ClusterMap { secrets: authority.to_secrets(), ..ClusterMap::default() };
        Tls::issued(&map, &NodeCredentials { certificate, key }).unwrap()
    }

    #[test]
    fn nodes_of_a_cluster_know_each_other_and_strangers_are_refused() {
        let authority = Authority::new().unwrap();
        let authority = Authority::from_secrets(&authority.to_secrets()).unwrap();
        let (one, two) = (node(&authority, 1), node(&authority, 2));
        let (mut client, mut server) = (one.dial(2).unwrap(), two.accept().unwrap());
        shake(&mut client, &mut server).unwrap();
        assert!(two.is_with(&server, 1) && !two.is_with(&server, 3) && !is_call(&server));
        // The peer is not the dialled node.
        let (mut client, mut server) = (one.dial(3).unwrap(), two.accept().unwrap());
        assert!(shake(&mut client, &mut server).is_err());
        // A node of another cluster.
        let stranger = node(&Authority::new().unwrap(), 1);
        let (mut client, mut server) = (stranger.dial(2).unwrap(), two.accept().unwrap());
        assert!(shake(&mut client, &mut server).is_err());
    }

    #[test]
    fn a_newcomer_speaks_only_to_whom_its_token_names() {
        let authority = Authority::new().unwrap();
        let one = node(&authority, 1);
        let mut client = Connection::Client(newcomer(&authority.fingerprint()).unwrap());
        let mut server = one.accept().unwrap();
        shake(&mut client, &mut server).unwrap();
        assert!(is_call(&server) && !one.is_with(&server, 1), "it has no certificate");
        let other = Authority::new().unwrap();
        let mut client = Connection::Client(newcomer(&other.fingerprint()).unwrap());
        let error = shake(&mut client, &mut one.accept().unwrap()).unwrap_err();
        assert!(error.to_string().contains("UnknownIssuer"), "{error}");
    }
}

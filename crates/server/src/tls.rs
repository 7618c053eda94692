//! Who speaks: certificates of nodes, and TLS 1.3 between them.
//!
//! A cluster that nodes join has an *authority* of its own. Whoever founds the cluster draws its
//! key; the cluster map keeps it, so that every node can let others in. A node has a key that never
//! leaves it, and a certificate of the authority that says which node it is:
//!
//! ```text
//! dialler    checks that the other end is the node it wants
//! accepts    lets anybody connect, as a newcomer has no certificate yet; what a connection is for,
//!            a link or a call, is committed in the handshake, and a link needs a certificate of the
//!            node that its hello names
//! newcomer   knows the authority by the fingerprint in its token, and says nothing before that fits
//! ```
//!
//! These certificates do not expire: a node that is not in the cluster map is turned away, whatever
//! it shows. With certificates that the operator brought every one that their authority signed is a
//! node's, whatever its name. `tls/issued.rs` follows a rotation of the cluster's own authority.

mod issued;

pub(crate) use issued::{Issued, LinkTrust};

use crate::renewal::{Renewable, Renewed};
use quorate_base::codec::{Reader, put_bytes};
use quorate_base::ids::NodeId;
use quorate_client::certificates::{self, TlsError, provider};
use quorate_node::cluster::ClusterMap;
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
    CertificateError, ClientConfig, ClientConnection, Connection, DigitallySignedStruct, Error,
    RootCertStore, ServerConfig, ServerConnection, SignatureScheme,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What a connection is for.
const LINK: &[u8] = b"quorate-link/1";
const CALL: &[u8] = b"quorate-call/1";

/// Bytes of an authority's fingerprint in a token: nobody finds another certificate with the same.
pub(crate) const FINGERPRINT_BYTES: usize = 16;

/// What signs the certificates of a cluster.
pub(crate) struct Authority {
    certificate: CertificateDer<'static>,
    key: Vec<u8>,
}

/// What a node shows, and its own key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pass {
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
    /// A new one.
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

    /// As the cluster map keeps it.
    pub(crate) fn to_secrets(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_bytes(&mut bytes, &self.certificate);
        put_bytes(&mut bytes, &self.key);
        bytes
    }

    /// What [`Authority::to_secrets`] made.
    pub(crate) fn from_secrets(bytes: &[u8]) -> Result<Self, TlsError> {
        let mut reader = Reader::new(bytes);
        let parts = reader.bytes().zip(reader.bytes());
        let (certificate, key) = parts.ok_or(TlsError::NoAuthority)?;
        Ok(Self { certificate: certificate.to_vec().into(), key: key.to_vec() })
    }

    /// A certificate for the node that has the key to `public_key`.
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

    /// What newcomers know it by.
    pub(crate) fn fingerprint(&self) -> Vec<u8> {
        fingerprint(&self.certificate)
    }
}

impl Pass {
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

/// A new key, and its public half.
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

/// What a certificate calls a node.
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

/// How this node speaks to the others of its cluster.
#[derive(Clone)]
pub(crate) enum Tls {
    /// Certificates say which node has them.
    Issued(Arc<Issued>),
    /// Those of the operator, who may renew them.
    Brought(Arc<Renewed<Ends>>),
}

/// This node's end of each kind of connection.
pub(crate) struct Ends {
    server: Arc<ServerConfig>,
    link: Arc<ClientConfig>,
    call: Arc<ClientConfig>,
}

impl Tls {
    /// With the certificates that the cluster itself issues.
    pub(crate) fn issued(map: &ClusterMap, pass: &Pass) -> Result<Self, TlsError> {
        Issued::new(map, pass).map(Arc::new).map(Self::Issued)
    }

    /// With certificate, key and authority in PEM files.
    pub(crate) fn brought(files: [&Path; 3]) -> Result<Self, TlsError> {
        let files = files.map(Path::to_owned);
        let make = {
            let files = files.clone();
            move || Ends::read(&files)
        };
        let renewed = Renewed::new("other nodes", files.to_vec(), make)?;
        Ok(Self::Brought(Arc::new(renewed)))
    }

    /// What has to be renewed with its files, if anything.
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

    fn ends(&self) -> Arc<Ends> {
        match self {
            Self::Issued(issued) => issued.ends(),
            Self::Brought(renewed) => renewed.get(),
        }
    }

    /// The end of a connection that somebody made.
    pub(crate) fn accept(&self) -> Result<Connection, Error> {
        ServerConnection::new(Arc::clone(&self.ends().server)).map(Connection::Server)
    }

    /// The end of a connection made for a link with a node.
    pub(crate) fn dial(&self, node: NodeId) -> Result<Connection, Error> {
        let config = Arc::clone(&self.ends().link);
        ClientConnection::new(config, server_name(node)).map(Connection::Client)
    }

    /// The end of a connection made for a call.
    pub(crate) fn call(&self) -> Result<ClientConnection, Error> {
        ClientConnection::new(Arc::clone(&self.ends().call), server_name(0))
    }

    /// Whether a connection, its handshake done, is with this node.
    pub(crate) fn is_with(&self, connection: &Connection, node: NodeId) -> bool {
        let Some([certificate, ..]) = connection.peer_certificates() else { return false };
        match self {
            // The authority may have been retired since the handshake.
            Self::Issued(issued) => issued.issuer(certificate, node).is_some(),
            Self::Brought(_) => true,
        }
    }
}

impl Ends {
    /// With certificate, key and authority in PEM files.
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
        // Links last: there is nothing to resume.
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

/// Whether a connection, its handshake done, was made for a call.
pub(crate) fn is_call(connection: &Connection) -> bool {
    connection.alpn_protocol() == Some(CALL)
}

/// The end of a connection of a newcomer, who knows the authority of the cluster by its fingerprint
/// only and has no certificate.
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
        Tls::issued(&map, &Pass { certificate, key }).unwrap()
    }

    #[test]
    fn nodes_of_a_cluster_know_each_other_and_strangers_are_refused() {
        let authority = Authority::new().unwrap();
        let authority = Authority::from_secrets(&authority.to_secrets()).unwrap();
        let (one, two) = (node(&authority, 1), node(&authority, 2));
        let (mut client, mut server) = (one.dial(2).unwrap(), two.accept().unwrap());
        shake(&mut client, &mut server).unwrap();
        assert!(two.is_with(&server, 1) && !two.is_with(&server, 3) && !is_call(&server));
        // It is another node than the one that was dialled.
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

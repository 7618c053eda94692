//! The certificate that the cluster issued to this node and the authorities that the node trusts.
//! Both change during a rotation of the authority (`quorate_cluster::ca`).
//!
//! Closing a link would cause elections and failed requests, so established links move to the new
//! authority in place. Each end sends its new certificate and signs keying material exported from
//! the TLS session, as exported authenticators do (RFC 9261). That material differs for every
//! connection, so a holder of the old key can neither replay nor relay a proof.
//!
//! Invariant: every link holds a reference to the authority that vouches for its peer. Once
//! [`Issued::has_retired_links`] is false, it stays false until the next rotation.

use super::{Authority, NodeCredentials, PeerConfigs, has_name, is_signed_by};
use quorate_base::Millis;
use quorate_base::ids::NodeId;
use quorate_client::certificates::TlsError;
use quorate_cluster::ClusterMap;
use quorate_cluster::ca::Phase;
use quorate_node::peer::proof::CertificateProof;
use ring::signature::{ED25519, Ed25519KeyPair, UnparsedPublicKey};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::server::ParsedCertificate;
use rustls::{Connection, RootCertStore};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

/// How long a link may wait for its peer's new certificate after the old authority was retired.
/// At the bound: the link is closed.
const PROOF_WAIT_MS: Millis = 5_000;

/// Labels the exported keying material, and separates proofs from other signatures of a node's key.
const PROOF_LABEL: &[u8] = b"EXPORTER-quorate-certificate-proof";

/// What precedes the 32 bytes of an Ed25519 key in a certificate (RFC 8410, section 4).
const ED25519_KEY_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

/// The certificate of an authority.
type Anchor = Arc<CertificateDer<'static>>;

/// The credentials of this node, shared by the membership thread and the links.
pub(crate) struct Issued(Mutex<State>);

struct State {
    ends: Arc<PeerConfigs>,
    trusted: Vec<Anchor>,
    /// Authorities that are no longer trusted. Only links keep them alive.
    retired: Vec<Weak<CertificateDer<'static>>>,
    /// Set while established links may know this node only by an older certificate.
    to_prove: Option<NodeCredentials>,
}

/// Tracks which authority vouches for the peer of one link.
pub(crate) struct LinkTrust {
    issued: Arc<Issued>,
    peer: NodeId,
    /// What both ends sign in a proof.
    challenge: Vec<u8>,
    anchor: Anchor,
    /// The certificate of the last proof that this end sent.
    proven: Vec<u8>,
    /// When this link first saw that its anchor is retired.
    retired_at: Option<Millis>,
}

impl Issued {
    /// The credentials of a node with this map and `pass`, which the map's authority has signed.
    pub(super) fn new(map: &ClusterMap, pass: &NodeCredentials) -> Result<Self, TlsError> {
        State::new(map, pass).map(Mutex::new).map(Self)
    }

    /// Switches to the authorities of a newer map. Established links continue.
    pub(crate) fn update(&self, map: &ClusterMap, pass: &NodeCredentials) -> Result<(), TlsError> {
        let mut new = State::new(map, pass)?;
        let mut state = self.state();
        new.retired.extend(state.retired.drain(..).filter(|anchor| anchor.strong_count() > 0));
        for old in state.trusted.drain(..) {
            match new.trusted.iter_mut().find(|anchor| **anchor == old) {
                // Links refer to this allocation.
                Some(anchor) => *anchor = old,
                None => new.retired.push(Arc::downgrade(&old)),
            }
        }
        *state = new;
        Ok(())
    }

    /// Whether a link remains whose peer only a retired authority vouches for.
    pub(crate) fn has_retired_links(&self) -> bool {
        self.state().retired.iter().any(|anchor| anchor.strong_count() > 0)
    }

    pub(super) fn ends(&self) -> Arc<PeerConfigs> {
        Arc::clone(&self.state().ends)
    }

    /// The trusted authority that has issued `certificate` to `node`, if any.
    pub(super) fn issuer(&self, certificate: &CertificateDer<'_>, node: NodeId) -> Option<Anchor> {
        if !has_name(certificate, node) {
            return None;
        }
        self.state().trusted.iter().find(|anchor| is_signed_by(certificate, anchor)).cloned()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl State {
    fn new(map: &ClusterMap, pass: &NodeCredentials) -> Result<Self, TlsError> {
        let signer = Authority::from_secrets(&map.secrets)?.certificate;
        let mut trusted = vec![Arc::new(signer.clone())];
        let rotation = map.ca.rotation.as_ref();
        if let Some(rotation) = rotation.filter(|rotation| rotation.phase != Phase::Retire) {
            trusted.push(Arc::new(Authority::from_secrets(&rotation.other)?.certificate));
        }
        let mut roots = RootCertStore::empty();
        for anchor in &trusted {
            roots.add(CertificateDer::clone(anchor))?;
        }
        // A joining node finds the authority behind the node's own certificate.
        let chain = [CertificateDer::from(pass.certificate.clone()), signer];
        let key = PrivatePkcs8KeyDer::from(pass.key.clone()).into();
        let is_reissued = rotation.is_some_and(|rotation| rotation.phase != Phase::Trust);
        Ok(Self {
            ends: Arc::new(PeerConfigs::new(&chain, &key, roots, true)?),
            trusted,
            retired: Vec::new(),
            to_prove: is_reissued.then(|| pass.clone()),
        })
    }
}

impl LinkTrust {
    /// Starts to track a connection whose handshake is done. `None` if the peer's authority was
    /// retired since the handshake began.
    pub(crate) fn new(issued: &Arc<Issued>, connection: &Connection, peer: NodeId) -> Option<Self> {
        let anchor = issued.issuer(connection.peer_certificates()?.first()?, peer)?;
        let exported = connection.export_keying_material([0; 32], PROOF_LABEL, None).ok()?;
        Some(Self {
            issued: Arc::clone(issued),
            peer,
            challenge: [PROOF_LABEL, &exported].concat(),
            anchor,
            proven: Vec::new(),
            retired_at: None,
        })
    }

    /// The proof to send, once for each new certificate of this node.
    pub(crate) fn next_proof(&mut self) -> Option<CertificateProof> {
        let pass = self.issued.state().to_prove.clone();
        let NodeCredentials { certificate, key } =
            pass.filter(|pass| pass.certificate != self.proven)?;
        let key =
            Ed25519KeyPair::from_pkcs8_maybe_unchecked(&key).expect("a node's key is Ed25519");
        self.proven.clone_from(&certificate);
        Some(CertificateProof { certificate, signature: key.sign(&self.challenge).as_ref().into() })
    }

    /// Moves the link to the authority of the peer's proof. Returns false if the proof is invalid.
    pub(crate) fn on_proof(&mut self, proof: &CertificateProof) -> bool {
        let certificate = CertificateDer::from(proof.certificate.as_slice());
        let Some(anchor) = self.issued.issuer(&certificate, self.peer) else { return false };
        let Ok(parsed) = ParsedCertificate::try_from(&certificate) else { return false };
        let key_info = parsed.subject_public_key_info();
        let Some(key) = key_info.strip_prefix(ED25519_KEY_PREFIX) else { return false };
        if UnparsedPublicKey::new(&ED25519, key).verify(&self.challenge, &proof.signature).is_err()
        {
            return false;
        }
        (self.anchor, self.retired_at) = (anchor, None);
        true
    }

    /// Whether the link must close because its peer has shown no certificate of the new authority.
    pub(crate) fn has_expired(&mut self, now: Millis) -> bool {
        let is_trusted = self.issued.state().trusted.iter().any(|a| Arc::ptr_eq(a, &self.anchor));
        !is_trusted && now >= *self.retired_at.get_or_insert(now) + PROOF_WAIT_MS
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::shake;
    use super::super::{Tls, newcomer};
    use super::*;
    use quorate_cluster::ca::{CaState, Rotation};

    /// Indexes into the result of [`maps`].
    const BEFORE: usize = 0;
    const TRUST: usize = 1;
    const REISSUE: usize = 2;
    const RETIRE: usize = 3;
    const AFTER: usize = 4;

    /// The maps that one rotation goes through.
    fn maps() -> [ClusterMap; 5] {
        let [old, new] = [(); 2].map(|()| Authority::new().expect("a key").to_secrets());
        let map = |secrets: &[u8], phase: Option<Phase>, other: &[u8]| {
            let rotation =
                phase.map(|phase| Rotation { phase, other: other.into(), confirmed: [].into() });
            let ca = CaState { generation: 1, rotation };
            ClusterMap { secrets: secrets.into(), ca, ..ClusterMap::default() }
        };
        [
            map(&old, None, &[]),
            map(&old, Some(Phase::Trust), &new),
            map(&new, Some(Phase::Reissue), &old),
            map(&new, Some(Phase::Retire), &[]),
            map(&new, None, &[]),
        ]
    }

    struct Node {
        id: NodeId,
        pass: NodeCredentials,
        issued: Arc<Issued>,
    }

    impl Node {
        fn start(id: NodeId, map: &ClusterMap) -> Self {
            let pass = NodeCredentials::default().renewed(map, id).expect("a certificate");
            Self { id, issued: Arc::new(Issued::new(map, &pass).expect("credentials")), pass }
        }

        fn follow(&mut self, maps: &[ClusterMap]) {
            for map in maps {
                self.pass = self.pass.renewed(map, self.id).expect("a certificate");
                self.issued.update(map, &self.pass).expect("credentials");
            }
        }

        fn tls(&self) -> Tls {
            Tls::Issued(Arc::clone(&self.issued))
        }
    }

    fn connect(from: &Node, to: &Node) -> Option<[Connection; 2]> {
        let (mut client, mut server) = (from.tls().dial(to.id).ok()?, to.tls().accept().ok()?);
        shake(&mut client, &mut server).ok().map(|()| [client, server])
    }

    fn link(from: &Node, to: &Node) -> [LinkTrust; 2] {
        let [client, server] = connect(from, to).expect("the nodes accept each other");
        let ends = [(from, client, to.id), (to, server, from.id)];
        ends.map(|(node, end, peer)| LinkTrust::new(&node.issued, &end, peer).expect("trusted"))
    }

    #[test]
    fn nodes_one_phase_apart_connect_and_the_old_key_is_refused_from_retire_on() {
        let maps = maps();
        for pair in maps.windows(2) {
            let (behind, ahead) = (Node::start(1, &pair[0]), Node::start(2, &pair[1]));
            assert!(connect(&behind, &ahead).is_some() && connect(&ahead, &behind).is_some());
        }
        // It trusts both authorities, so any refusal comes from the other end.
        let old = Node::start(1, &maps[TRUST]);
        let old_token = Authority::from_secrets(&maps[BEFORE].secrets).unwrap().fingerprint();
        for map in &maps[RETIRE..] {
            let node = Node::start(2, map);
            assert!(connect(&old, &node).is_none() && connect(&node, &old).is_none());
            let mut joining = Connection::Client(newcomer(&old_token).unwrap());
            assert!(shake(&mut joining, &mut node.tls().accept().unwrap()).is_err());
        }
    }

    #[test]
    fn a_node_gets_a_new_key_exactly_once() {
        let maps = maps();
        let mut node = Node::start(1, &maps[BEFORE]);
        let old = node.pass.clone();
        node.follow(&maps[TRUST..=TRUST]);
        assert_eq!(node.pass, old);
        node.follow(&maps[REISSUE..=REISSUE]);
        let new = node.pass.clone();
        assert_ne!(new.key, old.key);
        node.follow(&maps[RETIRE..]);
        assert_eq!(node.pass, new);
    }

    #[test]
    fn a_link_outlives_the_rotation_only_with_a_proof() {
        let maps = maps();
        let mut nodes = [1, 2].map(|id| Node::start(id, &maps[BEFORE]));
        let [mut one, mut two] = link(&nodes[0], &nodes[1]);
        assert_eq!(one.next_proof(), None, "no certificate is new yet");
        nodes.iter_mut().for_each(|node| node.follow(&maps[TRUST..AFTER]));
        assert!(nodes.iter().all(|node| node.issued.has_retired_links()));

        let proof = CertificateProof::decode(&one.next_proof().unwrap().encode()).unwrap();
        assert_eq!(one.next_proof(), None);
        assert!(!two.has_expired(0) && two.on_proof(&proof));
        assert!(!two.has_expired(PROOF_WAIT_MS) && !nodes[1].issued.has_retired_links());

        assert!(!one.has_expired(0) && one.has_expired(PROOF_WAIT_MS));
        drop(one);
        assert!(!nodes[0].issued.has_retired_links());
    }

    #[test]
    fn a_proof_counts_only_for_its_connection_its_node_and_a_trusted_authority() {
        let (maps, foreign) = (maps(), maps());
        let mut nodes = [1, 2].map(|id| Node::start(id, &maps[BEFORE]));
        let [mut one, mut two] = link(&nodes[0], &nodes[1]);
        let [mut other_connection, _] = link(&nodes[0], &nodes[1]);
        nodes.iter_mut().for_each(|node| node.follow(&maps[TRUST..AFTER]));
        assert!(!two.on_proof(&other_connection.next_proof().unwrap()));
        let reflected = two.next_proof().unwrap();
        assert!(!two.on_proof(&reflected));
        nodes[0].follow(&foreign[REISSUE..=REISSUE]);
        assert!(!two.on_proof(&one.next_proof().unwrap()));
        assert!(nodes[1].issued.has_retired_links());
    }

    #[test]
    fn a_handshake_from_before_the_retirement_becomes_neither_a_link_nor_a_call() {
        let maps = maps();
        let (old, mut node) = (Node::start(1, &maps[BEFORE]), Node::start(2, &maps[BEFORE]));
        let [_, accepted] = connect(&old, &node).unwrap();
        assert!(node.tls().is_with(&accepted, 1));
        node.follow(&maps[TRUST..AFTER]);
        assert!(!node.tls().is_with(&accepted, 1));
        assert!(LinkTrust::new(&node.issued, &accepted, 1).is_none());
    }
}

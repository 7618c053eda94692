//! `quorate cluster rotate-ca` on real processes.

use crate::support::load::Load;
use crate::support::members::{Place, Token, joined, run, token, wait_until_healthy};
use crate::support::node::run_to_end;
use crate::support::{Node, TIMEOUT, alone, eventually, free_address, seed};
use quorate_base::codec::Reader;
use quorate_cluster::ClusterMap;
use rcgen::{CertificateParams, DistinguishedName, DnType, Issuer, KeyPair, PKCS_ED25519};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::io::Read as _;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

const ONE_WORKER: [&str; 2] = ["--workers", "1"];

/// Acknowledged writes between two events.
const CALM_WRITES: u64 = 300;

/// The contents of a node's `cluster.map`.
struct Stored {
    node_key: Vec<u8>,
    ca_certificate: Vec<u8>,
    ca_key: Vec<u8>,
    map: ClusterMap,
}

impl Stored {
    fn read(data: &Path) -> Self {
        let file = std::fs::read(data.join("cluster.map")).expect("the node is a member");
        let parse = || {
            // After the magic number and the checksum come the node's id and certificate.
            let mut reader = Reader::new(&file[16..]);
            reader.varint().and_then(|_| reader.bytes())?;
            let node_key = reader.bytes()?.to_vec();
            let map = ClusterMap::decode(reader.rest())?;
            let mut secrets = Reader::new(&map.secrets);
            let (ca_certificate, ca_key) = (secrets.bytes()?.to_vec(), secrets.bytes()?.to_vec());
            Some(Self { node_key, ca_certificate, ca_key, map })
        };
        parse().expect("a valid cluster.map")
    }
}

/// Returns whether node `id` accepts a certificate signed by the CA of `signer`. The client trusts
/// the node's `current` CA, so any rejection is the node's.
fn accepts(id: u64, current: &Stored, signer: &Stored) -> bool {
    let connect = || -> Result<_, Box<dyn std::error::Error>> {
        let ca_key = PrivatePkcs8KeyDer::from(signer.ca_key.clone()).into();
        let mut ca = CertificateParams::default();
        ca.distinguished_name = DistinguishedName::new();
        ca.distinguished_name.push(DnType::CommonName, "Quorate cluster");
        let issuer = Issuer::new(ca, KeyPair::from_der_and_sign_algo(&ca_key, &PKCS_ED25519)?);
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        let certificate =
            CertificateParams::new(["n1.quorate".into()])?.signed_by(&key, &issuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from(current.ca_certificate.clone()))?;
        #[expect(deprecated, reason = "the provider that nodes use")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![certificate.der().clone()],
                PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
            )?;
        config.alpn_protocols = vec![b"quorate-link/1".to_vec()];
        let name = ServerName::try_from(format!("n{id}.quorate"))?;
        let socket = TcpStream::connect(&current.map.nodes[&id].peer_address)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(StreamOwned::new(ClientConnection::new(Arc::new(config), name)?, socket))
    };
    // A node sends its hello as soon as it has accepted the certificate.
    connect().expect("the node listens").read_exact(&mut [0]).is_ok()
}

fn rotate(node: &Node) -> String {
    let output = run(node, &["cluster", "rotate-ca"]);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The error of a rotation that has to fail.
fn rotation_error(node: &Node) -> String {
    let output = run(node, &["cluster", "rotate-ca", "--timeout", "1"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// The error of a node that must not be able to join.
fn join_error(place: &Place, token: &Token) -> String {
    let listen = free_address().to_string();
    let args = ["--join", &token.address, "--token", &token.token, "--peer-listen", &listen];
    let exit = run_to_end(free_address(), &place.data("refused"), &args);
    assert_eq!(exit.status.code(), Some(1), "{exit:?}");
    exit.stderr
}

#[test]
#[ignore = "long"]
fn a_rotation_under_load_fails_no_request_and_locks_out_the_old_key_and_tokens() {
    let (_turn, place, seed) = (alone(), Place::new(), seed());
    let mut nodes = joined(&place, &ONE_WORKER);
    let old_token = token(&nodes[0], "");
    nodes.push(place.join("gateway", &old_token, &["--stateless", "--workers", "2"]));
    wait_until_healthy(&nodes[3]);
    let read_all = || ["a", "b", "c", "gateway"].map(|name| Stored::read(&place.data(name)));
    let before = read_all();
    assert!(accepts(2, &before[1], &before[0]));

    let load = Load::start(&nodes.iter().map(|node| node.address).collect::<Vec<_>>(), seed);
    load.wait_for(CALM_WRITES);
    rotate(&nodes[3]);
    let between = read_all();
    rotate(&nodes[3]);
    let after = read_all();
    for (id, stored) in (1..).zip(&after) {
        assert!(accepts(id, stored, &after[0]), "node {id}");
        assert!(!accepts(id, stored, &before[0]) && !accepts(id, stored, &between[0]), "node {id}");
        assert!(before.iter().chain(&between).all(|old| old.node_key != stored.node_key));
    }
    load.wait_for(CALM_WRITES);
    let mut books = load.stop();
    assert_eq!(books.failures(), Vec::<String>::new());
    for node in &nodes {
        assert!(!node.stderr().contains("current CA"), "a link was closed");
    }

    assert!(join_error(&place, &old_token).contains("rotate-ca"));
    // A token is a secret and a public fingerprint, which anybody can bring up to date.
    let new_token = token(&nodes[0], "");
    let spliced = format!("{}{}", &old_token.token[..32], &new_token.token[32..]);
    let error = join_error(&place, &Token { token: spliced, ..old_token });
    assert!(error.contains("the token is not valid"), "{error}");

    nodes.iter_mut().for_each(|node| drop(node.kill()));
    nodes.iter_mut().for_each(Node::start_again);
    wait_until_healthy(&nodes[0]);
    assert!(!accepts(2, &after[1], &before[0]));
    let late = place.join("late", &new_token, &["--stateless", "--workers", "1"]);
    wait_until_healthy(&late);
    books.check(&mut late.client());
}

#[test]
#[ignore = "long"]
fn a_rotation_waits_for_stopped_nodes_and_continues_after_crashes() {
    let (_turn, place) = (alone(), Place::new());
    let mut nodes = joined(&place, &ONE_WORKER);
    let stateless = ["--stateless", "--workers", "1"];
    let mut gateway = place.join("gateway", &token(&nodes[0], ""), &stateless);
    wait_until_healthy(&gateway);
    let before = Stored::read(&place.data("a"));
    gateway.kill();
    nodes[2].kill();
    eventually("node a misses both", || {
        let status = nodes[0].client().line("QUORATE CLUSTER ROTATE-CA STATUS");
        (status.items()[9].items().len() == 2).then_some(())
    });
    let error = rotation_error(&nodes[0]);
    assert!(error.contains("not started") && error.contains("'c', 'gateway'"), "{error}");
    assert_eq!(Stored::read(&place.data("a")).map.ca.generation, 0);

    // The command itself does not check the links, which is as if the nodes had stopped later.
    assert_eq!(nodes[0].client().line("QUORATE CLUSTER ROTATE-CA").number(), Some(1));
    eventually("only the stopped nodes are missing", || {
        rotation_error(&nodes[0])
            .contains("phase 'trust', waiting for 'c', 'gateway'")
            .then_some(())
    });
    let during = token(&nodes[0], "");
    let _joined = place.join("during", &during, &stateless);
    nodes[..2].iter_mut().for_each(|node| drop(node.kill()));
    nodes.iter_mut().for_each(Node::start_again);
    eventually("only the gateway is missing", || {
        rotation_error(&nodes[2]).contains("phase 'trust', waiting for 'gateway'").then_some(())
    });

    eventually("the gateway is removed", || {
        run(&nodes[1], &["node", "remove", "gateway"]).status.success().then_some(())
    });
    eventually("the rotation ends by itself", || {
        Stored::read(&place.data("a")).map.ca.rotation.is_none().then_some(())
    });
    let after = Stored::read(&place.data("a"));
    assert_eq!(after.map.ca.generation, 1);
    for &id in after.map.nodes.keys() {
        assert!(accepts(id, &after, &after) && !accepts(id, &after, &before), "node {id}");
    }
    join_error(&place, &during);
    wait_until_healthy(&nodes[0]);
}

#[test]
fn a_standalone_node_refuses_and_a_cluster_of_one_rotates() {
    let place = Place::new();
    let node = place.start("a", &ONE_WORKER);
    assert!(rotation_error(&node).contains("standalone"));
    token(&node, "");
    let before = Stored::read(&place.data("a"));
    assert!(rotate(&node).contains("join tokens are now invalid"));
    let after = Stored::read(&place.data("a"));
    assert!(accepts(1, &after, &after) && !accepts(1, &after, &before));
    let file = std::fs::read(place.data("a").join("cluster.map")).unwrap();
    assert!(!file.windows(before.ca_key.len()).any(|bytes| bytes == before.ca_key));
}

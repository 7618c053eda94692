//! TLS with clients.

use crate::support::node::quorate;
use crate::support::{Node, TIMEOUT, certificates, eventually};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use tempfile::TempDir;

/// Connects with `authority` as the trusted CA and an optional client certificate.
fn connect(
    node: &Node,
    dir: &Path,
    authority: &str,
    own: Option<&str>,
) -> StreamOwned<ClientConnection, TcpStream> {
    let certificate = |name: &str| {
        CertificateDer::from_pem_file(dir.join(format!("{name}.pem"))).expect("openssl made it")
    };
    let mut roots = RootCertStore::empty();
    roots.add(certificate(authority)).expect("an authority");
    #[expect(deprecated, reason = "the product uses it, too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("it has them")
        .with_root_certificates(roots);
    let config = match own {
        Some(name) => {
            let key = PrivateKeyDer::from_pem_file(dir.join(format!("{name}.key")));
            let key = key.expect("openssl made it");
            builder.with_client_auth_cert(vec![certificate(name)], key).expect("they fit")
        }
        None => builder.with_no_client_auth(),
    };
    let name = ServerName::try_from("127.0.0.1").expect("an address");
    let connection = ClientConnection::new(Arc::new(config), name).expect("it can be used");
    let stream = TcpStream::connect(node.address).expect("it listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket of ours");
    StreamOwned::new(connection, stream)
}

/// Sends `text` and `close_notify`, then reads until the connection closes.
fn say(
    stream: &mut StreamOwned<ClientConnection, TcpStream>,
    text: &[u8],
) -> std::io::Result<String> {
    stream.write_all(text)?;
    stream.conn.send_close_notify();
    stream.flush()?;
    let mut said = String::new();
    stream.read_to_string(&mut said)?;
    Ok(said)
}

fn status(node: &Node, args: &[&str], dir: &Path) -> Output {
    let at = node.address.to_string();
    let command = ["status", "--at", &at];
    quorate().args(command).args(args).current_dir(dir).output().expect("the binary runs")
}

#[test]
#[ignore = "needs openssl"]
fn one_port_speaks_tls_and_plain_text_and_a_new_certificate_needs_no_restart() {
    let dir = TempDir::new().expect("a temporary directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    certificates(dir.path(), "ours", &["node"]);
    certificates(dir.path(), "later", &["renewed"]);
    let data = dir.path().join("data");
    let node =
        Node::start(&data, &["--tls-cert", &path("node.pem"), "--tls-key", &path("node.key")]);
    // Larger than a TLS record and a socket buffer.
    let value = "v".repeat(3_000_000);
    assert_eq!(node.client().call(&["SET", "big", &value]).bytes(), b"OK");
    let mut client = connect(&node, dir.path(), "ours", None);
    let said = say(&mut client, b"SET k v\r\nGET big\r\nGET k\r\n").expect("it is served");
    assert!(said.starts_with("+OK\r\n$3000000\r\nvvv") && said.ends_with("vvv\r\n$1\r\nv\r\n"));
    assert_eq!(node.client().line("GET k").bytes(), b"v");
    let mut client = connect(&node, dir.path(), "later", None);
    assert!(say(&mut client, b"PING\r\n").is_err(), "nobody it trusts has signed that");
    for kind in ["pem", "key"] {
        let (from, to) = (path(&format!("renewed.{kind}")), path(&format!("node.{kind}")));
        std::fs::rename(from, to).expect("files of ours");
    }
    eventually("the new certificate is shown", || {
        let mut client = connect(&node, dir.path(), "later", None);
        say(&mut client, b"PING\r\n").ok().filter(|said| said == "+PONG\r\n")
    });
}

#[test]
#[ignore = "needs openssl"]
fn a_node_can_want_tls_and_certificates_of_all_clients() {
    let dir = TempDir::new().expect("a temporary directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    certificates(dir.path(), "ours", &["node", "client"]);
    certificates(dir.path(), "theirs", &["stranger"]);
    let files = [path("node.pem"), path("node.key"), path("ours.pem")];
    let args = ["--tls-cert", &files[0], "--tls-key", &files[1], "--tls-ca", &files[2]];
    let node = Node::start(&dir.path().join("data"), &args);
    eventually("the banner", || {
        node.stdout().contains("--tls --cacert CA.pem --cert CLIENT.pem").then_some(())
    });
    let plain = node.client().line("PING");
    assert!(plain.is_error() && plain.text().contains("only TLS"), "{plain:?}");
    let say = |own| say(&mut connect(&node, dir.path(), "ours", own), b"PING\r\n");
    assert!(say(None).is_err() && say(Some("stranger")).is_err());
    assert_eq!(say(Some("client")).expect("it is served"), "+PONG\r\n");

    let told = |args: &[&str], part: &str| {
        let output = status(&node, args, dir.path());
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(text.contains(part), "{args:?}: {output:?}");
    };
    let all = ["--cacert", "ours.pem", "--cert", "client.pem", "--key", "client.key"];
    told(&all, "healthy: 1 node");
    told(&all[..2], "--cert FILE and --key FILE");
    told(&["--tls"], "--cacert FILE");
    told(&[], "only TLS");
}

#[test]
#[ignore = "needs openssl"]
fn tls_fails_promptly_on_a_node_without_a_certificate() {
    let dir = TempDir::new().expect("a temporary directory");
    certificates(dir.path(), "ours", &[]);
    let node = Node::start(&dir.path().join("data"), &[]);
    let error = say(&mut connect(&node, dir.path(), "ours", None), b"PING\r\n").unwrap_err();
    assert!(error.to_string().contains("HandshakeFailure"), "{error}");
    let output = status(&node, &["--cacert", "ours.pem"], dir.path());
    assert!(String::from_utf8_lossy(&output.stdout).contains("--tls-cert"), "{output:?}");
}

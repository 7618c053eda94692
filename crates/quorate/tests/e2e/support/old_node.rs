//! Stands in for a node of an older release, as far as its handshakes go.

use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection};
use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread::{self, JoinHandle};

/// Listens until it is dropped.
pub(crate) struct OldNode {
    address: SocketAddr,
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl OldNode {
    /// Sends `hello` on each connection, as a node of a static cluster does.
    pub(crate) fn with_hello(address: SocketAddr, hello: Vec<u8>) -> Self {
        Self::start(address, move |stream| stream.write_all(&hello))
    }

    /// Accepts only TLS connections for this ALPN protocol.
    pub(crate) fn with_protocol(address: SocketAddr, protocol: &str) -> Self {
        let own = rcgen::generate_simple_self_signed(["old".to_owned()]).expect("a certificate");
        let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
        #[expect(deprecated, reason = "the provider that nodes use")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring has them")
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], key.into())
            .expect("the key is the certificate's");
        config.alpn_protocols = vec![protocol.into()];
        let config = Arc::new(config);
        Self::start(address, move |stream| {
            let mut tls = ServerConnection::new(Arc::clone(&config)).map_err(io::Error::other)?;
            let done = tls.complete_io(stream);
            while tls.wants_write() {
                tls.write_tls(stream)?;
            }
            done.map(drop)
        })
    }

    fn start(
        address: SocketAddr,
        greet: impl Fn(&mut TcpStream) -> io::Result<()> + Clone + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind(address).expect("the port is free");
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stops = Arc::clone(&is_stopped);
        let thread = thread::spawn(move || {
            for mut stream in listener.incoming().flatten().take_while(|_| !stops.load(SeqCst)) {
                let greet = greet.clone();
                thread::spawn(move || {
                    let _ = greet(&mut stream);
                    // Closing with unread bytes would reset the connection.
                    io::copy(&mut stream, &mut io::sink())
                });
            }
        });
        Self { address, is_stopped, thread: Some(thread) }
    }
}

impl Drop for OldNode {
    fn drop(&mut self) {
        self.is_stopped.store(true, SeqCst);
        let _ = TcpStream::connect(self.address);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

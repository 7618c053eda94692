//! A TCP proxy that breaks its connection at a chosen byte of the server's output.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// The bytes until the next break, if one is planned.
type Budget = Mutex<Option<usize>>;

pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    budget: Arc<Budget>,
}

impl Proxy {
    pub(super) fn start(server: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let proxy =
            Self { address: listener.local_addr().expect("it is bound"), budget: Arc::default() };
        let budget = Arc::clone(&proxy.budget);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let _ = forward(&client, server, &budget);
                let _ = client.shutdown(Shutdown::Both);
            }
        });
        proxy
    }

    pub(super) fn break_after(&self, bytes: u64) {
        *self.budget.lock().expect("no holder panics") = Some(bytes as usize);
    }
}

fn forward(mut client: &TcpStream, server: SocketAddr, budget: &Budget) -> io::Result<()> {
    let mut server = TcpStream::connect(server)?;
    let (mut from, mut to) = (client.try_clone()?, server.try_clone()?);
    std::thread::spawn(move || {
        let _ = io::copy(&mut from, &mut to);
        to.shutdown(Shutdown::Both)
    });
    let mut buffer = [0; 4096];
    loop {
        let read = server.read(&mut buffer)?;
        let mut left = budget.lock().expect("no holder panics");
        let passed = left.map_or(read, |left| left.min(read));
        *left = left.and_then(|left| left.checked_sub(read));
        drop(left);
        client.write_all(&buffer[..passed])?;
        if read == 0 || passed < read {
            return Ok(());
        }
    }
}

//! A TCP or TLS connection that one thread reads while another writes.

use rustls::ClientConnection;
use std::io::{ErrorKind, Read as _, Result, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::{Mutex, MutexGuard};

pub(super) struct Channel {
    socket: TcpStream,
    tls: Option<Mutex<ClientConnection>>,
}

impl Channel {
    pub(super) fn new(socket: TcpStream, tls: Option<ClientConnection>) -> Self {
        Self { socket, tls: tls.map(Mutex::new) }
    }

    pub(super) fn local_address(&self) -> Result<std::net::SocketAddr> {
        self.socket.local_addr()
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    pub(super) fn write(&self, bytes: &[u8]) -> Result<()> {
        let Some(mut tls) = self.tls.as_ref().map(lock) else {
            return (&self.socket).write_all(bytes);
        };
        tls.writer().write_all(bytes)?;
        self.flush(&mut tls)
    }

    /// A failure of TLS has the kind `InvalidData`.
    pub(super) fn read(&self, buffer: &mut [u8]) -> Result<usize> {
        let Some(tls) = &self.tls else { return (&self.socket).read(buffer) };
        loop {
            match lock(tls).reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
            // Wait without the lock.
            self.socket.peek(&mut [0])?;
            let mut tls = lock(tls);
            tls.read_tls(&mut &self.socket)?;
            tls.process_new_packets()
                .map_err(|error| std::io::Error::new(ErrorKind::InvalidData, error))?;
            self.flush(&mut tls)?;
        }
    }

    /// Interrupts the reader.
    pub(super) fn close(&self) {
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    fn flush(&self, tls: &mut ClientConnection) -> Result<()> {
        while tls.wants_write() {
            tls.write_tls(&mut &self.socket)?;
        }
        Ok(())
    }
}

fn lock(tls: &Mutex<ClientConnection>) -> MutexGuard<'_, ClientConnection> {
    tls.lock().expect("no holder of this lock panics")
}

//! The sockets on which clients connect.

use crate::config::Config;
use crate::error::ServeError;
use socket2::{Domain, Socket, Type};
use std::io::{self, ErrorKind};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::task::{Context, Poll};
use std::time::Duration;

/// Idle time before TCP keepalive probes, as with Redis' `tcp-keepalive`. Without them a dead
/// client would hold its connection forever.
const KEEP_ALIVE: Duration = Duration::from_secs(300);

/// Bound sockets. Dropping them removes the Unix socket's file.
#[derive(Default)]
pub(crate) struct Listeners {
    tcp: Vec<TcpListener>,
    unix: Option<(UnixListener, PathBuf)>,
}

/// A listener that is registered with the runtime.
pub(crate) enum Acceptor {
    Tcp(tokio::net::TcpListener),
    Unix(tokio::net::UnixListener),
}

impl Listeners {
    pub(crate) fn bind(config: &Config) -> Result<Self, ServeError> {
        let mut addresses =
            Vec::from_iter(config.listening.addresses.iter().copied().chain([config.listen]));
        let hosts = Vec::from_iter(addresses.iter().map(SocketAddr::ip));
        let optional = || config.listening.ports.iter().map(|it| it.1);
        for port in optional() {
            if addresses.iter().any(|it| it.port() == port) {
                return Err(ServeError::Config(format!(
                    "two kinds of client port have the number {port}: give each its own"
                )));
            }
            addresses.extend(hosts.iter().map(|host| SocketAddr::new(*host, port)));
        }
        addresses.sort_unstable();
        addresses.dedup();
        // The IPv6 wildcard also takes IPv4 connections.
        let is_covered = |it: &SocketAddr| {
            it.is_ipv4() && addresses.contains(&(Ipv6Addr::UNSPECIFIED, it.port()).into())
        };
        let bind =
            |&address| bind_tcp(address).map_err(|source| ServeError::Listen { address, source });
        let mut tcp: Vec<_> =
            addresses.iter().filter(|it| !is_covered(it)).map(bind).collect::<Result<_, _>>()?;
        if config.listening.adds_ipv6_loopback {
            // Many containers have no IPv6.
            let ports = optional().chain([config.listen.port()]);
            tcp.extend(ports.flat_map(|port| bind_tcp((Ipv6Addr::LOCALHOST, port).into())));
        }
        let unix = config.listening.unix_socket.as_ref().map(|(path, mode)| {
            bind_unix(path, *mode).map_err(|error| {
                ServeError::Config(format!(
                    "cannot listen on the Unix socket {}: {error}",
                    path.display()
                ))
            })
        });
        Ok(Self { tcp, unix: unix.transpose()? })
    }

    pub(crate) fn acceptors(&self) -> io::Result<Vec<Acceptor>> {
        let mut all = Vec::new();
        for listener in &self.tcp {
            listener.set_nonblocking(true)?;
            all.push(Acceptor::Tcp(listener.try_clone()?.try_into()?));
        }
        if let Some((listener, _)) = &self.unix {
            listener.set_nonblocking(true)?;
            all.push(Acceptor::Unix(listener.try_clone()?.try_into()?));
        }
        Ok(all)
    }
}

impl Drop for Listeners {
    fn drop(&mut self) {
        // The next start replaces a file that remains.
        let _ = self.unix.as_ref().map(|(_, path)| std::fs::remove_file(path));
    }
}

/// Waits for a client. Workers only read and write, so they take either kind of socket as a
/// `TcpStream`.
pub(crate) async fn accept(acceptors: &mut [Acceptor]) -> io::Result<TcpStream> {
    acceptors.rotate_left(acceptors.len().min(1));
    let first_ready = |context: &mut Context<'_>| {
        acceptors.iter().map(|it| it.poll(context)).find(Poll::is_ready).unwrap_or(Poll::Pending)
    };
    std::future::poll_fn(first_ready).await
}

/// Returns `PATH:0` for a client of the Unix socket, as Redis shows it.
pub(crate) fn unix_address(socket: impl AsFd) -> Option<String> {
    let address = UnixStream::from(socket.as_fd().try_clone_to_owned().ok()?).local_addr().ok()?;
    Some(format!("{}:0", address.as_pathname()?.display()))
}

impl Acceptor {
    fn poll(&self, context: &mut Context<'_>) -> Poll<io::Result<TcpStream>> {
        match self {
            Self::Tcp(listener) => listener.poll_accept(context).map(|accepted| {
                let (stream, _) = accepted?;
                // Failure only costs performance.
                let _ = (stream.set_nodelay(true), keep_alive(&stream));
                stream.into_std()
            }),
            Self::Unix(listener) => listener
                .poll_accept(context)
                .map(|accepted| Ok(OwnedFd::from(accepted?.0.into_std()?).into())),
        }
    }
}

/// Listens with the system's largest backlog. A pool that connects at once overflows the default of 128.
/// The IPv6 wildcard takes IPv4 connections too, whatever the system's default is.
fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    socket.listen(i32::MAX)?;
    Ok(socket.into())
}

/// Listens on the first of a host's addresses that this machine has.
pub(crate) fn bind_host(address: impl ToSocketAddrs) -> io::Result<TcpListener> {
    let none = Err(ErrorKind::AddrNotAvailable.into());
    address.to_socket_addrs()?.fold(none, |bound, next| bound.or_else(|_| bind_tcp(next)))
}

fn bind_unix(path: &Path, mode: u32) -> io::Result<(UnixListener, PathBuf)> {
    let path = std::path::absolute(path)?;
    if let Ok(found) = path.symlink_metadata() {
        if !found.file_type().is_socket() {
            return Err(io::Error::other("a file that is not a socket has this name"));
        } else if UnixStream::connect(&path)
            .is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
        {
            std::fs::remove_file(&path)?;
        }
    }
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode))?;
    Ok((listener, path))
}

/// Enables TCP keepalive to detect dead clients.
fn keep_alive(stream: &tokio::net::TcpStream) -> rustix::io::Result<()> {
    use rustix::net::sockopt::{
        set_socket_keepalive, set_tcp_keepcnt, set_tcp_keepidle, set_tcp_keepintvl,
    };
    set_tcp_keepidle(stream, KEEP_ALIVE)?;
    set_tcp_keepintvl(stream, KEEP_ALIVE / 3)?;
    set_tcp_keepcnt(stream, 3)?;
    set_socket_keepalive(stream, true)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn connections_beyond_the_default_backlog_wait_to_be_accepted() {
        let listener = bind_tcp(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        let connect = |_| TcpStream::connect_timeout(&address, Duration::from_secs(30));
        let clients = io::Result::<Vec<_>>::from_iter((0..200).map(connect));
        assert_eq!(clients.unwrap().len(), 200);
    }
}

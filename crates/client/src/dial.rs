//! Connects to a `HOST:PORT` by racing its addresses (Happy Eyeballs).
//!
//! An address may be unreachable, as when a firewall drops IPv6, and the first name server may be
//! down. So each step has its own timeout, and connection attempts overlap (RFC 8305, section 5).

use std::io::{Error, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, JoinSet};

/// Duration of a DNS lookup; resolvers usually try the next name server after five seconds.
/// At the bound: the lookup fails and is retried.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(12);

/// The delay before the next address is tried in parallel (RFC 8305, section 8).
const HEAD_START: Duration = Duration::from_millis(250);

/// Addresses tried per host name.
/// At the bound: the rest are ignored.
const ADDRESSES_MAX: usize = 16;

/// A `HOST:PORT` with cached addresses, for repeated connections.
pub struct Name {
    text: String,
    /// The result of the last successful lookup.
    found: Vec<SocketAddr>,
    /// The lookup in progress.
    asking: Option<JoinHandle<std::io::Result<Vec<SocketAddr>>>>,
}

impl Name {
    /// Wraps a `HOST:PORT` without resolving it.
    pub fn new(text: String) -> Self {
        Self { text, found: Vec::new(), asking: None }
    }

    /// Returns the `HOST:PORT` as given.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Resolves the name, falling back to the cached addresses if DNS is slow or fails.
    pub async fn addresses(&mut self) -> std::io::Result<&[SocketAddr]> {
        let text = &self.text;
        let ask = || tokio::spawn(look_up(text.clone()));
        let asking = self.asking.get_or_insert_with(ask);
        let timeout = if self.found.is_empty() { Duration::MAX } else { HEAD_START };
        if let Ok(answer) = tokio::time::timeout(timeout, asking).await {
            self.asking = None;
            match answer.map_err(Error::other)? {
                Ok(found) => self.found = found,
                Err(error) if self.found.is_empty() => return Err(error),
                Err(_) => {}
            }
        }
        Ok(&self.found)
    }
}

/// Resolves a `HOST:PORT`, alternating between address families.
async fn look_up(name: String) -> std::io::Result<Vec<SocketAddr>> {
    let found = tokio::time::timeout(LOOK_UP_TIMEOUT, tokio::net::lookup_host(name)).await;
    let addresses = match found {
        Ok(Ok(found)) => interleave(found.collect()),
        Ok(Err(error)) => {
            return Err(Error::other(format!("its name cannot be resolved: {error}")));
        }
        Err(_) => return Err(Error::other("no name server answers")),
    };
    if addresses.is_empty() { Err(Error::other("its name has no address")) } else { Ok(addresses) }
}

/// Connects to the first address that accepts. The timeout applies to each attempt.
pub async fn connect(addresses: &[SocketAddr], timeout: Duration) -> std::io::Result<TcpStream> {
    let mut waiting = addresses.iter().copied();
    let mut trying = JoinSet::new();
    let mut failed = None;
    loop {
        if let Some(address) = waiting.next() {
            trying.spawn(async move {
                let connecting = tokio::time::timeout(timeout, TcpStream::connect(address)).await;
                connecting.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
            });
        }
        let next = tokio::select! {
            next = trying.join_next() => next,
            () = tokio::time::sleep(HEAD_START), if waiting.len() > 0 => continue,
        };
        match next {
            Some(Ok(Ok(stream))) => return Ok(stream),
            // Report the first failure.
            Some(Ok(Err(error))) => failed = failed.or(Some(error)),
            Some(Err(error)) => return Err(Error::other(error)),
            None => return Err(failed.unwrap_or_else(|| Error::other("there is no address"))),
        }
    }
}

/// Resolves `name` and connects to it, blocking the thread.
pub fn connect_now(name: &str, timeout: Duration) -> std::io::Result<std::net::TcpStream> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let stream = runtime.block_on(async {
        let addresses = look_up(name.to_owned()).await?;
        connect(&addresses, timeout).await?.into_std()
    });
    // Do not wait for a lookup that hangs.
    runtime.shutdown_background();
    let stream = stream?;
    stream.set_nonblocking(false)?;
    Ok(stream)
}

/// Interleaves IPv4 and IPv6 addresses, since a whole family may be unreachable.
fn interleave(found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let is_six = found.first().is_some_and(SocketAddr::is_ipv6);
    let (mut first, mut second): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|address| address.is_ipv6() == is_six);
    first.reverse();
    second.reverse();
    let mut all = Vec::new();
    while all.len() < ADDRESSES_MAX && !(first.is_empty() && second.is_empty()) {
        all.extend(first.pop());
        all.extend(second.pop());
    }
    all
}

/// Returns both ends of a new loopback connection.
pub fn socket_pair() -> std::io::Result<(std::net::TcpStream, std::net::TcpStream)> {
    let listener = std::net::TcpListener::bind((std::net::Ipv4Addr::LOCALHOST, 0))?;
    let ours = std::net::TcpStream::connect(listener.local_addr()?)?;
    // Another process may connect to the port first.
    let theirs = loop {
        let (stream, peer) = listener.accept()?;
        if peer == ours.local_addr()? {
            break stream;
        }
    };
    ours.set_nodelay(true)?;
    theirs.set_nodelay(true)?;
    Ok((ours, theirs))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn the_families_take_turns() {
        let parse = |text: &str| text.split(' ').map(|a| a.parse().unwrap()).collect::<Vec<_>>();
        let found = parse("[::1]:1 [::2]:1 [::3]:1 1.1.1.1:1");
        assert_eq!(interleave(found), parse("[::1]:1 1.1.1.1:1 [::2]:1 [::3]:1"));
        assert_eq!(interleave(Vec::new()), []);
    }

    #[test]
    fn cached_addresses_survive_a_dns_failure() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut name = Name::new("127.0.0.1:1".into());
            let known = name.addresses().await.unwrap().to_vec();
            assert_eq!(known, ["127.0.0.1:1".parse().unwrap()]);
            name.asking = Some(tokio::spawn(std::future::pending()));
            assert_eq!(name.addresses().await.unwrap(), known);
            name.asking = Some(tokio::spawn(async { Err(ErrorKind::TimedOut.into()) }));
            assert_eq!(name.addresses().await.unwrap(), known);
        });
    }

    #[test]
    fn an_address_where_nobody_answers_does_not_hold_up_the_next() {
        // With a full accept queue, further connection attempts are silently dropped.
        let (deaf, _held) = deaf();
        let open = TcpListener::bind("127.0.0.1:0").unwrap();
        let addresses = [deaf, open.local_addr().unwrap()];
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let timeout = Duration::from_secs(600);
            let stream = connect(&addresses, timeout).await.unwrap();
            assert_eq!(stream.peer_addr().unwrap(), addresses[1]);
            let error = connect(&addresses[..1], Duration::from_millis(1)).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::TimedOut);
        });
    }

    fn deaf() -> (SocketAddr, (rustix::fd::OwnedFd, Vec<std::net::TcpStream>)) {
        use rustix::net::{AddressFamily, SocketType, bind, getsockname, listen, socket};
        let listener = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        bind(&listener, &"127.0.0.1:0".parse::<SocketAddr>().unwrap()).unwrap();
        listen(&listener, 0).unwrap();
        let address = SocketAddr::try_from(getsockname(&listener).unwrap()).unwrap();
        let connect = || std::net::TcpStream::connect_timeout(&address, Duration::from_millis(200));
        let held = std::iter::from_fn(|| connect().ok()).collect();
        (address, (listener, held))
    }
}

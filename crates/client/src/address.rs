//! The address grammar shared by every flag, variable and setting.
//!
//! `HOST:PORT`, `[::1]:PORT`, `HOST`, `PORT` and `:PORT`, also in quotes or as a URL such as
//! `redis://HOST:PORT`. The caller supplies the part that is left out, or refuses the address.

use crate::environment::unquoted;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};

/// The default host of an address that is only a port.
pub const LOOPBACK: &str = "127.0.0.1";

/// Where clients connect by default.
pub const CLIENT_PORT: u16 = 6379;

/// What precedes the path of a Unix socket.
pub const UNIX: &str = "unix://";

const EXPECTED: &str = "expected HOST:PORT, such as 127.0.0.1:6379";

/// A well-formed, unresolved address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A host name or IP address, in brackets for IPv6.
    pub host: Option<String>,
    /// The port, if one was written.
    pub port: Option<u16>,
    /// It was a URL whose scheme asks for TLS.
    pub wants_tls: bool,
}

impl Address {
    /// Parses one address. An error never repeats the text, which may have a password.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let text = unquoted(text);
        let (scheme, text) = text.split_once("://").unwrap_or(("tcp", text));
        let wants_tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" | "tcp" | "http" => false,
            "rediss" | "valkeys" | "https" => true,
            _ => return Err("expected HOST:PORT, or a URL that begins with redis:// or rediss://"),
        };
        if text.contains('@') {
            return Err("only the redis:// URL of a client port can carry a login");
        }
        let (text, path) = text.split_once('/').unwrap_or((text, ""));
        if !matches!(path, "" | "0") {
            return Err("an address cannot name a database or a path");
        }
        let (host, port) = split(text);
        let port = port.map(str::parse).transpose().map_err(|_| EXPECTED)?;
        let host = Some(host).filter(|host| !host.is_empty()).map(checked_host).transpose()?;
        if host.is_none() && port.is_none() {
            return Err(EXPECTED);
        }
        Ok(Self { host, port, wants_tls })
    }

    /// Returns `HOST:PORT`, using the arguments for missing parts.
    pub fn or(&self, host: &str, port: u16) -> String {
        format!("{}:{}", self.host.as_deref().unwrap_or(host), self.port.unwrap_or(port))
    }

    /// `HOST:PORT` if the address has a port other than 0.
    pub fn with_port(&self, default_host: &str) -> Option<String> {
        self.port.filter(|port| *port > 0).map(|port| self.or(default_host, port))
    }
}

/// The items of a list that is separated by commas, semicolons or white space.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    let items = text.split(|c: char| c == ',' || c == ';' || c.is_whitespace());
    // Quotes may surround the whole list or each item.
    items.map(|item| item.trim_matches(['"', '\''])).filter(|item| !item.is_empty())
}

/// Resolves an address to listen on, which must have a port.
pub fn to_listen(text: &str, default_host: IpAddr) -> Option<SocketAddr> {
    let Address { host, port, .. } = Address::parse(text).ok().filter(|it| !it.wants_tls)?;
    let Some(host) = host else { return Some(SocketAddr::new(default_host, port?)) };
    // `[::]` stands for all addresses, also where the kernel has no IPv6.
    if host == "[::]" && std::net::UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_err() {
        return Some(SocketAddr::from(([0; 4], port?)));
    }
    let addresses: Vec<_> = format!("{host}:{}", port?).to_socket_addrs().ok()?.collect();
    // Local names often resolve to both families; clients try IPv4 first.
    addresses.iter().find(|address| address.is_ipv4()).or(addresses.first()).copied()
}

/// The host, which may be empty, and the port.
fn split(text: &str) -> (&str, Option<&str>) {
    if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'+') {
        return ("", Some(text));
    }
    if text.ends_with(']') || text.parse::<Ipv6Addr>().is_ok() {
        return (text, None);
    }
    text.rsplit_once(':').map_or((text, None), |(host, port)| (host, Some(port)))
}

fn checked_host(host: &str) -> Result<String, &'static str> {
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    let is_name = |text: &str| text.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c));
    let (ip, zone) = bare.split_once('%').unwrap_or((bare, ""));
    if ip.parse::<Ipv6Addr>().is_ok() && is_name(zone) {
        Ok(format!("[{bare}]"))
    } else if is_name(host) {
        Ok(host.to_owned())
    } else {
        Err(EXPECTED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_parts_are_the_callers() {
        for (text, expected) in [
            ("7000", Some("here:7000")),
            ("db1", Some("db1:1")),
            ("::1", Some("[::1]:1")),
            ("[::1]", Some("[::1]:1")),
            ("[fe80::1%2]:7000", Some("[fe80::1%2]:7000")),
            ("REDIS://db1/0", Some("db1:1")),
            ("", None),
            (":", None),
            ("db1:", None),
            ("70000", None),
            ("db1:port", None),
            ("a b:1", None),
            ("$(x):1", None),
            ("redis://db1/3", None),
            ("redis://:secret@db1", None),
            ("unix:///socket", None),
        ] {
            let address = Address::parse(text).ok().map(|address| address.or("here", 1));
            assert_eq!(address.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn an_address_to_listen_on_needs_a_port() {
        let here = IpAddr::from([127, 0, 0, 1]);
        for (text, expected) in [
            (":7000", Some("127.0.0.1:7000")),
            ("0.0.0.0:0", Some("0.0.0.0:0")),
            ("[::1]:7000", Some("[::1]:7000")),
            ("localhost:7000", Some("127.0.0.1:7000")),
            ("localhost", None),
            // TLS needs a certificate, which a scheme does not give.
            ("rediss://127.0.0.1:7000", None),
        ] {
            assert_eq!(to_listen(text, here), expected.map(|text| text.parse().unwrap()), "{text}");
        }
    }
}

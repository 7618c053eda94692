//! Where a node listens for clients, and what it tells them.

use super::ADDRESS;
use super::given::Values;
use quorate_client::address::{self, Address};
use quorate_client::environment;
use quorate_cluster::config::CLIENTS_MAX;
use quorate_cluster::ports::Ports;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::path::PathBuf;

#[derive(Debug, Default)]
pub(crate) struct Listening {
    /// Empty unless `listen` is set.
    pub(crate) addresses: Vec<SocketAddr>,
    /// `listen` names no host, or `localhost`, which some clients resolve to `::1`.
    pub(crate) adds_ipv6_loopback: bool,
    /// The path and the mode.
    pub(crate) unix_socket: Option<(PathBuf, u32)>,
    /// The host and, optionally, the port.
    pub(crate) announced: Option<(String, Option<u16>)>,
    pub(crate) idle_timeout_s: u64,
    pub(crate) clients_max: usize,
    pub(crate) ports: Ports,
    /// As a digest.
    pub(crate) sentinel_password: Option<String>,
    /// The node neither uses nor carries tunnels.
    pub(crate) has_only_direct_links: bool,
}

impl Listening {
    /// Returns the hosts as Redis' `bind` lists them, in which `-` marks an optional one.
    pub(crate) fn hosts(&self, first: SocketAddr) -> String {
        let all = [&first].into_iter().chain(self.addresses.iter().skip(1));
        let mut hosts = Vec::from_iter(all.map(|it| it.ip().to_string()));
        hosts.extend(self.adds_ipv6_loopback.then(|| "-::1".into()));
        hosts.dedup();
        hosts.join(" ")
    }

    pub(super) fn read(values: &Values) -> Result<Self, String> {
        let is_localhost = |text: String| {
            Address::parse(&text).is_ok_and(|it| it.host.is_none_or(|host| host == "localhost"))
        };
        let path =
            values.text("unixsocket").map(|text| environment::path(text.into())).transpose()?;
        let mode = values.get("unixsocketperm", "octal permissions, such as 770", |text| {
            u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777)
        })?;
        let idle_timeout_s = values.get("timeout", "a number of seconds, such as 300", |text| {
            text.trim_end_matches('s').parse::<i32>().ok()?.try_into().ok()
        })?;
        let clients_max = values.get("maxclients", "a positive number, such as 10000", |text| {
            text.parse::<NonZeroU32>().ok().map(|count| count.get() as usize)
        })?;
        let port = |name| {
            values
                .get(name, "a port, such as 26379", |text| text.parse::<u16>().ok())
                .map(Option::unwrap_or_default)
        };
        Ok(Self {
            addresses: values.get("listen", ADDRESS, addresses)?.unwrap_or_default(),
            adds_ipv6_loopback: values.text("listen").is_none_or(is_localhost),
            unix_socket: path.map(|path| (path, mode.unwrap_or(0o700))),
            announced: values.get("announce", "HOST or HOST:PORT", |text| {
                Address::parse(text).ok().and_then(|it| Some((it.host?, it.port)))
            })?,
            idle_timeout_s: idle_timeout_s.unwrap_or(0),
            clients_max: clients_max.unwrap_or(CLIENTS_MAX),
            ports: Ports([port("standalone_port")?, port("sentinel_port")?, port("cluster_port")?]),
            sentinel_password: values
                .text("sentinel_password")
                .filter(|it| !it.is_empty())
                .map(|it| quorate_cluster::users::digest(it.as_bytes())),
            has_only_direct_links: values
                .get("cluster.links", "any or direct", |text| {
                    ["any", "direct"].contains(&text).then_some(text == "direct")
                })?
                .unwrap_or(false),
        })
    }
}

/// Parses one address or a list.
pub(super) fn addresses(text: &str) -> Option<Vec<SocketAddr>> {
    let one = |text: &str| address::to_listen(text, Ipv4Addr::LOCALHOST.into());
    let host = text.trim().parse().ok().map(|ip| SocketAddr::new(ip, address::CLIENT_PORT));
    let all =
        one(text).or(host).map(|it| vec![it]).or_else(|| address::list(text).map(one).collect());
    all.filter(|all| !all.is_empty())
}

pub(crate) fn flag(text: &str) -> Result<String, String> {
    let hint = if text.starts_with(['/', '.']) || text.starts_with("unix:") {
        "; for a path, use --unixsocket"
    } else {
        ""
    };
    addresses(text).map(|_| text.to_owned()).ok_or_else(|| format!("expected {ADDRESS}{hint}"))
}

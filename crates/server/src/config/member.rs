//! Builds this node's entry in the cluster map.

use super::Config;
use quorate_base::ids::NodeId;
use quorate_client::address::{self, Address};
use quorate_cluster::Member;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

/// The default peer port is the client port plus this offset.
pub(crate) const PEER_PORT_OFFSET: u16 = 1_000;

/// A node's relative share of the data. Gateways have weight 0.
const WEIGHT: u32 = 100;

/// A documentation address (RFC 5737), used to look up the default route.
const FAR_AWAY: &str = "192.0.2.1:9";

impl Config {
    /// Returns the address on which to listen for peers, except in a static cluster.
    pub(crate) fn peer_listen(&self) -> Result<SocketAddr, String> {
        let text = &self.cluster_settings.peer_listen;
        if !text.is_empty() {
            return address::to_listen(text, Ipv4Addr::UNSPECIFIED.into())
                .ok_or_else(|| format!("invalid peer_listen '{text}': cannot resolve the host"));
        }
        let port = self.listen.port().checked_add(PEER_PORT_OFFSET).ok_or_else(|| {
            format!("cannot derive a peer port from {}: set --peer-listen ADDR:PORT", self.listen)
        })?;
        let any = if self.listen.is_ipv6() { "::".parse() } else { "0.0.0.0".parse() };
        Ok(SocketAddr::new(any.expect("an address"), port))
    }

    /// Builds this node's map entry. `known` is its current entry, and `way` is the local address
    /// of the route to a peer.
    pub(crate) fn member(
        &self,
        directory: NodeId,
        known: Option<&Member>,
        way: Option<IpAddr>,
    ) -> Result<Member, String> {
        let listen = self.peer_listen()?;
        let way = way.or_else(way_out);
        let peer_address = self.advertised(listen, known, way)?;
        let client_address = self.client_address(Some(&peer_address));
        let or_known = |text: &str, of: fn(&Member) -> &String| match known {
            Some(known) if text.is_empty() => of(known).clone(),
            _ => text.to_owned(),
        };
        let name = match or_known(&self.name, |known| &known.name) {
            name if name.is_empty() => machine_name(),
            name => name,
        };
        Ok(Member {
            name,
            peer_address,
            client_address,
            region: or_known(&self.region, |known| &known.region),
            zone: or_known(&self.zone, |known| &known.zone),
            version: env!("CARGO_PKG_VERSION").into(),
            directory,
            weight: if self.stateless { 0 } else { WEIGHT },
            ..Member::default()
        })
    }

    /// Returns the address that clients are told. A wildcard listener uses the host of its peer address.
    pub(crate) fn client_address(&self, peer_address: Option<&str>) -> String {
        match (&self.listening.announced, peer_address.and_then(|it| Address::parse(it).ok()?.host))
        {
            (Some((host, port)), _) => format!("{host}:{}", port.unwrap_or(self.listen.port())),
            (None, Some(host)) if self.listen.ip().is_unspecified() => {
                format!("{host}:{}", self.listen.port())
            }
            (None, _) => self.listen.to_string(),
        }
    }

    /// Returns the `HOST:PORT` at which peers reach this node.
    fn advertised(
        &self,
        listen: SocketAddr,
        known: Option<&Member>,
        way: Option<IpAddr>,
    ) -> Result<String, String> {
        let given = Some(&self.advertise).filter(|text| !text.is_empty());
        let given = given.map(|text| Address::parse(text)).transpose();
        let given = given.map_err(|why| format!("invalid advertise: {why}"))?;
        let port = given.as_ref().and_then(|given| given.port).unwrap_or(listen.port());
        if let Some(host) = given.and_then(|given| given.host) {
            return Ok(format!("{host}:{port}"));
        }
        if !listen.ip().is_unspecified() {
            let mut own = listen;
            own.set_port(port);
            return Ok(own.to_string());
        }
        let known = known.and_then(|known| known.peer_address.rsplit_once(':'));
        // Keep a host name, which was configured earlier. Keep an IP address while it is local.
        let is_here = |host: &str| {
            let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
            ip.map_or(true, |ip| UdpSocket::bind((ip, 0)).is_ok())
        };
        Ok(match (known, way) {
            // No route means that the network is not up yet.
            (Some((host, _)), way) if way.is_none() || is_here(host) => format!("{host}:{port}"),
            (_, Some(ip)) => SocketAddr::new(ip, port).to_string(),
            (_, None) => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port).to_string(),
        })
    }
}

/// Returns the local address of the default route. Sends no packet.
fn way_out() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(FAR_AWAY).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

fn machine_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    match name.parse::<NodeId>() {
        Ok(number) => format!("node-{number}"),
        Err(_) if name.is_empty() => "node".into(),
        Err(_) => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(listen: &str, peer_listen: &str, advertise: &str, known: &str) -> String {
        let mut config = Config { listen: listen.parse().unwrap(), ..Config::default() };
        config.cluster_settings.peer_listen = peer_listen.into();
        config.advertise = advertise.into();
        let known = Member { peer_address: known.into(), ..Member::default() };
        let known = Some(&known).filter(|known| !known.peer_address.is_empty());
        let way = Some("10.9.8.7".parse().unwrap());
        let member = config.member(1, known, way).unwrap();
        format!("{} {}", member.peer_address, member.client_address)
    }

    #[test]
    fn a_node_is_reached_where_it_says_or_where_it_faces_the_others() {
        for (listen, peer_listen, advertise, known, expected) in [
            ("127.0.0.1:6379", "", "", "", "10.9.8.7:7379 127.0.0.1:6379"),
            ("0.0.0.0:6379", "", "", "", "10.9.8.7:7379 10.9.8.7:6379"),
            ("0.0.0.0:6379", "10.1.1.1:99", "", "", "10.1.1.1:99 10.1.1.1:6379"),
            ("0.0.0.0:6379", "", "db1", "", "db1:7379 db1:6379"),
            ("0.0.0.0:6379", "", "db1:5", "", "db1:5 db1:6379"),
            ("0.0.0.0:6379", "", "5", "", "10.9.8.7:5 10.9.8.7:6379"),
            ("0.0.0.0:6379", "", "tcp://db1:5\r", "", "db1:5 db1:6379"),
            ("0.0.0.0:6379", "", "::1", "", "[::1]:7379 [::1]:6379"),
            ("0.0.0.0:6380", "", "", "db1:7379", "db1:7380 db1:6380"),
            ("0.0.0.0:6379", "", "", "127.0.0.1:7379", "127.0.0.1:7379 127.0.0.1:6379"),
            ("0.0.0.0:6379", "", "", "192.0.2.77:7379", "10.9.8.7:7379 10.9.8.7:6379"),
        ] {
            assert_eq!(address(listen, peer_listen, advertise, known), expected, "{known}");
        }
    }

    #[test]
    fn a_node_that_starts_before_its_network_keeps_its_address() {
        let config = Config::default();
        let listen = config.peer_listen().unwrap();
        let known = Member { peer_address: "192.0.2.77:7379".into(), ..Member::default() };
        let advertised = |known| config.advertised(listen, known, None).unwrap();
        assert_eq!(advertised(Some(&known)), "192.0.2.77:7379");
        assert_eq!(advertised(None), "127.0.0.1:7379");
    }

    #[test]
    fn omitted_settings_keep_their_stored_values() {
        let known = Member { name: "a".into(), zone: "z".into(), ..Member::default() };
        let config = Config { region: "eu".into(), ..Config::default() };
        let member = config.member(1, Some(&known), None).unwrap();
        assert_eq!((&*member.name, &*member.region, &*member.zone), ("a", "eu", "z"));
        assert!(!Config::default().member(1, None, None).unwrap().name.is_empty());
    }
}

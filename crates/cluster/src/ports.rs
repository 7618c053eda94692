//! The client ports of a node. Each optional port imitates one kind of Redis server.

/// The kind of server that a client sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Port {
    /// All kinds at once, as far as they agree.
    #[default]
    Main,
    /// One server that has all keys and clients.
    Standalone,
    /// A sentinel, which has no data.
    Sentinel,
    /// A node of Redis Cluster.
    Cluster,
}

/// The numbers of a node's optional ports, in the order of [`Ports::KINDS`]; 0 if one is not open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ports(pub [u16; 3]);

impl Ports {
    /// The optional ports.
    pub const KINDS: [Port; 3] = [Port::Standalone, Port::Sentinel, Port::Cluster];

    /// Returns the open ports.
    pub fn iter(self) -> impl Iterator<Item = (Port, u16)> {
        Self::KINDS.into_iter().zip(self.0).filter(|it| it.1 != 0)
    }

    /// Returns the number of an optional port, if it is open.
    pub fn number(self, port: Port) -> Option<u16> {
        self.iter().find(|it| it.0 == port).map(|it| it.1)
    }

    /// Returns the port of a connection with this local address.
    pub fn of(self, address: &str) -> Port {
        let number = address.rsplit(':').next().and_then(|it| it.parse().ok());
        self.iter().find(|it| Some(it.1) == number).map_or(Port::Main, |it| it.0)
    }
}

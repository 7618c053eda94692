//! Settings of a static cluster and of peer connections.

use quorate_base::ids::NodeId;
use quorate_client::address::{self, Address, LOOPBACK};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The most nodes in a static cluster. Each replicates every shard, and writes wait for a majority.
const NODES_MAX: usize = 9;

const DEFAULT_NAME: &str = "quorate";

/// Raw settings of the `[cluster]` table.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterSettings {
    pub(crate) name: String,
    pub(crate) node: NodeId,
    /// `ID=HOST:PORT` of every node, separated by commas or white space.
    pub(crate) peers: String,
    pub(crate) peer_listen: String,
    /// PEM files for peer TLS: certificate, key and CA.
    pub(crate) peer_cert: PathBuf,
    pub(crate) peer_key: PathBuf,
    pub(crate) peer_ca: PathBuf,
}

impl ClusterSettings {
    /// Returns the certificate, key and CA files. Fails unless all or none are set.
    pub(crate) fn certificates(&self) -> Result<Option<[&Path; 3]>, String> {
        let files = [&self.peer_cert, &self.peer_key, &self.peer_ca].map(PathBuf::as_path);
        match files.iter().filter(|file| file.as_os_str().is_empty()).count() {
            0 => Ok(Some(files)),
            3 => Ok(None),
            _ => Err("give all three of --peer-cert, --peer-key and --peer-ca, or none".into()),
        }
    }
}

/// The validated settings of a static cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    pub(crate) name: String,
    /// This node.
    pub(crate) node: NodeId,
    /// `HOST:PORT` on which this node listens for peers.
    pub(crate) listen: String,
    /// The peer address of every node, including this one.
    pub peers: BTreeMap<NodeId, String>,
}

impl Cluster {
    /// Validates `settings`; `None` if they describe no static cluster.
    pub(crate) fn new(settings: &ClusterSettings) -> Result<Option<Self>, String> {
        // White space separates peers, except around their `=`.
        let peers = settings.peers.split('=').map(str::trim).collect::<Vec<_>>().join("=");
        let peers: Vec<&str> = address::list(&peers).collect();
        let node = settings.node;
        if peers.is_empty() {
            if node != 0 || !settings.name.is_empty() {
                return Err("a static cluster needs the same peer list on every node: give \
                     --peers 1=HOST:PORT,2=HOST:PORT,3=HOST:PORT. For a standalone node or with \
                     --join, omit --node and --cluster"
                    .into());
            }
            return Ok(None);
        }
        if node == 0 {
            return Err("--peers needs --node: give this node's id in the list, 1 or higher".into());
        }
        let peers = parse_peers(&peers)?;
        let Some(own) = peers.get(&node) else {
            return Err(format!(
                "node {node} is not among the peers ({}): the list must include this node",
                ids(&peers)
            ));
        };
        if peers.len() < 2 {
            return Err("a static cluster needs at least two nodes, preferably three; omit \
                 --node and --peers for a standalone node"
                .into());
        }
        if peers.len() > NODES_MAX {
            return Err(format!("too many peers: {}; the maximum is {NODES_MAX}", peers.len()));
        }
        let listen = match settings.peer_listen.as_str() {
            "" => own.clone(),
            listen => listen.to_owned(),
        };
        let name = match settings.name.as_str() {
            "" => DEFAULT_NAME.to_owned(),
            name => name.to_owned(),
        };
        Ok(Some(Self { name, node, listen, peers }))
    }

    /// The ids of all nodes, ascending.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.peers.keys().copied().collect()
    }

    /// Returns a warning if the number of nodes is even.
    pub(crate) fn warning(&self) -> Option<String> {
        let nodes = self.peers.len();
        let spare = (nodes - 1) / 2;
        let same = nodes - 1;
        nodes.is_multiple_of(2).then(|| match spare {
            0 => "a cluster of 2 nodes stops accepting commands when either fails, so it is \
                 less available than a single node; 3 nodes tolerate one failure"
                .into(),
            _ => format!(
                "a cluster of {nodes} nodes tolerates the loss of {spare}, the same as a \
                 cluster of {same}: an even number adds work but no fault tolerance"
            ),
        })
    }
}

fn parse_peers(peers: &[&str]) -> Result<BTreeMap<NodeId, String>, String> {
    let mut map = BTreeMap::new();
    for peer in peers {
        let wrong = |why: &str| format!("invalid peer '{peer}': {why}");
        let (id, address) = peer.split_once('=').ok_or_else(|| wrong("expected ID=HOST:PORT"))?;
        let id: NodeId = id.trim().parse().map_err(|_| wrong("the id is not a number"))?;
        if id == 0 {
            return Err(wrong("ids start at 1"));
        }
        let address = Address::parse(address.trim_matches(['"', '\''])).map_err(wrong)?;
        let address = address.with_port(LOOPBACK).ok_or_else(|| wrong("expected HOST:PORT"))?;
        if let Some((other, _)) = map.iter().find(|(_, known)| **known == address) {
            return Err(wrong(&format!("node {other} has the same address")));
        }
        if map.insert(id, address).is_some() {
            return Err(wrong(&format!("another peer has the id {id}")));
        }
    }
    Ok(map)
}

/// Parses `peer_listen`. A bare port binds all interfaces.
pub(super) fn peer_listen(text: &str) -> Option<String> {
    let address = Address::parse(text).ok()?;
    Some(address.or("0.0.0.0", address.port?))
}

fn ids(peers: &BTreeMap<NodeId, String>) -> String {
    peers.keys().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(node: NodeId, peers: &str, listen: &str) -> Result<Option<Cluster>, String> {
        Cluster::new(&ClusterSettings {
            name: String::new(),
            node,
            peers: peers.into(),
            peer_listen: listen.into(),
            ..ClusterSettings::default()
        })
    }

    #[test]
    fn peers_name_every_node() {
        let three = "1=a:7001, 2=b:7001,3=[::1]:7001,";
        let got = cluster(2, three, "").unwrap().unwrap();
        assert_eq!((got.nodes(), got.listen.as_str()), (vec![1, 2, 3], "b:7001"));
        assert_eq!((got.name.as_str(), got.warning()), ("quorate", None));
        assert_eq!(cluster(2, three, "0.0.0.0:7001").unwrap().unwrap().listen, "0.0.0.0:7001");
        assert_eq!(cluster(0, "", "").unwrap(), None);
    }

    #[test]
    fn invalid_peer_lists_are_rejected_with_the_reason() {
        for (node, peers, listen, reason) in [
            (4, "1=a:1,2=b:1,3=c:1", "", "node 4 is not among the peers (1, 2, 3)"),
            (0, "1=a:1,2=b:1,3=c:1", "", "--peers needs --node"),
            (1, "", "", "--peers"),
            (1, "1=a:1,1=b:1", "", "another peer has the id 1"),
            (1, "1=a:1,2=a:1", "", "same address"),
            (1, "1=a:1", "", "at least two nodes"),
            (1, "1=a:1,0=b:1", "", "ids start at 1"),
            (1, "1=a:1,b:1", "", "ID=HOST:PORT"),
            (1, "1=a:1,x=b:1", "", "not a number"),
            (1, "1=a:1,2=b", "", "HOST:PORT"),
        ] {
            let error = cluster(node, peers, listen).unwrap_err();
            assert!(error.contains(reason), "'{reason}' is missing: {error}");
        }
    }

    #[test]
    fn peer_listen_takes_an_address_or_a_port() {
        assert_eq!(peer_listen("7001").as_deref(), Some("0.0.0.0:7001"));
        assert_eq!(peer_listen("a:7001").as_deref(), Some("a:7001"));
        assert_eq!(peer_listen("a"), None);
    }

    #[test]
    fn certificates_belong_together() {
        let mut settings = ClusterSettings::default();
        assert_eq!(settings.certificates(), Ok(None));
        (settings.peer_cert, settings.peer_key) = ("a".into(), "b".into());
        assert!(settings.certificates().is_err());
        settings.peer_ca = "c".into();
        assert_eq!(settings.certificates(), Ok(Some(["a", "b", "c"].map(Path::new))));
    }

    #[test]
    fn an_even_number_of_nodes_is_explained() {
        let two = cluster(1, "1=a:1,2=b:1", "").unwrap().unwrap().warning().unwrap();
        assert!(two.contains("3 nodes tolerate"), "{two}");
        let four = cluster(1, "1=a:1,2=b:1,3=c:1,4=d:1", "").unwrap().unwrap().warning().unwrap();
        assert!(four.contains("the same as a cluster of 3"), "{four}");
    }
}

//! Finds client addresses that other machines cannot use.

use super::Survey;
use quorate_base::ids::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

impl Survey {
    /// Returns the nodes that advertise a loopback client address in a multi-machine cluster.
    pub(crate) fn loopback_addresses(&self) -> BTreeMap<NodeId, String> {
        let (mut hosts, mut reported) = (BTreeSet::new(), BTreeMap::new());
        for member in self.members().iter().filter(|member| !member.gateway) {
            hosts.insert(host(&member.address));
            reported.insert(member.node, member.client_address.clone());
        }
        for peer in self.answers().flat_map(|facts| &facts.peers) {
            hosts.extend(peer.address.as_deref().map(host));
            if let Some(address) = &peer.client_address {
                reported.insert(peer.node, address.clone());
            }
        }
        for facts in self.answers().filter(|facts| facts.node != 0) {
            reported.insert(facts.node, facts.client_address.clone());
        }
        // A loopback peer address means that the nodes share a machine.
        if hosts.len() < 2 || hosts.iter().any(|host| is_local(host)) {
            return BTreeMap::new();
        }
        // Clients are not sent to a gateway, which leads nothing.
        let is_gateway = |node: NodeId| self.member(node).is_some_and(|member| member.gateway);
        reported.retain(|node, address| is_local(host(address)) && !is_gateway(*node));
        reported
    }
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

fn is_local(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

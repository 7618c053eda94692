//! The banner and the warnings that a node prints when it is ready.

use crate::cluster_identity::ClusterMembership;
use crate::config::{Cluster, Config, PlainText};
use crate::datadir::DataDir;
use crate::membership;
use crate::serve::Node;
use quorate_base::text::printable;
use quorate_client::args::Durability;
use std::io::Write as _;
use std::net::SocketAddr;
use std::time::Instant;

/// Prints the startup banner.
pub(super) fn announce(config: &Config, dir: &DataDir, node: &Node, started: Instant) {
    let durability = describe_durability(config.durability, node.cluster.is_empty());
    let tls = config.client_tls().ok().flatten();
    let needs_certificate = tls.as_ref().is_some_and(|it| it.ca.is_some());
    let tls_options = match tls {
        Some(_) if needs_certificate => " --tls --cacert CA.pem --cert CLIENT.pem --key CLIENT.key",
        Some(tls) if tls.plain_text == PlainText::Refused => " --tls --cacert CA.pem",
        _ => "",
    };
    let mut out = std::io::stdout().lock();
    let _ = writeln!(
        out,
        "\n  Quorate {version}\n\n{cluster}  listening   {listen}\n{http}  data        \
         {data}\n  durability  {durability}\n  memory      {memory}\n  workers     {workers}\n  keys        {keys}, recovered in {ms} ms\
         {replayed}\n\n  Try it:     redis-cli -p {port}{tls_options} set greeting hello\n  or:         quorate cli -p {port}{tls_options}\n  Stop it:    Ctrl-C\n",
        version = env!("CARGO_PKG_VERSION"),
        cluster = node.cluster,
        listen = config
            .listening
            .addresses
            .iter()
            .skip(1)
            .map(ToString::to_string)
            .chain(config.listening.unix_socket.iter().map(|it| it.0.display().to_string()))
            .fold(config.listen.to_string(), |all, it| all + ", " + &it),
        http = introduce_http(config),
        data = dir.path.display(),
        memory = node.memory,
        workers = node.inboxes.len(),
        keys = node.keys,
        ms = started.elapsed().as_millis(),
        replayed = if node.replayed > 0 {
            format!(" ({} journal entries replayed)", node.replayed)
        } else {
            String::new()
        },
        port = config.listen.port(),
    );
    tracing::info!(listen = %config.listen, data = %dir.path.display(), memory = %node.memory,
        keys = node.keys, cut_bytes = node.cut_bytes, "ready");
    let exposed = |address: &SocketAddr| exposure(*address, config.is_protected, needs_certificate);
    for warning in config.listening.addresses.iter().filter(|_| node.is_open).filter_map(exposed) {
        tracing::warn!("{warning}");
    }
}

/// Formats the banner's dashboard lines.
fn introduce_http(config: &Config) -> String {
    let Some(address) = config.http else {
        return "  page        off; --http 9121 serves the dashboard at http://127.0.0.1:9121/\n"
            .into();
    };
    let has_tls = config.client_tls().is_ok_and(|tls| tls.is_some());
    let scheme = if has_tls { "https" } else { "http" };
    format!(
        "  page        {scheme}://{address}/\n  watching    http://{address}/metrics, /health\n"
    )
}

/// Returns the warning for an address of a node without a password.
fn exposure(listen: SocketAddr, is_protected: bool, needs_certificate: bool) -> Option<String> {
    if listen.ip().is_loopback() {
        None
    } else if is_protected {
        Some(format!(
            "protected mode: {listen} refuses other machines, because no password is set. Set one \
             with --requirepass-file FILE (docs/users.md), or accept the risk with --protected-mode no"
        ))
    } else {
        (!needs_certificate).then(|| {
            format!(
                "anyone who can reach {listen} can read and change everything: no password is set. \
                 Set one with --requirepass-file FILE or ACL SETUSER default resetpass '>PASSWORD' \
                 (docs/users.md), or listen on 127.0.0.1"
            )
        })
    }
}

/// Formats the banner's lines for a static cluster.
pub(super) fn introduce(cluster: &Cluster) -> String {
    let mut text = format!("  node        {} of cluster '{}'\n", cluster.node, cluster.name);
    for (at, (node, address)) in cluster.peers.iter().enumerate() {
        let title = if at == 0 { "peers" } else { "" };
        let own = if *node == cluster.node {
            format!(" (this node, bound to {})", cluster.listen)
        } else {
            String::new()
        };
        text += &format!("  {title:<12}{node} at {address}{own}\n");
    }
    text
}

/// Formats the banner's lines for a member of a cluster with a map.
pub(super) fn introduce_member(start: &membership::Start) -> String {
    let ClusterMembership { node, map, .. } = &start.belongs;
    let own = &start.own;
    let nodes = map.nodes.len();
    format!(
        "  node        {node} '{}' of {nodes} in cluster '{}'\n  peers       at {}\n",
        printable(&own.name),
        printable(&map.name),
        own.peer_address
    )
}

/// Formats the write guarantee for the banner.
fn describe_durability(durability: Durability, is_standalone: bool) -> &'static str {
    match (durability, is_standalone) {
        (Durability::Sync, true) => "sync     every write is on disk before its reply",
        (Durability::Sync, false) => {
            "sync     every strong write is on disk at a majority of its replicas before its \
             reply"
        }
        (Durability::Relaxed, true) => "relaxed  writes are on disk within a second of their reply",
        (Durability::Relaxed, false) => "sync     (relaxed is not available in a cluster)",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_everybody_can_use_says_so() {
        let warned_at =
            |listen: &str, is_protected| exposure(listen.parse().unwrap(), is_protected, false);
        assert!(warned_at("0.0.0.0:6379", false).unwrap().contains("can reach 0.0.0.0:6379"));
        assert!(warned_at("192.0.2.1:6379", true).unwrap().contains("refuses other machines"));
        assert_eq!([warned_at("127.0.0.1:6379", true), warned_at("[::1]:1", false)], [None, None]);
        assert_eq!(exposure("0.0.0.0:6379".parse().unwrap(), false, true), None);
    }

    #[test]
    fn the_banner_promises_a_majority_of_replicas_not_of_nodes() {
        let cluster = describe_durability(Durability::Sync, false);
        assert!(cluster.contains("a majority of its replicas"), "{cluster}");
        assert!(!cluster.contains("nodes"), "{cluster}");
        assert!(!describe_durability(Durability::Sync, true).contains("replicas"));
    }
}

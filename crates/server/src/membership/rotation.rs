//! A node's part in a rotation of the cluster's authority: it starts one for a client, reports the
//! progress, and confirms each phase that it has carried out. `quorate_cluster::ca` defines
//! the phases.

use super::{Client, MembershipThread, State, Waiting, hex};
use crate::tls::{Authority, Tls};
use quorate_base::ids::NodeId;
use quorate_cluster::ClusterMap;
use quorate_drivers::membership::MembershipDriver;
use quorate_resp::{Proto, Reply};
use std::time::Duration;

/// How often a node that owes a confirmation checks whether it can send it.
pub(super) const CONFIRM_POLL: Duration = Duration::from_millis(100);

const OWN_CERTIFICATES: &str = "This cluster uses your own certificates (--peer-cert), so it cannot \
                                replace their authority. Replace the files on every node, then \
                                restart the nodes one at a time";

impl MembershipThread {
    /// `QUORATE CLUSTER ROTATE-CA`.
    pub(super) fn start_rotation(&mut self, client: Client) {
        if self.brought.is_some() {
            return self.refuse(client, OWN_CERTIFICATES);
        }
        match Authority::new() {
            Ok(authority) => self.drive(|driver, now, notices| {
                driver.start_rotation(
                    now,
                    Waiting::Rotation(client),
                    authority.to_secrets(),
                    notices,
                );
            }),
            Err(error) => self.refuse(client, &error.to_string()),
        }
    }

    /// `QUORATE CLUSTER ROTATE-CA STATUS`.
    pub(super) fn report_rotation(&self, client: Client, proto: Proto) {
        let State::Member(member) = &self.state else {
            unreachable!("a worker asks only in a cluster")
        };
        if self.brought.is_some() {
            return self.refuse(client, OWN_CERTIFICATES);
        }
        let is_reachable =
            |node| node == member.driver.node() || self.around.observed.is_linked(node);
        let has_secret = self.config.description.is_some();
        self.reply(client, status(member.driver.map(), is_reachable, has_secret, proto));
    }

    /// Confirms the current phase. Its map and certificate are on disk and in use by the time the
    /// driver knows the map, so only links of the old authority can still be in the way.
    pub(super) fn confirm_rotation(&mut self) {
        let State::Member(member) = &self.state else { return };
        if !matches!(&member.tls, Tls::Issued(issued) if issued.has_retired_links()) {
            self.drive(MembershipDriver::confirm_rotation);
        }
    }
}

/// Whether a node has to revise its certificate and its trust when it goes from `old` to `new`.
pub(super) fn changes_credentials(old: &ClusterMap, new: &ClusterMap) -> bool {
    (old.ca.step(), &old.secrets) != (new.ca.step(), &new.secrets)
}

pub(super) fn log_phase(map: &ClusterMap) {
    let generation = map.ca.generation;
    match map.ca.step() {
        Some(step) => tracing::info!("CA rotation {generation}: phase '{}'", step.phase.name()),
        None => tracing::info!("CA rotation {generation} is complete"),
    }
}

fn status(
    map: &ClusterMap,
    is_reachable: impl Fn(NodeId) -> bool,
    has_secret: bool,
    proto: Proto,
) -> Vec<u8> {
    let names = |is_listed: &dyn Fn(NodeId) -> bool| -> Vec<&str> {
        let listed = map.nodes.iter().filter(|(node, _)| is_listed(**node));
        listed.map(|(_, member)| member.name.as_str()).collect()
    };
    let fingerprint = Authority::from_secrets(&map.secrets).map(|signer| signer.fingerprint());
    let mut out = Vec::new();
    let mut reply = Reply::new(&mut out, proto);
    reply.map(6);
    reply.bulk(b"generation");
    reply.int(map.ca.generation as i64);
    reply.bulk(b"phase");
    reply.bulk(map.ca.step().map_or("none", |step| step.phase.name()).as_bytes());
    reply.bulk(b"fingerprint");
    reply.bulk(hex(&fingerprint.unwrap_or_default()).as_bytes());
    for (field, names) in [
        ("waiting", names(&|node| map.ca.waits_for(node))),
        ("unreachable", names(&|node| !is_reachable(node))),
    ] {
        reply.bulk(field.as_bytes());
        reply.array(names.len());
        names.iter().for_each(|name| reply.bulk(name.as_bytes()));
    }
    reply.bulk(b"secret");
    reply.bulk(if has_secret { b"yes" } else { b"no" });
    out
}

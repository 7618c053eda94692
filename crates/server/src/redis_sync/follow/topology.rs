//! The primaries of a Redis Cluster and their slots, from `CLUSTER NODES`.

use super::login::Login;
use super::server::{Server, in_parallel};
use crate::redis_sync::target::field;
use quorate_base::slot::slot_of;
use quorate_cluster::source_record::address_of;
use quorate_resp::ErrorCode;
use quorate_resp::Value;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Primaries of a followed Redis Cluster. Each takes two threads and a queue.
/// At the bound: the cluster is not followed, and the log says why.
const PRIMARIES_MAX: usize = 256;

/// How long a primary may take to answer `CLUSTER NODES`.
/// At the bound: it counts as unreachable for this poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// One node's view of its cluster.
#[derive(Clone, Debug)]
pub(super) struct Topology {
    /// Those that own slots, in the order of their slots.
    pub(super) primaries: Vec<Primary>,
    /// The id of the node whose view it is.
    author: String,
    /// The ids of all nodes.
    ids: BTreeSet<String>,
    /// The addresses of the other nodes that it does not know to have failed.
    peers: BTreeSet<String>,
    /// The node is importing or exporting a slot. Other nodes do not report that.
    is_migrating: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Primary {
    pub(super) address: String,
    id: String,
    /// Rises with each failover.
    epoch: u64,
    slots: Vec<RangeInclusive<u16>>,
}

impl Primary {
    pub(super) fn owns(&self, key: &[u8]) -> bool {
        let slot = slot_of(key);
        self.slots.iter().any(|range| range.contains(&slot))
    }

    /// Whether `view` came from this primary, and not from another node that now has its address.
    pub(super) fn is_author_of(&self, view: &Topology) -> bool {
        view.author == self.id && view.is_from_primary()
    }
}

impl Topology {
    /// `None` if the server is not in cluster mode.
    pub(super) fn query(server: &mut Server) -> Result<Option<Self>, String> {
        match server.call(&["CLUSTER", "NODES"])? {
            Value::Bulk(text) => {
                let topology = Self::parse(
                    &String::from_utf8_lossy(&text),
                    &server.address,
                    server.channel.uses_tls(),
                );
                topology.map(Some).ok_or_else(|| "its reply to CLUSTER NODES is malformed".into())
            }
            Value::Error(why) if why.contains("cluster support disabled") => Ok(None),
            // A replication user may lack the permission, or the command is renamed. HELLO needs none.
            Value::Error(why)
                if matches!(ErrorCode::of(&why), ErrorCode::NoPerm | ErrorCode::Err) =>
            {
                if field(&server.call(&["HELLO", "2"])?, "mode") == Some(b"cluster") {
                    return Err(format!("following a Redis Cluster needs CLUSTER NODES: {why}"));
                }
                Ok(None)
            }
            Value::Error(why) => Err(super::server::refusal(&why)),
            _ => Ok(None),
        }
    }

    /// Fails unless every primary is reachable and has the same view.
    pub(super) fn confirm(&self, login: &Login) -> Result<(), String> {
        let count = self.primaries.len();
        if !(1..=PRIMARIES_MAX).contains(&count) {
            return Err(format!(
                "the Redis Cluster has {count} primaries with slots: expected 1 to {PRIMARIES_MAX}"
            ));
        }
        poll(self.addresses(), login)
            .into_iter()
            .try_for_each(|view| self.clone().merge(view?.as_ref()))
    }

    /// Returns it with the failovers and new addresses that `seed` or any reachable primary reports, or
    /// fails with another change. If none of them answers, it asks the replicas.
    pub(super) fn refreshed(&self, seed: &str, login: &Login) -> Result<Self, String> {
        let mut next = self.clone();
        let polled = Vec::from_iter(self.addresses().chain([seed]));
        let (mut views, mut settled) = (Vec::new(), BTreeSet::new());
        for (at, answer) in poll(polled.iter().copied(), login).into_iter().enumerate() {
            let Ok(view) = answer else { continue };
            let primary = self.primaries.get(at);
            let is_member = view.as_ref().is_some_and(|it| self.is_from_member(it));
            // The seed's address may have been given to another server.
            if is_member || primary.is_some() {
                next.merge(view.as_ref())?;
            }
            if let Some(view) = view.filter(|_| is_member) {
                settled.extend(primary.filter(|it| it.is_author_of(&view)).map(|it| it.id.clone()));
                views.push(view);
            }
        }
        if views.is_empty() {
            views = next.ask_peers(&polled, login)?;
        } else {
            next.take_members(&views);
        }
        next.relocate(&views, &settled, login);
        Ok(next)
    }

    /// Replaces the known nodes with those that the `views` list.
    fn take_members(&mut self, views: &[Self]) {
        self.ids = views.iter().flat_map(|it| &it.ids).cloned().collect();
        self.peers = views.iter().flat_map(|it| &it.peers).cloned().collect();
    }

    /// Returns the views of the members that were not `asked` yet. It merges those of primaries, since a
    /// replica's may be outdated.
    fn ask_peers(&mut self, polled: &[&str], login: &Login) -> Result<Vec<Self>, String> {
        let peers = self.peers.iter().map(String::as_str).filter(|it| !polled.contains(it));
        let peers = Vec::from_iter(peers);
        let answers = peers.chunks(PRIMARIES_MAX).flat_map(|it| poll(it.iter().copied(), login));
        let views =
            Vec::from_iter(answers.flatten().flatten().filter(|it| self.is_from_member(it)));
        for view in views.iter().filter(|view| view.is_from_primary()) {
            self.merge(Some(view))?;
        }
        Ok(views)
    }

    fn is_from_primary(&self) -> bool {
        self.primaries.iter().any(|it| it.id == self.author)
    }

    /// Whether a node of this cluster gave the view. One that was reset keeps its own id, and may serve
    /// another cluster.
    fn is_from_member(&self, view: &Self) -> bool {
        view.ids.intersection(&self.ids).any(|id| *id != view.author)
            || self.primaries.iter().any(|it| it.is_author_of(view))
    }

    /// Gives each primary whose id is not `settled` another address from the `views`, if it answers there.
    /// A node that restarts elsewhere keeps its id and epoch, so the views alone do not say which is newer.
    fn relocate(&mut self, views: &[Self], settled: &BTreeSet<String>, login: &Login) {
        for primary in self.primaries.iter_mut().filter(|it| !settled.contains(&it.id)) {
            let listed = views.iter().flat_map(|view| &view.primaries);
            let moved = listed.filter(|it| it.id == primary.id && it.address != primary.address);
            let addresses = BTreeSet::from_iter(moved.map(|it| it.address.as_str()));
            let mut answers = addresses.iter().zip(poll(addresses.iter().copied(), login));
            let found =
                answers.find(|it| matches!(&it.1, Ok(Some(view)) if primary.is_author_of(view)));
            if let Some((address, _)) = found {
                primary.address = (*address).to_owned();
            }
        }
    }

    /// Takes over the newer primaries of a view. During a failover a view may lack some.
    pub(super) fn merge(&mut self, view: Option<&Self>) -> Result<(), String> {
        let view = view.ok_or(CHANGED)?;
        if view.is_migrating {
            return Err(MIGRATING.into());
        }
        for theirs in &view.primaries {
            let ours =
                self.primaries.iter_mut().find(|it| it.slots == theirs.slots).ok_or(CHANGED)?;
            if theirs.epoch > ours.epoch {
                *ours = theirs.clone();
            }
        }
        Ok(())
    }

    fn addresses(&self) -> impl Iterator<Item = &str> {
        self.primaries.iter().map(|it| it.address.as_str())
    }

    /// Lines are `id ip:port@bus,hostname flags primary ping pong epoch link slot…`.
    fn parse(text: &str, queried: &str, uses_tls: bool) -> Option<Self> {
        let mut topology = Self {
            primaries: Vec::new(),
            author: String::new(),
            ids: BTreeSet::new(),
            peers: BTreeSet::new(),
            is_migrating: false,
        };
        for line in text.lines() {
            let words: Vec<&str> = line.split_ascii_whitespace().collect();
            let [id, address, flags, _, _, _, epoch, _, ref ranges @ ..] = words[..] else {
                return None;
            };
            let mut slots = Vec::new();
            for range in ranges {
                if range.starts_with('[') {
                    topology.is_migrating = true;
                } else {
                    let (first, last) = range.split_once('-').unwrap_or((range, range));
                    slots.push(first.parse().ok()?..=last.parse().ok()?);
                }
            }
            let has_flag = |name| flags.split(',').any(|flag| flag == name);
            let is_myself = has_flag("myself");
            // Certificates name hosts.
            let name = address.split(',').nth(1).filter(|name| uses_tls && !name.is_empty());
            let address = match address.split(['@', ',']).next()?.rsplit_once(':')? {
                // A node that has met no other does not know its own address.
                ("", _) if is_myself => queried.to_owned(),
                (host, port) => address_of(name.unwrap_or(host), port.parse().ok()?),
            };
            if !["myself", "fail", "noaddr"].into_iter().any(has_flag) {
                topology.peers.insert(address.clone());
            }
            topology.ids.insert(id.into());
            if is_myself {
                topology.author = id.into();
            }
            if slots.is_empty() {
                continue;
            }
            topology.primaries.push(Primary {
                address,
                id: id.into(),
                epoch: epoch.parse().ok()?,
                slots,
            });
        }
        topology.primaries.sort_by_key(|primary| *primary.slots[0].start());
        Some(topology)
    }
}

/// Returns the new address or the successor of each of the `followed` primaries, if it has one.
/// It asks those that `can_answer`, or else the `seed`, and then all nodes that they list, because at
/// first only the promoted replica knows of a failover. Fails if slots move.
pub(super) fn find_successors(
    followed: &[&str],
    can_answer: impl Fn(usize) -> bool,
    seed: Option<&str>,
    login: &Login,
) -> Result<Vec<Option<String>>, String> {
    let polled = Vec::from_iter((0..followed.len()).filter(|at| can_answer(*at)));
    let answers = polled.iter().zip(poll(polled.iter().map(|at| followed[*at]), login));
    let (links, mut views): (Vec<usize>, Vec<Topology>) =
        answers.filter_map(|(at, view)| Some((*at, view.ok()??))).unzip();
    if views.is_empty() {
        let seed = seed.filter(|it| !followed.contains(it));
        views.extend(poll(seed.into_iter(), login).into_iter().flatten().flatten());
    }
    let Some(mut current) = views.iter().max_by_key(|it| it.primaries.len()).cloned() else {
        return Ok(vec![None; followed.len()]);
    };
    if current.primaries.len() != followed.len() {
        return Err(CHANGED.into());
    }
    views.iter().try_for_each(|view| current.merge(Some(view)))?;
    current.take_members(&views);
    views.extend(current.ask_peers(followed, login)?);
    // Nodes can know one primary by different addresses.
    let own = links.iter().map(|at| &current.primaries[*at]).zip(&views);
    let settled = BTreeSet::from_iter(
        own.filter(|(it, view)| it.is_author_of(view)).map(|it| it.0.id.clone()),
    );
    current.relocate(&views, &settled, login);
    let successor = |(primary, address): (Primary, &&str)| {
        (primary.address != *address && !settled.contains(&primary.id)).then_some(primary.address)
    };
    Ok(current.primaries.into_iter().zip(followed).map(successor).collect())
}

/// Asks nodes in parallel, so that unreachable ones cost one timeout together.
fn poll<'a>(
    addresses: impl Iterator<Item = &'a str>,
    login: &Login,
) -> Vec<Result<Option<Topology>, String>> {
    let ask = |address: &str| {
        let mut server = Server::connect(address, login, POLL_TIMEOUT)?;
        server.log_in(login)?;
        Topology::query(&mut server)
    };
    in_parallel(addresses, |address| {
        ask(address).map_err(|why| format!("primary {address}: {why}"))
    })
}

pub(super) const MIGRATING: &str = "the Redis Cluster is migrating slots";
pub(super) const CHANGED: &str = "the slots of the Redis Cluster have changed";

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: &str = "b ::1:7001@17001,name master - 0 0 2 connected 100-16383\n\
        a :7000@17000 myself,master - 0 0 1 connected 0-98 99\n\
        c 127.0.0.1:7002@17002 slave a 0 0 1 connected\n\
        e :0@0 slave,noaddr a 0 0 1 disconnected\n";

    #[test]
    fn a_node_that_was_reset_is_no_member() {
        let known = Topology::parse(NODES, "seed:1", false).unwrap();
        let promoted = "c 127.0.0.1:7002@17002 myself,master - 0 0 3 connected 0-99\n";
        for (view, want) in [
            (format!("{promoted}a :0@0 master,fail - 0 0 1 disconnected"), true),
            (format!("{promoted}z ::1:8000@18000 master - 0 0 4 connected 100-16383"), false),
            (promoted.to_owned(), false),
        ] {
            let view = Topology::parse(&view, "other:1", false).unwrap();
            assert_eq!(known.is_from_member(&view), want, "{view:?}");
        }
    }

    #[test]
    fn only_moving_slots_stop_replication() {
        let first = Topology::parse(NODES, "seed:1", false).unwrap();
        let addresses: Vec<_> = first.primaries.iter().map(|it| it.address.as_str()).collect();
        assert_eq!(addresses, ["seed:1", "[::1]:7001"]);
        assert_eq!(Vec::from_iter(&first.peers), ["127.0.0.1:7002", "[::1]:7001"]);
        for (old, new, want) in [
            ("c 127", "d 127", None),
            ("b ::1", "d ::1", None),
            (" 99", "", Some(CHANGED)),
            (" 99", " 99 [99->-b]", Some(MIGRATING)),
        ] {
            let view = Topology::parse(&NODES.replace(old, new), "other:1", false).unwrap();
            assert_eq!(first.clone().merge(Some(&view)).err().as_deref(), want, "{new}");
        }
        assert!(Topology::parse("a b", "seed:1", false).is_none());
        assert_eq!(
            Topology::parse(NODES, "seed:1", true).unwrap().primaries[1].address,
            "name:7001"
        );
    }
}

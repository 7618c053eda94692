//! Collects the writes to eventual shards that the archived replica lacks. The other replicas'
//! nodes are contacted directly where possible, as they may be partitioned.

use crate::nodes::declare_region;
use crate::nodes::{Caller, call};
use quorate_archive::{About, Cut, Record, UnsharedAnswer};
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_client::args::At;
use quorate_client::connection::Session;
use quorate_client::route::Route;
use quorate_cluster::replica_sets::{EventualState, Listed, ReplicaSet};
use quorate_cluster::{ClusterMap, Member};
use quorate_data::eventual::VersionVector;
use quorate_resp::ErrorCode;
use quorate_resp::{Value, write_request};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The reply timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an unresponsive node is skipped.
const REST: Duration = Duration::from_secs(10);

/// How long a final cut waits for a replica that cannot supply its writes, for example after a restart.
/// At the bound: its node counts as unreached.
const REOPENING_MAX: Duration = Duration::from_secs(10);

const REOPENING_PAUSE: Duration = Duration::from_millis(200);

/// Bytes of batches fetched from one node per cut.
/// At the bound: the rest waits for the next cut. A final cut takes all.
const CUT_BYTES_MAX: usize = 32 << 20;

/// Fetches missing batches from the other replicas before each cut.
#[derive(Default)]
pub(crate) struct Collector {
    /// The archived version vector of each shard.
    kept: BTreeMap<ShardId, VersionVector>,
    nodes: BTreeMap<String, Node>,
}

#[derive(Default)]
struct Node {
    session: Option<(Session, Route)>,
    /// When the last request failed; cleared on success.
    failed: Option<Instant>,
    /// The last request ended at its bound.
    has_more: bool,
}

/// How much one node is asked for, and how long its replicas may take to serve.
#[derive(Clone, Copy)]
struct Bounds {
    bytes: usize,
    wait: Duration,
}

impl Collector {
    /// Advances the version vectors past an archived record.
    pub(crate) fn note(&mut self, record: &Record) {
        match record {
            Record::Log { shard, entries } => {
                let kept = self.kept.entry(*shard).or_default();
                entries.iter().for_each(|entry| kept.add_entry(&entry.payload));
            }
            Record::Unshared { shard, batches, .. } => {
                let kept = self.kept.entry(*shard).or_default();
                batches.iter().for_each(|batch| kept.add_entry(batch));
            }
            Record::Table { .. } | Record::Cut(_) => {}
        }
    }

    /// Resets a shard when a new table copy begins, as a restore from it reads no earlier records.
    pub(crate) fn begin_again(&mut self, shard: ShardId) {
        self.kept.remove(&shard);
    }

    /// Describes the writes that the last cut may lack.
    pub(crate) fn shortfalls(&self) -> Vec<String> {
        let describe = |(name, node): (&String, &Node)| {
            let why = match node.failed {
                Some(_) => {
                    "did not supply its writes to eventual spaces, and must return or be forgotten"
                }
                None if node.has_more => "had more unreplicated writes than one cut takes",
                None => return None,
            };
            Some(format!("node {name} {why}"))
        };
        self.nodes.iter().filter_map(describe).collect()
    }

    /// Returns the records to store before `cut`. Reports unresponsive nodes through `say`.
    pub(crate) fn collect(
        &mut self,
        caller: Caller<'_>,
        cut: &Cut,
        is_last: bool,
        say: impl Fn(&str),
    ) -> Vec<Record> {
        let mut bounds = Bounds { bytes: CUT_BYTES_MAX, wait: Duration::ZERO };
        if is_last {
            self.kept.clear();
            bounds = Bounds { bytes: usize::MAX, wait: REOPENING_MAX };
        }
        self.ask_all(caller, &cut.about, bounds, say)
    }

    fn ask_all(
        &mut self,
        caller: Caller<'_>,
        about: &About,
        bounds: Bounds,
        say: impl Fn(&str),
    ) -> Vec<Record> {
        let Some(map) = archived_map(about) else { return Vec::new() };
        let mut nodes = std::mem::take(&mut self.nodes);
        let answers: Vec<_> = std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for (id, member) in &map.nodes {
                let wanted = |(shard, copies): (&ShardId, &ReplicaSet)| {
                    let listed = *copies.at(*id).filter(|_| copies.all.len() > 1)?;
                    Some((*shard, listed, self.kept.get(shard).cloned().unwrap_or_default()))
                };
                let shards: Vec<_> = map.copies.iter().filter_map(wanted).collect();
                if !shards.is_empty() {
                    let mut node = nodes.remove(&member.name).unwrap_or_default();
                    let ask = move || {
                        let mut records = Vec::new();
                        (
                            node.ask(caller, (*id, member), shards, bounds, &mut records),
                            records,
                            node,
                        )
                    };
                    threads.push((&member.name, scope.spawn(ask)));
                }
            }
            let join = |(name, thread): (_, std::thread::ScopedJoinHandle<'_, _>)| {
                (name, thread.join().expect("asking a node does not panic"))
            };
            threads.into_iter().map(join).collect()
        });
        let mut records = Vec::new();
        for (name, (answer, more, mut node)) in answers {
            records.extend(more);
            match answer {
                Ok(()) => {}
                Err(why) if node.failed.replace(Instant::now()).is_none() => {
                    say(&unreached_warning(name, &why));
                }
                Err(_) => {}
            }
            self.nodes.insert(name.clone(), node);
        }
        records.iter().for_each(|record| self.note(record));
        records
    }
}

fn unreached_warning(node: &str, error: &str) -> String {
    if ErrorCode::of(error) == ErrorCode::Residency {
        return format!(
            "a strict space is moving away from node {node}; that node's writes to eventual spaces \
             reach the backup once they have replicated"
        );
    }
    format!(
        "node {node} does not answer in full, so its unreplicated writes to eventual spaces may not be in the \
         backup: {error}"
    )
}

/// Describes the nodes that a [`Collector`] could not reach now.
pub(crate) fn current_shortfalls(caller: Caller<'_>, about: &About) -> Vec<String> {
    let mut collector = Collector::default();
    collector.ask_all(caller, about, Bounds { bytes: 1, wait: REOPENING_MAX }, |_| {});
    collector.nodes.retain(|_, node| node.failed.is_some());
    collector.shortfalls()
}

/// Returns the cluster map with the replica sets of only the archived shards.
fn archived_map(about: &About) -> Option<ClusterMap> {
    let mut map = ClusterMap::decode(&about.map)?;
    map.copies.retain(|shard, _| about.shards.contains(shard));
    Some(map)
}

impl Node {
    /// Fetches this node's batches that the given version vectors do not cover. A shard that fails does not
    /// stop the others.
    fn ask(
        &mut self,
        caller: Caller<'_>,
        (id, member): (NodeId, &Member),
        mut shards: Vec<(ShardId, Listed, VersionVector)>,
        bounds: Bounds,
        records: &mut Vec<Record>,
    ) -> Result<(), String> {
        if bounds.wait.is_zero()
            && self.session.is_none()
            && self.failed.is_some_and(|failed| failed.elapsed() < REST)
        {
            return Ok(());
        }
        let (mut session, route) = match self.session.take() {
            Some(session) => session,
            None => {
                let (mut session, route) = match caller {
                    Caller::Command(at, _) => connect(at, id, &member.client_address)?,
                    Caller::Node(_) => relay(caller.session()?, id)?,
                };
                declare_region(&mut session, caller.region())?;
                (session, route)
            }
        };
        let (mut result, mut bytes, until) = (Ok(()), 0, Instant::now() + bounds.wait);
        while !shards.is_empty() && bytes < bounds.bytes {
            let mut is_reopening = false;
            let mut requests = Vec::new();
            for (shard, _, kept) in &shards {
                let (shard, mut context) = (shard.to_string(), Vec::new());
                kept.encode(&mut context);
                let mut args = Vec::from_iter(route.prefix().into_iter().map(str::as_bytes));
                args.extend([&b"ARCHIVE"[..], b"UNSHARED", shard.as_bytes(), &context]);
                write_request(&mut requests, &args);
            }
            session.send(&requests)?;
            for (shard, listed, mut kept) in std::mem::take(&mut shards) {
                let answer = match session.receive_value()? {
                    Value::Bulk(bytes) => UnsharedAnswer::decode(&bytes),
                    Value::Error(error)
                        if ErrorCode::of(&error) == ErrorCode::Err && Instant::now() < until =>
                    {
                        shards.push((shard, listed, kept));
                        is_reopening = true;
                        continue;
                    }
                    Value::Error(error) => {
                        result = Err(error);
                        continue;
                    }
                    _ => None,
                };
                let UnsharedAnswer { copy, has_more, batches } = answer.ok_or("malformed reply")?;
                // Another replica answers for one that is closed. A joining one has no writes yet, and
                // a leaving one closes to deliver its last.
                if copy != listed.name.id
                    && matches!(listed.state, EventualState::Serving | EventualState::Retired)
                {
                    if Instant::now() < until {
                        shards.push((shard, listed, kept));
                        is_reopening = true;
                        continue;
                    }
                    result = Err(format!("its replica of shard {shard} does not serve"));
                }
                bytes += batches.iter().map(Vec::len).sum::<usize>();
                if has_more {
                    batches.iter().for_each(|batch| kept.add_entry(batch));
                    shards.push((shard, listed, kept));
                }
                if !batches.is_empty() {
                    records.push(Record::Unshared { shard, copy, batches });
                }
            }
            if is_reopening {
                std::thread::sleep(REOPENING_PAUSE);
            }
        }
        (self.session, self.has_more) = (Some((session, route)), !shards.is_empty());
        result.map(|()| self.failed = None)
    }
}

/// Connects to a node's client address or, if that does not lead to it, to a node that relays.
fn connect(at: &At, node: NodeId, address: &str) -> Result<(Session, Route), String> {
    let open = |route: Route| Ok((Session::connect(at, &route.address, REPLY_TIMEOUT)?, route));
    let (direct, there) =
        (Route::direct(address), At { nodes: vec![address.into()], ..at.clone() });
    let is_loopback = address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
    if is_loopback && !Route::through(&there, node).is_ok_and(|it| it.is_direct) {
        return open(Route::through(at, node).unwrap_or(direct));
    }
    open(direct).or_else(|why| Route::through(at, node).map_or(Err(why), open))
}

/// Reaches a node through a session with another one.
fn relay(mut session: Session, node: NodeId) -> Result<(Session, Route), String> {
    let route = Route::relayed(node);
    match call(&mut session, &route.prefix())? {
        Value::Error(why) => Err(why),
        _ => Ok((session, route)),
    }
}

//! Rejects the requests that would break a residency rule, with a `RESIDENCY` error.
//!
//! An outside node may not name a strict space's keys or channels. No node may combine keys with different
//! rules in one request, because the coordinator of a transaction records all its replies.

pub mod exports;

use crate::command::{Command, Commands};
use crate::links::Links;
use crate::rights::channels;
use crate::topology::Topology;
use quorate_base::ShardId;
use quorate_base::ids::NodeId;
use quorate_base::mutation::ResidencyBug;
use quorate_cluster::Space;
use quorate_cluster::known::KnownMap;
use quorate_cluster::residency::Stage;
use quorate_cluster::residency::outside_reaching;
use quorate_data::command::{Channels, KeyPositions, Split};
use quorate_data::database;
use quorate_protocol::parts::is_empty_listing;
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::{Division, Part};
use quorate_protocol::request::Args;
use quorate_resp::{ErrorReply, error_reply};

/// Checks the requests of one node's clients.
#[derive(Clone, Copy)]
pub struct RuleCheck<'a> {
    map: &'a KnownMap,
    commands: &'a Commands,
    node: NodeId,
    links: Option<&'a Links>,
}

/// Collects the names of a request, which must all have the same rule.
struct Names<'a> {
    rules: RuleCheck<'a>,
    strict: Option<&'a Space>,
    has_other_rule: bool,
    result: Result<(), ErrorReply>,
}

impl<'a> RuleCheck<'a> {
    pub fn new(map: &'a KnownMap, commands: &'a Commands, node: NodeId) -> Self {
        Self { map, commands, node, links: None }
    }

    /// Checks this node's requests. Returns `None` if there are no rules.
    #[inline]
    pub fn local(topology: &'a Topology, commands: &'a Commands) -> Option<Self> {
        let map = topology.cluster_map().filter(|map| map.rule_index.has_rules)?;
        Some(Self::new(map, commands, topology.node()))
    }

    /// Makes errors recommend a reachable node.
    pub fn with_links(self, links: &'a Links) -> Self {
        Self { links: Some(links), ..self }
    }

    /// Checks the requests that `node` has sent instead.
    pub fn of_peer(self, node: NodeId) -> Self {
        Self { node, ..self }
    }

    /// Checks the requests of a client at `node`, or at this node.
    pub fn of_client(self, node: Option<NodeId>) -> Self {
        node.map_or(self, |node| self.of_peer(node))
    }

    /// Whether the node may read a shard's keys.
    pub fn may_read(self, shard: ShardId) -> bool {
        self.map.excludes(shard, self.node).is_none()
    }

    /// Checks a shard's reply to a listing. An outside node asks only as the coordinator of a transaction
    /// under another rule, which needs to know that no key matches.
    pub fn check_listed(self, shard: ShardId, reply: &[u8]) -> Result<(), ErrorReply> {
        let space = self.map.excludes(shard, self.node).filter(|_| !is_empty_listing(reply));
        space.map_or(Ok(()), |space| Err(mixed(space)))
    }

    /// Returns the shards of the strict space whose rule the names of a transaction have.
    pub fn strict_shards_of(self, division: &Division) -> Vec<ShardId> {
        self.names_in(division).strict.map_or(Vec::new(), |it| it.places().shards().collect())
    }

    /// Checks a command as its client wrote it, before `MONITOR` or the slow log can show it.
    #[inline]
    pub fn check_command(
        self,
        database: u8,
        command: Command,
        args: &[&[u8]],
    ) -> Result<(), ErrorReply> {
        if database == 0 && !self.map.rule_index.restricts(self.node) {
            return Ok(());
        }
        let (channels, _) = channels(command, args);
        for channel in channels {
            self.check_channel(database, channel)?;
        }
        let mut positions = KeyPositions::new();
        match command {
            Command::Data(spec) => spec.key_positions(args, &mut positions),
            // Sharded channels are declared as keys.
            Command::Server(spec) if spec.channels == Channels::None => {
                spec.key_positions(args, &mut positions)
            }
            Command::Server(_) => return Ok(()),
        };
        positions
            .iter()
            .filter_map(|&at| args.get(at))
            .try_for_each(|name| self.check_name(database, name))
    }

    /// Checks a channel or pattern that a connection in `database` uses.
    pub fn check_channel(self, database: u8, name: &[u8]) -> Result<(), ErrorReply> {
        self.check_inside(self.map.strict_database(database))?;
        self.check_inside(self.map.strict_space_of_channel(name))
    }

    /// Checks that one command may use all these keys.
    pub fn check_together(self, keys: &[Vec<u8>]) -> Result<(), ErrorReply> {
        let mut names = self.names();
        keys.iter().for_each(|key| names.add_key(key));
        names.finish().map(drop)
    }

    /// Checks the name of a key, or the literal prefix of a pattern.
    pub fn check_name(self, database: u8, name: &[u8]) -> Result<(), ErrorReply> {
        if database == 0 && !database::needs_escape(name) {
            return self.check_inside(self.map.strict_space_of_key(name));
        }
        self.check_key(&database::key(database, name)).map(drop)
    }

    /// Checks that a shard takes part in this node's command over all keys.
    pub fn check_part(self, shard: ShardId, body: &Body) -> Result<(), ErrorReply> {
        match self.map.excludes(shard, self.node) {
            Some(space) if self.is_listing(body) => Err(self.outside(space)),
            _ => self.check_request(shard, body),
        }
    }

    /// Whether it deletes a key that waits to migrate from another rule's regions to this node's. No node is
    /// inside both rules, so nothing else could remove one that blocks the migration.
    fn deletes_arriving_key(self, body: &Body) -> bool {
        let Body::Command(args) = body else { return false };
        let [name, key] = args.slices()[..] else { return false };
        let is_moving =
            |space: &Space| space.residency.as_ref().is_some_and(|it| it.stage == Stage::Moving);
        self.commands.get(name).is_some_and(|it| matches!(it.name(), "del" | "unlink"))
            && self.check_key(key).is_ok_and(|it| it.is_some_and(is_moving))
    }

    fn is_listing(self, body: &Body) -> bool {
        let Body::Part { args, .. } = body else { return false };
        self.commands.get(args.first()).is_some_and(Command::lists_keys)
    }

    /// Checks a request for one shard, at its gateway and again at the shard's leader.
    #[inline]
    pub fn check_request(self, shard: ShardId, body: &Body) -> Result<(), ErrorReply> {
        if let Some(space) = self.map.excludes(shard, self.node) {
            return if self.reveals_nothing(body) || self.deletes_arriving_key(body) {
                Ok(())
            } else {
                Err(self.outside(space))
            };
        }
        let mut names = self.names();
        match body {
            Body::Command(_) | Body::Stale(_) if self.map.rule_index.is_settled => return Ok(()),
            // The map does not say which space an ended shard belonged to.
            Body::Outcome(_) if self.map.is_over(shard) => {
                return self.check_inside(self.map.any_excluding(self.node));
            }
            Body::Exec { watched, commands }
            | Body::Transact { part: Part { watched, commands }, .. } => {
                names.add_all(watched, commands);
            }
            _ => names = self.names_of(body),
        }
        self.check_holder(shard, names.finish()?)
    }

    /// Checks that a shard may receive a pattern with this literal prefix.
    pub fn check_pattern(
        self,
        shard: ShardId,
        database: u8,
        prefix: &[u8],
    ) -> Result<(), ErrorReply> {
        self.check_holder(shard, self.map.strict_space_of_key(&database::key(database, prefix)))
    }

    /// While a strict space is dropped, its names already route to the enclosing space.
    fn check_holder(self, shard: ShardId, space: Option<&Space>) -> Result<(), ErrorReply> {
        let Some(space) = space else { return Ok(()) };
        let holder = self.map.strict_space_of_shard(shard);
        if space.discards && !holder.is_some_and(|it| it.is_confined_to(&space.regions)) {
            return Err(error_reply!(
                "RESIDENCY the strict space '{}' is being dropped",
                space.name
            ));
        }
        Ok(())
    }

    /// Checks a request over several shards.
    pub fn check_transaction(self, division: &Division) -> Result<(), ErrorReply> {
        self.names_in(division).finish().map(drop)
    }

    /// Whether a shard that has none of a transaction's keys may record its replies.
    pub fn may_coordinate(self, shard: ShardId, division: &Division) -> bool {
        self.may_record(shard, self.names_in(division))
    }

    fn may_record(self, shard: ShardId, mut names: Names<'a>) -> bool {
        match self.map.strict_space_of_shard(shard) {
            _ if names.strict.is_none() => {}
            Some(space) => names.add_space(space),
            None => names.has_other_rule = true,
        }
        names.finish().is_ok()
    }

    /// Returns a test for the shards under the rule of a request's keys: of one strict key, or else none.
    pub fn under_rule_of(self, body: &Body) -> impl Fn(&ShardId) -> bool + use<'a> {
        let id = self.names_of(body).strict.map(|space| space.id);
        move |shard| self.map.strict_space_of_shard(*shard).map(|space| space.id) == id
    }

    /// Whether a strict shard may coordinate a request of this node that uses its keys without naming them.
    pub fn may_take_over(self, shard: ShardId, body: &Body) -> bool {
        let names = self.names_of(body);
        self.map.strict_space_of_shard(shard).is_some()
            && self.may_read(shard)
            && self.may_record(shard, names)
    }

    /// Includes the keys of a command that may also use others, such as `SORT … BY`.
    fn names_of(self, body: &Body) -> Names<'a> {
        let mut names = self.names();
        if !matches!(body, Body::Part { .. }) {
            names.add_all(&[], body.commands());
        }
        body.for_each_watched(|key| names.add_key(key));
        names
    }

    fn names_in(self, division: &Division) -> Names<'a> {
        let mut names = self.names();
        if let Some(whole) = &division.whole {
            names.add_all(&whole.watched, &whole.commands);
            whole.more.iter().chain(&whole.listed).for_each(|key| names.add_key(key));
        } else {
            division.parts.values().for_each(|part| names.add_all(&part.watched, &part.commands));
        }
        names
    }

    /// Checks that this node may list all keys of a database, or of all databases.
    pub fn check_all_keys(self, database: Option<u8>) -> Result<(), ErrorReply> {
        let spaces = self.map.rules().map(|(space, _)| space);
        let mut covered = spaces.filter(|space| database.is_none_or(|it| it == space.database()));
        covered.try_for_each(|space| self.check_inside(Some(space)))
    }

    /// Returns a key of the command's strict database, or an argument that looks like a key of a strict
    /// space which this node may use.
    pub fn strict_argument(self, args: &Args) -> Option<Vec<u8>> {
        if let Some(space) = self.map.strict_database(database::split(args.first()).0) {
            return Some(space.prefix.clone());
        }
        let mut keys = args.slices().into_iter().skip(1).map(|arg| database::key(0, arg));
        keys.find(|key| matches!(self.check_key(key), Ok(Some(space)) if !space.prefix.is_empty()))
    }

    /// Whether a request and its reply contain none of the shard's keys or values.
    fn reveals_nothing(self, body: &Body) -> bool {
        match body {
            // Keys may migrate inwards, and transactions from before the rule must end.
            Body::Open(_) | Body::Deliver(_) | Body::Settle { .. } | Body::RequestState(_) => true,
            Body::Release { keys, .. } => keys.slices().is_empty(),
            Body::Fetch { part, .. } => part.is_empty(),
            // See `check_listed`.
            _ if self.is_listing(body) => true,
            // The probe that precedes a flush.
            Body::Outcome(id) => id.session == 0,
            Body::Part { args, .. } => matches!(
                self.commands.get(args.first()),
                Some(Command::Data(spec)) if matches!(spec.split, Split::Sum | Split::Same)
            ),
            _ => false,
        }
    }

    /// Checks the internal name of a key, and returns its space if that is strict.
    pub fn check_key(self, key: &[u8]) -> Result<Option<&'a Space>, ErrorReply> {
        let space = self.map.strict_space_of_key(key);
        if let (1.., name) = database::split(key)
            && let Some(named) = self.map.strict_space_of_key(&database::key(0, name))
            && !named.prefix.is_empty()
            && !space.is_some_and(|it| it.is_confined_to(&named.regions))
        {
            return Err(error_reply!(
                "RESIDENCY keys with the prefix of the strict space '{}' cannot be used in this \
                 database; to reach existing ones, confine its space to {} too",
                named.name,
                named.regions.join(", ")
            ));
        }
        self.check_inside(space).map(|()| space)
    }

    fn check_inside(self, space: Option<&Space>) -> Result<(), ErrorReply> {
        let excluding = space.filter(|space| !self.map.is_inside(&space.regions, self.node));
        excluding.map_or(Ok(()), |space| Err(self.outside(space)))
    }

    fn outside(self, space: &Space) -> ErrorReply {
        outside_reaching(self.map, space, |node| self.links.is_none_or(|it| it.is_up(node)))
    }

    fn names(self) -> Names<'a> {
        Names { rules: self, strict: None, has_other_rule: false, result: Ok(()) }
    }
}

impl<'a> Names<'a> {
    fn add_all(&mut self, watched: &[(Vec<u8>, bool, u64)], commands: &[Args]) {
        let rules = self.rules;
        watched.iter().for_each(|(key, ..)| self.add_key(key));
        for args in commands.iter().map(Args::slices) {
            match rules.commands.get(args[0]) {
                Some(Command::Data(spec)) => {
                    let mut positions = KeyPositions::new();
                    spec.key_positions(&args, &mut positions);
                    positions
                        .iter()
                        .filter_map(|&at| args.get(at))
                        .for_each(|key| self.add_key(key));
                }
                // A message travels with its transaction. Channels without a rule may travel anywhere.
                Some(command) => {
                    let names = channels(command, &args).0.iter();
                    names
                        .filter_map(|it| rules.map.strict_space_of_channel(it))
                        .chain(rules.map.strict_database(database::of_command(&args)))
                        .for_each(|it| self.add_space(it));
                }
                None => {}
            }
        }
    }

    fn add_key(&mut self, key: &[u8]) {
        match self.rules.check_key(key) {
            Ok(Some(space)) => self.add_space(space),
            Ok(None) => self.has_other_rule = true,
            Err(text) => self.result = Err(text),
        }
    }

    fn add_space(&mut self, space: &'a Space) {
        let first = *self.strict.get_or_insert(space);
        self.has_other_rule |= !first.shares_rule(space);
    }

    /// Returns a strict space whose rule all names share, if there is one.
    fn finish(self) -> Result<Option<&'a Space>, ErrorReply> {
        self.result?;
        match self.strict {
            Some(space) if self.has_other_rule && !ResidencyBug::MixedTransaction.is_active() => {
                Err(mixed(space))
            }
            strict => Ok(strict),
        }
    }
}

fn mixed(space: &Space) -> ErrorReply {
    error_reply!(
        "RESIDENCY the strict space '{}' is confined to {}, and cannot share a command or \
         transaction with keys under another rule",
        space.name,
        space.regions.join(", ")
    )
}

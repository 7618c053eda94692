//! Rejects the commands that eventual spaces do not support.

use crate::handlers::space_rules;
use crate::host::HasExecutor;
use crate::read_set::has_read_set;
use quorate_base::ShardId;
use quorate_cluster::SpaceKind;
use quorate_cluster::config::{Config, Space};
use quorate_data::command::{KeyUse, Keys, Merging, Split, flag};
use quorate_data::commands::names_ttl;
use quorate_data::{Error, Spec};
use quorate_node_context::call::keys_of;
use quorate_node_context::command::Command;
use quorate_node_context::redis_sync::RedisSync;
use quorate_node_context::stack::Stack;
use quorate_node_context::topology::Topology;
use quorate_node_replica::handlers::eventual_view;
use quorate_node_replica::shards::repair::Repair;
use quorate_protocol::peer::message::Body;
use quorate_protocol::request::Args;
use quorate_resp::{ErrorReply, error_reply};

/// The error for a request that would have to be atomic across shards.
pub const ACROSS_SHARDS: &str = "CROSSSLOT Keys in request don't hash to the same slot: \
     in an eventual space the keys of a transaction, a script or this command must be in one \
     shard. Give them the same {tag}, or use a strong space. With `--split-transactions allow` a \
     space executes transactions shard by shard, unless they use WATCH or scripts";

const BACKLOG_FULL: &str = "EVENTUAL The write was not executed: this replica's backlog for \
     unreachable replicas is full. Reads still work; `quorate status` shows which nodes are \
     missing";

const TURNED_AWAY: &str = "EVENTUAL The write was not executed: the cluster has rejected this \
     process, so its writes would reach no other replica. Use another node, and see this node's \
     log for what to do";

const BACKLOG_UNREADABLE: &str = "EVENTUAL The write was not executed: this replica cannot read \
     earlier writes that no other replica has, so it could not deliver this one. Use another node, \
     and check this node's disk";

const UNTRUSTED_TIME: &str = "EVENTUAL The command was not executed: it involves a TTL, but no \
     majority has confirmed this node's clock since it started. Use another node, or replace the \
     key with DEL or a SET without a TTL";

/// Rejects a command on an eventual shard that would let an unconfirmed clock end or revive a key: a write
/// that gives a TTL or depends on one, and a read of a key that has expired by that clock alone.
#[cold]
pub(crate) fn check_timeless(
    worker: &mut Stack<impl HasExecutor>,
    spec: &Spec,
    args: &[&[u8]],
) -> Result<(), Error> {
    let (first, others) = spec.key_uses(args);
    for (nth, key) in keys_of(spec, args).iter().enumerate() {
        let shards = &mut worker.replicas.shards;
        let shard = shards.db.map().place(key).shard;
        let replaces =
            [KeyUse::REPLACE, KeyUse::REMOVE].contains(if nth == 0 { &first } else { &others });
        if shards.db.get(shard).is_none() || shards.kind(shard) != SpaceKind::Eventual {
            continue;
        }
        let keyspace = shards.db.shard(shard);
        let needs_time = if spec.is(flag::READONLY) {
            keyspace.expires_by(key, keyspace.command_time())?
        } else {
            names_ttl(spec, args) || !replaces && keyspace.has_expiry(key)?
        };
        if needs_time {
            return Err(Error::failure(UNTRUSTED_TIME));
        }
    }
    Ok(())
}

/// Rejects an unmergeable command just before it executes on an eventual replica. This catches
/// commands in scripts, and keys that have yet to migrate to a new strong space.
#[cold]
pub(crate) fn check_mergeable(
    worker: &Stack<impl HasExecutor>,
    spec: &Spec,
    args: &[&[u8]],
    shards: &[ShardId],
) -> Result<(), ErrorReply> {
    let merging = space_rules(&worker.cx).merging_of(spec, args);
    let is_copy = |shard: &&ShardId| match worker.replicas.shards.kind(**shard) {
        SpaceKind::Strong => false,
        SpaceKind::Eventual => worker.replicas.shards.hosts(**shard),
    };
    if !matches!(merging, Some(Merging::NeedsAgreement | Merging::Refused))
        || has_read_set(&worker.executor)
    {
        return Ok(());
    }
    let Some(shard) = shards.iter().find(is_copy) else { return Ok(()) };
    let map = &worker.cx.config.map;
    // A shard that is being merged away belongs to no space.
    let keys = keys_of(spec, args);
    let space = map.space_of_shard(*shard).or_else(|| Some(map.space_of(keys.first()?)));
    let space = space.and_then(|space| worker.cx.config.spaces.get(usize::from(space.id)));
    check(space.unwrap_or(&Space::default()), spec.name, merging)
}

/// Returns the error with which the local replica rejects a request, if any.
pub fn eventual_rejection(
    worker: &Stack<impl HasExecutor>,
    shard: ShardId,
    body: &Body,
) -> Option<&'static str> {
    let has_lost_batch =
        |it: &Repair| worker.replicas.shards.merged(shard).has_lost_batch(it.unreadable());
    match body {
        Body::Prepare { .. }
        | Body::Decide { .. }
        | Body::Settle { .. }
        | Body::Deliver(_)
        | Body::Transact { .. }
        | Body::Fetch { .. } => Some(ACROSS_SHARDS),
        _ if worker.cx.links.is_turned_away() => {
            worker.cx.commands.changes_data(body).then_some(TURNED_AWAY)
        }
        _ if worker.replicas.shards.merged(shard).backlog().bytes()
            > 2 * eventual_view(worker).backlog_bytes_max(shard) =>
        {
            worker.cx.commands.changes_data(body).then_some(BACKLOG_FULL)
        }
        _ if worker.replicas.shards[shard].damage.repair().is_some_and(has_lost_batch) => {
            worker.cx.commands.changes_data(body).then_some(BACKLOG_UNREADABLE)
        }
        _ => None,
    }
}

/// Decides which commands and transactions an eventual space accepts.
pub struct SpaceRules<'a> {
    pub config: &'a Config,
    pub topology: &'a Topology,
    pub redis_sync: &'a RedisSync,
}

impl SpaceRules<'_> {
    /// Returns the key's space, if it is eventual.
    fn eventual_space_of(&self, key: &[u8]) -> Option<&Space> {
        let space = self.config.spaces.get(usize::from(self.config.map.space_of(key).id))?;
        (space.kind == SpaceKind::Eventual).then_some(space)
    }

    /// Rejects a client's command if the space of one of its keys does not support it.
    #[cold]
    pub fn check_spaces(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), ErrorReply> {
        let is_refused =
            matches!(spec.merging(args), Some(Merging::NeedsAgreement | Merging::Refused));
        let has_one_key = matches!(spec.keys, Keys::Range { first: 1, last: 1, .. });
        // MSET and DEL are split among shards, which execute their parts independently.
        let is_divided = has_one_key || matches!(spec.split, Split::Same | Split::Sum);
        // A command that lacks a value cannot be split, and no single shard would accept its keys.
        if matches!(spec.keys, Keys::Range { step: 2, .. }) && args.len().is_multiple_of(2) {
            let wrong_arity = |_| Error::WrongArity(spec.name.into()).to_string();
            self.check_together(&keys_of(spec, args)).map_err(wrong_arity)?;
        }
        if !is_refused && (is_divided || spec.is(flag::READONLY)) {
            return Ok(());
        }
        let keys = keys_of(spec, args);
        let mut spaces = keys.iter().filter_map(|key| self.eventual_space_of(key));
        spaces.try_for_each(|space| check(space, spec.name, self.merging_of(spec, args)))?;
        if is_divided { Ok(()) } else { self.check_together(&keys) }
    }

    /// Rejects a writing transaction whose queued or watched keys span shards and include an
    /// eventual one, unless it may be split.
    pub fn check_queued_spaces(
        &self,
        queued: &[(Command, Args)],
        watched: impl Iterator<Item = Vec<u8>>,
    ) -> Result<(), ErrorReply> {
        if !self.topology.has_eventual || !queued.iter().any(|(command, _)| command.may_write()) {
            return Ok(());
        }
        let keys = queued.iter().flat_map(|(command, args)| match command {
            Command::Data(spec) => keys_of(spec, &args.slices()),
            Command::Server(_) => Vec::new(),
        });
        let mut watched = watched.peekable();
        let has_watched = watched.peek().is_some();
        let keys = Vec::from_iter(keys.chain(watched));
        let is_divisible = |(command, args): &(Command, Args)| match command {
            Command::Data(spec) => {
                let is_by_key = matches!(spec.split, Split::Same | Split::Sum | Split::PerKey);
                !spec.is(flag::SCRIPT)
                    && (is_by_key || self.check_together(&keys_of(spec, &args.slices())).is_ok())
            }
            Command::Server(_) => true,
        };
        if !has_watched && self.splits_transactions(&keys) && queued.iter().all(is_divisible) {
            return Ok(());
        }
        self.check_together(&keys)
    }

    /// Rejects WATCH in eventual spaces that do not allow unsafe commands.
    pub fn check_watched_spaces(&self, keys: &[&[u8]]) -> Result<(), ErrorReply> {
        let mut spaces = keys.iter().filter_map(|key| self.eventual_space_of(key));
        spaces.try_for_each(|space| check(space, "watch", Some(Merging::NeedsAgreement)))
    }

    fn check_together(&self, keys: &[Vec<u8>]) -> Result<(), ErrorReply> {
        let shard_of = |key: &Vec<u8>| self.config.map.place(key).shard;
        let spans_shards = keys.iter().any(|key| shard_of(key) != shard_of(&keys[0]));
        let is_eventual = keys.iter().any(|key| self.eventual_space_of(key).is_some());
        if spans_shards && is_eventual { Err(ACROSS_SHARDS.into()) } else { Ok(()) }
    }

    /// Whether all keys are in eventual spaces that execute transactions shard by shard.
    pub fn splits_transactions(&self, keys: &[Vec<u8>]) -> bool {
        keys.iter().all(|key| self.eventual_space_of(key).is_some_and(|it| it.splits_transactions))
    }

    /// Returns how a command merges. A followed server is the only writer, so its commands need no
    /// consensus.
    fn merging_of(&self, spec: &Spec, args: &[&[u8]]) -> Option<Merging> {
        match spec.merging(args) {
            Some(Merging::NeedsAgreement) if self.redis_sync.source().is_some() => None,
            merging => merging,
        }
    }
}

fn check(space: &Space, command: &str, merging: Option<Merging>) -> Result<(), ErrorReply> {
    let (name, command) = (&space.name, || command.to_uppercase());
    match merging {
        Some(Merging::NeedsAgreement) if !space.allows_unsafe => Err(error_reply!(
            "EVENTUAL This {} needs copies that agree, and space '{name}' is eventual: clients \
             of two replicas could both succeed where only one should, get the same element, or \
             overwrite each other's change. Use a strong space, or accept the risk with `quorate space alter {} \
             --unsafe-commands allow` (on a standalone node: unsafe_commands = \"allow\" in its \
             [[space]])",
            command(),
            quorate_base::text::shell_quote(name)
        )),
        Some(Merging::Refused) => Err(error_reply!(
            "EVENTUAL This {} needs one order of all changes, and space '{name}' is eventual. \
             Use a strong space",
            command()
        )),
        _ => Ok(()),
    }
}

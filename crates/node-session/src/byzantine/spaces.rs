//! The byzantine spaces that a worker knows, and each client's state in them.

use crate::host::HasSessions;
use quorate_base::Millis;
use quorate_cluster::{ClusterMap, definitions};
use quorate_data::command::{Channels, KeyPositions};
use quorate_data::commands::in_database;
use quorate_data::database;
use quorate_data::parse::is_word;
use quorate_node_context::command::Command;
use quorate_node_context::stack::Stack;
use quorate_protocol::byzantine::Space;
use quorate_protocol::ids::ReplyId;
use quorate_protocol::request::Args;
use quorate_resp::{ErrorReply, error_reply};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The hosted spaces, followed by those that are only reserved. The cluster map can therefore add
/// refusals, but cannot take a space away.
#[derive(Debug, Default)]
pub struct Spaces {
    pub all: Vec<Arc<Space>>,
    /// The reservations in the cluster map.
    in_map: BTreeMap<String, Vec<u8>>,
    /// When each command that omits these spaces may be logged again.
    pub(crate) logs_at: BTreeMap<&'static str, Millis>,
    /// When to check next that the map reserves the hosted spaces.
    pub reserves_at: Millis,
}

/// A client's state.
#[derive(Debug, Default)]
pub struct Session {
    /// The space of the watched keys, and those keys alternating with their tokens.
    pub(crate) watched: Option<(Arc<Space>, Vec<Vec<u8>>)>,
    /// The reply that the client is parked on, which needs rewriting.
    pub(crate) awaited: Option<Box<(ReplyId, Awaited)>>,
    /// `QUORATE BYZANTINE OMIT`: commands on all keys skip these spaces.
    pub omits: bool,
    pub(crate) search: Option<Box<Search>>,
    /// The number of a `SWAPDB` among the client's commands, and where it may hide keys.
    pub(crate) swapped: Option<(u64, Places)>,
}

/// Internal databases, each with a prefix.
pub(crate) type Places = Vec<(u8, Vec<u8>)>;

/// A command that waits for a search of the keys that it would hide under a byzantine prefix.
#[derive(Debug)]
pub struct Search {
    pub(crate) reply_id: ReplyId,
    /// The places that remain. The last one is being searched.
    pub(crate) places: Places,
    pub(crate) goal: Goal,
}

/// What happens if a [`Search`] finds no key.
#[derive(Debug)]
pub enum Goal {
    Reserve { name: String, prefix: Vec<u8> },
    Swap(definitions::Change),
    CheckSwap,
}

impl Session {
    /// Takes the search that waits for this reply, if there is one.
    #[inline]
    pub(crate) fn take_search(&mut self, reply_id: ReplyId) -> Option<Box<Search>> {
        self.search.take_if(|it| it.reply_id == reply_id)
    }
}

#[derive(Debug)]
pub(crate) enum Awaited {
    /// The tokens of these keys.
    Watch(Arc<Space>, Args),
    /// A page of SCAN: the tag of this space's cursors, and the cursor that follows its last page.
    Scan { tag: u64, next: u64 },
}

impl Spaces {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Adds up this node's rights.
    pub fn access(&self) -> u64 {
        self.all.iter().map(|space| space.access).sum()
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.all.iter().map(|space| space.name.clone()).collect()
    }

    pub(crate) fn of_key(&self, key: &[u8]) -> Option<&Arc<Space>> {
        self.all.iter().find(|space| key.starts_with(&space.prefix))
    }

    /// Returns the space of a command's keys. Fails if the command would cross its boundary.
    pub(crate) fn of_command(
        &self,
        database: u8,
        command: Command,
        args: &[&[u8]],
    ) -> Result<Option<&Arc<Space>>, ErrorReply> {
        // Sharded channels are declared as keys.
        if args[1..].iter().all(|arg| self.of_key(arg).is_none())
            || command.channels() != Channels::None
        {
            return Ok(None);
        }
        let mut keys = KeyPositions::new();
        command.key_positions(args, &mut keys);
        if database > 0 {
            let enters =
                matches!(command, Command::Data(spec) if in_database::named(spec, args) == Some(0));
            let target = keys.last().and_then(|at| self.of_key(args[*at])).filter(|_| enters);
            return target.map_or(Ok(None), |space| Err(crosses(space)));
        }
        if command.name().starts_with("sort") {
            let is_pattern =
                |at: &usize| is_word(args[at - 1], "by") || is_word(args[at - 1], "get");
            keys.extend(
                (3..args.len()).filter(|at| is_pattern(at) && self.of_key(args[*at]).is_some()),
            );
        }
        match keys.iter().find_map(|at| self.of_key(args[*at])) {
            Some(space) if !keys.iter().all(|at| args[*at].starts_with(&space.prefix)) => {
                Err(crosses(space))
            }
            space => Ok(space),
        }
    }

    /// Checks a command that a script calls.
    pub fn check_script(
        &self,
        database: u8,
        command: Command,
        args: &[&[u8]],
    ) -> Result<(), ErrorReply> {
        let space = match database {
            _ if self.is_empty() => None,
            _ if command.flushes_first_database(database) => self.all.first(),
            0 if command.lists_by_pattern() => {
                let start = crate::byzantine::keyspace::pattern_start(command, args);
                self.of_key(&start).or_else(|| self.scannable(&start).next())
            }
            _ => self.of_command(database, command, args)?,
        };
        space.map_or(Ok(()), |space| Err(no_scripts(space)))
    }

    /// Returns the spaces that this node may scan, and whose keys all begin with `start`.
    pub(crate) fn scannable<'a>(&'a self, start: &[u8]) -> impl Iterator<Item = &'a Arc<Space>> {
        self.all.iter().filter(move |space| space.may_scan && space.prefix.starts_with(start))
    }
}

pub fn set_hosted(worker: &mut Stack<impl HasSessions>, hosted: Vec<Space>) {
    worker.sessions.clients.byzantine.all = hosted.into_iter().map(Arc::new).collect();
    follow_reservations(worker);
    crate::introduction::send_to_all(worker);
}

pub fn follow_map(worker: &mut Stack<impl HasSessions>, map: &ClusterMap) {
    worker.sessions.clients.byzantine.in_map.clone_from(&map.reserved);
    follow_reservations(worker);
}

pub(crate) fn follow_reservations(worker: &mut Stack<impl HasSessions>) {
    let (Spaces { all, in_map, .. }, definitions) =
        (&mut worker.sessions.clients.byzantine, &worker.cx.functions.known.definitions);
    all.retain(|space| space.is_hosted);
    for (name, prefix) in in_map.clone().into_iter().chain(definitions.retained()) {
        if all.iter().all(|space| space.prefix != prefix) {
            all.push(Arc::new(Space { name, prefix, ..Space::default() }));
        }
    }
    let first = definitions.numbers().inside(0);
    worker
        .replicas
        .shards
        .db
        .set_byzantine(all.iter().map(|it| database::key(first, &it.prefix)).collect());
}

pub(crate) fn crosses(space: &Space) -> ErrorReply {
    error_reply!(
        "CROSSSLOT A command or transaction in the byzantine space '{}' can use only that space's keys",
        space.name
    )
}

pub(crate) fn no_scripts(space: &Space) -> ErrorReply {
    error_reply!(
        "BYZANTINE Scripts cannot use the byzantine space '{}', because replicas might execute them \
         differently; use MULTI and WATCH",
        space.name
    )
}

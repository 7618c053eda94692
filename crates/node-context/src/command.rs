//! The command table, and uniform access to the [`Spec`] of data and server commands.

pub mod categories;
pub mod memory;

use crate::call::keys_of;
use crate::command::memory::other_half;
use quorate_base::Millis;
use quorate_data::command::{Channels, Family, KeyPositions, KeyUse, Keys, Split, Trait, flag};
use quorate_data::{Spec, database, timeout};
use quorate_protocol::peer::message::Body;
use quorate_protocol::plan::Part;
use quorate_protocol::request::Args;
use quorate_resp::ErrorReply;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// A data command or a server command, or a subcommand of either.
#[derive(Clone, Copy)]
pub enum Command {
    Data(&'static Spec),
    Server(&'static ServerEntry),
}

/// Names the function that executes a server command. The layers above this one own those functions.
#[derive(Clone, Copy, Debug)]
pub struct HandlerId(pub usize);

/// A server command as the table lists it.
pub type ServerEntry = Spec<HandlerId>;

impl std::fmt::Debug for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// Evaluates an expression on the `Spec` of either kind of command.
macro_rules! ask {
    ($command:expr, $spec:ident => $answer:expr) => {
        match $command {
            Command::Data($spec) => $answer,
            Command::Server($spec) => $answer,
        }
    };
}

impl Command {
    #[inline]
    pub fn name(self) -> &'static str {
        ask!(self, spec => spec.name)
    }

    pub fn arity(self) -> i32 {
        ask!(self, spec => i32::from(spec.arity))
    }

    #[inline]
    pub fn flags(self) -> u32 {
        ask!(self, spec => spec.flags)
    }

    #[inline]
    pub fn is(self, flags: u32) -> bool {
        self.flags() & flags == flags
    }

    #[inline]
    pub fn has(self, wanted: Trait) -> bool {
        ask!(self, spec => spec.has(wanted))
    }

    /// Whether it may name another database.
    #[inline]
    pub fn names_database(self) -> bool {
        ask!(self, spec => spec.names_database)
    }

    #[inline]
    pub fn accepts(self, count: usize) -> bool {
        ask!(self, spec => spec.accepts(count))
    }

    /// Whether it changes data, or may.
    pub fn may_write(self) -> bool {
        self.flags() & flag::WRITES != 0
    }

    /// Whether `CLIENT PAUSE` and read-only scripts treat the command as a write.
    pub fn may_replicate(self) -> bool {
        self.flags() & (flag::WRITES | flag::COUNTS_AS_WRITE) != 0
    }

    /// Whether the command needs access to shards.
    pub fn needs_shards(self) -> bool {
        match self {
            Self::Data(_) => true,
            Self::Server(spec) => spec.is(flag::EXECUTES_QUEUED) || spec.has_keys(),
        }
    }

    /// Whether some calls use keys that they do not name: listings, flushes and `SORT … BY`.
    #[inline]
    pub fn may_use_any_key(self) -> bool {
        matches!(self, Self::Data(spec) if !matches!(spec.keys, Keys::Range { .. }))
    }

    pub fn keys(self) -> Keys {
        ask!(self, spec => spec.keys)
    }

    /// Whether a well-formed call uses any key.
    pub fn has_keys(self) -> bool {
        ask!(self, spec => spec.has_keys())
    }

    /// Returns how the command uses its first key, and how it uses the others.
    pub fn key_uses(self, args: &[&[u8]]) -> (KeyUse, KeyUse) {
        ask!(self, spec => spec.key_uses(args))
    }

    /// Appends the positions of the keys in `args`. Returns false if execution may use further
    /// keys.
    pub fn key_positions(self, args: &[&[u8]], out: &mut KeyPositions) -> bool {
        let shows_all = ask!(self, spec => spec.key_positions(args, out));
        out.retain(|at| *at < args.len());
        shows_all
    }

    pub fn channels(self) -> Channels {
        ask!(self, spec => spec.channels)
    }

    /// Whether it is `PUBLISH` or `SPUBLISH`.
    #[inline]
    pub fn publishes(self) -> bool {
        self.channels() == Channels::Published
    }

    /// Whether it is `KEYS`, `SCAN` or `RANDOMKEY`.
    pub fn lists_keys(self) -> bool {
        self.lists_by_pattern() || self.split() == Split::Any
    }

    /// Whether it is `KEYS` or `SCAN`.
    pub fn lists_by_pattern(self) -> bool {
        matches!(self.split(), Split::Join | Split::Walk)
    }

    /// Whether it deletes all keys of database 0, when the client has selected `database`.
    pub fn flushes_first_database(self, database: u8) -> bool {
        self.is(flag::WRITE)
            && matches!((self.keys(), database), (Keys::Everywhere, _) | (Keys::All, 0))
    }

    pub fn split(self) -> Split {
        ask!(self, spec => spec.split)
    }

    /// Returns the command tips for proxies.
    pub fn tips(self) -> &'static [&'static str] {
        ask!(self, spec => spec.tips)
    }

    /// Returns the ACL categories that the `Spec` lists explicitly.
    pub fn categories(self) -> &'static [&'static str] {
        ask!(self, spec => spec.categories)
    }

    /// Returns the syntax and the summary.
    pub fn doc(self) -> (&'static str, &'static str) {
        ask!(self, spec => (spec.syntax, spec.summary))
    }

    /// Returns the position from which `args` must be redacted.
    pub fn secret_from(self, args: &[&[u8]]) -> Option<usize> {
        let it = self.with_args(args);
        let is_sub = it.name() != self.name();
        // If the arguments are optional, as in HELLO, the first is not a secret.
        let first = if is_sub || self.accepts(1) { 2 } else { 1 };
        (it.is(flag::HAS_SECRETS) && args.len() > first).then_some(first)
    }

    /// Its subcommands in order of their names.
    pub fn subs(self) -> Vec<Self> {
        let mut all: Vec<Self> = match self {
            Self::Data(spec) => {
                let others = other_half(spec).map_or(&[][..], |half| half.subs);
                spec.subs.iter().map(Self::Data).chain(others.iter().map(Self::Server)).collect()
            }
            Self::Server(spec) => spec.subs.iter().map(Self::Server).collect(),
        };
        all.sort_unstable_by_key(|sub| sub.name());
        all
    }

    /// The subcommand of this name.
    pub fn sub_named(self, name: &[u8]) -> Option<Self> {
        match self {
            Self::Data(spec) => spec.sub_named(name).map(Self::Data).or_else(|| {
                other_half(spec).and_then(|half| half.sub_named(name)).map(Self::Server)
            }),
            Self::Server(spec) => spec.sub_named(name).map(Self::Server),
        }
    }

    /// The subcommand that `args` name, or the command itself if they name none.
    pub fn with_args(self, args: &[&[u8]]) -> Self {
        args.get(1).and_then(|name| self.sub_named(name)).unwrap_or(self)
    }

    /// Resolves and validates the subcommand in `args`, or returns Redis' error.
    pub fn for_sub(self, args: &[&[u8]]) -> Result<Self, ErrorReply> {
        let half = match self {
            Self::Data(spec) => other_half(spec).filter(|half| half.sub_named(args[1]).is_some()),
            Self::Server(_) => None,
        };
        let it = half.map_or(self, Self::Server);
        let checked = ask!(it, spec => spec.sub(args).map(|_| it));
        checked.map_err(ErrorReply::from)
    }
}

/// Every command by its name.
#[derive(Clone)]
pub struct Commands {
    by_name: HashMap<&'static [u8], Entry, BuildHasherDefault<NameHasher>>,
}

/// A command and its [`Family`]. Internal commands have none.
#[derive(Clone, Copy)]
pub struct Entry {
    pub command: Command,
    pub group: &'static str,
    pub(crate) category: &'static str,
    is_disabled: bool,
}

/// The longest name of a command.
const NAME_BYTES_MAX: usize = 32;

impl Commands {
    /// A family without a group has internal commands.
    pub fn new(data: &[&Family], server: &[Family<HandlerId>]) -> Self {
        let mut it = Self { by_name: HashMap::default() };
        data.iter().for_each(|family| it.add(family, Command::Data));
        server.iter().for_each(|family| it.add(family, Command::Server));
        it
    }

    fn add<R>(&mut self, family: &Family<R>, command: fn(&'static Spec<R>) -> Command) {
        for spec in family.commands {
            let (group, category) = (family.group, family.category);
            let entry = Entry { command: command(spec), group, category, is_disabled: false };
            let other = self.by_name.insert(spec.name.as_bytes(), entry);
            assert!(other.is_none(), "two commands are called {}", spec.name);
        }
    }

    /// Hides the commands with these lowercase names from clients and scripts.
    #[must_use]
    pub fn disabling(mut self: std::sync::Arc<Self>, names: &[String]) -> std::sync::Arc<Self> {
        for name in names {
            if let Some(entry) =
                std::sync::Arc::make_mut(&mut self).by_name.get_mut(name.as_bytes())
            {
                entry.is_disabled = true;
            }
        }
        self
    }

    /// Whether one of a transaction's commands publishes a message.
    pub fn any_publishes(&self, commands: &[Args]) -> bool {
        commands.iter().any(|args| self.get(args.first()).is_some_and(Command::publishes))
    }

    /// Looks up a command that clients may call.
    #[inline]
    pub fn of_client(&self, name: &[u8]) -> Option<Command> {
        self.of_connection(name, false)
    }

    /// Like `of_client`, but a connection that the node trusts also has the disabled commands, and
    /// those for replication.
    #[inline]
    pub fn of_connection(&self, name: &[u8], is_trusted: bool) -> Option<Command> {
        let entry = self.entry(name).filter(|_| name.first() != Some(&0))?;
        let is_offered = if entry.command.is(flag::INTERNAL) {
            is_trusted && entry.command.name().starts_with(quorate_data::commands::sync::PREFIX)
        } else {
            is_trusted || !entry.is_disabled
        };
        is_offered.then_some(entry.command)
    }

    /// Looks up any command by its internal name, which may have a database prefix.
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<Command> {
        self.entry(name).map(|entry| entry.command)
    }

    #[inline]
    fn entry(&self, name: &[u8]) -> Option<&Entry> {
        let name = database::name(name);
        let mut lower = [0; NAME_BYTES_MAX];
        let lower = lower.get_mut(..name.len())?;
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        self.by_name.get(&*lower)
    }

    /// Returns a call that the node makes up itself, of a command that exists.
    pub fn call(&self, args: &[&[u8]]) -> (Command, Args) {
        (self.get(args[0]).expect("the table has the command"), Args::new(args))
    }

    /// Returns the timeout of a call that may block.
    pub fn timeout_of(&self, args: &Args) -> Option<Millis> {
        match self.get(args.first())? {
            Command::Data(spec) => timeout::of(spec, &args.slices()),
            Command::Server(_) => None,
        }
    }

    /// All commands for clients, in order of their names.
    pub fn all(&self) -> Vec<Entry> {
        let known = self.by_name.values().filter(|it| !it.group.is_empty() && !it.is_disabled);
        let mut all: Vec<Entry> = known.copied().collect();
        all.sort_unstable_by_key(|entry| entry.command.name());
        all
    }

    /// The keys of a part: those that are watched, then those of its commands.
    pub fn keys_of_part(&self, part: &Part) -> Vec<Vec<u8>> {
        let mut keys: Vec<Vec<u8>> = part.watched.iter().map(|(key, ..)| key.clone()).collect();
        for args in &part.commands {
            let args = args.slices();
            if let Some(Command::Data(spec)) = self.get(args[0]) {
                keys.extend(keys_of(spec, &args));
            }
        }
        keys
    }

    /// Whether a request may change user data.
    pub fn changes_data(&self, body: &Body) -> bool {
        if matches!(body, Body::Stale(_) | Body::Look { .. } | Body::Fetch { .. }) {
            return false;
        }
        let changes = |args: &Args| match self.get(args.first()) {
            Some(command) => command.flags() & flag::WRITES != 0,
            None => false,
        };
        body.commands().iter().any(changes)
    }

    /// Visits each key that a request names.
    pub fn for_each_key(&self, body: &Body, mut look: impl FnMut(&[u8])) {
        // The arguments of a part select keys by pattern or slot.
        for args in body.commands().iter().filter(|_| !matches!(body, Body::Part { .. })) {
            self.for_each_key_of(args, &mut look);
        }
        body.for_each_watched(look);
    }

    /// Visits each key that a command names, unless it may use others too.
    pub fn for_each_key_of(&self, args: &Args, look: impl FnMut(&[u8])) {
        let (args, mut positions) = (args.slices(), KeyPositions::new());
        if let Some(Command::Data(spec)) = self.get(args[0])
            && spec.key_positions(&args, &mut positions)
        {
            positions.iter().filter_map(|&at| args.get(at).copied()).for_each(look);
        }
    }
}

/// FNV-1a: short names, no attacker, since the table never grows.
#[derive(Default)]
struct NameHasher(u64);

impl Hasher for NameHasher {
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    fn finish(&self) -> u64 {
        self.0 ^ self.0 >> 29
    }
}

/// The suffix of internal calls whose first argument is the caller's version of functions and
/// users.
pub const SINCE: &str = "|since";

//! Command specifications: a command's metadata and the function that executes it.
//!
//! Each file in `commands/` defines a [`Spec`] next to its function. Dispatch, routing, splitting
//! across shards, ACL checks, `COMMAND` and the documentation all read the `Spec`; none of them
//! matches on command names.

mod ctx;
pub(crate) mod demand;
pub mod flag;
mod keys;
mod merging;
mod traits;

pub use ctx::{Block, Ctx, OnTimeout, Wanted};
pub use keys::{KeyPositions, KeyUse, Keys};
pub(crate) use merging::has_option;
pub use merging::{Destination, Merging};
pub use traits::Trait;

use crate::error::Error;
use crate::keyspace::prepared::Foresee;
use crate::parse;
use crate::value::entry::Kind;
use demand::Demand;
use keys::KeyUses;
use merging::Merged;
use traits::Traits;

/// Executes one command: writes exactly one reply, or blocks (see [`Ctx::block`]), or returns the
/// error to reply instead of whatever was written. `args[0]` is the command's name; the arity has
/// been checked.
pub type Run = fn(&mut Ctx<'_>, &[&[u8]]) -> Result<(), Error>;

/// A command or subcommand. `R` is the handler type: a data-layer function, or a node function for
/// server commands.
///
/// The fields that every request reads come first and fit in one cache line.
#[derive(Clone, Copy, Debug)]
#[repr(C, align(64))]
pub struct Spec<R: 'static = Run> {
    /// The name in lower case.
    pub name: &'static str,
    /// As in Redis: the exact argument count including the name, or the negated minimum. For a
    /// subcommand both names count.
    pub arity: i16,
    /// Whether an argument may name another database; see
    /// [`within`](crate::commands::in_database::within).
    pub names_database: bool,
    /// Whether the command tells other clients of earlier writes, which it must not overtake.
    pub is_signal: bool,
    /// See [`flag`].
    pub flags: u32,
    /// The positions of the key arguments.
    pub keys: Keys,
    /// The handler.
    pub run: R,
    uses: KeyUses,
    traits: Traits,
    /// How the command executes if its keys span several shards.
    pub split: Split,
    /// Computes the effects without executing the command. Few commands support this.
    pub foresee: Option<Foresee>,
    /// Splits a command that moves an element between two keys into single-key commands.
    pub halve: Option<Halve>,
    /// The behaviour in an eventual space.
    merged: Merged,
    /// What must be in memory for the command to run.
    pub(crate) demand: Demand,
    /// Whether the command exists to read or set access times, which only a leader keeps.
    pub uses_access_times: bool,
    /// How the command blocks, if it can.
    pub wait: Option<Wait>,
    /// How the command uses pub/sub channels.
    pub channels: Channels,
    /// ACL categories beyond those implied by the family and flags. Subcommands inherit them.
    pub categories: &'static [&'static str],
    /// Command tips for `COMMAND INFO`, beyond those implied by `split`.
    pub tips: &'static [&'static str],
    /// The argument syntax: `[a]` is optional, `a...` may be repeated.
    pub syntax: &'static str,
    /// A one-sentence description.
    pub summary: &'static str,
    /// The subcommands, sorted by name.
    pub subs: &'static [Self],
}

/// How a command is split across shards, and how their replies are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    /// Not split: the command executes in one place, on a read set of all its keys.
    Never,
    /// Each shard executes its part, and the integer replies are summed.
    Sum,
    /// All shards return the same reply.
    Same,
    /// Nothing is applied unless every shard replies 1.
    AllOrNone,
    /// Each shard returns one element per key. The reply has them in request order.
    PerKey,
    /// The arrays are concatenated.
    Join,
    /// Any reply that is not null.
    Any,
    /// Successive calls visit the shards in turn, driven by a cursor.
    Walk,
}

/// What a blocking command waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// An element to pop from one of its keys, which have this type.
    ToTake(Kind, Timeout),
    /// An element to move from the list at its first key to the second.
    ToMove,
    /// New entries in one of its streams, if BLOCK is given.
    ToRead,
}

/// Which argument holds the timeout in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// The first.
    First,
    /// The last.
    Last,
}

/// What a command does with the channels that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channels {
    /// No argument is a channel.
    None,
    /// Publishes to the first argument.
    Published,
    /// Subscribes to all arguments.
    Subscribed,
    /// Subscribes to all arguments as patterns.
    SubscribedPatterns,
    /// Unsubscribes.
    Unsubscribed,
}

impl Spec {
    /// Creates a read-only command.
    pub const fn read(name: &'static str, arity: i32, keys: Keys, run: Run) -> Self {
        Self::new(name, arity, flag::READONLY, keys, run)
    }

    /// Creates a write command that does not increase memory use.
    pub const fn write(name: &'static str, arity: i32, keys: Keys, run: Run) -> Self {
        Self::new(name, arity, flag::WRITE, keys, run)
    }

    /// Creates a write command that may increase memory use.
    pub const fn grow(name: &'static str, arity: i32, keys: Keys, run: Run) -> Self {
        Self::new(name, arity, flag::WRITE | flag::DENYOOM, keys, run)
    }

    /// Creates a command whose first argument selects one of `subs` and whose second is the key.
    /// `flags` is the union of their flags.
    pub(crate) const fn container(
        name: &'static str,
        flags: u32,
        subs: &'static [Self],
        run: Run,
    ) -> Self {
        Self::new(name, -2, flags, Keys::SECOND, run).subs(subs)
    }

    /// Executes the subcommand that `args` name.
    pub(crate) fn run_sub(&self, ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
        (self.sub(args)?.run)(ctx, args)
    }
}

impl<R> Spec<R> {
    /// Creates a command. Key use defaults to [`KeyUse::READ`] if it is read-only, and to
    /// [`KeyUse::CHANGE`] otherwise.
    pub const fn new(name: &'static str, arity: i32, flags: u32, keys: Keys, run: R) -> Self {
        let reads = flags & flag::READONLY != 0;
        let key_use = if reads { KeyUse::READ } else { KeyUse::CHANGE };
        Self {
            name,
            arity: arity as i16,
            names_database: false,
            is_signal: false,
            flags,
            keys: Keys::None,
            run,
            uses: KeyUses::Fixed(key_use, key_use),
            traits: Traits::NONE,
            split: Split::Never,
            foresee: None,
            halve: None,
            merged: Merged::new(if reads { Some(Merging::Reads) } else { None }),
            demand: Demand::Whole,
            uses_access_times: false,
            wait: None,
            channels: Channels::None,
            categories: &[],
            tips: &[],
            syntax: "",
            summary: "",
            subs: &[],
        }
        .keys(keys)
    }

    /// Returns a copy with another handler and other subcommands.
    pub const fn with_handler<T>(&self, run: T, subs: &'static [Spec<T>]) -> Spec<T> {
        Spec {
            name: self.name,
            arity: self.arity,
            names_database: self.names_database,
            is_signal: self.is_signal,
            flags: self.flags,
            keys: self.keys,
            run,
            uses: self.uses,
            traits: self.traits,
            split: self.split,
            foresee: self.foresee,
            halve: self.halve,
            merged: self.merged,
            demand: self.demand,
            uses_access_times: self.uses_access_times,
            wait: self.wait,
            channels: self.channels,
            categories: self.categories,
            tips: self.tips,
            syntax: self.syntax,
            summary: self.summary,
            subs,
        }
    }

    /// Creates the HELP subcommand.
    pub const fn help(run: R) -> Self {
        Self::new("help", 2, flag::LOADING | flag::STALE, Keys::None, run)
            .doc("", "Describes the subcommands.")
    }

    /// Sets the subcommands, which the first argument selects.
    pub const fn subs(mut self, subs: &'static [Self]) -> Self {
        self.subs = subs;
        self.with(flag::CONTAINER)
    }

    /// Adds flags.
    pub const fn with(mut self, flags: u32) -> Self {
        self.flags |= flags;
        self
    }

    /// Adds a trait.
    pub const fn marked(mut self, added: Trait) -> Self {
        self.traits = self.traits.with(added);
        self
    }

    /// Whether the command has a trait. A subcommand does not inherit those of its command.
    #[inline]
    pub const fn has(&self, wanted: Trait) -> bool {
        self.traits.has(wanted)
    }

    /// Returns the same command under a name that clients cannot call.
    pub const fn internal(mut self, name: &'static str) -> Self {
        self.name = name;
        self.with(flag::INTERNAL)
    }

    /// Marks the command as taking constant or logarithmic time.
    pub const fn fast(self) -> Self {
        self.with(flag::FAST)
    }

    /// Sets the key positions.
    pub const fn keys(mut self, keys: Keys) -> Self {
        self.keys = keys;
        if keys.are_movable() { self.with(flag::MOVABLE_KEYS) } else { self }
    }

    /// Declares that an argument may name another database.
    pub const fn names_database(mut self) -> Self {
        self.names_database = true;
        self
    }

    /// See [`Spec::is_signal`].
    pub const fn signals(mut self) -> Self {
        self.is_signal = true;
        self
    }

    /// Sets how all keys are used.
    pub const fn uses(self, key_use: KeyUse) -> Self {
        self.uses_two(key_use, key_use)
    }

    /// Sets how the first key is used, and how the others are.
    pub const fn uses_two(mut self, first: KeyUse, others: KeyUse) -> Self {
        self.uses = KeyUses::Fixed(first, others);
        self
    }

    /// Derives the key use from the command's options.
    pub const fn uses_by_options(mut self, find: fn(&[&[u8]]) -> KeyUse) -> Self {
        self.uses = KeyUses::ByOptions(find);
        self
    }

    /// Sets how the command is split across shards.
    pub const fn split(mut self, split: Split) -> Self {
        self.split = split;
        self
    }

    /// Sets the function that computes the effects without executing.
    pub(crate) const fn foreseen(mut self, foresee: Foresee) -> Self {
        self.foresee = Some(foresee);
        self
    }

    /// Sets the function that splits a move into single-key commands.
    pub(crate) const fn halved(mut self, halve: Halve) -> Self {
        self.halve = Some(halve);
        self
    }

    /// Declares that the command uses less than all of its keys, or more than those.
    pub(crate) const fn demands(mut self, demand: Demand) -> Self {
        self.demand = demand;
        self
    }

    /// See the field [`Spec::uses_access_times`].
    pub(crate) const fn uses_access_times(mut self) -> Self {
        self.uses_access_times = true;
        self
    }

    /// Sets how channels are used.
    pub const fn channels(mut self, channels: Channels) -> Self {
        self.channels = channels;
        self
    }

    /// Marks the command as blocking.
    pub const fn waits(mut self, wait: Wait) -> Self {
        self.wait = Some(wait);
        self.with(flag::BLOCKING)
    }

    /// Sets additional ACL categories.
    pub const fn categories(mut self, categories: &'static [&'static str]) -> Self {
        self.categories = categories;
        self
    }

    /// Allows the command on a full disk, because it frees space.
    pub const fn frees_space(self) -> Self {
        self.with(flag::FREES_SPACE)
    }

    /// Marks the reply as nondeterministic.
    pub const fn nondeterministic(self) -> Self {
        self.tips(&["nondeterministic_output"])
    }

    /// Sets the command tips for proxies.
    pub const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    /// Sets the argument syntax and the summary.
    pub const fn doc(mut self, syntax: &'static str, summary: &'static str) -> Self {
        (self.syntax, self.summary) = (syntax, summary);
        self
    }

    /// Returns whether `count` arguments, including the name, satisfy the arity.
    #[inline]
    pub fn accepts(&self, count: usize) -> bool {
        match usize::try_from(self.arity) {
            Ok(exact) => count == exact,
            Err(_) => count >= self.arity.unsigned_abs() as usize,
        }
    }

    /// True if all flags in `flags` are set.
    #[inline]
    pub fn is(&self, flags: u32) -> bool {
        self.flags & flags == flags
    }

    /// Whether the time of a call may depend on the size of stored values.
    #[inline]
    pub fn may_be_slow(&self, args: &[&[u8]]) -> bool {
        !self.is(flag::FAST) && !matches!(self.demand.of_call(args), Demand::Record(_))
    }

    /// Appends the positions of the keys among `args`; false if it needs the whole database.
    pub fn key_positions(&self, args: &[&[u8]], out: &mut KeyPositions) -> bool {
        self.keys.positions(args, out)
    }

    /// Returns the use of the first key and of the others. Tolerates missing arguments; empty
    /// `args` give the broadest possible use.
    pub fn key_uses(&self, args: &[&[u8]]) -> (KeyUse, KeyUse) {
        match self.uses {
            KeyUses::Fixed(first, others) => (first, others),
            KeyUses::ByOptions(_) if args.is_empty() => (KeyUse::VARIES, KeyUse::VARIES),
            KeyUses::ByOptions(find) => (find(args), find(args)),
        }
    }

    /// Returns whether the command takes key arguments.
    pub fn has_keys(&self) -> bool {
        let are_keys = self.key_uses(&[]).0 != KeyUse::NOT_KEY;
        are_keys && !matches!(self.keys, Keys::None) && !self.keys.are_all()
    }

    /// Returns whether the command deletes its keys regardless of their values.
    pub fn deletes_keys(&self) -> bool {
        self.key_uses(&[]).0 == KeyUse::REMOVE
    }

    /// Looks up a subcommand by name.
    pub fn sub_named(&self, name: &[u8]) -> Option<&'static Self> {
        self.subs.iter().find(|sub| parse::is_word(name, sub.name))
    }

    /// Returns the subcommand that `args` name, or Redis' error.
    pub fn sub(&self, args: &[&[u8]]) -> Result<&'static Self, Error> {
        const SHOWN_BYTES_MAX: usize = 128;
        let Some(sub) = self.sub_named(args[1]) else {
            return Err(Error::owned(format!(
                "ERR unknown subcommand '{}'. Try {} HELP.",
                String::from_utf8_lossy(&args[1][..args[1].len().min(SHOWN_BYTES_MAX)]),
                self.name.to_uppercase()
            )));
        };
        if !sub.accepts(args.len()) {
            return Err(Error::WrongArity(format!("{}|{}", self.name, sub.name)));
        }
        Ok(sub)
    }
}

/// A group of related commands.
#[derive(Clone, Copy, Debug)]
pub struct Family<R: 'static = Run> {
    /// Its name as in `COMMAND DOCS`.
    pub group: &'static str,
    /// The ACL category of all its commands; empty if there is none.
    pub category: &'static str,
    /// The commands.
    pub commands: &'static [Spec<R>],
}

impl<R> Family<R> {
    /// Creates a family.
    pub const fn new(
        group: &'static str,
        category: &'static str,
        commands: &'static [Spec<R>],
    ) -> Self {
        Self { group, category, commands }
    }
}

/// A move from one key to another, expressed as single-key commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Halves<'a> {
    /// The command that counts a key's elements, and fails on the wrong type.
    pub count: &'static [u8],
    /// The command that removes the element from the source.
    pub take: Vec<&'a [u8]>,
    /// The command that adds it to the destination. If `take` replies with the element, that
    /// becomes the last argument.
    pub put: Vec<&'a [u8]>,
}

/// Splits a move into [`Halves`].
pub type Halve = for<'a> fn(&[&'a [u8]]) -> Option<Halves<'a>>;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::all;

    /// Commands and subcommands.
    fn each() -> impl Iterator<Item = &'static Spec> {
        all().flat_map(|spec| std::iter::once(spec).chain(spec.subs))
    }

    #[test]
    fn names_are_unique_and_those_of_subcommands_sorted() {
        let mut names: Vec<&str> = all().map(|spec| spec.name).collect();
        names.sort_unstable();
        assert_eq!(names.iter().zip(&names[1..]).find(|(a, b)| a == b), None);
        for spec in all() {
            assert!(spec.subs.is_sorted_by_key(|sub| sub.name), "{}", spec.name);
            assert_eq!(spec.is(flag::CONTAINER), !spec.subs.is_empty(), "{}", spec.name);
        }
    }

    #[test]
    fn every_command_is_documented() {
        for spec in each() {
            assert!(spec.summary.ends_with('.'), "{}", spec.name);
            let names_a_key = !matches!(spec.keys, Keys::None) && !spec.keys.are_all();
            let takes_more = spec.arity != 1 && !spec.is(flag::CONTAINER);
            assert!(!names_a_key || !takes_more || !spec.syntax.is_empty(), "{}", spec.name);
        }
    }

    #[test]
    fn what_happens_to_keys_fits_the_flags() {
        let has_keys = |spec: &&Spec| !matches!(spec.keys, Keys::None) && !spec.keys.are_all();
        for spec in each().filter(has_keys).filter(|spec| spec.subs.is_empty()) {
            let (first, others) = spec.key_uses(&[]);
            let writes = first.writes() || others.writes();
            // As in Redis, what a group has read does not count as a change of its stream.
            let reads_for_group = spec.name == "xreadgroup";
            assert_eq!(writes || reads_for_group, spec.is(flag::WRITE), "{}", spec.name);
            let takes_none = spec.is(flag::WRITE) && !spec.is(flag::DENYOOM);
            assert!(takes_none || !spec.is(flag::FREES_SPACE), "{}", spec.name);
        }
    }

    #[test]
    fn every_write_declares_how_it_merges() {
        for spec in each().filter(|spec| spec.is(flag::WRITE)) {
            let merging = spec.usual_merging();
            assert!(merging.is_some_and(|merging| merging != Merging::Reads), "{}", spec.name);
        }
    }

    #[test]
    fn what_is_divided_says_how_the_replies_become_one() {
        for spec in all() {
            let over_all = spec.keys.are_all();
            let fits = match spec.split {
                Split::Never => !over_all,
                Split::Join | Split::Any | Split::Walk => over_all,
                // Each part is the command name and a subset of the keys with their values.
                Split::PerKey | Split::AllOrNone => {
                    matches!(spec.keys, Keys::Range { last: -1, .. })
                }
                Split::Sum | Split::Same => {
                    over_all || matches!(spec.keys, Keys::Range { first: 1, last: -1, .. })
                }
            };
            assert!(fits, "{}", spec.name);
        }
    }
}

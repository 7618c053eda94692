//! What a command is: all that is known of it, and the function that executes it.
//!
//! A file in `commands/` has a [`Spec`] beside each function, parse and execute side by side. Whoever
//! asks something of a command asks its `Spec`: dispatch and routing, the division among shards, the
//! rules for users, `COMMAND` and the documentation. No other place names it.

mod ctx;
pub mod flag;
mod keys;
mod merging;

pub use ctx::{Block, Ctx, OnTimeout, Wanted};
pub use keys::{KeyPositions, KeyUse, Keys};
pub use merging::Merging;
pub(crate) use merging::has_option;

use crate::error::Error;
use crate::keyspace::prepared::Foresee;
use crate::parse;
use crate::value::entry::Kind;
use keys::KeyUses;
use merging::Merged;

/// Executes one command: writes exactly one reply, or blocks (see [`Ctx::block`]), or returns the
/// error to reply instead of whatever was written. `args[0]` is the command's name; the arity has
/// been checked.
pub type Run = fn(&mut Ctx<'_>, &[&[u8]]) -> Result<(), Error>;

/// One command, or a subcommand. `R` is what executes it: a function of the data layer, or one of the
/// node for what is about the connection or the server.
///
/// What every request is asked for comes first, and fits a cache line.
#[derive(Clone, Copy, Debug)]
#[repr(C, align(64))]
pub struct Spec<R: 'static = Run> {
    /// Its name in lower case.
    pub name: &'static str,
    /// As in Redis: the exact number of arguments with the name, or minus the least number. For a
    /// subcommand both names count.
    pub arity: i16,
    /// It may name another database; see [`within`](crate::commands::in_database::within).
    pub names_database: bool,
    /// See [`flag`].
    pub flags: u32,
    /// Where its keys are.
    pub keys: Keys,
    /// What executes it.
    pub run: R,
    uses: KeyUses,
    /// What happens if its keys are in several shards.
    pub split: Split,
    /// What it would change if it was executed, for the few commands that can tell.
    pub foresee: Option<Foresee>,
    /// How it is divided if it moves something from one key to another.
    pub halve: Option<Halve>,
    /// What copies of an eventual space do with it.
    merged: Merged,
    /// How it waits, if it may.
    pub wait: Option<Wait>,
    /// What it does with the channels that it names.
    pub channels: Channels,
    /// The ACL categories that its family and its flags do not tell. Its subcommands have them too.
    pub categories: &'static [&'static str],
    /// What `COMMAND INFO` advises proxies, besides what follows from `split`.
    pub tips: &'static [&'static str],
    /// Its arguments as in manuals: `[a]` may be left out, `a...` may be repeated.
    pub syntax: &'static str,
    /// What it does, in a sentence.
    pub summary: &'static str,
    /// Its subcommands in order of their names.
    pub subs: &'static [Self],
}

/// How a command executes whose keys are in several shards, and how the shards' replies become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    /// At one place, on copies of all keys.
    Never,
    /// Each shard does its part. Their integers are added.
    Sum,
    /// All shards say the same.
    Same,
    /// The same. Nothing is done unless every shard answers 1.
    AllOrNone,
    /// Each shard has an element for each of its keys, and the reply has them in the client's order.
    PerKey,
    /// The elements of all arrays follow each other.
    Join,
    /// Any reply that is not null.
    Any,
    /// One shard after the other, call by call, as the cursor says.
    Walk,
}

/// How a command waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Until one of its keys, which are of this type, has an element to take.
    ToTake(Kind, Timeout),
    /// Until the list at its first key has an element to move to the second.
    ToMove,
    /// Until one of its streams has later entries, if it has the option BLOCK.
    ToRead,
}

/// Which argument says for how many seconds a command waits.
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
    /// It names none.
    None,
    /// It sends a message to the first argument.
    Published,
    /// It listens to all arguments.
    Subscribed,
    /// The same; they are patterns.
    SubscribedPatterns,
    /// It stops to listen.
    Unsubscribed,
}

impl Spec {
    /// A command that only reads.
    pub const fn read(name: &'static str, arity: i32, keys: Keys, run: Run) -> Self {
        Self::new(name, arity, flag::READONLY, keys, run)
    }

    /// A command that changes data and takes no more memory for it.
    pub const fn write(name: &'static str, arity: i32, keys: Keys, run: Run) -> Self {
        Self::new(name, arity, flag::WRITE, keys, run)
    }

    /// A command that may take more memory.
    pub const fn grow(name: &'static str, arity: i32, keys: Keys, run: Run) -> Self {
        Self::new(name, arity, flag::WRITE | flag::DENYOOM, keys, run)
    }

    /// A command whose first argument names one of `subs`, and whose second is the key of these. The
    /// `flags` are of all of them together.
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
    /// What reads uses its keys as [`KeyUse::READ`] says, and all others as [`KeyUse::CHANGE`].
    pub const fn new(name: &'static str, arity: i32, flags: u32, keys: Keys, run: R) -> Self {
        let reads = flags & flag::READONLY != 0;
        let key_use = if reads { KeyUse::READ } else { KeyUse::CHANGE };
        Self {
            name,
            arity: arity as i16,
            names_database: false,
            flags,
            keys: Keys::None,
            run,
            uses: KeyUses::Fixed(key_use, key_use),
            split: Split::Never,
            foresee: None,
            halve: None,
            merged: Merged::new(if reads { Some(Merging::Reads) } else { None }),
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

    /// The subcommand HELP.
    pub const fn help(run: R) -> Self {
        Self::new("help", 2, flag::LOADING | flag::STALE, Keys::None, run)
            .doc("", "Describes the subcommands.")
    }

    /// Has subcommands, which its first argument names.
    pub const fn subs(mut self, subs: &'static [Self]) -> Self {
        self.subs = subs;
        self.with(flag::CONTAINER)
    }

    /// Has further flags.
    pub const fn with(mut self, flags: u32) -> Self {
        self.flags |= flags;
        self
    }

    /// Takes constant or logarithmic time.
    pub const fn fast(self) -> Self {
        self.with(flag::FAST)
    }

    /// Has keys there.
    pub const fn keys(mut self, keys: Keys) -> Self {
        self.keys = keys;
        if keys.are_movable() { self.with(flag::MOVABLE_KEYS) } else { self }
    }

    /// May name another database.
    pub const fn names_database(mut self) -> Self {
        self.names_database = true;
        self
    }

    /// Does this with all of its keys.
    pub const fn uses(self, key_use: KeyUse) -> Self {
        self.uses_two(key_use, key_use)
    }

    /// Does one thing with its first key, and another with the others.
    pub const fn uses_two(mut self, first: KeyUse, others: KeyUse) -> Self {
        self.uses = KeyUses::Fixed(first, others);
        self
    }

    /// What it does with its keys depends on its options.
    pub const fn uses_by_options(mut self, find: fn(&[&[u8]]) -> KeyUse) -> Self {
        self.uses = KeyUses::ByOptions(find);
        self
    }

    /// Is divided among the shards of its keys.
    pub const fn split(mut self, split: Split) -> Self {
        self.split = split;
        self
    }

    /// Can be foreseen.
    pub(crate) const fn foreseen(mut self, foresee: Foresee) -> Self {
        self.foresee = Some(foresee);
        self
    }

    /// Moves something from one key to another, and can be divided.
    pub(crate) const fn halved(mut self, halve: Halve) -> Self {
        self.halve = Some(halve);
        self
    }

    /// Names channels.
    pub const fn channels(mut self, channels: Channels) -> Self {
        self.channels = channels;
        self
    }

    /// May wait.
    pub const fn waits(mut self, wait: Wait) -> Self {
        self.wait = Some(wait);
        self.with(flag::BLOCKING)
    }

    /// Is in further ACL categories.
    pub const fn categories(mut self, categories: &'static [&'static str]) -> Self {
        self.categories = categories;
        self
    }

    /// Executes on a full disk, because it makes room there.
    pub const fn makes_room(self) -> Self {
        self.with(flag::MAKES_ROOM)
    }

    /// May reply something else each time.
    pub const fn nondeterministic(self) -> Self {
        self.tips(&["nondeterministic_output"])
    }

    /// Gives this advice to proxies.
    pub const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    /// Has these arguments and does this.
    pub const fn doc(mut self, syntax: &'static str, summary: &'static str) -> Self {
        (self.syntax, self.summary) = (syntax, summary);
        self
    }

    /// True if `count` arguments, the name included, are as many as the command takes.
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

    /// Appends the positions of the keys among `args`; false if it needs the whole database.
    pub fn key_positions(&self, args: &[&[u8]], out: &mut KeyPositions) -> bool {
        self.keys.positions(args, out)
    }

    /// What it does with its first key, and with all others. Of arguments that are missing it expects
    /// nothing; with none at all it tells what it may do.
    pub fn key_uses(&self, args: &[&[u8]]) -> (KeyUse, KeyUse) {
        match self.uses {
            KeyUses::Fixed(first, others) => (first, others),
            KeyUses::ByOptions(_) if args.is_empty() => (KeyUse::VARIES, KeyUse::VARIES),
            KeyUses::ByOptions(find) => (find(args), find(args)),
        }
    }

    /// Whether it uses any key, once its arguments are right.
    pub fn has_keys(&self) -> bool {
        let are_keys = self.key_uses(&[]).0 != KeyUse::NOT_KEY;
        are_keys && !matches!(self.keys, Keys::None) && !self.keys.are_all()
    }

    /// Whether it deletes its keys whatever they have.
    pub fn deletes_keys(&self) -> bool {
        self.key_uses(&[]).0 == KeyUse::REMOVE
    }

    /// The subcommand of this name.
    pub fn sub_named(&self, name: &[u8]) -> Option<&'static Self> {
        self.subs.iter().find(|sub| parse::is_word(name, sub.name))
    }

    /// The subcommand that `args` name, or Redis' error.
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

/// Commands that are about the same.
#[derive(Clone, Copy, Debug)]
pub struct Family<R: 'static = Run> {
    /// Its name as in `COMMAND DOCS`.
    pub group: &'static str,
    /// The ACL category of all of them, or none.
    pub category: &'static str,
    /// The commands.
    pub commands: &'static [Spec<R>],
}

impl<R> Family<R> {
    /// These commands, with their group and category.
    pub const fn new(
        group: &'static str,
        category: &'static str,
        commands: &'static [Spec<R>],
    ) -> Self {
        Self { group, category, commands }
    }
}

/// A command that moves something from its first key to its second, as commands on one key each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Halves<'a> {
    /// Counts what a key has, or fails if that is of another type.
    pub count: &'static [u8],
    /// Takes it from the first key.
    pub take: Vec<&'a [u8]>,
    /// Adds it to the second; what was taken comes last, if the reply tells it.
    pub put: Vec<&'a [u8]>,
}

/// Divides such a command.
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
            assert!(takes_none || !spec.is(flag::MAKES_ROOM), "{}", spec.name);
        }
    }

    #[test]
    fn every_command_says_what_copies_do_with_it() {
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
                // Each part is the name and some of the keys, with what belongs to them.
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

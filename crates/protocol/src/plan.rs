//! Splits a command or transaction among shards, and combines their replies.
//!
//! ```text
//! plan     exec u8 │ count │ count × step
//! step     1 WHOLE source │ 2 SUM count × source │ 3 SAME count × source
//!          │ 4 MERGE count × source │ count × number of a source
//!          │ 5 GIVEN reply
//! source   shard │ number of its command
//! ```

use crate::parts::{members_of, number_of};
use crate::peer::message::Body;
use crate::request::{Args, Origin};
use quorate_base::codec::{Reader, put_bytes, put_varint};
use quorate_base::ids::NodeId;
use quorate_base::{Millis, ShardId};
use quorate_resp::{Proto, Reply, take_value};
use std::collections::{BTreeMap, BTreeSet};

/// A command of a shard's part: the shard, and the command's number there.
pub type Source = (ShardId, u32);

/// The replies of each shard to the commands of its part.
pub type Replies = BTreeMap<ShardId, Vec<Vec<u8>>>;

/// One shard's share of a transaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Part {
    /// Watched keys, each with whether it existed and its token.
    pub watched: Vec<(Vec<u8>, bool, u64)>,
    pub commands: Vec<Args>,
}

/// Describes how to combine the shards' replies into the client's.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// The request is an EXEC, whose reply is an array.
    pub exec: bool,
    /// One for each command of the client.
    pub steps: Vec<Step>,
}

/// How one command of the client is answered.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// One shard's reply, unchanged.
    Whole(Source),
    /// The shards' integers are added.
    Sum(Vec<Source>),
    /// All shards give the same reply.
    Same(Vec<Source>),
    /// The elements of the shards' arrays, each from the next source in `order`.
    Merge { sources: Vec<Source>, order: Vec<u32> },
    /// The reply of a command that has already executed on a read set.
    Given(Vec<u8>),
}

impl Plan {
    /// Builds the client's reply from the replies of all shards.
    pub fn compose(&self, replies: &Replies, proto: Proto) -> Vec<u8> {
        let mut out = Vec::new();
        if self.exec {
            Reply::new(&mut out, proto).array(self.steps.len());
        }
        for step in &self.steps {
            step.compose(replies, proto, &mut out);
        }
        out
    }

    /// Whether any command has executed on a read set.
    pub fn is_given(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Given(_)))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.exec));
        put_varint(out, self.steps.len() as u64);
        for step in &self.steps {
            let (tag, sources) = match step {
                Step::Given(reply) => {
                    out.push(5);
                    put_bytes(out, reply);
                    continue;
                }
                Step::Whole(source) => (1, std::slice::from_ref(source)),
                Step::Sum(sources) => (2, &sources[..]),
                Step::Same(sources) => (3, &sources[..]),
                Step::Merge { sources, .. } => (4, &sources[..]),
            };
            out.push(tag);
            if tag != 1 {
                put_varint(out, sources.len() as u64);
            }
            for (shard, number) in sources {
                put_varint(out, u64::from(*shard));
                put_varint(out, u64::from(*number));
            }
            if let Step::Merge { order, .. } = step {
                put_varint(out, order.len() as u64);
                order.iter().for_each(|at| put_varint(out, u64::from(*at)));
            }
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let exec = reader.u8()? != 0;
        let steps = (0..reader.varint()?).map(|_| Step::decode(reader)).collect::<Option<_>>()?;
        Some(Self { exec, steps })
    }
}

impl Step {
    fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let number = |reader: &mut Reader<'_>| u32::try_from(reader.varint()?).ok();
        let source = |reader: &mut Reader<'_>| Some((number(reader)?, number(reader)?));
        let sources = |reader: &mut Reader<'_>| -> Option<Vec<Source>> {
            (0..reader.varint()?).map(|_| source(reader)).collect()
        };
        Some(match reader.u8()? {
            1 => Self::Whole(source(reader)?),
            2 => Self::Sum(sources(reader)?),
            3 => Self::Same(sources(reader)?),
            4 => {
                let sources = sources(reader)?;
                let order = (0..reader.varint()?).map(|_| number(reader)).collect::<Option<_>>()?;
                Self::Merge { sources, order }
            }
            5 => Self::Given(reader.bytes()?.to_vec()),
            _ => return None,
        })
    }

    pub fn compose(&self, replies: &Replies, proto: Proto, out: &mut Vec<u8>) {
        let of = |source: &Source| -> &[u8] {
            let reply = replies.get(&source.0).and_then(|shard| shard.get(source.1 as usize));
            reply.map_or(b"-ERR a shard did not answer a part of the command\r\n", Vec::as_slice)
        };
        let sources = match self {
            Self::Whole(source) => return out.extend_from_slice(of(source)),
            Self::Given(reply) => return out.extend_from_slice(reply),
            Self::Sum(sources) | Self::Same(sources) | Self::Merge { sources, .. } => sources,
        };
        if let Some(error) = sources.iter().map(of).find(|reply| reply.starts_with(b"-")) {
            return out.extend_from_slice(error);
        }
        match self {
            Self::Whole(_) | Self::Given(_) => {}
            Self::Same(_) => out.extend(sources.first().map_or(&b""[..], of)),
            Self::Sum(_) => {
                Reply::new(out, proto).int(sources.iter().filter_map(|s| number_of(of(s))).sum());
            }
            Self::Merge { order, .. } => {
                let rest = |source| members_of(of(source)).map_or(&b""[..], |(_, rest)| rest);
                let mut rests: Vec<&[u8]> = sources.iter().map(rest).collect();
                Reply::new(out, proto).array(order.len());
                for &at in order {
                    let Some(rest) = rests.get_mut(at as usize) else { continue };
                    out.extend_from_slice(take_value(rest).ok().flatten().unwrap_or_default());
                }
            }
        }
    }
}

impl Part {
    pub fn is_empty(&self) -> bool {
        self.watched.is_empty() && self.commands.is_empty()
    }
}

/// Commands that need keys of several shards at once, and so execute on a read set.
#[derive(Clone, Debug, Default)]
pub struct ReadSetCommands {
    /// The commands belong to an EXEC.
    pub exec: bool,
    pub watched: Vec<(Vec<u8>, bool, u64)>,
    pub commands: Vec<Args>,
    /// Undeclared keys that a script has used.
    pub more: BTreeSet<Vec<u8>>,
    /// The coordinator, which stays fixed when more shards are discovered. If `None`, the highest
    /// shard is chosen.
    pub coordinator: Option<ShardId>,
    /// The time and seed for scripts, kept across re-executions so that they use the same keys.
    pub chance: Option<ScriptInputs>,
    /// The commands executed on remote keys, which are too big to fetch.
    pub remote: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    /// How many executions have changed those commands.
    pub remote_rounds: u32,
    /// Big keys that must be fetched anyway.
    pub bulky: BTreeSet<Vec<u8>>,
    /// The replies of terminated scripts, by command position. These scripts are not re-executed,
    /// so none of their commands reaches the shards of remote keys.
    pub ended: BTreeMap<usize, Vec<u8>>,
    /// The client of each script, in order, if several clients share the transaction.
    pub members: Vec<BatchMember>,
    /// The commands must not share a transaction with those of other clients.
    pub is_alone: bool,
    pub listings: Listings,
    /// The client's node, if it is another. Residency rules decide what that may list.
    pub client_node: Option<NodeId>,
    /// The listings include eventual shards, which the client's node lists.
    pub delegates_listings: bool,
    /// The keys in the listings.
    pub listed: BTreeSet<Vec<u8>>,
    /// How many further pages of a `SCAN` are fetched before the next execution.
    pub pages_ahead: usize,
    /// The missing listings that the script may never request, such as those pages.
    pub listings_ahead: BTreeSet<Vec<Vec<u8>>>,
    /// The small keys have been too much together, so each gets an equal share of the read set.
    pub is_rationed: bool,
    /// The number of keys that are being fetched.
    pub key_count: usize,
    /// In a coordinator's batch, the sender of each command.
    pub senders: Vec<CommandSender>,
}

/// The request that a command of a batch belongs to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CommandSender {
    pub caller: Option<crate::calls::Caller>,
    /// The protocol of the reply, which `HELLO` may change within a transaction.
    pub proto: quorate_resp::Proto,
}

/// Commands over all keys, with their replies once these are fetched.
pub type Listings = BTreeMap<Vec<Vec<u8>>, Option<std::sync::Arc<[u8]>>>;

/// The nondeterministic inputs of a script.
#[derive(Clone, Copy, Debug)]
pub struct ScriptInputs {
    /// Wall-clock time.
    pub time_us: u64,
    /// The time that commands see.
    pub now: Millis,
    pub seed: u64,
}

/// The client of a script that shares a transaction with others.
#[derive(Clone, Debug)]
pub struct BatchMember {
    pub origin: Origin,
    pub proto: Proto,
    pub until: Millis,
    /// The part of [`ReadSetCommands::more`] that its script had before it joined.
    pub more: BTreeSet<Vec<u8>>,
}

/// A command or transaction divided among shards.
#[derive(Debug, Default)]
pub struct Division {
    pub plan: Plan,
    /// The parts of at least two shards.
    pub parts: BTreeMap<ShardId, Part>,
    /// Some command may change data.
    pub writes: bool,
    /// Nothing is done unless every shard answers 1 (MSETNX).
    pub all_or_none: bool,
    /// For WATCH, the shard of each key, in order.
    pub watching: Vec<ShardId>,
    /// The commands to execute on the read set that `parts` fetch.
    pub whole: Option<ReadSetCommands>,
}

impl Division {
    /// Adds a command that one shard executes.
    pub fn add(&mut self, shard: ShardId, args: Args) -> Source {
        let commands = &mut self.parts.entry(shard).or_default().commands;
        commands.push(args);
        (shard, commands.len() as u32 - 1)
    }

    /// Returns the watched keys of all shards; for WATCH, in argument order.
    pub fn watched(&self) -> Vec<(Vec<u8>, bool, u64)> {
        if let Some(whole) = &self.whole {
            return whole.watched.clone();
        }
        if self.watching.is_empty() {
            return self.parts.values().flat_map(|part| part.watched.iter().cloned()).collect();
        }
        let mut rests: BTreeMap<_, _> =
            self.parts.iter().map(|(shard, part)| (*shard, part.watched.iter())).collect();
        let next = |shard| rests.get_mut(shard).and_then(Iterator::next).cloned();
        self.watching.iter().filter_map(next).collect()
    }

    /// Reconstructs the client's commands. Keys may be reordered where their order does not matter.
    pub fn commands(&self) -> Vec<Args> {
        if let Some(whole) = &self.whole {
            return whole.commands.clone();
        }
        self.plan.steps.iter().map(|step| self.command(step)).collect()
    }

    /// Whether the request is an EXEC.
    pub fn is_exec(&self) -> bool {
        self.whole.as_ref().map_or(self.plan.exec, |whole| whole.exec)
    }

    /// Whether its reply is an array of the replies to its commands.
    pub fn has_many_replies(&self) -> bool {
        self.is_exec() || self.whole.as_ref().is_some_and(|whole| !whole.members.is_empty())
    }

    fn command(&self, step: &Step) -> Args {
        let of = |(shard, number): &Source| &self.parts[shard].commands[*number as usize];
        match step {
            Step::Whole(source) => of(source).clone(),
            Step::Given(_) => unreachable!("a step that ran on a read set is never split"),
            Step::Sum(sources) | Step::Same(sources) => {
                let parts: Vec<_> = sources.iter().map(|source| of(source).slices()).collect();
                let name = parts.iter().take(1).map(|part| part[0]);
                let rest = parts.iter().flat_map(|part| part[1..].iter().copied());
                Args::new(&name.chain(rest).collect::<Vec<_>>())
            }
            Step::Merge { sources, order } => {
                let parts: Vec<_> = sources.iter().map(|source| of(source).slices()).collect();
                let mut rests: Vec<_> = parts.iter().map(|part| part[1..].iter()).collect();
                let mut args = vec![parts[0][0]];
                args.extend(order.iter().filter_map(|at| rests[*at as usize].next()));
                Args::new(&args)
            }
        }
    }

    /// Splits a command whose arguments are keys, each followed by `step - 1` values.
    pub fn spread(
        &mut self,
        args: &[&[u8]],
        step: usize,
        shard_of: impl Fn(&[u8]) -> ShardId,
    ) -> (Vec<Source>, Vec<u32>) {
        let mut by_shard = BTreeMap::<ShardId, Vec<&[u8]>>::new();
        let shards: Vec<ShardId> = args[1..].chunks(step).map(|group| shard_of(group[0])).collect();
        for (group, shard) in args[1..].chunks(step).zip(&shards) {
            by_shard.entry(*shard).or_insert_with(|| vec![args[0]]).extend(group);
        }
        let number: BTreeMap<ShardId, u32> = by_shard.keys().copied().zip(0..).collect();
        let order = shards.iter().map(|shard| number[shard]).collect();
        let sources = by_shard.iter().map(|(shard, args)| self.add(*shard, Args::new(args)));
        (sources.collect(), order)
    }
}

impl Division {
    pub fn missing_listing(&self) -> Option<&Vec<Vec<u8>>> {
        self.whole.as_ref()?.listings.iter().find(|(_, reply)| reply.is_none()).map(|it| it.0)
    }

    pub fn coordinator(&self) -> ShardId {
        let chosen = self.whole.as_ref().and_then(|whole| whole.coordinator);
        let highest = || *self.parts.last_key_value().expect("a division has at least one part").0;
        chosen.unwrap_or_else(highest)
    }

    /// Converts a single-shard division to a plain request.
    pub fn into_request(mut self) -> (ShardId, Body) {
        let (shard, Part { watched, mut commands }) =
            self.parts.pop_last().expect("a division has at least one part");
        if let Some(whole) = self.whole {
            return (shard, whole.into_request());
        }
        let body = if !self.watching.is_empty() {
            let keys: Vec<Vec<u8>> = watched.into_iter().map(|(key, ..)| key).collect();
            Body::Watch(args_of(&keys))
        } else if self.plan.exec {
            Body::Exec { watched, commands }
        } else {
            Body::Command(commands.pop().expect("it is one command"))
        };
        (shard, body)
    }
}

impl ReadSetCommands {
    /// Converts to a plain request, for keys that all lie in one shard.
    pub fn into_request(mut self) -> Body {
        if self.exec {
            Body::Exec { watched: self.watched, commands: self.commands }
        } else {
            Body::Command(self.commands.pop().expect("it is one command"))
        }
    }
}

pub fn args_of(keys: &[Vec<u8>]) -> Args {
    let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    Args::new(&keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn divided() -> Division {
        let mut division = Division::default();
        let of = |key: &[u8]| ShardId::from(key[0] - b'0');
        let (sources, order) = division.spread(&[b"MGET", b"1a", b"0b", b"1c"], 1, of);
        division.plan.steps.push(Step::Merge { sources, order });
        let (sources, _) = division.spread(&[b"DEL", b"1a", b"0b", b"1c"], 1, of);
        division.plan.steps.push(Step::Sum(sources));
        let (sources, _) = division.spread(&[b"MSET", b"1a", b"x", b"0b", b"y"], 2, of);
        division.plan.steps.push(Step::Same(sources));
        let get = division.add(1, Args::new(&[b"GET", b"1a"]));
        division.plan.steps.push(Step::Whole(get));
        division.plan.exec = true;
        division
    }

    #[test]
    fn commands_are_divided_by_keys_and_their_replies_put_together() {
        let division = divided();
        let words = |shard| {
            let commands = &division.parts[&shard].commands;
            let words = |args: &Args| String::from_utf8(args.slices().join(&b' ')).unwrap();
            commands.iter().map(words).collect::<Vec<_>>()
        };
        assert_eq!(words(0), ["MGET 0b", "DEL 0b", "MSET 0b y"]);
        assert_eq!(words(1), ["MGET 1a 1c", "DEL 1a 1c", "MSET 1a x", "GET 1a"]);
        let bytes = |replies: &[&str]| replies.iter().map(|r| r.as_bytes().to_vec()).collect();
        let replies = Replies::from([
            (0, bytes(&["*1\r\n$-1\r\n", ":1\r\n", "+OK\r\n"])),
            (1, bytes(&["*2\r\n$4\r\n\r\n\r\n\r\n$0\r\n\r\n", ":2\r\n", "+OK\r\n", "$1\r\nx\r\n"])),
        ]);
        let reply = division.plan.compose(&replies, Proto::Resp2);
        assert_eq!(
            String::from_utf8(reply).unwrap(),
            "*4\r\n*3\r\n$4\r\n\r\n\r\n\r\n$-1\r\n$0\r\n\r\n:3\r\n+OK\r\n$1\r\nx\r\n"
        );
    }

    #[test]
    fn what_was_divided_can_be_put_together_again() {
        let division = divided();
        let text = |args: &Args| String::from_utf8(args.slices().join(&b' ')).unwrap();
        let commands: Vec<_> = division.commands().iter().map(text).collect();
        assert_eq!(commands, ["MGET 1a 0b 1c", "DEL 0b 1a 1c", "MSET 0b y 1a x", "GET 1a"]);
        let watch = |shard, keys: &[&str]| {
            let watched = keys.iter().map(|key| (key.as_bytes().to_vec(), false, 0)).collect();
            (shard, Part { watched, commands: Vec::new() })
        };
        let parts = BTreeMap::from([watch(0, &["b"]), watch(1, &["a", "c"])]);
        let division = Division { parts, watching: vec![1, 0, 1], ..Division::default() };
        let keys: Vec<_> = division.watched().into_iter().map(|(key, ..)| key).collect();
        assert_eq!(keys, [b"a", b"b", b"c"]);
    }

    #[test]
    fn plans_round_trip() {
        let plan = divided().plan;
        let mut bytes = Vec::new();
        plan.encode(&mut bytes);
        assert_eq!(Plan::decode(&mut Reader::new(&bytes)), Some(plan));
        for len in 0..bytes.len() {
            assert_eq!(Plan::decode(&mut Reader::new(&bytes[..len])), None);
        }
    }
}

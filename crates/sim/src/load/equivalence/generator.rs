//! Draws commands from the table, with values for their placeholders.

use super::compare::is_exact;
use super::reference::Reference;
use super::syntax::is_placeholder;
use super::table::{self, Entry, is_among, look_up};
use crate::chance::{between, one, ppm};
use crate::load::wire::{Command, command};
use quorate_base::Prng;
use quorate_resp::Value;
use std::collections::VecDeque;

/// The databases in use.
pub(super) const DATABASES: u64 = 3;

/// Keys by command group. Their prefixes match the spaces that reshaping creates and drops; some
/// share a slot, and `SORT` patterns refer to some.
const KEYS: &[(&str, [&str; 3])] = &[
    ("string bitmap", ["register:1", "register:2", "counter:a"]),
    ("hash", ["mixed:1", "mixed:2", "{queue:h}"]),
    ("list", ["list1", "list2", "{queue:h}list"]),
    ("set", ["set:1", "set:2", "{queue:h}set"]),
    ("sorted-set", ["zset1", "zset2", "{queue:h}zset"]),
    ("geo", ["geo1", "geo2", "geo1"]),
    ("hyperloglog", ["hll1", "hll2", "hll3"]),
    ("stream", ["stream1", "stream2", "stream1"]),
];

/// Names that look like those of other databases, of escaped keys, or of the cluster's own. Only the
/// last is reserved, and it is not used in scripts, which would stop at it halfway.
const ODD_KEYS: [&[u8]; 6] =
    [b"", b"\0db1list1", b"\0db0\xffname:list1", b"\0db", b"\0quorate", b"\0quorate:map"];

const MEMBERS: &[&str] = &["1", "2", "3", "a", "map", "10"];
const INDEXES: &[&str] = &["0", "0", "1", "2", "-1", "-1", "-2"];
const CHANNELS: &[&str] = &["news", "chat", "__keyspace@0__:list1", "__keyevent@1__:del"];

/// Values by placeholder, or by `group.placeholder` or `command.placeholder` where these need others.
/// The first row that fits counts; a placeholder without a row gets a member.
const VALUES: &[(&str, &[&str])] = &[
    ("setbit.value bit", &["0", "1"]),
    ("stream.start xrevrange.start", &["-", "0"]),
    ("stream.end", &["+"]),
    ("zrangebylex.min zrevrangebylex.min zlexcount.min zremrangebylex.min", &["-", "[2", "(a"]),
    ("zrangebylex.max zrevrangebylex.max zlexcount.max zremrangebylex.max", &["+", "[3", "(a"]),
    ("min", &["0", "1", "-inf", "(1"]),
    ("max", &["2", "5", "+inf"]),
    ("sort.pattern sort_ro.pattern", &["register:*", "mixed:*->a", "#", "nosort", "\0quorate:*"]),
    ("psubscribe.pattern punsubscribe.pattern", &["*", "n*", "__keyspace@*", "__keyevent@0*"]),
    ("pattern", &["*", "*1*", "l*", "\0*"]),
    ("publish.channel shardchannel", &["news", "chat"]),
    ("channel", CHANNELS),
    ("start end stop index rank", INDEXES),
    ("count limit length offset threshold entries-read entries-added", &["0", "1", "2", "3", "9"]),
    ("increment decrement score weight", &["1", "2", "-3", "5", "2.5"]),
    ("select.index index1 index2 db", &["0", "0", "1", "2"]),
    ("cursor min-idle-time ms unix-ms frequency", &["0"]),
    ("timeout", &["0.02"]),
    ("stream.milliseconds", &["20"]),
    ("longitude latitude", &["13.3", "13.4", "15.1"]),
    ("radius width height", &["20", "500"]),
    ("unit", &["km", "m"]),
    ("encoding", &["u4", "i8"]),
    ("type", &["list", "string", "normal"]),
    ("group", &["g", "g", "h"]),
    ("prefix", &["list", "register:", "\0db", "set:"]),
    ("classes", &["KEA", "KEA", "KEAnm", "Kg$", "El", ""]),
    ("username", &["alice", "bob"]),
    ("rule", RULES),
    ("category", &["hash", "fast"]),
    ("command", &["get", "sort"]),
    ("section", &["keyspace", "clients"]),
    ("script", SCRIPTS),
    ("library", &["lib"]),
    ("function", &["run", "run", "read"]),
    ("code", LIBRARIES),
];

/// ACL rules. Most grant permissions, or users would soon be locked out.
const RULES: &[&str] = &[
    "+@all",
    "+@all",
    "+@all",
    "~*",
    "&*",
    "&*",
    "~list*",
    "%R~*",
    "%W~set:*",
    "~register:*",
    "&news",
    "resetkeys",
    "resetchannels",
    "-@write",
    "-sort",
    "-del",
    "(+@all ~mixed:*)",
];

/// Each executes the two commands in its arguments, the first of which has `ARGV[1]` words.
const SCRIPTS: &[&str] = &[
    "local n = ARGV[1] + 1 \
     return {redis.pcall(unpack(ARGV, 2, n)), redis.pcall(unpack(ARGV, n + 1))}",
    "local n = ARGV[1] + 1 redis.setresp(3) \
     redis.call(unpack(ARGV, 2, n)) return redis.call(unpack(ARGV, n + 1))",
    "redis.pcall(unpack(ARGV, 2, ARGV[1] + 1)) local cursor, seen, count = '0', {}, 0 \
     repeat local page = redis.call('SCAN', cursor, 'COUNT', 1000) cursor = page[1] \
     for _, key in ipairs(page[2]) do count = count + (seen[key] or 1) seen[key] = 0 end \
     until cursor == '0' return count",
];

/// Two versions of a library whose functions do the same as the scripts.
const LIBRARIES: &[&str] = &[
    "#!lua name=lib\nlocal function run(_, a) local n = a[1] + 1 \
     return {redis.pcall(unpack(a, 2, n)), redis.pcall(unpack(a, n + 1))} end \
     redis.register_function('run', run) \
     redis.register_function{function_name='read', callback=run, flags={'no-writes'}}",
    "#!lua name=lib\nredis.register_function('run', function(_, a) local n = a[1] + 1 \
     redis.call(unpack(a, 2, n)) return {2, redis.call(unpack(a, n + 1))} end)",
];

/// TTLs are multiples of this, so that no key expires in a run and clock errors do not reorder
/// them.
const TTL_STEP_S: u64 = 100_000;

/// How many stream ids are remembered for commands that name entries.
const IDS_KEPT: usize = 6;

/// A drawn command.
#[derive(Clone, Debug)]
pub(super) struct Call {
    /// Its name in the table.
    pub(super) name: String,
    pub(super) args: Command,
}

impl Call {
    /// A command that is given word by word.
    pub(super) fn of(args: Command) -> Self {
        let word = |at: usize| String::from_utf8_lossy(&args[at]).to_lowercase();
        let has_sub = is_among(&word(0), "acl client config function script xinfo");
        Self { name: if has_sub { format!("{}|{}", word(0), word(1)) } else { word(0) }, args }
    }

    pub(super) fn is(&self, names: &str) -> bool {
        is_among(&self.name, names)
    }

    /// Whether the server chooses what it writes.
    pub(super) fn writes_at_random(&self) -> bool {
        self.is("spop") || self.is("xadd") && self.args.iter().any(|arg| arg == b"*")
    }
}

/// What values are drawn from.
pub(super) struct Context<'a> {
    pub(super) prng: &'a mut Prng,
    pub(super) reference: &'a mut Reference,
    /// The id of a client to redirect invalidations to.
    pub(super) client_id: i64,
}

/// Generates random commands.
pub(super) struct Generator {
    entries: Vec<Entry>,
    total_weight: u64,
    /// Counts values that must be unique.
    serial: u64,
    ids: VecDeque<String>,
    /// Precedes every key, pattern, channel and message.
    pub(super) prefix: String,
}

impl Generator {
    pub(super) fn new(reference: &mut Reference) -> Self {
        let entries = table::read(reference);
        let total_weight = entries.iter().map(|entry| entry.weight).sum();
        Self { entries, total_weight, serial: 0, ids: VecDeque::new(), prefix: String::new() }
    }

    /// The names of all commands that are drawn.
    #[cfg(test)]
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.entries.iter().map(|entry| &*entry.name)
    }

    pub(super) fn draw(&mut self, context: &mut Context<'_>) -> Call {
        let at = self.draw_entry(context.prng);
        self.fill(at, false, context)
    }

    fn draw_entry(&self, prng: &mut Prng) -> usize {
        let mut left = prng.below(self.total_weight);
        let is_it = |entry: &Entry| left.checked_sub(entry.weight).map(|it| left = it).is_none();
        self.entries.iter().position(is_it).expect("the weights add up to their total")
    }

    /// Draws a command for a script. Its reply must be deterministic, as scripts are compared
    /// exactly.
    fn draw_nested(&mut self, context: &mut Context<'_>) -> Command {
        loop {
            let at = self.draw_entry(context.prng);
            let entry = &self.entries[at];
            if (entry.has_keys || is_among(&entry.name, "select dbsize")) && is_exact(&entry.name) {
                let call = self.fill(at, true, context);
                if !call.writes_at_random() {
                    return call.args;
                }
            }
        }
    }

    fn fill(&mut self, at: usize, is_nested: bool, context: &mut Context<'_>) -> Call {
        let Entry { name, group, syntax, .. } = &self.entries[at];
        let (name, group, syntax) = (name.clone(), group.clone(), syntax.clone());
        let repeats = one(context.prng, &[1, 2, 2, 3]);
        let mut words = Vec::new();
        syntax.draw(context.prng, repeats, &mut words);
        let mut args: Command = name.split('|').map(|word| word.to_uppercase().into()).collect();
        for word in words {
            match word {
                "key" | "key1" | "key2" | "newkey" | "source" | "destination" => {
                    args.push(
                        [self.prefix.as_bytes(), &draw_key(context.prng, &name, &group, is_nested)]
                            .concat(),
                    );
                }
                "numkeys" | "numfields" | "numids" => args.extend(command![repeats]),
                "nested" => args.extend(self.draw_nested(context)),
                "call" => args.extend(self.draw_script_arguments(context)),
                "channel" | "shardchannel" | "message" | "pattern" => {
                    let value = self.value(&name, &group, word, context);
                    args.push([self.prefix.as_bytes(), &value].concat());
                }
                _ if is_placeholder(word) => args.push(self.value(&name, &group, word, context)),
                _ => args.push(word.into()),
            }
        }
        // The reference cannot repeat these: it gets the cluster's id in place of `*`, and has other idle times.
        for (command, option, len) in
            [("xadd", "IDMP", 3), ("xadd", "IDMPAUTO", 2), ("xreadgroup", "CLAIM", 2)]
        {
            if let Some(at) =
                args.iter().position(|arg| name == command && arg == option.as_bytes())
            {
                args.drain(at..at + len);
            }
        }
        Call { name, args }
    }

    /// Draws two commands for a script, and declares up to two of their keys.
    fn draw_script_arguments(&mut self, context: &mut Context<'_>) -> Command {
        let commands = [self.draw_nested(context), self.draw_nested(context)];
        let named = &commands[..one(context.prng, &[0, 1, 2, 2])];
        let mut args = command![named.len()];
        args.extend(named.iter().map(|command| command.get(1).unwrap_or(&command[0]).clone()));
        args.extend(command![commands[0].len()]);
        args.extend(commands.into_iter().flatten());
        args
    }

    fn value(&mut self, name: &str, group: &str, word: &str, context: &mut Context<'_>) -> Vec<u8> {
        let Context { prng, reference, client_id } = context;
        let specific = [name, group].map(|owner| values_of(&format!("{owner}.{word}")));
        if let Some(values) = specific.into_iter().flatten().next() {
            return one(prng, values).into();
        }
        self.serial += 1;
        let now_ms = reference.wall_ms();
        // One in ten is in the past.
        let ttl_s = (between(prng, 1, 4) * 50_000 + self.serial) * TTL_STEP_S;
        let ttl_s = if ppm(prng, 100_000) { -(TTL_STEP_S as i64) } else { ttl_s as i64 };
        let mut bulk = |command| match reference.inspect(0, &command) {
            Value::Bulk(bytes) => bytes,
            _ => Vec::new(),
        };
        match word {
            "seconds" if name.starts_with("restore") => "5".into(),
            "seconds" => ttl_s.to_string(),
            "milliseconds" | "ttl" => (ttl_s * 1_000).to_string(),
            "unix-seconds" => (now_ms as i64 / 1_000 + ttl_s).to_string(),
            "unix-milliseconds" => (now_ms as i64 + ttl_s * 1_000).to_string(),
            "message" => format!("text{}", self.serial),
            "client-id" => client_id.to_string(),
            "id" if name == "xadd" => self.new_id(now_ms),
            "id" if name == "xreadgroup" => one(prng, &[">", ">", "0"]).into(),
            "id" | "last-id" | "max-deleted-id" => {
                let at = prng.below(self.ids.len() as u64 + 1) as usize;
                self.ids.get(at).cloned().unwrap_or_else(|| "0".into())
            }
            "sha1" => return bulk(command!["SCRIPT", "LOAD", one(prng, SCRIPTS)]),
            "payload" => return bulk(command!["FUNCTION", "DUMP"]),
            "serialized-value" => {
                let key = draw_key(prng, "dump", "generic", true);
                return reference.dump(key).unwrap_or_default();
            }
            _ => one(prng, values_of(word).unwrap_or(MEMBERS)).into(),
        }
        .into_bytes()
    }

    fn new_id(&mut self, now_ms: u64) -> String {
        if self.ids.len() == IDS_KEPT {
            self.ids.pop_front();
        }
        let id = format!("{now_ms}-{}", self.serial);
        self.ids.push_back(id.clone());
        id
    }
}

/// The commands that put every script into a node's cache.
pub(super) fn script_loads() -> impl Iterator<Item = Call> {
    SCRIPTS.iter().map(|script| Call::of(command!["SCRIPT", "LOAD", script]))
}

fn values_of(word: &str) -> Option<&'static [&'static str]> {
    VALUES
        .iter()
        .find(|(words, _)| words.split(' ').any(|it| it == word))
        .map(|(_, values)| *values)
}

/// Draws a key, usually of the command's type.
fn draw_key(prng: &mut Prng, name: &str, group: &str, is_nested: bool) -> Vec<u8> {
    if ppm(prng, 80_000) {
        return one(prng, &ODD_KEYS[..ODD_KEYS.len() - usize::from(is_nested)]).into();
    }
    let group = if is_among(name, "sort sort_ro") { one(prng, &["list", "set"]) } else { group };
    let own = look_up(KEYS, group).filter(|_| ppm(prng, 950_000));
    let keys = own.unwrap_or_else(|| one(prng, KEYS).1);
    one(prng, &keys).into()
}

/// Returns every key that commands are given.
pub(super) fn all_keys() -> impl Iterator<Item = &'static [u8]> {
    KEYS.iter().flat_map(|(_, keys)| keys.map(str::as_bytes)).chain(ODD_KEYS)
}

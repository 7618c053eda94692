//! Executes requests within the charter's rights and within limits that are equal on all replicas.
//!
//! A decided request executes everywhere, and again after each restart, so one that exhausted memory
//! would stop the space permanently. A request that exceeds a limit is therefore rolled back.

use super::Extent;
use super::rules::{self, Allowed, KEY_BYTES_MAX, STRING_BYTES_MAX};
use crate::bug::{self, Bug};
use crate::charter::{Access, Charter, Member};
use crate::request::Request;
use crate::wire::BATCH_BYTES_MAX;
use quorate_base::codec::Reader;
use quorate_base::{Index, Millis, Prng};
use quorate_data::command::{KeyPositions, flag};
use quorate_data::commands::in_database;
use quorate_data::cost::{Meter, REWRITTEN_BYTE};
use quorate_data::keyspace::version_index;
use quorate_data::parse::is_word;
use quorate_data::place::{SpaceMap, SpaceShards};
use quorate_data::settings::Settings;
use quorate_data::table::{Flush, KeyRange, KeyRanges, TableError, TableOp};
use quorate_data::value::Value;
use quorate_data::{Ctx, Db, Error, Expiry, Keyspace};
use quorate_resp::{Proto, Reply};

/// The length of a reply from a byzantine space.
/// At the bound: an error reply, and the request is rolled back.
const REPLY_BYTES_MAX: usize = 5 << 20;

/// The cost of one command or transaction in a byzantine space, in units of about a nanosecond.
/// At the bound: an error reply, and the request is rolled back.
const COST_MAX: u64 = 1 << 29;

/// The cost of a command besides what it counts itself, and that of a byte which it produces.
const COMMAND_COST: u64 = 500;
const OUTPUT_BYTE_COST: u64 = 2;

/// Data that one command or transaction may process under `rules = 1`.
/// At the bound: an error reply, and the request is rolled back.
const WORK_BYTES_MAX: u64 = 256 << 20;

/// Effects of one command in a byzantine space.
/// At the bound: an error reply.
const EFFECTS_BYTES_MAX: usize = 64 << 20;

const MALFORMED: Error = Error::text("ERR malformed request");
const LONG_KEY: Error = Error::text("BYZANTINE Keys are limited to 1 KiB in a byzantine space");
const CANNOT_BLOCK: Error =
    Error::text("BYZANTINE Commands cannot block in a byzantine space; poll instead");
const TOO_LONG: Error = Error::text(
    "BYZANTINE The reply would exceed 5 MiB, so nothing was changed; request the data in parts",
);
const TOO_COSTLY: Error = Error::text(
    "BYZANTINE The request would process more than 256 MiB, so nothing was changed; split it",
);
const OVER_BUDGET: Error = Error::text(
    "BYZANTINE The request needs more than about half a second of work, so nothing was changed; split it",
);
const FULL: Error = Error::text("OOM The byzantine space would exceed its charter's max-size");

pub(super) struct Executor {
    db: Db,
    commands: Vec<Allowed>,
    settings: Settings,
    checkpoint: Index,
    /// The size of the content; see `Keyspace::content_bytes_of`.
    bytes: u64,
}

/// What executing a request took.
#[derive(Default)]
pub(super) struct Usage {
    /// Its cost, or under `rules = 1` the bytes that it processed.
    pub(super) work: u64,
    /// The length of its reply, or of the one that a rollback discarded if that was longer.
    pub(super) reply_bytes: usize,
    /// The `SCAN` commands that it executed.
    pub(super) scans: usize,
    pub(super) is_transaction: bool,
}

/// The state of one request.
struct Run<'a> {
    charter: &'a Charter,
    gateway: &'a Member,
    proto: Proto,
    prng: &'a mut Prng,
    out: &'a mut Vec<u8>,
    in_transaction: bool,
    /// The charter's limit, or the size at the start if a new charter has set the limit below that.
    bytes_max: u64,
    meter: &'a Meter,
    scans: usize,
}

impl Executor {
    pub(super) fn new(keyspace: Box<Keyspace>, seed: u64, checkpoint: Index) -> Self {
        let mut db = Db::new(SpaceMap::new(vec![SpaceShards::equal(0, "", 0, 1)], seed));
        db.insert(keyspace);
        let settings = Settings {
            proto_max_bulk_len: STRING_BYTES_MAX,
            // Elements become table keys, three of which must fit in a piece of a snapshot.
            expanded_bytes_max: BATCH_BYTES_MAX,
            command_bytes_max: EFFECTS_BYTES_MAX,
            field_ttl_refusal: Some("BYZANTINE A byzantine space has no hash field TTLs"),
            has_first_rules: true,
            has_fixed_options: true,
            ..Settings::default()
        };
        Self { db, commands: rules::allowed(1), settings, checkpoint, bytes: 0 }
    }

    /// Loads the whole table, which is never read again.
    pub(super) fn load(&mut self) -> Result<(), TableError> {
        self.keyspace().load_some(usize::MAX)?;
        self.bytes = self.data().count_content_bytes();
        Ok(())
    }

    /// Switches to `rules = 2` after block `index`. `saved` is from [`Self::save`], or empty.
    pub(super) fn adopt_rules_2(&mut self, saved: &[u8], index: Index) {
        (self.settings.has_first_rules, self.commands) = (false, rules::allowed(2));
        let mut saved = Reader::new(saved);
        self.keyspace().order_keys();
        self.keyspace().restore_deletions(&mut saved, index);
        self.db.restore_cursors(saved);
    }

    /// Returns the state behind `WATCH` and `HSCAN`, which the table holds from `rules = 2`.
    pub(super) fn save(&self) -> Vec<u8> {
        let mut saved = Vec::new();
        self.data().save_deletions(&mut saved);
        self.db.save_cursors(&mut saved);
        saved
    }

    /// Adds a key before the first block. Returns false if it is a duplicate, or if no request could have made it.
    pub(super) fn preload(&mut self, key: &[u8], value: Value, expiry: Option<Millis>) -> bool {
        let fits = match &value {
            Value::String(bytes, _) => bytes.len() <= STRING_BYTES_MAX,
            // A name has the bytes of one request, and a few of its own.
            Value::Coll { elements, .. } => elements.iter().all(|(name, value)| {
                name.len() <= BATCH_BYTES_MAX + KEY_BYTES_MAX
                    && name.len() + value.len() <= STRING_BYTES_MAX
            }),
        };
        let is_added = fits
            && key.len() <= KEY_BYTES_MAX
            && self.data().content_bytes_of(key) == 0
            && self.db.put_value(key, value, expiry).is_ok();
        self.keyspace().take_batch();
        self.bytes += self.data().content_bytes_of(key);
        is_added
    }

    pub(super) fn keyspace(&mut self) -> &mut Keyspace {
        self.db.shard(0)
    }

    pub(super) fn data(&self) -> &Keyspace {
        self.db.get(0).expect("the space has one shard")
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn checkpoint(&mut self, index: Index, extent: Extent) -> Flush {
        self.checkpoint = index;
        if self.settings.has_first_rules && !bug::active(Bug::KeepCursors) {
            // The cache of HSCAN cursors is not in the table.
            let keyspace = self.db.remove(0).expect("the space has one shard");
            self.db = Db::new(self.db.map().clone());
            self.db.insert(keyspace);
        }
        let flush = match extent {
            Extent::Changes => self.keyspace().flush_now(index, 0),
            Extent::Everything => self.flush_everything(index),
        };
        if bug::active(Bug::StaleTombstones) {
            self.keyspace().flushed(flush.mark);
        } else {
            // SCAN counts tombstones, and a replica that restarts from this checkpoint has none.
            self.keyspace().flushed_without_tombstones(flush.mark);
        }
        flush
    }

    fn flush_everything(&mut self, index: Index) -> Flush {
        let keyspace = self.keyspace();
        keyspace.distrust_table();
        keyspace.begin_rewriting_flush(index, 0, &KeyRanges::from_iter([KeyRange::all()]));
        let mut flush = keyspace.build_flush(usize::MAX).expect("no limit interrupts the flush");
        // The flush clears the table, which needs no reads.
        flush.ops.retain(|op| !matches!(op, TableOp::DeleteRange(_)));
        flush
    }

    /// Removes up to `limit` expired keys.
    pub(super) fn expire(&mut self, limit: usize) {
        let freed: u64 = std::iter::from_fn(|| self.keyspace().expire_first()).take(limit).sum();
        self.bytes = self.bytes.saturating_sub(freed);
    }

    /// Writes the reply to `out`, which must be empty.
    pub(super) fn run(
        &mut self,
        (charter, gateway): (&Charter, &Member),
        request: Option<(Request<'_>, Proto)>,
        prng: &mut Prng,
        out: &mut Vec<u8>,
    ) -> Usage {
        let proto = request.as_ref().map_or(Proto::Resp2, |(_, proto)| *proto);
        let bytes_max = charter.bytes_max.max(self.bytes);
        let meter = Meter::new(if charter.has_rules_2() { COST_MAX } else { WORK_BYTES_MAX });
        let mut run = Run {
            charter,
            gateway,
            proto,
            prng,
            out,
            in_transaction: false,
            bytes_max,
            meter: &meter,
            scans: 0,
        };
        let result = match request.map(|(request, _)| request) {
            Some(Request::Command(args)) => self.execute_all(&mut run, &[args]),
            Some(Request::Watch(keys)) => self.watch(&mut run, &keys),
            Some(Request::Exec { watched, commands }) => {
                self.exec(&mut run, &watched, &commands).map_err(|why| {
                    Error::owned(format!("EXECABORT Transaction discarded because of: {why}"))
                })
            }
            Some(Request::Approve(_) | Request::Enact(..)) | None => Err(MALFORMED),
        };
        let reply_bytes = run.out.len();
        if let Err(error) = result {
            run.out.clear();
            run.reply().error(error.to_string().as_bytes());
        }
        Usage {
            work: meter.used(),
            reply_bytes: reply_bytes.max(run.out.len()),
            scans: run.scans,
            is_transaction: run.in_transaction,
        }
    }

    fn watch(&mut self, run: &mut Run<'_>, keys: &[&[u8]]) -> Result<(), Error> {
        run.reply().array(keys.len());
        for key in keys {
            let token = self.token(run, key)?;
            run.reply().bulk(token.as_bytes());
        }
        run.check_reply()
    }

    /// Returns a text that changes whenever `key` does.
    fn token(&mut self, run: &Run<'_>, key: &[u8]) -> Result<String, Error> {
        run.check_access(Access::Read, key)?;
        let has_rules_2 = run.charter.has_rules_2();
        let (is_live, version) = if has_rules_2 {
            self.data().content_token(key)
        } else {
            self.keyspace().watch_token(key)?
        };
        // Under `rules = 1`, the table does not record when keys were deleted.
        let is_forgotten = !has_rules_2 && !is_live && version_index(version) <= self.checkpoint;
        if is_forgotten && !bug::active(Bug::RawWatchTokens) {
            return Ok(format!("<{}", self.checkpoint));
        }
        Ok(format!("{}{version}", if is_live { '+' } else { '-' }))
    }

    fn exec(
        &mut self,
        run: &mut Run<'_>,
        watched: &[&[u8]],
        commands: &[Vec<&[u8]>],
    ) -> Result<(), Error> {
        for pair in watched.chunks_exact(2) {
            if self.token(run, pair[0])?.as_bytes() != pair[1] {
                run.reply().null_array();
                return Ok(());
            }
        }
        run.in_transaction = true;
        run.reply().array(commands.len());
        self.execute_all(run, commands)
    }

    /// Executes all commands, or none if one is refused or exceeds a limit.
    fn execute_all(&mut self, run: &mut Run<'_>, commands: &[Vec<&[u8]>]) -> Result<(), Error> {
        let mut touched = Vec::new();
        if run.charter.has_rules_2() {
            self.keyspace().begin_savepoint();
        } else {
            self.keyspace().prepare_undo();
        }
        let result = commands.iter().try_for_each(|args| {
            if reply_without_data(&mut run.reply(), args) {
                return run.check_reply();
            }
            let start = touched.len();
            let command = self.admit(run, args, &mut touched)?;
            self.execute(run, command, args, &mut touched[start..])
        });
        if result.is_ok() {
            self.keyspace().keep();
        } else {
            // A logged rollback brings no expired keys back, so the size may differ from that at the start.
            touched.sort_unstable();
            let before = self.bytes_of(&touched);
            if run.charter.has_rules_2() {
                self.keyspace().roll_back();
                touched.iter().for_each(|key| self.keyspace().reorder_key(key));
            } else {
                self.keyspace().undo()?;
                run.meter.add(self.data().batch().len() as u64);
            }
            self.bytes = (self.bytes + self.bytes_of(&touched)).saturating_sub(before);
        }
        result
    }

    /// Looks up a command, checks that the gateway may call it, and appends its keys to `keys`.
    fn admit<'a>(
        &self,
        run: &Run<'_>,
        args: &[&'a [u8]],
        keys: &mut Vec<&'a [u8]>,
    ) -> Result<Allowed, Error> {
        let name = args.first().ok_or(MALFORMED)?.iter().map(u8::to_ascii_lowercase);
        let at = self.commands.binary_search_by(|it| it.spec.name.bytes().cmp(name.clone()));
        let command = self.commands[at.map_err(|_| rules::refusal(args[0]))?];
        let mut spec = command.spec;
        if !spec.accepts(args.len()) {
            return Err(Error::WrongArity(spec.name.into()));
        } else if spec.is(flag::CONTAINER) {
            spec = spec.sub(args)?;
        }
        rules::check_options(spec.name, args)?;
        let mut positions = KeyPositions::new();
        if matches!(spec.name, "keys" | "scan") {
            let (start, all) = (rules::pattern_start(spec.name, args), &run.charter.prefix);
            run.check_access(Access::Read, if start.starts_with(all) { start } else { all })?;
        } else if !spec.key_positions(args, &mut positions)
            || in_database::named(spec, args) > Some(0)
        {
            return Err(rules::unavailable(rules::OUTSIDE));
        }
        let access = rules::access(spec, args);
        for key in positions.iter().filter_map(|at| args.get(*at)) {
            run.check_access(access, key)?;
            keys.push(key);
        }
        Ok(command)
    }

    /// Executes one command. Its own errors become its reply; this fails only at a limit.
    fn execute(
        &mut self,
        run: &mut Run<'_>,
        command: Allowed,
        args: &[&[u8]],
        keys: &mut [&[u8]],
    ) -> Result<(), Error> {
        keys.sort_unstable();
        let size = |same: &[&[u8]]| (self.data().content_bytes_of(same[0]), same.len() as u64);
        let sizes = Vec::from_iter(keys.chunk_by(PartialEq::eq).map(size));
        let is_counted = run.charter.has_rules_2();
        if !is_counted {
            let names_bytes = self.bytes.min(self.data().keys() * KEY_BYTES_MAX as u64);
            run.charge(command.work_bytes(args, &sizes, names_bytes))?;
            run.scans += usize::from(command.spec.name == "scan");
        }
        let unflushed = self.unflushed_bytes(keys);
        let (start, logged) = (run.out.len(), self.data().batch().len());
        // PFCOUNT caches its result in the value, which a reader must not change.
        self.settings.records_counts =
            command.spec.name == "pfcount" && run.gateway.may(Access::Write, args[1]);
        let mut ctx = Ctx {
            now: self.data().now(),
            db: &mut self.db,
            prng: run.prng,
            reply: Reply::new(run.out, run.proto).limited_to(REPLY_BYTES_MAX),
            settings: &self.settings,
            in_transaction: run.in_transaction,
            retried: false,
            blocked: None,
        };
        let mut call = || (command.spec.run)(&mut ctx, args);
        let result = if is_counted { run.meter.count(call) } else { call() };
        if let Some(error) = result.err().or(ctx.blocked.map(|_| CANNOT_BLOCK)) {
            ctx.reply.truncate(start);
            ctx.reply.error(error.to_string().as_bytes());
        }
        let (before, after) = (sizes.iter().map(|(bytes, _)| bytes).sum(), self.bytes_of(keys));
        self.bytes = (self.bytes + after).saturating_sub(before);
        let written = (self.data().batch().len() - logged) as u64 + after.saturating_sub(before);
        if is_counted {
            if written > 0 {
                keys.iter().for_each(|key| self.keyspace().reorder_key(key));
            }
            run.charge(
                (REWRITTEN_BYTE * self.unflushed_bytes(keys).saturating_sub(unflushed)) as u64,
            )?;
            run.charge(
                COMMAND_COST + OUTPUT_BYTE_COST * (written + (run.out.len() - start) as u64),
            )?;
        } else {
            run.charge(written)?;
        }
        run.check_reply()?;
        if self.bytes > run.bytes_max { Err(FULL) } else { Ok(()) }
    }

    /// Adds up the strings among sorted keys that the next checkpoint writes, whole even if one byte has changed.
    fn unflushed_bytes(&self, keys: &[&[u8]]) -> usize {
        keys.chunk_by(PartialEq::eq)
            .map(|same| self.data().changed_string_bytes(same[0], self.checkpoint))
            .sum()
    }

    /// Adds up the sizes of sorted keys, counting each once.
    fn bytes_of(&self, keys: &[&[u8]]) -> u64 {
        keys.chunk_by(PartialEq::eq).map(|same| self.data().content_bytes_of(same[0])).sum()
    }

    pub(super) fn corrupt(&mut self, key: &[u8], value: &[u8]) {
        self.db.set_string(key, value, Expiry::Keep, false).expect("all data is in memory");
        self.keyspace().take_batch();
    }
}

impl Run<'_> {
    fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.out, self.proto)
    }

    fn check_access(&self, access: Access, key: &[u8]) -> Result<(), Error> {
        if key.len() > KEY_BYTES_MAX {
            return Err(LONG_KEY);
        } else if self.gateway.may(access, key) || bug::active(Bug::RightsUnchecked) {
            return Ok(());
        }
        Err(Error::owned(format!(
            "NOPERM The charter gives member '{}' no right to {} '{}'",
            self.gateway.name,
            access.name(),
            key[..key.len().min(128)].escape_ascii()
        )))
    }

    fn charge(&self, work: u64) -> Result<(), Error> {
        if self.meter.add(work) {
            return Ok(());
        }
        Err(if self.charter.has_rules_2() { OVER_BUDGET } else { TOO_COSTLY })
    }

    fn check_reply(&self) -> Result<(), Error> {
        if self.out.len() <= REPLY_BYTES_MAX {
            return Ok(());
        }
        // The command may have gone through far more data than it has written.
        self.meter.add(u64::MAX);
        Err(TOO_LONG)
    }
}

/// Replies to the connection commands that clients queue in transactions. Returns false for others.
fn reply_without_data(reply: &mut Reply<'_>, args: &[&[u8]]) -> bool {
    match args {
        [name] if is_word(name, "ping") => reply.simple("PONG"),
        [name, text] if is_word(name, "ping") || is_word(name, "echo") => reply.bulk(text),
        [name] if is_word(name, "unwatch") => reply.ok(),
        [name, b"0"] if is_word(name, "select") => reply.ok(),
        _ => return false,
    }
    true
}

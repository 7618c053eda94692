//! The one place where commands of the data layer execute.
//!
//! The caller supplies every input: data, time and randomness. The same call therefore produces the
//! same effects and reply anywhere:
//!
//! | when | data | time, randomness |
//! |---|---|---|
//! | on arrival, at the leader | the local shards | of the turn |
//! | on a read set from several shards | a scratch database | of the read set, of the turn |
//! | in a script | what its caller uses | when the script began, of the turn |
//! | after its entry is committed, at every replica | the shard | those that the entry carries |
//!
//! The last row is for replicas that cannot trust each other's effects. No kind of space uses it:
//! all logs contain effects.
//!
//! This module knows nothing of clients, commit waits or scripts.

use quorate_base::budget::SMALL_BYTES;
use quorate_base::limits::ARGUMENT_BYTES;
use quorate_base::{Index, Millis, Prng, ShardId};
use quorate_data::command::Block;
use quorate_data::command::{Trait, flag};
use quorate_data::commands::demand;
use quorate_data::commands::long_name_bytes;
use quorate_data::settings::Settings;
use quorate_data::{Ctx, Db, Error, Keyspace, Spec, database};
use quorate_protocol::request::Args;
use quorate_resp::{Proto, Reply};
use smallvec::SmallVec;

pub const TRANSACTION_TOO_LARGE: Error =
    Error::failure("ERR The transaction has changed too much already: split it into smaller ones");

/// One invocation of a command.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub spec: &'a Spec,
    /// The arguments, starting with the command name.
    pub args: &'a [&'a [u8]],
    /// The shards of its keys.
    pub shards: &'a [ShardId],
    pub proto: Proto,
    /// The time that the command observes.
    pub now: Millis,
    pub mode: Mode,
}

/// How a command executes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Mode {
    /// Inside a transaction or script, where commands cannot block.
    pub in_transaction: bool,
    /// The command has blocked before.
    pub retried: bool,
    /// The caller retries a script that has been rolled back for a cache miss, and a command that lacks memory.
    pub may_miss: bool,
}

/// The result of executing a request.
#[derive(Default)]
pub struct Done {
    pub reply: Vec<u8>,
    pub changed: bool,
    pub observed: Index,
}

impl Call<'_> {
    /// Executes the command and appends its reply to `out`, or returns a [`Block`] if it must wait
    /// for a key. The caller writes the reply for an error.
    #[inline]
    pub fn run(
        &self,
        db: &mut Db,
        prng: &mut Prng,
        settings: &Settings,
        out: &mut Vec<u8>,
    ) -> Result<Option<Block>, Error> {
        for arg in self.args.iter().filter(|arg| database::unescape(arg).len() < arg.len()) {
            if self.shards.contains(&db.map().place(arg).shard) {
                db.adopt_unescaped(arg)?;
            }
        }
        if self.spec.is(flag::WRITE) {
            let bytes: usize = self.args.iter().map(|it| it.len() + ARGUMENT_BYTES).sum();
            if bytes > SMALL_BYTES {
                settings.memory.charge_write(bytes + long_name_bytes(self.spec, self.args))?;
            }
        }
        if self.mode.in_transaction {
            let start = out.len();
            let block = self.run_with(db, prng, settings, out, true)?;
            settings.memory.count_reply(out.len() - start)?;
            Ok(block)
        } else if self.spec.has(Trait::ReturnsMany) && self.args.len() > 2 {
            self.run_revocably(db, prng, settings, out)
        } else {
            // Other writes reply with one value at most, and it would be too late to refuse them.
            self.run_with(db, prng, settings, out, !self.spec.is(flag::WRITE))
        }
    }

    /// Undoes a write whose reply does not fit in memory.
    fn run_revocably(
        &self,
        db: &mut Db,
        prng: &mut Prng,
        settings: &Settings,
        out: &mut Vec<u8>,
    ) -> Result<Option<Block>, Error> {
        // In an atomic unit, the caller does that.
        let is_own = |shard: &ShardId| db.get(*shard).is_some_and(|it| !it.has_savepoint());
        let shards =
            SmallVec::<[ShardId; 4]>::from_iter(self.shards.iter().copied().filter(is_own));
        shards.iter().for_each(|shard| db.shard(*shard).begin_savepoint());
        let result = self.run_with(db, prng, settings, out, true);
        let end =
            if settings.memory.shortage().is_some() { Keyspace::roll_back } else { Keyspace::keep };
        shards.iter().for_each(|shard| end(db.shard(*shard)));
        result
    }

    #[inline]
    fn run_with(
        &self,
        db: &mut Db,
        prng: &mut Prng,
        settings: &Settings,
        out: &mut Vec<u8>,
        charges_reply: bool,
    ) -> Result<Option<Block>, Error> {
        let is_resident = self.shards.iter().all(|it| db.get(*it).is_none_or(Keyspace::resident));
        let reply = Reply::new(out, self.proto);
        let mut ctx = Ctx {
            db,
            prng,
            reply: if charges_reply { reply.charged_to(&settings.memory) } else { reply },
            settings,
            now: self.now,
            in_transaction: self.mode.in_transaction,
            retried: self.mode.retried,
            blocked: None,
        };
        quorate_data::commands::sync::with_view(&mut ctx, self.spec, |ctx| {
            if is_resident {
                (self.spec.run)(ctx, self.args)
            } else {
                demand::run(ctx, self.spec, self.args)
            }
        })?;
        settings.memory.shortage().map_or(Ok(ctx.blocked.take()), |it| Err(it.into()))
    }
}

/// Replies with an error in place of what was written since `start`.
pub fn refuse(out: &mut Vec<u8>, start: usize, proto: Proto, error: &Error) {
    discard(out, start);
    Reply::new(out, proto).error(error.to_string().as_bytes());
}

/// Drops what was written since `start`, and frees its memory.
pub fn discard(out: &mut Vec<u8>, start: usize) {
    out.truncate(start);
    out.shrink_to(4 * (start + SMALL_BYTES));
}

/// The keys of a command, in order.
pub fn keys_of(spec: &Spec, args: &[&[u8]]) -> Vec<Vec<u8>> {
    let mut positions = quorate_data::command::KeyPositions::new();
    spec.key_positions(args, &mut positions);
    positions.iter().filter_map(|&at| args.get(at)).map(|key| key.to_vec()).collect()
}

/// The arguments with which a blocked command is tried again.
pub fn owned(args: &[&[u8]], block: &Block) -> Args {
    match &block.rewritten {
        None => Args::new(args),
        Some(rewritten) => {
            let slices: Vec<&[u8]> = rewritten.iter().map(Vec::as_slice).collect();
            Args::new(&slices)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_data::Keyspace;
    use quorate_data::place::{SpaceMap, SpaceShards};
    use quorate_data::table::NoTable;

    /// Returns the replies and effects of `commands` for a given time and seed.
    fn execute(commands: &[&[&[u8]]], now: Millis, seed: u64) -> (Vec<u8>, Vec<u8>) {
        let mut db = Db::new(SpaceMap::new(vec![SpaceShards::equal(0, "", 0, 1)], 7));
        db.insert(Box::new(Keyspace::new(0, 7, Box::new(NoTable))));
        db.shard(0).begin_batch(1, now);
        let (mut prng, mut replies) = (Prng::new(seed), Vec::new());
        for args in commands {
            let name = String::from_utf8_lossy(args[0]);
            let mut specs = quorate_data::commands::all();
            let spec = specs.find(|spec| spec.name == name).expect("a command");
            let (proto, mode) = (Proto::Resp2, Mode::default());
            let call = Call { spec, args, shards: &[0], proto, now, mode };
            let blocked = call.run(&mut db, &mut prng, &Settings::default(), &mut replies);
            assert!(blocked.expect("it is valid").is_none());
        }
        (replies, db.shard(0).take_batch())
    }

    #[test]
    fn a_committed_command_does_the_same_at_every_replica() {
        let commands: &[&[&[u8]]] = &[
            &[b"sadd", b"s", b"a", b"b", b"c", b"d", b"e", b"f", b"g", b"h"],
            &[b"spop", b"s", b"3"],
            &[b"xadd", b"x", b"*", b"field", b"value"],
            &[b"set", b"k", b"v", b"ex", b"10"],
        ];
        let done = execute(commands, 1_000, 5);
        assert_eq!(execute(commands, 1_000, 5), done);
        assert_ne!(execute(commands, 1_001, 5), done, "it goes by the time of its entry");
        assert_ne!(execute(commands, 1_000, 6), done, "and by its randomness");
    }
}

//! DUMP and RESTORE: serializes values in Redis' format.
//!
//! ```text
//! type u8 │ value as in an RDB file │ RDB version u16 LE │ CRC-64 of all before, u64 LE
//! ```
//!
//! RESTORE accepts payloads from Redis 2.6 or later and from Valkey, for all types of Redis 7.4, so
//! migration tools and Redis' MIGRATE work. Newer types are recognized by their type byte, which is
//! stable across versions. DUMP writes the format of Redis 7.0, which lacks only the active times
//! of stream consumers, unless the value has something that only a later format keeps.
//!
//! Payloads are untrusted, and fully validated before any change.

use crate::command::demand::Demand;
use crate::command::{Ctx, KeyUse, Keys, Spec, has_option};
use crate::cost;
use crate::error::Error;
use crate::keyspace::access_stats::Usage;
use crate::keyspace::events::Classes;
use crate::parse;
use crate::settings::Settings;
use crate::types::hash::has_ttls;
use crate::value::Value;
use crate::value::gap::Depth;
use crc::{CRC_64_REDIS, Crc, Table};

mod listpack;
mod lzf;
mod packed;
pub(crate) mod paged;
mod rdb_read;
mod rdb_write;
mod stream;
mod ziplist;

/// The family's commands.
pub(crate) const COMMANDS: &[Spec] = &[DUMP, RESTORE, RESTORE_ASKING];

/// The checksum at the end of a payload.
pub(crate) static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

pub(crate) use rdb_read::{Source, listpack_texts, read};
pub(crate) use rdb_write::{put_len, put_string, write};

/// The type bytes of RDB files; [`name_of`] knows others.
pub(crate) mod kind {
    pub(crate) const STRING: u8 = 0;
    pub(crate) const LIST: u8 = 1;
    pub(crate) const SET: u8 = 2;
    pub(crate) const ZSET: u8 = 3;
    pub(crate) const HASH: u8 = 4;
    pub(crate) const ZSET_2: u8 = 5;
    pub(crate) const MODULE: u8 = 7;
    pub(crate) const HASH_ZIPMAP: u8 = 9;
    pub(crate) const LIST_ZIPLIST: u8 = 10;
    pub(crate) const SET_INTSET: u8 = 11;
    pub(crate) const ZSET_ZIPLIST: u8 = 12;
    pub(crate) const HASH_ZIPLIST: u8 = 13;
    pub(crate) const LIST_QUICKLIST: u8 = 14;
    pub(crate) const STREAM_LISTPACKS: u8 = 15;
    pub(crate) const HASH_LISTPACK: u8 = 16;
    pub(crate) const ZSET_LISTPACK: u8 = 17;
    pub(crate) const LIST_QUICKLIST_2: u8 = 18;
    pub(crate) const STREAM_LISTPACKS_2: u8 = 19;
    pub(crate) const SET_LISTPACK: u8 = 20;
    pub(crate) const STREAM_LISTPACKS_3: u8 = 21;
    // Redis only, not Valkey. Hashes with field TTLs; the first two are from prereleases of 7.4.
    pub(crate) const HASH_TIMES_1: u8 = 22;
    pub(crate) const HASH_LISTPACK_TIMES_1: u8 = 23;
    pub(crate) const HASH_TIMES: u8 = 24;
    pub(crate) const HASH_LISTPACK_TIMES: u8 = 25;
    pub(crate) const STREAM_LISTPACKS_4: u8 = 26;
    pub(crate) const STREAM_LISTPACKS_5: u8 = 27;
    // Hashes whose fields are in a template. A payload includes that, and a file names it.
    pub(crate) const TEMPLATE_LISTPACK: u8 = 29;
    pub(crate) const NAMED_TEMPLATE_LISTPACK: u8 = 30;
    pub(crate) const TEMPLATE_ARRAY: u8 = 31;
    pub(crate) const NAMED_TEMPLATE_ARRAY: u8 = 32;
    pub(crate) const VALKEY_HASH_TIMES: u8 = 22;
    pub(crate) const KEYDB_CRON: u8 = 64;
}

/// The opcode that precedes a function library.
const LIBRARY: u8 = 0xf5;

/// The RDB version of Redis 7.0.
const VERSION: u16 = 10;
/// That of Redis 7.4, for a hash with field TTLs.
const FIELD_TTL_VERSION: u16 = 12;
/// That of Redis 8.8, for a stream with producers or with entries that were given back.
const GIVEN_BACK_VERSION: u16 = 14;
pub(crate) const FOOTER_BYTES: usize = 10;

/// From this version on, Valkey's types above 21 differ from Redis'.
const VALKEY_VERSION_MIN: u16 = 80;

/// Describes the value if its type is unsupported.
pub(crate) fn foreign(kind: u8, version: u16) -> Option<&'static str> {
    (!is_known(kind, version)).then(|| name_of(kind, version))
}

fn is_known(kind: u8, version: u16) -> bool {
    match kind {
        ..=5 | 9..=kind::VALKEY_HASH_TIMES => true,
        kind::HASH_LISTPACK_TIMES_1..=kind::STREAM_LISTPACKS_5
        | kind::TEMPLATE_LISTPACK
        | kind::TEMPLATE_ARRAY => version < VALKEY_VERSION_MIN,
        _ => false,
    }
}

/// Describes an unsupported type.
fn name_of(kind: u8, version: u16) -> &'static str {
    let is_valkey = version >= VALKEY_VERSION_MIN;
    match kind {
        6 | 7 => "a value of a module",
        23 if is_valkey => "a hash of paths",
        24 if is_valkey => "a set with members that expire",
        28 if !is_valkey => "an array",
        33 if !is_valkey => "a compressed bitmap",
        34 | 35 if !is_valkey => "a set with members that expire",
        36 if !is_valkey => "a rate limiter",
        kind::KEYDB_CRON => "a timer of KeyDB",
        _ => "a value of an unknown type",
    }
}

pub(super) const DUMP: Spec = Spec::read("dump", 2, Keys::FIRST, dump)
    .nondeterministic()
    .doc("key", "Serializes the value of a key.");

fn dump(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let Some(entry) = ctx.db.entry(args[1])? else {
        ctx.reply.null();
        return Ok(());
    };
    cost::spend(entry.coll().map_or(0, |it| it.elements().content_bytes()) * cost::STEP)?;
    let mut payload = Vec::new();
    rdb_write::write_whole(&mut payload, entry);
    seal_own(&mut payload);
    ctx.reply.bulk(&payload);
    Ok(())
}

/// Ends a payload with the oldest version that has its type.
pub(crate) fn seal_own(payload: &mut Vec<u8>) {
    let version = match payload[0] {
        kind::HASH_TIMES => FIELD_TTL_VERSION,
        kind::STREAM_LISTPACKS_5 => GIVEN_BACK_VERSION,
        _ => VERSION,
    };
    seal(payload, 0, version);
}

/// Ends a payload that begins at `from`: appends the version and the checksum.
pub(crate) fn seal(payload: &mut Vec<u8>, from: usize, version: u16) {
    payload.extend_from_slice(&version.to_le_bytes());
    let crc = CRC.checksum(&payload[from..]);
    payload.extend_from_slice(&crc.to_le_bytes());
}

/// The value's bytes and the RDB version, if the checksum is right. Redis omits it for its replicas.
fn unseal(payload: &[u8], may_omit: bool) -> Option<(&[u8], u16)> {
    let (body, footer) = payload.split_at_checked(payload.len().checked_sub(FOOTER_BYTES)?)?;
    let (version, crc) = footer.split_first_chunk::<2>()?;
    let sealed = CRC.checksum(&payload[..body.len() + version.len()]).to_le_bytes();
    (sealed == crc || may_omit && crc == [0; 8]).then_some((body, u16::from_le_bytes(*version)))
}

/// Encodes libraries as a FUNCTION DUMP payload.
pub fn dump_libraries<'a>(codes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for code in codes {
        payload.push(LIBRARY);
        rdb_write::put_string(&mut payload, code);
    }
    seal(&mut payload, 0, VERSION);
    payload
}

/// The code of each library in a payload of FUNCTION DUMP.
pub fn read_libraries(payload: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let unsealed = unseal(payload, false);
    let (body, _) =
        unsealed.ok_or(Error::text("ERR DUMP payload version or checksum are wrong"))?;
    let mut source = rdb_read::Source::new(body);
    let mut codes = Vec::new();
    while let Some(kind) = source.take(1) {
        if kind != [LIBRARY] {
            return Err(Error::text("ERR given type is not a function"));
        }
        let code = source.string();
        let code = code.ok_or(Error::text("ERR Failed loading library data"))?;
        codes.push(code.into_owned());
    }
    Ok(codes)
}

const RESTORE: Spec = Spec::grow("restore", -4, Keys::FIRST, restore)
    .merges_whole()
    .needs_agreement_if(|args| !has_option(args, 4, "replace"))
    .cannot_merge_if(restores_stream)
    .uses(KeyUse::REPLACE)
    .categories(&["dangerous"])
    .demands(Demand::Record(Depth::Head))
    .doc(
        "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        "Creates a key from a DUMP payload.",
    );

const RESTORE_ASKING: Spec = Spec::grow("restore-asking", -4, Keys::FIRST, restore)
    .merges_whole()
    .needs_agreement_if(|args| !has_option(args, 4, "replace"))
    .cannot_merge_if(restores_stream)
    .uses(KeyUse::REPLACE)
    .categories(&["dangerous"])
    .doc(
        "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        "Like RESTORE; sent by MIGRATE in Redis Cluster.",
    );

fn restores_stream(args: &[&[u8]]) -> bool {
    use kind::{
        STREAM_LISTPACKS, STREAM_LISTPACKS_2, STREAM_LISTPACKS_3, STREAM_LISTPACKS_4,
        STREAM_LISTPACKS_5,
    };
    let streams = [
        STREAM_LISTPACKS,
        STREAM_LISTPACKS_2,
        STREAM_LISTPACKS_3,
        STREAM_LISTPACKS_4,
        STREAM_LISTPACKS_5,
    ];
    args.get(3).and_then(|payload| payload.first()).is_some_and(|kind| streams.contains(kind))
}

fn restore(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Result<(), Error> {
    const BUSY: Error = Error::text("BUSYKEY Target key name already exists.");
    const UNMERGEABLE: &str = "EVENTUAL An eventual space cannot hold a hash with field TTLs";
    const TTL: Error = Error::text("ERR Invalid TTL value, must be >= 0");
    const CHECKSUM: Error = Error::text("ERR DUMP payload version or checksum are wrong");
    let options = Options::parse(&args[4..])?;
    let key = args[1];
    if !options.replace && ctx.db.exists(key)? {
        return Err(BUSY);
    }
    let ttl = u64::try_from(parse::int(args[2])?).map_err(|_| TTL)?;
    let (body, version) = unseal(args[3], ctx.db.is_following()).ok_or(CHECKSUM)?;
    let failure =
        || ctx.settings.memory.shortage().map_or_else(|| refusal(body, version), Error::from);
    let value = read(body, version, ctx.settings).ok_or_else(failure)?;
    if matches!(&value, Value::Coll { kind, aux, .. } if has_ttls(*kind, aux))
        && let Some(why) =
            ctx.db.is_merged(key).then_some(UNMERGEABLE).or(ctx.settings.field_ttl_refusal)
    {
        return Err(Error::failure(why));
    }
    let base = if options.absolute { 0 } else { ctx.now };
    let expiry = (ttl > 0).then(|| ttl.saturating_add(base).min(i64::MAX as u64));
    if expiry.is_some_and(|at| ctx.db.is_past(at, ctx.now)) {
        if ctx.db.delete(key)? {
            ctx.db.notify(Classes::GENERIC, "del", key);
        }
    } else {
        ctx.settings.check_logged(value.logged_bytes())?;
        ctx.db.put_value(key, value, expiry)?;
        if let Some(usage) = options.usage {
            ctx.db.set_usage(key, usage);
        }
        ctx.db.notify(Classes::GENERIC, "restore", key);
    }
    ctx.reply.ok();
    Ok(())
}

/// Fails as `RESTORE` of this value would with the default settings.
pub(crate) fn check(body: &[u8], version: u16) -> Result<(), Error> {
    let settings = Settings::default();
    let value = read(body, version, &settings);
    settings.check_logged(value.ok_or_else(|| refusal(body, version))?.logged_bytes())
}

/// Returns the error for a payload that has a valid checksum but cannot be restored.
fn refusal(body: &[u8], version: u16) -> Error {
    const MALFORMED: Error = Error::text("ERR Bad data format");
    match body.first() {
        None => MALFORMED,
        Some(&kind) if is_known(kind, version) => MALFORMED,
        Some(&kind) => Error::owned(format!(
            "ERR Bad data format: {} (RDB type {kind}, version {version}) cannot be restored here",
            name_of(kind, version)
        )),
    }
}

#[derive(Default)]
struct Options {
    replace: bool,
    /// The TTL is a time, not a duration.
    absolute: bool,
    usage: Option<Usage>,
}

impl Options {
    fn parse(mut args: &[&[u8]]) -> Result<Self, Error> {
        const IDLE: Error = Error::text("ERR Invalid IDLETIME value, must be >= 0");
        const FREQUENCY: Error = Error::text("ERR Invalid FREQ value, must be >= 0 and <= 255");
        let mut options = Self::default();
        loop {
            args = match args {
                [] => return Ok(options),
                [word, rest @ ..] if parse::is_word(word, "REPLACE") => {
                    options.replace = true;
                    rest
                }
                [word, rest @ ..] if parse::is_word(word, "ABSTTL") => {
                    options.absolute = true;
                    rest
                }
                [word, idle, rest @ ..]
                    if parse::is_word(word, "IDLETIME")
                        && !matches!(options.usage, Some(Usage::Frequency(_))) =>
                {
                    let idle = u64::try_from(parse::int(idle)?).map_err(|_| IDLE)?;
                    options.usage = Some(Usage::Idle(u32::try_from(idle).unwrap_or(u32::MAX)));
                    rest
                }
                [word, frequency, rest @ ..]
                    if parse::is_word(word, "FREQ")
                        && !matches!(options.usage, Some(Usage::Idle(_))) =>
                {
                    let frequency = u8::try_from(parse::int(frequency)?).map_err(|_| FREQUENCY)?;
                    options.usage = Some(Usage::Frequency(frequency));
                    rest
                }
                _ => return Err(Error::Syntax),
            };
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;

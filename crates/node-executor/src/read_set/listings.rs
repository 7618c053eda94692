//! Commands over all keys, inside the scripts and transactions of a cluster.
//!
//! A database with one shard executes them there. Otherwise they execute on a read set
//! (`node-router/src/transactions/read_set_rounds.rs`). The first run finds that it lacks a *listing*, which is the reply of
//! the same command on its own. The transaction fetches that, and runs again. The listing is then
//! corrected for what the transaction has changed. `FLUSHDB` deletes the listed keys. With a
//! coordinator, a listed key that is only deleted is never fetched.
//!
//! A coordinator holds the listed shards from before the listing until the commit, which isolates it.
//! Held shards delete nothing by themselves, and list their keys as of the transaction's time.
//! It may do so from outside a strict space's regions, since it may use no key of that space anyway.
//! A client's node, which drives the transaction if it uses an eventual key, isolates nothing.

use crate::databases::is_ready;
use crate::executor::Executor;
use crate::host::HasExecutor;
use crate::read_set::remote_key::run_piece;
use crate::read_set::{ActiveReadSet, extend_read_set};
use crate::shard_list::{ShardList, refers_to_keys};
use quorate_base::ShardId;
use quorate_data::command::{KeyPositions, Keys, Spec, Split};
use quorate_data::commands::element_scan::KeyWalk;
use quorate_data::parse::{glob, is_word};
use quorate_data::value::entry::Entry;
use quorate_data::{Error, Keyspace, database};
use quorate_node_context::call::Call;
use quorate_node_context::command::Command;
use quorate_node_context::residency::RuleCheck;
use quorate_node_context::stack::Stack;
use quorate_protocol::parts::{bulks, members_of, number_of, page_of};
use quorate_protocol::plan::{Division, Listings};
use quorate_protocol::replies;
use quorate_protocol::request::Args;
use quorate_resp::Reply;
use std::collections::BTreeSet;
use std::sync::Arc;

const TOO_MANY: &str = "ERR A script or transaction can list or flush at most 250,000 keys in a \
    database with several shards; nothing was changed. Run SCAN or FLUSHDB outside it";

/// The random keys that one script or transaction requests from the shards.
/// At the bound: it draws from a listing of all keys.
const DRAWS_MAX: usize = 1_023;

/// The consecutive random keys that a transaction may have deleted itself.
/// At the bound: it draws from a listing of all keys.
const DELETED_DRAWS_MAX: usize = 8;

/// The listings of an execution that are each fetched before it goes on.
/// At the bound: it also guesses as many empty replies of `KEYS`, to learn its next patterns.
const EXACT_LISTINGS_MAX: usize = 4;

/// The listings among which an execution guesses.
/// At the bound: each further one takes an execution.
const GUESSED_LISTINGS_MAX: usize = 4_096;

/// Ends a speculative run. No client sees it.
const UNLISTED: Error = Error::text("ERR the keys have not been listed yet");

pub fn needs_whole_keyspace(spec: &Spec, args: &[&[u8]]) -> bool {
    !spec.key_positions(args, &mut KeyPositions::new()) && !refers_to_keys(spec)
}

/// Leaves the eventual shards out of a queued command's `shards` if it only lists them, since they would
/// keep its transaction from a coordinator.
pub fn omit_eventual(
    worker: &Stack<impl HasExecutor>,
    (spec, args): (&Spec, &[&[u8]]),
    shards: &mut ShardList,
) {
    let is_strong = |shard: ShardId| worker.cx.topology.are_strong([shard].into_iter());
    if worker.cx.topology.has_eventual
        && needs_whole_keyspace(spec, args)
        && shards.iter().copied().any(is_strong)
    {
        shards.retain(|shard| is_strong(*shard));
    }
}

/// Executes such a command on the active read set.
pub(crate) fn run(
    worker: &mut Stack<impl HasExecutor>,
    call: &Call<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let (args, database) = (call.args, database::of_command(call.args));
    let mut reply = Reply::new(out, call.proto);
    let keys = match call.spec.split {
        Split::Join => matching(worker, call, database, args[1])?,
        Split::Walk => {
            let walk = KeyWalk::parse(args)?;
            let page = listing(&mut worker.executor, args)?;
            let (cursor, _) = page_of(&page).ok_or(UNLISTED)?;
            let mut keys = keys_in(database, &page);
            show(worker, &mut keys);
            // New keys go on the last page. The others cost only what they hold.
            let existed = read_set(&mut worker.executor).existed.clone();
            let was_listed = |key: &Vec<u8>| {
                existed.get(key).is_some_and(|kind| {
                    walk.kind
                        .is_none_or(|wanted| kind.is_some_and(|kind| is_word(wanted, kind.name())))
                })
            };
            let pattern = (cursor == 0).then(|| walk.pattern().unwrap_or(b"*"));
            for (key, kind) in own_keys(worker, call, &keys, pattern.map(|it| (database, it))) {
                if kind.is_none_or(|kind| walk.kind.is_some_and(|wanted| !is_word(wanted, &kind))) {
                    keys.remove(&key);
                } else if cursor == 0 && (walk.cursor == 0 || !was_listed(&key)) {
                    keys.insert(key);
                }
            }
            reply.array(2);
            reply.bulk(cursor.to_string().as_bytes());
            keys
        }
        Split::Sum => {
            let count = count_before(&mut worker.executor, args[0], database)?;
            reply.int((count + added_keys(worker, call, database)).max(0));
            return Ok(());
        }
        Split::Any => {
            match random_key(worker, call, database)? {
                Some(key) => reply.bulk(database::name_in(database, &key)),
                None => reply.null(),
            }
            return Ok(());
        }
        _ => return flush(worker, call, database).map(|()| reply.ok()),
    };
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(database::name_in(database, key)));
    Ok(())
}

/// Executes a `DEL` with keys that [need no fetching](ActiveReadSet::may_drop).
pub(crate) fn delete(worker: &mut Stack<impl HasExecutor>, call: &Call<'_>, out: &mut Vec<u8>) {
    let (active, mut others, mut count) = (read_set(&mut worker.executor), vec![call.args[0]], 0);
    for key in &call.args[1..] {
        match active.may_drop(call.spec, key) {
            true => count += i64::from(active.drop_key(key)),
            false => others.push(key),
        }
    }
    if others.len() > 1 {
        let reply = run_piece(worker, call, &others);
        let Some(deleted) = number_of(&reply) else { return out.extend(reply) };
        count += deleted;
    }
    Reply::new(out, call.proto).int(count);
}

/// Makes the transaction wait for the shards of an unused database, as counting its keys does.
/// Returns false if it has waited already.
pub(crate) fn await_database(executor: &mut Executor, database: u8) -> bool {
    listing(executor, &[&database::key(database, b"DBSIZE")]).is_err()
}

/// Returns the shards of all spaces that may have keys of these listings.
pub fn shards_of(worker: &Stack<impl HasExecutor>, listings: &Listings) -> BTreeSet<ShardId> {
    let scope_of = |words: &Vec<Vec<u8>>| {
        let args = Vec::from_iter(words.iter().map(Vec::as_slice));
        let prefix = worker
            .cx
            .commands
            .get(args[0])
            .map_or(Vec::new(), |it| listed_prefix(it.split(), &args));
        (database::of_command(&args), prefix)
    };
    let (map, mut shards) = (worker.replicas.shards.db.map(), BTreeSet::new());
    let space_of = |shard: ShardId| map.space_of_shard(shard).map(|space| space.id);
    for (database, prefix) in BTreeSet::from_iter(listings.keys().map(scope_of)) {
        let matching = map.shards_with_prefix(database, &prefix).into_iter().map(space_of);
        // The target of a migration may belong to no space yet.
        let spaces = BTreeSet::from_iter(matching.chain([None]));
        shards.extend(map.shards_of(database).filter(|shard| spaces.contains(&space_of(*shard))));
    }
    shards
}

/// Stores the first missing listing, or returns the error that ends the transaction.
pub fn record(division: &mut Division, reply: Vec<u8>, keys_max: usize) -> Result<(), Vec<u8>> {
    let words = division.missing_listing().expect("it waits for one").clone();
    let whole = division.whole.as_mut().expect("it has a read set");
    let mut new = keys_in(database::split(&words[0]).0, &reply);
    new.retain(|key| !whole.listed.contains(key));
    let fits = whole.listed.len() + new.len() <= keys_max;
    if whole.listings_ahead.remove(&words) && (!fits || reply.starts_with(b"-")) {
        whole.listings.remove(&words);
        return Ok(());
    } else if reply.starts_with(b"-") {
        return Err(reply);
    } else if !fits {
        return Err(replies::error(TOO_MANY));
    }
    whole.listed.extend(new);
    if let Some((cursor @ 1.., _)) = page_of(&reply)
        && whole.pages_ahead > 0
    {
        let mut next = words.clone();
        next[1] = cursor.to_string().into_bytes();
        if !whole.listings.contains_key(&next) {
            whole.listings.insert(next.clone(), None);
            whole.listings_ahead.insert(next);
        }
        whole.pages_ahead -= 1;
    }
    whole.listings.insert(words, Some(reply.into()));
    Ok(())
}

fn flush(worker: &mut Stack<impl HasExecutor>, call: &Call<'_>, selected: u8) -> Result<(), Error> {
    if !matches!(call.args, [_] | [_, _])
        || call.args[1..].iter().any(|it| !is_word(it, "sync") && !is_word(it, "async"))
    {
        return Err(Error::Syntax);
    }
    let is_all = matches!(call.spec.keys, Keys::Everywhere);
    let client_node = read_set(&mut worker.executor).client_node;
    if let Some(rules) = RuleCheck::local(&worker.cx.topology, &worker.cx.commands) {
        rules
            .of_client(client_node)
            .check_all_keys((!is_all).then_some(selected))
            .map_err(|text| Error::Failure(text.into()))?;
    }
    let Some(Command::Data(del)) = worker.cx.commands.get(b"del") else {
        unreachable!("DEL exists")
    };
    for database in 0..database::DATABASES {
        if database != selected && !(is_all && is_ready(worker, database)) {
            continue;
        }
        for key in matching(worker, call, database, b"*")? {
            if read_set(&mut worker.executor).is_unfetched(&key) {
                read_set(&mut worker.executor).drop_key(&key);
                continue;
            }
            extend_read_set(worker, del, &[b"del", &key]);
            if !read_set(&mut worker.executor).remote.contains_key(&key) {
                worker.replicas.shards.db.delete(&key)?;
            } else {
                run_piece(worker, call, &[b"del", &key]);
            }
        }
        let added = added_keys(worker, call, database);
        read_set(&mut worker.executor).counts.on_flush(database, added);
    }
    Ok(())
}

fn random_key(
    worker: &mut Stack<impl HasExecutor>,
    call: &Call<'_>,
    database: u8,
) -> Result<Option<Vec<u8>>, Error> {
    let draw = |number: usize| vec![call.args[0].to_vec(), number.to_string().into_bytes()];
    for _ in 0..DELETED_DRAWS_MAX {
        let active = read_set(&mut worker.executor);
        let number = active.draws;
        active.draws += 1;
        if number >= DRAWS_MAX {
            break;
        } else if !active.listings.contains_key(&draw(number)) {
            // A loop thus takes a logarithmic number of executions.
            (number..=2 * number).for_each(|it| _ = active.listings.entry(draw(it)).or_default());
        }
        let Some(key) =
            keys_in(database, &listing_of(&mut worker.executor, draw(number))?).pop_first()
        else {
            break;
        };
        if !is_deleted(worker, call, &key) {
            return Ok(Some(key));
        }
    }
    let mut pool = read_set(&mut worker.executor).pools.remove(&database).unwrap_or_default();
    let mut may_fill = true;
    let drawn = loop {
        if pool.is_empty() && std::mem::take(&mut may_fill) {
            pool.extend(matching(worker, call, database, b"*")?);
        }
        let Some(at) = worker.cx.turn.prng.next_u64().checked_rem(pool.len() as u64) else {
            break None;
        };
        if !is_deleted(worker, call, &pool[at as usize]) {
            break Some(pool[at as usize].clone());
        }
        pool.swap_remove(at as usize);
    };
    read_set(&mut worker.executor).pools.insert(database, pool);
    Ok(drawn)
}

fn is_deleted(worker: &mut Stack<impl HasExecutor>, call: &Call<'_>, key: &[u8]) -> bool {
    match read_set(&mut worker.executor).uses(key) {
        true => with_kinds(worker, call, vec![key.to_vec()])[0].1.is_none(),
        false => read_set(&mut worker.executor).has_dropped(key),
    }
}

fn matching(
    worker: &mut Stack<impl HasExecutor>,
    call: &Call<'_>,
    database: u8,
    pattern: &[u8],
) -> Result<BTreeSet<Vec<u8>>, Error> {
    let words = vec![database::key(database, b"KEYS"), pattern.to_vec()];
    let mut keys = BTreeSet::new();
    if !read_set(&mut worker.executor).counts.is_flushed(database) && !guesses_empty(worker, &words)
    {
        keys = keys_in(database, &listing_of(&mut worker.executor, words)?);
        show(worker, &mut keys);
    }
    for (key, kind) in own_keys(worker, call, &keys, Some((database, pattern))) {
        _ = if kind.is_some() { keys.insert(key) } else { keys.remove(&key) };
    }
    Ok(keys)
}

/// Whether the execution goes on without a listing that it lacks. A loop over patterns thus takes a
/// logarithmic number of executions.
fn guesses_empty(worker: &mut Stack<impl HasExecutor>, words: &[Vec<u8>]) -> bool {
    let active = read_set(&mut worker.executor);
    let (guessed, all) = (active.guessed_listings.len(), active.listings.len());
    if active.guessed_listings.iter().any(|it| it == words) {
        return true;
    } else if active.listings.contains_key(words)
        || !(EXACT_LISTINGS_MAX + 2 * guessed..GUESSED_LISTINGS_MAX).contains(&all)
    {
        return false;
    }
    if !is_in_listed_shards(worker, words) {
        return false;
    }
    let active = read_set(&mut worker.executor);
    active.listings.insert(words.to_vec(), None);
    active.guessed_listings.push(words.to_vec());
    true
}

/// Whether a listing needs only shards that the first ones do. One that only a guess leads to must not
/// reach another space, whose residency rule could fail the script.
fn is_in_listed_shards(worker: &Stack<impl HasExecutor>, words: &[Vec<u8>]) -> bool {
    let active = worker.executor.read_set.as_ref().expect("a read set is active");
    let known =
        active.listings.iter().filter(|(_, reply)| reply.is_some()).take(EXACT_LISTINGS_MAX);
    let listed = shards_of(worker, &known.map(|(words, _)| (words.clone(), None)).collect());
    shards_of(worker, &Listings::from([(words.to_vec(), None)])).is_subset(&listed)
}

/// Removes from a listing the keys that the transaction has dropped, and records which others it may.
fn show(worker: &mut Stack<impl HasExecutor>, keys: &mut BTreeSet<Vec<u8>>) {
    let active = worker.executor.read_set.as_mut().expect("a read set is active");
    keys.retain(|key| !active.has_dropped(key));
    let is_strong = |key: &&Vec<u8>| {
        worker
            .cx
            .topology
            .are_strong([worker.replicas.shards.db.map().place(key).shard].into_iter())
    };
    active.note_listed(keys.iter().filter(is_strong));
}

/// Returns the `listed` keys that the transaction uses and the `matching` ones that it holds, each with
/// its type if it exists now. Keys that it merely names cost nothing.
fn own_keys(
    worker: &mut Stack<impl HasExecutor>,
    call: &Call<'_>,
    listed: &BTreeSet<Vec<u8>>,
    matching: Option<(u8, &[u8])>,
) -> Vec<(Vec<u8>, Option<String>)> {
    let read_set = worker.executor.read_set.as_ref().expect("a read set is active");
    let mut keys = BTreeSet::from_iter(listed.iter().map(Vec::as_slice));
    if let Some((database, pattern)) = matching {
        let loaded = worker.replicas.shards.db.iter().flat_map(Keyspace::entries).map(Entry::key);
        keys.extend(loaded.chain(read_set.remote.keys().map(Vec::as_slice)).filter(|key| {
            database::split(key).0 == database && glob(pattern, database::name_in(database, key))
        }));
    }
    let used = keys.into_iter().filter(|key| read_set.uses(key)).map(<[u8]>::to_vec).collect();
    with_kinds(worker, call, used)
}

/// Returns the number to which [`added_keys`] adds.
fn count_before(executor: &mut Executor, command: &[u8], database: u8) -> Result<i64, Error> {
    let counts = &read_set(executor).counts;
    if let Some(base) = counts.base(database) {
        return base.ok_or(UNLISTED);
    }
    let words = [command.to_vec()].into_iter().chain(counts.missing(database).cloned()).collect();
    let count = listing_of(executor, words).map(|reply| number_of(&reply).unwrap_or(0));
    read_set(executor).counts.set_base(database, count.as_ref().ok().copied());
    count
}

/// Returns how many more keys a database has than before the transaction.
fn added_keys(worker: &mut Stack<impl HasExecutor>, call: &Call<'_>, database: u8) -> i64 {
    let unchecked = read_set(&mut worker.executor).counts.take_unchecked();
    for (key, kind) in with_kinds(worker, call, unchecked) {
        read_set(&mut worker.executor).counts.on_checked(key, kind.is_some());
    }
    let active = worker.executor.read_set.as_ref().expect("a read set is active");
    active.counts.added(&worker.replicas.shards.db, database)
}

fn with_kinds(
    worker: &mut Stack<impl HasExecutor>,
    call: &Call<'_>,
    keys: Vec<Vec<u8>>,
) -> Vec<(Vec<u8>, Option<String>)> {
    let with_kind = |key: Vec<u8>| {
        let kind = match read_set(&mut worker.executor).remote.contains_key(&key) {
            true => Some(
                String::from_utf8_lossy(
                    run_piece(worker, call, &[b"type", &key])[1..].trim_ascii(),
                )
                .into(),
            ),
            false => {
                worker.replicas.shards.db.loaded(&key).map(|entry| entry.kind().name().to_owned())
            }
        };
        (key, kind.filter(|kind| kind != "none"))
    };
    keys.into_iter().map(with_kind).collect()
}

fn listing(executor: &mut Executor, args: &[&[u8]]) -> Result<Arc<[u8]>, Error> {
    listing_of(executor, args.iter().map(|arg| arg.to_vec()).collect())
}

fn listing_of(executor: &mut Executor, words: Vec<Vec<u8>>) -> Result<Arc<[u8]>, Error> {
    let read_set = read_set(executor);
    if read_set.listings.is_empty() && read_set.is_guess() {
        // The keys that it lacks may show that it need not hold and list the database.
        read_set.lacks_listing = true;
        return Err(UNLISTED);
    }
    let reply = read_set.listings.entry(words).or_default().clone();
    read_set.lacks_listing |= reply.is_none();
    reply.ok_or(UNLISTED)
}

/// Returns the internal names of the keys in a reply to `SCAN`, `KEYS` or `RANDOMKEY`.
fn keys_in(database: u8, reply: &[u8]) -> BTreeSet<Vec<u8>> {
    let names = page_of(reply).map(|it| it.1).or_else(|| Some(members_of(reply)?.1));
    bulks(names.unwrap_or(reply)).into_iter().map(|name| database::key(database, name)).collect()
}

fn read_set(executor: &mut Executor) -> &mut ActiveReadSet {
    executor.read_set.as_mut().expect("a read set is active")
}

/// Returns the prefix shared by all keys that a SCAN can return.
pub fn prefix_of(command: &Args) -> Vec<u8> {
    let pattern = KeyWalk::parse(&command.slices()).ok().and_then(|walk| walk.pattern());
    literal_prefix(pattern.unwrap_or_default())
}

/// Returns the literal prefix of a glob.
pub fn literal_prefix(pattern: &[u8]) -> Vec<u8> {
    let mut bytes = pattern.iter().copied();
    let next = || match bytes.next()? {
        b'*' | b'?' | b'[' => None,
        b'\\' => bytes.next(),
        byte => Some(byte),
    };
    std::iter::from_fn(next).collect()
}

/// Returns the prefix of all keys that a listing can return.
pub(crate) fn listed_prefix(split: Split, args: &[&[u8]]) -> Vec<u8> {
    match split {
        Split::Join => literal_prefix(args[1]),
        Split::Walk => prefix_of(&Args::new(args)),
        _ => Vec::new(),
    }
}

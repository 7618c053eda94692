//! Exports a backup as an RDB file for Redis 7 and later.

use super::trial::{Client, Trial};
use super::walk::walk;
use crate::scratch::{Scratch, discard_on_signal};
use quorate_backup::restore::{RestorePoint, Source};
use quorate_client::host::Host;
use quorate_client::output;
use quorate_client::terminal::count;
use quorate_data::commands::read_libraries;
use quorate_resp::Value;
use quorate_server::rdb_file;
use quorate_server::rdb_file::Sink;
use quorate_server::rdb_file::{Exported, Options};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;

/// The size of the write buffer.
const PIECE_BYTES: usize = 1 << 20;

/// Exports through a temporary node, and returns a summary.
pub(super) fn write(
    point: &RestorePoint,
    path: &Path,
    drops_field_ttls: bool,
) -> Result<String, String> {
    let options = Options { drops_field_ttls, ..Options::default() };
    let failed = |error| format!("cannot write {}: {error}", path.display());
    rdb_file::check_replaceable(path).map_err(failed)?;
    // Replace an existing file only with a complete one.
    let unfinished = rdb_file::unfinished(path);
    let mut file = rdb_file::create(&unfinished).map_err(failed)?;
    discard_on_signal(unfinished.clone());
    let written = Trial::start(point).and_then(|trial| {
        let exported =
            export(point, trial, options, &mut |piece| file.write_all(piece).map_err(failed))?;
        exported
            .state_version(&file)
            .and_then(|()| rdb_file::publish(&file, path))
            .map_err(failed)?;
        if let Some(text) = exported.warning("--drop-field-ttls") {
            eprintln!("quorate: {text}");
        }
        Ok(exported.keys)
    });
    let keys = written.inspect_err(|_| drop(std::fs::remove_file(&unfinished)))?;
    output::fields(json!({ "keys": keys }));
    Ok(format!("{} has {}", path.display(), count(keys as usize, "key")))
}

/// Implements [`rdb_file::ExportCluster`], for `BGSAVE` and `SYNC` in a cluster. The keys are read from
/// a node that starts from a backup, because that resolves the transactions and migrations in flight.
pub(crate) fn export_cluster(
    host: &dyn Host,
    dir: &Path,
    options: Options,
    sink: &mut Sink<'_>,
) -> Result<Exported, String> {
    let scratch = Scratch::create(dir.to_owned())?;
    let backup = dir.join("backup");
    let url = backup.to_str().ok_or("the name of the data directory is not UTF-8")?;
    quorate_backup::create_for(host, url)?;
    let point = Source::with_key(url, None, None)?.at(None)?;
    options.admit(point.shortfalls())?;
    export(
        &point,
        Trial::start_in(scratch, &point, &mut |_| host.check_free_space())?,
        options,
        sink,
    )
}

fn export(
    point: &RestorePoint,
    (trial, mut client): (Trial, Client),
    options: Options,
    sink: &mut Sink<'_>,
) -> Result<Exported, String> {
    let mut writer = rdb_file::writer(point.cut().time / 1_000, options);
    if let Value::Bulk(payload) = client.ask(&["FUNCTION", "DUMP"])? {
        let libraries = read_libraries(&payload).map_err(|error| error.to_string())?;
        libraries.iter().for_each(|code| writer.library(code));
    }
    let (mut keys, mut large) = (0, BTreeMap::new());
    for database in trial.databases(&mut client)? {
        client.ask(&["SELECT", &database.to_string()])?;
        let held = client.count()?;
        if held > 0 {
            writer.database(database.into(), held);
        }
        let left = walk(&mut client, b"*", &|_| true, &mut |name, expiry, payload| {
            if !writer.dumped(name, Some(expiry).filter(|at| *at > 0), payload) {
                return Err("unexpected DUMP reply from the restored node".into());
            }
            keys += 1;
            if writer.len() < PIECE_BYTES {
                return Ok(());
            }
            sink(&writer.take())
        })?;
        large.insert(database, left);
    }
    trial.visit_large(client, large, &mut |database, entry, stored| {
        keys += 1;
        writer.database(database.into(), 1);
        let (inside, mut written) = (quorate_data::database::split(entry.key()).0, Ok(()));
        let paged = writer.stored_key(inside, (entry, stored), &mut |writer| {
            if writer.len() >= PIECE_BYTES {
                written = sink(&writer.take());
            }
            written.is_ok()
        });
        paged.map_err(|error| error.to_string()).and(written)
    })?;
    Exported::finish(writer, keys, sink)
}

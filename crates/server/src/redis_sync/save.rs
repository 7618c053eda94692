//! Writes a point-in-time RDB file, which gets its final name only once it is durable.

use super::target::{self, setting};
use super::trusted::Trusted;
use crate::inbox::Inboxes;
use crate::observed::Observed;
use crate::rdb_file::{self, DUMP_NAME, ExportCluster, Sink};
use crate::rdb_file::{Exported, Options};
use quorate_client::host::Host;
use quorate_cluster::source_record::SourceRecord;
use quorate_data::keyspace::export::each_key;
use quorate_node::{CutTable, DISK_RESERVE_BYTES};
use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// The scratch directory for a cluster's export.
pub(super) const SCRATCH_NAME: &str = "rdb.tmp";

/// Bytes per write.
const PIECE_BYTES: usize = 1 << 20;

/// Free disk space that an RDB file must leave: four times the node's reserve.
/// At the bound: the save fails.
const ROOM_BYTES_MIN: u64 = 4 * DISK_RESERVE_BYTES;

pub(super) struct File {
    pub(super) dir: PathBuf,
    /// Keep the file as `dump.rdb`.
    pub(super) keeps: bool,
    pub(super) content: Content,
    /// The state of the replication from Redis before the cut, if the node follows one.
    pub(super) earlier_source: Option<SourceRecord>,
}

/// Where the keys of a file come from.
pub(super) enum Content {
    /// A consistent cut of all tables, sorted by database.
    Tables(Vec<CutTable>),
    /// A temporary backup of the cluster.
    Cluster,
}

/// A completed file.
pub(crate) struct Written {
    pub(super) file: Arc<fs::File>,
    pub(super) bytes: u64,
    pub(super) keys: u64,
}

/// The save thread's handles to the node.
pub(super) struct Saver {
    pub(super) inboxes: Inboxes,
    pub(super) observed: Arc<Observed>,
    pub(super) export_cluster: ExportCluster,
    pub(super) is_stopping: Arc<AtomicBool>,
}

impl Host for Saver {
    fn connect(&self) -> Result<TcpStream, String> {
        Ok(Trusted::connect(&self.inboxes)?.connection.into_stream())
    }

    fn check_free_space(&self) -> Result<(), String> {
        check_free_space(&self.observed)
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }
}

pub(super) fn check_free_space(observed: &Observed) -> Result<(), String> {
    if observed.free_bytes().is_some_and(|free| free < ROOM_BYTES_MIN) {
        return Err(
            "the disk is nearly full, and the remaining space is reserved for writes".into()
        );
    }
    Ok(())
}

/// Removes the scratch directory of an interrupted export.
pub(super) fn remove_scratch(dir: &Path) {
    // It rarely exists. If removal fails, the next export reports the error.
    let _ = fs::remove_dir_all(dir.join(SCRATCH_NAME));
}

impl File {
    pub(super) fn write(self, saver: &Saver) -> Result<Written, String> {
        let path = self.dir.join(DUMP_NAME);
        let failed = |error| format!("cannot write {}: {error}", path.display());
        if self.keeps {
            rdb_file::check_replaceable(&path).map_err(failed)?;
        }
        let mut node = Trusted::connect(&saver.inboxes)?;
        let options = Options {
            drops_field_ttls: setting(&mut node, "rdb-field-ttls")? == "drop",
            allows_incomplete: setting(&mut node, "rdb-allow-incomplete")? == "yes",
        };
        let source = target::source(&mut node)?.record;
        options.admit(unfinished_sync(self.earlier_source.as_ref(), source).as_slice())?;
        let unfinished = rdb_file::unfinished(&path);
        let written = self.write_to(&unfinished, saver, |sink| match &self.content {
            Content::Tables(tables) => of_tables(tables, options, sink),
            Content::Cluster => {
                remove_scratch(&self.dir);
                (saver.export_cluster)(saver, &self.dir.join(SCRATCH_NAME), options, sink)
            }
        });
        let written = written.and_then(|written| {
            if self.keeps {
                rdb_file::publish(&written.file, &path).map_err(failed)?;
            }
            Ok(written)
        });
        if written.is_err() {
            let _ = fs::remove_file(&unfinished);
        }
        written
    }

    fn write_to(
        &self,
        path: &Path,
        host: &dyn Host,
        fill: impl FnOnce(&mut Sink<'_>) -> Result<Exported, String>,
    ) -> Result<Written, String> {
        let failed = |error| format!("cannot write {}: {error}", path.display());
        let mut file = rdb_file::create(path).map_err(failed)?;
        if !self.keeps {
            // The unlinked file lives while it is open.
            fs::remove_file(path).map_err(failed)?;
        }
        let mut bytes = 0;
        let exported = fill(&mut |piece| {
            host.check_free_space()?;
            bytes += piece.len() as u64;
            file.write_all(piece).map_err(failed)
        })?;
        exported.state_version(&file).map_err(failed)?;
        if let Some(text) = exported.warning("CONFIG SET rdb-field-ttls drop") {
            tracing::warn!("{text}");
        }
        Ok(Written { file: Arc::new(file), bytes, keys: exported.keys })
    }
}

/// Describes a full sync that may have been under way at a cut between these two states.
fn unfinished_sync(before: Option<&SourceRecord>, after: SourceRecord) -> Option<String> {
    let has_synced = before.is_some_and(|it| it.is_partial || it.sync_began != after.sync_began);
    SourceRecord { is_partial: after.is_partial || has_synced, ..after }.unfinished_sync()
}

fn of_tables(
    tables: &[CutTable],
    options: Options,
    sink: &mut Sink<'_>,
) -> Result<Exported, String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut writer = rdb_file::writer(now.as_secs(), options);
    let libraries =
        tables.first().into_iter().flat_map(|it| it.cut.definitions.libraries.0.values());
    libraries.for_each(|library| writer.library(&library.code));
    let (mut keys, mut last) = (0, None);
    for cut in tables {
        if last.replace(cut.database) != Some(cut.database) {
            let same = tables.iter().filter(|other| other.database == cut.database);
            writer.database(cut.database.into(), same.map(|t| t.table.mark().keys).sum());
        }
        let (mut written, mut paged) = (Ok(()), Ok(()));
        let read = each_key(&*cut.table, now.as_millis() as u64, &mut |entry, stored| {
            keys += 1;
            paged = writer.stored_key(cut.inside, (entry, stored), &mut |writer| {
                if writer.len() >= PIECE_BYTES && written.is_ok() {
                    written = sink(&writer.take());
                }
                written.is_ok()
            });
            written.is_ok() && paged.is_ok()
        });
        read.and(paged).map_err(|error| error.to_string())?;
        written?;
    }
    Exported::finish(writer, keys, sink)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_data::rdb::{Item, RdbReader};
    use quorate_data::testing::{Harness, MemoryTable};

    fn cut() -> Vec<CutTable> {
        let mut h = Harness::new(1);
        for n in 0..100 {
            h.run(&format!("SET {n} {}", "x".repeat(30_000)));
        }
        let table = MemoryTable::default();
        table.apply(&h.db.shard(0).flush_now(h.index - 1, 1));
        vec![CutTable {
            cut: Arc::default(),
            shard: 0,
            database: 0,
            inside: 0,
            table: Box::new(table),
        }]
    }

    /// A host with a fixed result for the disk space check.
    struct Disk(Result<(), String>);

    impl Host for Disk {
        fn connect(&self) -> Result<TcpStream, String> {
            Err("there is no node".into())
        }

        fn check_free_space(&self) -> Result<(), String> {
            self.0.clone()
        }

        fn is_stopping(&self) -> bool {
            false
        }
    }

    fn write(path: &Path, disk: &Disk) -> Result<Written, String> {
        let file = File {
            dir: PathBuf::new(),
            keeps: true,
            content: Content::Tables(Vec::new()),
            earlier_source: None,
        };
        file.write_to(path, disk, |sink| of_tables(&cut(), Options::default(), sink))
    }

    #[test]
    fn a_file_has_all_keys() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("x");
        let written = write(&path, &Disk(Ok(()))).unwrap();
        assert_eq!(written.keys, 100);
        let bytes = fs::read(&path).unwrap();
        assert_eq!(bytes.len() as u64, written.bytes);
        let mut reader = RdbReader::new(1 << 20);
        reader.feed(&bytes);
        let mut keys = 0;
        loop {
            match reader.next_item().unwrap().expect("it is whole") {
                Item::Key { .. } => keys += 1,
                Item::End => break,
                Item::About(..) | Item::Library(_) | Item::ModuleData(_) => {}
            }
        }
        assert_eq!(keys, 100);
    }

    #[test]
    fn a_sync_that_has_ended_since_the_cut_was_unfinished_for_it() {
        let record = |is_partial, sync_began| SourceRecord {
            is_partial,
            sync_began,
            ..SourceRecord::default()
        };
        for (before, is_unfinished) in [((true, 2), true), ((false, 1), true), ((false, 2), false)]
        {
            let found = unfinished_sync(Some(&record(before.0, before.1)), record(false, 2));
            assert_eq!(found.is_some(), is_unfinished, "{before:?}");
        }
        assert!(unfinished_sync(None, record(true, 2)).is_some());
    }

    #[test]
    fn a_nearly_full_disk_is_left_alone() {
        let dir = tempfile::TempDir::new().unwrap();
        let written = write(&dir.path().join("x"), &Disk(Err("nearly full".into())));
        assert!(written.is_err_and(|why| why.contains("nearly full")));
        assert!(write(&dir.path().join("no/x"), &Disk(Ok(()))).is_err());
    }
}

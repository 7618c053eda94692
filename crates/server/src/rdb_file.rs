//! RDB files on disk: Quorate replaces only those that it wrote, and only their owner can read them.

use quorate_client::host::Host;
use quorate_data::rdb::FIELD_TTL_MAGIC;
use quorate_data::rdb::{Item, RdbReader, RdbWriter};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::FileExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// Receives a file's bytes in chunks.
pub type Sink<'a> = dyn FnMut(&[u8]) -> Result<(), String> + 'a;

/// Writes all keys of the host's cluster to a sink in RDB format. It creates
/// a scratch directory at the given path and removes it afterwards.
///
/// The export restores a backup into a temporary node, so it is implemented above this crate.
pub type ExportCluster = fn(&dyn Host, &Path, Options, &mut Sink<'_>) -> Result<Exported, String>;

/// What an export may lack.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// The TTLs of hash fields, so that the file has version 10.
    pub drops_field_ttls: bool,
    /// Writes that are unreachable.
    pub allows_incomplete: bool,
}

impl Options {
    /// Fails if a node's export has shortfalls, or only warns if they are allowed.
    pub fn admit(self, shortfalls: &[String]) -> Result<(), String> {
        let text = format!("the RDB file may lack writes: {}", shortfalls.join("; "));
        match shortfalls {
            [] => {}
            _ if self.allows_incomplete => tracing::warn!("{text}"),
            _ => return Err(format!("{text}. CONFIG SET rdb-allow-incomplete yes accepts that")),
        }
        Ok(())
    }
}

/// What an export has written.
#[derive(Clone, Copy, Debug)]
pub struct Exported {
    /// The number of keys.
    pub keys: u64,
    has_field_ttls: bool,
    dropped_field_ttls: u64,
}

impl Exported {
    /// Ends a file. It is valid after [`Exported::state_version`].
    pub fn finish(writer: RdbWriter, keys: u64, sink: &mut Sink<'_>) -> Result<Self, String> {
        let exported = Self {
            keys,
            has_field_ttls: writer.has_field_ttls(),
            dropped_field_ttls: writer.dropped_field_ttls(),
        };
        sink(&writer.finish()).map(|()| exported)
    }

    /// Gives the file the version that its content needs.
    pub fn state_version(&self, file: &File) -> io::Result<()> {
        if self.has_field_ttls { file.write_all_at(FIELD_TTL_MAGIC, 0) } else { Ok(()) }
    }

    /// Says what became of field TTLs, if there were any. `option` drops them.
    pub fn warning(&self, option: &str) -> Option<String> {
        match self.dropped_field_ttls {
            0 => self.has_field_ttls.then(|| {
                format!(
                    "the RDB file has TTLs of hash fields, so it has version 12 and needs Redis \
                     7.4; for Valkey and older servers, use {option}"
                )
            }),
            count => Some(format!(
                "the RDB file omits the TTL of {}, which will not expire",
                quorate_client::terminal::count(count as usize, "hash field")
            )),
        }
    }
}

/// The name of the file that `SAVE` writes, as in Redis.
pub(crate) const DUMP_NAME: &str = "dump.rdb";

/// With `ctime`, the only header fields that any Quorate release writes. Redis and its forks add
/// `used-mem`, which identifies their files.
const HEADER: [(&str, &str); 2] = [("redis-ver", "7.2.5"), ("redis-bits", "64")];
const CTIME: &str = "ctime";

/// How much of a file is read for its header.
const HEADER_BYTES: usize = 4 << 10;

/// Starts an RDB file with this creation time, in Unix seconds.
pub fn writer(time_s: u64, options: Options) -> RdbWriter {
    let mut writer = RdbWriter::new(&[HEADER[0], HEADER[1], (CTIME, &time_s.to_string())]);
    if options.drops_field_ttls {
        writer.drop_field_ttls(crate::redis_sync::now_ms());
    }
    writer
}

/// Fails if writing to `path` would destroy something that Quorate did not write.
pub fn check_replaceable(path: &Path) -> io::Result<()> {
    let is_replaceable = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => true,
        Err(error) => return Err(error),
        Ok(found) => found.is_file() && (found.len() == 0 || has_our_header(path)?),
    };
    if is_replaceable {
        return Ok(());
    }
    Err(io::Error::other("Quorate did not write the existing file; move it away first"))
}

/// Whether Quorate wrote the file.
pub(crate) fn has_our_header(path: &Path) -> io::Result<bool> {
    let mut start = Vec::new();
    File::open(path)?.take(HEADER_BYTES as u64).read_to_end(&mut start)?;
    let mut reader = RdbReader::new(HEADER_BYTES);
    reader.feed(&start);
    let mut fields = Vec::new();
    while let Ok(Some(Item::About(name, value))) = reader.next_item() {
        fields.push([name, value].map(|text| String::from_utf8_lossy(&text).into_owned()));
    }
    Ok(matches!(&fields[..], [version, bits, [time, _]]
        if *version == <[&str; 2]>::from(HEADER[0])
            && *bits == <[&str; 2]>::from(HEADER[1])
            && time == CTIME))
}

/// Returns the temporary name for `path`, which no other program uses.
pub fn unfinished(path: &Path) -> PathBuf {
    path.with_added_extension("quorate-tmp")
}

/// Creates a file that only its owner can read, in place of one that an interrupted run left.
pub fn create(unfinished: &Path) -> io::Result<File> {
    // If this fails, `open` reports the error.
    let _ = fs::remove_file(unfinished);
    File::options().read(true).write(true).create_new(true).mode(0o600).open(unfinished)
}

/// Syncs the complete `file` and durably renames it to `path`.
pub fn publish(file: &File, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    // Writing may have taken minutes since the caller checked.
    check_replaceable(path)?;
    fs::rename(unfinished(path), path)?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    quorate_storage::durable::sync_dir(parent.unwrap_or(Path::new(".")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_quorate_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(DUMP_NAME);
        let released = [("redis-ver", "7.2.5"), ("redis-bits", "64"), ("ctime", "1798142430")];
        let of_redis = [&released[..], &[("used-mem", "1000000"), ("aof-base", "0")]].concat();
        for (bytes, is_replaceable) in [
            (writer(7, Options::default()).finish(), true),
            (RdbWriter::new(&released).finish(), true),
            (Vec::new(), true),
            (RdbWriter::new(&of_redis).finish(), false),
            (RdbWriter::new(&[]).finish(), false),
            (b"notes".to_vec(), false),
        ] {
            fs::write(&path, &bytes).unwrap();
            let file = create(&unfinished(&path)).unwrap();
            assert_eq!(publish(&file, &path).is_ok(), is_replaceable, "{bytes:?}");
            assert_eq!(fs::read(&path).unwrap(), if is_replaceable { Vec::new() } else { bytes });
        }
        assert!(check_replaceable(dir.path()).is_err());
    }
}

//! Reads the input of an import, and diagnoses files in other formats.

use crate::rdb::EOF_MARK_BYTES;
use quorate_base::text::shell_quote;
use quorate_data::rdb::{RdbError, RdbReader};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

/// How much is read at once.
const PIECE_BYTES: usize = 1 << 20;

/// The error for an append-only file with an RDB preamble.
const TAIL: &str = "commands follow the keys: this is an append-only file of Redis 4 to 6, and \
     its last writes would be missing. Run BGSAVE on the source server and import the RDB file";

pub(super) const AOF_BASE: &str = "this is the base file of an append-only directory, and lacks all \
    writes since the last rewrite. Import a file from BGSAVE, or accept that with --allow-aof-base";

pub(super) struct Source {
    path: PathBuf,
    input: Box<dyn Read>,
    bytes: Option<u64>,
    piece: Vec<u8>,
    /// The first bytes, for format detection.
    begin: Vec<u8>,
}

pub(super) fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

impl Source {
    pub(super) fn open(path: &Path) -> Result<Self, String> {
        let name = path.display();
        let (input, bytes): (Box<dyn Read>, _) = if is_stdin(path) {
            (Box::new(std::io::stdin().lock()), None)
        } else {
            let file = File::open(path).map_err(|error| format!("cannot open {name}: {error}"))?;
            let about = file.metadata().map_err(|error| format!("cannot open {name}: {error}"))?;
            if about.is_dir() {
                return Err(format!("{name} is a directory{}", inside(path)));
            }
            let bytes = about.is_file().then_some(about.len());
            (Box::new(file), bytes)
        };
        let input = unpack(input).map_err(|error| format!("cannot read {name}: {error}"))?;
        let piece = vec![0; PIECE_BYTES];
        Ok(Self { path: path.into(), input, bytes, piece, begin: Vec::new() })
    }

    /// Its length, if it is a regular file. Nothing else can be read twice.
    pub(super) fn bytes(&self) -> Option<u64> {
        self.bytes
    }

    /// Returns the next chunk, which is empty at the end.
    pub(super) fn read(&mut self) -> Result<&[u8], String> {
        let len = loop {
            match self.input.read(&mut self.piece) {
                Ok(len) => break len,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(format!("cannot read {}: {error}", self.name())),
            }
        };
        self.begin.extend(self.piece[..len].iter().take(64 - self.begin.len()));
        Ok(&self.piece[..len])
    }

    /// Checks the bytes after the checksum, which begin with `rest`. On a pipe, `redis-cli --rdb` leaves
    /// the mark of a diskless transfer there.
    pub(super) fn check_tail(&mut self, rest: &[u8]) -> Result<(), String> {
        let mut tail = rest.to_vec();
        while tail.len() <= EOF_MARK_BYTES {
            match self.read()? {
                [] => break,
                piece => tail.extend_from_slice(piece),
            }
        }
        match tail[..] {
            [] => Ok(()),
            [b'*' | b'#', ..] => Err(TAIL.into()),
            _ if tail.len() == EOF_MARK_BYTES && tail.iter().all(u8::is_ascii_hexdigit) => Ok(()),
            _ => Err(format!("{} has unknown data after the end of the RDB file", self.name())),
        }
    }

    fn name(&self) -> String {
        if is_stdin(&self.path) { "standard input".into() } else { self.path.display().to_string() }
    }

    /// Describes a truncated file.
    pub(super) fn cut_off(&self, reader: &RdbReader) -> String {
        if self.begin.is_empty() {
            return format!("{} is empty", self.name());
        }
        let key = reader.key().map_or(String::new(), |key| {
            format!(", in the key '{}'", String::from_utf8_lossy(key).escape_debug())
        });
        format!(
            "{} is truncated: it ends after {} bytes{key}. Copy it again, or create a new one \
             with BGSAVE",
            self.name(),
            reader.position()
        )
    }

    /// Describes a parse error and its remedy.
    pub(super) fn explain(&self, error: &RdbError) -> String {
        let what = match error {
            RdbError::Unknown { key: None, .. } => {
                ", from a newer or another kind of server. Create the file with BGSAVE on a Redis or \
                 Valkey primary, or copy the keys individually"
            }
            RdbError::Unknown { .. } => {
                ", from a newer server or one with other value types. --match and --db cannot \
                 skip it: delete that key on the source, or copy the other keys individually"
            }
            _ => ". Copy it again, or create a new one with BGSAVE",
        };
        format!("{}: {error}{what}", self.name())
    }

    /// Identifies another format by its magic bytes and suggests a remedy.
    pub(super) fn guess(&self) -> String {
        let name = self.name();
        let compressed = |with: &str, tool: &str| {
            let unpack = match is_stdin(&self.path) {
                true => format!("… | {tool}"),
                false => format!("{tool} {}", shell_quote(&name)),
            };
            format!("{name} is compressed with {with}: {unpack} | quorate import -")
        };
        match &*self.begin {
            [0x1f, 0x8b, ..] => compressed("gzip", "gunzip -c"),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => compressed("zstd", "zstd -dc"),
            [0xfd, b'7', b'z', b'X', b'Z', ..] => compressed("xz", "xz -dc"),
            [0x04, 0x22, 0x4d, 0x18, ..] => compressed("lz4", "lz4 -dc"),
            [b'B', b'Z', b'h', ..] => compressed("bzip2", "bzip2 -dc"),
            [b'P', b'K', 3, 4, ..] => format!("{name} is a zip archive: unpack it first"),
            [b'*', b'0'..=b'9', ..] | [b'#', b'T', b'S', b':', ..] => format!(
                "{name} is an append-only file (AOF). Run BGSAVE on the source server and \
                 import the RDB file"
            ),
            [b'f', b'i', b'l', b'e', b' ', ..] => format!(
                "{name} lists the parts of an append-only file. Run BGSAVE on the source server \
                 and import the RDB file"
            ),
            _ => format!(
                "{name} is not an RDB file: it does not begin with REDIS or VALKEY. Create one \
                 with BGSAVE; CONFIG GET dir and CONFIG GET dbfilename show its path"
            ),
        }
    }
}

/// Removes the compression that Valkey applies to a whole file: an envelope that begins with `VCS`, then a frame.
fn unpack(mut input: Box<dyn Read>) -> std::io::Result<Box<dyn Read>> {
    const ENVELOPE_BYTES: usize = 7;
    let mut head = Vec::new();
    input.by_ref().take(ENVELOPE_BYTES as u64 + 1).read_to_end(&mut head)?;
    let frame = head.get(ENVELOPE_BYTES).copied().filter(|_| head.starts_with(b"VCS"));
    head.drain(..frame.map_or(0, |_| ENVELOPE_BYTES));
    let input = std::io::Cursor::new(head).chain(input);
    Ok(match frame {
        None => Box::new(input),
        Some(0x04) => Box::new(lz4_flex::frame::FrameDecoder::new(input)),
        Some(_) => {
            Box::new(ruzstd::decoding::StreamingDecoder::new(input).map_err(std::io::Error::other)?)
        }
    })
}

/// Returns a hint for a path that is a directory.
fn inside(path: &Path) -> String {
    let files = std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut found: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|extension| extension == "rdb")).collect();
    found.sort();
    match found.first() {
        Some(base) if base.to_string_lossy().ends_with(".base.rdb") => format!(
            " of append-only files: {} is an RDB file, but lacks later writes. Run BGSAVE on \
             the source server and import that file",
            base.file_name().unwrap_or_default().display()
        ),
        Some(file) => format!("; did you mean {}?", file.display()),
        None => " without an RDB file".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};
    use std::io::{Cursor, Write as _, read_to_string};

    #[test]
    fn a_file_that_valkey_has_compressed_reads_like_a_plain_one() {
        let plain = "VALKEY081 and the rest";
        let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
        lz4.write_all(plain.as_bytes()).unwrap();
        let frames =
            [lz4.finish().unwrap(), compress_to_vec(plain.as_bytes(), CompressionLevel::Fastest)];
        let files = frames.map(|frame| [&b"VCS\x01\x01\0\0"[..], &frame].concat());
        for file in files.into_iter().chain([plain.into()]) {
            assert_eq!(
                read_to_string(unpack(Box::new(Cursor::new(file))).unwrap()).unwrap(),
                plain
            );
        }
    }
}

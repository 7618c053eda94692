//! Searches the data directory for a mark of `quorate residency test`.
//!
//! A mark is a fixed tag and 128 random bits. The request has only its hash, so it cannot plant the mark.
//! Only text in the form of a mark is compared, so the search reveals nothing about other data.

use quorate_base::hex::hex;
use quorate_base::text::printable;
use quorate_client::os::random;
use quorate_resp::{Proto, Reply};
use std::fs::{self, File};
use std::io::{self, BufRead as _, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// The start of every mark.
pub const TAG: &str = "quorate-mark-";

const MARK_BYTES: usize = TAG.len() + 32;
const READ_BYTES: usize = 1 << 20;

/// Levels of directories that are searched for a mark. Symbolic links can form a cycle.
/// At the bound: the search fails.
const DEPTH_MAX: usize = 16;

/// Returns a new mark.
pub fn generate() -> io::Result<String> {
    Ok(format!("{TAG}{:016x}{:016x}", random()?, random()?))
}

/// Returns the argument of `QUORATE CLUSTER FIND-MARK`.
pub fn digest(mark: &[u8]) -> String {
    hex(ring::digest::digest(&ring::digest::SHA256, mark).as_ref())
}

/// Returns the reply to `QUORATE CLUSTER FIND-MARK`: the files that hold the mark.
pub(crate) fn answer(dir: &Path, wanted: &str) -> Vec<u8> {
    static SEARCHING: Mutex<()> = Mutex::new(());
    let Ok(_turn) = SEARCHING.try_lock() else {
        return b"-TRYAGAIN this node is searching for another mark\r\n".to_vec();
    };
    let (mut found, mut out) = (Vec::new(), Vec::new());
    let mut reply = Reply::new(&mut out, Proto::Resp2);
    match search(dir, wanted, 0, &mut found) {
        Ok(()) => {
            reply.array(found.len());
            for path in &found {
                reply.bulk(path.strip_prefix(dir).unwrap_or(path).as_os_str().as_encoded_bytes());
            }
        }
        Err(error) => reply.error(printable(&format!("ERR cannot search {error}")).as_bytes()),
    }
    out
}

fn search(path: &Path, wanted: &str, depth: usize, found: &mut Vec<PathBuf>) -> Result<(), String> {
    let mut visit = || -> io::Result<Vec<fs::DirEntry>> {
        let kind = fs::metadata(path)?;
        if depth > DEPTH_MAX {
            return Err(io::Error::other("too many levels of directories"));
        } else if kind.is_file() && contains(File::open(path)?, wanted)? {
            found.push(path.to_owned());
        }
        // Only root may read the `lost+found` of a dedicated file system.
        let is_listed = kind.is_dir() && !path.ends_with("lost+found");
        if is_listed { fs::read_dir(path)?.collect() } else { Ok(Vec::new()) }
    };
    match visit() {
        Ok(entries) => {
            entries.iter().try_for_each(|it| search(&it.path(), wanted, depth + 1, found))
        }
        // The node deletes files meanwhile.
        Err(error) if error.kind() == ErrorKind::NotFound && depth > 0 => Ok(()),
        Err(error) => Err(format!("{}: {error}", path.display())),
    }
}

fn contains(mut file: impl Read, wanted: &str) -> io::Result<bool> {
    let is_wanted = |text: &[u8]| {
        let digits = text.strip_prefix(TAG.as_bytes());
        digits.is_some_and(|it| it.iter().all(u8::is_ascii_hexdigit)) && digest(text) == wanted
    };
    let mut buffer = Vec::new();
    while file.by_ref().take(READ_BYTES as u64).read_to_end(&mut buffer)? > 0 {
        let mut rest = &buffer[..];
        while rest.skip_until(TAG.as_bytes()[0])? > 0 {
            let start = buffer.len() - rest.len() - 1;
            if buffer.get(start..start + MARK_BYTES).is_some_and(is_wanted) {
                return Ok(true);
            }
        }
        // A mark may span two reads.
        buffer.drain(..buffer.len().saturating_sub(MARK_BYTES));
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_wanted_mark_is_found_wherever_it_is() {
        let (mark, other) = (generate().unwrap(), generate().unwrap());
        let finds =
            |file: &str, text: &str| contains(file.as_bytes(), &digest(text.as_bytes())).unwrap();
        for offset in [0, READ_BYTES - MARK_BYTES, READ_BYTES - 9, READ_BYTES] {
            let file = format!("{}q{mark}", " ".repeat(offset));
            assert!(finds(&file, &mark) && !finds(&file, &other), "{offset}");
        }
        for secret in ["q".repeat(MARK_BYTES), format!("{TAG}{}", "x".repeat(32))] {
            assert!(!finds(&secret, &secret));
        }
    }
}

//! Reads around the bad sectors of a disk, so that the rest of a segment can be used.

use super::frame::BLOCK_BYTES;
use std::collections::BTreeSet;
use std::io;

/// Stands for unreadable bytes. Zeros would pass for space that was never written.
pub(super) const FILLER: u8 = 0xa5;

/// Unreadable blocks, each as its segment and its offset.
pub type BadBlocks = BTreeSet<(u64, usize)>;

/// Whether the device or the file system's own data has failed, and not the request.
pub fn is_device_error(error: &io::Error) -> bool {
    use rustix::io::Errno;
    match Errno::from_io_error(error) {
        // Linux file systems report a wrong checksum as `EBADMSG`, and other corruption as `EUCLEAN`.
        Some(Errno::IO | Errno::BADMSG) => true,
        #[cfg(target_os = "linux")]
        Some(Errno::UCLEAN | Errno::NODATA) => true,
        _ => false,
    }
}

/// Fills `bytes` from `offset`. Returns the offsets of the blocks that were unreadable twice, and replaced.
pub(super) fn read_around(
    read: impl Fn(u64, &mut [u8]) -> io::Result<()>,
    offset: u64,
    bytes: &mut [u8],
) -> io::Result<Vec<usize>> {
    let attempt = |offset, bytes: &mut [u8]| match read(offset, bytes) {
        Err(error) if is_device_error(&error) => Ok(false),
        result => result.map(|()| true),
    };
    let mut bad = Vec::new();
    if attempt(offset, bytes)? {
        return Ok(bad);
    }
    let mut at = offset as usize;
    let (first, rest) =
        bytes.split_at_mut((at.next_multiple_of(BLOCK_BYTES) - at).min(bytes.len()));
    for block in std::iter::once(first).chain(rest.chunks_mut(BLOCK_BYTES)) {
        if !block.is_empty() && !attempt(at as u64, block)? {
            block.fill(FILLER);
            bad.push(at - at % BLOCK_BYTES);
        }
        at += block.len();
    }
    Ok(bad)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bad_block_is_replaced() {
        let bad = BLOCK_BYTES as u64..2 * BLOCK_BYTES as u64;
        let read = |offset: u64, bytes: &mut [u8]| {
            if offset < bad.end && bad.start < offset + bytes.len() as u64 {
                return Err(rustix::io::Errno::IO.into());
            }
            bytes.fill(1);
            Ok(())
        };
        let mut bytes = vec![0; 3 * BLOCK_BYTES];
        assert_eq!(read_around(read, 100, &mut bytes).unwrap(), [BLOCK_BYTES]);
        let expected = (100..).map(|at| if bad.contains(&at) { FILLER } else { 1 });
        assert!(bytes.iter().zip(expected).all(|(byte, expected)| *byte == expected));
        assert!(read_around(read, bad.end, &mut bytes).unwrap().is_empty());
        assert!(read_around(|_, _| Err(io::ErrorKind::NotFound.into()), 0, &mut bytes).is_err());
    }

    #[test]
    fn corrupt_metadata_counts_as_a_device_error() {
        use rustix::io::Errno;
        assert!([Errno::IO, Errno::BADMSG].iter().all(|it| is_device_error(&(*it).into())));
        assert!(!is_device_error(&Errno::ACCESS.into()));
    }
}

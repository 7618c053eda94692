//! The one reader of the text files that users supply.
//!
//! A file is UTF-8, or UTF-16 with a byte order mark, as Windows PowerShell writes it. Callers see
//! neither that mark nor CRLF.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// What a file holds, which decides what else is tolerated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// Every character counts.
    Text,
    /// Like `Text`, but a line that begins with `#` may have any encoding.
    Commented,
    /// Only ASCII counts, as in PEM. Comments may have any encoding, and files may be concatenated.
    Ascii,
    /// Like `Text`, but any character is valid.
    Secret,
}

/// Why a file gives no text. The caller names the file.
#[derive(Debug, thiserror::Error)]
pub enum TextError {
    /// Opening or reading it failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It exceeds this many bytes.
    #[error("it has more than {0} bytes")]
    TooLarge(u64),
    /// It has another encoding.
    #[error("it is not valid UTF-8; save it in that encoding")]
    Encoding,
    /// It has zero bytes.
    #[error("it is binary, or UTF-16 without a byte order mark; save it as UTF-8 text")]
    Binary,
}

impl TextError {
    /// Whether there is no such file.
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::NotFound)
    }
}

/// Reads a file of at most `bytes_max`.
pub fn read(path: &Path, bytes_max: u64, content: Content) -> Result<String, TextError> {
    read_from(&mut File::open(path)?, bytes_max, content)
}

/// Like [`read`], but `-` is standard input.
pub fn read_or_stdin(path: &Path, bytes_max: u64, content: Content) -> Result<String, TextError> {
    if path == "-" {
        return read_from(&mut io::stdin(), bytes_max, content);
    }
    read(path, bytes_max, content)
}

/// Like [`read`], from any source.
pub fn read_from(
    source: &mut dyn Read,
    bytes_max: u64,
    content: Content,
) -> Result<String, TextError> {
    let mut bytes = Vec::new();
    if source.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(TextError::TooLarge(bytes_max));
    }
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if content != Content::Secret && text.trim_end_matches('\0').contains('\0') {
        return Err(TextError::Binary);
    }
    // A tool that converts a file may put its mark before the one that was there.
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let is_valid = |line: &str| !line.contains('\u{fffd}') || line.trim_start().starts_with('#');
    match content {
        Content::Ascii => Ok(text.replace('\u{feff}', "")),
        Content::Commented if text.split(['\n', '\r']).all(is_valid) => Ok(text),
        _ if is_malformed => Err(TextError::Encoding),
        _ => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(mut bytes: &[u8], content: Content) -> Result<String, String> {
        read_from(&mut bytes, 32, content).map_err(|error| error.to_string())
    }

    #[test]
    fn files_from_windows_read_like_clean_ones() {
        let windows = "\u{feff}é\r\n😀\r\n";
        let little = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = windows.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [windows.into(), format!("\u{feff}{windows}").into_bytes(), little, big] {
            for content in [Content::Text, Content::Ascii, Content::Secret] {
                assert_eq!(decoded(&bytes, content).unwrap(), "é\n😀\n");
            }
        }
    }

    #[test]
    fn errors_name_the_cause() {
        for (bytes, content, cause) in [
            (&b"\xE9"[..], Content::Text, "not valid UTF-8"),
            (b"\xE9", Content::Secret, "not valid UTF-8"),
            (b"# a\nb \xE9", Content::Commented, "not valid UTF-8"),
            (b"\xFF\xFEa\0b", Content::Text, "not valid UTF-8"),
            (b"a\0b\0", Content::Text, "without a byte order mark"),
            (b"a\0b\0", Content::Ascii, "without a byte order mark"),
            (&[b'a'; 33], Content::Text, "more than 32 bytes"),
        ] {
            assert!(decoded(bytes, content).unwrap_err().contains(cause), "{bytes:?}");
        }
    }

    #[test]
    fn some_contents_tolerate_more() {
        assert_eq!(decoded(b"\xE9\n\xEF\xBB\xBFa", Content::Ascii).unwrap(), "\u{fffd}\na");
        assert_eq!(decoded(b" #\xE9\na", Content::Commented).unwrap(), " #\u{fffd}\na");
        assert_eq!(decoded(b"a\0b", Content::Secret).unwrap(), "a\0b");
    }
}

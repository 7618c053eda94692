//! Escapes user-supplied text, so that it cannot inject lines, terminal escape sequences or shell
//! syntax.

use std::fmt::Write as _;

/// Replaces control characters with visible escapes such as `\n` and `\x1b`.
pub fn printable(text: &str) -> String {
    escape(text, is_control)
}

/// Like [`printable`], for a message that has several lines of its own.
pub fn printable_lines(text: &str) -> String {
    escape(text, |c| c != '\n' && is_control(c))
}

/// Like [`printable`], for a field in a line whose `separators` must be escaped too.
pub fn printable_field(text: &str, separators: &[char]) -> String {
    escape(text, |c| is_control(c) || separators.contains(&c))
}

/// Quotes `text` as one word of a shell command, if it needs quotes.
pub fn shell_quote(text: &str) -> String {
    if !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "-_.,:@/+".contains(c)) {
        return text.to_owned();
    }
    if !text.contains(is_control) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    // Only dollar-single-quotes can spell a control character without containing it.
    let mut word = String::from("$'");
    for c in text.chars() {
        if is_control(c) || c == '\'' || c == '\\' {
            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                let _ = write!(word, "\\{byte:03o}");
            }
        } else {
            word.push(c);
        }
    }
    word + "'"
}

/// Includes Unicode's line separators and the characters that reverse the direction of text.
fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(text: &str, needs_escape: impl Fn(char) -> bool) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            _ if !needs_escape(c) => out.push(c),
            '\n' | '\r' | '\t' => out.extend(c.escape_default()),
            _ if c.is_ascii() => out += &format!("\\x{:02x}", u32::from(c)),
            _ => out.extend(c.escape_unicode()),
        }
    }
    out
}

/// Returns the glob that matches the names with this prefix.
pub fn prefix_pattern(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::new();
    for &byte in prefix {
        if b"*?[]\\^".contains(&byte) {
            pattern.push(b'\\');
        }
        pattern.push(byte);
    }
    pattern.push(b'*');
    pattern
}

/// Returns a hint for common TOML mistakes in the line at offset `at`.
pub fn toml_hint(text: &str, at: usize, names_quotes: bool) -> &'static str {
    let from = text[..at.min(text.len())].rfind('\n').map_or(0, |newline| newline + 1);
    let line = text[from..].lines().next().unwrap_or_default();
    if line.contains(['“', '”', '„', '‘', '’']) {
        "; quotes must be plain: \""
    } else if line.contains(|c: char| c.is_whitespace() && !c.is_ascii()) {
        "; this line has a no-break space or the like: replace it with a plain one"
    } else if line.starts_with("```") {
        "; remove the lines with ```, which are Markdown"
    } else if !names_quotes && line.contains('=') && !line.contains(['"', '\'']) {
        "; text needs quotes, as in \"4 GiB\""
    } else {
        ""
    }
}

/// Escapes text for an HTML element or a double-quoted attribute.
pub fn escape_html(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            c if c.is_control() && c != '\n' => out.push(' '),
            c => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_visible() {
        assert_eq!(printable("größe: 'a\\b'"), "größe: 'a\\b'");
        assert_eq!(printable("a\r\n\x1b[31m\0"), r"a\r\n\x1b[31m\x00");
        assert_eq!(printable("\u{9b}\u{2028}\u{202e}"), r"\u{9b}\u{2028}\u{202e}");
        assert_eq!(printable_lines("a\r\nb"), "a\\r\nb");
        assert_eq!(printable_field("a,b=c\n", &[',', '=']), r"a\x2cb\x3dc\n");
    }

    #[test]
    fn any_text_becomes_one_word_of_a_shell() {
        for (text, expected) in [
            ("db-1.example:6379,b:1", "db-1.example:6379,b:1"),
            ("/var/lib/größe", "/var/lib/größe"),
            ("", "''"),
            ("~", "'~'"),
            ("a $(echo b)", "'a $(echo b)'"),
            ("it's", r"'it'\''s'"),
            ("a\n'\\1", r"$'a\012\047\1341'"),
        ] {
            assert_eq!(shell_quote(text), expected);
        }
    }
}

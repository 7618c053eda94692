//! Parses the shebang line of a script (`#!lua flags=no-writes,…`) or library (`#!lua name=…`).

pub use quorate_base::script_flags::{Flags, flag_of};
use quorate_resp::split_words;

/// Returns a script's flags and the offset of its code, or an error reply.
pub fn script(body: &[u8]) -> Result<(Flags, usize), String> {
    if !body.starts_with(b"#!") {
        return Ok((Flags::COMPATIBLE, 0));
    }
    let Some(end) = body.iter().position(|&b| b == b'\n') else {
        return Err("ERR Invalid script shebang".into());
    };
    let words = split_words(&body[..end]).unwrap_or_default();
    let Some((engine, parts)) = words.split_first() else {
        return Err("ERR Invalid engine in script shebang".into());
    };
    if engine != b"#!lua" {
        let engine = String::from_utf8_lossy(engine);
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut flags = Flags::default();
    for part in parts {
        let Some(list) = part.strip_prefix(b"flags=") else {
            let part = String::from_utf8_lossy(part);
            return Err(format!("ERR Unknown lua shebang option: {part}"));
        };
        for name in list.split(|&b| b == b',').filter(|name| !name.is_empty()) {
            let Some(flag) = flag_of(name) else {
                let name = String::from_utf8_lossy(name);
                return Err(format!("ERR Unexpected flag in script shebang: {name}"));
            };
            flags = flags.with(flag);
        }
    }
    Ok((flags, end))
}

/// Returns a library's name and the offset of its code, or an error reply.
pub fn library(body: &[u8]) -> Result<(Vec<u8>, usize), String> {
    let end = body.iter().position(|&b| b == b'\n').filter(|_| body.starts_with(b"#!"));
    let Some(end) = end else {
        return Err(if body.starts_with(b"#!") {
            "ERR Invalid library metadata".into()
        } else {
            "ERR Missing library metadata".into()
        });
    };
    let words = split_words(&body[..end]).unwrap_or_default();
    let Some((engine, parts)) = words.split_first() else {
        return Err("ERR Invalid library metadata".into());
    };
    let engine = engine.strip_prefix(b"#!").unwrap_or_default();
    let mut name = None;
    for part in parts {
        let pair = part.split_at_checked("name=".len());
        let Some((_, value)) = pair.filter(|it| it.0.eq_ignore_ascii_case(b"name=")) else {
            let part = String::from_utf8_lossy(part);
            return Err(format!("ERR Invalid metadata value given: {part}"));
        };
        if name.replace(value.to_vec()).is_some() {
            return Err("ERR Invalid metadata value, name argument was given multiple times".into());
        }
    }
    let Some(name) = name else { return Err("ERR Library name was not given".into()) };
    let fits = |b: &u8| b.is_ascii_alphanumeric() || *b == b'_';
    if name.is_empty() || !name.iter().all(fits) {
        return Err("ERR Library names can only contain letters, numbers, or underscores(_) and \
                    must be at least one character long"
            .into());
    }
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(format!("ERR Engine '{}' not found", String::from_utf8_lossy(engine)));
    }
    Ok((name, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shebang_is_split_into_words_as_in_redis() {
        for line in [" name=a\r", "\tNAME=a ", " name=\"a\"", " 'name=a'"] {
            let code = format!("#!lua{line}\nreturn");
            assert_eq!(library(code.as_bytes()), Ok((b"a".to_vec(), 5 + line.len())), "{line}");
        }
        let flags = |line: &str| script(format!("#!lua{line}\nreturn").as_bytes()).map(|it| it.0);
        assert_eq!(flags("\r"), Ok(Flags::default()));
        assert_eq!(flags("  flags='no-writes'\r"), Ok(flags(" flags=no-writes").unwrap()));
        assert_eq!(flags(" flags='"), Err("ERR Invalid engine in script shebang".into()));
    }
}

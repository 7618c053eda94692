//! Rewrites replicated commands that this server does not take from a client.
//!
//! A source replicates a conditional write only if it succeeded, so conditions are dropped.

use quorate_data::parse::{integer, is_word};

type Words<'a> = Vec<&'a [u8]>;

/// The commands that replace `args`, whose lowercase name is `name`. `None` leaves it unchanged: if it
/// has no equivalent here, it is refused and counted later.
pub(super) fn translate<'a>(name: &[u8], args: &[&'a [u8]]) -> Option<Vec<Words<'a>>> {
    let (&key, rest) = args.get(1..)?.split_first()?;
    let command = |name: &'static str, rest: &[&'a [u8]]| [&[name.as_bytes(), key], rest].concat();
    Some(vec![match name {
        b"hsetex" => command("HSETEX", &without_conditions(rest)?),
        b"hgetdel" => command("HDEL", fields(rest)?),
        b"delifeq" => command("DEL", &[]),
        b"set" => {
            let is_condition = |&at: &usize| is_any(args[at], &["ifeq", "ifne", "ifdeq", "ifdne"]);
            let at = (3..args.len()).find(is_condition)?;
            [&args[..at], args.get(at + 2..)?].concat()
        }
        b"xadd" | b"xtrim" => exact_trim(args)?,
        b"msetex" => return msetex(key, rest),
        _ => return None,
    }])
}

/// Every primary of a Redis Cluster sends the same libraries, so loading one must be repeatable.
pub(super) fn replacing_libraries<'a>(args: &[&'a [u8]]) -> Option<Words<'a>> {
    match *args {
        [name, sub, code] if is_word(sub, "load") => Some(vec![name, sub, b"REPLACE", code]),
        [name, sub, payload, ref policy @ ..]
            if is_word(sub, "restore") && policy.iter().all(|it| is_word(it, "append")) =>
        {
            Some(vec![name, sub, payload, b"REPLACE"])
        }
        _ => None,
    }
}

/// The arguments of `HSETEX`, whose options may precede or follow the list.
fn without_conditions<'a>(args: &[&'a [u8]]) -> Option<Words<'a>> {
    let at = args.iter().position(|word| is_word(word, "fields"))?;
    let (list, after) =
        args[at..].split_at_checked(list_len(args.get(at + 1)?, 2)?.checked_add(2)?)?;
    let options =
        args[..at].iter().chain(after).filter(|it| !is_any(it, &["fnx", "fxx", "nx", "xx"]));
    Some(options.chain(list).copied().collect())
}

/// The list in `FIELDS count field…`.
fn fields<'a, 'b>(args: &'b [&'a [u8]]) -> Option<&'b [&'a [u8]]> {
    let [word, count, list @ ..] = args else { return None };
    (is_word(word, "fields") && list_len(count, 1)? == list.len()).then_some(list)
}

/// Redis replicates `MAXLEN ~ n LIMIT m` as `MAXLEN = k LIMIT m`, and replicas ignore the limit.
fn exact_trim<'a>(args: &[&'a [u8]]) -> Option<Words<'a>> {
    let (mut kept, mut rest) = (args[..2].to_vec(), &args[2..]);
    loop {
        let (len, keeps) = match *rest {
            [word, b"=" | b"~", _, ..] if is_any(word, &["maxlen", "minid"]) => (3, true),
            [word, _, ..] if is_any(word, &["maxlen", "minid"]) => (2, true),
            [word, ..] if is_any(word, &["nomkstream", "keepref", "delref", "acked"]) => (1, true),
            [word, _, _, ..] if is_word(word, "idmp") => (3, true),
            [word, _, ..] if is_word(word, "idmpauto") => (2, true),
            [word, _, ..] if is_word(word, "limit") => (2, false),
            _ => break,
        };
        if keeps {
            kept.extend(&rest[..len]);
        }
        rest = &rest[len..];
    }
    kept.extend(rest);
    (kept.len() < args.len()).then_some(kept)
}

fn msetex<'a>(count: &[u8], rest: &[&'a [u8]]) -> Option<Vec<Words<'a>>> {
    let (pairs, options) = rest.split_at_checked(list_len(count, 2)?)?;
    let expiry: Words<'a> =
        options.iter().copied().filter(|it| !is_any(it, &["nx", "xx"])).collect();
    Some(pairs.chunks(2).map(|pair| [&[&b"SET"[..]], pair, &expiry].concat()).collect())
}

fn list_len(count: &[u8], width: usize) -> Option<usize> {
    usize::try_from(integer(count)?).ok()?.checked_mul(width)
}

fn is_any(word: &[u8], names: &[&str]) -> bool {
    names.iter().any(|name| is_word(word, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_rewritten_only_if_the_effect_is_the_same() {
        for (line, want) in [
            ("hsetex h KEEPTTL FIELDS 1 f 3", "HSETEX h KEEPTTL FIELDS 1 f 3"),
            ("hsetex h FNX FIELDS 2 NX 1 g 2 XX", "HSETEX h FIELDS 2 NX 1 g 2"),
            ("hsetex h FIELDS 1 f 3 PXAT 9", "HSETEX h PXAT 9 FIELDS 1 f 3"),
            ("hsetex h FIELDS 2 f 3", ""),
            ("hsetex", ""),
            ("hgetdel h FIELDS 1 f", "HDEL h f"),
            ("set a 2 IFEQ 1 KEEPTTL", "set a 2 KEEPTTL"),
            ("set a IFEQ NX", ""),
            ("msetex 2 a 1 b NX NX PXAT 9", "SET a 1 PXAT 9;SET b NX PXAT 9"),
            ("xadd s ACKED MAXLEN = 1 LIMIT 3 1 LIMIT v", "xadd s ACKED MAXLEN = 1 1 LIMIT v"),
            ("xadd s IDMP LIMIT 2 MAXLEN 1 LIMIT 3 1 f v", "xadd s IDMP LIMIT 2 MAXLEN 1 1 f v"),
            ("xadd s 1-1 LIMIT 3", ""),
            ("xtrim s LIMIT 5 MINID = 7", "xtrim s MINID = 7"),
        ] {
            let args: Words<'_> = line.split(' ').map(str::as_bytes).collect();
            let commands = translate(args[0], &args).unwrap_or_default();
            let lines: Vec<_> = commands.iter().map(|words| words.join(&b' ')).collect();
            assert_eq!(String::from_utf8_lossy(&lines.join(&b';')), want, "{line}");
        }
    }
}

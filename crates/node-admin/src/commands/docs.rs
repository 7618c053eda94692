//! COMMAND DOCS: each command's summary and arguments.
//!
//! Arguments are written as in manuals: `[a]` may be left out, `a...` may be repeated.

use quorate_node_context::command::Command;
use quorate_resp::Reply;

/// Writes the documentation of a command and its subcommands as a map.
pub(crate) fn write(
    reply: &mut Reply<'_>,
    group: &str,
    (name, command): (&str, Command),
    since: &str,
) {
    let (syntax, summary) = command.doc();
    let (arguments, subs) = (arguments(syntax), crate::commands::catalog::nested(name, command));
    reply.map(3 + usize::from(!arguments.is_empty()) + usize::from(!subs.is_empty()));
    for (field, value) in [("summary", summary), ("since", since), ("group", group)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    if !subs.is_empty() {
        reply.bulk(b"subcommands");
        reply.map(subs.len());
        for (name, sub) in subs {
            reply.bulk(name.as_bytes());
            write(reply, group, (&name, sub), since);
        }
    }
    if arguments.is_empty() {
        return;
    }
    reply.bulk(b"arguments");
    reply.array(arguments.len());
    for Argument { name, optional, repeated } in arguments {
        let flags = usize::from(optional) + usize::from(repeated);
        reply.map(if flags > 0 { 3 } else { 2 });
        reply.bulk(b"name");
        reply.bulk(name.as_bytes());
        reply.bulk(b"type");
        reply.bulk(if name == "key" { b"key" } else { b"string" });
        if flags > 0 {
            reply.bulk(b"flags");
            reply.set(flags);
            if optional {
                reply.simple("optional");
            }
            if repeated {
                reply.simple("multiple");
            }
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Argument<'a> {
    name: &'a str,
    optional: bool,
    repeated: bool,
}

/// Splits a syntax string into its top-level arguments.
fn arguments(syntax: &str) -> Vec<Argument<'_>> {
    let mut found = Vec::new();
    let (mut depth, mut start) = (0, 0);
    for (at, byte) in syntax.bytes().chain([b' ']).enumerate() {
        match byte {
            b'[' | b'(' => depth += 1,
            b']' | b')' => depth -= 1,
            b' ' if depth == 0 && at > start => {
                found.push(argument(&syntax[start..at]));
                start = at + 1;
            }
            _ => {}
        }
    }
    found
}

fn argument(text: &str) -> Argument<'_> {
    let inner = text.strip_prefix('[').and_then(|t| t.strip_suffix(']'));
    let (text, optional) = (inner.unwrap_or(text), inner.is_some());
    let (name, repeated) = match text.strip_suffix("...") {
        Some(name) => (name, true),
        None => (text, false),
    };
    let name = name.strip_prefix('(').and_then(|n| n.strip_suffix(')')).unwrap_or(name);
    Argument { name, optional, repeated }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_syntax_is_taken_apart() {
        let argument = |name, optional, repeated| Argument { name, optional, repeated };
        assert_eq!(
            arguments("key (field value)... [NX|XX] [[COUNT n] x] [id...]"),
            [
                argument("key", false, false),
                argument("field value", false, true),
                argument("NX|XX", true, false),
                argument("[COUNT n] x", true, false),
                argument("id", true, true),
            ]
        );
        assert!(arguments("").is_empty());
    }
}

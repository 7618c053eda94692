//! Describes a charter as the program has parsed it, which its file may disguise.

use quorate_base::hex::hex;
use quorate_base::prefix;
use quorate_byzantine::Charter;
use quorate_server::byzantine::charter_file::quoted;

/// Lists the terms of `next`, and marks those that differ from the node's `current` charter.
pub(super) fn describe(current: Result<&Charter, &str>, next: &Charter) -> String {
    let (old, new) = (current.map(terms).unwrap_or_default(), terms(next));
    let basis = match current {
        Ok(it) => format!("+ and - mark the changes from version {}", it.version),
        Err(why) => format!("all terms count as new ({why})"),
    };
    let mut lines = vec![
        format!(
            "version {} of '{}', fingerprint {}",
            next.version,
            next.name,
            hex(&next.fingerprint())
        ),
        basis,
    ];
    lines.extend(old.iter().filter(|it| !new.contains(it)).map(|it| format!("- {it}")));
    lines.extend(new.iter().map(|it| format!("{} {it}", if old.contains(it) { ' ' } else { '+' })));
    lines.join("\n")
}

/// Refuses prefixes that look like patterns, except those of the node's `current` charter.
pub(super) fn check(
    current: Option<&Charter>,
    next: &Charter,
    is_literal: bool,
) -> Result<(), String> {
    let check =
        |prefix, is_stored| prefix::check(prefix, is_literal || is_stored, "--literal-prefix");
    check(&next.prefix, current.is_some_and(|it| it.prefix == next.prefix))?;
    for right in prefixes_of_rights(next) {
        let is_stored = current.is_some_and(|it| prefixes_of_rights(it).any(|old| old == right));
        let rest = right.strip_prefix(&next.prefix[..]).unwrap_or(right);
        check(right, is_stored || !rest.contains(&b'*'))?;
    }
    if prefixes_of_rights(next).next().is_none() {
        eprintln!("warning: the charter gives no member a right to read or write");
    }
    Ok(())
}

fn prefixes_of_rights(charter: &Charter) -> impl Iterator<Item = &[u8]> {
    charter.members.values().flat_map(|it| &it.rights).map(|(_, prefix)| &prefix[..])
}

fn terms(charter: &Charter) -> Vec<String> {
    let mut terms = vec![
        format!("id {}", hex(&charter.space)),
        format!("prefix {}", quoted(&charter.prefix)),
        format!("rules {}", charter.rules),
        format!("timeout {}ms", charter.timeout_ms),
        format!("max-size {}", charter.bytes_max),
    ];
    terms.extend(charter.origin.map(|it| {
        format!("resumes id {} from the export with SHA-256 {}", hex(&it.space), hex(&it.sha256))
    }));
    let mut members = Vec::from_iter(charter.members.values());
    members.sort_by_key(|member| &member.name);
    for member in members {
        let (name, key) = (quoted(member.name.as_bytes()), hex(&member.key.0));
        let role = member
            .address
            .as_ref()
            .map_or("gateway".into(), |it| format!("replica at {}", quoted(it.as_bytes())));
        terms.push(format!("{name} is a {role}, key {key}"));
        terms.extend(
            member
                .rights
                .iter()
                .map(|(access, prefix)| format!("{name} may {} {}", access.name(), quoted(prefix))),
        );
    }
    terms
}

//! The verbs that work only on a member's own machine; see `quorate_server::byzantine::directory`.

use super::{REPLY_TIMEOUT, ask, parse_member, reserve};
use quorate_base::hex::hex;
use quorate_base::prefix;
use quorate_byzantine::Charter;
use quorate_client::args::At;
use quorate_client::connection::ask_any;
use quorate_client::survey::Survey;
use quorate_client::terminal::warn;
use quorate_server::byzantine::charter_file;
use quorate_server::byzantine::directory::{ACCEPT, EXPORT, FORGET, LocalMember};
use quorate_server::rdb_file;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

pub(super) fn accept(at: &At, charter: &Charter) -> Result<String, String> {
    let (Charter { name, version, .. }, local) = (charter, find(at, &charter.name)?);
    let Some(me) = charter.member_with(&charter_file::parse_key(&local.key)?) else {
        return Err(format!(
            "the charter does not list this node's key, {}. A member that is being removed does not \
             accept; it runs `quorate space forget {name}` once the others have",
            local.key
        ));
    };
    if !local.has_charter() {
        reserve(at, charter)?;
        let survey = Survey::take(at);
        if survey.is_cluster() && survey.map().is_none() {
            eprintln!(
                "warning: a static cluster cannot reserve the prefix, so its nodes without the \
                 charter store such keys in an ordinary space"
            );
        }
    }
    let previous = ask(at, &["CHARTER", name]).and_then(|text| charter_file::parse(&text));
    let previous = previous.ok().map(|previous| previous.version);
    let text = charter_file::format(charter);
    let fingerprint =
        with_permit(&local.directory.join(ACCEPT), &text, || ask(at, &["ACCEPT", name]))?;
    if fingerprint != hex(&charter.fingerprint()) {
        return Err("another charter was accepted at the same time; run the command again".into());
    }
    if let Some(previous) = previous.filter(|previous| previous + 1 < *version) {
        eprintln!(
            "warning: this node had version {previous}. Version {version} can take effect only after \
             the replicas have reached version {}",
            version - 1
        );
    }
    let (member, role) = (&charter.members[&me], ["gateway", "replica"]);
    let role = role[usize::from(member.is_replica())];
    Ok(format!(
        "{role} {} accepted version {version} of '{name}', fingerprint {fingerprint}",
        member.name
    ))
}

/// Catches rights that are valid, but probably not what the operator meant.
pub(super) fn check_rights(charter: &Charter) -> Result<(), String> {
    let mut prefixes =
        charter.members.values().flat_map(|it| &it.rights).map(|it| &it.1).peekable();
    if prefixes.peek().is_none() {
        eprintln!("warning: the charter gives no member a right to read or write");
    }
    warn(prefix::check(&charter.prefix));
    for right in prefixes.filter(|right| **right != charter.prefix) {
        match prefix::check(right) {
            Err(wildcard) if wildcard.is_trailing() => {
                return Err(format!(
                    "rights are prefixes, not patterns: remove the * from '{}'",
                    right.escape_ascii()
                ));
            }
            checked => warn(checked),
        }
    }
    Ok(())
}

pub(super) fn forget(at: &At, name: &str, is_confirmed: bool) -> Result<String, String> {
    let local = find(at, name)?;
    if local.has_charter() && !is_confirmed {
        return Err(format!(
            "this deletes the node's key and data of '{name}' permanently. A replica that is still in the \
             charter then counts as failed, and two failures of four stop the space forever. Confirm \
             with --yes"
        ));
    }
    with_permit(&local.directory.join(FORGET), "", || ask(at, &["FORGET", name]))?;
    if local.has_charter() {
        eprintln!("note: the prefix stays reserved until `quorate space drop {name}`");
    }
    Ok(format!("{} deleted its key and data of '{name}'", at.nodes[0]))
}

pub(super) fn export(at: &At, name: &str, path: &Path) -> Result<String, String> {
    let failed = |error: io::Error| format!("cannot write {}: {error}", path.display());
    rdb_file::check_replaceable(path).map_err(failed)?;
    let (source, unfinished) = (find(at, name)?.directory.join(EXPORT), rdb_file::unfinished(path));
    let mut file = rdb_file::create(&unfinished).map_err(failed)?;
    let result = ask(at, &["EXPORT", name]).and_then(|summary| {
        io::copy(&mut File::open(&source).map_err(failed)?, &mut file).map_err(failed)?;
        rdb_file::publish(&file, path).map_err(failed)?;
        warn(check_reports_loss(at));
        Ok(format!("{} has {summary}", path.display()))
    });
    // Either may be absent.
    let _ = [source, unfinished].map(fs::remove_file);
    result
}

fn check_reports_loss(at: &At) -> Result<(), &'static str> {
    let info = ask_any(at, &["INFO", "server"], REPLY_TIMEOUT).unwrap_or_default();
    if info.as_str().is_some_and(|info| info.contains("quorate_version:0.2.")) {
        return Err(
            "release 0.2.0 does not notice lost blocks; if the space has stopped, stop the \
                    node and export with --data instead",
        );
    }
    Ok(())
}

/// Returns the node's membership, provided that its directory is on this machine.
fn find(at: &At, name: &str) -> Result<LocalMember, String> {
    let remote = ask(at, &["MEMBER", name]).and_then(|reply| parse_member(&reply))?;
    let why = match LocalMember::read(&remote.directory) {
        Ok(local) if local.key == remote.key => return Ok(local),
        Ok(_) => "it belongs to another node".into(),
        Err(error) => error.to_string(),
    };
    Err(format!(
        "cannot use {}: {why}. Run this on the node's machine or in its container, as its user or root",
        remote.directory.display()
    ))
}

/// Creates the file that permits an operation, for the duration of that operation.
fn with_permit(
    path: &Path,
    text: &str,
    operation: impl FnOnce() -> Result<String, String>,
) -> Result<String, String> {
    let written = rdb_file::create(path).and_then(|mut file| {
        // The node must be able to read a file that root has created.
        file.set_permissions(fs::Permissions::from_mode(0o644))?;
        file.write_all(text.as_bytes())
    });
    let result = written.map_err(|error| format!("cannot write {}: {error}", path.display()));
    let result = result.and_then(|()| operation());
    // Normally the node has consumed it.
    let _ = fs::remove_file(path);
    result
}

//! The verbs that work only on a member's own machine; see `quorate_server::byzantine::directory`.

use super::{ask, has_ordinary_keys, parse_member, reserve};
use quorate_base::hex::hex;
use quorate_byzantine::Charter;
use quorate_client::args::At;
use quorate_client::route::node_at;
use quorate_client::survey::Survey;
use quorate_client::terminal::warn;
use quorate_server::byzantine::charter_file;
use quorate_server::byzantine::directory::{ACCEPT, EXPORT, FORGET, LocalMember, ORIGIN};
use quorate_server::byzantine::export::{check_replaceable, proof_path, publish};
use quorate_server::rdb_file;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

pub(super) fn accept(at: &At, charter: &Charter, export: Option<&[u8]>) -> Result<String, String> {
    let (Charter { name, version, .. }, local) = (charter, find(at, &charter.name)?);
    let Some(me) = charter.member_with(&charter_file::parse_key(&local.key)?) else {
        return Err(format!(
            "the charter does not list this node's key, {}. A member that is being removed does not \
             accept; it runs `quorate space forget {name}` once the others have",
            local.key
        ));
    };
    let is_first = !local.has_charter();
    if is_first {
        if charter.origin.is_some() && *version == 1 && charter.members[&me].is_replica() {
            let export =
                export.ok_or("the charter resumes a space; name its export with --export")?;
            hand_over(&local.directory.join(ORIGIN), export)?;
        }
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
    // Clients could still write during the first search.
    if is_first && has_ordinary_keys(at, charter).inspect_err(|why| warn(Err(why))) == Ok(true) {
        return Err(format!(
            "the charter is accepted, but hides keys with its prefix that were written meanwhile. To \
             reach them, run `quorate space forget {name} --yes` and `quorate space drop {name}`"
        ));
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
    check_replaceable(path)?;
    let source = find(at, name)?.directory.join(EXPORT);
    let result = ask(at, &["EXPORT", name]).and_then(|summary| {
        let proof = proof_path(&source).exists().then(|| fs::read(proof_path(&source))).transpose();
        let proof = proof.map_err(|error| format!("cannot read the proof: {error}"))?;
        publish(path, proof.as_deref(), |mut file| io::copy(&mut File::open(&source)?, &mut file))?;
        warn(check_current(at, name));
        Ok(format!("{} has {summary}", path.display()))
    });
    // Either may be absent.
    let _ = [proof_path(&source), source].map(fs::remove_file);
    result
}

fn check_current(at: &At, name: &str) -> Result<(), &'static str> {
    let (survey, own) = (Survey::take(at), node_at(at, &at.nodes[0]).ok());
    let facts = survey.nodes.iter().find(|it| Some(it.node) == own).and_then(|it| it.facts());
    let is_current = facts.iter().flat_map(|it| &it.byzantine).any(|view| {
        view.name == name
            && view.available
            && view.replicas.iter().any(|it| it.name == view.member && it.state == "ok")
    });
    if is_current {
        Ok(())
    } else {
        Err("this replica lags or reaches no quorum, so the others may have later blocks")
    }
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
    let result = hand_over(path, text.as_bytes()).and_then(|()| operation());
    // Normally the node has consumed it.
    let _ = fs::remove_file(path);
    result
}

/// Writes a file for the node, which must be able to read it even if root has created it.
fn hand_over(path: &Path, bytes: &[u8]) -> Result<(), String> {
    let written = rdb_file::create(path).and_then(|mut file| {
        let owner = fs::metadata(path.with_file_name(""))?.uid();
        if fchown(&file, Some(owner), None).is_err() {
            file.set_permissions(fs::Permissions::from_mode(0o644))?;
        }
        file.write_all(bytes).and_then(|()| file.sync_all())
    });
    written.map_err(|error| format!("cannot write {}: {error}", path.display()))
}

//! `quorate space` for byzantine spaces.
//!
//! ```text
//! create.rs  `create` and `key`, which draft a charter
//! export.rs  verifies an export, and drafts what resumes it
//! local.rs   `accept`, `forget` and `export`, which need the node's files
//! review.rs  what `accept` checks and shows of a charter
//! rights.rs  the rights in a draft
//! show.rs    `show`, and the section of `quorate status`
//! verify.rs  `verify`
//! ```

mod create;
mod export;
mod local;
mod review;
mod rights;
mod show;
mod verify;

use super::spaces::enforcement::has_keys;
use crate::cli::byzantine::ByzantineVerb;
use quorate_base::text::printable;
use quorate_byzantine::Charter;
use quorate_client::args::At;
use quorate_client::connection::{RequestError, Session, ask_any};
use quorate_client::survey::Survey;
use quorate_client::terminal::warn;
use quorate_server::byzantine::directory::LocalMember;
use quorate_server::byzantine::{charter_file, export::from_files};
use std::time::Duration;

pub(super) use create::create;
pub(super) use show::{recovery_warning, replicas, show, title};

/// How long a node may take to reply. An export has no limit but the size of the space.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const SCAN_TIMEOUT: Duration = Duration::from_secs(3600);

pub(super) fn run(at: &At, verb: &ByzantineVerb) -> Result<String, String> {
    match verb {
        ByzantineVerb::Key { name, member, address, gateway } => {
            create::key(at, name, (member.clone(), address.clone()), !gateway)
        }
        ByzantineVerb::Accept { file, dry_run, export, literal_prefix } => {
            let charter = charter_file::read(file)?;
            let current =
                ask(at, &["CHARTER", &charter.name]).and_then(|text| charter_file::parse(&text));
            review::check(current.as_ref().ok(), &charter, *literal_prefix)?;
            let review = review::describe(current.as_ref().map_err(String::as_str), &charter);
            let export =
                export.as_deref().map(|path| export::read_origin(&charter, path)).transpose()?;
            if *dry_run {
                // The node decides: one that lags may accept a charter that skips a version.
                if let Some(current) = current.as_ref().ok().filter(|it| **it != charter) {
                    warn(current.check_successor(&charter));
                }
                return Ok(review);
            }
            eprintln!("{review}");
            for_each_node(at, |at| local::accept(at, &charter, export.as_deref()))
        }
        ByzantineVerb::Charter { name, history } => {
            ask(at, &[if *history { "HISTORY" } else { "CHARTER" }, name])
        }
        ByzantineVerb::Verify { charter, receipt: Some(file), history }
            if export::is_export(file) =>
        {
            export::verify(&verify::trusted(charter, history.as_deref())?, file)
        }
        ByzantineVerb::Verify { charter, receipt, history } => {
            verify::verify(charter, receipt.as_deref(), history.as_deref())
        }
        ByzantineVerb::Export { file, .. } if file.as_os_str() == "-" => {
            Err("an export cannot go to standard output; name a file".into())
        }
        ByzantineVerb::Export { name, file, data: Some(data), block } => {
            from_files(data, name, *block, file).inspect(|_| export::note_proof(file))
        }
        ByzantineVerb::Export { name, file, .. } => {
            local::export(at, name, file).inspect(|_| export::note_proof(file))
        }
        ByzantineVerb::Forget { name, yes } => {
            for_each_node(at, |at| local::forget(at, name, *yes))
        }
    }
}

/// Fails while a node of the cluster is a member, since that would reserve the prefix again.
pub(super) fn check_forgotten(at: &At, name: &str) -> Result<(), String> {
    let views = Survey::take(at).byzantine().into_iter().flat_map(|space| space.views);
    let members = Vec::from_iter(views.filter(|view| view.name == name).map(|view| view.member));
    if members.is_empty() {
        return Ok(());
    }
    Err(format!(
        "space '{name}' is byzantine, so each member must give it up: run `quorate space forget \
         {name}` on the machines of {}",
        members.join(", ")
    ))
}

/// Runs `operation` on the nodes in order, up to the first failure.
fn for_each_node(
    at: &At,
    operation: impl Fn(&At) -> Result<String, String>,
) -> Result<String, String> {
    let mut lines = Vec::new();
    for address in &at.nodes {
        let result = operation(&only(at, address));
        lines.push(result.map_err(|why| {
            lines.iter().for_each(|line: &String| println!("{}", printable(line)));
            if why.contains(address) { why } else { format!("{address}: {why}") }
        })?);
    }
    Ok(lines.join("\n"))
}

fn only(at: &At, address: &str) -> At {
    At { nodes: vec![address.to_owned()], ..at.clone() }
}

/// Sends `QUORATE BYZANTINE`, and returns the text of the reply.
fn ask(at: &At, words: &[&str]) -> Result<String, String> {
    let reads_all_keys = matches!(words[0], "EXPORT" | "RESERVE");
    let timeout = if reads_all_keys { SCAN_TIMEOUT } else { REPLY_TIMEOUT };
    text_of(ask_any(at, &[&["QUORATE", "BYZANTINE"], words].concat(), timeout))
}

fn text_of(reply: Result<serde_json::Value, RequestError>) -> Result<String, String> {
    Ok(reply?.as_str().unwrap_or_default().to_owned())
}

fn parse_member(reply: &str) -> Result<LocalMember, String> {
    serde_json::from_str(reply).map_err(|error| format!("malformed reply: {error}"))
}

/// Reserves a prefix, unless it has ordinary keys, which would become unreachable. No node
/// checks that if the prefix is already reserved.
fn reserve(at: &At, charter: &Charter) -> Result<(), String> {
    let prefix = String::from_utf8_lossy(&charter.prefix);
    if has_ordinary_keys(at, charter)? {
        return Err(format!(
            "keys that begin with '{prefix}' exist, and a byzantine space starts empty; rename or \
             delete them (after `quorate space drop`, if the prefix is reserved), or choose another prefix"
        ));
    }
    ask(at, &["RESERVE", &charter.name, &prefix]).map(drop)
}

fn has_ordinary_keys(at: &At, charter: &Charter) -> Result<bool, String> {
    let mut session = Session::open(at, REPLY_TIMEOUT)?;
    session.send(b"QUORATE BYZANTINE OMIT\r\n")?;
    session.receive_value()?;
    has_keys(&mut session, &charter.prefix)
}

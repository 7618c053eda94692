//! `quorate space verify`: checks a receipt, a history or evidence offline, and prints what it proves.

use quorate_base::hex::hex;
use quorate_byzantine::proof::Kind;
use quorate_byzantine::{Charter, MemberId, Request, evidence, history, receipt};
use quorate_client::output;
use quorate_resp::Value;
use quorate_server::byzantine::charter_file;
use serde_json::json;
use std::io::IsTerminal as _;
use std::path::Path;

/// Every receipt has more digits than this, and no file name does.
const RECEIPT_DIGITS_MIN: usize = 256;

pub(super) fn verify(
    charter: &Path,
    source: Option<&Path>,
    history: Option<&Path>,
) -> Result<String, String> {
    let chain = trusted(charter, history)?;
    let charter = &chain[0];
    let text = match source.map(Path::to_string_lossy) {
        Some(text) if text.len() >= RECEIPT_DIGITS_MIN && !text.contains('/') => text.into_owned(),
        None if std::io::stdin().is_terminal() => {
            return Err("give the receipt as an argument, as a file or on standard input".into());
        }
        _ => charter_file::read_text(source.unwrap_or(Path::new("-")))?,
    };
    // redis-cli prints the reply first, and may number and quote the receipt. Mail may wrap it.
    let mut words =
        text.rsplit(|char: char| !char.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    let digits = match words.next().unwrap_or_default() {
        last if last.len() >= RECEIPT_DIGITS_MIN => last.to_owned(),
        _ => text.split_whitespace().collect(),
    };

    match Kind::of(&digits) {
        Some(Kind::History) => {
            return report_history(charter, &digits);
        }
        Some(Kind::Evidence) => {
            return chain
                .iter()
                .find_map(|it| verify_evidence(it, &digits).ok())
                .map_or_else(|| verify_evidence(charter, &digits), Ok);
        }
        _ => {}
    }
    let bound = receipt::fingerprint(&digits);
    let fits = |it: &&Charter| match bound {
        Some(bound) => it.fingerprint() == bound,
        None => receipt::verify(it, &digits).is_ok_and(|proof| proof.version == it.version),
    };
    let charter = chain.iter().find(fits).unwrap_or(charter);
    let proof = receipt::verify(charter, &digits)
        .map_err(|why| format!("the receipt is NOT valid: {why}"))?;
    let is_in_reply = |word: &&str| String::from_utf8_lossy(&proof.reply).contains(*word);
    if words
        .filter(|word| word.len() >= RECEIPT_DIGITS_MIN && Kind::of(word).is_some())
        .any(|it| !is_in_reply(&it))
    {
        return Err("the input has several receipts; verify them one at a time".into());
    }
    let Some((Request::Command(args), _)) = Request::decode(&proof.request) else {
        return Err("the receipt is signed, but is not for a single command".into());
    };
    let mut unsigned = String::new();
    if !proof.binds_charter {
        unsigned += &format!(
            "\nNot signed: the names and the charter line, which come from your file. The receipt has only keys, the space's id and version {}.",
            proof.version
        );
    }
    if chain.last().is_some_and(|last| last.version > charter.version) {
        unsigned += "\nNot signed: that the receipt is older than the next charter. Retired keys can still sign for their version.";
    }
    if text.split_whitespace().map(str::len).sum::<usize>() > digits.len() {
        eprintln!("note: the text beside the receipt is not signed, and was ignored");
    }
    let name = |id: &MemberId| charter.members[id].name.as_str();
    output::fields(json!({
        "kind": "receipt",
        "command": Vec::from_iter(args.iter().map(|arg| arg.escape_ascii().to_string())),
        "reply": proof.reply.escape_ascii().to_string(),
        "time_ms": proof.time,
        "block": proof.index,
        "gateway": name(&proof.gateway),
        "signers": Vec::from_iter(proof.signers.iter().map(name)),
        "charter": charter_json(charter),
        "not_signed": Vec::from_iter(unsigned.split("\nNot signed: ").skip(1)),
    }));
    Ok(format!(
        "The receipt is valid. It proves:\ncommand    {}\nreply      {}\ntime       {}\n\
         block      {} of space '{}'\ngateway    {}\nsigned by  {}\ncharter    version {}, fingerprint {}{unsigned}",
        Vec::from_iter(args.iter().map(|arg| format!("\"{}\"", arg.escape_ascii()))).join(" "),
        Value::parse(&proof.reply)
            .map_or_else(|_| proof.reply.escape_ascii().to_string(), |it| format!("{it:?}")),
        crate::residency::text::time(proof.time),
        proof.index,
        charter.name,
        name(&proof.gateway),
        Vec::from_iter(proof.signers.iter().map(name)).join(", "),
        charter.version,
        hex(&charter.fingerprint())
    ))
}

fn report_history(charter: &Charter, digits: &str) -> Result<String, String> {
    let history = verify_history(charter, digits)?;
    let charters = Vec::from_iter(history.iter().map(charter_json));
    output::fields(json!({ "kind": "history", "charters": charters }));
    let lines = history
        .iter()
        .map(|it| format!("\nversion {}, fingerprint {}", it.version, hex(&it.fingerprint())));
    Ok(format!(
        "The history is valid. A quorum of each version signed the next:{}",
        String::from_iter(lines)
    ))
}

/// Returns the charter, followed by all those of its history.
pub(super) fn trusted(charter: &Path, history: Option<&Path>) -> Result<Vec<Charter>, String> {
    let mut all = vec![charter_file::read(charter)?];
    if let Some(file) = history {
        all.extend(verify_history(
            &all[0],
            &String::from_iter(charter_file::read_text(file)?.split_whitespace()),
        )?);
    }
    Ok(all)
}

fn verify_history(trusted: &Charter, text: &str) -> Result<Vec<Charter>, String> {
    history::verify(trusted, text).map_err(|why| format!("the history is NOT valid: {why}"))
}

fn verify_evidence(charter: &Charter, text: &str) -> Result<String, String> {
    let proof = evidence::verify(charter, text)
        .map_err(|why| format!("the evidence is NOT valid: {why}"))?;
    let member = &charter.members[&proof.replica];
    output::fields(json!({
        "kind": "evidence",
        "key": hex(&member.key.0),
        "block": proof.index,
        "round": proof.round,
    }));
    Ok(format!(
        "The evidence is valid. It proves that key {} signed conflicting votes for block {} in round {}.\nNot signed: your file gives that key to {}.",
        hex(&member.key.0),
        proof.index,
        proof.round,
        charter_file::quoted(member.name.as_bytes())
    ))
}

pub(super) fn charter_json(charter: &Charter) -> serde_json::Value {
    json!({ "version": charter.version, "fingerprint": hex(&charter.fingerprint()) })
}

//! `quorate space verify`: checks a receipt offline, and prints what it proves.

use quorate_base::hex::hex;
use quorate_byzantine::{MemberId, Request, receipt};
use quorate_resp::Value;
use quorate_server::byzantine::charter_file;
use std::io::IsTerminal as _;
use std::path::Path;

/// Every receipt has more digits than this, and no file name does.
const RECEIPT_DIGITS_MIN: usize = 256;

pub(super) fn verify(charter: &Path, source: Option<&Path>) -> Result<String, String> {
    let charter = charter_file::read(charter)?;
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
    let proof = receipt::verify(&charter, &digits)
        .map_err(|why| format!("the receipt is NOT valid: {why}"))?;
    let is_in_reply = |word: &&str| String::from_utf8_lossy(&proof.reply).contains(*word);
    if words
        .filter(|word| word.len() >= RECEIPT_DIGITS_MIN && word.starts_with("01"))
        .any(|it| !is_in_reply(&it))
    {
        return Err("the input has several receipts; verify them one at a time".into());
    }
    let Some((Request::Command(args), _)) = Request::decode(&proof.request) else {
        return Err("the receipt is signed, but is not for a single command".into());
    };
    let name = |id: &MemberId| charter.members[id].name.as_str();
    Ok(format!(
        "The receipt is valid. It proves:\ncommand    {}\nreply      {}\ntime       {}\n\
         block      {} of space '{}'\ngateway    {}\nsigned by  {}\ncharter    version {}, fingerprint {}",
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

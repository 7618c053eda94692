//! `quorate cluster rotate-ca`: starts a rotation of the cluster's authority and waits for its end.
//!
//! The nodes carry out the rotation themselves, so this command can be interrupted and repeated.

use crate::cli::RotateCaArgs;
use quorate_client::args::At;
use quorate_client::connection::ask_any;
use quorate_client::survey::Survey;
use serde::Deserialize;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a node may take to reply: the meta group may have to elect a leader first.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The phase of a cluster without a rotation in progress.
const NO_ROTATION: &str = "none";

/// The reply to `QUORATE CLUSTER ROTATE-CA STATUS`.
#[derive(Deserialize)]
struct Status {
    generation: u64,
    phase: String,
    fingerprint: String,
    /// The nodes that have not confirmed the phase.
    waiting: Vec<String>,
    /// The nodes that the asked node has no link with.
    unreachable: Vec<String>,
    /// Whether the asked node has a cluster secret: `yes` or `no`.
    secret: String,
}

/// Succeeds only once no node accepts the old authority, or a cluster secret that the user has not
/// vouched for.
pub(crate) fn rotate(at: &At, args: &RotateCaArgs) -> Result<String, String> {
    let (started, timeout) = (Instant::now(), Duration::from_secs(args.timeout));
    let is_late = || started.elapsed() >= timeout;

    // The old key can fetch the new one while a rotation lasts, so do not start one that will stall.
    let may_start = |status: &Status| status.is_rotating() || status.unreachable.is_empty();
    let status = poll(at, may_start, is_late)?;
    if !may_start(&status) {
        return Err(format!(
            "the rotation was not started, because it needs every node. Unreachable: {}.\n{}",
            quoted(&status.unreachable),
            advice(at)
        ));
    }
    if !args.keep_secret && has_secret(at, &status) {
        return Err(format!(
            "the cluster secret of --members would still admit any machine that knows it, and give \
             it the new key. Restart the nodes one by one with a new secret. Then, or if the secret \
             cannot have leaked, run:\n  quorate cluster rotate-ca --keep-secret{}",
            at.flags()
        ));
    }
    let generation = if status.is_rotating() {
        println!("continuing the rotation that is already in progress");
        status.generation
    } else {
        let reply = ask_any(at, &["QUORATE", "CLUSTER", "ROTATE-CA"], REPLY_TIMEOUT)?;
        reply.as_u64().ok_or("invalid reply from the node")?
    };

    let status = poll(at, |status| status.has_completed(generation), is_late)
        .map_err(|error| format!("{error}\nThe rotation continues; run this command again."))?;
    if !status.has_completed(generation) {
        return Err(format!(
            "the rotation is not complete, and the old key may still be accepted. It continues by \
             itself and is {}.\n{}",
            status.progress(),
            advice(at)
        ));
    }
    Ok(format!(
        "The cluster has a new certificate authority, {}. The old key and all earlier join \
         tokens are now invalid.\nNodes that joined earlier are still members. Check that you \
         know them all: quorate node list{}",
        status.fingerprint,
        at.flags()
    ))
}

/// One node with a secret is enough to admit others. The asked node answers for itself even to a
/// user who may not survey the cluster.
fn has_secret(at: &At, status: &Status) -> bool {
    status.secret == "yes" || Survey::take(at).answers().any(|facts| facts.listed_members > 0)
}

/// Asks for the status until it `is_done` or time is up, and prints each new phase.
fn poll(
    at: &At,
    is_done: impl Fn(&Status) -> bool,
    is_late: impl Fn() -> bool,
) -> Result<Status, String> {
    let mut printed = None;
    loop {
        let reply = ask_any(at, &["QUORATE", "CLUSTER", "ROTATE-CA", "STATUS"], REPLY_TIMEOUT)?;
        let status: Status = serde_json::from_value(reply)
            .map_err(|error| format!("invalid reply from the node: {error}"))?;
        if is_done(&status) || is_late() {
            return Ok(status);
        }
        let state = Some((status.phase.clone(), status.unreachable.clone()));
        if printed != state && (status.is_rotating() || !status.unreachable.is_empty()) {
            println!("{}", status.progress());
        }
        printed = state;
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Status {
    fn is_rotating(&self) -> bool {
        self.phase != NO_ROTATION
    }

    fn has_completed(&self, generation: u64) -> bool {
        self.generation > generation || self.generation == generation && !self.is_rotating()
    }

    fn progress(&self) -> String {
        let mut text = if self.is_rotating() {
            format!("in phase '{}', waiting for {}", self.phase, quoted(&self.waiting))
        } else {
            "waiting to start".to_owned()
        };
        if !self.unreachable.is_empty() {
            text += &format!(" (unreachable: {})", quoted(&self.unreachable));
        }
        text
    }
}

fn quoted(names: &[String]) -> String {
    names.iter().map(|name| format!("'{name}'")).collect::<Vec<_>>().join(", ")
}

fn advice(at: &At) -> String {
    let flags = at.flags();
    format!(
        "Start or reconnect the missing nodes, then run this command again. Remove a node that will \
         not return:\n  quorate node drain NAME --wait{flags}    (not for a gateway)\n  quorate node \
         remove NAME{flags}"
    )
}

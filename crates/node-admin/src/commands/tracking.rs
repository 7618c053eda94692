//! CLIENT TRACKING and related subcommands; see `node-session/src/notify/tracking.rs`.

use crate::commands::ask::ask;
use crate::commands::{ServerSpec, command};
use crate::inquiries::{self, Total};
use crate::layers::WorkerState;
use quorate_base::ids::NodeId;
use quorate_data::command::flag;
use quorate_data::parse::{integer, is_word};
use quorate_node_session::clients::description::redirect_of;
use quorate_node_session::clients::memory;
use quorate_node_session::conn::Conn;
use quorate_node_session::handlers::notifier;
use quorate_node_session::notify::tracking::TargetOwner;
use quorate_protocol::ids::{ConnId, NO_CONN, WorkerId};
use quorate_protocol::message::{Question, TrackingMode, TrackingOptions};
use quorate_protocol::peer::inquiry::TARGET;
use quorate_resp::{ErrorReply, error_reply};
use std::collections::BTreeSet;

const ANY: u32 = flag::NOSCRIPT | flag::LOADING | flag::STALE;

pub(crate) const TRACKING: ServerSpec = command("tracking", -3, ANY, tracking).doc(
    "ON|OFF [REDIRECT client-id] [(PREFIX prefix)...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
    "Controls key tracking for client-side caching.",
);

pub(crate) fn tracking(worker: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let options = match parse(&args[3..]) {
        Ok(options) => options,
        Err(text) => return conn.error(&text),
    };
    match args[2] {
        word if is_word(word, "on") => {
            if let Err(text) = check(conn, &options) {
                return conn.error(&text);
            }
            if let Err(text) = conn.charges().admit(&worker.cx.settings.memory, cost(&options)) {
                return conn.error(text);
            }
            let (worker_id, client) = (worker.cx.id, conn.id);
            ask(
                worker,
                conn,
                &Question::Track { worker: worker_id, client, options: Some(options) },
            );
        }
        word if is_word(word, "off") => {
            notifier(worker).end_tracking(conn);
            conn.reply().ok();
        }
        _ => conn.error(crate::commands::client::SYNTAX),
    }
}

fn parse(mut args: &[&[u8]]) -> Result<TrackingOptions, ErrorReply> {
    let mut options = TrackingOptions::default();
    let (mut broadcasts, mut opts_in, mut opts_out) = (false, false, false);
    while let [option, rest @ ..] = args {
        args = rest;
        match (*option, rest) {
            (word, [id, rest @ ..]) if is_word(word, "redirect") => {
                if options.redirect != NO_CONN {
                    return Err("ERR A client can only redirect to a single other client".into());
                }
                let id = integer(id).ok_or("ERR value is not an integer or out of range")?;
                let id = u64::try_from(id).ok().filter(|id| *id > 0);
                options.redirect = ConnId(id.ok_or(NO_REDIRECT)?);
                args = rest;
            }
            (word, [prefix, rest @ ..]) if is_word(word, "prefix") => {
                options.prefixes.push(prefix.to_vec());
                args = rest;
            }
            (word, _) if is_word(word, "bcast") => broadcasts = true,
            (word, _) if is_word(word, "optin") => opts_in = true,
            (word, _) if is_word(word, "optout") => opts_out = true,
            (word, _) if is_word(word, "noloop") => options.no_loop = true,
            _ => return Err(crate::commands::client::SYNTAX.into()),
        }
    }
    options.mode = match (broadcasts, opts_in, opts_out) {
        (false, false, false) => TrackingMode::All,
        (false, true, false) => TrackingMode::OptIn,
        (false, false, true) => TrackingMode::OptOut,
        (true, false, false) => TrackingMode::Broadcast,
        (true, ..) => return Err("ERR OPTIN and OPTOUT are not compatible with BCAST".into()),
        _ => return Err("ERR You can't specify both OPTIN mode and OPTOUT mode".into()),
    };
    Ok(options)
}

pub(crate) const NO_REDIRECT: &str = "ERR The client ID you want redirect to does not exist";

const NO_REDIRECT_HERE: &str = "ERR The client ID you want redirect to does not exist at this node: \
                                both connections must go to the same node";

fn cost(options: &TrackingOptions) -> usize {
    options.prefixes.iter().map(|prefix| memory::cost(prefix, 1)).sum()
}

/// Checks the options against each other and the connection's current ones.
fn check(conn: &Conn, options: &TrackingOptions) -> Result<(), ErrorReply> {
    let broadcasts = options.mode == TrackingMode::Broadcast;
    if !broadcasts && !options.prefixes.is_empty() {
        return Err("ERR PREFIX option requires BCAST mode to be enabled".into());
    }
    let old = conn.tracking.as_ref().map(|tracking| &tracking.options);
    if old.is_some_and(|old| (old.mode == TrackingMode::Broadcast) != broadcasts) {
        return Err("ERR You can't switch BCAST mode on/off before disabling tracking for this \
                    client, and then re-enabling it with a different mode."
            .into());
    }
    let modes = old.map(|old| (old.mode, options.mode));
    if let Some(
        (TrackingMode::OptIn, TrackingMode::OptOut) | (TrackingMode::OptOut, TrackingMode::OptIn),
    ) = modes
    {
        return Err("ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this \
                    client, and then re-enabling it with a different mode."
            .into());
    }
    let earlier: BTreeSet<&[u8]> =
        old.iter().flat_map(|old| &old.prefixes).map(Vec::as_slice).collect();
    let mut provided = BTreeSet::new();
    for prefix in &options.prefixes {
        let clash = overlapping(&earlier, prefix).map(|other| (&prefix[..], "an existing", other));
        let clash =
            clash.or_else(|| Some((overlapping(&provided, prefix)?, "another provided", prefix)));
        if let Some((prefix, which, other)) = clash {
            return Err(error_reply!(
                "ERR Prefix '{}' overlaps with {which} prefix '{}'. Prefixes for a single client \
                 must not overlap.",
                String::from_utf8_lossy(prefix),
                String::from_utf8_lossy(other)
            ));
        }
        provided.insert(prefix);
    }
    Ok(())
}

/// Among prefixes that do not overlap each other, only the neighbours of `prefix` can overlap it.
fn overlapping<'a>(prefixes: &BTreeSet<&'a [u8]>, prefix: &'a [u8]) -> Option<&'a [u8]> {
    let shorter = prefixes.range(..prefix).next_back().filter(|other| prefix.starts_with(other));
    shorter
        .or_else(|| prefixes.range(prefix..).next().filter(|other| other.starts_with(prefix)))
        .copied()
}

/// Enables tracking once all workers report changes. `has_redirect` is the 1-based number of
/// the worker with the redirect target, or 0.
pub(crate) fn conclude_tracking(
    worker: &mut WorkerState,
    conn: &mut Conn,
    options: TrackingOptions,
    has_redirect: u64,
) {
    if options.redirect != NO_CONN && has_redirect == 0 {
        notifier(worker).announce_tracking(conn);
        if !conn.in_exec {
            let id = options.redirect.0.to_le_bytes();
            inquiries::reply(worker, conn, &[TARGET, &id], Total::Redirect(options, None));
            return conn.wait_for_last();
        }
        return conn.error(if worker.cx.topology.in_cluster() {
            NO_REDIRECT_HERE
        } else {
            NO_REDIRECT
        });
    }
    begin(worker, conn, options, TargetOwner::Worker(has_redirect.saturating_sub(1) as WorkerId));
}

/// Enables tracking for a client whose `REDIRECT` target is at another node.
pub(crate) fn begin_redirected(
    worker: &mut WorkerState,
    conn: &mut Conn,
    options: TrackingOptions,
    node: NodeId,
) {
    begin(worker, conn, options, TargetOwner::Node(node));
    notifier(worker).announce_tracking(conn);
}

fn begin(
    worker: &mut WorkerState,
    conn: &mut Conn,
    mut options: TrackingOptions,
    target_owner: TargetOwner,
) {
    if options.mode == TrackingMode::Broadcast {
        if let Some(old) = &conn.tracking {
            options.prefixes.splice(..0, old.options.prefixes.iter().cloned());
        }
        if options.prefixes.is_empty() {
            options.prefixes.push(Vec::new());
        }
        options.prefixes.sort_unstable();
        options.prefixes.dedup();
    }
    conn.memory.prefixes = cost(&options);
    notifier(worker).begin_tracking(conn, options, target_owner);
}

pub(crate) const CACHING: ServerSpec = command("caching", 3, ANY, caching)
    .doc("YES|NO", "Chooses whether the next command's keys are tracked.");

fn caching(_: &mut WorkerState, conn: &mut Conn, args: &[&[u8]]) {
    let Some(tracking) = &mut conn.tracking else {
        return conn.error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN \
             or OPTOUT mode enabled",
        );
    };
    let (wanted, error) = match args[2] {
        word if is_word(word, "yes") => (
            TrackingMode::OptIn,
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        ),
        word if is_word(word, "no") => (
            TrackingMode::OptOut,
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        ),
        _ => return conn.error(crate::commands::client::SYNTAX),
    };
    if tracking.options.mode != wanted {
        return conn.error(error);
    }
    tracking.is_marked = true;
    conn.reply().ok();
}

pub(crate) const GETREDIR: ServerSpec = command("getredir", 2, ANY, |_, conn, _| {
    let redirect = redirect_of(conn);
    conn.reply().int(redirect);
})
.doc("", "Returns the client that gets the invalidation messages.");

pub(crate) const TRACKINGINFO: ServerSpec =
    command("trackinginfo", 2, ANY, tracking_info).doc("", "Shows the tracking settings.");

fn tracking_info(_: &mut WorkerState, conn: &mut Conn, _: &[&[u8]]) {
    let (mut flags, mut prefixes) = (vec!["off"], Vec::new());
    if let Some(tracking) = &conn.tracking {
        flags = vec!["on"];
        match (tracking.options.mode, tracking.is_marked) {
            (TrackingMode::All, _) => {}
            (TrackingMode::Broadcast, _) => flags.push("bcast"),
            (TrackingMode::OptIn, false) => flags.push("optin"),
            (TrackingMode::OptIn, true) => flags.extend(["optin", "caching-yes"]),
            (TrackingMode::OptOut, false) => flags.push("optout"),
            (TrackingMode::OptOut, true) => flags.extend(["optout", "caching-no"]),
        }
        if tracking.options.no_loop {
            flags.push("noloop");
        }
        if tracking.is_broken {
            flags.push("broken_redirect");
        }
        prefixes.clone_from(&tracking.options.prefixes);
    }
    let redirect = redirect_of(conn);
    let mut reply = conn.reply();
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.int(redirect);
    reply.bulk(b"prefixes");
    reply.array(prefixes.len());
    prefixes.iter().for_each(|prefix| reply.bulk(prefix));
}

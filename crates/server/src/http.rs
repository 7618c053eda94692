//! HTTP endpoints: the unauthenticated `/metrics`, `/status` and `/health`, and the dashboard
//! (`http/dashboard.rs`).

mod dashboard;
mod metrics;

use crate::client_tls::ClientAcceptor;
use crate::watch::Watch;
use axum::Router;
use axum::extract::{Query, State};
use axum::http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use quorate_cluster::status::{EventualStatus, NodeStatus};
use quorate_dashboard::Tls;
use quorate_data::database::DATABASES;
use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::Arc;

const PATHS: [&str; 5] = ["/metrics", "/status", "/health", "/health/eventual", "/health/live"];

/// Serves HTTP forever, and HTTPS too if client TLS is enabled.
pub(crate) async fn serve(
    listener: TcpListener,
    watch: Arc<Watch>,
    shown: Option<Arc<ClientAcceptor>>,
) {
    let address = listener.local_addr().expect("a bound socket has an address");
    let is_tls_only = shown.as_ref().is_some_and(|shown| shown.is_only());
    let open = PATHS.iter().fold(Router::new(), |router, path| router.route(path, any(answer)));
    let router = open
        .with_state(Arc::clone(&watch))
        .merge(dashboard::router(watch, address, is_tls_only))
        .fallback(async || reply(StatusCode::NOT_FOUND, TEXT, NOT_FOUND.into()));
    let tls = shown.map(|shown| Arc::new(move || shown.config()) as Tls);
    quorate_dashboard::serve(listener, router, tls).await;
}

async fn answer(State(watch): State<Arc<Watch>>, method: Method, uri: Uri) -> Response {
    if !matches!(method, Method::GET | Method::HEAD) {
        let refusal = reply(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Only GET and HEAD.\n".into());
        return ([(ALLOW, "GET, HEAD")], refusal).into_response();
    }
    match (uri.path(), watch.status().await) {
        ("/metrics", Ok(status)) => reply(StatusCode::OK, METRICS, metrics::text(&status)),
        ("/status", Ok(status)) => {
            let body = serde_json::to_string(&*status).expect("a status has names for keys");
            reply(StatusCode::OK, JSON, body + "\n")
        }
        ("/metrics" | "/status", Err(silent)) => {
            reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{silent}\n"))
        }
        ("/health", Ok(status)) => readiness(&status, &uri),
        ("/health/eventual", Ok(status)) => {
            health(status.node, &eventual_reasons(&status), &warnings(&status))
        }
        (_, Ok(status)) => health(status.node, &[], &[]),
        (_, Err(silent)) => health(watch.node().await, &[silent], &[]),
    }
}

const NOT_FOUND: &str = "Not found. Try / (the dashboard), /metrics, /status, /health, \
     /health/eventual or /health/live.\n";

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

fn reply(status: StatusCode, kind: &'static str, body: String) -> Response {
    (status, [(CONTENT_TYPE, kind), (CACHE_CONTROL, "no-store")], body).into_response()
}

fn health(node: u64, reasons: &[String], warnings: &[String]) -> Response {
    let (code, status) = if reasons.is_empty() {
        (StatusCode::OK, "ok")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
    };
    let body = serde_json::json!({
        "status": status, "node": node, "reasons": reasons, "warnings": warnings,
    });
    reply(code, JSON, format!("{body}\n"))
}

/// Answers for the spaces that the query names, or else for the whole node.
fn readiness(status: &NodeStatus, uri: &Uri) -> Response {
    let query = Query::<Vec<(String, String)>>::try_from_uri(uri).unwrap_or_default().0;
    let names = Vec::from_iter(query.iter().filter(|(key, _)| key == "space").map(|it| &it.1));
    if names.is_empty() {
        return health(status.node, &reasons(status), &warnings(status));
    }
    let mut reasons = Vec::from_iter(stopping(status).into_iter().chain(turned_away(status)));
    for name in names {
        if let Some(space) = status.byzantine.iter().find(|space| space.name == *name) {
            if !space.rights.iter().any(|right| right.gateway == space.member) {
                reasons.push(format!("this node is not a running gateway of space {name}"));
            } else if !space.available {
                reasons.push(format!("too few replicas of space {name} answer"));
            }
            continue;
        }
        let find = |name: &str| status.availability.iter().find(|space| space.name == name);
        // A database gets shards on first use, placed like those of the default space.
        let is_database = (1..DATABASES).any(|number| *name == format!("database-{number}"));
        let Some(space) = find(name).or_else(|| find("default").filter(|_| is_database)) else {
            let reason = format!("no space '{name}': `quorate space list` shows the names");
            return (StatusCode::NOT_FOUND, health(status.node, &[reason], &[])).into_response();
        };
        if status.is_outside(status.node, space.id) {
            reasons.push(format!("this node is outside the regions of the strict space {name}"));
        }
        let lacks = [
            (space.without_quorum, "majority"),
            (space.without_leader, "leader"),
            (status.without_copy_in(space.id), "replica"),
        ];
        for (count, what) in lacks.into_iter().filter(|(count, _)| *count > 0) {
            let all = space.shards;
            reasons
                .push(format!("{count} of {all} shards of space {name} have no reachable {what}"));
        }
    }
    health(status.node, &reasons, &warnings(status))
}

/// Returns the reasons why this node is unavailable.
fn reasons(status: &NodeStatus) -> Vec<String> {
    let cut_off = (!status.quorum).then(|| "the node cannot reach a majority of the nodes".into());
    stopping(status).into_iter().chain(turned_away(status)).chain(cut_off).collect()
}

/// Like [`reasons`], for clients that use only eventual spaces and need no majority.
fn eventual_reasons(status: &NodeStatus) -> Vec<String> {
    stopping(status).into_iter().chain(turned_away(status)).chain(without_copy(status)).collect()
}

fn stopping(status: &NodeStatus) -> Option<String> {
    status.stopping.then(|| "the node is shutting down".into())
}

fn turned_away(status: &NodeStatus) -> Option<String> {
    status.turned_away.then(|| "the cluster has rejected this process: see its log".into())
}

fn without_copy(status: &NodeStatus) -> Option<String> {
    let (count, all) = (status.without_copy(), status.eventual_shards().len());
    (count > 0).then(|| format!("{count} of {all} eventual shards have no reachable replica"))
}

/// Returns the problems that do not make this node unavailable.
fn warnings(status: &NodeStatus) -> Vec<String> {
    let mut warnings = Vec::new();
    let shards = status.shards.len();
    match status.leaderless() {
        0 => {}
        // Only a warning, since no other node can serve these shards either.
        count => warnings.push(format!("{count} of {shards} shards have no leader")),
    }
    warnings.extend(without_copy(status));
    if status.shards.iter().any(|shard| shard.blocked_move.is_some()) {
        warnings.push("a key blocks a migration into an eventual space".into());
    }
    for space in status.byzantine.iter().filter(|it| !it.member.is_empty() && !it.available) {
        warnings.push(format!("the byzantine space {} is unavailable", space.name));
    }
    let copies = || status.shards.iter().filter_map(|shard| shard.copy.as_ref());
    if copies().any(EventualStatus::refuses_writes) {
        warnings.push(
            "the replication backlog of an eventual shard is full: writes are refused".into(),
        );
    }
    let ahead = copies().flat_map(|copy| &copy.others).filter(|other| other.clock_ahead_ms > 0);
    for node in ahead.map(|other| other.node).collect::<BTreeSet<_>>() {
        warnings.push(format!("the clock of node {node} is far ahead"));
    }
    if let Some(pause) = &status.pause {
        let held = if pause.all { "all commands" } else { "all writes" };
        warnings.push(format!("{held} are paused by CLIENT PAUSE"));
    }
    if status.disk.full {
        warnings.push("the disk is full: writes are refused".into());
    }
    if status.disk.throttled {
        warnings.push("the tables are far behind the journal: writes wait".into());
    }
    for certificate in status.certificates.iter().filter(|certificate| certificate.runs_out) {
        warnings.push(format!(
            "the certificate for {} expires soon or has expired",
            certificate.shown_to
        ));
    }
    for peer in status.peers.iter().filter(|peer| !peer.up) {
        warnings.push(format!("no link with node {}", peer.node));
    }
    warnings
}

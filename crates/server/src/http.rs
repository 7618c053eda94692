//! HTTP endpoints: `/metrics`, `/status` and `/health`, and the dashboard
//! (`http/dashboard.rs`).

mod dashboard;
mod metrics;

use crate::client_tls::ClientAcceptor;
use crate::watch::{VIEW_FRESH, Watch};
use axum::Router;
use axum::extract::{Query, State};
use axum::http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use quorate_client::verdict::readiness::{self, warnings};
use quorate_cluster::status::NodeStatus;
use quorate_dashboard::Tls;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// For probes and scrapers, which have no login.
const OPEN_PATHS: [&str; 5] =
    ["/metrics", "/health", "/health/eventual", "/health/live", "/health/ready"];

/// Age of the survey by which a ready node checks its lag.
/// At the bound: the peers are queried again.
const READY_FRESH: Duration = Duration::from_secs(5);

struct Routes {
    watch: Arc<Watch>,
    /// The wall-clock time of the last answer of `/health/ready`; 0 if that failed.
    ready_ms: AtomicU64,
}

/// Serves HTTP forever, and HTTPS too if client TLS is enabled.
pub(crate) async fn serve(
    listener: TcpListener,
    watch: Arc<Watch>,
    shown: Option<Arc<ClientAcceptor>>,
) {
    let address = listener.local_addr().expect("a bound socket has an address");
    let page = dashboard::Page::new(Arc::clone(&watch), address, shown.clone());
    let status = dashboard::protect(&page, Router::new().route("/status", any(answer)));
    let router = (OPEN_PATHS.iter().fold(status, |router, path| router.route(path, any(answer))))
        .with_state(Arc::new(Routes { watch, ready_ms: AtomicU64::new(0) }))
        .merge(dashboard::router(page))
        .fallback(async || reply(StatusCode::NOT_FOUND, TEXT, NOT_FOUND.into()));
    let tls = shown.map(|shown| Arc::new(move || shown.config()) as Tls);
    quorate_dashboard::serve(listener, router, tls).await;
}

async fn answer(State(routes): State<Arc<Routes>>, method: Method, uri: Uri) -> Response {
    let watch = &routes.watch;
    if !matches!(method, Method::GET | Method::HEAD) {
        let refusal = reply(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Only GET and HEAD.\n".into());
        return ([(ALLOW, "GET, HEAD")], refusal).into_response();
    }
    match (uri.path(), watch.status().await) {
        ("/metrics", Ok(status)) => {
            let survey = watch.survey(VIEW_FRESH).await.ok();
            reply(StatusCode::OK, METRICS, metrics::text(&status, survey.as_deref()))
        }
        ("/status", Ok(status)) => {
            let body = serde_json::to_string(&*status).expect("a status has names for keys");
            reply(StatusCode::OK, JSON, body + "\n")
        }
        ("/metrics" | "/status", Err(silent)) => {
            reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{silent}\n"))
        }
        ("/health", Ok(status)) => serving(&status, &uri),
        ("/health/ready", Ok(status)) => {
            health(status.node, &routes.unready(&status).await, &warnings(&status))
        }
        ("/health/eventual", Ok(status)) => {
            health(status.node, &readiness::serving_eventual(&status), &warnings(&status))
        }
        (_, Ok(status)) => health(status.node, &readiness::live(&status), &[]),
        (_, Err(silent)) => health(watch.node().await, &[silent], &[]),
    }
}

const NOT_FOUND: &str = "Not found. Try / (the dashboard), /metrics, /status, /health, \
     /health/eventual, /health/ready or /health/live.\n";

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
fn serving(status: &NodeStatus, uri: &Uri) -> Response {
    let query = Query::<Vec<(String, String)>>::try_from_uri(uri).unwrap_or_default().0;
    let names = Vec::from_iter(query.iter().filter(|(key, _)| key == "space").map(|it| &*it.1));
    let reasons = if names.is_empty() {
        Ok(readiness::serving(status))
    } else {
        readiness::serving_spaces(status, &names)
    };
    match reasons {
        Ok(reasons) => health(status.node, &reasons, &warnings(status)),
        Err(name) => {
            let reason = format!("no space '{name}': `quorate space list` shows the names");
            (StatusCode::NOT_FOUND, health(status.node, &[reason], &[])).into_response()
        }
    }
}

impl Routes {
    /// Returns why another node may not stop yet. Only a fault of its own makes a ready node unready, so
    /// that those of its peers cannot take it out of service.
    async fn unready(&self, status: &NodeStatus) -> Vec<String> {
        let ready_ms = self.ready_ms.load(Relaxed);
        let stays_ready = ready_ms > 0 && readiness::stays_ready(status, ready_ms);
        let reasons =
            match self.watch.survey(if stays_ready { READY_FRESH } else { VIEW_FRESH }).await {
                Ok(survey) if stays_ready && !readiness::has_fallen_behind(status, &survey) => {
                    Vec::new()
                }
                Ok(survey) => {
                    let mut reasons = readiness::ready(status, &survey);
                    if reasons.is_empty()
                        && !readiness::has_reached(status, &survey)
                        && !self.watch.reaches(&survey).await
                    {
                        reasons.push("the node has not caught up with its leaders".into());
                    }
                    reasons
                }
                Err(why) => vec![why],
            };
        self.ready_ms.store(if reasons.is_empty() { status.time_ms } else { 0 }, Relaxed);
        reasons
    }
}

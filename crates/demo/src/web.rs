//! The demo's web UI and API: the dashboard with one additional view.

use crate::faults::{Action, Node};
use crate::pace::{Handle, Request};
use crate::view::View;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_dashboard::Asset;
use serde::Deserialize;
use std::net::TcpListener;

const ASSETS: &[Asset] = &[
    Asset { name: "main.js", text: include_str!("assets/main.js") },
    Asset { name: "demo.js", text: include_str!("assets/demo.js") },
    Asset { name: "station.js", text: include_str!("assets/station.js") },
    Asset { name: "client.js", text: include_str!("assets/client.js") },
    Asset { name: "tuning.js", text: include_str!("assets/tuning.js") },
    Asset { name: "demo.css", text: include_str!("assets/demo.css") },
];

type Answer<T> = Result<T, (StatusCode, String)>;

#[derive(Deserialize)]
struct Viewpoint {
    from: Option<Node>,
}

/// Serves until the process ends.
pub(crate) async fn serve(listener: TcpListener, sim: Handle) {
    let api = Router::new()
        .route("/api/demo", get(demo))
        .route("/api/demo/act", post(act))
        .route("/api/cluster", get(cluster))
        .with_state(sim);
    quorate_dashboard::serve(
        listener,
        quorate_dashboard::local_only(quorate_dashboard::site(ASSETS, api)),
        None,
    )
    .await;
}

async fn demo(State(sim): State<Handle>) -> Answer<Json<View>> {
    sim.ask(Request::View).await.map(Json).ok_or_else(busy)
}

async fn act(State(sim): State<Handle>, Json(action): Json<Action>) -> Answer<StatusCode> {
    sim.ask(|done| Request::Act(action, done)).await.ok_or_else(busy)?;
    Ok(StatusCode::NO_CONTENT)
}

async fn cluster(
    State(sim): State<Handle>,
    Query(Viewpoint { from }): Query<Viewpoint>,
) -> Answer<Json<quorate_dashboard::View>> {
    let from = from.unwrap_or(Node(0));
    let view = sim.ask(|to| Request::Cluster(from, to)).await.ok_or_else(busy)?;
    let silent = || format!("{} does not answer. Select another node.\n", from.name());
    view.map(Json).ok_or_else(|| (StatusCode::SERVICE_UNAVAILABLE, silent()))
}

fn busy() -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, "The demo is too busy to answer.\n".into())
}

//! The dashboard's embedded assets, and the guards on every request.

use axum::Router;
use axum::extract::{Path, Request};
use axum::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use axum::http::uri::Authority;
use axum::http::{Method, StatusCode};
use axum::middleware::{Next, from_fn};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use std::net::IpAddr;

/// A file that is served at `/assets/NAME`.
pub struct Asset {
    /// The file name in its URL.
    pub name: &'static str,
    /// The file's contents.
    pub text: &'static str,
}

macro_rules! assets {
    ($($name:literal),*) => {
        &[$(Asset { name: $name, text: include_str!(concat!("assets/", $name)) }),*]
    };
}

const INDEX: &str = include_str!("assets/index.html");

const ASSETS: &[Asset] = assets![
    "page.css",
    "main.js",
    "shell.js",
    "usage.js",
    "login.js",
    "cluster.js",
    "headline.js",
    "atlas.js",
    "shards.js",
    "locality.js",
    "charts.js",
    "events.js",
    "dom.js",
    "format.js"
];

/// Allows only our own files, and forbids markup from strings and framing. The icon is a `data:`
/// URL.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'";

const HEADERS: [(HeaderName, &str); 4] = [
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

/// Adds the dashboard's routes to `api`. `extra` adds assets, or overrides those of the same name.
pub fn site(extra: &'static [Asset], api: Router) -> Router {
    let asset = move |Path(name): Path<String>| async move {
        let asset = extra.iter().chain(ASSETS).find(|asset| asset.name == name);
        let asset = asset.ok_or((StatusCode::NOT_FOUND, "No such file.\n"))?;
        let kind = match name.rsplit('.').next() {
            Some("css") => "text/css; charset=utf-8",
            _ => "text/javascript; charset=utf-8",
        };
        Ok::<_, (StatusCode, &str)>(([(header::CONTENT_TYPE, kind)], asset.text))
    };
    api.route("/", get(Html(INDEX))).route("/assets/{name}", get(asset)).layer(from_fn(guard))
}

/// Rejects requests that fail [`is_local`].
pub fn local_only(router: Router) -> Router {
    router.layer(from_fn(|request: Request, next: Next| async move {
        match is_local(request.headers()) {
            Ok(()) => next.run(request).await,
            Err(refusal) => refusal.into_response(),
        }
    }))
}

/// Checks that the `Host` header names this machine or an IP address. This prevents DNS rebinding,
/// in which a site points its own name at 127.0.0.1 to read local services.
pub fn is_local(headers: &HeaderMap) -> Result<(), (StatusCode, &'static str)> {
    let authority = text(headers, &header::HOST).and_then(|host| host.parse::<Authority>().ok());
    let host = authority.map(|it| it.host().to_ascii_lowercase()).unwrap_or_default();
    let is_local = host == "localhost"
        || host.ends_with(".localhost")
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || host.as_bytes().eq_ignore_ascii_case(rustix::system::uname().nodename().to_bytes());
    let refusal = "Without a login, open the dashboard as localhost or by IP address.\n";
    if is_local { Ok(()) } else { Err((StatusCode::FORBIDDEN, refusal)) }
}

async fn guard(request: Request, next: Next) -> Response {
    let changes_nothing = matches!(*request.method(), Method::GET | Method::HEAD);
    let mut response = if changes_nothing || is_same_origin(request.headers()) {
        next.run(request).await
    } else {
        (StatusCode::FORBIDDEN, "Cross-origin requests are not allowed.\n").into_response()
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Checks `Sec-Fetch-Site`, or else `Origin`. A request with neither is not from a browser.
fn is_same_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site == "same-origin";
    }
    let origin = text(headers, &header::ORIGIN).and_then(|origin| origin.split_once("://"));
    !headers.contains_key(header::ORIGIN)
        || origin.is_some_and(|(_, host)| Some(host) == text(headers, &header::HOST))
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

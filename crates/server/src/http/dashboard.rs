//! The dashboard's routes and login.
//!
//! Any user who may run `QUORATE STATUS` may see the dashboard. A session stores only credentials,
//! which every request checks again. It therefore ends as soon as its user is removed or disabled,
//! or loses the password or the permission.

use crate::client_tls::ClientAcceptor;
use crate::watch::{Watch, locked};
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::header::{AUTHORIZATION, COOKIE, HOST, RETRY_AFTER, SET_COOKIE, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_base::hex::hex;
use quorate_dashboard::{Attempts, Caller, Sessions, View};
use quorate_node::{Admission, Credentials};
use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

/// Size of a login request's body.
/// At the bound: HTTP 413.
const LOGIN_BYTES_MAX: usize = 4 << 10;

const PROTECTED: &str = "This node is in protected mode: the default user has no password, so only its \
     own machine may see this. Set a password, or start the node with --protected-mode no.\n";

/// The state of the routes that need a login.
pub(super) struct Page {
    watch: Arc<Watch>,
    address: SocketAddr,
    /// Where clients must use TLS, plain HTTP is redirected to `https://`, or refused.
    tls: Option<Arc<ClientAcceptor>>,
    sessions: Mutex<Sessions>,
    /// Held during a check, so that concurrent logins with the right password do not count as failures.
    attempts: tokio::sync::Mutex<Attempts>,
}

#[derive(Deserialize)]
struct Login {
    user: String,
    password: String,
}

#[derive(Serialize)]
struct ViewResponse<'a> {
    /// The logged-in user, if any.
    user: Option<&'a str>,
    #[serde(flatten)]
    view: &'a View,
}

/// An HTTP error and its message.
type Refusal = (StatusCode, String);

/// Builds the routes.
pub(super) fn router(page: Arc<Page>) -> Router {
    let api = Router::new()
        .route("/api/cluster", get(cluster))
        .route("/api/login", post(log_in).layer(DefaultBodyLimit::max(LOGIN_BYTES_MAX)))
        .route("/api/logout", post(log_out))
        .route_layer(from_fn_with_state(Arc::clone(&page), guard_open_node))
        .with_state(Arc::clone(&page));
    quorate_dashboard::site(&[], api).layer(from_fn_with_state(page, insist_on_tls))
}

/// Limits `routes` to the dashboard's users, who log in with HTTP basic authentication.
pub(super) fn protect<S: Clone + Send + Sync + 'static>(
    page: &Arc<Page>,
    routes: Router<S>,
) -> Router<S> {
    routes
        .route_layer(from_fn_with_state(Arc::clone(page), require_login))
        .route_layer(from_fn_with_state(Arc::clone(page), guard_open_node))
        .route_layer(from_fn_with_state(Arc::clone(page), insist_on_tls))
}

/// Keeps a node without a password to its own machine: from other machines in protected mode, and from
/// other sites in this machine's browser. A login makes no difference, since any password would do.
async fn guard_open_node(
    State(page): State<Arc<Page>>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    let is_remote = !caller.address.to_canonical().is_loopback();
    // Browsers always name a host.
    let headers = request.headers();
    let foreign_host =
        quorate_dashboard::is_local(headers).err().filter(|_| headers.contains_key(HOST));
    if is_remote || foreign_host.is_some() {
        // This also waits until a starting node has the users.
        let is_open = page.admits(None).await?;
        let admits_only_local = page.watch.admits_only_local().await.map_err(unavailable)?;
        if is_remote && admits_only_local {
            return Err((StatusCode::FORBIDDEN, PROTECTED.into()));
        }
        if let Some((code, text)) = foreign_host
            && (admits_only_local || is_open && page.address.ip().is_loopback())
        {
            return Err((code, text.into()));
        }
    }
    Ok(next.run(request).await)
}

async fn require_login(
    State(page): State<Arc<Page>>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    let refusal = match basic_login(request.headers()) {
        Some(login) => page.authenticate(caller, &login).await.err(),
        None => match page.admits(None).await {
            Ok(true) => None,
            Ok(false) => {
                Some((StatusCode::UNAUTHORIZED, "Log in to see the status.\n").into_response())
            }
            Err(refusal) => return refusal.into_response(),
        },
    };
    match refusal {
        Some(refusal) => ([(WWW_AUTHENTICATE, "Basic realm=\"Quorate\"")], refusal).into_response(),
        None => next.run(request).await,
    }
}

fn basic_login(headers: &HeaderMap) -> Option<Login> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let text = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (user, password) = text.split_once(':').filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    Some(Login { user: user.into(), password: password.into() })
}

async fn insist_on_tls(
    State(page): State<Arc<Page>>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    if caller.has_tls || page.tls.as_ref().is_none_or(|tls| !tls.is_required_of(caller.address)) {
        return next.run(request).await;
    }
    match request.headers().get(HOST).and_then(|host| host.to_str().ok()) {
        Some(host) if request.uri().path() == "/" => {
            Redirect::temporary(&format!("https://{host}/")).into_response()
        }
        _ => (StatusCode::FORBIDDEN, "This node serves its dashboard only over TLS.\n")
            .into_response(),
    }
}

async fn cluster(
    State(page): State<Arc<Page>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Result<Response, Refusal> {
    let token = page.token(caller, &headers);
    let resume = |token| locked(&page.sessions).resume(page.watch.now_ms(), token);
    let who = token.and_then(resume);
    if !page.admits(who.clone()).await? {
        token.inspect(|token| locked(&page.sessions).end(token));
        return Err((StatusCode::UNAUTHORIZED, "Log in to see this cluster.\n".into()));
    }
    let view = page.watch.view().await.map_err(unavailable)?;
    Ok(Json(ViewResponse { user: who.as_ref().map(Credentials::user), view: &view })
        .into_response())
}

async fn log_in(
    State(page): State<Arc<Page>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    Json(login): Json<Login>,
) -> Result<Response, Refusal> {
    let who = match page.authenticate(caller, &login).await {
        Ok(who) => who,
        Err(refusal) => return Ok(refusal),
    };
    let random = generate::<[u8; 32]>(&SystemRandom::new());
    let random = random.map_err(|_| unavailable("cannot generate a session token".into()))?;
    let token = hex(&random.expose());
    let mut sessions = locked(&page.sessions);
    page.token(caller, &headers).inspect(|old| sessions.end(old));
    sessions.begin(page.watch.now_ms(), &token, who);
    Ok(page.set_cookie(caller, &token))
}

async fn log_out(
    State(page): State<Arc<Page>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Response {
    page.token(caller, &headers).inspect(|token| locked(&page.sessions).end(token));
    page.set_cookie(caller, "")
}

#[expect(clippy::needless_pass_by_value, reason = "it is handed to `map_err`")]
fn unavailable(why: String) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, format!("The node is unavailable: {why}.\n"))
}

impl Page {
    pub(super) fn new(
        watch: Arc<Watch>,
        address: SocketAddr,
        tls: Option<Arc<ClientAcceptor>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            watch,
            address,
            tls,
            sessions: Mutex::default(),
            attempts: tokio::sync::Mutex::default(),
        })
    }

    /// Whether `who`, or else a client without a login, may see the status.
    async fn admits(&self, who: Option<Credentials>) -> Result<bool, Refusal> {
        Ok(self.watch.admission(who).await.map_err(unavailable)? == Admission::Admitted)
    }

    /// Checks a password and the user's right to see the status, and limits the rate of attempts.
    async fn authenticate(&self, caller: Caller, login: &Login) -> Result<Credentials, Response> {
        let mut attempts = self.attempts.lock().await;
        if let Err(wait_ms) = attempts.begin(self.watch.now_ms(), caller.address) {
            let seconds = wait_ms.div_ceil(1_000);
            let text = format!("Too many attempts. Try again in {seconds} s.\n");
            return Err(
                (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, seconds)], text).into_response()
            );
        }
        let user = if login.user.is_empty() { "default" } else { &login.user };
        let who = Credentials::new(user, &login.password);
        let admission = self
            .watch
            .admission(Some(who.clone()))
            .await
            .map_err(|why| unavailable(why).into_response())?;
        if admission == Admission::WrongPassword {
            tracing::warn!(from = %caller.address, "dashboard login failed");
            return Err((StatusCode::UNAUTHORIZED, "Wrong user or password.\n").into_response());
        }
        attempts.succeed(caller.address);
        if admission == Admission::Forbidden {
            let text = "This user may not see the status. It needs the rule +quorate|status.\n";
            return Err((StatusCode::FORBIDDEN, text).into_response());
        }
        Ok(who)
    }

    /// Returns the cookie's name. It includes the port, because browsers scope cookies by host
    /// only.
    fn cookie(&self, caller: Caller) -> String {
        format!("{}quorate-{}", if caller.has_tls { "__Host-" } else { "" }, self.address.port())
    }

    fn token<'a>(&self, caller: Caller, headers: &'a HeaderMap) -> Option<&'a str> {
        let name = self.cookie(caller);
        let lines = headers.get_all(COOKIE).iter().filter_map(|line| line.to_str().ok());
        let mut cookies = lines.flat_map(|line| line.split(';'));
        cookies.find_map(|cookie| cookie.trim().strip_prefix(&name)?.strip_prefix('='))
    }

    /// An empty token removes the cookie.
    fn set_cookie(&self, caller: Caller, token: &str) -> Response {
        let secure = if caller.has_tls { "; Secure" } else { "" };
        let end = if token.is_empty() { "; Max-Age=0" } else { "" };
        let name = self.cookie(caller);
        let cookie = format!("{name}={token}; Path=/; HttpOnly; SameSite=Strict{secure}{end}");
        (StatusCode::NO_CONTENT, [(SET_COOKIE, cookie)]).into_response()
    }
}

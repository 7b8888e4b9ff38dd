//! Protects the local port, which carries the user's credentials, from other local users and from other web pages.
//!
//! A link holds a one-time token in its fragment, and the page exchanges it for the session secret. The secret is not
//! a cookie, because a browser sends cookies to every port of a host: the page stores it under its own origin and
//! sends it in a header. No navigation can carry it, so no response of the cluster is ever rendered as a page.

use crate::browser;
use crate::failure::Failure;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use sha2::{Digest as _, Sha256};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// Receives each link that the user should see.
pub type ShowLink = Box<dyn Fn(&str) + Send + Sync>;

pub struct Guard {
    port: u16,
    session: String,
    tokens: Mutex<Tokens>,
    show_link: ShowLink,
    pub signed_in: watch::Sender<bool>,
}

#[derive(Default)]
struct Tokens {
    shown: Option<String>,
    /// Other users can read this one in the browser's command line, so it is valid only from the user's own sockets.
    launch: Option<String>,
}

fn secret() -> String {
    hex::encode(rand::random::<[u8; 24]>())
}

/// Compares digests, so that the time taken reveals nothing about the secret.
fn is_same(presented: &str, secret: &str) -> bool {
    Sha256::digest(presented) == Sha256::digest(secret)
}

impl Guard {
    pub fn new(port: u16, show_link: ShowLink) -> Guard {
        Guard { port, session: secret(), tokens: Mutex::default(), show_link, signed_in: watch::Sender::new(false) }
    }

    fn link(&self, token: &str) -> String {
        format!("http://127.0.0.1:{}/#token={token}", self.port)
    }

    /// Shows a new link, unless the last one is still unused.
    pub async fn show_link(&self) {
        let mut tokens = self.tokens.lock().await;
        if tokens.shown.is_none() {
            let token = tokens.shown.insert(secret());
            (self.show_link)(&self.link(token));
        }
    }

    pub async fn launch_link(&self) -> String {
        self.link(self.tokens.lock().await.launch.insert(secret()))
    }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// The Host check defeats DNS rebinding. It allows any port, since an SSH tunnel may change that.
fn check_origin(request: &Request) -> Result<(), Failure> {
    let host = header(request.headers(), "host").unwrap_or_default();
    let (name, port) = host.split_once(':').unwrap_or((host, "80"));
    if !["127.0.0.1", "localhost"].contains(&name) || port.parse::<u16>().is_err() {
        return Err(Failure::new(403, "the dashboard is served only as 127.0.0.1 or localhost"));
    }

    // Browsers omit Origin only from a plain GET or HEAD.
    let is_allowed = match header(request.headers(), "origin") {
        Some(origin) => origin.strip_prefix("http://") == Some(host),
        None => request.method().is_safe() && !request.headers().contains_key("upgrade"),
    };
    is_allowed.then_some(()).ok_or_else(|| Failure::new(403, "the request does not come from the dashboard's page"))
}

/// Middleware of every route: checks Host and Origin, and sets the security headers.
pub async fn same_origin(request: Request, next: Next) -> Response {
    let mut response = match check_origin(&request) {
        Ok(()) => next.run(request).await,
        Err(failure) => failure.into_response(),
    };
    for (name, value) in [
        ("content-security-policy", "default-src 'none'; frame-ancestors 'none'; sandbox"),
        ("x-content-type-options", "nosniff"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "same-origin"),
        ("cache-control", "no-store"),
    ] {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Middleware of the routes that use the credentials. A WebSocket cannot set headers, and sends a subprotocol instead.
pub async fn require_session(State(guard): State<Arc<Guard>>, request: Request, next: Next) -> Response {
    let bearer = header(request.headers(), "authorization").and_then(|value| value.strip_prefix("Bearer "));
    let protocols = header(request.headers(), "sec-websocket-protocol").unwrap_or_default();
    let presented = bearer.or_else(|| protocols.split(',').find_map(|name| name.trim().strip_prefix("session.")));
    if presented.is_some_and(|presented| is_same(presented, &guard.session)) {
        return next.run(request).await;
    }
    Failure::new(401, "no session: open the link that `skiff dashboard` printed").into_response()
}

/// Exchanges the one-time token in the body for the session secret.
pub async fn sign_in(
    State(guard): State<Arc<Guard>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    presented: String,
) -> Result<String, Failure> {
    let mut tokens = guard.tokens.lock().await;
    let is_own = || browser::is_own_connection(peer, guard.port);
    let shown = tokens.shown.take_if(|token| is_same(&presented, token));
    let token = shown.or_else(|| tokens.launch.take_if(|token| is_same(&presented, token) && is_own()));
    token.ok_or_else(|| Failure::new(401, "this link was already used, or belongs to an earlier run"))?;
    guard.signed_in.send_replace(true);
    Ok(guard.session.clone())
}

/// Needs no session, because the link appears only in the user's terminal.
pub async fn new_link(State(guard): State<Arc<Guard>>) -> StatusCode {
    guard.show_link().await;
    StatusCode::NO_CONTENT
}

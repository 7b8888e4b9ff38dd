//! Binds the local port and wires the routes to their guards.

use crate::guard::{self, Guard};
use crate::upstream::Upstream;
use crate::{assets, browser, proxy};
use anyhow::Context as _;
use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::{any, get, post};
use axum::serve::ListenerExt as _;
use skiff_client::Api;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::task::JoinSet;

/// Above the API server's own limit, so that its error is the one shown.
const MAX_BODY_BYTES: usize = 8 << 20;

/// A running dashboard, which stops when it is dropped.
pub struct Dashboard {
    guard: Arc<Guard>,
    upstream: Upstream,
    _tasks: JoinSet<()>,
}

impl Dashboard {
    /// Serves the page and the `local` routes on 127.0.0.1. Port 0 selects a free port.
    ///
    /// `show_link` receives a one-time link at once, and another whenever a browser without a session requests one.
    pub async fn start(
        api: Api,
        port: u16,
        local: Router<Upstream>,
        show_link: impl Fn(&str) + Send + Sync + 'static,
    ) -> anyhow::Result<Dashboard> {
        let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.with_context(|| format!("cannot listen on 127.0.0.1:{port}; choose another --port"))?;
        let guard = Arc::new(Guard::new(listener.local_addr()?.port(), Box::new(show_link)));
        let upstream = Upstream::new(api);

        let private = local
            .route("/k8s/{*path}", any(proxy::request))
            .route("/stream/{*path}", get(proxy::websocket))
            .route("/socket/{*path}", get(proxy::websocket))
            .route("/connection", get(proxy::connection))
            .route("/signed-in", get(async || ()))
            .route_layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
            .route_layer(from_fn_with_state(upstream.clone(), proxy::cancel_reads))
            .route_layer(from_fn_with_state(guard.clone(), guard::require_session))
            .with_state(upstream.clone());

        let routes = Router::new()
            .route("/", get(assets::page))
            .route("/{name}", get(assets::file))
            .route("/session", post(guard::sign_in))
            .route("/link", post(guard::new_link))
            .with_state(guard.clone())
            .merge(private)
            .layer(from_fn(guard::same_origin));

        let listener = listener.tap_io(|socket| drop(socket.set_nodelay(true)));
        let serve = axum::serve(listener, routes.into_make_service_with_connect_info::<SocketAddr>());
        let mut tasks = JoinSet::new();
        tasks.spawn(async move { drop(serve.await) });
        tasks.spawn(upstream.clone().monitor());

        guard.show_link().await;
        Ok(Dashboard { guard, upstream, _tasks: tasks })
    }

    /// Calls `load` for new credentials whenever the server rejects the current ones. It never returns.
    pub async fn renew_credentials(&self, load: impl Fn() -> anyhow::Result<Api> + Clone + Send + 'static) {
        self.upstream.clone().renew_credentials(load).await;
    }

    /// Opens the page in the user's browser.
    pub async fn open_browser(&self) -> std::io::Result<()> {
        browser::open(&self.guard.launch_link().await)
    }

    /// Returns once a browser has signed in.
    pub async fn opened(&self) {
        let _ = self.guard.signed_in.subscribe().wait_for(|signed_in| *signed_in).await;
    }
}

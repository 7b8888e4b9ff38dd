//! `skiff web`: a demo HTTP server that responds with its pod, node, version and DNS results. On SIGTERM it serves all
//! established connections before it exits.

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use skiff_json::json;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_util::task::TaskTracker;

/// The listen backlog: Linux's maximum, as Go servers use. Rust's default of 128 is too small for a CPU-starved pod:
/// the kernel drops clients that believe they are connected, and resets them if they retransmit after the pod has
/// exited.
const BACKLOG: u32 = 4096;

/// Run a web server that responds with its pod, node, version and DNS results.
#[derive(clap::Args, Debug)]
pub struct WebArgs {
    /// Listen address
    #[arg(long, default_value = "0.0.0.0:8080")]
    listen: SocketAddr,
    /// Name to resolve for each request to /dns
    #[arg(long, default_value = "web.default.svc.cluster.local")]
    lookup: String,
}

/// Serves until SIGTERM.
pub async fn run(args: WebArgs) -> anyhow::Result<()> {
    let listener = listen(args.listen)?;
    let var = |name: &str| std::env::var(name).unwrap_or_default();
    let identity = Arc::new(json!({"pod": var("POD_NAME"), "node": var("NODE_NAME"), "version": var("VERSION")}));
    let lookup = Arc::new(args.lookup);
    let connections = TaskTracker::new();
    let mut sigterm = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;

    let serve = |stream: TcpStream| {
        let identity = identity.clone();
        let lookup = lookup.clone();
        connections.spawn(async move {
            let service = hyper::service::service_fn(move |request| respond(request, identity.clone(), lookup.clone()));
            let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
        });
    };

    loop {
        tokio::select! {
            _ = sigterm.recv() => break,
            accepted = listener.accept() => if let Ok((stream, _)) = accepted { serve(stream) },
        }
    }

    // Drain the accept queue, because closing the listener would reset those connections. Use the std listener, since
    // Tokio also returns "not ready" just to yield to other tasks.
    let listener = listener.into_std()?;
    while let Ok((stream, _)) = listener.accept() {
        stream.set_nonblocking(true)?;
        serve(TcpStream::from_std(stream)?);
    }

    drop(listener);
    connections.close();
    let _ = tokio::time::timeout(Duration::from_secs(10), connections.wait()).await;
    Ok(())
}

fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

async fn respond(
    request: Request<Incoming>,
    identity: Arc<skiff_json::Value>,
    lookup: Arc<String>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let mut body = (*identity).clone();
    if request.uri().path() == "/dns" {
        let resolved = tokio::net::lookup_host((lookup.as_str(), 80)).await;
        body["dns"] = match resolved {
            Ok(addresses) => json!(addresses.map(|address| address.ip().to_string()).collect::<Vec<_>>()),
            Err(error) => json!({"error": error.to_string()}),
        };
    }
    let response = Response::builder().header("content-type", "application/json").header("connection", "close");
    Ok(response.body(Full::from(format!("{body}\n"))).unwrap_or_default())
}

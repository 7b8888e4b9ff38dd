//! A proxy with one listener, and pods and clients that speak HTTP over whatever stream they are given.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use skiff_ingress::certificates::Pair;
use skiff_ingress::{Backend, Bounds, Ports, Routes, Server, Speaks, Table};
use skiff_routing::{Action, Attachment, Listener, Match, Part, Port, Route, Rule, Share, Target};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

pub async fn soon<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), work).await.expect("it takes for ever")
}

/// What a node is told. All listeners have the port 0, and all rules are attached to each.
#[derive(Clone, Default)]
pub struct Told {
    pub listeners: Vec<Listener>,
    pub rules: Vec<Rule>,
    pub authorities: Vec<(&'static str, String)>,
    /// Of the namespace `d`.
    pub secrets: Vec<(&'static str, Pair)>,
}

/// A Service that is named after the address of its one pod.
pub fn target(pod: SocketAddr) -> Target {
    Target { namespace: "d".into(), service: pod.to_string(), port: Port::Number(80) }
}

pub fn rule(path: &str, pod: SocketAddr) -> Rule {
    let shares = vec![Share { weight: 1, target: Some(target(pod)), ..Share::default() }];
    Rule {
        matches: vec![Match { path: path.into(), ..Match::default() }],
        action: Action { shares, ..Action::default() },
    }
}

impl Told {
    pub fn new(listener: Listener, rule: Rule) -> Told {
        Told { listeners: vec![listener], rules: vec![rule], ..Told::default() }
    }

    fn table(&self, before: &Table) -> Table {
        let attachments = self.listeners.iter().map(|one| Attachment {
            claimed_at: Default::default(),
            port: 0,
            is_udp: one.socket().is_udp,
            listener_host: one.host.clone(),
            hosts: vec![one.host.clone()],
        });
        let route = Route { since: 0, attachments: attachments.collect(), rules: self.rules.clone() };
        let mut parts = vec![Part::Listeners(self.listeners.clone()), Part::Route(route)];
        parts.extend(
            self.authorities.iter().map(|(name, pem)| Part::Authority { name: (*name).into(), pem: pem.clone() }),
        );
        // As they travel.
        let parts: Vec<Part> = serde_json::from_str(&serde_json::to_string(&parts).unwrap()).unwrap();
        let (routes, mut table) = (Arc::new(Routes::new([], &parts)), Table::default());
        let secret = |_: &str, name: &str| Some(self.secrets.iter().find(|one| one.0 == name)?.1.clone());
        (table.certificates, table.routes) = (Arc::new(before.certificates.next(&routes, secret)), routes.clone());
        for target in routes.targets() {
            let backend = Backend { endpoints: vec![target.service.parse().unwrap()], speaks: Speaks::Http1 };
            table.set_backend(target, Some(backend));
        }
        table
    }
}

pub struct World {
    pub port: u16,
    pub server: Server,
    table: watch::Sender<Arc<Table>>,
}

impl World {
    pub async fn new(told: &Told) -> World {
        World::bounded(told, Bounds::default()).await
    }

    pub async fn bounded(told: &Told, bounds: Bounds) -> World {
        let (table, follower) = watch::channel(Arc::new(told.table(&Table::default())));
        let server = Server::start(Ports { http: None, https: None }, bounds, Arc::new(|_| false), follower);
        let mut listening = server.listening();
        let port = soon(listening.wait_for(|now| !now.gateways.ports.is_empty())).await.unwrap().gateways.ports[0].port;
        World { port, server, table }
    }

    /// It holds for the next request.
    pub fn tell(&self, told: &Told) {
        self.table.send_modify(|table| *table = Arc::new(told.table(table)));
    }

    pub async fn connect(&self) -> TcpStream {
        TcpStream::connect(("127.0.0.1", self.port)).await.unwrap()
    }

    pub async fn client(&self) -> Client {
        Client::over(self.connect().await).await
    }
}

pub struct Client(SendRequest<Full<Bytes>>);

impl Client {
    pub async fn over(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Client {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        Client(sender)
    }

    /// None where the connection has ended.
    pub async fn send(&mut self, request: http::request::Builder, body: impl Into<Bytes>) -> Option<Response<String>> {
        let has_host = request.headers_ref().is_some_and(|headers| headers.contains_key("host"));
        let request = if has_host { request } else { request.header("host", "a.x") };
        soon(self.0.ready()).await.ok()?;
        let answer = soon(self.0.send_request(request.body(Full::new(body.into())).unwrap())).await.ok()?;
        let (head, body) = answer.into_parts();
        Some(Response::from_parts(head, String::from_utf8(soon(body.collect()).await.ok()?.to_bytes().into()).ok()?))
    }

    /// The status; 0 where there is none.
    pub async fn get(&mut self, host: &str, path: &str) -> u16 {
        self.send(Request::get(path).header("host", host), "").await.map_or(0, |answer| answer.status().as_u16())
    }
}

/// Answers each request with its version, its URL and the length of its body, and tells `heard` of those that came whole.
pub async fn answer(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    heard: mpsc::UnboundedSender<Request<Bytes>>,
) {
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        let heard = heard.clone();
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await?.to_bytes();
            let said = format!("{:?} {} {}", head.version, head.uri, body.len());
            let _ = heard.send(Request::from_parts(head, body));
            Ok::<_, hyper::Error>(Response::new(Full::<Bytes>::from(said)))
        }
    });
    let server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
    let _ = server.serve_connection(TokioIo::new(stream), service).await;
}

/// A pod that does [`answer`].
pub async fn pod() -> (SocketAddr, mpsc::UnboundedReceiver<Request<Bytes>>) {
    let (listener, (tell, heard)) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), mpsc::unbounded_channel());
    let at = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(stream, tell.clone()));
        }
    });
    (at, heard)
}

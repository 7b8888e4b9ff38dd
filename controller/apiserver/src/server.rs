//! The API server as a whole: made from a store, served on a listener, used from inside.

use crate::admission::AdmissionChain;
use crate::admission::policy::{self};
use crate::admission::{self};
use crate::aggregate::Aggregator;
use crate::aggregate::{self, FRONT_PROXY};
use crate::answer::Answer;
use crate::audit::Audit;
use crate::auth::authenticate::Authenticator;
use crate::auth::authenticate::authenticate;
use crate::auth::authorize::AuthorizerChain;
use crate::auth::impersonate::impersonate;
use crate::auth::rbac::Attributes;
use crate::auth::remote;
use crate::auth::user::UserInfo;
use crate::auth::{authorize, bootstrap};
use crate::bounds::Bounds;
use crate::budget::{self, Budget, Connection};
use crate::call::{Body as CallBody, Call};
use crate::client::Client;
use crate::config::Config;
use crate::context::Context;
use crate::custom::convert::Converter;
use crate::custom::{self, Definitions};
use crate::dispatch::{self, Asked};
use crate::endpoints;
use crate::fairness::{self, Fairness};
use crate::gate::Gate;
use crate::http::media::{self, Offers, Shapes, Wanted};
use crate::http::protobuf;
use crate::http::request::{Query, RequestInfo};
use crate::http::respond;
use crate::kinds::Kinds;
use crate::kubernetes;
use crate::metrics::{self};
use crate::node::NodeConnector;
use crate::notices::Notices;
use crate::outside::Outside;
use crate::reach::Reach;
use crate::received;
use crate::service_ranges::{self, ServiceRanges};
use crate::state::State;
use crate::storage::objects::Objects;
use crate::storage::selected::SelectorCache;
use crate::stream::body;
use crate::sub;
use axum::body::Body;
use axum::response::Response;
use futures_util::future::BoxFuture;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, Method, Request};
use http_body_util::BodyExt;
use skiff_api::asked::Question;
use skiff_api::status::Status;
use skiff_store::Store;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long running requests may go on when the server stops.
const DRAIN_MAX: Duration = Duration::from_secs(2);
/// How long a server that starts waits for objects that it can do without. After an upgrade they are new, and a webhook may refuse them until its own pods run, for which
/// a server must be ready.
const FURTHER_MAX: Duration = Duration::from_secs(10);
/// Answers gRPC requests that come to the same listener.
pub type GrpcService = Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response> + Send + Sync>;

/// The API server. Cheap to clone.
#[derive(Clone)]
pub struct ApiServer {
    pub(crate) state: Arc<State>,
    grpc: Option<GrpcService>,
}

impl ApiServer {
    /// Makes the server and starts what keeps it current. The default namespaces and roles are made in the background;
    /// `/readyz` says when they are there.
    pub fn new(config: Config, store: impl Into<Objects>, nodes: Arc<dyn NodeConnector>) -> anyhow::Result<Self> {
        let context = Arc::new(Context { config, store: store.into() });
        let Context { config, store } = &*context;
        let selected = SelectorCache::default();
        let reach = Reach::new(store.clone(), selected.clone(), config.outside.clone(), nodes);
        let converter = Converter { context: context.clone(), reach: reach.clone(), metrics: Arc::default() };
        let authorizer = Arc::new(AuthorizerChain::start(context.clone(), reach.clone())?);
        let (audit, delivery) = config.audit.as_ref().map(Audit::start).transpose()?.unzip();
        let state = Arc::new(State {
            authenticator: Authenticator::start(context.clone(), reach.clone())?,
            admission: AdmissionChain::start(converter.clone(), authorizer.clone())?,
            aggregator: Arc::new(Aggregator::start(context.clone(), reach.clone())),
            fairness: Fairness::new(config.bounds.requests),
            budget: Budget::new(&config.bounds),
            definitions: Definitions::default(),
            service_ranges: ServiceRanges::default(),
            openapi: endpoints::Hashes::default(),
            reach: reach.clone(),
            metrics: converter.metrics.clone(),
            ready: false.into(),
            context: context.clone(),
            authorizer,
            converter,
            selected,
            audit,
        });
        tokio::spawn(state.selected.clone().follow(store.clone()));
        tokio::spawn(state.definitions.clone().follow(store.clone()));
        tokio::spawn(state.fairness.clone().follow(store.clone()));
        tokio::spawn(state.service_ranges.clone().follow(store.clone()));
        delivery.flatten().into_iter().for_each(|delivery| drop(tokio::spawn(delivery.run(reach.clone()))));
        let server = ApiServer { state, grpc: None };
        server.keep_objects();
        Ok(server)
    }

    /// Starts what writes objects of the server's own: what exists from the start, and what others say of theirs.
    fn keep_objects(&self) {
        let state = &self.state;
        tokio::spawn(prepare(self.clone()));
        let client = self.client(bootstrap::user()).with_manager("kube-apiserver");
        tokio::spawn(custom::keep(client.clone(), state.definitions.clone()));
        tokio::spawn(aggregate::keep_documents(state.aggregator.clone()));
        if let Some(trust) = &state.config.trust {
            tokio::spawn(state.aggregator.front_proxy.clone().introduce(state.store.clone(), trust.clone()));
        }
        tokio::spawn(fairness::keep(client.clone(), state.fairness.clone()));
        tokio::spawn(service_ranges::keep(client.clone(), state.service_ranges.clone()));
        tokio::spawn(aggregate::keep(client));
        let client = self.client(bootstrap::user()).with_manager("kube-controller-manager");
        tokio::spawn(policy::keep(client, state.admission.policies.clone()));
    }

    /// Requests with a gRPC content type go to `grpc`; the certificate's user is in the extensions as
    /// `Option<PeerCertificate>`.
    pub fn with_grpc(self, grpc: GrpcService) -> Self {
        ApiServer { grpc: Some(grpc), ..self }
    }

    /// A user's hand on the API, from inside.
    pub fn client(&self, user: UserInfo) -> Client {
        Client::new(self.state.clone(), user)
    }

    /// A token of a service account that is kept in `secret`, and ends with it or with the account.
    pub fn account_token(&self, secret: &serde_json::Value, account: &str, account_uid: &str) -> String {
        sub::token::kept(&self.state, secret, account, account_uid)
    }

    /// What nodes and pods use now, as far as nodes tell this server.
    pub fn usage(&self) -> skiff_api::usage::Usage {
        self.state.usage()
    }

    /// Asks others what autoscalers need to know; from then on [`ApiServer::usage`] has the answers.
    pub async fn ask(&self, questions: BTreeSet<Question>) {
        let client = self.client(UserInfo::service_account("kube-system", "horizontal-pod-autoscaler", ""));
        aggregate::ask_all(&self.state.aggregator, &client, questions).await;
    }

    /// Forgets all answers: who begins to lead asks anew.
    pub fn forget_answers(&self) {
        self.state.aggregator.answers.write().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// The time and the chance that this server goes by; who acts for it goes by them, too.
    pub fn outside(&self) -> &Outside {
        &self.state.config.outside
    }

    /// For what concerns no object: members, leadership, how far it is.
    pub fn store(&self) -> &Store {
        self.state.store.store()
    }

    pub fn objects(&self) -> &Objects {
        &self.state.store
    }

    /// The kinds that are served.
    pub fn kinds(&self) -> &Kinds {
        self.state.store.kinds()
    }

    /// Whether the default namespaces and roles are there.
    pub fn is_ready(&self) -> bool {
        self.state.ready.load(Ordering::Acquire)
    }

    /// Waits until the default namespaces and roles are there.
    pub async fn ready(&self) {
        while !self.is_ready() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Serves until `shutdown`; with TLS where a configuration is given.
    pub fn serve(
        &self,
        listener: TcpListener,
        tls: Option<Arc<rustls::ServerConfig>>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'_, anyhow::Result<()>> {
        // Boxed, as `handle` is: an `async fn` is compiled anew, with all that it awaits, in each crate that awaits it.
        Box::pin(self.accept(listener, tls, shutdown))
    }

    async fn accept(
        &self,
        listener: TcpListener,
        tls: Option<Arc<rustls::ServerConfig>>,
        shutdown: CancellationToken,
    ) -> anyhow::Result<()> {
        let address = listener.local_addr()?.to_string();
        let acceptor = tls.map(TlsAcceptor::from);
        let connections = TaskTracker::new();
        let gate = Gate::new(&self.state.config.bounds);
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = shutdown.cancelled() => break,
            };
            let (stream, from) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "accepting a connection failed");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            let Some(pass) = gate.enter(from.ip()) else { continue };
            let _ = stream.set_nodelay(true);
            let (server, acceptor, address, shutdown) =
                (self.clone(), acceptor.clone(), address.clone(), shutdown.clone());
            connections.spawn(async move { server.welcome(stream, pass, acceptor, address, shutdown).await });
        }
        connections.close();
        let _ = tokio::time::timeout(DRAIN_MAX, connections.wait()).await;
        Ok(())
    }

    pub(crate) fn bounds(&self) -> &Bounds {
        &self.state.config.bounds
    }

    /// Answers one request. `certificate` is the user of a verified client certificate.
    pub fn handle<'a>(
        &'a self,
        request: Request<Body>,
        certificate: Option<&'a UserInfo>,
        address: &'a str,
    ) -> BoxFuture<'a, Response> {
        Box::pin(self.respond_to(request, certificate, address))
    }

    async fn respond_to(&self, request: Request<Body>, certificate: Option<&UserInfo>, address: &str) -> Response {
        if let Some(grpc) = &self.grpc
            && request.headers().get(CONTENT_TYPE).is_some_and(|t| t.as_bytes().starts_with(b"application/grpc"))
        {
            return grpc(request).await;
        }
        if let Some(service) = self.state.config.beside.as_ref().filter(|service| service.0.has(request.uri().path())) {
            return self.beside(&*service.0, request, certificate).await;
        }
        let began = Instant::now();
        self.state.metrics.begin();
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let info = RequestInfo::parse(request.method().as_str(), request.uri().path(), &query);
        let head = request.method() == Method::HEAD;
        let accept = request.headers().get(ACCEPT).and_then(|v| v.to_str().ok()).unwrap_or_default().to_string();
        let (info, unreadable) = match info {
            Ok(info) => (info, None),
            Err(status) => (RequestInfo::default(), Some(status)),
        };
        let mut told = Notices::of(&self.state, &request, &info);
        let outcome = match (unreadable, self.is_good(request.extensions().get::<PeerCertificate>())) {
            (None, Ok(())) => self.route(request, &info, query, certificate, address, &mut told).await,
            (None, Err(refused)) => Err(refused),
            // Who it is comes first: strangers do not learn which paths there are.
            (Some(status), _) => {
                let known = authenticate(&self.state.authenticator, request.headers(), certificate, "").await;
                Err(known.err().unwrap_or(status))
            }
        };
        let mut response = outcome.unwrap_or_else(|status| {
            let offers = Offers { shapes: Shapes::PlainOnly, protobuf: true };
            let wanted = media::negotiate(&accept, offers).unwrap_or_default();
            respond::status(&told.refused(status), wanted)
        });
        response
            .headers_mut()
            .entry(http::header::CACHE_CONTROL)
            .or_insert(HeaderValue::from_static("no-cache, private"));
        if head {
            *response.body_mut() = Body::empty();
        }
        let (verb, resource) = metrics::labels(&self.state.kinds(), &info);
        self.state.metrics.end(verb, &resource, response.status().as_u16(), began.elapsed());
        told.finish(response)
    }

    /// An answer in the form that is wanted; a long one waits for its part of the memory, and holds it until it was read.
    async fn put(
        &self,
        answer: Answer,
        wanted: Wanted,
        include: &str,
        parts: &mut http::request::Parts,
        told: &mut Notices,
    ) -> Result<Response, Status> {
        let stored = match &answer {
            Answer::List(list) => list.items.bytes(),
            _ => 0,
        };
        if stored <= budget::SMALL_BYTES {
            return Ok(told.see(respond::answer(answer, wanted, include)?).await);
        }
        let connection = parts.extensions.remove::<Connection>().unwrap_or_default();
        let answer = match answer {
            Answer::List(list) if respond::is_spliced(wanted) && !told.want_answer() => {
                let held = self.state.budget.take(respond::own_bytes(&list)).await?;
                let list = match list.items.is_sealed() {
                    true => self.state.budget.make(|| list.open()).await??,
                    false => list.open()?,
                };
                let within = self.bounds().read_within(stored);
                let body = budget::body(respond::pieces(list), held, within, connection);
                return Ok(respond::response(200, "application/json", body));
            }
            other => other,
        };
        let mut held = self.state.budget.take(respond::weight(&answer, wanted)).await?;
        let include = include.to_owned();
        let made = self.state.budget.make(move || respond::answer(answer, wanted, &include)).await??;
        let (head, body) = made.into_parts();
        let bytes = body.collect().await.map_err(Status::internal_error)?.to_bytes();
        told.see_bytes(&bytes);
        // What was parsed is gone; the client may take long to read the rest.
        held.keep(bytes.len());
        let within = self.bounds().read_within(bytes.len());
        Ok(Response::from_parts(head, budget::body(budget::pieces(bytes), held, within, connection)))
    }

    /// Refuses a certificate that was good once: of a node that was removed, say.
    pub(crate) fn is_good(&self, certificate: Option<&PeerCertificate>) -> Result<(), Status> {
        let (Some(certificate), Some(check)) = (certificate, &self.state.config.certificates) else { return Ok(()) };
        (check.check)(&certificate.der).map_err(|why| Status { message: why, ..Status::unauthorized() })
    }

    /// `user`: whose the connection's certificate is, where it is a user's.
    pub(crate) async fn who_asks(
        &self,
        headers: &HeaderMap,
        shown: Option<&PeerCertificate>,
        user: Option<&UserInfo>,
        path: &str,
    ) -> Result<UserInfo, Status> {
        let is_proxy = |peer: &PeerCertificate| {
            self.is_proxy(peer) && skiff_identity::common_name(&peer.der).as_deref() == Some(FRONT_PROXY)
        };
        match remote::read(headers).filter(|_| shown.is_some_and(is_proxy)) {
            Some(told) => Ok(told),
            None => authenticate(&self.state.authenticator, headers, user, path).await,
        }
    }

    /// Whether the certificate is of the front proxies' authority: its name is no user's.
    pub(crate) fn is_proxy(&self, peer: &PeerCertificate) -> bool {
        self.state.config.trust.as_ref().is_some_and(|trust| trust.is_proxy(&peer.der))
    }

    async fn route(
        &self,
        request: Request<Body>,
        info: &RequestInfo,
        query: Query,
        certificate: Option<&UserInfo>,
        address: &str,
        told: &mut Notices,
    ) -> Result<Response, Status> {
        let state = &self.state;
        let user = self.who_asks(request.headers(), request.extensions().get(), certificate, &info.path).await?;
        told.known(&user).await;
        let wanted = Attributes::from(info);
        let other = impersonate(&state.authorizer, &user, request.headers(), &wanted).await?;
        other.iter().for_each(|other| told.acts_as(other));
        let user = other.map_or(user, |other| other.user);
        told.classified(state.fairness.classify(&user, info));
        let decision = authorize::decide(&state.authorizer, &user, &wanted).await?;
        told.decided(&decision);
        authorize::enforce(decision, &user, &wanted)?;
        if info.verb != "watch" && !dispatch::is_connect(info) {
            query.check_timeout()?;
        }
        if let Some(service) = aggregate::who(&state.aggregator, info).await? {
            // It is let in like every other, and has no seat while the other server works, or is silent.
            drop(state.fairness.enter(&user, info).await?);
            return Ok(aggregate::pass(&state.aggregator, &service, &user, request).await);
        }
        let (parts, body) = request.into_parts();
        if !info.is_resource {
            let _seat = state.fairness.enter(&user, info).await?;
            // Whoever asks which kinds there are hears of what was defined before.
            if info.path.starts_with("/apis") || info.path.starts_with("/openapi") {
                state.definitions.reach_local(&state.store).await?;
                state.aggregator.services.reach_local(&state.store).await?;
            }
            let (path, method) = (&info.path, &info.verb);
            let asked = endpoints::Asked { path, method, query: &query, headers: &parts.headers, address };
            return endpoints::answer(state, &asked).await;
        }
        self.resource((parts, body), info, query, user, told).await
    }

    /// Answers a request for a resource, from a user who may ask for it.
    async fn resource(
        &self,
        (mut parts, body): (Parts, Body),
        info: &RequestInfo,
        query: Query,
        user: UserInfo,
        told: &mut Notices,
    ) -> Result<Response, Status> {
        let state = &self.state;
        let text = |name: http::HeaderName| {
            parts.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default().to_string()
        };
        let agent = manager_of(&text(USER_AGENT));
        let accept = text(ACCEPT);
        let content_type = text(CONTENT_TYPE);
        let kinds = match state.kinds() {
            kinds if kinds.by_resource(&info.group, &info.version, &info.resource).is_some() => kinds,
            // It may have been defined a moment ago, through another server.
            _ => {
                state.definitions.reach(&state.store).await?;
                state.kinds()
            }
        };
        if !kinds.has_group(&info.group, &info.version) {
            return Ok(endpoints::not_found_page());
        }
        if dispatch::is_connect(info) {
            let asked = Asked { user, info: info.clone(), query, body: CallBody::Empty, agent, fence: None };
            let mut call = dispatch::call(kinds, asked)?;
            let answer = connect(state, &mut call, parts, body).await;
            told.done(&mut call);
            return answer;
        }
        // The form of the answer is settled before anything is done.
        let kind = kinds.by_resource(&info.group, &info.version, &info.resource);
        let answered_only = info.verb == "create" && kind.as_ref().is_some_and(|kind| !kind.is_stored());
        let offers = Offers {
            shapes: if answered_only { Shapes::PlainOnly } else { Shapes::Objects },
            protobuf: kind.is_some_and(|kind| protobuf::has_kind(&kind)),
        };
        let mut wanted = media::negotiate(&accept, offers).ok_or_else(|| Status::not_acceptable(media::ACCEPTED))?;
        wanted.pretty |= query.flag("pretty");
        let include = query.text("includeObject").to_string();
        let (body, _held) = received::body(body, media::essence(&content_type), &user.name, state).await?;
        let _seat = state.fairness.enter(&user, info).await?;
        let asked = Asked { user, info: info.clone(), query, body, agent, fence: None };
        let mut call = dispatch::call(kinds, asked)?;
        told.listen(&mut call);
        let answer = dispatch::answer(state, &mut call).await;
        told.done(&mut call);
        told.outcome(&answer);
        let answer = self.put(answer?, wanted, &include, &mut parts, told).await?;
        if info.verb == "watch" && body::is_asked(&parts) {
            return body::in_messages(&mut parts, answer, true).await;
        }
        Ok(answer)
    }
}

/// Opens a stream to a container, or a way through a proxy.
async fn connect(state: &State, call: &mut Call, mut parts: Parts, body: Body) -> Result<Response, Status> {
    if call.info.subresource != "proxy" {
        return sub::connect::handle(state, call, &mut parts).await;
    }
    admission::connect(&state.admission, call).await?;
    sub::proxy::handle(state, call, Request::from_parts(parts, body)).await
}

/// The certificate that a client showed, verified by TLS; DER.
#[derive(Clone, Debug)]
pub struct PeerCertificate {
    pub der: Vec<u8>,
}

/// The field manager of a client that does not name one: the first word of its user agent.
fn manager_of(agent: &str) -> String {
    let word = agent.split('/').next().unwrap_or_default();
    let clean: String = word.chars().filter(|c| !c.is_control()).take(128).collect();
    if clean.is_empty() { "unknown".into() } else { clean }
}

/// Makes what every cluster begins with, and keeps the `kubernetes` Service.
async fn prepare(server: ApiServer) {
    let client = server.client(bootstrap::user()).with_manager("kube-apiserver");
    let first = || async {
        bootstrap::run(&client).await?;
        if server.state.config.controllers {
            bootstrap::classes(&client).await?;
        }
        kubernetes::ensure_services(&server.state, &client).await
    };
    until_made(first).await;
    let further = || async {
        fairness::ensure(&client).await?;
        aggregate::register(&client).await?;
        service_ranges::ensure(&client).await
    };
    let mut further = std::pin::pin!(until_made(further));
    let is_made = tokio::time::timeout(FURTHER_MAX, &mut further).await.is_ok();
    let _ = server.state.authorizer.policy.refresh(&server.state.store).await;
    server.state.ready.store(true, Ordering::Release);
    let rest = async {
        if !is_made {
            further.await;
        }
    };
    tokio::join!(rest, kubernetes::follow(server.state.clone()));
}

/// Tries until it succeeds.
async fn until_made<F: Future<Output = Result<(), Status>>>(make: impl Fn() -> F) {
    let mut wait = Duration::from_millis(50);
    while let Err(status) = make().await {
        tracing::debug!(%status, "the cluster's first objects could not be made yet");
        tokio::time::sleep(wait).await;
        wait = (wait * 2).min(Duration::from_secs(2));
    }
}

//! `skiff server`: one process that holds a member of the store, the API, and (while it leads) the controllers and the scheduler.
//!
//! ```text
//!   TLS listener -> API server -> store -> feed -> shared view -> controllers, scheduler (leader only) -> API server
//!                \-> fleet (gRPC from agents) <----------------/
//! ```

mod acme;
mod authority;
mod certify;
mod descriptors;
mod door;
mod drivers;
mod files;
mod firewall;
mod images;
mod join;
mod joins;
mod judge;
mod leader;
mod leave;
mod members;
mod node;
mod node_api;
mod nodes;
mod placer;
mod ranges;
mod renew;
mod reports;
mod revoked;
mod scheduling;
pub(crate) mod sealing;
mod standing;
mod welcome;

use crate::registries::PullArgs;
use anyhow::Context as _;
use skiff_apiserver::{
    AdmissionOptions, ApiServer, AuditOptions, AuthorizerOptions, Bounds, CertificateCheck, Cidr, Config as ApiConfig,
    FRONT_PROXY_KEY, FurtherMetrics, Objects, OwnPaths, Sealing, SignInOptions, TokenSigner, UsageSource, UserInfo,
    feed,
};
use skiff_fleet::{Beats, Board, Calls, Detector, Figures, FleetService, Renewals, Sessions, Whole};
use skiff_identity::{SERVER_NAME, Subject};
use skiff_manager::{Candidate, supervise};
use skiff_reconcile::Settings;
use skiff_store::{PeerPem, PeerTls, Store};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

pub use descriptors::raise as raise_descriptors;
pub use files::Files;
pub use join::write_token;
pub use judge::{JUDGE_EVERY, Judge};
pub use leader::run_without_agents;
pub use placer::{Outcome, Placer, Placing};

/// The issuer of service account tokens: what Kubernetes clients expect inside a cluster.
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// How long a token is good that was made before the cluster: for the machines that are started together with it.
const BOOTSTRAP_TOKEN_LIFE: jiff::SignedDuration = jiff::SignedDuration::from_hours(1);

/// Where the server that leads writes its name.
pub const LEADER_LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/skiff-leader";

/// How a server is started.
#[derive(Clone)]
pub struct Options {
    pub name: String,
    pub data_dir: PathBuf,
    /// Where the API listens.
    pub listen: SocketAddr,
    /// The address at which peers and agents reach this server.
    pub advertise: IpAddr,
    /// `advertise` was not given, so the server follows the machine's address when that changes.
    pub advertise_is_detected: bool,
    pub peer_port: u16,
    /// `host:port` of a server of the cluster to join, and a server's token, which is needed only the first time.
    pub join: Option<(String, Option<String>)>,
    /// Further names and addresses for the API's certificate.
    pub tls_san: Vec<String>,
    pub cluster_cidr: String,
    pub service_cidr: String,
    /// Of a node's part of the pods' addresses: for IPv4 and for IPv6.
    pub node_prefixes: [u8; 2],
    /// Addresses that load balancers may have for themselves.
    pub balancer_pool: Vec<IpAddr>,
    /// Of this machine's node.
    pub network: crate::network_args::NetworkArgs,
    pub token_file: Option<PathBuf>,
    /// Whose tokens are taken beside the cluster's own.
    pub sign_in: SignInOptions,
    /// Who decides what users may do.
    pub authorizers: AuthorizerOptions,
    /// Rules for writes that are in force beside the usual ones.
    pub admission: AdmissionOptions,
    /// How many requests are answered at the same time.
    pub requests: u32,
    /// Who hears of requests, and of which.
    pub audit: Option<AuditOptions>,
    /// Tokens to accept from the start (made with the CA beforehand).
    pub bootstrap_tokens: Vec<String>,
    /// How long after a node is lost its replicas get spares, milliseconds.
    pub eviction_grace_ms: i64,
    /// The failover policy of stateful pods that have no annotation.
    pub stateful_failover: skiff_api::fencing::Failover,
    /// How long the certificates that this server gives out are good.
    pub certificate_life: jiff::SignedDuration,
    pub anonymous: bool,
    /// Run controllers and scheduler when this server leads.
    pub controllers: bool,
    /// Run a node on this machine too.
    pub agent: bool,
    /// Kinds (`resource` or `resource.group`) that are sealed in the store.
    pub sealed: Vec<String>,
    /// How other registries are reached.
    pub registries: PullArgs,
    /// Further names (`host:port`) under which clients know this cluster's own registry of images.
    pub registry_names: Vec<String>,
    /// Most processes and threads in a pod of this machine's node; 0 for no limit.
    pub pod_pids_limit: u64,
    /// Sysctls beyond the safe ones that pods of this machine's node may set.
    pub allowed_unsafe_sysctls: Vec<String>,
    /// Where this machine serves Ingresses.
    pub ingress: skiff_ingress::Ports,
    /// When this machine's node is short of something, and what it does then.
    pub pressure: skiff_pods::PressureConfig,
    /// What else this machine's node is told.
    pub settings: crate::agent::settings::Settings,
}

impl Options {
    /// Where others reach the API of this server.
    fn api_addr(&self) -> String {
        SocketAddr::new(self.advertise, self.listen.port()).to_string()
    }
}

/// What the parts of a server share.
pub(crate) struct Shared {
    pub options: Options,
    pub authority: authority::Authority,
    pub files: Files,
    pub store: Store,
    pub ranges: ranges::Ranges,
    pub images: images::Images,
    /// The keys that seal Secrets, and the store as the API sees it: with them.
    pub sealing: sealing::Keeper,
    pub objects: Objects,
    /// This server's certificate, for when it is a client of its peers.
    pub own: skiff_identity::Own,
    /// The same, towards the other servers' stores.
    pub peer_tls: PeerTls,
    /// Whether joining machines are judged yet: before that, a token may only not have been written.
    pub admits: std::sync::atomic::AtomicBool,
}

impl Shared {
    /// The address of cluster DNS: the tenth of the Services' range.
    fn cluster_dns(&self) -> IpAddr {
        self.ranges.services[0].nth(10)
    }

    /// Where every server's API is.
    fn servers(&self) -> Vec<String> {
        self.store.members().into_iter().map(|m| m.client_addr).filter(|a| !a.is_empty()).collect()
    }
}

/// What a server shows to the other servers' stores, and whom it trusts there.
fn peer_pem(bundle: &str, own: skiff_identity::Pair) -> PeerPem {
    PeerPem { ca: bundle.to_owned(), certificate: own.certificate, key: own.key }
}

/// Runs a server until it is told to stop.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let stop = CancellationToken::new();
    let ranges =
        ranges::Ranges::read(&options.cluster_cidr, &options.service_cidr, options.node_prefixes, options.advertise)?;
    let files = Files::new(options.data_dir.clone())?;
    let listener = listen(options.listen, "the API (is another server running there?)")?;
    listener.set_nonblocking(true)?;
    let peer_listener = listen(SocketAddr::new(options.listen.ip(), options.peer_port), "the other servers")?;
    let subject = subject(&options, ranges.services[0])?;
    let shared = Arc::new(take_part(&options, files, &subject, peer_listener, ranges).await?);
    tokio::spawn(join::report_missing_quorum(shared.store.clone(), shared.files.store()));
    firewall::open(&shared)?;
    let ready_api = tokio::sync::watch::Sender::new(None);
    let agent = options.agent.then(|| tokio::spawn(node::run(shared.clone(), ready_api.subscribe(), stop.clone())));
    let api = start_api(&shared, listener, stop.clone()).await?;
    files_for_people(&shared)?;
    keep_credentials(&shared, &subject);
    let client = api.client(UserInfo::apiserver());
    api.ready().await;
    for token in &options.bootstrap_tokens {
        // A server that cannot write Secrets now (it lacks the key that seals them) serves what it can.
        if let Err(e) = join::accept_token(&client, &token.parse()?, Some(BOOTSTRAP_TOKEN_LIFE)).await {
            tracing::error!("nobody can join with the token of --bootstrap-token: {e:#}");
        }
    }
    shared.admits.store(true, std::sync::atomic::Ordering::Release);
    tracing::info!(
        name = options.name,
        api = options.api_addr(),
        member = format_args!("{:x}", shared.store.id()),
        "this server is ready"
    );
    let (keeping, until) = (shared.clone(), stop.clone());
    tokio::spawn(supervise::forever("images", move || images::keep(keeping.clone(), until.clone())));
    ready_api.send_replace(Some(client));
    tokio::select! {
        () = wait_for_signal(&shared.store) => {}
        () = node::follow_address(&options) => {}
    }
    shared.store.stop().await;
    stop.cancel();
    if let Some(agent) = agent {
        let _ = agent.await;
    }
    Ok(())
}

fn listen(at: SocketAddr, whom: &str) -> anyhow::Result<std::net::TcpListener> {
    std::net::TcpListener::bind(at).with_context(|| format!("listening on {at} for {whom}"))
}

/// Finds out who this server is, joining a cluster if it is to, and starts its member of the store.
async fn take_part(
    options: &Options,
    files: Files,
    subject: &Subject,
    peer_listener: std::net::TcpListener,
    ranges: ranges::Ranges,
) -> anyhow::Result<Shared> {
    let peers = join::prepare(options, &files).await?;
    let authority =
        authority::Authority::load(&files, options.certificate_life).context("reading the cluster's authority")?;
    let own = authority.ca().issue_for(subject, &files.server_key()?).context("making this server's certificate")?;
    let shown = skiff_identity::Own::new(own.clone())?;
    let peer_tls = PeerTls::new(&peer_pem(&authority.bundle(), own), SERVER_NAME)?.with_own_keys();
    let store = Store::start(skiff_store::Config {
        dir: Some(files.store()),
        name: options.name.clone(),
        peer_addr: SocketAddr::new(options.advertise, options.peer_port).to_string(),
        client_addr: options.api_addr(),
        listener: Some(peer_listener),
        tls: Some(peer_tls.clone()),
        join: peers,
        ..Default::default()
    })
    .await?;
    let images = images::Images::open(&options.data_dir.join("server/images"), &options.registries)?;
    let keeper = sealing::Keeper::open(&files)?;
    let sealing = Sealing::new(keeper.ring.clone(), &options.sealed).context("--seal")?.and(authority::STEP);
    // Whoever wants nothing sealed can do without the key that this one would need.
    let sealing = if options.sealed.is_empty() { sealing } else { sealing.and(FRONT_PROXY_KEY) };
    let sealing = sealing.following(keeper.following());
    Ok(Shared {
        options: options.clone(),
        authority,
        files,
        store: store.clone(),
        ranges,
        images,
        sealing: keeper,
        objects: Objects::new(store, sealing),
        own: shown,
        peer_tls,
        admits: false.into(),
    })
}

/// Keys that seal, this server's certificate, and whom it trusts follow the cluster from now on.
fn keep_credentials(shared: &Arc<Shared>, subject: &Subject) {
    let keeping = shared.clone();
    tokio::spawn(supervise::forever("sealing", move || sealing::run(keeping.clone())));
    let (renewing, of) = (shared.clone(), subject.clone());
    tokio::spawn(supervise::forever("certificate", move || renew::run(renewing.clone(), of.clone())));
    let (following, of) = (shared.clone(), subject.clone());
    tokio::spawn(supervise::forever("authority", move || authority::follow(following.clone(), of.clone())));
}

/// How the API is served, as far as the options and the cluster's files say it.
fn api_config(shared: &Shared) -> anyhow::Result<ApiConfig> {
    let (options, api_addr) = (&shared.options, shared.options.api_addr());
    let mut config = ApiConfig::new(Arc::new(TokenSigner::from_pem(ISSUER, &shared.files.token_key()?)?));
    config.token_file = options.token_file.clone();
    config.sign_in = options.sign_in.clone();
    config.authorizers = options.authorizers.clone();
    config.admission = options.admission.clone();
    config.audit = options.audit.clone();
    config.service_cidr = shared.ranges.services[0];
    config.second_service_cidr = shared.ranges.services.get(1).copied();
    config.balancer_pool = options.balancer_pool.clone();
    config.anonymous = options.anonymous;
    config.ca_pem = shared.authority.bundle();
    config.trust = Some(shared.authority.trust().clone());
    // Pods cannot reach a loopback address, and the API refuses one in Endpoints.
    if !options.advertise.is_loopback() {
        config.endpoints = vec![api_addr.parse()?];
    }
    config.advertise = api_addr;
    config.cluster_dns = Some(shared.cluster_dns());
    config.controllers = options.controllers;
    let bounds = Bounds { requests: options.requests, ..Bounds::default() };
    config.bounds = bounds.with_descriptors(descriptors::raise());
    Ok(config)
}

fn controller_settings(shared: &Shared) -> Settings {
    Settings {
        ca: shared.authority.bundle(),
        eviction_grace_ms: shared.options.eviction_grace_ms,
        stateful_failover: shared.options.stateful_failover,
        event_ttl_seconds: 3600,
        balancer_pool: shared.options.balancer_pool.clone(),
        pod_ranges: shared.ranges.pods.clone(),
    }
}

async fn start_api(
    shared: &Arc<Shared>,
    listener: std::net::TcpListener,
    stop: CancellationToken,
) -> anyhow::Result<ApiServer> {
    let options = &shared.options;
    let tls = skiff_identity::server_with(shared.authority.trust(), &shared.own)?;
    let mut config = api_config(shared)?;
    let (view, changes) = skiff_manager::follow(shared.objects.clone());
    let (known, members, trust) = (view.clone(), shared.store.clone(), shared.authority.trust().clone());
    let check = Arc::new(move |der: &[u8]| standing::check(&known, &members, &trust, der));
    let (moment, moments) = tokio::sync::watch::channel(0);
    config.certificates = Some(CertificateCheck { check, moments });
    let (watching, news) = (shared.clone(), changes.clone());
    let counting = move || revoked::count(watching.clone(), news.subscribe(), moment.clone());
    tokio::spawn(supervise::forever("revoked", counting));
    let calls = Arc::new(Calls::default());
    let beats = Arc::new(Beats::new(Detector::default()));
    let figures = Arc::new(Figures::default());
    let known_use = figures.clone();
    config.usage = Some(UsageSource(Arc::new(move || known_use.now())));
    let counted = beats.clone();
    let counts = move || counted.metrics(std::time::Instant::now()) + &supervise::metrics() + &skiff_manager::metrics();
    config.further_metrics = Some(FurtherMetrics(Arc::new(counts)));
    let asked = shared.clone();
    config.beside = Some(images::registry(shared));
    config.own_paths = Some(OwnPaths(Arc::new(move |method, path| {
        let shared = asked.clone();
        Box::pin(async move { sealing::orders::answer(&shared, &method, &path).await })
    })));
    let api = ApiServer::new(config, shared.objects.clone(), Arc::new(nodes::Connector::new(calls.clone())))?;
    let desk = authority::Desk { store: shared.objects.clone(), view: view.clone(), beats: beats.clone() };
    let for_nodes = Arc::new(node_api::NodeClients::new(shared.clone(), api.clone(), desk));
    let board = Board::default();
    let reached = Arc::new(board.reached(view.clone(), beats.clone()));
    let (told, of, all, from, heard) = (board.clone(), view.clone(), whole(shared), changes.clone(), beats.clone());
    let keeping = move || told.clone().keep(of.clone(), all.clone(), from.subscribe(), heard.clone());
    tokio::spawn(supervise::forever("fleet", keeping));
    let (sender, welcome) = tokio::sync::watch::channel(welcome::now(shared));
    let (sender, about) = (Arc::new(sender), shared.clone());
    tokio::spawn(supervise::forever("welcome", move || welcome::keep(about.clone(), sender.clone())));
    let sessions = Sessions { view: view.clone(), board, welcome, api: for_nodes };
    let renewals = Arc::new(Renewals::default());
    let leave = leave::ask(shared, &view, &renewals);
    let fleet = FleetService { sessions, beats: beats.clone(), calls: calls.clone(), figures, leave };
    let api = api.with_grpc(door::open(fleet, shared.store.clone(), shared.authority.trust().clone()));
    let serving = api.clone();
    let listener = tokio::net::TcpListener::from_std(listener)?;
    tokio::spawn(async move {
        if let Err(e) = serving.serve(listener, Some(tls), stop).await {
            tracing::error!("the API's listener ended: {e:#}");
        }
    });
    if options.controllers {
        let settings = controller_settings(shared);
        let (name, bundles) = (options.name.clone(), shared.authority.bundles());
        let candidate = Candidate { reached, name, api: api.clone(), view, changes, settings, bundles };
        tokio::spawn(leader::run(candidate, (beats, renewals), drivers::dial(calls), shared.clone()));
    }
    Ok(api)
}

/// Objects whole, from this server's store.
fn whole(shared: &Shared) -> Arc<Whole> {
    let objects = shared.objects.clone();
    Arc::new(move |object| feed::whole(&objects, &object.resource, &object.key, object.resource_version.parse().ok()?))
}

/// The names and addresses under which clients may find this server's API.
fn subject(options: &Options, service_cidr: Cidr) -> anyhow::Result<Subject> {
    let mut names: Vec<String> =
        ["localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc"].map(String::from).to_vec();
    names.push("kubernetes.default.svc.cluster.local".into());
    names.push(options.name.clone());
    let mut addresses = vec![options.advertise, IpAddr::from(Ipv4Addr::LOCALHOST), service_cidr.nth(1)];
    for san in &options.tls_san {
        match san.parse() {
            Ok(address) => addresses.push(address),
            Err(_) => names.push(san.clone()),
        }
    }
    Ok(Subject::Server { name: options.name.clone(), names, addresses })
}

/// A kubeconfig for the administrator, readable by root only.
pub(crate) fn files_for_people(shared: &Shared) -> anyhow::Result<()> {
    let admin = Subject::User { name: "kubernetes-admin".into(), group: Some("system:masters".into()) };
    let pair = shared.authority.ca().issue(&admin)?;
    let server = format!("https://127.0.0.1:{}", shared.options.listen.port());
    shared
        .files
        .write_secret("admin.kubeconfig", &crate::client::kubeconfig(&server, &shared.authority.bundle(), &pair))
}

async fn wait_for_signal(store: &Store) {
    use tokio::signal::unix::{SignalKind, signal};
    let mut failure = store.failure();
    let (Ok(mut term), Ok(mut int)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt())) else {
        return;
    };
    tokio::select! {
        _ = term.recv() => tracing::info!("stopping"),
        _ = int.recv() => tracing::info!("stopping"),
        // The process goes on no longer than its replica: what supervises it starts it again.
        _ = failure.wait_for(Option::is_some) => {}
    }
}

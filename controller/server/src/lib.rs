//! `skiff server`: one process that holds a member of the store, the API, and (while it leads) the controllers and the scheduler.
//!
//! ```text
//!   TLS listener -> API server -> store -> feed -> shared view -> controllers, scheduler (leader only) -> API server
//!                \-> fleet (gRPC from agents) <----------------/
//! ```

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]
#![allow(clippy::result_large_err, reason = "a Status is created only on failure")]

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
mod options;
mod placer;
mod ranges;
mod renew;
mod reports;
mod revoked;
mod scheduling;
pub mod sealing;
mod shared;
mod standing;
mod welcome;

use anyhow::Context as _;
use skiff_apiserver::{
    ApiServer, Bounds, CertificateCheck, Config as ApiConfig, FRONT_PROXY_KEY, FurtherMetrics, Objects, OwnPaths,
    Sealing, ServiceCidr, TokenSigner, UsageSource, UserInfo, feed,
};
use skiff_daemon::supervise;
use skiff_fleet::{Beats, Board, Calls, Detector, Figures, FleetService, Renewals, Sessions, Whole};
use skiff_identity::{SERVER_NAME, Subject};
use skiff_manager::Candidate;
use skiff_reconcile::Settings;
use skiff_store::{PeerTls, Store};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

pub use descriptors::raise as raise_descriptors;
pub use files::Files;
pub use judge::{JUDGE_EVERY, Judge};
pub use leader::run_without_agents;
pub use options::{HostNetwork, Options, PeerAddresses};
pub use placer::{Outcome, Placer, Placing};
pub(crate) use shared::{Shared, files_for_people};
use shared::{listen, peer_pem};

/// The issuer of service account tokens: what Kubernetes clients expect inside a cluster.
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// How long a token is good that was made before the cluster: for the machines that are started together with it.
const BOOTSTRAP_TOKEN_LIFE: jiff::SignedDuration = jiff::SignedDuration::from_hours(1);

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
    let agent = options
        .agent_flags
        .is_some()
        .then(|| tokio::spawn(node::run(shared.clone(), ready_api.subscribe(), stop.clone())));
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
fn subject(options: &Options, service_cidr: ServiceCidr) -> anyhow::Result<Subject> {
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

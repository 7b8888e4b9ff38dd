//! The server process (`skiff server`): a store member, the API server and, on the leader, the controllers and the
//! scheduler.
//!
//! ```text
//!   TLS listener -> API server -> store -> feed -> shared view -> controllers, scheduler (leader only) -> API server
//!                \-> fleet (gRPC from agents) <----------------/
//! ```

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]
#![allow(clippy::result_large_err, reason = "a Status is created only on failure")]

mod acme;
mod admin;
pub mod backup;
mod boot_clock;
mod ca;
mod cert_check;
mod cluster_id;
mod csr_signer;
mod descriptors;
mod elections;
pub mod encryption;
mod events;
mod failure_detector;
mod fencing;
mod files;
mod firewall;
mod grpc_auth;
pub mod identity;
mod images;
mod join;
mod join_check;
mod join_limiter;
mod kubelet_certificate;
mod leader;
mod manifests;
mod members;
mod node;
mod node_admin;
mod node_api;
mod node_instances;
mod nodes;
mod options;
mod placer;
mod promotion;
mod ranges;
mod renew;
mod reports;
mod revoked;
mod scheduling;
pub mod settings;
mod shared;
mod timeline;
pub mod token_keys;
pub mod upgrade;
mod welcome;

use anyhow::Context as _;
use skiff_apiserver::{
    ApiLimits, ApiServer, CertificateCheck, Config as ApiConfig, EncryptionAtRest, ExtraMetrics, FRONT_PROXY_KEY,
    HeartbeatSource, ObjectStore, ServiceCidr, SkiffPaths, TokenSigner, UsageSource, UserInfo, feed,
};
use skiff_daemon::supervise;
use skiff_fleet::{
    FailureDetector, FleetService, Heartbeats, ObjectLoader, Publisher, Renewals, Sessions, UsageReports,
};
use skiff_identity::{SERVER_NAME, Subject};
use skiff_manager::Candidate;
use skiff_reconcile::Settings;
use skiff_store::{PeerTls, Store};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use tokio_util::sync::CancellationToken;

pub use descriptors::raise as raise_descriptors;
pub use failure_detector::{DETECT_INTERVAL, NodeMonitor, NodeTimeouts};
pub use files::ServerFiles;
pub use join_check::{JoinConflict, check_join};
pub use leader::run_without_agents;
pub use options::{ClusterSettings, HostNetwork, Options, PeerAddresses};
pub use placer::{Placement, PlacementOutcome, Placer};
pub(crate) use shared::{ServerState, write_admin_kubeconfig};
use shared::{listen, peer_pem};

/// The issuer of service account tokens, as in-cluster clients expect it.
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// Lifetime of pre-generated bootstrap tokens, which are for machines that start together with the cluster.
const BOOTSTRAP_TOKEN_TTL: jiff::SignedDuration = jiff::SignedDuration::from_hours(1);

/// Runs a server until it is stopped.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let stop = CancellationToken::new();
    let options = join_check::adopt_settings(options).await?;
    let ranges = ranges::ClusterCidrs::read(
        &options.cluster_cidr,
        &options.service_cidr,
        options.node_prefixes,
        options.advertise,
    )?;
    backup::restored::check_flags(&options)?;
    let files = ServerFiles::new(options.data_dir.clone())?;
    let listener = listen(options.listen, "the API (is another server running there?)")?;
    listener.set_nonblocking(true)?;
    let peer_listener = listen(SocketAddr::new(options.listen.ip(), options.peer_port), "the other servers")?;
    let subject = subject(&options, ranges.services[0])?;
    let shared = Arc::new(start_member(&options, files, &subject, peer_listener, ranges).await?);
    tokio::spawn(join::report_missing_quorum(shared.store.clone(), options.data_dir.clone()));
    firewall::open(&shared)?;
    boot_clock::start(&options.data_dir);
    let ready_api = tokio::sync::watch::Sender::new(None);
    let agent = options
        .agent_flags
        .is_some()
        .then(|| tokio::spawn(node::run(shared.clone(), ready_api.subscribe(), stop.clone())));
    let api = start_api(&shared, listener, stop.clone()).await?;
    write_admin_kubeconfig(&shared)?;
    spawn_credential_tasks(&shared, &subject);
    let serve = async {
        if !become_ready(&shared, &api, &stop).await? {
            tracing::info!("restarting to apply the cluster's settings");
            skiff_daemon::process::request_restart();
            return Ok(());
        }
        ready_api.send_replace(Some(api.client(UserInfo::apiserver())));
        node::follow_address(&options).await;
        anyhow::Ok(())
    };
    // A server without a quorum never becomes ready, and must still stop and recover.
    let is_recovering = tokio::select! {
        () = wait_for_signal(&shared.store) => false,
        () = shared.recovery.notified() => true,
        served = serve => served.map(|()| false)?,
    };
    drop(shared.exit.write().await);
    shared.store.stop().await;
    if is_recovering {
        backup::restored::recover_and_restart(&options).await?;
    }
    stop.cancel();
    drop(ready_api);
    if let Some(agent) = agent {
        let _ = agent.await;
    }
    identity::check_stopped(&options, &shared.files, &shared.store)
}

/// Waits for the API, then accepts joins and starts the tasks that use it. Returns false if the server has outdated
/// settings.
async fn become_ready(shared: &Arc<ServerState>, api: &ApiServer, stop: &CancellationToken) -> anyhow::Result<bool> {
    let (options, client) = (&shared.options, api.client(UserInfo::apiserver()));
    api.ready().await;
    shared.api.get_or_init(|| api.clone());
    for token in &options.bootstrap_tokens {
        // A server that cannot write Secrets, for lack of the encryption key, still serves what it can.
        if let Err(e) = join::accept_token(&client, &token.parse()?, Some(BOOTSTRAP_TOKEN_TTL)).await {
            tracing::error!("the token of --bootstrap-token cannot be used to join: {e:#}");
        }
    }
    if let Err(error) = backup::restored::finish(shared).await {
        tracing::error!("cannot complete the restore; restart this server to try again: {error:#}");
    }
    if !settings::sync::confirm(shared).await? {
        return Ok(false);
    }
    shared.accepts_joins.store(true, std::sync::atomic::Ordering::Release);
    tracing::info!(
        name = options.name,
        api = options.api_addr(),
        member = format_args!("{:x}", shared.store.id()),
        "this server is ready"
    );
    spawn_api_tasks(shared, stop);
    Ok(true)
}

/// Loads or obtains this server's identity, joining a cluster if configured, and starts its store member.
async fn start_member(
    options: &Options,
    files: ServerFiles,
    subject: &Subject,
    peer_listener: std::net::TcpListener,
    ranges: ranges::ClusterCidrs,
) -> anyhow::Result<ServerState> {
    let peers = join::prepare(options, &files).await?;
    let authority = ca::ClusterCa::load(&files, options.certificate_life).context("reading the cluster CA")?;
    let own = authority.ca().issue_for(subject, &files.server_key()?).context("issuing this server's certificate")?;
    let shown = skiff_identity::ReloadableCert::new(own.clone())?;
    let peer_tls = PeerTls::new(&peer_pem(&authority.bundle(), own), SERVER_NAME)?.with_own_keys();
    identity::claim(options, &files, &peer_tls).await?;
    let store = Store::start(skiff_store::Config {
        dir: Some(files.store()),
        name: options.name.clone(),
        peer_addr: SocketAddr::new(options.advertise, options.peer_port).to_string(),
        client_addr: options.api_addr(),
        listener: Some(peer_listener),
        tls: Some(peer_tls.clone()),
        join: peers,
        learner: true,
        contact_host: identity::contact_host(options),
        ..Default::default()
    })
    .await?;
    let elections = elections::Elections::follow(&store);
    let images = images::ServerImages::open(&options.data_dir.join("server/images"), &options.registries)?;
    let keeper = encryption::KeyManager::open(&files)?;
    let sealing = EncryptionAtRest::new(keeper.ring.clone(), &options.sealed)
        .context("--encrypt-resources")?
        .with_prefix(ca::STEP);
    // With encryption disabled, do not require an encryption key just for this entry.
    let sealing = if options.sealed.is_empty() { sealing } else { sealing.with_prefix(FRONT_PROXY_KEY) };
    let sealing = sealing.following(keeper.following());
    Ok(ServerState {
        options: options.clone(),
        authority,
        files,
        store: store.clone(),
        ranges,
        images,
        sealing: keeper,
        objects: ObjectStore::new(store, sealing),
        own: shown,
        peer_tls,
        accepts_joins: false.into(),
        calls: Arc::default(),
        api: OnceLock::new(),
        backups: Default::default(),
        traffic: Arc::new(skiff_fleet::traffic::Traffic::new(jiff::Timestamp::now().as_millisecond())),
        elections,
        recovery: Default::default(),
        exit: Default::default(),
    })
}

/// Starts the tasks that sync encryption keys, this server's certificate and its trusted CAs.
fn spawn_credential_tasks(shared: &Arc<ServerState>, subject: &Subject) {
    let keeping = shared.clone();
    tokio::spawn(supervise::forever("sealing", move || encryption::run(keeping.clone())));
    let (renewing, of) = (shared.clone(), subject.clone());
    tokio::spawn(supervise::forever("certificate", move || renew::run(renewing.clone(), of.clone())));
    let (following, of) = (shared.clone(), subject.clone());
    tokio::spawn(supervise::forever("authority", move || ca::follow(following.clone(), of.clone())));
}

/// Starts the tasks that need the API to be ready.
fn spawn_api_tasks(shared: &Arc<ServerState>, stop: &CancellationToken) {
    let (state, until) = (shared.clone(), stop.clone());
    tokio::spawn(supervise::forever("images", move || images::keep(state.clone(), until.clone())));
    let state = shared.clone();
    tokio::spawn(supervise::forever("manifests", move || manifests::run(state.clone())));
    let state = shared.clone();
    tokio::spawn(supervise::forever("settings", move || settings::sync::follow(state.clone())));
    tokio::spawn(promotion::run(shared.clone()));
    let state = shared.clone();
    tokio::spawn(supervise::forever("token-keys", move || token_keys::run(state.clone())));
    let state = shared.clone();
    tokio::spawn(supervise::forever("backups", move || skiff_daemon::clock::when_trusted(backup::run(state.clone()))));
}

/// Builds the API server configuration from the options and the cluster's files.
fn api_config(shared: &ServerState) -> anyhow::Result<ApiConfig> {
    let (options, api_addr) = (&shared.options, shared.options.api_addr());
    let mut config = ApiConfig::new(Arc::new(TokenSigner::from_keys(ISSUER, &shared.files.token_keys()?)?));
    config.token_file = options.token_file.clone();
    config.authentication = options.authentication.clone();
    config.authorizers = options.authorizers.clone();
    config.admission = options.admission.clone();
    config.audit = options.audit.clone();
    config.service_cidr = shared.ranges.services[0];
    config.second_service_cidr = shared.ranges.services.get(1).copied();
    config.balancer_pool = options.balancer_pool.clone();
    config.anonymous = options.anonymous;
    config.verb_labels = options.verb_labels;
    config.ca_pem = shared.authority.bundle();
    config.trust = Some(shared.authority.trust().clone());
    // Pods cannot reach a loopback address, and the API rejects one in Endpoints.
    if !options.advertise.is_loopback() {
        config.endpoints = vec![api_addr.parse()?];
    }
    config.advertise = api_addr;
    config.cluster_dns = Some(shared.cluster_dns());
    config.controllers = options.controllers;
    let bounds = ApiLimits { requests: options.requests, ..ApiLimits::default() };
    config.limits = bounds.with_descriptors(descriptors::raise());
    Ok(config)
}

fn controller_settings(shared: &ServerState) -> Settings {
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
    shared: &Arc<ServerState>,
    listener: std::net::TcpListener,
    stop: CancellationToken,
) -> anyhow::Result<ApiServer> {
    let options = &shared.options;
    let tls = skiff_identity::server_with(shared.authority.trust(), &shared.own)?;
    let mut config = api_config(shared)?;
    let (view, changes) = skiff_manager::follow(shared.objects.clone());
    let (known, members, trust) = (view.clone(), shared.store.clone(), shared.authority.trust().clone());
    let check = Arc::new(move |der: &[u8]| cert_check::check(&known, &members, &trust, der));
    let (moment, moments) = tokio::sync::watch::channel(0);
    config.certificates = Some(CertificateCheck { check, revocations: moments });
    let (watching, change_feed) = (shared.clone(), changes.clone());
    let counting = move || revoked::watch_revocations(watching.clone(), change_feed.subscribe(), moment.clone());
    tokio::spawn(supervise::forever("revoked", counting));
    let calls = shared.calls.clone();
    let beats = Arc::new(Heartbeats::new(FailureDetector::default()));
    let usage = Arc::new(UsageReports::default());
    add_node_reports(&mut config, shared.clone(), beats.clone(), usage.clone());
    let state = shared.clone();
    config.extra_services = vec![images::registry(shared), admin::service(shared), timeline::service(shared)];
    config.skiff_paths = Some(SkiffPaths(Arc::new(move |method, path| {
        let shared = state.clone();
        Box::pin(async move { encryption::admin::handle(&shared, &method, &path).await })
    })));
    let api = ApiServer::new(config, shared.objects.clone(), Arc::new(nodes::AgentConnector::new(calls.clone())))?;
    let desk = ca::RotationHandler { store: shared.objects.clone(), view: view.clone(), beats: beats.clone() };
    let for_nodes = Arc::new(node_api::NodeClients::new(shared.clone(), api.clone(), desk));
    let board = Publisher::new(object_loader(shared));
    let reached = Arc::new(board.reached(view.clone(), beats.clone()));
    let (registry, of, from, heartbeats) = (board.clone(), view.clone(), changes.clone(), beats.clone());
    let keeping = move || registry.clone().run(of.clone(), from.subscribe(), heartbeats.clone());
    tokio::spawn(supervise::forever("fleet", keeping));
    let (sender, welcome) = tokio::sync::watch::channel(welcome::now(shared));
    let (sender, about) = (Arc::new(sender), shared.clone());
    tokio::spawn(supervise::forever("welcome", move || welcome::publish_changes(about.clone(), sender.clone())));
    let sessions = Sessions { view: view.clone(), fleet_publisher: board, welcome, api: for_nodes };
    let renewals = Arc::new(Renewals::default());
    let fleet = FleetService {
        sessions,
        beats: beats.clone(),
        calls: calls.clone(),
        usage_reports: usage,
        traffic: shared.traffic.clone(),
        renew_lease: fencing::lease_renewer(shared, &view, &renewals),
    };
    let grpc = grpc_auth::grpc_service(fleet, shared.store.clone(), shared.authority.trust().clone());
    let api = api.with_grpc(cluster_id::wrap(grpc, shared.store.clone())?);
    let serving = api.clone();
    let listener = tokio::net::TcpListener::from_std(listener)?;
    tokio::spawn(async move {
        if let Err(e) = serving.serve(listener, Some(tls), stop).await {
            tracing::error!("the API listener failed: {e:#}");
        }
    });
    if options.controllers {
        let settings = controller_settings(shared);
        let (name, bundles) = (options.name.clone(), shared.authority.bundles());
        let candidate = Candidate { reached, name, api: api.clone(), view, changes, settings, bundles };
        tokio::spawn(leader::run(candidate, (beats, renewals), node_admin::dial(calls), shared.clone()));
    }
    Ok(api)
}

/// Connects the API server to the heartbeats, usage reports and metrics that this process holds in memory.
fn add_node_reports(
    config: &mut ApiConfig,
    shared: Arc<ServerState>,
    beats: Arc<Heartbeats>,
    usage: Arc<UsageReports>,
) {
    let known = beats.clone();
    config.usage = Some(UsageSource(Arc::new(move || usage.now())));
    config.heartbeats = Some(HeartbeatSource(Arc::new(move |node| known.silence(node, std::time::Instant::now()))));
    config.extra_metrics = Some(ExtraMetrics(Arc::new(move || {
        let heartbeats = beats.metrics(std::time::Instant::now());
        [heartbeats, supervise::metrics(), skiff_manager::metrics(), placer::metrics(), backup::metrics(&shared)]
            .concat()
    })));
}

/// Returns a loader of full objects from this server's store.
fn object_loader(shared: &ServerState) -> Arc<ObjectLoader> {
    let objects = shared.objects.clone();
    Arc::new(move |object| {
        feed::full_object(&objects, &object.resource, &object.key, object.resource_version.parse().ok()?)
    })
}

/// Returns the certificate subject with all names and addresses of this server's API.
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
        // Exit when the store fails, so that the service manager restarts the process.
        _ = failure.wait_for(Option::is_some) => {}
    }
}

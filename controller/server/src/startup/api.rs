//! Builds a server's API: the Kubernetes API, Skiff's own routes and the agents' gRPC service, on one listener.

use super::descriptors;
use crate::credentials::ca::RotationHandler;
use crate::credentials::cert_check;
use crate::membership::cluster_id;
use crate::nodes::api::NodeClients;
use crate::nodes::streams::AgentConnector;
use crate::nodes::{fencing, grpc_auth, welcome};
use crate::scheduling::placer;
use crate::state::features::Features;
use crate::{ServerState, acme, admin, backup, claims, health, images, storage};
use skiff_apiserver::{
    ApiLimits, ApiServer, CertificateCheck, Config as ApiConfig, ExtraMetrics, HeartbeatSource, Plugins, Service,
    SkiffPaths, TokenSigner, UsageSource,
};
use skiff_daemon::supervise;
use skiff_daemon::tasks::{self, Tasks};
use skiff_fleet::{FleetService, Publisher, Sessions, UsageReports};
use std::sync::Arc;
use std::time::Instant;
use tokio_util::sync::CancellationToken;

/// The issuer of service account tokens, as in-cluster clients expect it.
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

pub(super) fn build(tasks: &Tasks<Arc<Features>>, publisher: &Publisher) -> anyhow::Result<ApiServer> {
    let features = tasks.context();
    let server = &features.server;
    let usage = Arc::new(UsageReports::default());
    let mut config = api_config(server)?;
    add_callbacks(&mut config, features, usage.clone());

    let mut router = admin::routes(features);
    let registry =
        router.add(&features.images, |router| images::registry(&tasks.with(features.images.clone()), router));
    let router = Arc::new(router);
    let extra_services = vec![registry, Service(router.clone())];
    config.skiff_paths = Some(SkiffPaths(Arc::new(move |verb, path| {
        let router = router.clone();
        Box::pin(async move { router.serve_non_resource(&verb, &path).await })
    })));

    let plugins = Plugins {
        authentication: server.options.authentication.clone(),
        authorizers: server.options.authorizers.clone(),
        admission: server.options.admission.clone(),
        audit: server.options.audit.clone(),
        extra_services,
    };
    let nodes = Arc::new(AgentConnector::new(server.calls.clone()));
    let api = ApiServer::with_plugins(config, plugins, server.objects.clone(), nodes)?;

    let fleet = fleet_service(features, &api, publisher, usage);
    let grpc = grpc_auth::grpc_service(fleet, server.store.clone(), server.cluster_ca.trust().clone());
    Ok(api.with_grpc(cluster_id::wrap(grpc, server.store.clone())?))
}

/// Serves until `stop`, and then drains the connections for as long as the result is kept.
pub(super) fn listen(
    server: &ServerState,
    api: &ApiServer,
    listener: std::net::TcpListener,
    stop: CancellationToken,
) -> anyhow::Result<Tasks> {
    let tls = skiff_identity::server_with(server.cluster_ca.trust(), &server.own)?;
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;

    let tasks = Tasks::new(());
    let api = api.clone();
    tasks.spawn_once("api-listener", async move { api.serve(listener, Some(tls), stop).await });
    Ok(tasks)
}

/// Builds the API server configuration from the options and the cluster's files.
fn api_config(server: &ServerState) -> anyhow::Result<ApiConfig> {
    let options = &server.options;
    let api_addr = options.api_addr();

    let mut config = ApiConfig::new(Arc::new(TokenSigner::from_keys(ISSUER, &server.files.token_keys()?)?));
    config.token_file = options.token_file.clone();
    config.service_cidr = server.ranges.services[0];
    config.second_service_cidr = server.ranges.services.get(1).copied();
    config.balancer_pool = options.balancer_pool.clone();
    config.virtual_ip = server.virtual_ip.address.subscribe();
    config.disabled = options.disabled;
    config.anonymous = options.anonymous;
    config.verb_labels = options.verb_labels;
    config.ca_pem = server.cluster_ca.bundle();
    config.trust = Some(server.cluster_ca.trust().clone());

    // Pods cannot reach a loopback address, and the API rejects one in Endpoints.
    if !options.advertise.is_loopback() {
        config.endpoints = vec![api_addr.parse()?];
    }
    config.advertise = api_addr;
    config.cluster_dns = Some(server.cluster_dns());
    config.controllers = options.controllers;

    let limits = ApiLimits { requests: options.requests, ..ApiLimits::default() };
    config.limits = limits.with_descriptors(descriptors::raise());
    Ok(config)
}

/// Connects the API server to the state that this process holds in memory.
fn add_callbacks(config: &mut ApiConfig, features: &Arc<Features>, usage: Arc<UsageReports>) {
    let server = &features.server;
    let state = server.clone();
    let check = Arc::new(move |der: &[u8]| cert_check::check(&state.view, &state.store, state.cluster_ca.trust(), der));
    config.certificates = Some(CertificateCheck { check, revocations: features.credentials.revocations.subscribe() });

    config.port_check = Some(claims::port_check(&features.port_claims));

    config.usage = Some(UsageSource(Arc::new(move || usage.now())));

    let heartbeats = server.heartbeats.clone();
    config.heartbeats = Some(HeartbeatSource(Arc::new(move |node| heartbeats.silence(node, Instant::now()))));

    let features = features.clone();
    config.extra_metrics = Some(ExtraMetrics(Arc::new(move || metrics(&features))));
}

fn metrics(features: &Features) -> String {
    let families = [
        features.server.heartbeats.metrics(Instant::now()),
        supervise::metrics(),
        tasks::metrics(&[]),
        skiff_manager::metrics(),
        placer::metrics(),
        backup::metrics(&features.backups),
        storage::metrics(&features.storage),
        acme::metrics(&features.acme),
        health::metrics(&features.health),
    ];
    families.concat()
}

fn fleet_service(
    features: &Features,
    api: &ApiServer,
    publisher: &Publisher,
    usage_reports: Arc<UsageReports>,
) -> FleetService {
    let server = &features.nodes;

    // An agent can connect before the task that publishes this has run.
    welcome::publish(server);

    let rotation = RotationHandler::of(server);
    let sessions = Sessions {
        view: server.view.clone(),
        fleet_publisher: publisher.clone(),
        welcome: server.welcome.subscribe(),
        api: Arc::new(NodeClients::new(server.clone(), api.clone(), rotation)),
    };

    FleetService {
        sessions,
        beats: server.heartbeats.clone(),
        calls: server.calls.clone(),
        usage_reports,
        traffic: features.timeline.traffic.clone(),
        renew_lease: fencing::lease_renewer(server),
    }
}

//! The order in which a server starts and stops.

mod api;
mod boot_clock;
pub mod descriptors;
mod firewall;
mod member;
pub mod tasks;

use crate::backup::restored;
use crate::config::ranges::ClusterCidrs;
use crate::membership::{embedded_agent, identity, join, join_check};
use crate::settings::local::LocalCopy;
use crate::state::features::Features;
use crate::state::write_admin_kubeconfig;
use crate::{Options, ServerFiles, settings, virtual_ip};
use anyhow::Context as _;
use skiff_apiserver::ApiServer;
use skiff_daemon::tasks::Tasks;
use skiff_store::Store;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Lifetime of pre-generated bootstrap tokens, which are for machines that start together with the cluster.
const BOOTSTRAP_TOKEN_TTL: jiff::SignedDuration = jiff::SignedDuration::from_hours(1);

/// Runs a server until it is stopped.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let options = join_check::adopt_settings(options).await?;
    let ranges =
        ClusterCidrs::read(&options.cluster_cidr, &options.service_cidr, options.node_prefixes, options.advertise)?;
    restored::check_flags(&options)?;

    let files = ServerFiles::new(options.data_dir.clone())?;
    if let Some(ip) = options.virtual_ip.filter(|_| options.join.is_none() && !files.has_cluster()) {
        virtual_ip::setting::check_new(&options, None, ip).await?;
    }

    let listener = listen(options.listen, "the API (is another server running there?)")?;
    let peer_listener = listen(SocketAddr::new(options.listen.ip(), options.peer_port), "the other servers")?;
    let features = Arc::new(member::start(&options, files, peer_listener, ranges).await?);
    let server = features.server.clone();
    firewall::open(&server)?;
    virtual_ip::setting::apply(
        &features.credentials,
        LocalCopy::read(&options.data_dir)?.and_then(|copy| copy.virtual_ip()),
    )?;

    // The tasks stop with the store. The listener stays open for longer, for the last responses.
    let background = Tasks::until(server.store.stop_token(), features.clone());
    let stop_listening = CancellationToken::new();
    let publisher = member::publisher(&server);
    tasks::spawn_at_start(&background, &publisher);
    let api = api::build(&background, &publisher)?;
    let _listening = api::listen(&server, &api, listener, stop_listening.clone())?;
    write_admin_kubeconfig(&server)?;
    tasks::spawn_leadership(&background, &api, &publisher);

    // A server without a quorum never becomes ready, and must still stop and recover.
    let is_recovering = tokio::select! {
        stopped = wait_for_signal(&server.store) => stopped.map(|()| false)?,
        served = serve(&background, &api) => served.map(|()| false)?,
        () = features.backups.recovery.notified() => true,
    };

    virtual_ip::holder::hand_over(&server).await;
    drop(server.exit.write().await);
    server.store.stop().await;
    background.shutdown().await;
    if is_recovering {
        restored::recover_and_restart(&options).await?;
    }

    stop_listening.cancel();
    embedded_agent::stop(&features.embedded_agent).await;
    identity::check_stopped(&options, &server.files, &server.store)
}

fn listen(address: SocketAddr, purpose: &str) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).with_context(|| format!("listening on {address} for {purpose}"))
}

/// Waits for the API, then accepts joins and starts the tasks that use it. Returns when the server must restart.
async fn serve(background: &Tasks<Arc<Features>>, api: &ApiServer) -> anyhow::Result<()> {
    let features = background.context();
    let server = &features.server;
    let options = &server.options;
    api.ready().await;
    server.api.get_or_init(|| api.clone());

    for token in &options.bootstrap_tokens {
        // A server that cannot write Secrets, for lack of the encryption key, still serves what it can.
        if let Err(error) = join::accept_token(&server.client()?, &token.parse()?, Some(BOOTSTRAP_TOKEN_TTL)).await {
            tracing::error!("the token of --bootstrap-token cannot be used to join: {error:#}");
        }
    }
    if let Err(error) = restored::finish(&features.backups).await {
        tracing::error!("cannot complete the restore; restart this server to try again: {error:#}");
    }
    if !settings::sync::confirm(&features.settings).await? {
        tracing::info!("restarting to apply the cluster's settings");
        skiff_daemon::process::request_restart();
        return Ok(());
    }

    server.is_ready.send_replace(true);
    let member = format!("{:x}", server.store.id());
    tracing::info!(name = options.name, api = options.api_addr(), %member, "this server is ready");
    tasks::spawn_when_ready(background);

    embedded_agent::follow_address(options).await;
    Ok(())
}

async fn wait_for_signal(store: &Store) -> std::io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut failure = store.failure();

    tokio::select! {
        _ = terminate.recv() => tracing::info!("stopping"),
        _ = interrupt.recv() => tracing::info!("stopping"),
        // Exit when the store fails, so that the service manager restarts the process.
        _ = failure.wait_for(Option::is_some) => {}
    }
    Ok(())
}

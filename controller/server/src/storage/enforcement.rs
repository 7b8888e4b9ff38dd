//! Enforces the exclusion of a faulty storage machine from the other nodes, since it may not follow orders itself.

use super::{machines, stored};
use crate::ServerState;
use futures_util::future::join_all;
use skiff_apiserver::Client;
use skiff_daemon::tasks::TaskResult;
use skiff_routes::agent::storage::{AVOID, TAKE_OUT};
use skiff_storage::exclusion::{Exclusion, Scope};
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

const TAKE_OUT_RETRY: Duration = Duration::from_millis(250);
/// An OSD is checked this often, in case a late call of its agent has let it in.
const TAKE_OUT_INTERVAL: Duration = Duration::from_secs(5);
/// A node forgets an order after 10 s.
const AVOID_INTERVAL: Duration = Duration::from_secs(2);
const AVOID_TIMEOUT: Duration = Duration::from_secs(1);

/// The first calls may fail, because the monitors work only once the faulty one is out.
pub async fn keep_osd_down(server: &ServerState, mut excluded: watch::Receiver<Option<Exclusion>>) -> TaskResult {
    loop {
        let is_machine = |excluded: &Exclusion| excluded.scope == Scope::Machine;
        let current = excluded.wait_for(|excluded| excluded.as_ref().is_some_and(is_machine)).await?.clone();
        let Some(Exclusion { node, osd, .. }) = current else { continue };

        let pause = match machines::call_others(server, &node, &TAKE_OUT, &osd, 2, Ok).await {
            Ok(()) => TAKE_OUT_INTERVAL,
            Err(error) => {
                tracing::debug!(node, "the OSD of a faulty machine is not taken out yet: {error:#}");
                TAKE_OUT_RETRY
            }
        };
        timeout(pause, excluded.changed()).await.unwrap_or(Ok(()))?;
    }
}

/// Has every node avoid the monitor on the node `avoided`.
pub async fn keep_clients_away(
    server: &ServerState,
    client: &Client,
    mut avoided: watch::Receiver<Option<String>>,
) -> TaskResult {
    loop {
        let current = avoided.wait_for(Option::is_some).await?.clone();
        let Some(node) = &current else { continue };
        let monitors = stored::load(client).await?.map(|(spec, _)| spec.monitors).unwrap_or_default();
        let address = monitors.iter().find(|monitor| monitor.daemon.node == *node).map(|monitor| monitor.address);

        while *avoided.borrow_and_update() == current {
            send_to_all(server, address).await;
            timeout(AVOID_INTERVAL, avoided.changed()).await.unwrap_or(Ok(()))?;
        }
        send_to_all(server, None).await;
    }
}

async fn send_to_all(server: &ServerState, avoided: Option<IpAddr>) {
    let calls = machines::node_names(server).into_iter().map(|node| async move {
        let sent = timeout(AVOID_TIMEOUT, machines::call(server, &node, &AVOID, &avoided)).await;
        if !matches!(sent, Ok(Ok(()))) {
            tracing::debug!(node, ?sent, "a node was not told which monitor to avoid");
        }
    });
    join_all(calls).await;
}

//! Makes a joining server a voter, as the last step of its start.
//!
//! A second voter is needed for every write, so a server that gets its vote and then fails to start stops the cluster.
//! A learner can fail, be stopped or be erased without any effect on the quorum.

use super::embedded_agent;
use crate::ServerState;
use anyhow::{Context as _, ensure};
use skiff_api::kinds;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_proto::fleet as pb;
use skiff_store::MemberChange;
use skiff_types::meta;
use std::sync::Arc;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Until then, it is normal that the server's node is still starting.
const REPORT_AFTER: Duration = Duration::from_secs(30);

/// Completes once this server is a voter. Call it when the API is ready.
pub async fn run(server: Arc<ServerState>) -> TaskResult {
    let store = &server.store;
    let started = Instant::now();

    while store.members().iter().any(|member| member.id == store.id() && member.learner) {
        match promote(&server).await {
            Ok(()) => tracing::info!("this server is now a voter"),
            Err(error) if started.elapsed() > REPORT_AFTER => {
                tasks::report_error(&error.context("this server does not count towards the quorum yet"));
            }
            Err(error) => tracing::trace!("not a voter yet: {error:#}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    Ok(())
}

async fn promote(server: &ServerState) -> anyhow::Result<()> {
    if server.options.agent_flags.is_some() {
        check_node(server).await?;
    }
    Ok(server.store.change_members(MemberChange::Promote(server.store.id())).await?)
}

async fn check_node(server: &ServerState) -> anyhow::Result<()> {
    let name = &server.options.name;
    let nodes = kinds::by_resource("", "v1", "nodes").context("nodes are not served")?;
    let node = server.client()?.find(&nodes, "", name).await?.context("its agent has not joined")?;
    ensure!(embedded_agent::is_own(&server.options, &node)?, "the Node {name} belongs to another machine");

    let conditions = meta::list_at(&node, &["status", "conditions"]);
    let is_ready = conditions.iter().any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    ensure!(is_ready, "its node is not Ready; see `kubectl describe node {name}`");

    // The condition may be from an earlier run. An agent opens streams only once it has started.
    let stream = server.calls.open(name, pb::call::Kind::Http(pb::Http {})).await?;
    stream.cancel_handle.cancel().await;
    Ok(())
}

//! Queries the nodes before `skiff recover`. A server that is only cut off from its peers has no quorum either, and
//! recovering it would create a second cluster.

use crate::ServerState;
use crate::messaging::tunnel;
use anyhow::Context as _;
use skiff_api::status::Status;
use skiff_routes::agent::{ReachedServers, SERVERS};
use skiff_store::{KeyRange, RangeRequest};
use std::time::Duration;

const NODE_KEYS: &str = "/registry/core/nodes/";
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Fails if a node sees a server with a quorum. Otherwise returns the warnings to show before the confirmation.
pub(super) async fn run(server: &ServerState) -> Result<Vec<String>, Status> {
    let range = KeyRange::prefix(NODE_KEYS);
    let request = RangeRequest { range, keys_only: true, serializable: true, ..Default::default() };
    let nodes = server.store.range(request).await.map_err(|error| Status::service_unavailable(error.to_string()))?;

    let mut queries = Vec::new();
    for record in &nodes.kvs {
        let node = String::from_utf8_lossy(&record.key[NODE_KEYS.len()..]).into_owned();
        queries.push(async move {
            let survey = tokio::time::timeout(NODE_TIMEOUT, query(server, &node)).await.context("timed out").flatten();
            let survey = survey.inspect_err(|error| tracing::debug!(node, "cannot query the node: {error:#}"));
            (node, survey.ok())
        });
    }

    let surveys = futures_util::future::join_all(queries).await;
    let others = server.store.members().into_iter().filter(|member| member.id != server.store.id());
    let others: Vec<_> = others.map(|member| member.client_addr).collect();
    evaluate(&surveys, &others, server.store.revision()).map_err(|message| Status::failure(409, "Conflict", message))
}

async fn query(server: &ServerState, node: &str) -> anyhow::Result<ReachedServers> {
    let response = tunnel::request(server, node, &SERVERS, &()).await?;
    Ok(skiff_json::from_slice(&axum::body::to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await?)?)
}

fn evaluate(
    surveys: &[(String, Option<ReachedServers>)],
    others: &[String],
    revision: u64,
) -> Result<Vec<String>, String> {
    let responses = || surveys.iter().filter_map(|(node, survey)| Some((node, survey.as_ref()?)));
    if let Some((node, survey)) = responses().find(|(_, survey)| !survey.serving.is_empty()) {
        return Err(format!(
            "the node {node} reaches servers that have a quorum ({}), so recovering would create a second cluster; \
             nothing was changed. Repair this server's network, or if another server was recovered or restored, stop \
             this one and run `skiff start-empty server`",
            survey.serving.join(", ")
        ));
    }

    let mut warnings = Vec::new();
    for server in others {
        if let Some((node, _)) = responses().find(|(_, survey)| survey.reachable.contains(server)) {
            warnings
                .push(format!("The node {node} reaches the server at {server}. Nodes stay with it until it stops."));
        }
    }

    if let Some((node, _)) = responses().find(|(_, survey)| survey.revision > revision) {
        warnings.push(format!(
            "The node {node} has seen changes that this server lacks. Pods that they created will stop."
        ));
    }

    let silent: Vec<_> = surveys.iter().filter(|(_, survey)| survey.is_none()).map(|(node, _)| node.as_str()).collect();
    if !silent.is_empty() {
        warnings.push(format!(
            "{} of {} nodes could not be queried ({}). If they are running, this machine may be the one that is cut \
             off: run `skiff status` on one of them first.",
            silent.len(),
            surveys.len(),
            silent.join(", ")
        ));
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_is_rejected_while_a_node_sees_a_quorum() {
        let list = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let survey_of = |revision, reachable, serving| {
            Some(ReachedServers { revision, reachable: list(reachable), serving: list(serving) })
        };
        let check = |survey| evaluate(&[("a1".into(), survey)], &list("s2 s3"), 7).map(|warnings| warnings.concat());

        assert_eq!(check(survey_of(7, "s1", "")), Ok(String::new()));
        assert!(check(survey_of(9, "s1 s2 s3", "s2 s3")).unwrap_err().contains("quorum (s2, s3)"));
        assert!(check(survey_of(7, "s1 s2", "")).unwrap().contains("the server at s2"));
        assert!(check(survey_of(8, "s1", "")).unwrap().contains("changes that this server lacks"));
        assert!(check(None).unwrap().contains("1 of 1 nodes could not be queried (a1)"));
    }
}

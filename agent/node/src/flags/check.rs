//! Warns when the Node lacks what `--node-taint` and `--node-label` specify and the node may not set it itself.

use crate::context::Agent;
use crate::requests;
use k8s_openapi::api::core::v1::Taint;
use skiff_daemon::tasks::TaskResult;
use skiff_json::Value;
use skiff_objects::node_labels::is_restricted;
use skiff_objects::taints;
use skiff_types::keys::JOIN_TAINTS;
use skiff_types::meta;
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Compares the flags with the Node once, as soon as a server responds.
pub async fn run(agent: &Agent) -> TaskResult {
    let Agent { options, link, .. } = agent;
    let path = format!("/api/v1/nodes/{}", options.node);
    let node_key = (String::new(), options.node.clone());
    link.tables().wait_for(|tables| tables.nodes.get(&node_key).is_some()).await?;

    let node = loop {
        let response = requests::request(link, "GET", &path, &Value::Null).await;
        if let Some(node) = link.report_round(response.map_err(|error| format!("reading the Node: {error}"))) {
            break node;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };

    for message in differences(&node, &options.taints, &options.labels) {
        tracing::warn!("{message}");
        link.warn("NodeFlagNotApplied", message);
    }
    Ok(())
}

/// A taint that was applied at the join and removed since is no difference: controllers remove startup taints.
fn differences(node: &Value, flag_taints: &[String], labels: &[(String, String)]) -> Vec<String> {
    let name = meta::name(node);
    let join_taints: Vec<_> = meta::annotation(node, JOIN_TAINTS).unwrap_or_default().split(',').collect();
    let actual: Vec<Taint> = skiff_json::from_value(node["spec"]["taints"].clone()).unwrap_or_default();
    let actual: Vec<_> = actual.iter().map(taints::format).collect();

    let missing = flag_taints.iter().filter(|taint| !join_taints.contains(&taint.as_str()) && !actual.contains(taint));
    let missing = missing.map(|taint| {
        format!(
            "--node-taint {taint} is not applied: the node joined without it, or through an older server. \
             Run `kubectl taint --overwrite node {name} {taint}`"
        )
    });

    let dropped = actual.iter().filter(|taint| join_taints.contains(&taint.as_str()) && !flag_taints.contains(taint));
    let dropped = dropped.map(|taint| {
        format!("--node-taint {taint} was dropped, but the Node keeps it. Run `kubectl taint node {name} {taint}-`")
    });

    let denied = labels.iter().filter(|(key, value)| is_restricted(key) && meta::label(node, key) != Some(value));
    let denied = denied.map(|(key, value)| {
        format!(
            "--node-label {key} is not applied: a node may not give itself this label. \
             Run `kubectl label --overwrite node {name} {key}={value}`"
        )
    });

    dropped.chain(missing).chain(denied).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn reports_only_changed_flags_that_the_node_lacks() {
        let check = |joined: Option<&str>, actual: &[&str], wanted: &[&str], expected: &[&str]| {
            let actual: Vec<_> = actual.iter().map(|text| taints::parse(text).unwrap()).collect();
            let node =
                json!({"metadata": {"name": "n", "annotations": {JOIN_TAINTS: joined}}, "spec": {"taints": actual}});
            let wanted: Vec<_> = wanted.iter().map(ToString::to_string).collect();
            let found = differences(&node, &wanted, &[]);

            assert_eq!(found.iter().map(|text| text.split('`').nth(1).unwrap()).collect::<Vec<_>>(), expected);
        };

        let taint = "a=b:NoSchedule";
        check(Some(taint), &[taint], &[taint], &[]);
        check(Some(taint), &[], &[taint], &[]);
        check(None, &[taint], &[taint], &[]);
        check(None, &[taint], &[], &[]);
        check(None, &[], &[taint], &["kubectl taint --overwrite node n a=b:NoSchedule"]);
        check(Some(taint), &[taint], &[], &["kubectl taint node n a=b:NoSchedule-"]);
    }
}

//! Checks that new pods would be admitted and scheduled.

use crate::cluster::object::Object as _;
use crate::cluster::objects::{Objects, REQUESTS_MAX};
use crate::cluster::pod_spec::ServiceSpec as _;
use crate::cluster::workload::{Workload, template};
use crate::project::survey::Survey;
use futures_util::{StreamExt as _, stream};
use skiff_client::kinds::{Pod, PodSpecExt as _, ResourceExt as _, decode};
use skiff_json::{Value, json};
use skiff_objects::messages::Denial;
use skiff_operations::failure::{self, During as _, if_permitted};
use skiff_operations::whatif::WhatIf;
use skiff_scheduler::{NodeEvaluation, Obstacle};
use skiff_types::meta;
use skiff_view::Key;
use std::collections::{BTreeMap, BTreeSet};

/// The number of nodes that a scheduling problem lists.
const NODES_MAX: usize = 5;

pub struct Forecast {
    pub problems: Vec<String>,
    /// By service.
    pub nodes: BTreeMap<String, BTreeSet<String>>,
}

/// Passes the new pods through admission, and through the scheduler without the pods of the `replaced` services.
pub async fn forecast(
    objects: &Objects,
    survey: &Survey,
    workloads: &[&Workload],
    replaced: &[&str],
) -> anyhow::Result<Forecast> {
    let mut chosen = BTreeMap::<String, BTreeSet<String>>::new();
    let mut problems = Vec::new();
    let admissions = stream::iter(workloads).map(|workload| admit(objects, workload)).buffered(REQUESTS_MAX);
    let (pods, cluster) = tokio::join!(admissions.collect::<Vec<_>>(), WhatIf::load(&objects.api));
    let mut admitted = Vec::new();
    for (workload, pod) in workloads.iter().zip(pods) {
        match pod {
            Ok(pod) => admitted.push((workload, decode::<Pod>(&pod), pod)),
            Err(error) => problems.push(format!("{error:#}")),
        }
    }

    // A tenant cannot see the nodes.
    let Some(mut cluster) = if_permitted(cluster)? else { return Ok(Forecast { problems, nodes: chosen }) };
    cluster.remove_pods(|pod| objects.owns(pod) && replaced.contains(&pod.service()))?;

    // Pods with the fewest choices go first.
    let is_bound = |name: &str| {
        let claim = survey.claims.iter().find(|claim| claim.name() == name);
        claim.and_then(|claim| claim.status.as_ref()?.phase.as_deref()) == Some("Bound")
    };
    admitted.sort_by_key(|(_, pod, _)| (!pod.claim_names().any(is_bound), pod.node_selector().is_none()));
    for (workload, _, mut pod) in admitted {
        // A new volume is created wherever its pod goes.
        if let Some(Value::Array(volumes)) = pod["spec"].get_mut("volumes") {
            volumes.retain(|volume| is_bound(meta::str_at(volume, &["persistentVolumeClaim", "claimName"])));
        }

        let replicas = workload.replicas.or(workload.parallelism);
        for index in 0..replicas.unwrap_or(0) {
            let key = Key::new(&objects.api.namespace, format!("{} {index}", workload.service()));
            // Only a pod with a controller may start on a node that has a shortage.
            pod["metadata"]["ownerReferences"] = json!([
                {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": key.name, "uid": key.name, "controller": true}
            ]);
            cluster.add_pod(&key, pod.clone())?;
            let Some(nodes) = cluster.outlooks(&key) else { break };
            if let Some(best) = nodes.iter().find(|node| node.score.is_some()) {
                cluster.place(&key, &best.node)?;
                chosen.entry(workload.service().into()).or_default().insert(best.node.clone());
                continue;
            }

            let listed = &nodes[..nodes.len().min(NODES_MAX)];
            let reasons: Vec<_> =
                listed.iter().map(|node| format!("{}: {}", node.node, node.against.join(", "))).collect();
            let advice = advice(&cluster, &key, &decode(&pod), listed);
            problems.push(format!("{} cannot be scheduled ({}); {advice}", workload.service(), reasons.join("; ")));
            break;
        }
    }
    Ok(Forecast { problems, nodes: chosen })
}

/// The command that gives an unschedulable pod a node.
fn advice(cluster: &WhatIf, key: &Key, pod: &Pod, nodes: &[NodeEvaluation]) -> String {
    let home = |claim| {
        let volume = cluster.view.volume_of(&Key::new(&key.namespace, claim))?;
        let terms = &volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?.node_selector_terms;
        Some((claim, terms.first()?.match_expressions.as_ref()?.first()?.values.as_ref()?.first()?.clone()))
    };
    let homes: Vec<(&str, String)> = pod.claim_names().filter_map(home).collect();
    let needed = pod.selected_node().or(homes.first().map(|(_, node)| node.as_str()));
    let has_obstacle = |obstacle| nodes.iter().any(|node| node.obstacle == Some(obstacle));

    match needed.zip(homes.iter().find(|(_, node)| Some(node.as_str()) != needed)) {
        Some((needed, (claim, node))) => format!(
            "it has to run on {needed}, but its volume {claim} is on {node}: run `skiff volume move {}/{claim} --to {needed}`",
            key.namespace
        ),
        None if has_obstacle(Obstacle::Resources) => "lower its reservations or replicas, or add a node".into(),
        None if has_obstacle(Obstacle::Cordoned) => format!("run `kubectl uncordon {}`", needed.unwrap_or("NODE")),
        None => "check its placement and ports, and the nodes with `skiff get nodes`".into(),
    }
}

/// A pod of the workload, as admission would store it.
async fn admit(objects: &Objects, workload: &Workload) -> failure::Result<Value> {
    let parts = template(workload.json());
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": parts["metadata"], "spec": parts["spec"]});
    pod["metadata"]["generateName"] = format!("{}-", workload.service()).into();
    match objects.create_pod(&pod, true).await {
        // The pods that it replaces still count, and a controller may create what the user may not.
        Err(error)
            if matches!(
                error.request().and_then(skiff_client::Error::denial),
                Some(Denial::QuotaExceeded | Denial::Unauthorized)
            ) =>
        {
            Ok(pod)
        }
        result => result.during(|| format!("the pods of {} would be rejected", workload.service())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_view::Resource;

    #[test]
    fn the_advice_follows_the_schedulers_reason() {
        for (node_spec, cpu, expected) in [
            (json!({}), "2", "lower its reservations"),
            (json!({"unschedulable": true}), "1", "run `kubectl uncordon NODE`"),
            (json!({"taints": [{"key": "k", "effect": "NoSchedule"}]}), "1", "check its placement"),
        ] {
            let status = json!({"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "10"}});
            let node = json!({"metadata": {"name": "a", "uid": "a"}, "spec": node_spec, "status": status});
            let mut cluster = WhatIf::of(vec![(Resource::new("", "v1", "nodes"), node)]).unwrap();

            let key = Key::new("shop", "web");
            let pod = json!({"spec": {"containers": [{"name": "web", "resources": {"requests": {"cpu": cpu}}}]}});
            cluster.add_pod(&key, pod.clone()).unwrap();

            let advice = advice(&cluster, &key, &decode(&pod), &cluster.outlooks(&key).unwrap());
            assert!(advice.starts_with(expected), "{advice}");
        }
    }
}

//! Chooses the architectures of a build, and the nodes to try for each.

use anyhow::ensure;
use skiff_oci::Digest;
use skiff_view::View;
use std::collections::BTreeSet;

/// A label and a taint of nodes.
pub const BUILDER: &str = "skiff.dev/builder";

#[derive(Clone, Debug)]
pub struct Candidate {
    name: String,
    architecture: String,
    /// The administrator's choice.
    is_builder: Option<bool>,
    is_server: bool,
    takes_pods: bool,
}

#[derive(Debug, Default)]
pub struct Plan {
    /// Each architecture with its nodes, best first.
    pub builds: Vec<(String, Vec<String>)>,
    pub left_out: Vec<String>,
}

pub fn survey(view: &View) -> Vec<Candidate> {
    let describe = |node: &k8s_openapi::api::core::v1::Node| {
        let label = |key: &str| node.metadata.labels.as_ref()?.get(key);
        let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        let is_closed = taints.any(|taint| taint.key != BUILDER && taint.effect != "PreferNoSchedule")
            || node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
            || skiff_failover::suspicion::is_suspected(node);

        Some(Candidate {
            name: node.metadata.name.clone()?,
            architecture: label("kubernetes.io/arch")?.clone(),
            is_builder: label(BUILDER).map(|value| value != "false"),
            is_server: label("node-role.kubernetes.io/control-plane").is_some(),
            takes_pods: skiff_reconcile::is_node_ready(node) && !is_closed,
        })
    };
    view.nodes.iter().filter_map(|(_, node)| describe(node)).collect()
}

/// A namespace always gets the same order, so that its builds find their cache. Servers come last.
pub fn plan(mut nodes: Vec<Candidate>, namespace: &str, requested: Option<String>) -> anyhow::Result<Plan> {
    let architectures: BTreeSet<_> = nodes.iter().map(|node| node.architecture.clone()).collect();
    let has_chosen = nodes.iter().any(|node| node.is_builder == Some(true));

    nodes.retain(|node| node.takes_pods && node.is_builder.unwrap_or(!has_chosen));
    ensure!(
        !nodes.is_empty(),
        "no node can build, because each is down, cordoned, tainted, or not chosen by the label {BUILDER}; an \
         administrator sees which with `kubectl get nodes -L {BUILDER}`"
    );
    nodes.sort_by_cached_key(|node| (node.is_server, Digest::of(format!("{namespace}/{}", node.name).as_bytes())));

    let mut plan = Plan::default();
    if let Some(architecture) = requested {
        // Any node can build a Dockerfile that cross-compiles.
        nodes.sort_by_key(|node| node.architecture != architecture);
        plan.builds.push((architecture, nodes.into_iter().map(|node| node.name).collect()));
        return Ok(plan);
    }

    for architecture in architectures {
        let native = nodes.iter().filter(|node| node.architecture == architecture);
        let names: Vec<_> = native.map(|node| node.name.clone()).collect();
        if names.is_empty() {
            plan.left_out.push(architecture);
        } else {
            plan.builds.push((architecture, names));
        }
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chooses_nodes_of_each_architecture() {
        let node = |name: &str| Candidate {
            name: name.into(),
            architecture: if name.contains("pi") { "arm64" } else { "amd64" }.into(),
            is_builder: name.contains(['+', '-']).then(|| name.contains('+')),
            is_server: name.contains("server"),
            takes_pods: !name.contains('!'),
        };
        let cases = [
            ("server agent", None, Some("amd64=agent,server")),
            ("server agent!", None, Some("amd64=server")),
            ("server agent-", None, Some("amd64=server")),
            ("server+ agent", None, Some("amd64=server+")),
            ("server agent+!", None, None),
            ("server pi", None, Some("amd64=server arm64=pi")),
            ("server pi!", None, Some("amd64=server arm64")),
            ("server pi", Some("amd64"), Some("amd64=server,pi")),
        ];

        for (nodes, requested, expected) in cases {
            let planned = plan(nodes.split(' ').map(node).collect(), "shop", requested.map(str::to_owned));
            let text = planned.ok().map(|Plan { builds, left_out }| {
                let builds = builds.iter().map(|(architecture, nodes)| format!("{architecture}={}", nodes.join(",")));
                Vec::from_iter(builds.chain(left_out)).join(" ")
            });
            assert_eq!(text.as_deref(), expected, "{nodes}");
        }
    }
}

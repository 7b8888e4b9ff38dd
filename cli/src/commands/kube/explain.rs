//! `skiff explain pod NAME`: shows how the scheduler filters and scores each node for a pod. It runs the real scheduler
//! locally on the current API state.

use super::names;
use crate::commands::shared::discovery::Discovery;
use crate::commands::shared::whatif::WhatIf;
use crate::commands::shared::{ClusterArgs, print_text};
use anyhow::{Context as _, bail};
use skiff_client::Api;
use skiff_json::Value;
use skiff_scheduler::{NodeEvaluation, Score};
use skiff_view::Key;
use std::fmt::Write as _;
use std::process::ExitCode;

/// Show how the scheduler filters and scores each node for a pod
#[derive(clap::Args, Debug)]
pub struct Options {
    /// pod NAME or pod/NAME
    #[arg(required = true)]
    resource: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let discovery = Discovery::load(&api).await?;
    let (resource, name) = names::resolve_one(&discovery, &options.resource)?;
    if resource.plural != "pods" {
        bail!("only pods are placed on nodes, {} are not: skiff explain pod NAME", resource.plural);
    }
    let key = Key::new(&api.namespace, &name);
    let pod = api.get(&resource.path(Some(&api.namespace), &name)).await?;
    let outlooks = evaluate(&api, &key, &pod).await?;
    print_text(&text(&key, pod["spec"]["nodeName"].as_str(), &outlooks))?;
    Ok(ExitCode::SUCCESS)
}

/// Evaluates each node for `pod` as if it were pending, best node first.
pub(crate) async fn evaluate(api: &Api, key: &Key, pod: &Value) -> anyhow::Result<Vec<NodeEvaluation>> {
    let mut cluster = WhatIf::load(api).await?;
    cluster.unplace(key)?;
    let scheduler = pod["spec"]["schedulerName"].as_str().unwrap_or_default();
    cluster.outlooks(key).with_context(|| {
        format!("pod {key} is not placed by Skiff's scheduler: it has finished, or another one ({scheduler}) places it")
    })
}

fn text(pod: &Key, node: Option<&str>, outlooks: &[NodeEvaluation]) -> String {
    let mut text = match node.filter(|node| !node.is_empty()) {
        Some(node) => format!("Pod {pod} is on {node}. If it were placed now:\n\n"),
        None => format!("Pod {pod} has no node.\n\n"),
    };
    let width = outlooks.iter().map(|o| o.node.len()).max().unwrap_or(0).max(4);
    let scored = outlooks.iter().filter_map(|outlook| Some((outlook, outlook.score?)));
    for (place, (outlook, score)) in scored.enumerate() {
        if place == 0 {
            text.push_str("The first column that differs decides; fewer is better, but for WISHES and IMAGES.\n");
            let _ =
                writeln!(text, "{:width$}  WISHES  TAINTS  CROWDING  SIBLINGS  IN ZONE  LOAD    PODS  IMAGES", "NODE");
        }
        let Score { affinity: wishes, soft_taints, crowding, siblings, neighbours, load, pods, images, .. } = score;
        let load = format!("{}.{} %", load / 10, load % 10);
        let node = &outlook.node;
        let _ = writeln!(
            text,
            "{node:width$}  {:<6}  {soft_taints:<6}  {crowding:<8}  {siblings:<8}  {neighbours:<7}  {load:<6}  {pods:<4}  {}",
            wishes.0, images.0
        );
    }
    let rejected: Vec<_> = outlooks.iter().filter(|outlook| outlook.score.is_none()).collect();
    if !rejected.is_empty() {
        let blank = if text.ends_with("\n\n") { "" } else { "\n" };
        let _ = writeln!(text, "{blank}{:width$}  WHY NOT", "NODE");
    }
    for outlook in rejected {
        let _ = writeln!(text, "{:width$}  {}", outlook.node, outlook.against.join(", "));
    }
    if outlooks.is_empty() {
        text.push_str("There are no nodes.\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use skiff_view::Resource;

    #[test]
    fn prints_one_row_per_node() {
        let node = |name: &str, cpu: &str| json!({"metadata": {"name": name, "uid": name}, "status": {"allocatable": {"cpu": cpu, "memory": "1Gi", "pods": "9"}}});
        let container = json!({"name": "c", "resources": {"requests": {"cpu": "1"}}});
        let pod = json!({"metadata": {"name": "p", "namespace": "d", "uid": "p"},
            "spec": {"schedulerName": "default-scheduler", "containers": [container]}});
        let of = |plural: &str, object: Value| (Resource::new("", "v1", plural), object);
        let mut objects: Vec<_> =
            [("a", "2"), ("b", "8"), ("small", "500m")].map(|(name, cpu)| of("nodes", node(name, cpu))).into();
        objects.push(of("pods", pod));
        let (mut cluster, key) = (WhatIf::of(objects).unwrap(), Key::new("d", "p"));
        cluster.unplace(&key).unwrap();
        let text = text(&key, Some("a"), &cluster.outlooks(&key).unwrap());
        let expect = "Pod d/p is on a. If it were placed now:\n\n\
            The first column that differs decides; fewer is better, but for WISHES and IMAGES.\n\
            NODE   WISHES  TAINTS  CROWDING  SIBLINGS  IN ZONE  LOAD    PODS  IMAGES\n\
            b      0       0       0         0         0        12.5 %  0     0\n\
            a      0       0       0         0         0        50.0 %  0     0\n\
            \n\
            NODE   WHY NOT\n\
            small  Insufficient cpu\n";
        assert_eq!(text, expect);
        assert!(cluster.outlooks(&Key::new("d", "other")).is_none());
    }
}

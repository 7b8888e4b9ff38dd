//! `skiff explain pod NAME`: shows how the scheduler filters and scores each node for a pod. It runs the real scheduler
//! locally on the current API state.

use anyhow::bail;
use skiff_client::kinds::{Pod, PodExt as _};
use skiff_console::print::print_text;
use skiff_console::table::{Column, Table};
use skiff_operations::connection::ClusterArgs;
use skiff_operations::discovery::Discovery;
use skiff_operations::names;
use skiff_operations::placement::evaluate;
use skiff_scheduler::{NodeEvaluation, Score};
use skiff_view::Key;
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
    let pod = api.namespaced::<Pod>(&api.namespace).get(&name).await?;
    let evaluations = evaluate(&api, &key, &pod).await?;
    print_text(&text(&key, pod.node_name(), &evaluations))?;
    Ok(ExitCode::SUCCESS)
}

fn text(pod: &Key, node: Option<&str>, evaluations: &[NodeEvaluation]) -> String {
    let headline = match node.filter(|node| !node.is_empty()) {
        Some(node) => format!("Pod {pod} is on {node}. If it were placed now:\n"),
        None => format!("Pod {pod} has no node.\n"),
    };
    let mut sections = vec![headline];

    // Both tables have the same first column.
    let name_column = Column::AtLeast(evaluations.iter().map(|evaluation| evaluation.node.len()).max().unwrap_or(0));
    let scored: Vec<_> =
        evaluations.iter().filter_map(|evaluation| Some(score_cells(&evaluation.node, evaluation.score?))).collect();
    if !scored.is_empty() {
        let header = ["NODE", "WISHES", "TAINTS", "CROWDING", "SIBLINGS", "IN ZONE", "LOAD", "PODS", "IMAGES"];
        let columns = std::iter::once(name_column).chain([6, 6, 8, 8, 7, 6, 4].map(Column::Fixed));
        let table = Table::new(header).columns(columns).gaps(&[2]).rows(scored).text();
        sections.push(format!(
            "The first column that differs decides; fewer is better, but for WISHES and IMAGES.\n{table}"
        ));
    }

    let rejected = evaluations.iter().filter(|evaluation| evaluation.score.is_none());
    let rejected: Vec<_> =
        rejected.map(|evaluation| [evaluation.node.clone(), evaluation.against.join(", ")]).collect();
    if !rejected.is_empty() {
        sections.push(Table::new(["NODE", "WHY NOT"]).columns([name_column]).gaps(&[2]).rows(rejected).text());
    }

    if evaluations.is_empty() {
        sections.push("There are no nodes.\n".into());
    }
    sections.join("\n")
}

fn score_cells(node: &str, score: Score) -> [String; 9] {
    let Score { affinity, soft_taints, crowding, siblings, neighbours, load, pods, images, .. } = score;
    [
        node.to_owned(),
        affinity.0.to_string(),
        soft_taints.to_string(),
        crowding.to_string(),
        siblings.to_string(),
        neighbours.to_string(),
        format!("{}.{} %", load / 10, load % 10),
        pods.to_string(),
        images.0.to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::Value;
    use skiff_json::json;
    use skiff_operations::whatif::WhatIf;
    use skiff_view::Resource;

    #[test]
    fn prints_one_row_per_node() {
        let node = |name: &str, cpu: &str| json!({"metadata": {"name": name, "uid": name}, "status": {"allocatable": {"cpu": cpu, "memory": "1Gi", "pods": "9"}}});
        let container = json!({"name": "c", "resources": {"requests": {"cpu": "1"}}});
        let pod = json!({"metadata": {"name": "p", "namespace": "d", "uid": "p"},
            "spec": {"schedulerName": "default-scheduler", "containers": [container]}});
        let typed = |plural: &str, object: Value| (Resource::new("", "v1", plural), object);
        let mut objects: Vec<_> =
            [("a", "2"), ("b", "8"), ("small", "500m")].map(|(name, cpu)| typed("nodes", node(name, cpu))).into();

        objects.push(typed("pods", pod));
        let mut cluster = WhatIf::of(objects).unwrap();
        let key = Key::new("d", "p");
        cluster.unplace(&key).unwrap();
        let text = text(&key, Some("a"), &cluster.outlooks(&key).unwrap());
        let expected = "Pod d/p is on a. If it were placed now:\n\n\
            The first column that differs decides; fewer is better, but for WISHES and IMAGES.\n\
            NODE   WISHES  TAINTS  CROWDING  SIBLINGS  IN ZONE  LOAD    PODS  IMAGES\n\
            b      0       0       0         0         0        12.5 %  0     0\n\
            a      0       0       0         0         0        50.0 %  0     0\n\
            \n\
            NODE   WHY NOT\n\
            small  Insufficient cpu\n";

        assert_eq!(text, expected);
        assert!(cluster.outlooks(&Key::new("d", "other")).is_none());
    }
}

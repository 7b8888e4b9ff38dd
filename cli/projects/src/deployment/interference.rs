//! Notices that another command has stopped or replaced a service while its deployment was waiting.
//!
//! `stop`, `kill` and kubectl take no lock, and a workload without pods, or with other ones, can count as ready.

use crate::cluster::object::Object as _;
use crate::cluster::objects::Objects;
use crate::cluster::workload::{Workload, template};
use anyhow::bail;
use skiff_json::Value;

/// `applied` has the workloads that must run, as the server has stored them.
pub async fn ensure_none(objects: &Objects, applied: &[Workload]) -> anyhow::Result<()> {
    let workloads = objects.workloads().await?;

    for workload in applied {
        let live = workloads.iter().find(|live| live.is_version_of(workload));
        if let Some(change) = live.and_then(|live| change(workload, live)) {
            bail!("another command has {change} {} during this one; see `skiff compose ps`", workload.service());
        }
    }
    Ok(())
}

fn change(applied: &Workload, live: &Workload) -> Option<&'static str> {
    // Starting a stopped DaemonSet removes its only node selector.
    let pod = |workload: &Workload| {
        let mut pod = template(workload.json())["spec"].clone();
        pod["nodeSelector"] = Value::Null;
        pod
    };

    if live.is_stopped() || live.is_scaled_to_zero() {
        Some("stopped")
    } else {
        (pod(applied) != pod(live)).then_some("changed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn only_other_pods_or_none_are_an_interference() {
        let workload = |replicas: u32, image: &str| {
            let template = json!({"spec": {"containers": [{"image": image}]}});
            Workload::fixture(json!({"spec": {"replicas": replicas, "template": template}}))
        };

        for (replicas, image, expected) in
            [(1, "new", None), (3, "new", None), (0, "new", Some("stopped")), (1, "old", Some("changed"))]
        {
            assert_eq!(change(&workload(1, "new"), &workload(replicas, image)), expected, "{replicas} {image}");
        }
    }
}

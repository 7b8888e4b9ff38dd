//! What this node tells its servers of its use and its pods', some times a minute.

use super::Kubelet;
use super::figures::Figures;
use super::summary::{Counts, Rates};
use crate::link::Link;
use skiff_proto::fleet as pb;
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(10);
/// A rate needs two looks: the second comes soon.
const FIRST: Duration = Duration::from_secs(2);

/// Looks and tells, as long as the agent runs.
pub async fn tell(kubelet: Kubelet, link: Link) {
    let rates = Rates::default();
    let (mut before_ms, mut wait) = (0, FIRST);
    loop {
        if let Ok(figures) = kubelet.figures().await {
            let rates = rates.of(&figures);
            if before_ms > 0 {
                link.tell_usage(usage(&figures, &rates, figures.at_ms.saturating_sub(before_ms)));
            }
            before_ms = figures.at_ms;
        }
        tokio::time::sleep(std::mem::replace(&mut wait, EVERY)).await;
    }
}

fn usage(figures: &Figures, rates: &Counts, window_ms: u64) -> pb::Usage {
    let pods = figures.pods.iter().map(|pod| {
        let containers = pod.containers.iter().map(|container| {
            let known = rates.get(&format!("{}/{}/{}", pod.uid, container.name, container.started_ms));
            // One that was not there when it was looked last: what it has used since it started.
            let runs_ms = figures.at_ms.saturating_sub(container.started_ms).max(1);
            let since_start = || container.stats.cpu_usage_us.saturating_mul(1_000_000) / runs_ms;
            let cpu_nano = known.copied().unwrap_or_else(since_start);
            let used = pb::Used { cpu_nano, memory_bytes: container.stats.working_set_bytes };
            pb::ContainerUsage { name: container.name.clone(), used: Some(used) }
        });
        let containers = containers.collect();
        pb::PodUsage { namespace: pod.namespace.clone(), name: pod.name.clone(), uid: pod.uid.clone(), containers }
    });
    let node =
        pb::Used { cpu_nano: rates.get("").copied().unwrap_or_default(), memory_bytes: figures.node.working_set_bytes };
    pb::Usage { window_ms, node: Some(node), pods: pods.collect() }
}

#[cfg(test)]
mod tests {
    use super::super::figures::{Container, Pod};
    use super::*;
    use skiff_runtime::Stats;

    #[test]
    fn a_new_container_counts_from_its_start() {
        let figures = |at_ms: u64, cpu_usage_us: u64| {
            let stats = Stats { cpu_usage_us, memory_bytes: 20, working_set_bytes: 10, pids: 3 };
            let containers = vec![Container { name: "main".into(), started_ms: 1_000, stats }];
            let pod =
                Pod { namespace: "d".into(), name: "a".into(), uid: "u".into(), start_ms: 1_000, stats, containers };
            Figures { at_ms, pods: vec![pod], ..Figures::default() }
        };
        let rates = Rates::default();
        let told =
            |figures: &Figures| usage(figures, &rates.of(figures), 10_000).pods[0].containers[0].used.unwrap().cpu_nano;
        assert_eq!(told(&figures(3_000, 1_000_000)), 500_000_000, "half a core for two seconds");
        assert_eq!(told(&figures(13_000, 2_000_000)), 100_000_000);
    }
}

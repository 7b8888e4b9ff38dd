//! `/metrics/resource` and `/metrics` in the Prometheus text format, with the kubelet's metric names.

use super::sample::UsageSample;
use skiff_daemon::metrics::{family, labels, single};
use skiff_identity::ReloadableCert;
use skiff_pods::PodSnapshot;

pub fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

/// Appends the time of measurement to every sample. metrics-server requires it, and `prometheus-client` cannot write
/// it.
fn add_timestamps(text: &str, timestamp_ms: u64) -> String {
    let stamp =
        |line: &str| if line.starts_with('#') { format!("{line}\n") } else { format!("{line} {timestamp_ms}\n") };
    text.lines().map(stamp).collect()
}

/// CPU and memory of the node, its pods and their containers.
pub fn resources(sample: &UsageSample) -> String {
    let pods = sample.pods.iter().map(|pod| (labels(&[("namespace", &pod.namespace), ("pod", &pod.name)]), pod));
    let containers = pods.clone().flat_map(|(pod_labels, pod)| {
        pod.containers
            .iter()
            .map(move |container| ([labels(&[("container", &container.name)]), pod_labels.clone()].concat(), container))
    });

    let cpu = "Cumulative CPU time, in core-seconds";
    let memory = "Working set, in bytes";
    let measured = [
        family(
            "container_cpu_usage_seconds_total",
            cpu,
            containers.clone().map(|(labels, container)| (labels, seconds(container.stats.cpu_usage_us))),
        ),
        family(
            "container_memory_working_set_bytes",
            memory,
            containers.clone().map(|(labels, container)| (labels, container.stats.working_set_bytes as f64)),
        ),
        single("node_cpu_usage_seconds_total", cpu, seconds(sample.node.cpu_usage_us)),
        single("node_memory_working_set_bytes", memory, sample.node.working_set_bytes as f64),
        family(
            "pod_cpu_usage_seconds_total",
            cpu,
            pods.clone().map(|(labels, pod)| (labels, seconds(pod.stats.cpu_usage_us))),
        ),
        family(
            "pod_memory_working_set_bytes",
            memory,
            pods.map(|(labels, pod)| (labels, pod.stats.working_set_bytes as f64)),
        ),
    ];

    let start_times = containers.map(|(labels, container)| (labels, container.started_ms as f64 / 1e3));
    add_timestamps(&measured.concat(), sample.at_ms)
        + &family("container_start_time_seconds", "Start time, in seconds since the epoch", start_times)
        + &single("resource_scrape_error", "1 if a measurement failed", 0.0)
}

/// `/metrics/slis`. The response itself is the result of the only check.
pub fn health() -> String {
    let ping = labels(&[("name", "ping"), ("type", "healthz")]);
    family("kubernetes_healthcheck", "Whether a health check passes", [(ping, 1.0)])
}

/// The remaining lifetimes of the client and the serving certificate.
pub fn certificates([client, server]: &[ReloadableCert; 2]) -> String {
    let gauge = |role: &str, certificate: &ReloadableCert| {
        let ttl_seconds = certificate.pair().seconds_left().unwrap_or_default() as f64;
        single(
            &format!("kubelet_certificate_manager_{role}_ttl_seconds"),
            "Time until the certificate expires",
            ttl_seconds,
        )
    };
    gauge("client", client) + &gauge("server", server)
}

/// The volumes that active pods name, and those of pods in which a container has started.
fn volume_counts(pods: &[((String, String), PodSnapshot)]) -> String {
    let count = |state: &str, is_counted: fn(&PodSnapshot) -> bool| {
        let specs = pods.iter().filter(|(_, pod)| is_counted(pod)).filter_map(|(_, pod)| pod.object.spec.as_ref());
        (labels(&[("state", state)]), specs.flat_map(|spec| spec.volumes.iter().flatten()).count() as f64)
    };
    let has_volumes = |pod: &PodSnapshot| {
        pod.sandbox.is_some() && pod.containers.iter().any(|(_, container)| container.log.is_some())
    };
    let series =
        [count("desired_state_of_world", |pod| !pod.is_terminating), count("actual_state_of_world", has_volumes)];
    family("volume_manager_total_volumes", "Volumes of the node's pods", series)
}

/// The agent's own metrics.
pub fn agent_metrics(node: &str, pods: &[((String, String), PodSnapshot)], response_counts: [u64; 6]) -> String {
    let sandboxes = pods.iter().filter(|(_, pod)| pod.sandbox.is_some()).count() as f64;
    let containers = pods.iter().flat_map(|(_, pod)| &pod.containers);
    let running = containers.filter(|(_, container)| container.running.is_some()).count() as f64;
    let responses = (1..6).map(|class| (labels(&[("status", &format!("{class}xx"))]), response_counts[class] as f64));

    [
        family("kubelet_node_name", "The node's name, always 1", [(labels(&[("node", node)]), 1.0)]),
        single("kubelet_running_pods", "Pods that have a sandbox", sandboxes),
        family(
            "kubelet_running_containers",
            "Containers by state",
            [(labels(&[("container_state", "running")]), running)],
        ),
        volume_counts(pods),
        family("skiff_ingress_answers_total", "Ingress and Gateway responses, by status class", responses),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::super::sample::{ContainerSample, NodeSample, PodSample};
    use super::*;
    use skiff_runtime::Stats;

    #[test]
    fn formats_resource_metrics() {
        let stats = Stats { cpu_usage_us: 1_500_000, memory_bytes: 20, working_set_bytes: 10, pids: 1 };
        let containers = vec![ContainerSample { name: "main".into(), started_ms: 2500, stats }];
        let namespace = "default".into();
        let name = "web".into();
        let uid = "u".into();
        let pods = vec![PodSample { namespace, name, uid, start_ms: 0, stats, containers }];
        let text = resources(&UsageSample { at_ms: 9000, node: NodeSample::default(), pods });

        for line in [
            "# TYPE container_cpu_usage_seconds_total counter",
            "container_cpu_usage_seconds_total{container=\"main\",namespace=\"default\",pod=\"web\"} 1.5 9000",
            "container_memory_working_set_bytes{container=\"main\",namespace=\"default\",pod=\"web\"} 10 9000",
            "container_start_time_seconds{container=\"main\",namespace=\"default\",pod=\"web\"} 2.5",
            "pod_cpu_usage_seconds_total{namespace=\"default\",pod=\"web\"} 1.5 9000",
            "node_cpu_usage_seconds_total 0 9000",
            "resource_scrape_error 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }
}

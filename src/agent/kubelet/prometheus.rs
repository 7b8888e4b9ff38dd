//! `/metrics/resource` and `/metrics`: figures in the Prometheus text format, under the names by which they are collected from kubelets everywhere.

use super::figures::Figures;
use skiff_pods::VisiblePod;
use std::fmt::{Display, Write as _};

/// Writes one metric: its head, and a line for each of its values.
pub struct Family<'a>(&'a mut String, &'static str);

impl<'a> Family<'a> {
    pub fn new(out: &'a mut String, name: &'static str, kind: &str, help: &str) -> Family<'a> {
        let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Family(out, name)
    }

    /// `at_ms`: when it was measured; 0 for the moment of reading.
    pub fn line(&mut self, labels: &[(&str, &str)], value: impl Display, at_ms: u64) {
        let labels: Vec<String> = labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        let at = if at_ms == 0 { String::new() } else { format!(" {at_ms}") };
        let _ = writeln!(self.0, "{}{labels} {value}{at}", self.1);
    }
}

pub fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

/// The format knows these three, and refuses a whole page for any other.
fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

/// CPU and memory of the node, its pods and their containers.
pub fn resources(figures: &Figures) -> String {
    let (mut out, at) = (String::new(), figures.at_ms);
    let containers = || {
        figures.pods.iter().flat_map(|pod| {
            pod.containers.iter().map(move |container| {
                (container, [("container", container.name.as_str()), ("namespace", &pod.namespace), ("pod", &pod.name)])
            })
        })
    };
    let help = "CPU time that the container has used, in seconds of one core";
    let mut family = Family::new(&mut out, "container_cpu_usage_seconds_total", "counter", help);
    containers().for_each(|(c, labels)| family.line(&labels, seconds(c.stats.cpu_usage_us), at));
    let help = "Memory that the container needs now, in bytes";
    let mut family = Family::new(&mut out, "container_memory_working_set_bytes", "gauge", help);
    containers().for_each(|(c, labels)| family.line(&labels, c.stats.working_set_bytes, at));
    let help = "When the container was started, in seconds since the epoch";
    let mut family = Family::new(&mut out, "container_start_time_seconds", "gauge", help);
    containers().for_each(|(c, labels)| family.line(&labels, c.started_ms as f64 / 1e3, 0));
    let help = "CPU time that the node has used, in seconds of one core";
    let mut family = Family::new(&mut out, "node_cpu_usage_seconds_total", "counter", help);
    family.line(&[], seconds(figures.node.cpu_usage_us), at);
    let help = "Memory that the node needs now, in bytes";
    let mut family = Family::new(&mut out, "node_memory_working_set_bytes", "gauge", help);
    family.line(&[], figures.node.working_set_bytes, at);
    let help = "CPU time that the pod has used, in seconds of one core";
    let mut family = Family::new(&mut out, "pod_cpu_usage_seconds_total", "counter", help);
    for pod in &figures.pods {
        family.line(&[("namespace", &pod.namespace), ("pod", &pod.name)], seconds(pod.stats.cpu_usage_us), at);
    }
    let help = "Memory that the pod needs now, in bytes";
    let mut family = Family::new(&mut out, "pod_memory_working_set_bytes", "gauge", help);
    for pod in &figures.pods {
        family.line(&[("namespace", &pod.namespace), ("pod", &pod.name)], pod.stats.working_set_bytes, at);
    }
    Family::new(&mut out, "resource_scrape_error", "gauge", "1 if something could not be measured").line(&[], 0, 0);
    out
}

/// What the agent says of itself.
pub fn own(node: &str, pods: &[((String, String), VisiblePod)], answered: [u64; 6]) -> String {
    let mut out = String::new();
    Family::new(&mut out, "kubelet_node_name", "gauge", "The node's name, always 1").line(&[("node", node)], 1, 0);
    let running = pods.iter().filter(|(_, pod)| pod.made.is_some()).count();
    Family::new(&mut out, "kubelet_running_pods", "gauge", "Pods that have a sandbox").line(&[], running, 0);
    let containers = pods.iter().flat_map(|(_, pod)| &pod.containers);
    let running = containers.filter(|(_, container)| container.running.is_some()).count();
    let mut family = Family::new(&mut out, "kubelet_running_containers", "gauge", "Containers by their state");
    family.line(&[("container_state", "running")], running, 0);
    let help = "Requests to Ingresses and Gateways that this node has answered";
    let mut family = Family::new(&mut out, "skiff_ingress_answers_total", "counter", help);
    for (class, count) in answered.iter().enumerate().skip(1) {
        family.line(&[("status", &format!("{class}xx"))], count, 0);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::super::figures::{Container, Node, Pod};
    use super::*;
    use skiff_runtime::Stats;

    #[test]
    fn the_lines_that_are_collected() {
        let stats = Stats { cpu_usage_us: 1_500_000, memory_bytes: 20, working_set_bytes: 10, pids: 1 };
        let containers = vec![Container { name: "main".into(), started_ms: 2500, stats }];
        let (namespace, name, uid) = ("default".into(), "web".into(), "u".into());
        let pods = vec![Pod { namespace, name, uid, start_ms: 0, stats, containers }];
        let text = resources(&Figures { at_ms: 9000, node: Node::default(), pods });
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

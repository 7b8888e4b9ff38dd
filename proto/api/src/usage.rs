//! What nodes and their pods use, as the nodes tell it: the newest figures alone, stored nowhere. A value, whose copies share what did not change.

use crate::asked::{Answer, Answers, Question};
use crate::meta::{self, format_time};
use crate::object::Key;
use imbl::OrdMap;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::sync::Arc;

/// Figures that are older say nothing of now.
const FRESH: SignedDuration = SignedDuration::from_secs(60);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Used {
    /// Billionths of a core.
    pub cpu_nano: u64,
    /// The working set: what could not be taken back at once.
    pub memory_bytes: u64,
}

/// What a node told.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeUse {
    pub at: Timestamp,
    /// The time over which processor time was counted.
    pub window: SignedDuration,
    pub used: Used,
    pub pods: Vec<PodUse>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct PodUse {
    pub key: Key,
    pub uid: String,
    /// Containers by name.
    pub containers: Vec<(String, Used)>,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    nodes: OrdMap<String, Arc<NodeUse>>,
    /// Which node told of a pod, and the pod's place there.
    pods: OrdMap<Key, (Arc<NodeUse>, usize)>,
    /// What others were asked, who know more than nodes do.
    answers: Answers,
}

impl Usage {
    /// Takes in what a node tells, in place of what it told before.
    pub fn tell(&mut self, node: &str, told: NodeUse) {
        let told = Arc::new(told);
        if let Some(before) = self.nodes.insert(node.to_owned(), told.clone()) {
            for pod in &before.pods {
                if self.pods.get(&pod.key).is_some_and(|(by, _)| Arc::ptr_eq(by, &before)) {
                    self.pods.remove(&pod.key);
                }
            }
        }
        for (at, pod) in told.pods.iter().enumerate() {
            self.pods.insert(pod.key.clone(), (told.clone(), at));
        }
    }

    /// The same, with what others answered.
    pub fn with_answers(self, answers: Answers) -> Usage {
        Usage { answers, ..self }
    }

    /// What was answered to a question; None where it was not asked yet.
    pub fn answer(&self, question: &Question) -> Option<Result<&Answer, &str>> {
        self.answers.get(question).map(|told| told.answer.as_ref().map_err(String::as_str))
    }

    /// Whether a question was asked, after this time if one is given.
    pub fn is_answered(&self, question: &Question, after: Option<Timestamp>) -> bool {
        self.answers.get(question).is_some_and(|told| after.is_none_or(|after| told.at > after))
    }

    /// What a node uses; None where nothing is known of late.
    pub fn node(&self, name: &str, now: Timestamp) -> Option<&NodeUse> {
        self.nodes.get(name).map(|told| &**told).filter(|told| now.duration_since(told.at) < FRESH)
    }

    /// What a pod uses, and who told of it; None where nothing is known of late of the one with this uid.
    pub fn pod(&self, key: &Key, uid: &str, now: Timestamp) -> Option<(&NodeUse, &PodUse)> {
        let (told, at) = self.pods.get(key)?;
        let pod = told.pods.get(*at).filter(|pod| pod.uid == uid)?;
        (now.duration_since(told.at) < FRESH).then_some((told, pod))
    }
}

fn amounts(used: Used) -> Value {
    json!({"cpu": format!("{}n", used.cpu_nano), "memory": format!("{}Ki", used.memory_bytes / 1024)})
}

/// The object of which these are figures, as its metrics name it.
fn shown(object: &Value, told: &NodeUse) -> Value {
    let mut metadata = json!({"name": meta::name(object)});
    for field in ["namespace", "labels"] {
        if let Some(value) = meta::at(object, &["metadata", field]) {
            metadata[field] = value.clone();
        }
    }
    let at = format_time(told.at);
    metadata["creationTimestamp"] = json!(at);
    json!({"metadata": metadata, "timestamp": at, "window": format!("{:.3}s", told.window.as_secs_f64())})
}

/// A NodeMetrics of `metrics.k8s.io/v1beta1`; None where nothing is known of the node.
pub fn node_metrics(node: &Value, usage: &Usage, now: Timestamp) -> Option<Value> {
    let told = usage.node(meta::name(node), now)?;
    let mut object = shown(node, told);
    object["usage"] = amounts(told.used);
    Some(object)
}

/// A PodMetrics of `metrics.k8s.io/v1beta1`; None where nothing is known of the pod.
pub fn pod_metrics(pod: &Value, usage: &Usage, now: Timestamp) -> Option<Value> {
    let key = Key::new(meta::namespace(pod), meta::name(pod));
    let (told, used) = usage.pod(&key, meta::uid(pod), now)?;
    let mut object = shown(pod, told);
    let containers = used.containers.iter().map(|(name, used)| json!({"name": name, "usage": amounts(*used)}));
    object["containers"] = containers.collect();
    Some(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    fn told(second: i64, pods: &[(&str, u64)]) -> NodeUse {
        let pod = |(name, cpu_nano): &(&str, u64)| PodUse {
            key: Key::new("d", *name),
            uid: format!("{name}-uid"),
            containers: vec![("main".into(), Used { cpu_nano: *cpu_nano, memory_bytes: 2048 })],
        };
        let used = Used { cpu_nano: 7, memory_bytes: 4096 };
        NodeUse { at: at(second), window: SignedDuration::from_secs(10), used, pods: pods.iter().map(pod).collect() }
    }

    #[test]
    fn the_newest_figures_count_for_a_minute() {
        let mut usage = Usage::default();
        let cpu = |usage: &Usage, name: &str, second: i64| {
            usage.pod(&Key::new("d", name), &format!("{name}-uid"), at(second)).map(|(_, p)| p.containers[0].1.cpu_nano)
        };
        usage.tell("n1", told(100, &[("a", 1), ("b", 2)]));
        let earlier = usage.clone();
        usage.tell("n1", told(110, &[("b", 3)]));
        assert_eq!((cpu(&usage, "a", 111), cpu(&usage, "b", 111), cpu(&usage, "b", 170)), (None, Some(3), None));
        assert_eq!(cpu(&earlier, "a", 111), Some(1), "a copy stays as it was");
        // It moved, and its old node has not noticed yet.
        usage.tell("n2", told(111, &[("b", 4)]));
        usage.tell("n1", told(112, &[]));
        assert_eq!(cpu(&usage, "b", 113), Some(4));
        assert!(usage.pod(&Key::new("d", "b"), "another", at(113)).is_none());
    }

    #[test]
    fn figures_as_the_metrics_api_has_them() {
        let mut usage = Usage::default();
        usage.tell("n1", told(0, &[("a", 1_500_000)]));
        let pod = json!({"metadata": {"name": "a", "namespace": "d", "uid": "a-uid", "labels": {"app": "x"}}});
        let shown = pod_metrics(&pod, &usage, at(1)).expect("figures");
        assert_eq!(shown["containers"], json!([{"name": "main", "usage": {"cpu": "1500000n", "memory": "2Ki"}}]));
        assert_eq!((&shown["window"], &shown["metadata"]["labels"]), (&json!("10.000s"), &json!({"app": "x"})));
        let node = node_metrics(&json!({"metadata": {"name": "n1"}}), &usage, at(1)).expect("figures");
        assert_eq!(node["usage"], json!({"cpu": "7n", "memory": "4Ki"}));
        assert_eq!(node_metrics(&json!({"metadata": {"name": "n2"}}), &usage, at(1)), None);
    }
}

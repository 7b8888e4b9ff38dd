//! Seeded random sequences of changes and decisions. Nodes and pods are added, changed and removed, bindings succeed,
//! fail or are observed late, and changes are missed. After each step the incremental state must equal a rebuilt one,
//! and each decision must pass the [`super::oracle`].
//!
//! `SKIFF_SEED` replays one sequence, and `SKIFF_SEQUENCES` sets how many are run.

use super::*;
use skiff_test_support::Random;
use std::collections::BTreeMap;

struct Sim {
    random: Random,
    view: View,
    pods: BTreeMap<Key, Value>,
    nodes: BTreeMap<Key, Value>,
    /// Changes not yet delivered to the scheduler.
    changes: Vec<Change>,
    /// Bindings in flight.
    bindings: Vec<(Key, String, String)>,
    scheduler: Scheduler,
    now: Duration,
    created: u64,
    placed: usize,
}

impl Sim {
    fn set(&mut self, resource: &str, key: &Key, object: Option<Value>) {
        let text = object.as_ref().map(Value::to_string);
        let resource_of = Resource::new("", "v1", resource);
        self.changes.push(self.view.apply(&resource_of, key, text.as_deref().map(str::as_bytes)).unwrap());

        let table = match resource {
            "pods" => &mut self.pods,
            "nodes" => &mut self.nodes,
            _ => return,
        };
        match object {
            Some(object) => drop(table.insert(key.clone(), object)),
            None => drop(table.remove(key)),
        }
    }

    fn change_node(&mut self) {
        let name = format!("n{}", self.random.index(9));
        let key = Key::new("", name.as_str());
        if self.random.one_in(4) {
            if self.nodes.contains_key(&key) {
                self.set("nodes", &key, None);
            }
            return;
        }

        let mut node = node(&name, self.random.choose(&["1", "2", "4"]), json!({}));
        node["status"]["allocatable"]["pods"] = json!(self.random.choose(&["4", "8", "110"]));
        for (label, values) in [("zone", ["a", "b", "c"]), ("rack", ["1", "2", "3"])] {
            if !self.random.one_in(5) {
                node["metadata"]["labels"][label] = json!(self.random.choose(&values));
            }
        }
        if self.random.one_in(6) {
            let effect = self.random.choose(&["NoSchedule", "NoExecute", "PreferNoSchedule"]);
            node["spec"]["taints"] = json!([{"key": "t", "effect": effect}]);
        }
        node["spec"]["unschedulable"] = json!(self.random.one_in(10));

        self.set("nodes", &key, Some(node));
    }

    fn selector(&mut self) -> Value {
        match self.random.index(4) {
            0 => json!({}),
            1 => json!({"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["a"]}]}),
            _ => json!({"matchLabels": {"app": self.random.choose(&["a", "b", "c"])}}),
        }
    }

    fn term(&mut self) -> Value {
        let key = self.random.choose(&["kubernetes.io/hostname", "zone", "rack"]);
        let mut term = json!({"topologyKey": key, "labelSelector": self.selector()});
        match self.random.index(6) {
            0 => term["namespaces"] = json!(["d", "e"]),
            1 => term["namespaceSelector"] = json!({"matchLabels": {"team": "x"}}),
            2 => term["matchLabelKeys"] = json!(["rev"]),
            3 => term["mismatchLabelKeys"] = json!(["rev"]),
            _ => {}
        }
        term
    }

    fn spread(&mut self) -> Value {
        let mut spread = json!({"maxSkew": 1 + self.random.index(2), "labelSelector": self.selector(),
            "topologyKey": self.random.choose(&["zone", "rack", "kubernetes.io/hostname"]),
            "whenUnsatisfiable": self.random.choose(&["DoNotSchedule", "ScheduleAnyway"])});
        if self.random.one_in(4) {
            spread["minDomains"] = json!(3);
        }
        if self.random.one_in(3) {
            spread["nodeTaintsPolicy"] = json!("Honor");
        }
        if self.random.one_in(3) {
            spread["nodeAffinityPolicy"] = json!("Ignore");
        }
        if self.random.one_in(4) {
            spread["matchLabelKeys"] = json!(["rev"]);
        }
        spread
    }

    fn new_pod(&mut self, key: &Key) -> Value {
        let app = self.random.choose(&["a", "b", "c"]);
        let mut pod = pod(&key.name, self.random.choose(&["100m", "100m", "500m"]), json!({}));
        self.created += 1;
        pod["metadata"]["uid"] = json!(format!("u{}", self.created));
        pod["metadata"]["namespace"] = json!(key.namespace);
        pod["metadata"]["labels"] = json!({"app": app, "rev": self.random.choose(&["1", "2"])});
        pod["metadata"]["ownerReferences"][0]["uid"] = json!(app);

        let (spec, required, preferred) = (
            &mut pod["spec"],
            "requiredDuringSchedulingIgnoredDuringExecution",
            "preferredDuringSchedulingIgnoredDuringExecution",
        );
        let weight = 1 + self.random.index(50);
        match self.random.index(12) {
            0 => spec["affinity"] = json!({"podAntiAffinity": {required: [self.term()]}}),
            1 => spec["affinity"] = json!({"podAffinity": {required: [self.term()]}}),
            2 => spec["affinity"] = json!({"podAffinity": {required: [self.term(), self.term()]}}),
            3 => {
                let wish = json!([{"weight": weight, "podAffinityTerm": self.term()}]);
                let side = self.random.choose(&["podAffinity", "podAntiAffinity"]);
                spec["affinity"] = json!({side: {preferred: wish}});
            }
            4 => spec["topologySpreadConstraints"] = json!([self.spread()]),
            5 => spec["topologySpreadConstraints"] = json!([self.spread(), self.spread()]),
            6 => spec["tolerations"] = json!([{"key": "t", "operator": "Exists"}]),
            7 => spec["nodeSelector"] = json!({"zone": "a"}),
            8 => spec["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 80}]),
            9 => {
                let fields = json!([{"key": "metadata.name", "operator": "In", "values": ["n1"]}]);
                spec["affinity"] =
                    json!({"nodeAffinity": {required: {"nodeSelectorTerms": [{"matchFields": fields}]}}});
            }
            _ => {}
        }

        if self.random.one_in(10) {
            spec["schedulerName"] = json!(self.random.choose(&[ROUND_ROBIN, RANDOM, "another"]));
        }
        if self.random.one_in(6) {
            spec["priority"] = json!(7);
        }
        pod
    }

    fn change_pod(&mut self) {
        let key = Key::new(self.random.choose(&["d", "e"]), format!("p{}", self.random.index(30)));
        let Some(mut pod) = self.pods.get(&key).cloned() else {
            let mut pod = self.new_pod(&key);
            if self.random.one_in(6) {
                pod["spec"]["nodeName"] = json!(format!("n{}", self.random.index(10)));
            }
            return self.set("pods", &key, Some(pod));
        };

        match self.random.index(7) {
            0 | 1 => return self.set("pods", &key, None),
            2 => pod["metadata"]["labels"]["app"] = json!(self.random.choose(&["a", "b", "c"])),
            3 => pod["metadata"]["deletionTimestamp"] = json!("2020-01-01T00:00:00Z"),
            4 => pod["status"]["phase"] = json!(self.random.choose(&["Running", "Succeeded", "Failed"])),
            5 => pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = json!("200m"),
            _ => pod = self.new_pod(&key),
        }
        self.set("pods", &key, Some(pod));
    }

    fn change_namespace(&mut self) {
        let name = self.random.choose(&["d", "e"]);
        let object = (!self.random.one_in(4))
            .then(|| json!({"metadata": {"name": name, "labels": {"team": self.random.choose(&["x", "y"])}}}));
        self.set("namespaces", &Key::new("", name), object);
    }

    fn place(&mut self) {
        let budget = 1 + self.random.index(8);
        let number = self.random.next_u64();
        for decision in self.scheduler.place(self.now, budget, &mut || number) {
            match decision {
                Decision::Bind { pod, uid, node } => self.bindings.push((pod, uid, node)),
                Decision::Unschedulable { .. } => {}
                Decision::Preempt { victims, .. } => {
                    for (key, uid) in victims {
                        let victim = self.pods.get(&key).filter(|pod| pod["metadata"]["uid"] == uid).cloned();
                        if let Some(mut victim) = victim {
                            victim["metadata"]["deletionTimestamp"] = json!("2020-01-01T00:00:00Z");
                            self.set("pods", &key, Some(victim));
                        }
                    }
                }
                Decision::Failed { message, .. } => panic!("{message}"),
            }
            self.placed += 1;
        }
    }

    /// Completes one in-flight binding, either as the API server would or with a failure.
    fn end_binding(&mut self) {
        if self.bindings.is_empty() {
            return;
        }
        let at = self.random.index(self.bindings.len());
        let (key, uid, node) = self.bindings.swap_remove(at);

        let waiting = self.pods.get(&key).filter(|p| {
            p["metadata"]["uid"] == uid
                && p["spec"]["nodeName"].is_null()
                && p["metadata"]["deletionTimestamp"].is_null()
        });
        match waiting.cloned().filter(|_| !self.random.one_in(5)) {
            Some(mut pod) => {
                pod["spec"]["nodeName"] = json!(node);
                self.set("pods", &key, Some(pod));
                if self.random.one_in(8) {
                    // The pod was bound, but the response was lost.
                    self.scheduler.forget(&key, &uid, self.now);
                }
            }
            None => self.scheduler.forget(&key, &uid, self.now),
        }
    }

    fn deliver_changes(&mut self) {
        let changes = std::mem::take(&mut self.changes);
        if self.random.one_in(12) {
            self.scheduler.reset(&self.view);
        } else {
            self.scheduler.update(&self.view, &changes);
        }
    }

    fn compare(&self, what: &str) {
        let mut fresh = Scheduler::default();
        fresh.reset(&self.view);
        fresh.assume_as(&self.scheduler);
        let incremental = self.scheduler.snapshot();
        let rebuilt = fresh.snapshot();

        for (key, value) in incremental.iter().chain(&rebuilt) {
            assert_eq!(
                incremental.get(key),
                rebuilt.get(key),
                "{what}: incremental and rebuilt state differ: {key} ({value})"
            );
        }
    }
}

fn run(seed: u64, steps: usize) -> usize {
    let mut sim = Sim {
        random: Random::new(seed),
        view: View::default(),
        pods: BTreeMap::new(),
        nodes: BTreeMap::new(),
        changes: Vec::new(),
        bindings: Vec::new(),
        scheduler: Scheduler::default(),
        now: Duration::ZERO,
        created: 0,
        placed: 0,
    };

    for step in 0..steps {
        match sim.random.index(20) {
            0..2 => sim.change_node(),
            2..9 => sim.change_pod(),
            9 => sim.change_namespace(),
            10..14 => sim.place(),
            14..18 => sim.end_binding(),
            _ => sim.now += Duration::from_millis(700),
        }
        if !sim.random.one_in(3) {
            sim.deliver_changes();
            sim.compare(&format!("SKIFF_SEED={seed}, step {step}"));
        }
    }

    sim.placed
}

#[test]
fn incremental_state_equals_rebuilt_state() {
    let number = |name: &str| std::env::var(name).ok().and_then(|n| n.parse::<u64>().ok());
    let seeds = match number("SKIFF_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SKIFF_SEQUENCES").unwrap_or(24),
    };

    let wanted = seeds.end - seeds.start;
    let placed: usize = seeds.map(|seed| run(seed, 250)).sum();
    assert!(placed as u64 > 20 * wanted, "{placed} decisions are too few to be meaningful");
}

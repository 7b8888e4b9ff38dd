//! Scripts of view changes, and the history that the recorder writes for them.

use crate::*;
use skiff_json::{Value, json};
use skiff_reconcile::{Liveness, NodeLiveness};
use skiff_routes::timeline::*;
use skiff_view::{Change, Key, Resource, View};
use std::collections::BTreeMap;

/// Times in the scripts count from here.
const EPOCH_MS: i64 = 1_000_000;

#[derive(Default)]
struct World {
    view: View,
    liveness: Liveness,
    /// The last heartbeat of the nodes that are silent.
    silent: BTreeMap<String, i64>,
    now_ms: i64,
    recorder: Recorder,
    stored: BTreeMap<String, Incident>,
    writes: usize,
    /// Responses and errors per second.
    rates: [f64; 2],
}

impl World {
    /// The nodes a and b, and the Deployment d/web with a ready pod on each.
    fn new() -> World {
        let mut world = World { now_ms: EPOCH_MS - 100_000, ..World::default() };
        ["a", "b"].iter().for_each(|name| world.put("nodes", name, json!({})));
        world.deployment("d/web", 1, "v1", 2);
        world.put("replicasets", "d/web-1", json!({"metadata": {"ownerReferences": owner("Deployment", "web")}}));
        world.pod("on-a", "a", "Ready", json!({}));
        world.pod("on-b", "b", "Ready", json!({}));
        world.change_leader();
        world.at(0);
        world
    }

    fn with_recorder<T>(&mut self, work: impl FnOnce(&mut Recorder, &Observation<'_>) -> T) -> T {
        let silence_ms = |node: &str| Some(self.silent.get(node).map_or(0, |last_ms| self.now_ms - last_ms));
        let at =
            Observation { now_ms: self.now_ms, view: &self.view, liveness: &self.liveness, silence_ms: &silence_ms };
        work(&mut self.recorder, &at)
    }

    /// Advances the time, and stores what is due.
    fn at(&mut self, ms: i64) -> &mut World {
        self.now_ms = EPOCH_MS + ms;
        let rates = self.rates;
        let sum = |from_ms, to_ms| rates.map(|rate| rate * (to_ms - from_ms) as f64 / 1000.0);
        let traffic = TrafficSource { since_ms: 0, bucket_ms: 250, sum: &sum };
        for (id, incident) in self.with_recorder(|recorder, at| recorder.tick(at, &traffic)) {
            self.writes += 1;
            match incident {
                Some(incident) => self.stored.insert(id, skiff_json::from_value(json!(incident)).unwrap()),
                None => self.stored.remove(&id),
            };
        }
        self
    }

    fn change_leader(&mut self) {
        self.liveness = Liveness::default();
        let stored = self.stored.clone().into_values();
        self.with_recorder(|recorder, at| *recorder = Recorder::new(stored, at));
    }

    fn apply(&mut self, plural: &str, name: &str, object: Option<Value>) {
        let group = match plural {
            "nodes" | "pods" | "namespaces" => "",
            "endpointslices" => "discovery.k8s.io",
            _ => "apps",
        };

        let (namespace, name) = name.split_once('/').unwrap_or(("", name));
        let json = object.map(|mut object| {
            let created = jiff::Timestamp::from_second(self.now_ms / 1000).unwrap().to_string();
            for (field, value) in
                [("name", name), ("namespace", namespace), ("uid", name), ("creationTimestamp", &created)]
            {
                if object["metadata"][field].is_null() {
                    object["metadata"][field] = value.into();
                }
            }
            object.to_string().into_bytes()
        });

        let resource = Resource::new(group, "v1", plural);
        let change = self.view.apply(&resource, &Key::new(namespace, name), json.as_deref()).unwrap();
        self.with_recorder(|recorder, at| recorder.observe(&change, at));
    }

    fn put(&mut self, plural: &str, name: &str, object: Value) {
        self.apply(plural, name, Some(object));
    }

    /// A Deployment of two replicas, of which `updated` are up to date.
    fn deployment(&mut self, name: &str, generation: i64, image: &str, updated: i32) {
        let template = json!({"spec": {"containers": [{"name": "c", "image": image}]}});
        let status = json!({"observedGeneration": generation, "replicas": 2, "availableReplicas": 2, "updatedReplicas": updated});
        let spec = json!({"replicas": 2, "selector": {}, "template": template});
        self.put("deployments", name, json!({"metadata": {"generation": generation}, "spec": spec, "status": status}));
    }

    /// A pod in the state `Pending`, `Running` or `Ready`, of d/web unless `metadata` has an owner.
    fn pod(&mut self, name: &str, node: &str, state: &str, mut metadata: Value) {
        if metadata["ownerReferences"].is_null() {
            metadata["ownerReferences"] = owner("ReplicaSet", "web-1");
        }
        let ready = json!([{"type": "Ready", "status": if state == "Ready" { "True" } else { "False" }}]);
        let status = json!({"phase": if state == "Pending" { state } else { "Running" }, "conditions": ready});
        let name = if name.contains('/') { name.to_owned() } else { format!("d/{name}") };
        self.put("pods", &name, json!({"metadata": metadata, "spec": {"nodeName": node}, "status": status}));
    }

    /// The pods of the Service's slice. `!` marks one that is not ready.
    fn endpoints(&mut self, pods: &str) {
        let endpoint = |pod: &str| json!({"targetRef": {"uid": pod.trim_matches('!')}, "conditions": {"ready": !pod.contains('!')}});
        self.put("endpointslices", "d/web-x", json!({"endpoints": pods.split(' ').map(endpoint).collect::<Vec<_>>()}));
    }

    fn set_lost(&mut self, node: &str, is_lost: bool) {
        let lost = NodeLiveness::Silent {
            stage: skiff_reconcile::Stage::Suspected,
            since: jiff::Timestamp::UNIX_EPOCH,
            lapsed: false,
        };
        self.liveness.0.insert(node.into(), if is_lost { lost } else { NodeLiveness::Live });
        if is_lost {
            self.silent.entry(node.into()).or_insert(self.now_ms - 1000);
        } else {
            self.silent.remove(node);
        }
        let change = Change::synthetic(Resource::new("", "v1", "nodes"), Key::new("", node));
        self.with_recorder(|recorder, at| recorder.observe(&change, at));
    }

    /// The stored history, with a line for each incident and workload: `STEP FROM..TO LONGESTxCOUNT`.
    fn history(&self) -> Vec<String> {
        let phases = |phases: &[Phase]| -> String {
            let text = |p: &Phase| {
                format!(", {:?} {}..{} {}x{}", p.step, p.from_ms - EPOCH_MS, p.to_ms - EPOCH_MS, p.longest_ms, p.count)
            };
            phases.iter().map(text).collect()
        };

        let mut lines = Vec::new();
        for incident in self.stored.values() {
            let end =
                incident.outcome.zip(incident.end_ms).map(|(outcome, ms)| format!(" {outcome:?} {}", ms - EPOCH_MS));
            let interrupted = if incident.interrupted { " interrupted" } else { "" };
            lines.push(format!(
                "{}/{}{}{interrupted}{}",
                incident.kind,
                incident.name,
                end.unwrap_or_default(),
                phases(&incident.phases)
            ));
            lines.extend(incident.workloads.iter().map(|w| format!("  {}/{}{}", w.kind, w.name, phases(&w.phases))));
        }
        lines
    }

    fn count(&self, incident_type: IncidentType) -> usize {
        self.stored.values().filter(|incident| incident.r#type == incident_type).count()
    }
}

fn owner(kind: &str, name: &str) -> Value {
    json!([{"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true}])
}

fn spare() -> Value {
    json!({"annotations": {"skiff.dev/spare-for": "on-a"}})
}

/// Node a is lost at 1000, and its pod's spare is scheduled at 1510.
fn failing_over() -> World {
    let mut world = World::new();
    world.at(1000).set_lost("a", true);
    world.at(1007).endpoints("!on-a on-b");
    world.at(1500).pod("spare", "", "Pending", spare());
    world.at(1510).pod("spare", "b", "Pending", spare());
    world
}

#[test]
fn failover_has_a_time_for_each_step() {
    let mut world = failing_over();

    world.at(1520).pod("scaled-up", "b", "Ready", json!({}));
    world.at(1600).pod("spare", "b", "Running", spare());
    world.at(1601).endpoints("!on-a on-b !spare");
    world.at(1750).pod("spare", "b", "Ready", spare());
    world.at(1753).endpoints("!on-a on-b spare");
    world.at(9000).set_lost("a", false);
    world.at(9020).endpoints("on-a on-b spare");

    let expected = [
        "Node/a Returned 9000, Detection 0..1000 1000x1",
        "  Deployment/web, Withdrawal 1000..1007 7x1, Creation 1000..1500 500x1, Scheduling 1500..1510 10x1, \
         Start 1510..1600 90x1, Readiness 1600..1750 150x1, Endpoint 1750..1753 3x1, Restoration 9000..9020 20x1",
    ];
    assert_eq!(world.at(10_000).history(), expected);

    let incident = world.stored.values().next().unwrap().clone().restricted(None, true).unwrap();
    assert_eq!(incident.recovered_ms, Some(EPOCH_MS + 1753));
    let pods: Vec<_> =
        incident.workloads[0].pods.iter().map(|pod| (&*pod.name, &*pod.node, pod.phases.len())).collect();
    assert_eq!(pods, [("spare", "b", 5)]);

    let writes = world.writes;
    assert!(!world.at(30_000).recorder.is_active());
    assert_eq!(world.writes, writes, "an idle cluster writes nothing");
}

#[test]
fn fenced_pod_is_replaced_under_its_own_name() {
    let mut world = World::new();
    let member = |uid: &str| json!({"uid": uid, "ownerReferences": owner("StatefulSet", "db")});
    world.pod("db-0", "a", "Ready", member("old"));

    world.at(1000).set_lost("a", true);
    world.at(2000).pod("db-1", "b", "Ready", member("scaled-up"));
    world.at(5500).apply("pods", "d/db-0", None);
    world.at(5510).pod("db-0", "", "Pending", member("new"));
    world.at(5600).pod("db-0", "b", "Ready", member("new"));

    let expected = "  StatefulSet/db, Creation 1000..5510 4510x1, Scheduling 5510..5600 90x1, Start 5600..5600 0x1, \
                  Readiness 5600..5600 0x1";
    assert_eq!(world.at(6000).history()[1], expected);
}

#[test]
fn new_leader_continues_a_failover_without_inventing_times() {
    let mut world = failing_over();

    world.at(1700).recorder = Recorder::default();
    world.pod("spare", "b", "Running", spare());
    world.at(2500).change_leader();
    // The new leader presumes that the node is live, and then loses it too.
    world.at(2600).pod("spare", "b", "Ready", spare());
    world.at(2604).endpoints("!on-a on-b spare");
    world.at(3500).set_lost("a", true);
    world.at(60_000).set_lost("a", false);
    world.at(60_020).endpoints("on-a on-b spare");

    let expected = [
        "Node/a Returned 60000 interrupted, Detection 0..1000 1000x1",
        "  Deployment/web, Withdrawal 1000..1007 7x1, Creation 1000..1500 500x1, Scheduling 1500..1510 10x1, \
         Endpoint 2600..2604 4x1, Restoration 60000..60020 20x1",
    ];
    assert_eq!(world.at(61_000).history(), expected);
}

#[test]
fn rollout_begins_with_a_new_template() {
    let mut world = World::new();
    world.at(10).deployment("d/web", 2, "v1", 2);
    assert!(!world.recorder.is_active(), "scaling is no rollout");

    world.at(100).deployment("d/web", 3, "typo", 0);
    world.at(200).deployment("d/web", 4, "v2", 0);
    for (ms, new, old) in [(210, "x", "on-a"), (400, "y", "on-b")] {
        world.at(ms).pod(new, "a", "Pending", json!({}));
        world.at(ms + ms / 10).pod(new, "a", "Ready", json!({}));
        world.at(ms + 50).pod(old, "a", "Ready", json!({"deletionTimestamp": "2000-01-01T00:00:00Z"}));
        world.at(ms + 52).endpoints(&format!("!{old}"));
    }

    world.at(500).deployment("d/web", 4, "v2", 2);
    world.at(600).pod("scaled-up", "a", "Ready", json!({}));
    world.at(700).deployment("d/other", 1, "v1", 0);
    world.at(800).apply("deployments", "d/other", None);

    let expected = [
        "Deployment/web Superseded 200",
        "  Deployment/web",
        "Deployment/web Complete 500",
        "  Deployment/web, Withdrawal 260..452 2x2, Creation 200..400 200x2, Scheduling 210..400 0x2, \
         Start 210..440 40x2, Readiness 231..440 0x2",
        "Deployment/other Deleted 800",
        "  Deployment/other",
    ];
    assert_eq!(world.at(2000).history(), expected);
}

fn failing_pod(world: &mut World, name: &str, mut metadata: Value, state: Value) {
    metadata["ownerReferences"] = owner("ReplicaSet", "web-1");
    let status = json!({"phase": "Running", "containerStatuses": [{"name": "c", "state": state}]});
    world.put("pods", name, json!({"metadata": metadata, "spec": {"nodeName": "b"}, "status": status}));
}

#[test]
fn rollout_keeps_the_failure_of_its_pods_unless_it_completes() {
    let mut world = World::new();
    world.at(100).deployment("d/web", 2, "typo", 0);
    failing_pod(
        &mut world,
        "d/x",
        json!({}),
        json!({"waiting": {"reason": "ErrImagePull", "message": "no such image"}}),
    );
    world.at(200).deployment("d/web", 3, "v2", 0);
    failing_pod(&mut world, "d/y", json!({}), json!({"terminated": {"exitCode": 1}}));
    world.at(300).deployment("d/web", 3, "v2", 2);

    let failures: Vec<_> =
        world.at(2000).stored.values().map(|incident| incident.workloads[0].failure.as_deref()).collect();
    assert_eq!(failures, [Some("container c cannot start (ErrImagePull)"), None]);
}

#[test]
fn spare_that_crashes_or_waits_for_the_lost_node_replaces_nothing() {
    let recovered = |world: &mut World| {
        world.at(10_000).stored.values().next().unwrap().clone().restricted(None, true).unwrap().recovered_ms
    };

    let mut world = failing_over();
    world.at(1600).pod("spare", "b", "Ready", spare());
    failing_pod(&mut world, "d/spare", spare(), json!({"terminated": {"exitCode": 1}}));
    assert_eq!(recovered(&mut world), None);

    let mut world = World::new();
    world.at(1000).set_lost("a", true);
    world.at(1500).pod("spare", "", "Pending", spare());
    world.at(3000).set_lost("a", false);
    world.at(3965).pod("spare", "a", "Ready", spare());
    assert_eq!(recovered(&mut world), None);
}

#[test]
fn large_rollout_is_one_small_record_written_once_a_second() {
    let mut world = World::new();
    world.deployment("d/web", 2, "v2", 0);

    for n in 0..5000 {
        world.at(n * 2).pod(&format!("p{n}"), "a", "Ready", json!({}));
    }

    let incident = world.at(11_000).stored.values().next().unwrap();
    assert_eq!(incident.workloads[0].count(Step::Readiness), 5000);
    assert!(json!(incident).to_string().len() < 5000);
    assert_eq!(world.writes, 10);
}

#[test]
fn floods_evict_only_their_own_kind() {
    let mut world = failing_over();
    world.deployment("quiet/app", 1, "v1", 0);
    (2..300).for_each(|n| world.at(n * 1000).deployment("d/web", n, &n.to_string(), 0));

    for n in 300..400 {
        world.at(n * 10_000).set_lost("b", n % 2 == 0);
    }
    world.at(5_000_000);

    for n in 0..500 {
        world.put("nodes", &format!("n{n}"), json!({}));
        world.set_lost(&format!("n{n}"), true);
    }
    world.at(5_001_000);

    assert_eq!((world.count(IncidentType::Rollout), world.count(IncidentType::Failover)), (1 + 50, 1 + 20 + 20));
    assert_eq!(world.stored.values().map(|incident| incident.other_nodes).sum::<u32>(), 480);
    assert!(world.history()[0].starts_with("Node/a"));

    (0..300).for_each(|n| world.deployment(&format!("n{n}/app{n}"), 1, "v1", 0));
    assert_eq!(world.at(5_003_000).count(IncidentType::Rollout), 200);
}

#[test]
fn requester_sees_only_permitted_namespaces() {
    let mut world = World::new();
    world.pod("e/alone", "a", "Ready", json!({"ownerReferences": []}));
    world.at(1).set_lost("a", true);
    world.at(2).deployment("e/app", 1, "v1", 0);
    world.recorder.elected("s2", Election::default(), EPOCH_MS + 3);

    let check = |world: &World, namespace, may_list_nodes, expected: &str| {
        let visible =
            world.stored.values().filter_map(|incident| incident.clone().restricted(namespace, may_list_nodes));
        let names = |incident: Incident| {
            format!("{}({})", incident.name, incident.workloads.iter().map(|w| &*w.name).collect::<String>())
        };
        assert_eq!(visible.map(names).collect::<Vec<_>>().join(" "), expected, "{namespace:?} {may_list_nodes}");
    };

    check(world.at(2000), None, true, "a(webalone) app(app) s2()");
    check(&world, None, false, "a(webalone) app(app)");
    check(&world, Some("d"), false, "a(web)");
    check(&world, Some("e"), true, "a(alone) app(app)");
    check(&world, Some("f"), true, "");

    world.apply("namespaces", "e", None);
    check(world.at(4000), None, true, "a(web) s2()");
}

#[test]
fn owner_references_neither_leak_names_nor_inflate_the_record() {
    let mut world = World::new();
    world.pod("e/foreign", "a", "Ready", json!({}));
    world.pod("e/long", "a", "Ready", json!({"ownerReferences": owner("Job", &"é".repeat(100_000))}));
    world.at(1).set_lost("a", true);

    assert_eq!(world.at(500).history()[2..], ["  ReplicaSet/web-1".into(), format!("  Job/{}", "é".repeat(126))]);
}

#[test]
fn rates_cover_the_failover_but_not_a_late_return() {
    let mut world = failing_over();

    world.rates = [100.0, 2.5];
    world.at(10_000).change_leader();
    world.rates = [99.0, 2.0];
    world.at(11_000);
    world.at(3_600_000).set_lost("a", false);

    let rates = world.at(3_601_000).stored.values().next().unwrap().traffic.clone().unwrap();
    assert_eq!(
        rates,
        Rates { from_ms: EPOCH_MS - 5000, step_ms: 250, requests: vec![100.0; 46], errors: vec![2.5; 46] }
    );
}

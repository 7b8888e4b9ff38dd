//! Tests that incremental updates to agents match a full recomputation, and that pod deletions wait for connection
//! draining.

use super::*;
use skiff_json::{Value, json};
use skiff_view::Resource;
use std::collections::BTreeMap;

/// A view and an `Interest`, updated one change at a time.
pub(super) struct World {
    pub view: View,
    objects: Arc<HashMap<(String, Key), Vec<u8>>>,
    pub interest: Interest,
    acknowledged: u64,
    revision: u64,
    now: Instant,
}

fn version_of(plural: &str) -> Resource {
    let group = match plural {
        "endpointslices" => "discovery.k8s.io",
        POLICIES => "networking.k8s.io",
        _ => "",
    };
    Resource::new(group, "v1", plural)
}

impl World {
    pub fn new() -> World {
        let view = View::default();
        let interest = Interest::default();
        let objects = Arc::default();
        World { view, objects, interest, acknowledged: u64::MAX, revision: 0, now: Instant::now() }
    }

    /// Like a store without history.
    fn loader(&self) -> impl Fn(&Identity) -> Option<Vec<u8>> + use<> {
        let objects = self.objects.clone();
        move |identity: &Identity| {
            let json = objects.get(&(identity.resource.plural.clone(), Key::clone(&identity.key)))?;
            let object: Value = skiff_json::from_slice(json).unwrap();
            (object["metadata"]["resourceVersion"] == *identity.resource_version).then(|| json.clone())
        }
    }

    /// Runs a closure on the interest with the current context.
    fn ask<T>(&mut self, ask: impl FnOnce(&mut Interest, &UpdateContext<'_>) -> T) -> T {
        let acknowledged = self.acknowledged;
        let loader = self.loader();
        let acknowledged = &move |wanted| acknowledged >= wanted;
        ask(&mut self.interest, &UpdateContext { view: &self.view, full: &loader, now: self.now, acknowledged })
    }

    /// Changes one object (null deletes it), and applies the change to the interest.
    pub fn change(&mut self, plural: &str, namespace: &str, name: &str, mut object: Value) -> WakeSet {
        self.revision += 1;
        let key = Key::new(namespace, name);
        if !object.is_null() {
            object["metadata"]["name"] = name.into();
            object["metadata"]["namespace"] = namespace.into();
            object["metadata"]["resourceVersion"] = self.revision.to_string().into();
            if object["metadata"]["uid"].is_null() {
                object["metadata"]["uid"] = format!("{plural}/{name}").into();
            }
        }

        let json = (!object.is_null()).then(|| object.to_string());
        let change = self.view.apply(&version_of(plural), &key, json.as_deref().map(str::as_bytes)).unwrap();
        self.view.revision = self.revision;
        let place = (plural.to_owned(), key);
        match json {
            Some(json) => Arc::make_mut(&mut self.objects).insert(place, json.into_bytes()),
            None => Arc::make_mut(&mut self.objects).remove(&place),
        };

        let revision = self.revision;
        let woken = self.ask(|interest, moment| interest.apply(moment, [&change], revision));
        self.interest.reached(revision);
        woken
    }

    fn recheck_drains(&mut self, acknowledged: u64) -> WakeSet {
        self.acknowledged = acknowledged;
        self.ask(|interest, moment| interest.recheck_drains(moment))
    }

    pub fn reset(&mut self) {
        let revision = self.revision;
        self.ask(|interest, moment| interest.reset(moment, revision));
    }

    /// The objects that a node should have, by a full scan.
    fn expected_objects(&self, node: &str) -> BTreeMap<CacheKey, String> {
        let mut expected = BTreeMap::new();
        let mut add = |resource: &'static str, key: &Key| {
            let Some(json) = self.objects.get(&(resource.to_owned(), key.clone())) else { return };
            let object: Value =
                skiff_json::from_slice(&skiff_view::without_metadata_fields(json, &[]).unwrap()).unwrap();
            expected.insert(cache_key(resource, key), object.to_string());
        };

        let view = &self.view;
        view.services.iter().for_each(|(key, _)| add("services", key));
        view.endpoint_slices.iter().for_each(|(key, _)| add("endpointslices", key));
        add("nodes", &Key::new("", node));
        for (key, _) in view.pods_on(node) {
            add("pods", key);
            let pod = &self.objects[&("pods".to_owned(), key.clone())];
            encode::reads(pod).into_iter().for_each(|(resource, name)| add(resource, &Key::new(&key.namespace, name)));
        }

        for (key, other) in view.nodes.iter().filter(|(key, _)| key.name != node) {
            let identity = view.identity_at(&version_of("nodes"), key).unwrap();
            let Some(summary) = encode::peer_summary(identity, other) else { continue };
            let summary: Value = skiff_json::from_slice(&summary.json).unwrap();
            expected.insert(cache_key("nodes", key), summary.to_string());
        }
        expected
    }
}

/// An agent that polls occasionally.
#[derive(Default)]
pub(super) struct Agent {
    mark: Option<Mark>,
    pub knows: BTreeMap<CacheKey, String>,
    pub received: usize,
}

impl Agent {
    pub fn ask(&mut self, world: &World, node: &str) -> bool {
        let Ok(update) = world.interest.since(node, self.mark, &world.loader()) else { return false };
        if update.full {
            self.knows.clear();
        }
        for object in &update.objects {
            let known = ["pods", "services", "endpointslices", "nodes", "configmaps", "secrets", CLAIMS, VOLUMES];
            let resource = known.into_iter().chain([POLICIES, "peers", "isolation"]).find(|r| **r == *object.resource);
            let place = (resource.unwrap(), object.namespace.clone(), object.name.clone());
            match object.json.is_empty() {
                // Deleting a group deletes all its parts.
                true if place.0 == "peers" && place.2.is_empty() => {
                    self.knows.retain(|(resource, group, _), _| *resource != "peers" || *group != place.1);
                }
                true => drop(self.knows.remove(&place)),
                false => {
                    drop(self.knows.insert(place, skiff_json::from_slice::<Value>(&object.json).unwrap().to_string()))
                }
            }
        }

        self.received += update.objects.len();
        self.mark = Some(update.mark);
        true
    }
}

fn pod(node: &str, map: &str, secret: &str) -> Value {
    json!({"spec": {"nodeName": node, "containers": [{"name": "c", "envFrom": [{"configMapRef": {"name": map}}]}],
        "volumes": [{"name": "v", "secret": {"secretName": secret}}]}})
}

/// After any sequence of changes, an agent has exactly the objects that it needs.
#[test]
fn incremental_updates_match_full_scan() {
    for seed in 1..40_u64 {
        let mut random = skiff_test_support::Random::new(seed);
        let mut random_below = |end| random.below(end);
        let mut world = World::new();
        let nodes = ["n1", "n2", "n3"];
        for node in nodes {
            world.change("nodes", "", node, json!({"spec": {"podCIDR": "10.0.0.0/24"}}));
        }
        let mut agents: Vec<Agent> = nodes.iter().map(|_| Agent::default()).collect();

        for step in 0..300 {
            let n = |bound: u64, random_below: &mut dyn FnMut(u64) -> u64| random_below(bound).to_string();
            let namespace = ["a", "b"][random_below(2) as usize];
            let gone = random_below(4) == 0;
            let or_gone = |object: Value| if gone { Value::Null } else { object };
            match random_below(7) {
                0 | 1 => {
                    let node = ["", "n1", "n2", "n3"][random_below(4) as usize];
                    let mut pod = pod(node, &format!("m{}", random_below(3)), &format!("s{}", random_below(3)));
                    pod["metadata"]["uid"] = format!("u{}", random_below(3)).into();
                    world.change("pods", namespace, &format!("p{}", n(6, &mut random_below)), or_gone(pod));
                }
                2 => drop(world.change(
                    "configmaps",
                    namespace,
                    &format!("m{}", n(3, &mut random_below)),
                    or_gone(json!({"data": {"k": step.to_string()}})),
                )),
                3 => drop(world.change(
                    "secrets",
                    namespace,
                    &format!("s{}", n(3, &mut random_below)),
                    or_gone(json!({"data": {"k": "eA=="}})),
                )),
                4 => drop(world.change(
                    "services",
                    namespace,
                    &format!("v{}", n(3, &mut random_below)),
                    or_gone(json!({"spec": {"clusterIP": step.to_string()}})),
                )),
                5 => {
                    let ready = random_below(2) == 0;
                    let slice = json!({"addressType": "IPv4", "ports": [], "endpoints": [{"addresses": ["10.0.0.1"], "conditions": {"ready": ready}, "targetRef": {"uid": format!("u{}", random_below(3))}}]});
                    world.change("endpointslices", namespace, &format!("e{}", n(3, &mut random_below)), or_gone(slice));
                }
                _ => {
                    let addresses = json!([{"type": "InternalIP", "address": format!("192.0.2.{}", random_below(2))}]);
                    let node = json!({"spec": {"podCIDR": "10.0.0.0/24"}, "status": {"conditions": [{"type": "Ready", "status": "True", "reason": step.to_string()}],
                        "addresses": if random_below(3) == 0 { json!([]) } else { addresses }}});
                    world.change("nodes", "", &format!("n{}", 2 + random_below(2)), node);
                }
            }

            if random_below(60) == 0 {
                world.reset();
            }

            let index = random_below(3) as usize;
            if random_below(3) == 0 {
                agents[index].ask(&world, nodes[index]);
                assert_eq!(agents[index].knows, world.expected_objects(nodes[index]), "seed {seed}, step {step}");
            }
            if random_below(50) == 0 {
                agents[index] = Agent::default();
            }
        }
    }
}

#[test]
fn change_wakes_only_affected_nodes() {
    let mut world = World::new();
    for node in ["n1", "n2"] {
        world.change("nodes", "", node, json!({"spec": {"podCIDR": "10.0.0.0/24"}}));
    }
    let nodes = |names: &[&str]| WakeSet { everyone: false, nodes: names.iter().map(|n| (*n).to_owned()).collect() };
    let everyone = WakeSet { everyone: true, ..WakeSet::default() };

    assert_eq!(world.change("pods", "a", "p", pod("n1", "m", "s")), nodes(&["n1"]));
    assert_eq!(world.change("pods", "a", "waits", pod("", "m", "s")), nodes(&[]));
    assert_eq!(world.change("configmaps", "a", "m", json!({})), nodes(&["n1"]));
    assert_eq!(world.change("configmaps", "b", "m", json!({})), nodes(&[]));
    assert_eq!(world.change("pods", "a", "q", pod("n2", "m", "none")), nodes(&["n2"]));
    assert_eq!(world.change("configmaps", "a", "m", json!({"data": {"a": "b"}})), nodes(&["n1", "n2"]));
    assert_eq!(world.change("services", "a", "v", json!({"spec": {}})), everyone);

    // A node's addresses go to all nodes, but its status only to itself.
    let mut node = json!({"spec": {"podCIDR": "10.0.0.0/24"}, "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}});
    assert_eq!(world.change("nodes", "", "n1", node.clone()), WakeSet { everyone: true, ..nodes(&["n1"]) });
    node["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
    assert_eq!(world.change("nodes", "", "n1", node), nodes(&["n1"]));

    assert_eq!(world.change("pods", "a", "p", Value::Null), nodes(&["n1"]));
    assert_eq!(world.change("configmaps", "a", "m", Value::Null), nodes(&["n2"]));
    assert_eq!(world.change("pods", "a", "q", Value::Null), nodes(&["n2"]));
    assert!(world.interest.readers.is_empty() && world.interest.pods.is_empty());

    let mut agent = Agent::default();
    assert!(agent.ask(&world, "n1"));
    world.change("nodes", "", "n1", Value::Null);
    assert!(!agent.ask(&world, "n1"), "a node outside the cluster is notified that it is not a member");
}

/// A node gets its pods' volumes under their PVC names, and the volumes whose data it must delete.
#[test]
fn volumes_go_only_to_affected_nodes() {
    let mut world = World::new();
    for node in ["n1", "n2"] {
        world.change("nodes", "", node, json!({}));
    }
    let nodes = |names: &[&str]| WakeSet { everyone: false, nodes: names.iter().map(|n| (*n).to_owned()).collect() };
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
    world.change("pods", "a", "p", json!({"spec": {"nodeName": "n1", "containers": [], "volumes": volumes}}));

    let mut spec = skiff_storage::local_volumes::location_spec("v", "n2", "n2");
    spec["claimRef"] = json!({"namespace": "a", "name": "c", "uid": "c"});
    spec["persistentVolumeReclaimPolicy"] = "Delete".into();
    let mut volume = json!({"spec": spec, "status": {"phase": "Bound"}});
    assert_eq!(world.change(VOLUMES, "", "v", volume.clone()), nodes(&[]));
    let claim = json!({"metadata": {"uid": "c"}, "spec": {"volumeName": "v"}});
    assert_eq!(world.change(CLAIMS, "a", "c", claim), nodes(&["n1"]));

    let mut agent = Agent::default();
    agent.ask(&world, "n1");
    assert!(agent.knows[&(CLAIMS, "a".into(), "c".into())].contains("volumeHandle"));

    assert_eq!(world.change("pods", "a", "p", Value::Null), nodes(&["n1"]));
    world.change(CLAIMS, "a", "c", Value::Null);

    volume["metadata"] =
        json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [skiff_storage::local_volumes::FINALIZER]});
    assert_eq!(world.change(VOLUMES, "", "v", volume.clone()), nodes(&[]), "the volume is still bound");
    volume["status"]["phase"] = "Released".into();
    assert_eq!(world.change(VOLUMES, "", "v", volume), nodes(&["n2"]));
    assert_eq!(world.change(VOLUMES, "", "v", Value::Null), nodes(&["n2"]));
    assert!(world.interest.removals.is_empty() && world.interest.readers.is_empty());
}

/// A deletion reaches the pod's node only after all acknowledgements. Until then, every session sends the pod without
/// it.
#[test]
fn a_deletion_waits_in_every_session() {
    let serving = |uid: &str, ready: bool| json!({"addressType": "IPv4", "ports": [], "endpoints": [{"addresses": ["10.0.0.1"], "conditions": {"ready": ready}, "targetRef": {"uid": uid}}]});
    let deleted = |world: &World, agent: &mut Agent| {
        assert!(agent.ask(world, "n1"));
        agent.knows[&cache_key("pods", &Key::new("a", "p"))].contains("deletionTimestamp")
    };

    for restarted in [false, true] {
        let mut world = World::new();
        world.change("nodes", "", "n1", json!({"spec": {"podCIDR": "10.0.0.0/24"}}));
        world.change("pods", "a", "p", pod("n1", "m", "s"));
        world.change("endpointslices", "a", "e", serving("pods/p", true));
        world.acknowledged = world.revision;

        let mut terminating = pod("n1", "m", "s");
        terminating["metadata"] =
            json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 30});
        let mut old = Agent::default();
        assert!(!deleted(&world, &mut old));

        world.change("pods", "a", "p", terminating.clone());
        if restarted {
            world.reset();
        }
        assert!(!deleted(&world, &mut old) && !deleted(&world, &mut Agent::default()));

        world.change("endpointslices", "a", "e", serving("pods/p", false));
        let withdrawn_at = world.revision;
        if restarted {
            world.reset();
        }
        world.change("pods", "a", "p", terminating.clone());
        assert!(
            !deleted(&world, &mut old) && !deleted(&world, &mut Agent::default()),
            "the endpoint is withdrawn, but not acknowledged"
        );

        assert_eq!(world.recheck_drains(withdrawn_at - 1), WakeSet::default());
        assert!(world.interest.is_waiting());
        world.recheck_drains(withdrawn_at);
        assert!(deleted(&world, &mut old) && deleted(&world, &mut Agent::default()));
        assert!(!world.interest.is_waiting());

        world.change("endpointslices", "a", "e", serving("pods/p", true));
        world.change("pods", "a", "p", terminating);
        assert!(deleted(&world, &mut old), "the deletion is not taken back");
    }
}

#[test]
fn a_snapshot_never_omits_a_pod_that_cannot_be_read() {
    let mut world = World::new();
    world.change("nodes", "", "n1", json!({}));
    world.change("pods", "a", "p", pod("n1", "m", "s"));
    assert_eq!(world.interest.since("n1", None, &|_| None).err(), Some(NoUpdate::Outdated));
}

#[test]
fn a_large_cluster_batches_new_nodes_but_not_changed_or_removed_ones() {
    let node = |address: &str| json!({"status": {"addresses": [{"type": "InternalIP", "address": address}]}});
    let mut world = World::new();
    for n in 0..=SMALL_CLUSTER_NODES {
        assert!(world.change("nodes", "", &format!("n{n}"), node("192.0.2.1")).everyone);
    }
    let mut agent = Agent::default();
    assert!(agent.ask(&world, "n0"));

    assert!(!world.change("nodes", "", "new", node("192.0.2.2")).everyone);
    assert!(agent.ask(&world, "n0"));
    assert_eq!(agent.knows, world.expected_objects("n0"));

    assert!(world.change("nodes", "", "new", node("192.0.2.3")).everyone);
    assert!(world.change("nodes", "", "new", Value::Null).everyone);
}

#[test]
fn a_large_cluster_does_not_wake_a_node_for_the_readiness_that_it_reported() {
    let mut world = World::new();
    for n in 0..=SMALL_CLUSTER_NODES {
        world.change("nodes", "", &format!("n{n}"), json!({}));
    }
    let mut agent = Agent::default();

    for (ready, label, wakes) in [("False", "a", true), ("True", "a", false), ("False", "a", true), ("True", "b", true)]
    {
        let mut pod = pod("n0", "m", "s");
        pod["metadata"] = json!({"labels": {"app": label}});
        pod["status"] = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]});

        assert_eq!(world.change("pods", "a", "p", pod).nodes.contains("n0"), wakes, "{ready} {label}");
        assert!(agent.ask(&world, "n0"));
        assert_eq!(agent.knows, world.expected_objects("n0"));
    }
}

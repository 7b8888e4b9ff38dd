//! Scheduling tests for pods with ResourceClaims: which devices they get, and that no write outcome allocates one
//! twice.

use super::*;
use skiff_api::patch::merge_patch;
use skiff_objects::devices::{PROTECTION, allocated_devices};

const NONE: &str = "cannot allocate all claims";

struct Fixture {
    view: View,
    scheduler: Scheduler,
    /// A counter for resource versions and the time.
    count: u64,
    /// The claim writes of the last round, with their pods.
    writes: Vec<(String, ClaimWrite)>,
}

/// On n2: `a` on one bus, and `b` and `c` on another. Each has more memory than the previous one.
fn slice(more: Value) -> Value {
    let devices = [("a", 0, 1), ("b", 1, 2), ("c", 1, 3)].map(|(name, bus, n)| {
        json!({"name": name, "attributes": {"bus": {"int": bus}, "o.io/v": {"version": format!("1.{n}.0")}}, "capacity": {"memory": {"value": format!("{n}Gi")}}})
    });
    let spec =
        json!({"driver": "x.io", "nodeName": "n2", "pool": {"name": "p", "resourceSliceCount": 1}, "devices": devices});
    json!({"spec": merge_patch(&spec, &more).unwrap()})
}

fn device_request(name: &str, more: Value) -> Value {
    merge_patch(&json!({"name": name, "deviceClassName": "gpu"}), &more).unwrap()
}

fn exactly(all: &[Value]) -> Value {
    let requests = all
        .iter()
        .enumerate()
        .map(|(n, request)| json!({"name": format!("r{n}"), "exactly": device_request("", request.clone())}));
    json!({"requests": requests.collect::<Vec<_>>()})
}

fn selected_by(expression: &str) -> Value {
    json!({"selectors": [{"cel": {"expression": expression}}]})
}

impl Fixture {
    fn new(slices: &[Value]) -> Fixture {
        let mut fixture =
            Fixture { view: view(&three(), &[]), scheduler: Scheduler::default(), count: 0, writes: Vec::new() };
        fixture.scheduler.reset(&fixture.view);
        fixture.put("deviceclasses", "gpu", json!({"spec": selected_by("device.driver == 'x.io'")}));
        slices
            .iter()
            .enumerate()
            .for_each(|(n, more)| fixture.put("resourceslices", &n.to_string(), slice(more.clone())));
        fixture
    }

    fn put(&mut self, plural: &str, name: &str, mut object: Value) {
        self.count += 1;
        object["metadata"]["resourceVersion"] = self.count.to_string().into();
        let group = if matches!(plural, "pods" | "nodes") { "" } else { "resource.k8s.io" };
        let key = Key::new(if matches!(plural, "pods" | "resourceclaims") { "d" } else { "" }, name);
        let change =
            self.view.apply(&Resource::new(group, "v1", plural), &key, Some(object.to_string().as_bytes())).unwrap();
        self.scheduler.update(&self.view, &[change]);
    }

    fn pod(&mut self, name: &str, claim: &str) {
        self.put(
            "pods",
            name,
            pod(name, "1", json!({"priority": 1, "resourceClaims": [{"name": "g", "resourceClaimName": claim}]})),
        );
    }

    /// Adds a claim and a pod with the same name.
    fn wants(&mut self, name: &str, devices: Value) {
        self.put(
            "resourceclaims",
            name,
            json!({"metadata": {"finalizers": [PROTECTION]}, "spec": {"devices": devices}}),
        );
        self.pod(name, name);
    }

    #[track_caller]
    fn decides(&mut self, expected: &[&str]) {
        self.count += 1;
        self.writes.clear();
        let mut got = Vec::new();
        for decision in self.scheduler.place(Duration::from_secs(self.count * 11), usize::MAX, &mut || 1) {
            let writes = self.scheduler.claim_writes(&decision);
            let devices: String = writes
                .iter()
                .flat_map(|one| &one.allocation)
                .flat_map(allocated_devices)
                .map(|[.., name]| name)
                .collect();
            let (uid, outcome) = match decision {
                Decision::Bind { uid, node, .. } => (uid, format!("{node}({devices})")),
                Decision::Preempt { uid, node, .. } => (uid, format!("room on {node}")),
                Decision::Unschedulable { uid, message, .. } | Decision::Failed { uid, message, .. } => (uid, message),
            };
            self.writes.extend(writes.into_iter().map(|write| (uid.clone(), write)));
            got.push(outcome);
        }

        assert!(
            got.len() == expected.len() && got.iter().zip(expected).all(|(got, part)| got.contains(part)),
            "{got:?}, not {expected:?}"
        );
    }

    /// The claim after a write, or None if the write is rejected.
    fn write(&mut self, (pod, write): &(String, ClaimWrite)) -> Option<Value> {
        let now = &self.view.resource_claims.get(&write.claim.key)?.json;
        let next = merge_patch(now, &write.patch(now, pod, pod).ok()??.1).unwrap();
        self.put("resourceclaims", &write.claim.key.name, next.clone());
        Some(next)
    }
}

#[track_caller]
fn check(slices: &[Value], devices: Value, expected: &str) {
    let mut fixture = Fixture::new(slices);
    fixture.wants("p", devices);
    fixture.decides(&[expected]);
}

#[test]
fn selectors_see_attributes_and_capacity() {
    for (expression, expected) in [
        ("device.attributes['x.io'].bus == 1", "n2(b)"),
        ("device.capacity['x.io'].memory.compareTo(quantity('2500Mi')) >= 0", "n2(c)"),
        ("cel.bind(o, device.attributes['o.io'], o.v.isGreaterThan(semver('1.1.0')))", "n2(b)"),
        ("!('y.io' in device.attributes)", "n2(a)"),
        ("'bus' in device.attributes['y.io']", NONE),
        ("device.attributes['x.io'].buss == 1", "request r0: CEL runtime error: no such key: buss"),
        ("device.driver", "not a bool"),
        ("device.", "CEL compile error"),
    ] {
        check(&[json!({})], exactly(&[selected_by(expression)]), expected);
    }
}

#[test]
fn requests_and_constraints_are_met_together() {
    let slices = &[json!({})];
    let two = |constraint: Value| {
        merge_patch(&exactly(&[json!({}), json!({})]), &json!({"constraints": [constraint]})).unwrap()
    };

    check(slices, json!({}), "n1()");
    check(slices, exactly(&[json!({"count": 2})]), "n2(ab)");
    check(slices, exactly(&[json!({"count": 4})]), NONE);
    check(slices, exactly(&[json!({"allocationMode": "All"})]), "n2(abc)");
    check(slices, exactly(&[json!({}), selected_by("device.attributes['x.io'].bus == 0")]), "n2(ba)");
    check(slices, two(json!({"matchAttribute": "x.io/bus"})), "n2(bc)");
    check(slices, two(json!({"matchAttribute": "x.io/bus", "requests": ["r1"]})), "n2(ab)");
    check(slices, two(json!({"matchAttribute": "x.io/none"})), NONE);
    check(slices, two(json!({"distinctAttribute": "x.io/bus"})), "n2(ab)");
    check(slices, two(json!({"requests": vec!["r0"; 33]})), "more than 32 items");

    let ways = [4, 2, 1].map(|count| device_request("w", json!({"count": count})));
    check(slices, json!({"requests": [{"name": "r", "firstAvailable": ways}]}), "n2(ab)");
    check(slices, exactly(&[json!({"deviceClassName": "fpga"})]), "device class fpga does not exist");
    check(slices, exactly(&[json!({"adminAccess": true})]), "adminAccess is not supported");

    let many: Vec<_> = (0..20).map(|n| json!({"name": n.to_string(), "attributes": {"bus": {"int": n / 2}}})).collect();
    let many = &[json!({"devices": many})];
    check(many, exactly(&vec![json!({}); 21]), "claims. no new claims");
    let mut apart = exactly(&vec![json!({}); 11]);
    apart["constraints"] = json!([{"distinctAttribute": "x.io/bus"}]);
    check(many, apart, "more device combinations");
}

#[test]
fn reads_devices_from_resource_slices() {
    let any = || exactly(&[json!({})]);
    let only = |more: Value| json!({"devices": [merge_patch(&json!({"name": "z"}), &more).unwrap()]});

    check(&[json!({"driver": "y.io"})], any(), NONE);
    check(&[json!({"nodeName": null, "allNodes": true})], any(), "n1(a)");
    check(
        &[json!({"nodeName": null, "perDeviceNodeSelection": true, "devices": [{"name": "z", "nodeName": "n3"}]})],
        any(),
        "n3(z)",
    );
    check(&[json!({}), json!({"pool": {"generation": 1}, "devices": [{"name": "z"}]})], any(), "n2(z)");

    let half = || json!({"pool": {"resourceSliceCount": 2}});
    check(&[half()], any(), NONE);
    check(&[half(), half()], exactly(&[json!({"allocationMode": "All"})]), "n2(abc)");
    check(&[only(json!({"consumesCounters": [{}]}))], any(), "Devices with consumesCounters are not supported");

    let tainted = [only(json!({"taints": [{"key": "k", "effect": "NoSchedule"}]}))];
    check(&tainted, any(), NONE);
    check(&tainted, exactly(&[json!({"tolerations": [{"key": "k"}]})]), "n2(z)");
}

#[test]
fn no_device_is_allocated_twice() {
    let mut fixture = Fixture::new(&[json!({})]);
    let two = || exactly(&[json!({"count": 2})]);

    fixture.wants("p", two());
    fixture.decides(&["n2(ab)"]);
    let unanswered = fixture.writes[0].clone();

    fixture.scheduler.forget(&Key::new("d", "p"), "p", Duration::from_secs(9999));
    fixture.scheduler.reset(&fixture.view);
    fixture.wants("q", two());
    fixture.pod("shares", "p");
    fixture.decides(&["n2(ab)", NONE]);
    fixture.write(&fixture.writes[0].clone()).unwrap();
    assert_eq!(skiff_objects::devices::users(&fixture.write(&unanswered).unwrap()).len(), 2);

    // A new leader.
    fixture.scheduler = Scheduler::default();
    fixture.scheduler.reset(&fixture.view);
    fixture.decides(&["n2(ab)", "n2(ab)", NONE]);

    // The controller has deallocated them.
    fixture.wants("p", two());
    fixture.decides(&["n2(ab)"]);
    assert_eq!((fixture.write(&unanswered), fixture.writes[0].0.as_str()), (None, "q"));
}

#[test]
fn unschedulable_pod_releases_its_devices() {
    for is_written in [false, true] {
        let mut fixture = Fixture::new(&[json!({}), json!({"nodeName": "n3", "pool": {"name": "q"}})]);
        fixture.wants("p", exactly(&[json!({})]));
        fixture.decides(&["n2(a)"]);
        if is_written {
            fixture.write(&fixture.writes[0].clone()).unwrap();
        }

        fixture.put("nodes", "n2", node("n2", "4", json!({"unschedulable": true})));
        fixture.scheduler.forget(&Key::new("d", "p"), "p", Duration::ZERO);
        fixture.decides(&[NONE]);
        assert!(skiff_objects::devices::users(&fixture.write(&fixture.writes[0].clone()).unwrap()).is_empty());

        fixture.wants("p", exactly(&[json!({})]));
        fixture.decides(&["n3(a)"]);
    }
}

#[test]
fn preempts_on_the_node_with_the_devices() {
    let mut fixture = Fixture::new(&[json!({})]);
    ["n1", "n2", "n3"]
        .into_iter()
        .for_each(|node| fixture.put("pods", node, pod(node, "4", json!({"nodeName": node}))));

    fixture.wants("p", exactly(&[json!({})]));
    fixture.decides(&["room on n2"]);

    fixture.put("pods", "n2", json!({"status": {"phase": "Failed"}}));
    fixture.decides(&["n2(a)"]);
}

//! Scheduler tests of assumed pods, binding backoff and the requeueing of unschedulable pods.

use super::*;

/// One node with one core and one pod that requests 600m. Tests continue from its binding.
struct Fixture {
    view: View,
    scheduler: Scheduler,
    now: Duration,
}

impl Fixture {
    fn new() -> Fixture {
        let view = view(&[node("n1", "1", json!({}))], &[pod("p", "600m", json!({}))]);
        let mut fixture = Fixture { view, scheduler: Scheduler::default(), now: Duration::ZERO };
        fixture.scheduler.reset(&fixture.view);
        fixture
    }

    fn apply(&mut self, resource: &str, object: Value, gone: bool) -> &mut Self {
        let meta = &object["metadata"];
        let key = Key::new(meta["namespace"].as_str().unwrap_or_default(), meta["name"].as_str().unwrap_or_default());
        let text = object.to_string();
        let json = (!gone).then_some(text.as_bytes());
        let change = self.view.apply(&Resource::new("", "v1", resource), &key, json).unwrap();
        self.scheduler.update(&self.view, &[change]);
        self
    }
    fn pod(&mut self, name: &str, cpu: &str, spec: Value) -> &mut Self {
        self.apply("pods", pod(name, cpu, spec), false)
    }
    fn change(&mut self, name: &str, pointer: &str, value: Value) -> &mut Self {
        let mut object = pod(name, "600m", json!({}));
        let (parent, last) = pointer.rsplit_once('/').unwrap();
        if object.pointer(parent).is_none() {
            object[&parent[1..]] = json!({});
        }
        object.pointer_mut(parent).unwrap()[last] = value;
        self.apply("pods", object, false)
    }
    fn gone(&mut self, name: &str) -> &mut Self {
        self.apply("pods", pod(name, "1", json!({})), true)
    }
    fn node(&mut self, name: &str, cpu: &str) -> &mut Self {
        self.apply("nodes", node(name, cpu, json!({})), false)
    }
    fn node_gone(&mut self, name: &str) -> &mut Self {
        self.apply("nodes", node(name, "1", json!({})), true)
    }
    fn reject_binding(&mut self, name: &str) -> &mut Self {
        self.scheduler.forget(&Key::new("d", name), name, self.now);
        self
    }
    fn after(&mut self, seconds: u64) -> &mut Self {
        self.now += Duration::from_secs(seconds);
        self
    }

    /// The current decisions: `p>n1` for a binding, `p!` for unschedulable.
    fn place(&mut self) -> String {
        let decided = self.scheduler.place(self.now, 100, &mut || 0).into_iter().map(|d| match d {
            Decision::Bind { pod, node, .. } => format!("{}>{node}", pod.name),
            Decision::Unschedulable { pod, .. } | Decision::Failed { pod, .. } => format!("{}!", pod.name),
            Decision::Preempt { pod, node, .. } => format!("{}>>{node}", pod.name),
        });
        decided.collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn assumption_holds_until_the_view_contradicts_it() {
    let check = |what: &str, step: &dyn Fn(&mut Fixture), expected: &str| {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.place(), "p>n1");
        step(&mut fixture);
        fixture.pod("next", "600m", json!({}));
        assert_eq!(fixture.place(), expected, "{what}");
    };

    check("not seen yet", &|_| {}, "next!");
    check(
        "seen waiting, with a status",
        &|fixture| {
            fixture.change("p", "/status/message", json!("m"));
        },
        "next!",
    );
    check(
        "seen bound",
        &|fixture| {
            fixture.pod("p", "600m", json!({"nodeName": "n1"}));
        },
        "next!",
    );
    check(
        "observed as bound before the rejection",
        &|fixture| {
            fixture.pod("p", "600m", json!({"nodeName": "n1"})).reject_binding("p");
        },
        "next!",
    );
    check(
        "bound elsewhere",
        &|fixture| {
            fixture.pod("p", "600m", json!({"nodeName": "n9"}));
        },
        "next>n1",
    );
    check(
        "rejected: it waits, and the next pod goes first",
        &|fixture| {
            fixture.reject_binding("p");
        },
        "next>n1",
    );
    check(
        "rejected under an older uid",
        &|fixture| fixture.scheduler.forget(&Key::new("d", "p"), "old", Duration::ZERO),
        "next!",
    );
    check(
        "gone before it was bound",
        &|fixture| {
            fixture.gone("p");
        },
        "next>n1",
    );
    check(
        "ending, unbound",
        &|fixture| {
            fixture.change("p", "/metadata/deletionTimestamp", json!("2020-01-01T00:00:00Z"));
        },
        "next>n1",
    );
    check(
        "finished",
        &|fixture| {
            fixture.change("p", "/status/phase", json!("Failed"));
        },
        "next>n1",
    );
    check(
        "resized",
        &|fixture| {
            fixture.pod("p", "100m", json!({}));
        },
        "next>n1",
    );
    check(
        "other labels",
        &|fixture| {
            fixture.change("p", "/metadata/labels", json!({"app": "b"}));
        },
        "next!",
    );
    check(
        "recreated",
        &|fixture| {
            fixture.change("p", "/metadata/uid", json!("2")).gone("p");
        },
        "next>n1",
    );
    check(
        "its node is gone",
        &|fixture| {
            fixture.node_gone("n1");
        },
        "next!",
    );
    check(
        "its node is recreated",
        &|fixture| {
            fixture.node_gone("n1").node("n1", "1");
        },
        "next!",
    );
    check(
        "its node is recreated with more capacity",
        &|fixture| {
            fixture.node_gone("n1").node("n1", "2");
        },
        "next>n1",
    );
    check("everything is read again", &|fixture| fixture.scheduler.reset(&fixture.view), "next!");
}

#[test]
fn rejected_binding_backs_off_exponentially() {
    let mut fixture = Fixture::new();
    let mut waited = Vec::new();
    assert_eq!(fixture.place(), "p>n1");

    for _ in 0..5 {
        fixture.reject_binding("p");
        let before = fixture.now;
        let due = fixture.scheduler.next_due().unwrap();
        assert_eq!(fixture.place(), "");
        fixture.now = due;
        assert_eq!(fixture.place(), "p>n1");
        waited.push((due - before).as_secs());
    }

    assert_eq!(waited, [1, 2, 4, 8, 10]);
}

#[test]
fn parked_class_waits_for_a_helpful_change() {
    let mut fixture = Fixture::new();
    fixture.pod("q", "600m", json!({})).pod("r", "600m", json!({}));
    assert_eq!(fixture.place(), "p>n1 q! r!");

    let check = |fixture: &mut Fixture, what: &str, expected: &str| {
        let placed = fixture.place();
        assert_eq!((placed.as_str(), what), (expected, what));
        // No immediate work remains, so the scheduler sleeps.
        assert_ne!(fixture.scheduler.next_due(), Some(Duration::ZERO), "{what}");
    };

    check(&mut fixture, "reported once", "");
    fixture.node("n2", "500m");
    check(&mut fixture, "a node that is too small", "");
    fixture.pod("s", "600m", json!({}));
    check(&mut fixture, "another pod joins the queue and is reported", "s!");
    fixture.node("n2", "1");
    check(&mut fixture, "capacity grew: one fits, the others get new messages", "q>n2 r! s!");
    fixture.gone("p");
    check(&mut fixture, "a pod was deleted", "r>n1");
    fixture.after(301);
    check(&mut fixture, "retried after a long time, with the same message", "");
}

#[test]
fn a_budget_ends_a_round_early() {
    let pods: Vec<_> = (0..5).map(|i| pod(&format!("p{i}"), "100m", json!({}))).collect();
    let mut scheduler = Scheduler::default();
    scheduler.reset(&view(&three(), &pods));

    let mut rounds = Vec::new();
    while scheduler.next_due() == Some(Duration::ZERO) {
        rounds.push(scheduler.place(Duration::ZERO, 2, &mut || 0).len());
    }
    assert_eq!((rounds, scheduler.depth()), (vec![2, 2, 1], (0, 0)));
}

#[test]
fn higher_priorities_go_first() {
    let mut pods =
        vec![pod("a", "900m", json!({})), pod("b", "900m", json!({"priority": 5})), pod("c", "900m", json!({}))];
    pods[2]["metadata"]["creationTimestamp"] = json!("2020-01-01T00:00:00Z");
    pods[0]["metadata"]["creationTimestamp"] = json!("2020-01-02T00:00:00Z");
    pods[1]["metadata"]["creationTimestamp"] = json!("2020-01-03T00:00:00Z");

    let mut scheduler = Scheduler::default();
    scheduler.reset(&view(&[node("n1", "2", json!({}))], &pods));
    let placed = scheduler.place(Duration::ZERO, 10, &mut || 0);

    let bound = |d: &Decision| match d {
        Decision::Bind { pod, .. } => Some(pod.name.clone()),
        _ => None,
    };
    assert_eq!(placed.iter().filter_map(bound).collect::<Vec<_>>(), ["b", "c"]);
}

#[test]
fn ignores_pods_of_other_schedulers() {
    let mut fixture = Fixture::new();
    fixture.pod("other", "100m", json!({"schedulerName": "another"}));
    fixture.pod("gated", "100m", json!({"schedulingGates": [{"name": "g"}]}));
    assert_eq!(fixture.place(), "p>n1");

    fixture.pod("gated", "100m", json!({}));
    assert_eq!(fixture.place(), "gated>n1");
}

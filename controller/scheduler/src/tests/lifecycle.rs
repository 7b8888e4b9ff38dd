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
        let mut life = Fixture { view, scheduler: Scheduler::default(), now: Duration::ZERO };
        life.scheduler.reset(&life.view);
        life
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
    let check = |what: &str, step: &dyn Fn(&mut Fixture), expect: &str| {
        let mut life = Fixture::new();
        assert_eq!(life.place(), "p>n1");
        step(&mut life);
        life.pod("next", "600m", json!({}));
        assert_eq!(life.place(), expect, "{what}");
    };
    check("not seen yet", &|_| {}, "next!");
    check(
        "seen waiting, with a status",
        &|l| {
            l.change("p", "/status/message", json!("m"));
        },
        "next!",
    );
    check(
        "seen bound",
        &|l| {
            l.pod("p", "600m", json!({"nodeName": "n1"}));
        },
        "next!",
    );
    check(
        "observed as bound before the rejection",
        &|l| {
            l.pod("p", "600m", json!({"nodeName": "n1"})).reject_binding("p");
        },
        "next!",
    );
    check(
        "bound elsewhere",
        &|l| {
            l.pod("p", "600m", json!({"nodeName": "n9"}));
        },
        "next>n1",
    );
    check(
        "rejected: it waits, and the next pod goes first",
        &|l| {
            l.reject_binding("p");
        },
        "next>n1",
    );
    check("rejected under an older uid", &|l| l.scheduler.forget(&Key::new("d", "p"), "old", Duration::ZERO), "next!");
    check(
        "gone before it was bound",
        &|l| {
            l.gone("p");
        },
        "next>n1",
    );
    check(
        "ending, unbound",
        &|l| {
            l.change("p", "/metadata/deletionTimestamp", json!("2020-01-01T00:00:00Z"));
        },
        "next>n1",
    );
    check(
        "finished",
        &|l| {
            l.change("p", "/status/phase", json!("Failed"));
        },
        "next>n1",
    );
    check(
        "resized",
        &|l| {
            l.pod("p", "100m", json!({}));
        },
        "next>n1",
    );
    check(
        "other labels",
        &|l| {
            l.change("p", "/metadata/labels", json!({"app": "b"}));
        },
        "next!",
    );
    check(
        "recreated",
        &|l| {
            l.change("p", "/metadata/uid", json!("2")).gone("p");
        },
        "next>n1",
    );
    check(
        "its node is gone",
        &|l| {
            l.node_gone("n1");
        },
        "next!",
    );
    check(
        "its node is recreated",
        &|l| {
            l.node_gone("n1").node("n1", "1");
        },
        "next!",
    );
    check(
        "its node is recreated with more capacity",
        &|l| {
            l.node_gone("n1").node("n1", "2");
        },
        "next>n1",
    );
    check("everything is read again", &|l| l.scheduler.reset(&l.view), "next!");
}

#[test]
fn rejected_binding_backs_off_exponentially() {
    let mut life = Fixture::new();
    let mut waited = Vec::new();
    assert_eq!(life.place(), "p>n1");
    for _ in 0..5 {
        life.reject_binding("p");
        let before = life.now;
        let due = life.scheduler.next_due().unwrap();
        assert_eq!(life.place(), "");
        life.now = due;
        assert_eq!(life.place(), "p>n1");
        waited.push((due - before).as_secs());
    }
    assert_eq!(waited, [1, 2, 4, 8, 10]);
}

#[test]
fn parked_class_waits_for_a_helpful_change() {
    let mut life = Fixture::new();
    life.pod("q", "600m", json!({})).pod("r", "600m", json!({}));
    assert_eq!(life.place(), "p>n1 q! r!");
    let check = |life: &mut Fixture, what: &str, expect: &str| {
        let placed = life.place();
        assert_eq!((placed.as_str(), what), (expect, what));
        // No immediate work remains, so the scheduler sleeps.
        assert_ne!(life.scheduler.next_due(), Some(Duration::ZERO), "{what}");
    };
    check(&mut life, "reported once", "");
    life.node("n2", "500m");
    check(&mut life, "a node that is too small", "");
    life.pod("s", "600m", json!({}));
    check(&mut life, "another pod joins the queue and is reported", "s!");
    life.node("n2", "1");
    check(&mut life, "capacity grew: one fits, the others get new messages", "q>n2 r! s!");
    life.gone("p");
    check(&mut life, "a pod was deleted", "r>n1");
    life.after(301);
    check(&mut life, "retried after a long time, with the same message", "");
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
    let mut life = Fixture::new();
    life.pod("other", "100m", json!({"schedulerName": "another"}));
    life.pod("gated", "100m", json!({"schedulingGates": [{"name": "g"}]}));
    assert_eq!(life.place(), "p>n1");
    life.pod("gated", "100m", json!({}));
    assert_eq!(life.place(), "gated>n1");
}

//! Precomputed decisions of the real node controller (taint the node, delete the pod) for each node state in the
//! fencing simulation. Computing each once makes a million seeds affordable.
//!
//! All wall-clock waits have elapsed, as if the clock had jumped forward, and no partition holds the controller back.

use jiff::Timestamp;
use skiff_api::fencing::{FAILOVER, LEASE, LEASED, UNREACHABLE};
use skiff_json::{Value, json};
use skiff_reconcile::{Action, CONTROLLERS, Context, Liveness, NodeLiveness, Settings};
use skiff_view::{Key, Resource, View};

/// The relevant parts of a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Plan {
    /// Adds or removes the Node's unreachable taint.
    pub mark: Option<bool>,
    /// Deletes the pod, so that it is replaced.
    pub moves: bool,
}

/// Indexed by liveness (live, lost, lease expired), then by whether the Node is tainted.
pub struct Plans([[Plan; 2]; 3]);

impl Plans {
    pub fn compute() -> Plans {
        let lost = |lapsed| NodeLiveness::Lost { since: Timestamp::UNIX_EPOCH, lapsed };
        Plans([NodeLiveness::Live, lost(false), lost(true)].map(|state| [false, true].map(|mark| plan(&state, mark))))
    }

    pub fn of(&self, liveness: &Liveness, node: &str, is_marked: bool) -> Plan {
        let silence = usize::from(liveness.lost_since(node).is_some()) + usize::from(liveness.has_lapsed(node));
        self.0[silence][usize::from(is_marked)]
    }
}

fn view(is_marked: bool) -> View {
    let taint = |effect| json!({"key": UNREACHABLE, "effect": effect, "timeAdded": "1970-01-01T00:00:00Z"});
    let node = json!({"metadata": {"name": "n", "annotations": {"node.alpha.kubernetes.io/ttl": "0"}},
        "spec": {"podCIDR": "10.42.0.0/24", "taints": is_marked.then(|| ["NoSchedule", "NoExecute"].map(taint))},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "s", "uid": "s", "controller": true});
    let pod = json!({"metadata": {"name": "s-0", "uid": "p", "ownerReferences": [owner], "annotations": {FAILOVER: "fence", LEASE: "1"}},
        "spec": {"nodeName": "n"}, "status": {"conditions": [{"type": LEASED, "status": "True", "message": "1"}]}});
    let other = ("nodes", Key::new("", "other"), json!({"metadata": {"name": "other"}}));
    let mut view = View::default();
    for (plural, key, object) in [("nodes", Key::new("", "n"), node), other, ("pods", Key::new("d", "s-0"), pod)] {
        view.apply(&Resource::new("", "v1", plural), &key, Some(object.to_string().as_bytes())).expect("an object");
    }
    view
}

fn plan(state: &NodeLiveness, is_marked: bool) -> Plan {
    let pod_ranges = vec![skiff_reconcile::PodRange::of([10, 42, 0, 0], 16)];
    let context = Context {
        view: &view(is_marked),
        now: Timestamp::from_second(1_000_000).expect("a time"),
        settings: &Settings {
            ca: String::new(),
            eviction_grace_ms: 0,
            stateful_failover: Default::default(),
            event_ttl_seconds: 0,
            balancer_pool: Vec::new(),
            pod_ranges,
        },
        liveness: &Liveness([("n".into(), state.clone()), ("other".into(), NodeLiveness::Live)].into()),
        reached: &|_| true,
        usage: &Default::default(),
    };
    let controller = CONTROLLERS.iter().find(|controller| controller.name() == "nodes").expect("a controller");
    let mut plan = Plan::default();
    for action in controller.plan(&context, &Key::new("", "n")).actions {
        match action {
            Action::Update { object, subresource: None, .. } => {
                plan.mark = Some(object["spec"]["taints"] != Value::Null)
            }
            Action::Delete { grace_seconds: Some(0), .. } => plan.moves = true,
            _ => {}
        }
    }
    plan
}

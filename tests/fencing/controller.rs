//! Precomputed decisions of the real node controller (mark the node, delete the pod) for each node state in the
//! fencing simulation. Computing each once makes a million seeds affordable.
//!
//! All wall-clock waits have elapsed, as if the clock had jumped forward, and no partition holds the controller back.

use jiff::Timestamp;
use skiff_failover::fencing::{FAILOVER, LEASE, LEASE_WITHHELD, LEASED};
use skiff_json::{Value, json};
use skiff_reconcile::{Action, CONTROLLERS, Context, Liveness, NodeLiveness, Settings, Stage};
use skiff_view::{Key, Resource, View};

/// The relevant parts of a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Plan {
    /// Adds or removes the mark that withholds the Node's lease.
    pub mark: Option<bool>,
    /// Deletes the pod, so that it is replaced.
    pub moves: bool,
}

/// Indexed by liveness (live, lost, lease expired), then by whether the Node is marked.
pub struct Plans([[Plan; 2]; 3]);

impl Plans {
    pub fn compute() -> Plans {
        let lost = |lapsed| NodeLiveness::Silent { stage: Stage::Disconnected, since: Timestamp::UNIX_EPOCH, lapsed };
        Plans([NodeLiveness::Live, lost(false), lost(true)].map(|state| [false, true].map(|mark| plan(&state, mark))))
    }

    pub fn of(&self, liveness: &Liveness, node: &str, is_marked: bool) -> Plan {
        let silence = usize::from(liveness.stage(node).is_some()) + usize::from(liveness.has_lapsed(node));
        self.0[silence][usize::from(is_marked)]
    }
}

fn view(is_marked: bool) -> View {
    let mut node = json!({"metadata": {"name": "n", "annotations": {"node.alpha.kubernetes.io/ttl": "0"}},
        "spec": {"podCIDR": "10.42.0.0/24"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    if is_marked {
        node["metadata"]["annotations"][LEASE_WITHHELD] = "true".into();
    }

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
            virtual_ip: None,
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
            Action::Patch { patch, subresource: None, .. } => {
                plan.mark = Some(patch["metadata"]["annotations"][LEASE_WITHHELD] != Value::Null)
            }
            Action::Delete { grace_seconds: Some(0), .. } => plan.moves = true,
            _ => {}
        }
    }
    plan
}

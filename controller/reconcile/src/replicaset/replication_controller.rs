//! ReplicationController support. It is the predecessor of ReplicaSet and uses the same logic.

use super::{ReplicaSet, ReplicaSetState, is_for_missing_pod, owners_on_lost_node};
use crate::action::{Action, Context, Plan, value};
use crate::owned::{matches, selector};
use crate::parent::{Parent, Workload};
use crate::{Controller, Reads, replica_failure};
use k8s_openapi::api::apps::v1::{ReplicaSetSpec, ReplicaSetStatus};
use k8s_openapi::api::core::v1::ReplicationController;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use skiff_view::{Change, Key, View};

pub(crate) struct ReplicationControllers;

const REPLICATION_CONTROLLERS: Workload =
    Workload { group: "", plural: "replicationcontrollers", kind: "ReplicationController" };

impl Controller for ReplicationControllers {
    fn name(&self) -> &'static str {
        "replicationcontroller"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "replicationcontrollers"), ("", "pods"), ("", "nodes")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        if change.resource.plural == REPLICATION_CONTROLLERS.plural {
            return vec![change.key.clone()];
        }
        if change.resource.plural == "nodes" {
            return owners_on_lost_node(view, &change.key, &REPLICATION_CONTROLLERS);
        }
        REPLICATION_CONTROLLERS.affected_keys(view, change, |labels| {
            let controllers = view.replication_controllers.namespace(&change.key.namespace);
            let matching =
                controllers.filter(|(_, controller)| matches(&selector(&selector_of(controller)), Some(labels)));
            matching.map(|(key, _)| key.clone()).collect()
        })
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.replication_controllers.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let Some(controller) = context.view.replication_controllers.get(key) else { return Plan::default() };
        let set = as_set(controller);
        let with_status = |status: ReplicaSetStatus| {
            let mut object = value(&**controller);
            object["status"] = value(&status);
            object
        };
        let parent = Parent { workload: &REPLICATION_CONTROLLERS, meta: &controller.metadata };
        ReplicaSetState { parent, set: &set, selector: &selector(&selector_of(controller)), with_status: &with_status }
            .plan(context)
    }

    fn reports_rejection(&self, rejected: &Action) -> bool {
        is_for_missing_pod(rejected)
    }

    fn on_rejected(&self, context: &Context<'_>, key: &Key, cause: &str) -> Vec<Action> {
        let Some(controller) = context.view.replication_controllers.get(key) else { return Vec::new() };
        let parent = Parent { workload: &REPLICATION_CONTROLLERS, meta: &controller.metadata };
        replica_failure::report(parent, &**controller, context.now, cause)
    }
}

/// Its selector is a plain label map.
fn selector_of(controller: &ReplicationController) -> LabelSelector {
    let labels = controller.spec.as_ref().and_then(|spec| spec.selector.clone());
    LabelSelector { match_labels: labels, match_expressions: None }
}

fn as_set(controller: &ReplicationController) -> ReplicaSet {
    let spec = controller.spec.as_ref().map(|spec| ReplicaSetSpec {
        min_ready_seconds: spec.min_ready_seconds,
        replicas: spec.replicas,
        selector: selector_of(controller),
        template: spec.template.clone(),
    });
    // Its status fields are a subset of a ReplicaSet's.
    let status = skiff_json::from_value(value(&controller.status)).ok();
    ReplicaSet { metadata: controller.metadata.clone(), spec, status }
}

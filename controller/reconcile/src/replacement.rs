//! Gives a spare, or the replacement of a fenced pod, the image digests of its original ([`skiff_failover::original`]).

use crate::action::{Action, Context, Plan};
use crate::parent::Parent;
use skiff_failover::fencing::SPARE_FOR;
use skiff_failover::original;
use skiff_json::Value;
use skiff_types::meta;
use skiff_view::{Key, Pod, View};

/// The labels that tell the pods of one controller apart. A pod of a newer revision is a deploy, not a replacement.
const SLOT_LABELS: [&str; 3] =
    ["statefulset.kubernetes.io/pod-name", "controller-revision-hash", "batch.kubernetes.io/job-completion-index"];

pub fn inherit_images(view: &View, from: &Pod, pod: &mut Value) {
    let Some(images) = &from.images else { return };
    meta::set_annotation(pod, original::IMAGES, images);

    let node = from.node.as_deref().and_then(|name| view.nodes.get(&Key::new("", name)));
    if let Some(architecture) = node.and_then(|node| node.metadata.labels.as_ref()?.get("kubernetes.io/arch")) {
        meta::set_annotation(pod, original::ARCHITECTURE, architecture);
    }
}

/// Makes the pods that a plan creates the replacements of the parent's moved pods, one for each.
pub fn replace_moved(context: &Context<'_>, parent: Parent<'_>, plan: &mut Plan) {
    let mut moved: Vec<_> = context.view.moved_pods_of(parent.uid(), context.now).collect();

    for action in &mut plan.actions {
        let Action::Create { resource, object, .. } = action else { continue };
        if resource.plural != "pods" || meta::annotation(object, SPARE_FOR).is_some() {
            continue;
        }

        let has_slot = |pod: &Pod| {
            SLOT_LABELS.iter().all(|key| pod.labels.get(*key).map(String::as_str) == meta::label(object, key))
        };
        let Some(index) = moved.iter().position(|pod| has_slot(pod)) else { continue };

        let replaced = moved.remove(index);
        meta::set_annotation(object, original::REPLACES, &replaced.identity.uid);
        inherit_images(context.view, replaced, object);
    }
}

#[cfg(test)]
mod tests {
    use crate::action::Action;
    use crate::replicaset::ReplicaSets;
    use crate::testing::{World, merge, object, owned_by};
    use skiff_failover::fencing::LEASE;
    use skiff_failover::original::{IMAGES, REPLACES};
    use skiff_json::{Value, json};

    fn pod(name: &str, rest: Value) -> Value {
        let metadata = json!({"labels": {"app": "web"}, "ownerReferences": owned_by("apps/v1", "ReplicaSet", "web")});
        let mut pod = object("v1", "Pod", name, json!({"metadata": metadata}));
        merge(&mut pod, rest);
        pod
    }

    fn created_images(world: &World) -> Vec<String> {
        let images = |action: Action| match action {
            Action::Create { object, .. } => Some(object["metadata"]["annotations"][IMAGES].as_str()?.to_owned()),
            _ => None,
        };
        world.plan(&ReplicaSets, "d/web").actions.into_iter().filter_map(images).collect()
    }

    #[test]
    fn a_moved_pod_has_one_replacement_with_its_digests() {
        let labels = json!({"app": "web"});
        let spec =
            json!({"replicas": 3, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}}});
        let status =
            |name: &str| json!([{"name": name, "image": "web:1", "imageID": "docker.io/library/web@sha256:a"}]);
        let moving = json!({"type": "DisruptionTarget", "status": "True", "reason": "DeletionByTaintManager",
            "lastTransitionTime": "1970-01-01T00:16:39Z"});
        let status =
            json!({"conditions": [moving], "initContainerStatuses": status("i"), "containerStatuses": status("c")});
        let fenced = pod("fenced", json!({"metadata": {"annotations": {LEASE: "5"}}, "status": status}));
        let evicted = pod("evicted", json!({"status": status}));

        let set = object("apps/v1", "ReplicaSet", "web", json!({"spec": spec}));
        let mut world = World::of([set, fenced.clone(), evicted.clone()]);
        assert!(created_images(&world).is_empty(), "the original still exists");

        world.remove(&fenced);
        world.remove(&evicted);
        assert_eq!(created_images(&world), ["i=web:1@sha256:a,c=web:1@sha256:a"]);

        let replacement = pod("second", json!({"metadata": {"annotations": {REPLACES: "fenced"}}}));
        world.put(replacement.clone());
        world.remove(&replacement);
        assert!(created_images(&world).is_empty(), "a deleted replacement's successor follows the tag");
    }
}

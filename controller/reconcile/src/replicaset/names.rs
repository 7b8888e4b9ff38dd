//! Names the further replicas of a Compose service that was deployed with one.
//!
//! A single replica has the service's names as its own. Replicas need distinct host names, but a change of the pod
//! template would replace the pod that runs.

use crate::parent::Parent;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use skiff_compose_proto::annotations::{POD_NAMES, REPLICA_NAMES, SERVICE_LABEL};
use skiff_json::Value;
use skiff_types::meta;
use skiff_view::{Key, View};

/// A new pod of the set.
pub(super) fn pod(view: &View, set: Parent<'_>, template: &PodTemplateSpec) -> Value {
    let mut pod = set.pod(template);
    let Some(names) = replica_names(view, set) else { return pod };

    meta::set_annotation(&mut pod, POD_NAMES, names);
    if pod["spec"]["hostname"].as_str() == meta::label(&pod, SERVICE_LABEL)
        && let Some(spec) = pod["spec"].as_object_mut()
    {
        spec.shift_remove("hostname");
    }
    pod
}

/// The set's own copy of the annotation would outlast that of its Deployment.
fn replica_names<'v>(view: &'v View, set: Parent<'_>) -> Option<&'v String> {
    let owner = set.meta.owner_references.iter().flatten().find(|owner| owner.kind == "Deployment")?;
    let deployment = view.deployments.get(&Key::new(set.namespace(), &owner.name))?;
    deployment.metadata.annotations.as_ref()?.get(REPLICA_NAMES)
}

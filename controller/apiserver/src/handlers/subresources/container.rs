//! Resolves the pod, node and container that a log, exec or attach request targets.

use crate::components::call::Call;
use crate::handlers::state::State;
use crate::protocol::node::Target;
use crate::storage::read::Consistency;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta;

/// The pod of the call and the node that it is on.
pub async fn scheduled_pod(state: &State, call: &Call) -> Result<(Value, String), Status> {
    let pod = state.must_read(&call.kind, call.namespace(), call.name(), Consistency::Linearizable).await?.decode();
    let node = meta::str_at(&pod, &["spec", "nodeName"]).to_string();
    if node.is_empty() {
        return Err(Status::bad_request(format!("pod {} does not have a host assigned", call.name())));
    }

    let phase = meta::str_at(&pod, &["status", "phase"]);
    if matches!(phase, "Succeeded" | "Failed") && call.info.subresource != "portforward" {
        return Err(Status::bad_request(format!(
            "cannot exec into a container in a completed pod; current phase is {phase}"
        )));
    }

    Ok((pod, node))
}

/// The target container: the named one, the only one, or the annotated default.
pub fn choose_container(call: &Call, pod: &Value) -> Result<String, Status> {
    let name = meta::name(pod);
    let requested = call.query.text("container");
    let lists = ["initContainers", "containers", "ephemeralContainers"];
    let names = |list: &str| -> Vec<String> {
        meta::list_at(pod, &["spec", list])
            .iter()
            .map(|container| meta::str_at(container, &["name"]).to_string())
            .collect()
    };
    if !requested.is_empty() {
        let is_known = lists.iter().any(|list| names(list).iter().any(|name| name == requested));
        return if is_known {
            Ok(requested.to_string())
        } else {
            Err(Status::bad_request(format!("container {requested} is not valid for pod {name}")))
        };
    }

    let default = meta::annotation(pod, "kubectl.kubernetes.io/default-container").unwrap_or_default();
    let containers = names("containers");
    if containers.iter().any(|name| name == default) {
        return Ok(default.to_string());
    }
    if let [container] = containers.as_slice() {
        return Ok(container.clone());
    }

    let choices = lists.map(names).concat().join(" ");
    Err(Status::bad_request(format!("a container name must be specified for pod {name}, choose one of: [{choices}]")))
}

pub fn target(pod: &Value, container: &str) -> Target {
    Target {
        namespace: meta::namespace(pod).into(),
        pod: meta::name(pod).into(),
        uid: meta::uid(pod).into(),
        container: container.into(),
    }
}

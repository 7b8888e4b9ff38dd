//! The `binding` subresource, with which the scheduler assigns a pod to a node once.

use crate::components::admission::{Admission, Operation, key_writers};
use crate::components::call::Call;
use crate::components::call::decode;
use crate::components::call::options;
use crate::handlers::reply::Reply;
use crate::handlers::state::State;
use crate::handlers::verbs::commit::{Committed, Write, commit};
use crate::handlers::verbs::create;
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::read::Consistency;
use jiff::Timestamp;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_types::meta;

const ATTEMPTS_MAX: usize = 8;

/// Handles a Binding posted to a pod's subresource or to the legacy `bindings` resource.
pub async fn handle(state: &State, call: &mut Call) -> Result<Reply, Status> {
    options::check(call, "CreateOptions")?;
    let kind = call.endpoint_kind()?;
    let mut binding = decode::object_of(call, &kind)?;
    create::check_namespace(call, &mut binding)?;
    Admission { chain: &state.admission, call, operation: Operation::Create, old: None }.review(&mut binding).await?;

    let name = meta::name(&binding).to_string();
    if !call.info.name.is_empty() && name != call.info.name {
        return Err(Status::bad_request("name in URL does not match name in Binding object"));
    }

    let target = meta::str_at(&binding, &["target", "name"]).to_string();
    let mut problems = Vec::new();
    let target_kind = meta::str_at(&binding, &["target", "kind"]);
    if !matches!(target_kind, "" | "Node") {
        problems
            .push(format!("target.kind: Unsupported value: {target_kind:?}: supported values: \"Node\", \"<empty>\""));
    }
    if target.is_empty() {
        problems.push("target.name: Required value".to_string());
    }
    if let Some(message) = skiff_api::status::aggregate(problems.into_iter()) {
        return Err(Status::generic(message));
    }

    let Some(pods) = call.kinds.by_kind("", "v1", "Pod") else { return Err(Status::no_such_resource()) };
    let key = keys::object(&pods, call.namespace(), &name);
    for _ in 0..ATTEMPTS_MAX {
        let Some(current) = state.read_key(&key, Consistency::Linearizable).await? else {
            return Err(Status::not_found("", "pods", &name));
        };
        let old = current.decode();
        let mut new = bind_pod(&old, &binding, &target, state.now())?;
        let mut admission = Admission { chain: &state.admission, call, operation: Operation::Update, old: Some(&old) };
        key_writers::enforce(&mut admission, &pods, &mut new).await?;

        if call.dry_run() {
            return Ok(Reply::success(Status::success(201)));
        }
        let write = Write {
            key: key.clone(),
            expected: current.revision,
            value: Some(Stored::encode(&new, "Pod", "v1")),
            fence: call.fence,
            ..Default::default()
        };
        if let Committed::Done(_) = commit(state, write).await? {
            return Ok(Reply::success(Status::success(201)));
        }
    }
    Err(Status::conflict("", "pods/binding", &name, Status::MODIFIED))
}

/// The pod after binding. No field manager is recorded, because a binding is not a field write.
fn bind_pod(old: &Value, binding: &Value, target: &str, now: Timestamp) -> Result<Value, Status> {
    let name = meta::name(old);
    let conflict = |detail: String| Err(Status::conflict("", "pods/binding", name, &detail));
    let uid = meta::uid(binding);
    let version = meta::resource_version(binding);

    if !uid.is_empty() && uid != meta::uid(old) {
        let detail = format!(
            "StorageError: invalid object, Code: 4, Key: /registry/pods/{}/{name}, ResourceVersion: 0, AdditionalErrorMsg: \
             Precondition failed: UID in precondition: {uid}, UID in object meta: {}",
            meta::namespace(old),
            meta::uid(old)
        );
        return Err(Status::conflict("", "pods", name, &detail));
    }
    if !version.is_empty() && version != meta::resource_version(old) {
        return Err(Status::conflict("", "pods", name, Status::MODIFIED));
    }
    if meta::is_being_deleted(old) {
        return conflict(format!("pod {name} is being deleted, so no node can take it"));
    }
    match meta::str_at(old, &["spec", "nodeName"]) {
        "" => {}
        node => return conflict(format!("pod {name} is already assigned to node {node:?}")),
    }
    if !meta::list_at(old, &["spec", "schedulingGates"]).is_empty() {
        return conflict(format!("pod {name} has non-empty .spec.schedulingGates"));
    }

    let mut new = old.clone();
    new["spec"]["nodeName"] = json!(target);
    for (key, value) in meta::labels(binding).into_iter().flatten() {
        meta::set_label(&mut new, key, value.as_str().unwrap_or_default());
    }
    for (key, value) in meta::annotations(binding).into_iter().flatten() {
        meta::set_annotation(&mut new, key, value.as_str().unwrap_or_default());
    }

    let mut conditions = meta::list_at(old, &["status", "conditions"]).to_vec();
    let scheduled = json!({
        "type": "PodScheduled", "status": "True", "lastProbeTime": null, "lastTransitionTime": meta::format_time(now),
    });
    match conditions.iter_mut().find(|condition| condition["type"] == "PodScheduled") {
        Some(condition) if condition["status"] == "True" => {}
        Some(condition) => *condition = scheduled,
        None => conditions.push(scheduled),
    }
    new["status"]["conditions"] = Value::Array(conditions);

    // A binding supersedes any nomination.
    if let Some(status) = new["status"].as_object_mut() {
        status.remove("nominatedNodeName");
    }
    Ok(new)
}

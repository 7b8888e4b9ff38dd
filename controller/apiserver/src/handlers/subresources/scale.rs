//! The `scale` subresource: reads and writes the replica count of any scalable kind as an `autoscaling/v1` Scale.

use super::scale_managers;
use crate::components::call::Call;
use crate::components::call::decode;
use crate::components::call::options;
use crate::components::call::scale_form::{ScalePaths, at, scale_of, set};
use crate::components::custom::convert;
use crate::handlers::reply::Reply;
use crate::handlers::state::State;
use crate::handlers::verbs::patch::{self, Document};
use crate::handlers::verbs::update::{Changed, change};
use crate::handlers::verbs::{create, update};
use crate::storage::read::Consistency;
use jiff::Timestamp;
use skiff_api::field_error::FieldError;
use skiff_api::status::Status;
use skiff_api::{Kind, apply, validate};
use skiff_json::{Value, json};
use skiff_types::meta;

pub async fn handle(state: &State, call: &mut Call) -> Result<Reply, Status> {
    let paths = ScalePaths::of(&call.kind);
    if call.info.verb == "get" {
        let stored = state.must_read(&call.kind, call.namespace(), call.name(), Consistency::Linearizable).await?;
        let current = convert::object_to_kind(&state.converter, &call.kind, stored).await?.decode();
        if !call.kind.is_builtin() && at(&current, &paths.replicas).is_none() {
            let path = paths.replicas.join(".");
            return Err(Status::internal_error(format!("the spec replicas field \".{path}\" does not exist")));
        }
        return Ok(Reply::Value { code: 200, value: scale_of(&paths, &current) });
    }

    let scale_kind = call.endpoint_kind()?;
    let patch = match call.info.verb.as_str() {
        "patch" => Some(Document::read(call)?),
        _ => None,
    };
    options::check(call, if patch.is_some() { "PatchOptions" } else { "UpdateOptions" })?;
    let submitted = match patch {
        Some(_) => None,
        None => {
            let mut submitted = decode::object_of(call, &scale_kind)?;
            create::check_namespace(call, &mut submitted)?;
            update::check_name(call, &submitted)?;
            Some(submitted)
        }
    };

    if let Some(Document::Apply(applied)) = &patch {
        patch::check_applied(call, &scale_kind, applied)?;
    }

    let reply = change(state, call, |call, old| {
        if let Some(Document::Apply(applied)) = &patch {
            return apply_scale(call, &scale_kind, &paths, old, applied, state.now());
        }
        let scale = match (&patch, &submitted) {
            (Some(document), _) => patch::apply_and_check(call, &scale_kind, &scale_of(&paths, old), document)?,
            (None, Some(submitted)) => submitted.clone(),
            (None, None) => scale_of(&paths, old),
        };
        // A custom resource's own schema validates the replica count.
        let replicas = if call.kind.is_builtin() { replicas_of(call, &scale)? } else { requested_replicas(&scale) };

        let mut object = old.clone();
        match meta::resource_version(&scale) {
            "" => meta::unset(&mut object, "resourceVersion"),
            version => meta::set(&mut object, "resourceVersion", version),
        }
        if !meta::uid(&scale).is_empty() {
            meta::set(&mut object, "uid", meta::uid(&scale));
        }
        set(&mut object, &paths.replicas, json!(replicas));
        Ok(Changed { object, tracked: false })
    })
    .await?;

    match reply {
        Reply::Object { object, kind, .. } => {
            let object = convert::object_to_kind(&state.converter, &kind, object).await?.decode();
            Ok(Reply::Value { code: 200, value: scale_of(&paths, &object) })
        }
        other => Ok(other),
    }
}

fn requested_replicas(scale: &Value) -> i64 {
    meta::i64_at(scale, &["spec", "replicas"]).unwrap_or(0)
}

fn replicas_of(call: &Call, scale: &Value) -> Result<i64, Status> {
    let replicas = requested_replicas(scale);
    let mut errors = validate::scale_metadata(scale);
    if replicas < 0 {
        errors.push(FieldError::invalid("spec.replicas", replicas, "must be greater than or equal to 0"));
    }
    if errors.is_empty() { Ok(replicas) } else { Err(Status::invalid("autoscaling", "Scale", call.name(), &errors)) }
}

/// Applies a Scale to the object, updating its replicas and their field managers.
fn apply_scale(
    call: &Call,
    kind: &Kind,
    paths: &ScalePaths,
    old: &Value,
    applied: &Value,
    now: Timestamp,
) -> Result<Changed, Status> {
    let Some(schema) = kind.schema() else { return Err(Status::internal_error("a Scale has no schema")) };
    let version = meta::resource_version(applied);
    if !version.is_empty() && version != meta::resource_version(old) {
        return Err(call.conflict(call.name(), Status::MODIFIED));
    }

    let mut scale = scale_of(paths, old);
    meta::set(&mut scale, "managedFields", scale_managers::of_scale(&call.kind, &paths.replicas, old));
    let manager = call.manager();
    let force = call.query.flag("force");
    let scale = apply::apply(kind, schema, Some(&scale), applied, &manager, force, "scale", now)?;

    let mut object = old.clone();
    set(&mut object, &paths.replicas, json!(replicas_of(call, &scale)?));
    meta::set(&mut object, "managedFields", scale_managers::of_object(&call.kind, &paths.replicas, old, &scale));
    meta::unset(&mut object, "resourceVersion");
    Ok(Changed { object, tracked: true })
}

//! `scale`: how many replicas, for every kind that has them, in one shape (`autoscaling/v1` Scale).

use crate::answer::Answer;
use crate::call::Call;
use crate::custom::convert;
use crate::decode;
use crate::state::State;
use crate::storage::read::Fresh;
use crate::sub::scale_form::{Places, at, scale_of, set};
use crate::sub::scale_managers;
use crate::verbs::patch::{self, Document};
use crate::verbs::update::{Changed, change};
use crate::verbs::{create, options, update};
use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_api::status::Status;
use skiff_api::validate::FieldError;
use skiff_api::{Kind, apply, meta, validate};

pub async fn handle(state: &State, call: &mut Call) -> Result<Answer, Status> {
    let places = Places::of(&call.kind);
    if call.info.verb == "get" {
        let found = state.must_read(&call.kind, call.namespace(), call.name(), Fresh::Linearizable).await?;
        let found = convert::one(&state.converter, &call.kind, found).await?.decode();
        if !call.kind.is_of_kubernetes() && at(&found, &places.replicas).is_none() {
            let path = places.replicas.join(".");
            return Err(Status::internal_error(format!("the spec replicas field \".{path}\" does not exist")));
        }
        return Ok(Answer::Value { code: 200, value: scale_of(&places, &found) });
    }
    let scale_kind = call.spoken()?;
    let patch = match call.info.verb.as_str() {
        "patch" => Some(Document::read(call)?),
        _ => None,
    };
    options::check(call, if patch.is_some() { "PatchOptions" } else { "UpdateOptions" })?;
    let sent = match patch {
        Some(_) => None,
        None => {
            let mut sent = decode::object_of(call, &scale_kind)?;
            create::check_namespace(call, &mut sent)?;
            update::check_name(call, &sent)?;
            Some(sent)
        }
    };
    if let Some(Document::Apply(applied)) = &patch {
        patch::check_applied(call, &scale_kind, applied)?;
    }
    let answer = change(state, call, |call, old| {
        if let Some(Document::Apply(applied)) = &patch {
            return applied_to(call, &scale_kind, &places, old, applied, state.now());
        }
        let scale = match (&patch, &sent) {
            (Some(document), _) => patch::take_patched(call, &scale_kind, &scale_of(&places, old), document)?,
            (None, Some(sent)) => sent.clone(),
            (None, None) => scale_of(&places, old),
        };
        // What may be wrong with the number at its place in a custom kind is for that kind to say.
        let replicas = if call.kind.is_of_kubernetes() { replicas_of(call, &scale)? } else { asked_replicas(&scale) };
        let mut object = old.clone();
        match meta::resource_version(&scale) {
            "" => meta::unset(&mut object, "resourceVersion"),
            version => meta::set(&mut object, "resourceVersion", version),
        }
        if !meta::uid(&scale).is_empty() {
            meta::set(&mut object, "uid", meta::uid(&scale));
        }
        set(&mut object, &places.replicas, json!(replicas));
        Ok(Changed { object, tracked: false })
    })
    .await?;
    match answer {
        Answer::Object { object, kind, .. } => {
            let object = convert::one(&state.converter, &kind, object).await?.decode();
            Ok(Answer::Value { code: 200, value: scale_of(&places, &object) })
        }
        other => Ok(other),
    }
}

fn asked_replicas(scale: &Value) -> i64 {
    meta::i64_at(scale, &["spec", "replicas"]).unwrap_or(0)
}

fn replicas_of(call: &Call, scale: &Value) -> Result<i64, Status> {
    let (replicas, mut errors) = (asked_replicas(scale), validate::scale_metadata(scale));
    if replicas < 0 {
        errors.push(FieldError::invalid("spec.replicas", replicas, "must be greater than or equal to 0"));
    }
    if errors.is_empty() { Ok(replicas) } else { Err(Status::invalid("autoscaling", "Scale", call.name(), &errors)) }
}

/// What an applied Scale makes of the object: the replicas, and who owns them.
fn applied_to(
    call: &Call,
    kind: &Kind,
    places: &Places,
    old: &Value,
    applied: &Value,
    now: Timestamp,
) -> Result<Changed, Status> {
    let Some(schema) = kind.schema() else { return Err(Status::internal_error("a Scale has no schema")) };
    let version = meta::resource_version(applied);
    if !version.is_empty() && version != meta::resource_version(old) {
        return Err(call.conflict(call.name(), Status::MODIFIED));
    }
    let mut scale = scale_of(places, old);
    meta::set(&mut scale, "managedFields", scale_managers::of_scale(&call.kind, &places.replicas, old));
    let (manager, force) = (call.manager(), call.query.flag("force"));
    let scale = apply::apply(kind, schema, Some(&scale), applied, &manager, force, "scale", now)?;
    let mut object = old.clone();
    set(&mut object, &places.replicas, json!(replicas_of(call, &scale)?));
    meta::set(&mut object, "managedFields", scale_managers::of_object(&call.kind, &places.replicas, old, &scale));
    meta::unset(&mut object, "resourceVersion");
    Ok(Changed { object, tracked: true })
}

//! The `namespaces/NAME/finalize` subresource, with which the namespace controller removes its finalizer from an empty
//! namespace.

use crate::components::call::Call;
use crate::components::call::decode;
use crate::components::call::metadata;
use crate::components::call::options;
use crate::handlers::reply::Reply;
use crate::handlers::state::State;
use crate::handlers::verbs::update::{Changed, change, check_name, check_preconditions};
use skiff_api::status::Status;
use skiff_api::{defaults, validate};
use skiff_json::Value;
use skiff_types::meta;

pub async fn handle(state: &State, call: &mut Call) -> Result<Reply, Status> {
    options::check(call, "UpdateOptions")?;
    let mut submitted = decode::object(call)?;
    check_name(call, &submitted)?;
    defaults::apply_defaults(&call.kind, &mut submitted);

    let finalizers = submitted.get("spec").and_then(|spec| spec.get("finalizers")).cloned();
    let version = submitted.get("metadata").and_then(|metadata| metadata.get("resourceVersion")).cloned();
    change(state, call, |call, old| {
        let mut candidate = submitted.clone();
        metadata::preserve_system_fields(&mut candidate, old);
        check_preconditions(call, &candidate, old, meta::resource_version(old).parse().unwrap_or_default())?;
        let errors = validate::finalize(&call.kind, &candidate, old);
        if !errors.is_empty() {
            return Err(Status::invalid("", &call.kind.kind, call.name(), &errors));
        }

        let mut object = old.clone();
        match finalizers.as_ref().and_then(Value::as_array).filter(|list| !list.is_empty()) {
            Some(list) => object["spec"]["finalizers"] = Value::Array(list.clone()),
            None => {
                if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
                    spec.shift_remove("finalizers");
                }
            }
        }
        if let Some(version) = &version {
            object["metadata"]["resourceVersion"] = version.clone();
        }
        Ok(Changed { object, tracked: false })
    })
    .await
}

//! The APIService API kind: registers the server for an API group version.
//!
//! See [`crate::aggregation`]. Source: Kubernetes API reference, "APIService".

use crate::aggregation;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("apiregistration.k8s.io", "v1", "APIService", APIService)
        .cluster()
        .categories("api-extensions")
        .status()
}

struct APIService;

impl Rules for APIService {
    fn defaults(&self, object: &mut Map) {
        defaults::with(object, "spec", |spec| {
            defaults::with(spec, "service", |service| defaults::or(service, "port", 443));
        });
    }

    /// A local APIService is available from creation.
    fn prepare_create(&self, object: &mut Value) {
        if meta::at(object, &["spec", "service"]).is_none_or(Value::is_null)
            && let Some(now) = meta::creation_timestamp(object)
        {
            let status = aggregation::updated_status(object, &aggregation::local(), now);
            strategy::set_or_remove(object, "status", status);
        }
    }

    fn requires_resource_version(&self) -> bool {
        true
    }

    /// The name is derived from version and group, and `v1.` is valid although it is not a DNS name.
    fn name_rule(&self) -> NameRule {
        metadata::segment
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::api_service::all(errors, object);
        let spec = |key| meta::str_at(object, &["spec", key]);
        metadata::fixed_prefix(errors, object, &format!("{}.{}", spec("version"), spec("group")));
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Service", "string", 0, "Service that serves this API"),
            ("Available", "string", 0, "Whether the service is available"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let service = |key| meta::str_at(object, &["spec", "service", key]);
        let backend = if service("name").is_empty() {
            "Local".into()
        } else {
            format!("{}/{}", service("namespace"), service("name"))
        };

        let conditions = meta::list_at(object, &["status", "conditions"]);
        let available = conditions.iter().find(|condition| meta::str_at(condition, &["type"]) == "Available");
        let available =
            available.map_or("Unknown".to_owned(), |condition| match meta::str_at(condition, &["status"]) {
                "True" => "True".to_owned(),
                status => format!("{status} ({})", meta::str_at(condition, &["reason"])),
            });

        vec![backend.into(), available.into(), age(object, now)]
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_metadata(new, old, &["labels", "annotations", "finalizers", "ownerReferences"]);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::api_service::status(errors, new);
    }
}

//! APIService: a group and version, and who answers for it. Rules: Kubernetes API reference, "APIService"; what it does stands in [`crate::aggregation`].

use crate::aggregation;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("apiregistration.k8s.io", "v1", "APIService", APIService)
        .cluster()
        .categories("api-extensions")
        .status()
}

struct APIService;

impl Rules for APIService {
    fn defaults(&self, object: &mut Map<String, Value>) {
        defaults::with(object, "spec", |spec| {
            defaults::with(spec, "service", |service| defaults::or(service, "port", 443));
        });
    }

    /// What this server answers itself is there from the first moment.
    fn prepare_create(&self, object: &mut Value) {
        if meta::at(object, &["spec", "service"]).is_none_or(Value::is_null)
            && let Some(now) = meta::creation_timestamp(object)
        {
            let status = aggregation::judged(object, &aggregation::local(), now);
            strategy::set_or_remove(object, "status", status);
        }
    }

    fn must_name_version(&self) -> bool {
        true
    }

    /// The name follows from what it is for, and `v1.` is one, though no domain ends so.
    fn name_rule(&self) -> NameRule {
        validate::metadata::segment
    }

    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::api_service::all(errs, object);
        let spec = |key| meta::str_at(object, &["spec", key]);
        validate::metadata::fixed_prefix(errs, object, &format!("{}.{}", spec("version"), spec("group")));
    }

    fn columns(&self) -> Vec<Column> {
        heads(&[("Service", "string", 0, "Who answers"), ("Available", "string", 0, "Whether it does"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let service = |key| meta::str_at(object, &["spec", "service", key]);
        let answers = if service("name").is_empty() {
            "Local".into()
        } else {
            format!("{}/{}", service("namespace"), service("name"))
        };
        let conditions = meta::list_at(object, &["status", "conditions"]);
        let available = conditions.iter().find(|c| meta::str_at(c, &["type"]) == "Available");
        let available = available.map_or("Unknown".to_owned(), |c| match meta::str_at(c, &["status"]) {
            "True" => "True".to_owned(),
            status => format!("{status} ({})", meta::str_at(c, &["reason"])),
        });
        vec![answers.into(), available.into(), age(object, now)]
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_metadata(new, old, &["labels", "annotations", "finalizers", "ownerReferences"]);
    }

    fn validate_status(&self, errs: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::api_service::status(errs, new);
    }
}

//! The PodTemplate API kind: a standalone pod template. Source: Kubernetes API reference, "PodTemplate".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "PodTemplate", PodTemplate)
}

struct PodTemplate;

impl Rules for PodTemplate {
    fn defaults(&self, object: &mut Map) {
        defaults::pod::template(object);
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["template"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        let template = object.get("template").unwrap_or(&Value::Null);
        validate::pod::template(errors, template, &check::Path::new("template"));
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Containers", "string", 0, "Names of the containers in the template"),
            ("Images", "string", 0, "Images of the containers in the template"),
            ("Pod Labels", "string", 0, "Labels of the pods created from the template"),
        ])
    }

    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        let [names, images] = containers(object, &["template", "spec", "containers"]);
        vec![names, images, labels(object, &["template", "metadata", "labels"])]
    }

    fn pod_template(&self) -> Option<&'static [&'static str]> {
        Some(&["template"])
    }

    fn revalidates_metadata(&self) -> bool {
        false
    }
}

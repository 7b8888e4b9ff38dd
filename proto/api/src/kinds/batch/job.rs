//! The Job API kind: runs pods until a given number succeed. Source: Kubernetes documentation, "Jobs".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("batch", "v1", "Job", Job).categories("all").status()
}

struct Job;

impl Rules for Job {
    fn defaults(&self, object: &mut Map) {
        defaults::workloads::job(object);
    }

    fn prepare_create(&self, object: &mut Value) {
        generate_selector(object);
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::batch::job(errors, object);
    }

    fn validate_update(&self, errors: &mut Vec<FieldError>, _kind: KindFacts<'_>, new: &Value, old: &Value) {
        self.validate(errors, new);
        metadata::update(errors, new, old);
        metadata::revalidate(errors, new, self.name_rule());
        validate::batch::job_update(errors, new, old);
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(vec!["status.successful"])
    }

    fn field(&self, object: &Value, field: &str) -> String {
        match field {
            "status.successful" => number(object, &["status", "succeeded"]).to_string(),
            _ => field_paths::text(object, field),
        }
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Status", "string", 0, "Status of the job"),
            ("Completions", "string", 0, "Succeeded pods out of desired completions"),
            ("Duration", "string", 0, "Time from start to completion, or until now"),
            AGE,
            CONTAINERS,
            IMAGES,
            SELECTOR,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let [names, images] = template_containers(object);
        let succeeded = number(object, &["status", "succeeded"]);
        let completions =
            match (meta::i64_at(object, &["spec", "completions"]), number(object, &["spec", "parallelism"])) {
                (Some(completions), _) => format!("{succeeded}/{completions}"),
                (None, parallelism) if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
                _ => format!("{succeeded}/1"),
            };
        let duration = match (
            meta::time_at(object, &["status", "startTime"]),
            meta::time_at(object, &["status", "completionTime"]),
        ) {
            (None, _) => String::new(),
            (Some(start), end) => human_duration(end.unwrap_or(now).duration_since(start).as_secs()),
        };

        vec![
            job_status(object).into(),
            completions.into(),
            duration.into(),
            age(object, now),
            names,
            images,
            selector(object, &["spec", "selector"]),
        ]
    }

    fn pod_template(&self) -> Option<&'static [&'static str]> {
        Some(&["spec", "template"])
    }

    fn orphans_by_default(&self) -> bool {
        true
    }

    fn orphan_warning(&self) -> Option<&'static str> {
        Some(
            "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them or set \
             propagationPolicy=Orphan to suppress this warning",
        )
    }

    fn warnings(&self, out: &mut Vec<String>, object: &Value) {
        warnings::name_of_pods(out, object);
        warnings::template(out, object, &["spec", "template"]);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::job_status::update(errors, new, old);
    }
}

/// Generates a selector from the UID, so that two Jobs never select each other's pods.
fn generate_selector(object: &mut Value) {
    if meta::bool_at(object, &["spec", "manualSelector"]) {
        return;
    }

    let uid = meta::uid(object).to_string();
    let name = meta::name(object).to_string();
    let labels = [
        ("batch.kubernetes.io/controller-uid", &uid),
        ("batch.kubernetes.io/job-name", &name),
        ("controller-uid", &uid),
        ("job-name", &name),
    ];
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };

    if let Some(template) = spec.get_mut("template") {
        for (key, value) in labels {
            // An existing label with a different value is left alone. Validation then reports the selector mismatch.
            if meta::label(template, key).is_none() {
                meta::set_label(template, key, value);
            }
        }
    }

    let selector = spec.entry("selector").or_insert_with(|| Value::Object(Map::new()));
    if !selector.is_object() {
        *selector = json!({});
    }
    if let Some(selector) = selector.as_object_mut() {
        let match_labels = selector.entry("matchLabels").or_insert_with(|| json!({}));
        if let Some(match_labels) = match_labels.as_object_mut()
            && !match_labels.contains_key("batch.kubernetes.io/controller-uid")
        {
            match_labels.insert("batch.kubernetes.io/controller-uid".into(), uid.clone().into());
        }
    }

    // A Job without labels gets its pod template's labels.
    if meta::labels(object).is_none_or(Map::is_empty)
        && let Some(labels) = object.pointer("/spec/template/metadata/labels").cloned()
    {
        meta::set(object, "labels", labels);
    }
}

fn job_status(object: &Value) -> &'static str {
    let is_true = |name: &str| {
        let mut conditions = meta::list_at(object, &["status", "conditions"]).iter();
        conditions.any(|condition| {
            meta::str_at(condition, &["type"]) == name && meta::str_at(condition, &["status"]) == "True"
        })
    };

    for condition in ["Complete", "Failed"] {
        if is_true(condition) {
            return condition;
        }
    }
    if meta::is_being_deleted(object) {
        return "Terminating";
    }
    for condition in ["Suspended", "FailureTarget", "SuccessCriteriaMet"] {
        if is_true(condition) {
            return condition;
        }
    }
    "Running"
}

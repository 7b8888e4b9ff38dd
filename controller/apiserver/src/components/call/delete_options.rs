//! Parsing and validation of `DeleteOptions`.

use super::decode;
use super::options::{dry_run_errors, fail_on_errors};
use super::{Body, Call};
use skiff_api::field_error::FieldError;
use skiff_api::schema::Schema;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_types::meta;

const OPTIONS_TYPE: &str = "meta.v1.DeleteOptions";

/// The finalizers that control deletion of dependents.
pub const ORPHAN: &str = "orphan";
pub const FOREGROUND: &str = "foregroundDeletion";

/// The options of a delete request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DeleteOptions {
    pub grace_seconds: Option<i64>,
    pub uid: Option<String>,
    pub resource_version: Option<String>,
    /// `Orphan`, `Background` or `Foreground`.
    pub propagation: Option<String>,
    pub orphan_dependents: Option<bool>,
    pub dry_run: bool,
}

impl DeleteOptions {
    /// From the body where there is one, otherwise from the query.
    pub fn read(call: &Call) -> Result<Self, Status> {
        let document = decode::document(&call.body)?.map(|document| document.value);
        let Some(body) = document else {
            let query = &call.query;
            let options = DeleteOptions {
                grace_seconds: query.integer("gracePeriodSeconds")?,
                propagation: query.get("propagationPolicy").map(String::from),
                orphan_dependents: query.has("orphanDependents").then(|| query.flag("orphanDependents")),
                dry_run: query.has("dryRun"),
                ..Default::default()
            };
            options.check(&query.all("dryRun").collect::<Vec<_>>())?;
            return Ok(options);
        };

        let version = meta::api_version(&body);
        let kind = meta::kind(&body);
        if !kind.is_empty() && kind != "DeleteOptions" {
            return Err(Status::bad_request(format!(
                "the body of a delete must be DeleteOptions, but it has kind {kind:?} and apiVersion {version:?}"
            )));
        }

        // A precondition of the wrong type must not be ignored.
        if let Some(reason) = Schema::by_name(OPTIONS_TYPE).and_then(|schema| schema.type_error(&body)) {
            return Err(Status::bad_request(reason));
        }
        Self::of_body(call, &body)
    }

    /// From a `DeleteOptions` object whose fields have the right types.
    pub fn of_body(call: &Call, body: &Value) -> Result<Self, Status> {
        let text = |path: &[&str]| meta::at(body, path).and_then(Value::as_str).map(String::from);
        let dry_run: Vec<&str> = meta::list_at(body, &["dryRun"]).iter().filter_map(Value::as_str).collect();
        let options = DeleteOptions {
            grace_seconds: meta::i64_at(body, &["gracePeriodSeconds"]),
            uid: text(&["preconditions", "uid"]),
            resource_version: text(&["preconditions", "resourceVersion"]),
            propagation: text(&["propagationPolicy"]),
            orphan_dependents: meta::at(body, &["orphanDependents"]).and_then(Value::as_bool),
            dry_run: !dry_run.is_empty() || call.dry_run(),
        };

        options.check(&dry_run)?;
        Ok(options)
    }

    fn check(&self, dry_run: &[&str]) -> Result<(), Status> {
        let mut errors = Vec::new();
        let field = "propagationPolicy";
        if let (Some(policy), Some(_)) = (&self.propagation, self.orphan_dependents) {
            let detail = "orphanDependents and deletionPropagation cannot be both set";
            errors.push(FieldError::invalid(field, policy.clone(), detail));
        }
        if let Some(policy) = &self.propagation
            && !matches!(policy.as_str(), "Orphan" | "Background" | "Foreground")
        {
            errors.push(FieldError::not_supported(
                field,
                policy.clone(),
                &["Foreground", "Background", "Orphan", "nil"],
            ));
        }
        errors.extend(dry_run_errors(dry_run));

        fail_on_errors("DeleteOptions", &errors)
    }

    /// Whether a propagation policy is specified.
    pub fn has_propagation_policy(&self) -> bool {
        self.orphan_dependents.is_some() || self.propagation.is_some()
    }

    /// The object's finalizers after this request. `orphans_by_default` is the kind's policy for its dependents.
    pub fn finalizers(&self, current: Vec<&str>, orphans_by_default: bool) -> Vec<String> {
        let should_orphan = self.orphan_dependents == Some(true) || self.propagation.as_deref() == Some("Orphan");
        let is_foreground = self.propagation.as_deref() == Some("Foreground");

        let mut finalizers: Vec<String> = current.iter().map(ToString::to_string).collect();
        let has_gc_finalizer = finalizers.iter().any(|finalizer| finalizer == ORPHAN || finalizer == FOREGROUND);
        if !self.has_propagation_policy() && orphans_by_default && !has_gc_finalizer {
            finalizers.push(ORPHAN.into());
        }
        if self.has_propagation_policy() {
            finalizers.retain(|finalizer| finalizer != ORPHAN && finalizer != FOREGROUND);
            if should_orphan {
                finalizers.push(ORPHAN.into());
            }
            if is_foreground {
                finalizers.push(FOREGROUND.into());
            }
        }

        finalizers
    }
}

/// Encodes the options as the body of an in-process request.
pub fn options_body(options: &DeleteOptions) -> Body {
    let mut value = json!({"kind": "DeleteOptions", "apiVersion": "v1"});
    if let Some(seconds) = options.grace_seconds {
        value["gracePeriodSeconds"] = json!(seconds);
    }
    if let Some(policy) = &options.propagation {
        value["propagationPolicy"] = json!(policy);
    }
    if let Some(uid) = &options.uid {
        value["preconditions"]["uid"] = json!(uid);
    }
    if let Some(version) = &options.resource_version {
        value["preconditions"]["resourceVersion"] = json!(version);
    }
    if options.dry_run {
        value["dryRun"] = json!(["All"]);
    }
    Body::Value(value)
}

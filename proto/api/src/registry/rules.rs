//! The [`Rules`] trait: the API server's per-kind hooks, such as defaulting and validation, with default
//! implementations that suit most kinds.
//!
//! Terms follow the Kubernetes API conventions. Every method is pure and uses neither the clock nor the store. Objects
//! are normally decoded and match their schema's types, but a rule must never panic: it leaves missing or malformed
//! values for a later rule to reject.

use crate::common::cells;
use crate::common::field_paths;
use crate::common::metadata;
pub use crate::common::metadata::NameRule;
use crate::common::no_effect;
use crate::common::warnings::template;
use crate::crd::conversion::Conversion;
use crate::crd::document::Document;
use crate::field_error::FieldError;
use crate::table::{Column, columns_from_specs};
use jiff::Timestamp;
use skiff_json::{Map, Value};
use skiff_objects::quota::Usage;
use skiff_types::meta;
use std::borrow::Cow;

/// The properties of a kind that its rules need.
#[derive(Clone, Copy)]
pub struct KindFacts<'a> {
    pub is_namespaced: bool,
    /// Whether objects are persisted. Reviews and similar kinds are not.
    pub is_stored: bool,
    /// The CRD schema, or `None` for built-in kinds.
    pub document: Option<&'a Document>,
}

impl KindFacts<'_> {
    /// Appends violations of the CRD schema. Values that are unchanged from `old` are allowed.
    pub(crate) fn check_schema(&self, errors: &mut Vec<FieldError>, object: &Value, old: Option<&Value>) {
        if let Some(document) = self.document {
            document.constraints().check(object, old, errors);
        }
    }
}

/// The changes that increment `metadata.generation`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Generation {
    /// None: the field is never set.
    Uncounted,
    /// Changes at these paths (`spec`, `metadata.labels`).
    Of(&'static [&'static str]),
    /// Everything except metadata and status.
    Intent,
    /// Everything except metadata, for kinds with no status subresource.
    Content,
}

/// How an object is deleted once it has no finalizers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deletion {
    /// Immediately.
    Immediate,
    /// The object is marked and given a grace period ([`Rules::grace_period`]). The component that runs it completes
    /// the deletion.
    Graceful,
    /// The object is marked ([`Rules::mark_terminating`]) and removed once finalizers confirm that its contents are
    /// deleted. A namespace uses `spec.finalizers`.
    AfterContents,
}

/// Dotted paths of the Scale fields in an object, as in a CRD's `subresources.scale`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scale {
    /// The desired replica count.
    pub replicas: Cow<'static, str>,
    /// The observed replica count.
    pub status_replicas: Cow<'static, str>,
    /// The label selector, structured or as a string.
    pub selector: Cow<'static, str>,
}

impl Default for Scale {
    fn default() -> Scale {
        Scale {
            replicas: "spec.replicas".into(),
            status_replicas: "status.replicas".into(),
            selector: "spec.selector".into(),
        }
    }
}

/// Kind-specific behaviour.
pub trait Rules: Send + Sync + 'static {
    // Defaulting and preparation for writes.

    /// Sets defaults for unset fields. Must be idempotent.
    fn defaults(&self, _object: &mut Map) {}

    /// Like [`Rules::defaults`], but may skip what the object shares with `_old`, which is null for a new object.
    fn defaults_of_changes(&self, object: &mut Map, _old: &Value) {
        self.defaults(object);
    }

    /// Sets server-managed fields of a new object before validation.
    fn prepare_create(&self, _object: &mut Value) {}

    /// Restores fields that an ordinary update must not change.
    fn prepare_update(&self, _new: &mut Value, _old: &Value) {}

    /// Restores the metadata and status fields that a status update must not change. All other fields are restored
    /// anyway.
    fn prepare_status_update(&self, _new: &mut Value, _old: &Value) {}

    /// Whether a create may set the status even though the kind has a status subresource.
    fn allows_status_on_create(&self) -> bool {
        false
    }

    /// The changes that increment `metadata.generation`.
    fn generation(&self) -> Generation {
        Generation::Uncounted
    }

    /// A field that is validated only when it changes, so that a previously accepted value cannot block other updates.
    fn ratcheted(&self) -> Option<&'static str> {
        None
    }

    /// Metadata fields that a status update does not take ownership of.
    fn status_resets(&self) -> &'static [&'static str] {
        &[]
    }

    /// Whether a PUT may create an object (`AllowCreateOnUpdate` upstream).
    fn allows_create_on_update(&self) -> bool {
        false
    }

    /// Whether a PUT must specify `resourceVersion` (the inverse of upstream `AllowUnconditionalUpdate`).
    fn requires_resource_version(&self) -> bool {
        false
    }

    // Validation. Errors are listed in the order in which clients show them.

    /// The rule for names: by default a DNS subdomain.
    fn name_rule(&self) -> NameRule {
        metadata::subdomain
    }

    /// Whether an update applies the rules for new objects to the metadata. Upstream does so for most kinds.
    fn revalidates_metadata(&self) -> bool {
        true
    }

    /// Validates an object's fields, except metadata.
    fn validate(&self, _errors: &mut Vec<FieldError>, _object: &Value) {}

    /// Validates a new object's fields, for kinds with stricter rules on create. `errors` already contains the metadata
    /// errors.
    fn validate_new(&self, errors: &mut Vec<FieldError>, object: &Value) {
        self.validate(errors, object);
    }

    /// Update checks that are reported before the new object's errors.
    fn validate_change(&self, _errors: &mut Vec<FieldError>, _new: &Value, _old: &Value) {}

    /// Update checks that are reported after the new object's errors.
    fn validate_change_last(&self, _errors: &mut Vec<FieldError>, _new: &Value, _old: &Value) {}

    /// Validates a new status.
    fn validate_status(&self, _errors: &mut Vec<FieldError>, _new: &Value, _old: &Value) {}

    /// Runs all validation for a create.
    fn validate_create(&self, errors: &mut Vec<FieldError>, kind: KindFacts<'_>, object: &Value) {
        if kind.is_stored {
            metadata::create(errors, kind.is_namespaced, object, self.name_rule());
        }
        kind.check_schema(errors, object, None);
        self.validate_new(errors, object);
    }

    /// Runs all validation for an update.
    fn validate_update(&self, errors: &mut Vec<FieldError>, kind: KindFacts<'_>, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        if self.revalidates_metadata() && kind.document.is_none() {
            metadata::revalidate(errors, new, self.name_rule());
        }

        kind.check_schema(errors, new, Some(old));
        self.validate_change(errors, new, old);

        let is_unchanged = self.ratcheted().is_some_and(|field| {
            let mut old = old.clone();
            // The old object may lack defaults that were added later.
            if let Some(old) = old.as_object_mut() {
                self.defaults_of_changes(old, &Value::Null);
            }
            new.get(field) == old.get(field)
        });
        if !is_unchanged {
            self.validate(errors, new);
        }

        self.validate_change_last(errors, new, old);
    }

    /// Runs all validation for a `status` update.
    fn validate_status_update(&self, errors: &mut Vec<FieldError>, kind: KindFacts<'_>, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        kind.check_schema(errors, new, Some(old));
        self.validate_status(errors, new, old);
    }

    // Deletion.

    fn deletion(&self) -> Deletion {
        Deletion::Immediate
    }

    /// The grace period in seconds. 0 deletes immediately. `requested` is the value in the request.
    fn grace_period(&self, _object: &Value, _requested: Option<i64>) -> i64 {
        0
    }

    /// Whether a delete returns the object instead of a Status.
    fn is_returned_by_deletion(&self) -> bool {
        false
    }

    /// Updates an object when its deletion starts ([`Deletion::AfterContents`]).
    fn mark_terminating(&self, _object: &mut Value, _now: Timestamp) {}

    // Field selectors and table output.

    /// Selectable fields other than name and namespace. `None` if there are none, which produces a different error
    /// message.
    fn selectable(&self) -> Option<Vec<&str>> {
        None
    }

    /// Selectable fields of the stored object. All kinds that share storage must return the same list.
    fn stored_fields(&self) -> Vec<&str> {
        self.selectable().unwrap_or_default()
    }

    /// Whether a field can be matched on the stored object without conversion.
    fn matches_without_conversion(&self, _field: &str) -> bool {
        true
    }

    /// The value of a selectable field, as text.
    fn field(&self, object: &Value, field: &str) -> String {
        field_paths::text(object, field)
    }

    /// The columns that `kubectl get` prints, after the name.
    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("Created At", "date", 0, "Time at which the object was created")])
    }

    /// One cell per column. Ages are relative to `now`.
    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![cells::created(object)]
    }

    /// The name cell, or `None` if there is no name column.
    fn name_cell(&self, object: &Value) -> Option<String> {
        Some(meta::name(object).to_string())
    }

    /// The `conditions` of a row.
    fn row_conditions(&self, _object: &Value) -> Option<Value> {
        None
    }

    // Object structure.

    /// The path of the pod template, for workload kinds.
    fn pod_template(&self) -> Option<&'static [&'static str]> {
        None
    }

    /// The replica field paths, for kinds with a `scale` subresource.
    fn scale(&self) -> Scale {
        Scale::default()
    }

    /// Whether dependents are orphaned when a delete has no propagation policy.
    fn orphans_by_default(&self) -> bool {
        false
    }

    // Warnings.

    /// The warning for a delete that has no propagation policy.
    fn orphan_warning(&self) -> Option<&'static str> {
        None
    }

    /// The warning sent with every response for this kind, including reads.
    fn deprecation(&self) -> Option<&str> {
        None
    }

    /// Whether an update certainly adds no warning, as far as that is cheaper to tell than the warnings themselves.
    fn has_same_warnings(&self, _new: &Value, _old: &Value) -> bool {
        false
    }

    /// Appends warnings for a valid object.
    fn warnings(&self, out: &mut Vec<String>, object: &Value) {
        if let Some(path) = self.pod_template() {
            template(out, object, path);
        }
    }

    /// Appends warnings for fields that are accepted but not implemented. `subresource` is empty for the main resource.
    fn no_effect_warnings(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        if let Some(path) = self.pod_template().filter(|_| subresource.is_empty()) {
            let path = [path, &["spec"]].concat();
            no_effect::pod(out, meta::at(object, &path), &path.join("."));
        }
    }

    // Quota.

    /// Adds an object's quota usage, other than its object count.
    fn usage(&self, _object: &Value, _used: &mut Usage) {}

    /// Whether an update can increase usage.
    fn usage_grows(&self) -> bool {
        false
    }

    /// Whether the object matches a quota scope.
    fn is_in_scope(&self, _object: &Value, _scope: &str, _operator: &str, _values: &[Value]) -> bool {
        false
    }

    /// Whether the kind runs containers, which must declare their resources under a compute quota.
    fn runs_containers(&self) -> bool {
        false
    }

    // Storage versions and conversion.

    /// Whether objects may be stored in a different `apiVersion`.
    fn has_other_versions(&self) -> bool {
        false
    }

    /// Converts an object from another stored version to this kind's. The caller sets `kind` and `apiVersion`.
    fn convert(&self, _object: &mut Value) {}

    /// The storage version (`example.com/v1`). `None` means the version of the write request.
    fn stored_as(&self) -> Option<&str> {
        None
    }

    /// The schema of another stored version, for kinds with one schema per version.
    fn schema_of(&self, _api_version: &str) -> Option<&Document> {
        None
    }

    /// The conversion webhook, or `None` if [`Rules::convert`] handles conversion.
    fn conversion(&self) -> Option<&Conversion> {
        None
    }
}

/// Rules for a kind with no special behaviour.
pub struct NoRules;

impl Rules for NoRules {}

//! What can be special to a kind: a method each, with what holds for most kinds as its default.
//!
//! A kind without special rules writes nothing. The words are those of the Kubernetes API conventions. Every method is a function of its
//! arguments: no clock, no store. Objects are decoded and of the right types where a schema says so, but a rule holds for any value: what is
//! missing or odd is the next rule's to refuse, never a panic.

use crate::custom::Conversion;
use crate::meta;
use crate::quantity::Quantity;
use crate::schema::Document;
use crate::selector::places;
use crate::table::{Column, cells, heads};
pub use crate::validate::metadata::NameRule;
use crate::validate::{FieldError, metadata};
use crate::warnings::{idle, template};
use jiff::Timestamp;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// What an object uses of its namespace's quotas, by the name that a ResourceQuota has for it.
pub type Usage = BTreeMap<String, Quantity>;

/// What rules need to know of their kind.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    pub is_namespaced: bool,
    /// Whether objects are kept; reviews and the like are answered and forgotten.
    pub is_stored: bool,
    /// The schema that the kind came with; None for Kubernetes' own kinds.
    pub document: Option<&'a Document>,
}

impl Facts<'_> {
    /// Appends what of an object does not conform to the schema that the kind came with. What is as it was in `old` may stay.
    pub(crate) fn conforms(&self, errs: &mut Vec<FieldError>, object: &Value, old: Option<&Value>) {
        if let Some(document) = self.document {
            document.constraints().check(object, old, errs);
        }
    }
}

/// Which changes count in `metadata.generation`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Generation {
    /// None: the field stays absent.
    Uncounted,
    /// Changes at these places (`spec`, `metadata.labels`).
    Of(&'static [&'static str]),
    /// All but metadata and status.
    Intent,
    /// All but metadata: the status has no path of its own.
    Content,
}

/// How an object of the kind goes, once nothing holds it by a finalizer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deletion {
    /// At once.
    AtOnce,
    /// It is marked first and given time ([`Rules::grace_period`]); whoever runs it ends it.
    Graceful,
    /// It is marked ([`Rules::begin_end`]), and goes when its content is gone, which its finalizers say (of a namespace, those in its spec).
    Emptied,
}

/// Where the parts of a Scale are in an object: paths with dots, as `subresources.scale` of a custom resource definition has them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scale {
    /// The replicas that are wanted.
    pub replicas: Cow<'static, str>,
    /// The replicas that there are.
    pub status_replicas: Cow<'static, str>,
    /// What selects the replicas: a selector, or one as text.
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

/// What is special to a kind.
pub trait Rules: Send + Sync + 'static {
    // What a write makes of an object.

    /// Fills in what is absent. Applying it twice changes nothing.
    fn defaults(&self, _object: &mut Map<String, Value>) {}

    /// Makes a new object ready for validation: what the server sets itself.
    fn prepare_create(&self, _object: &mut Value) {}

    /// Keeps what an ordinary write may not change.
    fn prepare_update(&self, _new: &mut Value, _old: &Value) {}

    /// Keeps what of metadata and status a writer of the status may not change. The rest of the object is kept anyway.
    fn prepare_status_update(&self, _new: &mut Value, _old: &Value) {}

    /// Whether a new object brings its status along, although that has a path of its own.
    fn brings_status(&self) -> bool {
        false
    }

    /// Which changes count in `metadata.generation`.
    fn generation(&self) -> Generation {
        Generation::Uncounted
    }

    /// The field that is judged only when it changes: what was taken once holds up no other change, whatever is asked of it since.
    fn ratcheted(&self) -> Option<&'static str> {
        None
    }

    /// Fields of metadata that a writer of the status does not come to own.
    fn status_resets(&self) -> &'static [&'static str] {
        &[]
    }

    /// Whether a PUT may create an object (`AllowCreateOnUpdate` upstream).
    fn is_created_by_update(&self) -> bool {
        false
    }

    /// Whether a PUT must name the version that it replaces (`AllowUnconditionalUpdate` upstream, turned round).
    fn must_name_version(&self) -> bool {
        false
    }

    // What is wrong with an object. Errors stand in the order in which clients show them.

    /// The rule for names: by default a DNS subdomain.
    fn name_rule(&self) -> NameRule {
        metadata::subdomain
    }

    /// Whether an update applies the rules for new objects to the metadata. Upstream does so for most kinds.
    fn revalidates_metadata(&self) -> bool {
        true
    }

    /// What is wrong with the fields of an object, metadata aside.
    fn validate(&self, _errs: &mut Vec<FieldError>, _object: &Value) {}

    /// What is wrong with the fields of a new object, where more is asked of it. `errs` has what is wrong with its metadata.
    fn validate_new(&self, errs: &mut Vec<FieldError>, object: &Value) {
        self.validate(errs, object);
    }

    /// What may not change, where it is told before what is wrong with the new object.
    fn validate_change(&self, _errs: &mut Vec<FieldError>, _new: &Value, _old: &Value) {}

    /// What may not change, where it is told after that.
    fn validate_change_last(&self, _errs: &mut Vec<FieldError>, _new: &Value, _old: &Value) {}

    /// What is wrong with a new status.
    fn validate_status(&self, _errs: &mut Vec<FieldError>, _new: &Value, _old: &Value) {}

    /// All that is wrong with a new object.
    fn validate_create(&self, errs: &mut Vec<FieldError>, kind: Facts<'_>, object: &Value) {
        if kind.is_stored {
            metadata::create(errs, kind.is_namespaced, object, self.name_rule());
        }
        kind.conforms(errs, object, None);
        self.validate_new(errs, object);
    }

    /// All that is wrong with a change.
    fn validate_update(&self, errs: &mut Vec<FieldError>, kind: Facts<'_>, new: &Value, old: &Value) {
        metadata::update(errs, new, old);
        if self.revalidates_metadata() && kind.document.is_none() {
            metadata::revalidate(errs, new, self.name_rule());
        }
        kind.conforms(errs, new, Some(old));
        self.validate_change(errs, new, old);
        let is_as_it_was = self.ratcheted().is_some_and(|field| {
            let mut old = old.clone();
            // It may lack what is filled in since.
            old.as_object_mut().into_iter().for_each(|old| self.defaults(old));
            new.get(field) == old.get(field)
        });
        if !is_as_it_was {
            self.validate(errs, new);
        }
        self.validate_change_last(errs, new, old);
    }

    /// All that is wrong with a change through the `status` path.
    fn validate_status_update(&self, errs: &mut Vec<FieldError>, kind: Facts<'_>, new: &Value, old: &Value) {
        metadata::update(errs, new, old);
        kind.conforms(errs, new, Some(old));
        self.validate_status(errs, new, old);
    }

    // How an object goes.

    fn deletion(&self) -> Deletion {
        Deletion::AtOnce
    }

    /// Seconds an object is given to end; 0 means it is removed at once. `asked` is the request's wish.
    fn grace_period(&self, _object: &Value, _asked: Option<i64>) -> i64 {
        0
    }

    /// Whether a deletion answers with the object instead of a Status.
    fn is_returned_by_deletion(&self) -> bool {
        false
    }

    /// What an object with content says of itself when its deletion begins ([`Deletion::Emptied`]).
    fn begin_end(&self, _object: &mut Value, _now: Timestamp) {}

    // How objects are found and shown.

    /// The fields by which objects are found, beside name and namespace; None for a kind without any (clients are told in other words).
    fn selectable(&self) -> Option<Vec<&str>> {
        None
    }

    /// The fields by which a stored object is found, whichever of its kinds is asked for: all kinds of one place in the store say the same here.
    fn stored_fields(&self) -> Vec<&str> {
        self.selectable().unwrap_or_default()
    }

    /// Whether an object is found by a field as it is stored. Otherwise it has to be converted first.
    fn is_found_as_stored(&self, _field: &str) -> bool {
        true
    }

    /// The places that the values of those fields are made of (see [`Rules::field`]): nothing else is read of an object that is looked for.
    fn field_paths(&self) -> Vec<Vec<&str>> {
        self.stored_fields().into_iter().map(places::path).collect()
    }

    /// The value of a selectable field, as text.
    fn field(&self, object: &Value, field: &str) -> String {
        places::text(object, field)
    }

    /// The columns that `kubectl get` prints, after the name.
    fn columns(&self) -> Vec<Column> {
        heads(&[("Created At", "date", 0, "When the object was made")])
    }

    /// The cells of an object, one a column; ages are counted to `now`.
    fn cells(&self, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![cells::created(object)]
    }

    /// The cell of the name; None where it is no column of its own.
    fn name_cell(&self, object: &Value) -> Option<String> {
        Some(meta::name(object).to_string())
    }

    /// The `conditions` of a row.
    fn row_conditions(&self, _object: &Value) -> Option<Value> {
        None
    }

    // What is inside.

    /// Where objects have the template of the pods that are made for them.
    fn pod_template(&self) -> Option<&'static [&'static str]> {
        None
    }

    /// Where the replicas are, for kinds with the subresource `scale`.
    fn scale(&self) -> Scale {
        Scale::default()
    }

    /// Whether its dependents stay when it is deleted and nobody says what becomes of them.
    fn orphans(&self) -> bool {
        false
    }

    // What the writer hears.

    /// Told to who deletes one and does not say what becomes of its dependents.
    fn told_of_orphans(&self) -> Option<&'static str> {
        None
    }

    /// Told with every answer about the kind, reads included.
    fn deprecation(&self) -> Option<&str> {
        None
    }

    /// What the writer of a valid object should hear.
    fn warnings(&self, out: &mut Vec<String>, object: &Value) {
        if let Some(path) = self.pod_template() {
            template(out, object, path);
        }
    }

    /// What is accepted, and on which nothing acts yet. `subresource` is the path that was written, empty for the object's own.
    fn without_effect(&self, out: &mut Vec<String>, subresource: &str, object: &Value) {
        if let Some(path) = self.pod_template().filter(|_| subresource.is_empty()) {
            let path = [path, &["spec"]].concat();
            idle::pod(out, meta::at(object, &path), &path.join("."));
        }
    }

    // What it costs.

    /// What an object uses of its namespace's quota, beside its count.
    fn usage(&self, _object: &Value, _used: &mut Usage) {}

    /// Whether an update may use more than before.
    fn usage_grows(&self) -> bool {
        false
    }

    /// Whether a scope of quotas takes the object in.
    fn is_in_scope(&self, _object: &Value, _scope: &str, _operator: &str, _values: &[Value]) -> bool {
        false
    }

    /// Whether it runs containers, of which a quota of compute demands that each says what it needs.
    fn runs_containers(&self) -> bool {
        false
    }

    // In which form it is stored.

    /// Whether objects may be stored in another form (`apiVersion`) than this kind's.
    fn has_forms(&self) -> bool {
        false
    }

    /// Brings an object from another form that it is stored in into this kind's. Type and version are set by the caller.
    fn convert(&self, _object: &mut Value) {}

    /// The version (`example.com/v1`) in which objects are written; None: in that of the kind by which they are.
    fn stored_as(&self) -> Option<&str> {
        None
    }

    /// The schema of another version in which objects may be stored, where each has one of its own.
    fn schema_of(&self, _api_version: &str) -> Option<&Document> {
        None
    }

    /// Who has to be asked for another form of an object; None where [`Rules::convert`] knows.
    fn conversion(&self) -> Option<&Conversion> {
        None
    }
}

/// Nothing is special.
pub struct NoRules;

impl Rules for NoRules {}

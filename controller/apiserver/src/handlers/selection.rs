//! Label and field selection for lists and watches.

use crate::components::call::Call;
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::selector::{SelectorAttrs, SelectorQuery};
use skiff_api::Kind;
use skiff_api::field_selector;
use skiff_api::field_selector::FieldSelector;
use skiff_api::status::Status;
use skiff_objects::selector::LabelSelector;
use skiff_store::{Event, EventKind, KeyRange, KeyValue};
use std::sync::Arc;

/// The label and field selectors of a request.
#[derive(Clone, Debug)]
pub struct Selection {
    kind: Arc<Kind>,
    labels: LabelSelector,
    fields: FieldSelector,
    prefix: String,
}

impl Selection {
    /// The selection of a call. If the call was authorized by name, only that name matches.
    pub fn parse(call: &Call) -> Result<Self, Status> {
        let selection = Self::of(&call.kind, call.query.text("labelSelector"), call.query.text("fieldSelector"))?;
        let name = &call.info.name;
        if name.is_empty() {
            return Ok(selection);
        }

        match selection.fields.required("metadata.name") {
            Some(selected) if selected == name => Ok(selection),
            None if selection.fields.is_everything() => {
                Ok(Selection { fields: selection.fields.and("metadata.name", name), ..selection })
            }
            _ => Err(Status::bad_request("the name in the field selector differs from the name in the path")),
        }
    }

    pub fn of(kind: &Arc<Kind>, labels: &str, fields: &str) -> Result<Self, Status> {
        Ok(Selection {
            kind: kind.clone(),
            labels: LabelSelector::parse(labels).map_err(|error| Status::bad_request(error.to_string()))?,
            fields: FieldSelector::parse(kind, fields)?,
            prefix: keys::prefix(kind),
        })
    }

    pub fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// The name that the field selector requires, if any.
    fn name(&self) -> Option<&str> {
        let term = self.fields.terms().iter().find(|term| term.field == "metadata.name" && !term.negated)?;
        (!term.value.is_empty()).then_some(term.value.as_str())
    }

    /// The keys that can match: a single key if a name is required.
    pub fn range(&self, kind: &Kind, namespace: &str) -> KeyRange {
        match self.name() {
            Some(name) if !kind.namespaced || !namespace.is_empty() => {
                KeyRange::key(keys::object(kind, namespace, name).into_bytes())
            }
            _ => keys::range(&keys::scope(kind, namespace)),
        }
    }

    /// Whether the field selector only applies after webhook conversion. The caller must then convert the objects and
    /// check [`Selection::has_fields`].
    pub fn needs_conversion(&self) -> bool {
        let field_terms = self.fields.terms().iter().filter(|term| !field_selector::is_in_key(&term.field));
        field_terms.into_iter().any(|term| !self.kind.rules.matches_without_conversion(&term.field))
    }

    /// Whether an object in the version of the kind has the fields.
    pub fn has_fields(&self, object: &Stored) -> bool {
        SelectorAttrs::of(&self.kind, &object.bytes).matches_fields(&self.fields)
    }

    /// Whether stored bytes match.
    pub fn matches(&self, kv: &KeyValue) -> bool {
        self.key_matches(&kv.key) && (self.is_key_only() || self.attrs_match(&self.attrs(kv)))
    }

    /// Whether the object matches before and after an event. Its attributes are extracted once for all watches.
    pub fn matches_event(&self, event: &Event) -> (bool, bool) {
        let is_put = event.kind == EventKind::Put;
        if self.is_key_only() {
            let matches = self.key_matches(&event.kv.key);
            return (matches && event.prev.is_some(), matches && is_put);
        }
        if !self.key_matches(&event.kv.key) {
            return (false, false);
        }

        let compute = || EventAttrs {
            kind: self.kind.clone(),
            before: event.prev.as_ref().map(|prev| self.attrs(prev)),
            after: is_put.then(|| self.attrs(&event.kv)),
        };
        let mut attrs = event.memo.get_or_init(compute);
        // A kind that was replaced just now may have had other fields, and its watches have not ended yet.
        let has_other_fields = !Arc::ptr_eq(&attrs.kind, &self.kind)
            && attrs.kind.rules.stored_fields() != self.kind.rules.stored_fields();
        if has_other_fields {
            attrs = Arc::new(compute());
        }

        let attrs_match = |attrs: &Option<SelectorAttrs>| attrs.as_ref().is_some_and(|attrs| self.attrs_match(attrs));
        (attrs_match(&attrs.before), attrs_match(&attrs.after))
    }

    fn attrs(&self, kv: &KeyValue) -> SelectorAttrs {
        SelectorAttrs::of(&self.kind, &kv.value)
    }

    fn attrs_match(&self, attrs: &SelectorAttrs) -> bool {
        attrs.matches_labels(&self.labels) && (self.needs_conversion() || attrs.matches_fields(&self.fields))
    }

    /// Whether the key alone decides the match.
    fn is_key_only(&self) -> bool {
        self.labels.is_everything() && self.fields.terms().iter().all(|term| field_selector::is_in_key(&term.field))
    }

    /// Whether a key of the store can be that of an object which matches.
    pub fn key_matches(&self, key: &[u8]) -> bool {
        self.fields.terms().iter().filter(|term| field_selector::is_in_key(&term.field)).all(|term| {
            let (namespace, name) = keys::split(&self.prefix, key).unwrap_or_default();
            let actual = if term.field == "metadata.name" { name } else { namespace };
            (actual == term.value) != term.negated
        })
    }

    /// The index query for a scope. `None` if the keys alone are enough, or the index does not apply.
    pub fn index_query<'a>(&'a self, scope: &'a str) -> Option<SelectorQuery<'a>> {
        let scope = scope.strip_prefix(keys::ROOT)?;
        let is_indexed = !self.is_key_only() && self.name().is_none() && !self.needs_conversion();
        is_indexed.then_some(SelectorQuery { scope, labels: &self.labels, fields: &self.fields })
    }
}

/// The selectable attributes of an event's old and new objects.
struct EventAttrs {
    /// The kind that they were extracted for.
    kind: Arc<Kind>,
    before: Option<SelectorAttrs>,
    after: Option<SelectorAttrs>,
}

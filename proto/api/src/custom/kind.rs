//! Builds the API registry entry (`Kind`) for each served version of a CRD.

use super::columns::CustomColumn;
use super::versions::Versions;
use crate::common::field_paths;
use crate::crd::conversion::Conversion;
use crate::crd::definition::{CONDITION_ESTABLISHED, Definition, ScalePaths, Scope, Version, strip_leading_dot};
use crate::crd::document::Document;
use crate::field_error::FieldError;
use crate::kinds::stored;
use crate::registry::{Generation, Kind, Rules, Scale, Schema, Subresource, storage_version_hash};
use crate::strategy;
use crate::table::Column;
use jiff::Timestamp;
use skiff_json::Value;
use skiff_objects::api_version::api_version;
use skiff_types::meta;
use std::cmp::Reverse;
use std::sync::Arc;

/// Verbs in the order in which kube-apiserver lists them for custom resources.
const VERBS: [&str; 8] = ["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"];
const SUBRESOURCE_VERBS: [&str; 3] = ["get", "patch", "update"];

/// The kinds of a CRD, preferred version first. Empty if the CRD is not established or would shadow a built-in kind.
pub fn kinds(definition: &Definition) -> Vec<Kind> {
    let spec = &definition.spec;
    let names = &definition.status.accepted_names;
    if !definition.is(CONDITION_ESTABLISHED) || stored(&spec.group, &names.plural).is_some() {
        return Vec::new();
    }

    let storage =
        spec.versions.iter().find(|version| version.storage).map(|version| version.name.clone()).unwrap_or_default();
    let hash = storage_version_hash(&spec.group, &storage, &names.kind);
    let versions = Arc::new(Versions::of(definition));
    let mut served: Vec<&Version> = spec.versions.iter().filter(|version| version.served).collect();
    served.sort_by_cached_key(|version| Reverse(priority(&version.name)));

    let kind_for_version = |version: &Version| {
        let schema = versions.schema(&api_version(&spec.group, &version.name));
        Kind {
            group: spec.group.clone(),
            kind: names.kind.clone(),
            list_kind: names.list_kind.clone(),
            plural: names.plural.clone(),
            singular: names.singular.clone(),
            short_names: names.short_names.clone(),
            categories: names.categories.clone(),
            namespaced: spec.scope == Scope::Namespaced,
            verbs: VERBS.map(String::from).into(),
            subresources: subresources(&names.kind, version),
            storage_version_hash: hash.clone(),
            stored_as: None,
            schema: schema.cloned().map_or(Schema::Any, Schema::Document),
            rules: Arc::new(CustomRules::of(version, &spec.group, &names.kind, versions.clone())),
            version: version.name.clone(),
        }
    };
    served.into_iter().map(kind_for_version).collect()
}

fn subresources(kind: &str, version: &Version) -> Vec<Subresource> {
    let subresource = |name: &str, group: &str, version: &str, kind: &str| Subresource {
        name: name.into(),
        group: group.into(),
        version: version.into(),
        kind: kind.into(),
        verbs: SUBRESOURCE_VERBS.map(String::from).into(),
    };
    let status = version.subresources.status.as_ref().map(|_| subresource("status", "", "", kind));
    let scale = version.subresources.scale.as_ref().map(|_| subresource("scale", "autoscaling", "v1", "Scale"));
    status.into_iter().chain(scale).collect()
}

/// Version priority: `v2`, `v1`, `v1beta2`, `v2alpha1`, then all other names in alphabetical order.
///
/// Source: Kubernetes documentation, "Versions in CustomResourceDefinitions", "Version priority".
fn priority(name: &str) -> (u8, u64, u64, Reverse<String>) {
    let parse = || {
        let rest = name.strip_prefix('v')?;
        let (major, rest) = number(rest)?;
        let (stage, rest) = match rest {
            "" => return Some((3, major, 0)),
            rest => rest
                .strip_prefix("beta")
                .map(|suffix| (2, suffix))
                .or_else(|| rest.strip_prefix("alpha").map(|suffix| (1, suffix)))?,
        };
        let (minor, rest) = number(rest)?;
        rest.is_empty().then_some((stage, major, minor))
    };
    match parse() {
        Some((stage, major, minor)) => (stage, major, minor, Reverse(String::new())),
        None => (0, 0, 0, Reverse(name.to_string())),
    }
}

/// Parses a leading number and returns the rest.
fn number(text: &str) -> Option<(u64, &str)> {
    let end = text.find(|character: char| !character.is_ascii_digit()).unwrap_or(text.len());
    let (digits, rest) = text.split_at(end);
    Some((digits.parse().ok().filter(|_| !digits.starts_with('0'))?, rest))
}

/// The behaviour of a custom kind that its schema does not cover.
struct CustomRules {
    columns: Vec<CustomColumn>,
    selectable: Vec<String>,
    scale: Option<ScalePaths>,
    has_status: bool,
    versions: Arc<Versions>,
    deprecation: Option<String>,
}

impl CustomRules {
    fn of(version: &Version, group: &str, kind: &str, versions: Arc<Versions>) -> CustomRules {
        let warning =
            || version.deprecation_warning.clone().unwrap_or(format!("{group}/{} {kind} is deprecated", version.name));
        CustomRules {
            columns: CustomColumn::all(version.additional_printer_columns.clone()),
            selectable: version.selectable_fields.iter().map(|field| strip_leading_dot(&field.json_path)).collect(),
            scale: version.subresources.scale.clone(),
            has_status: version.subresources.status.is_some(),
            versions,
            deprecation: version.deprecated.then(warning),
        }
    }
}

impl Rules for CustomRules {
    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        let managed_fields = meta::at(new, &["metadata", "managedFields"]).cloned();
        strategy::set_or_remove(new, "metadata", old.get("metadata").cloned());
        match managed_fields {
            Some(managed_fields) => meta::set(new, "managedFields", managed_fields),
            None => meta::unset(new, "managedFields"),
        }
    }

    fn generation(&self) -> Generation {
        if self.has_status { Generation::Intent } else { Generation::Content }
    }

    fn requires_resource_version(&self) -> bool {
        true
    }

    /// The schema checks the type of the replica fields, but not their range.
    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        let Some(scale) = &self.scale else { return };
        for path in [&scale.spec_replicas_path, &scale.status_replicas_path] {
            let Some(value) =
                meta::at(object, &field_paths::path(&strip_leading_dot(path))).filter(|value| !value.is_null())
            else {
                continue;
            };
            let detail = match value.as_i64() {
                Some(..0) | None => "should be a non-negative integer",
                Some(number) if number > i64::from(i32::MAX) => "should be less than or equal to 2147483647",
                Some(_) => continue,
            };
            errors.push(FieldError::invalid(path, value.clone(), detail));
        }
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        let is_status_error = |error: &FieldError| error.field.starts_with(".status");
        let mut all_errors = Vec::new();
        self.validate(&mut all_errors, new);
        errors.extend(all_errors.into_iter().filter(is_status_error));
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(self.selectable.iter().map(String::as_str).collect())
    }

    /// The selectable fields of all versions, so that one index serves every version.
    fn stored_fields(&self) -> Vec<&str> {
        self.versions.selectable.iter().map(String::as_str).collect()
    }

    fn matches_without_conversion(&self, field: &str) -> bool {
        self.versions.is_stored_field(field)
    }

    /// A field that is not stored may have a default, which selectors also match.
    fn field(&self, object: &Value, field: &str) -> String {
        let path = field_paths::path(field);
        let default = || self.versions.schema(&self.versions.stored_as)?.fields().value_at(object, &path);
        match meta::at(object, &path).filter(|value| !value.is_null()).or_else(default) {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
        }
    }

    fn columns(&self) -> Vec<Column> {
        self.columns.iter().map(|column| column.head.clone()).collect()
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        self.columns.iter().map(|column| column.cell(object, now)).collect()
    }

    fn scale(&self) -> Scale {
        let scale = self.scale.clone().unwrap_or_default();
        Scale {
            replicas: strip_leading_dot(&scale.spec_replicas_path).into(),
            status_replicas: strip_leading_dot(&scale.status_replicas_path).into(),
            selector: strip_leading_dot(&scale.label_selector_path).into(),
        }
    }

    fn deprecation(&self) -> Option<&str> {
        self.deprecation.as_deref()
    }

    /// Objects may still be stored in versions that were removed from the CRD.
    fn has_other_versions(&self) -> bool {
        true
    }

    fn stored_as(&self) -> Option<&str> {
        Some(self.versions.stored_as.as_str()).filter(|version| !version.is_empty())
    }

    fn schema_of(&self, api_version: &str) -> Option<&Document> {
        self.versions.schema(api_version).map(Arc::as_ref)
    }

    fn conversion(&self) -> Option<&Conversion> {
        self.versions.conversion.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn served_kinds(spec: Value) -> Vec<Kind> {
        let names = json!({"plural": "boats", "singular": "boat", "kind": "Boat", "listKind": "BoatList", "shortNames": ["bt"]});
        let status = json!({"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]});
        let mut spec = spec;
        spec["group"] = "example.com".into();
        spec["names"] = names;
        let definition = json!({"metadata": {"name": "boats.example.com"}, "spec": spec, "status": status});
        kinds(&Definition::read(definition.to_string().as_bytes()).unwrap())
    }

    #[test]
    fn orders_versions_by_priority() {
        let order = ["v10", "v2", "v1", "v11beta2", "v10beta3", "v3beta1", "v12alpha1", "v11alpha2", "foo1", "foo10"];
        let mut versions: Vec<Value> = order.iter().rev().map(|name| json!({"name": name, "served": true})).collect();
        versions.push(json!({"name": "v99", "served": false, "storage": true}));
        let kinds = served_kinds(json!({"scope": "Cluster", "versions": versions}));

        assert_eq!(kinds.iter().map(|k| k.version.as_str()).collect::<Vec<_>>(), order);
        assert!(kinds.iter().all(|k| k.rules.has_other_versions() && !k.namespaced && k.short_names == ["bt"]));
        assert!(kinds.iter().all(|k| k.storage_version_hash == storage_version_hash("example.com", "v99", "Boat")));
    }

    #[test]
    fn nothing_is_served_before_names_are_accepted() {
        let definition = json!({"spec": {"group": "example.com", "versions": [{"name": "v1", "served": true}]}});
        assert!(kinds(&Definition::read(definition.to_string().as_bytes()).unwrap()).is_empty());
    }

    #[test]
    fn version_sets_subresources_fields_and_columns() {
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {"n": {"type": "integer"}}}}});
        let scale = json!({"specReplicasPath": ".spec.n", "statusReplicasPath": ".status.n"});
        let kind =
            served_kinds(json!({"versions": [{"name": "v1", "served": true, "storage": true, "deprecated": true,
            "schema": {"openAPIV3Schema": schema}, "subresources": {"status": {}, "scale": scale},
            "selectableFields": [{"jsonPath": ".spec.n"}],
            "additionalPrinterColumns": [{"name": "N", "type": "integer", "jsonPath": ".spec.n"}]}]}))
            .remove(0);

        assert_eq!(kind.subresources.iter().map(|s| s.name.as_str()).collect::<Vec<_>>(), ["status", "scale"]);
        assert_eq!(kind.rules.deprecation(), Some("example.com/v1 Boat is deprecated"));
        let object = json!({"spec": {"n": 5}});
        assert_eq!(kind.rules.field(&object, "spec.n"), "5");
        assert_eq!(kind.rules.cells(&object, Timestamp::UNIX_EPOCH), [json!(5)]);
        assert_eq!((&*kind.rules.scale().replicas, kind.rules.selectable()), ("spec.n", Some(vec!["spec.n"])));
        assert!(kind.schema().is_some_and(|def| def.at(&["spec", "n"]).is_some()));

        let errors = crate::validate::update(&kind, &json!({"spec": {"n": -1}}), &object);
        assert!(
            errors.iter().any(|e| e.to_string() == ".spec.n: Invalid value: -1: should be a non-negative integer"),
            "{errors:?}"
        );
    }
}

//! Generates OpenAPI v3 documents from the schema.
//!
//! Clients use them for validation and `kubectl explain`. The server adds the paths. Descriptions are Skiff's own, one
//! file per group in `schema/words/`.

pub use crate::crd::published::Dialect;

use crate::crd::published;
use crate::registry;
use crate::registry::{Kind, Registry};
use crate::schema::{self, Absent, Field, ListMerge, ListOwnership, ListShape, Schema, Shape, TypeDef};
use skiff_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, LazyLock};

/// The OpenAPI v3 document of one group and version (`v1`, `apps/v1`) of a registry, without its paths.
pub fn openapi_v3(group_version: &str, registry: &Registry) -> Value {
    document(group_version, registry, Dialect::V3)
}

/// The same, with the schemas of custom resources limited to what `dialect` can express.
pub fn document(group_version: &str, registry: &Registry, dialect: Dialect) -> Value {
    let publisher = Publisher { registry, descriptions: descriptions() };
    let mut schemas: BTreeMap<String, Value> = BTreeMap::new();
    let mut pending_types: Vec<&TypeDef> = Vec::new();
    let mut subresource_kinds: Vec<Arc<Kind>> = Vec::new();

    for kind in registry.served().iter().filter(|kind| kind.api_version() == group_version) {
        match &kind.schema {
            registry::Schema::Document(document) => {
                schemas.insert(kind.openapi_name(), custom_schema(kind, document.schema(), dialect));
                pending_types.extend(Schema::by_name("meta.v1.ObjectMeta"));
            }
            registry::Schema::BuiltIn(def) => pending_types.push(def),
            registry::Schema::Any => {
                schemas.insert(kind.openapi_name(), publisher.schema_for_kind(kind, &TypeDef::any()));
            }
        }
        if kind.has_verb("list") {
            schemas.insert(list_name(kind), list_schema(kind));
            pending_types.extend(Schema::by_name("meta.v1.ListMeta"));
        }
        for subresource in &kind.subresources {
            let group = if subresource.group.is_empty() { &kind.group } else { &subresource.group };
            let version = if subresource.version.is_empty() { &kind.version } else { &subresource.version };
            subresource_kinds.extend(registry.for_subresource(group, version, &subresource.kind));
        }
    }
    pending_types.extend(subresource_kinds.iter().filter_map(|kind| built_in(kind)));
    pending_types.extend(["meta.v1.DeleteOptions", "meta.v1.Status"].iter().filter_map(|name| Schema::by_name(name)));

    let mut seen: BTreeSet<&str> = BTreeSet::new();
    while let Some(def) = pending_types.pop() {
        if seen.insert(&def.name) {
            schemas.insert(schema::full_name(&def.name), publisher.schema_for_type(def));
            for field in &def.fields {
                collect_references(&field.shape, &mut pending_types);
            }
        }
    }
    for (name, schema) in scalar_schemas() {
        schemas.insert(name.to_string(), schema);
    }

    json!({
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": "unversioned"},
        "components": {"schemas": schemas},
    })
}

/// The type definition of a built-in kind.
fn built_in(kind: &Kind) -> Option<&TypeDef> {
    match &kind.schema {
        registry::Schema::BuiltIn(def) => Some(def),
        _ => None,
    }
}

/// A CRD's schema as it is published, with the standard object fields.
fn custom_schema(kind: &Kind, schema: Value, dialect: Dialect) -> Value {
    let mut schema = published::schema(schema, &reference(&schema::full_name("meta.v1.ObjectMeta")), dialect);
    mark_kind(&mut schema, kind, &kind.kind);
    schema
}

/// Adds the extensions that name a kind, or its list, and the selectable fields of a custom one.
fn mark_kind(schema: &mut Value, kind: &Kind, name: &str) {
    schema["x-kubernetes-group-version-kind"] = json!([gvk(kind, name)]);

    let selectable = kind.rules.selectable().filter(|fields| !kind.is_builtin() && !fields.is_empty());
    if let Some(fields) = selectable {
        schema["x-kubernetes-selectable-fields"] = fields.iter().map(|field| json!({"fieldPath": field})).collect();
    }
}

/// Collects the types that a shape references.
fn collect_references<'a>(shape: &'a Shape, types: &mut Vec<&'a TypeDef>) {
    match shape {
        Shape::Object(def) => types.push(def.get()),
        Shape::List(list) => collect_references(&list.item, types),
        Shape::Map(map) => collect_references(&map.value, types),
        _ => {}
    }
}

/// The name of the schema of a kind's list. A CRD can name its list freely.
pub fn list_name(kind: &Kind) -> String {
    let name = kind.openapi_name();
    format!("{}{}", name.strip_suffix(&kind.kind).unwrap_or(&name), kind.list_kind)
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Builds type schemas, annotated with their kinds.
struct Publisher<'a> {
    registry: &'a Registry,
    descriptions: HashMap<&'static str, &'static str>,
}

impl Publisher<'_> {
    fn schema_for_type(&self, def: &TypeDef) -> Value {
        let has_schema = |kind: &&Arc<Kind>| built_in(kind).is_some_and(|schema| std::ptr::eq(schema, def));
        match self.registry.served().iter().find(has_schema) {
            Some(kind) => self.schema_for_kind(kind, def),
            None => type_schema(def, &self.descriptions),
        }
    }

    fn schema_for_kind(&self, kind: &Kind, def: &TypeDef) -> Value {
        let mut schema = type_schema(def, &self.descriptions);
        schema["x-kubernetes-group-version-kind"] = json!([gvk(kind, &kind.kind)]);
        schema
    }
}

const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";
const INT_OR_STRING: &str = "io.k8s.apimachinery.pkg.util.intstr.IntOrString";
const TIME: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Time";
const MICRO_TIME: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.MicroTime";

fn scalar_schemas() -> [(&'static str, Value); 4] {
    [
        (
            QUANTITY,
            json!({"description": "An amount: a number with a suffix, such as 100m, 2, 1.5Gi.", "oneOf": [{"type": "string"}, {"type": "number"}]}),
        ),
        (
            INT_OR_STRING,
            json!({"description": "A number, or a string such as a name or a percentage.", "format": "int-or-string", "oneOf": [{"type": "integer"}, {"type": "string"}]}),
        ),
        (TIME, json!({"description": "A time in whole seconds (RFC 3339).", "type": "string", "format": "date-time"})),
        (
            MICRO_TIME,
            json!({"description": "A time in microseconds (RFC 3339).", "type": "string", "format": "date-time"}),
        ),
    ]
}

fn shape_schema(shape: &Shape) -> Value {
    match shape {
        Shape::Any => json!({"type": "object"}),
        Shape::String => json!({"type": "string"}),
        Shape::Bytes => json!({"type": "string", "format": "byte"}),
        Shape::Int32 => json!({"type": "integer", "format": "int32"}),
        Shape::Int64 => json!({"type": "integer", "format": "int64"}),
        Shape::Number => json!({"type": "number", "format": "double"}),
        Shape::Bool => json!({"type": "boolean"}),
        Shape::Duration => json!({"type": "string"}),
        Shape::Time => reference(TIME),
        Shape::MicroTime => reference(MICRO_TIME),
        Shape::Quantity => reference(QUANTITY),
        Shape::IntOrString => reference(INT_OR_STRING),
        Shape::Object(def) => reference(&schema::full_name(&def.get().name)),
        Shape::Map(map) => {
            let mut out = json!({"type": "object", "additionalProperties": shape_schema(&map.value)});
            if map.atomic {
                out["x-kubernetes-map-type"] = "atomic".into();
            }
            out
        }
        Shape::List(list) => list_shape_schema(list),
    }
}

fn list_shape_schema(list: &ListShape) -> Value {
    let mut out = json!({"type": "array", "items": shape_schema(&list.item)});

    match &list.ownership {
        ListOwnership::Atomic => out["x-kubernetes-list-type"] = "atomic".into(),
        ListOwnership::Set => out["x-kubernetes-list-type"] = "set".into(),
        ListOwnership::Map(keys) => {
            out["x-kubernetes-list-type"] = "map".into();
            out["x-kubernetes-list-map-keys"] = keys.iter().map(|key| Value::from(key.as_ref())).collect();
        }
    }

    match &list.merge {
        ListMerge::Replace => {}
        ListMerge::Union => out["x-kubernetes-patch-strategy"] = "merge".into(),
        ListMerge::Key(key) => {
            out["x-kubernetes-patch-strategy"] = "merge".into();
            out["x-kubernetes-patch-merge-key"] = key.as_ref().into();
        }
    }

    out
}

fn field_schema(def: &TypeDef, field: &Field, descriptions: &HashMap<&str, &str>) -> Value {
    let mut schema = shape_schema(&field.shape);
    // "Any" normally means any object, but CRD defaults and examples may also be lists or scalars, which kubectl
    // validates in a List.
    if def.name.ends_with("JSONSchemaProps") {
        let pointers = ["", "/items", "/additionalProperties"];
        let untyped_pointer =
            pointers.into_iter().find(|pointer| schema.pointer(pointer) == Some(&shape_schema(&Shape::Any)));
        if let Some(untyped) = untyped_pointer.and_then(|pointer| schema.pointer_mut(pointer)) {
            *untyped = json!({});
        }
    }
    if let Some(values) = ENUMS.get(format!("{}.{}", def.name, field.name).as_str()) {
        let element = if schema.get("items").is_some() { &mut schema["items"] } else { &mut schema };
        element["enum"] = values.split(' ').map(Value::from).collect();
    }

    let description = descriptions.get(format!("{}.{}", def.name, field.name).as_str()).copied().unwrap_or_default();
    let default = match (&field.absent, &field.shape) {
        (Absent::Default(value), _) => Some(value.clone()),
        (Absent::Zero, Shape::String) => Some("".into()),
        (Absent::Zero, Shape::Int32 | Shape::Int64) => Some(0.into()),
        (Absent::Zero, Shape::Bool) => Some(false.into()),
        (Absent::Zero, Shape::Object(_)) => Some(json!({})),
        _ => None,
    };

    // A `$ref` cannot have siblings, so wrap it in `allOf`.
    let has_siblings = !description.is_empty() || default.is_some() || field.retain_keys || field.replaces;
    if schema.get("$ref").is_some() && has_siblings {
        schema = json!({"allOf": [schema]});
    }
    if !description.is_empty() {
        schema["description"] = description.into();
    }
    if let Some(default) = default {
        schema["default"] = default;
    }
    if field.retain_keys {
        let has_merge_strategy = schema.get("x-kubernetes-patch-strategy").is_some();
        schema["x-kubernetes-patch-strategy"] =
            if has_merge_strategy { "merge,retainKeys" } else { "retainKeys" }.into();
    }
    if field.replaces {
        schema["x-kubernetes-patch-strategy"] = "replace".into();
    }
    schema
}

fn type_schema(def: &TypeDef, descriptions: &HashMap<&str, &str>) -> Value {
    let mut properties = Map::new();
    for field in &def.fields {
        properties.insert(field.name.to_string(), field_schema(def, field, descriptions));
    }
    let required: Vec<Value> =
        def.fields.iter().filter(|field| field.required).map(|field| field.name.as_ref().into()).collect();

    let mut out = json!({"type": "object"});
    if let Some(text) = descriptions.get(def.name.as_ref()) {
        out["description"] = (*text).into();
    }
    if !properties.is_empty() {
        out["properties"] = Value::Object(properties);
    }
    if !required.is_empty() {
        out["required"] = Value::Array(required);
    }
    if def.atomic {
        out["x-kubernetes-map-type"] = "atomic".into();
    }
    if def.open {
        out["x-kubernetes-preserve-unknown-fields"] = true.into();
    }
    if let Some(union) = UNIONS.get(def.name.as_ref()) {
        out["x-kubernetes-unions"] = json!([union_schema(union)]);
    }
    out
}

/// Converts `type localhostProfile=LocalhostProfile` to its published form.
fn union_schema(text: &str) -> Value {
    let (discriminator, fields) = text.split_once(' ').unwrap_or((text, ""));
    let fields: Map = fields
        .split(' ')
        .filter_map(|pair| pair.split_once('='))
        .map(|(key, value)| (key.into(), value.into()))
        .collect();

    let mut union = json!({"fields-to-discriminateBy": fields});
    if discriminator != "-" {
        union["discriminator"] = discriminator.into();
    }
    union
}

fn gvk(kind: &Kind, name: &str) -> Value {
    json!({"group": kind.group, "version": kind.version, "kind": name})
}

fn list_schema(kind: &Kind) -> Value {
    let mut schema = json!({
        "type": "object",
        "description": format!("A list of {} objects.", kind.kind),
        "properties": {
            "apiVersion": {"type": "string"},
            "kind": {"type": "string"},
            "metadata": {"allOf": [reference(&schema::full_name("meta.v1.ListMeta"))], "default": {}},
            "items": {"type": "array", "items": {"allOf": [reference(&kind.openapi_name())], "default": {}}},
        },
        "required": ["items"],
    });
    mark_kind(&mut schema, kind, &kind.list_kind);
    schema
}

/// Descriptions by `TYPE` and `TYPE.FIELD`.
fn descriptions() -> HashMap<&'static str, &'static str> {
    DESCRIPTIONS.iter().copied().flat_map(by_name).collect()
}

const DESCRIPTIONS: &[&str] = &[
    include_str!("../schema/words/admissionregistration.txt"),
    include_str!("../schema/words/apiextensions.txt"),
    include_str!("../schema/words/apiregistration.txt"),
    include_str!("../schema/words/apps.txt"),
    include_str!("../schema/words/authentication.txt"),
    include_str!("../schema/words/authorization.txt"),
    include_str!("../schema/words/autoscaling.txt"),
    include_str!("../schema/words/batch.txt"),
    include_str!("../schema/words/certificates.txt"),
    include_str!("../schema/words/coordination.txt"),
    include_str!("../schema/words/core.txt"),
    include_str!("../schema/words/discovery.txt"),
    include_str!("../schema/words/events.txt"),
    include_str!("../schema/words/flowcontrol.txt"),
    include_str!("../schema/words/meta.txt"),
    include_str!("../schema/words/metrics.txt"),
    include_str!("../schema/words/networking.txt"),
    include_str!("../schema/words/node.txt"),
    include_str!("../schema/words/policy.txt"),
    include_str!("../schema/words/rbac.txt"),
    include_str!("../schema/words/resource.txt"),
    include_str!("../schema/words/scheduling.txt"),
    include_str!("../schema/words/storage.txt"),
];

/// The allowed values of enum fields, by `TYPE.FIELD`.
static ENUMS: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| by_name(include_str!("../schema/enums.txt")).collect());

/// Discriminated union types.
static UNIONS: LazyLock<HashMap<&str, &str>> =
    LazyLock::new(|| by_name(include_str!("../schema/unions.txt")).collect());

fn by_name(text: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(": "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;

    #[test]
    fn every_reference_resolves() {
        for version in ["v1", "apps/v1", "rbac.authorization.k8s.io/v1"] {
            let document = openapi_v3(version, kinds::builtin());
            let schemas = document["components"]["schemas"].as_object().expect("schemas");
            let text = document.to_string();
            for part in text.split("#/components/schemas/").skip(1) {
                let name = part.split('"').next().unwrap_or_default();
                assert!(schemas.contains_key(name), "{name} in {version}");
            }
        }
    }

    #[test]
    fn enums_are_sorted_string_fields() {
        for (key, values) in ENUMS.iter() {
            let (def, field) = key.rsplit_once('.').expect("TYPE.FIELD");
            let field = Schema::by_name(def).and_then(|d| d.field(field));
            let is_text = |shape: &Shape| matches!(shape, Shape::String);
            let holds_strings = match field.map(|f| &f.shape) {
                Some(Shape::List(list)) => is_text(&list.item),
                Some(shape) => is_text(shape),
                None => false,
            };
            assert!(holds_strings, "{key}");
            assert!(values.split(' ').is_sorted() && !values.split(' ').any(str::is_empty), "{key}: {values}");
        }

        let pods = openapi_v3("v1", kinds::builtin());
        let properties = &pods["components"]["schemas"]["io.k8s.api.core.v1.PodSpec"]["properties"];
        assert_eq!(properties["restartPolicy"]["enum"], json!(["Always", "Never", "OnFailure"]));
    }

    /// `kubectl explain` has a text for every type and field of every kind.
    #[test]
    fn every_field_has_a_description() {
        let documented = descriptions();
        let kinds = kinds::builtin();
        let meta_types = ["meta.v1.Status", "meta.v1.DeleteOptions", "meta.v1.ListMeta"];
        let mut pending: Vec<&TypeDef> = kinds.served().iter().filter_map(|kind| built_in(kind)).collect();
        pending.extend(meta_types.iter().filter_map(|name| Schema::by_name(name)));
        let mut seen = BTreeSet::new();
        let mut missing = Vec::new();
        while let Some(def) = pending.pop() {
            if !seen.insert(def.name.to_string()) {
                continue;
            }
            let fields = def.fields.iter().map(|field| format!("{}.{}", def.name, field.name));
            let keys = std::iter::once(def.name.to_string()).chain(fields);
            missing.extend(keys.filter(|key| !documented.contains_key(key.as_str())));
            def.fields.iter().for_each(|field| collect_references(&field.shape, &mut pending));
        }

        assert!(seen.len() > 450, "{} types", seen.len());
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn every_description_matches_a_field() {
        for key in descriptions().keys() {
            let known = Schema::by_name(key).is_some()
                || key
                    .rsplit_once('.')
                    .is_some_and(|(def, field)| Schema::by_name(def).is_some_and(|d| d.field(field).is_some()));
            assert!(known, "{key}");
        }
    }
}

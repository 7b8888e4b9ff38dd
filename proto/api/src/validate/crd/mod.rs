//! CustomResourceDefinition (CRD) validation, on create and update.
//!
//! Source: Kubernetes documentation, "Extend the Kubernetes API with CustomResourceDefinitions", and the API reference.

mod keywords;
mod rules;
mod schema;

use crate::common::check::{
    Errors, IMMUTABLE, Path, field, flag, formatted_or_empty, indexed, invalid_all, list, required_one_of, shown, some,
    text,
};
use crate::common::metadata;
use crate::crd::approval::{self, Approval};
use crate::crd::definition::CONDITION_ESTABLISHED;
use crate::field_error::FieldError;
use skiff_json::{Value, json};
use skiff_types::jsonpath::JsonPath;
use skiff_types::meta::{self, names};
use std::collections::HashSet;

const SELECTABLE_MAX: usize = 8;

/// The name must be `plural.group`.
pub(crate) fn name(errors: &mut Errors, object: &Value) {
    let expected =
        format!("{}.{}", meta::str_at(object, &["spec", "names", "plural"]), meta::str_at(object, &["spec", "group"]));
    if meta::name(object) != expected {
        let detail = "must be spec.names.plural+\".\"+spec.group";
        errors.push(FieldError::invalid("metadata.name", meta::name(object), detail));
    }
    metadata::fixed_prefix(errors, object, &expected);

    let path = Path::new("metadata").child("annotations").key(approval::ANNOTATION);
    match Approval::of(object) {
        Some(missing @ Approval::Missing) => errors.push(FieldError::required(path, missing.message(object))),
        Some(invalid @ Approval::Invalid) => {
            let annotation = meta::annotation(object, approval::ANNOTATION).unwrap_or_default();
            errors.push(FieldError::invalid(path, annotation, invalid.message(object)));
        }
        _ => {}
    }
}

pub(crate) fn spec(errors: &mut Errors, object: &Value) {
    let spec = shown(object, "spec");
    let path = Path::new("spec");
    group(errors, text(&spec, "group"), &path.child("group"));
    required_one_of(errors, &spec, "scope", &path, &["Cluster", "Namespaced"]);

    let versions = list(&spec, "versions");
    for (i, version) in versions.iter().enumerate() {
        let version_path = path.child("versions").index(i);
        if meta::at(version, &["schema", "openAPIV3Schema"]).is_none_or(Value::is_null) {
            errors.push(FieldError::required(
                version_path.child("schema").child("openAPIV3Schema"),
                "schemas are required",
            ));
        }
    }
    for (i, version) in versions.iter().enumerate() {
        self::version(errors, version, &path.child("versions").index(i));
    }
    let first_version = json!({"version": versions.first().map(|first| field(first, "name"))});
    formatted_or_empty(errors, &first_version, "version", &path, names::dns1035_label);

    for (version, version_path) in versions_with_paths(versions, "subresources") {
        if let Some(scale) = some(field(version, "subresources"), "scale") {
            scale_paths(errors, scale, &version_path.child("subresources.scale"));
        }
    }
    for (version, version_path) in versions_with_paths(versions, "additionalPrinterColumns") {
        for (definition, definition_path) in indexed(version, "additionalPrinterColumns", &version_path) {
            column(errors, definition, &definition_path);
        }
    }
    for (version, version_path) in versions_with_paths(versions, "selectableFields") {
        selectable(
            errors,
            list(version, "selectableFields"),
            schema_of(version),
            &version_path.child("selectableFields"),
        );
    }

    let with_status = || versions.iter().filter(|version| some(field(version, "subresources"), "status").is_some());
    for (schema, schema_path) in schemas(object) {
        schema::check(errors, schema, &schema_path);
        if with_status().any(|version| schema_of(version) == Some(schema)) {
            keywords::root_with_status(errors, schema, &schema_path);
        }
    }
    if flag(&spec, "preserveUnknownFields") {
        let detail = "is no longer supported; use x-kubernetes-preserve-unknown-fields in each version's schema";
        errors.push(FieldError::invalid(path.child("preserveUnknownFields"), true, detail));
    }

    let names: HashSet<&str> = versions.iter().map(|version| text(version, "name")).collect();
    if names.len() < versions.len() {
        errors.push(FieldError::invalid_without_value(path.child("versions"), "two versions have the same name"));
    }
    if versions.iter().filter(|version| flag(version, "storage")).count() != 1 {
        let detail = "set `storage` to true on one version and to false on all others";
        errors.push(FieldError::invalid_without_value(path.child("versions"), detail));
    }

    kind_names(errors, &shown(&spec, "names"), &path.child("names"));
    conversion(errors, &shown(&spec, "conversion"), &path.child("conversion"));
}

fn schema_of(version: &Value) -> Option<&Value> {
    some(field(version, "schema"), "openAPIV3Schema")
}

/// The versions, each with the path under which errors in its field `key` are reported. If all versions have the same
/// value, upstream reports it once, under `spec`.
fn versions_with_paths<'a>(versions: &'a [Value], key: &str) -> Vec<(&'a Value, Path)> {
    match versions {
        [first, rest @ ..] if rest.iter().all(|version| some(version, key) == some(first, key)) => {
            vec![(first, Path::new("spec"))]
        }
        _ => versions.iter().enumerate().map(|(i, version)| (version, Path::new("spec.versions").index(i))).collect(),
    }
}

/// The schemas of a CRD, each with the path used in errors. As upstream, a schema shared by all versions is reported
/// under `spec.validation`.
fn schemas(object: &Value) -> Vec<(&Value, Path)> {
    let versions = meta::list_at(object, &["spec", "versions"]);
    let spec = Path::new("spec");
    let schema = schema_of;
    let schema_path = |parent: Path| parent.child("openAPIV3Schema");

    match versions.first().and_then(schema) {
        Some(shared) if versions.iter().all(|version| schema(version) == Some(shared)) => {
            vec![(shared, schema_path(spec.child("validation")))]
        }
        _ => {
            let version_path = |i: usize| schema_path(spec.child("versions").index(i).child("schema"));
            versions.iter().enumerate().filter_map(|(i, version)| Some((schema(version)?, version_path(i)))).collect()
        }
    }
}

/// Validates the CEL rules of a CRD's schemas. Schemas that already have errors in `errors` are skipped.
///
/// Unchanged schemas are also skipped, so that rules accepted by another server version remain valid.
pub(crate) fn rules(errors: &mut Errors, object: &Value, old: Option<&Value>) {
    let old: Vec<&Value> = old.map(schemas).unwrap_or_default().into_iter().map(|(schema, _)| schema).collect();
    let has_errors =
        |schema_path: &Path| errors.iter().any(|error| error.field.starts_with(&String::from(schema_path)));
    let changed_schemas =
        schemas(object).into_iter().filter(|(schema, schema_path)| !old.contains(schema) && !has_errors(schema_path));
    let changed_schemas: Vec<_> = changed_schemas.collect();
    rules::check(errors, &changed_schemas);
}

fn group(errors: &mut Errors, group: &str, path: &Path) {
    if group.is_empty() {
        errors.push(FieldError::required(path, ""));
    } else if let problems = names::dns1123_subdomain(group)
        && !problems.is_empty()
    {
        errors.push(FieldError::invalid(path, group, problems.join(",")));
    } else if !group.contains('.') {
        errors.push(FieldError::invalid(path, group, "needs a domain with a dot, such as example.com"));
    }
}

fn version(errors: &mut Errors, version: &Value, path: &Path) {
    let name = text(version, "name");
    let problems = names::dns1035_label(name);
    if !problems.is_empty() {
        errors.push(FieldError::invalid(path.child("name"), name, problems.join(",")));
    }

    if some(version, "deprecationWarning").is_some() && !flag(version, "deprecated") {
        let detail = "applies only if deprecated is true";
        errors.push(FieldError::invalid(path.child("deprecationWarning"), text(version, "deprecationWarning"), detail));
    }
    let warning = some(version, "deprecationWarning").and_then(Value::as_str).filter(|_| flag(version, "deprecated"));
    let is_malformed = |text: &str| text.is_empty() || text.len() > 256 || text.contains(char::is_control);
    if let Some(warning) = warning.filter(|text| is_malformed(text)) {
        let detail = "must be 1 to 256 bytes of printable characters";
        errors.push(FieldError::invalid(path.child("deprecationWarning"), warning, detail));
    }
}

/// Validates a field path that must start with one of `roots`.
fn field_path(errors: &mut Errors, object: &Value, key: &str, roots: &[&str], object_path: &Path) {
    let path = text(object, key);
    let fields = JsonPath::parse(path).ok().and_then(|parsed| parsed.fields().map(|fields| fields.join(".")));
    let problem = match fields {
        _ if path.contains('[') => "should not contain \"[]\" or array index notation".to_string(),
        None => "must be a path in the object, such as .spec.replicas".to_string(),
        Some(_) if !roots.iter().any(|root| path.starts_with(root)) => {
            let root_names: Vec<String> = roots.iter().map(|root| root.trim_end_matches('.').to_string()).collect();
            format!("must be a path below {}", root_names.join(" or "))
        }
        Some(_) => return,
    };

    errors.push(FieldError::invalid(object_path.child(key), path, problem));
}

fn scale_paths(errors: &mut Errors, scale: &Value, path: &Path) {
    for (key, roots) in [("specReplicasPath", &[".spec."][..]), ("statusReplicasPath", &[".status."])] {
        if text(scale, key).is_empty() {
            errors.push(FieldError::required(path.child(key), ""));
        } else {
            field_path(errors, scale, key, roots, path);
        }
    }
    if !text(scale, "labelSelectorPath").is_empty() {
        field_path(errors, scale, "labelSelectorPath", &[".spec.", ".status."], path);
    }
}

fn column(errors: &mut Errors, column: &Value, path: &Path) {
    if text(column, "name").is_empty() {
        errors.push(FieldError::required(path.child("name"), ""));
    }

    let types = ["boolean", "date", "integer", "number", "string"];
    if text(column, "type").is_empty() {
        let detail = format!("must be one of {}", types.join(","));
        errors.push(FieldError::required(path.child("type"), detail));
    } else if !types.contains(&text(column, "type")) {
        let detail = format!("must be one of {}", types.join(","));
        errors.push(FieldError::invalid(path.child("type"), text(column, "type"), detail));
    }

    let formats = ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
    if !text(column, "format").is_empty() && !formats.contains(&text(column, "format")) {
        let detail = format!("must be one of {}", formats.join(","));
        errors.push(FieldError::invalid(path.child("format"), text(column, "format"), detail));
    }

    let json_path = text(column, "jsonPath");
    if json_path.is_empty() {
        errors.push(FieldError::required(path.child("JSONPath"), ""));
    } else if let Err(error) = JsonPath::parse(json_path) {
        errors.push(FieldError::invalid(path.child("JSONPath"), json_path, error));
    }
}

fn selectable(errors: &mut Errors, fields: &[Value], schema: Option<&Value>, path: &Path) {
    if schema.is_none() && !fields.is_empty() {
        return errors.push(FieldError::invalid(path, "", "may only be set when the version has a schema"));
    }

    let mut seen = HashSet::new();
    for (i, field) in fields.iter().enumerate() {
        let json_path = text(field, "jsonPath");
        let selector_path = path.index(i).child("jsonPath");
        if json_path.is_empty() {
            errors.push(FieldError::required(selector_path, ""));
            continue;
        }

        let parsed = JsonPath::parse(json_path).ok();
        let names = parsed.as_ref().and_then(JsonPath::fields).unwrap_or_default();
        let field_schema = names
            .iter()
            .try_fold(schema.unwrap_or(&Value::Null), |schema, name| meta::at(schema, &["properties", name]));
        let is_scalar = |schema: &Value| matches!(text(schema, "type"), "string" | "integer" | "boolean");
        if names.is_empty() || !field_schema.is_some_and(is_scalar) {
            let detail = "is an invalid path: must be a string, boolean or integer field in the schema";
            errors.push(FieldError::invalid(selector_path, json_path, detail));
        } else if names[0] == "metadata" {
            errors.push(FieldError::invalid(selector_path, json_path, "cannot be a path below .metadata"));
        } else if !seen.insert(json_path) {
            errors.push(FieldError::duplicate(selector_path, json_path));
        }
    }

    if seen.len() > SELECTABLE_MAX {
        errors.push(FieldError::too_many(path, seen.len(), SELECTABLE_MAX));
    }
}

fn kind_names(errors: &mut Errors, names: &Value, path: &Path) {
    for key in ["plural", "singular", "kind", "listKind"] {
        if text(names, key).is_empty() {
            errors.push(FieldError::required(path.child(key), ""));
        }
    }
    name_formats(errors, names, path);
}

pub(crate) fn accepted_names(errors: &mut Errors, object: &Value) {
    name_formats(errors, field(field(object, "status"), "acceptedNames"), &Path::new("status.acceptedNames"));
}

fn name_formats(errors: &mut Errors, names: &Value, path: &Path) {
    let check_label = |errors: &mut Errors, value: &str, lower: &str, name_path: Path| {
        let problems = if value.is_empty() { Vec::new() } else { names::dns1035_label(lower) };
        invalid_all(errors, &name_path, value, problems);
    };

    for key in ["plural", "singular"] {
        check_label(errors, text(names, key), text(names, key), path.child(key));
    }
    for key in ["kind", "listKind"] {
        let value = text(names, key);
        let problems = if value.is_empty() { Vec::new() } else { names::dns1035_label(&value.to_lowercase()) };
        if !problems.is_empty() {
            let detail = format!("is not a valid name, even in lower case: {}", problems.join(","));
            errors.push(FieldError::invalid(path.child(key), value, detail));
        }
    }

    for (key, items) in [("shortNames", list(names, "shortNames")), ("categories", list(names, "categories"))] {
        for (i, item) in items.iter().enumerate() {
            let item = item.as_str().unwrap_or_default();
            let problems = names::dns1035_label(item);
            if !problems.is_empty() {
                errors.push(FieldError::invalid(path.child(key).index(i), item, problems.join(",")));
            }
        }
    }

    let kind = text(names, "kind");
    let list_kind = text(names, "listKind");
    if !kind.is_empty() && kind == list_kind {
        errors.push(FieldError::invalid(path.child("listKind"), list_kind, "must differ from kind"));
    }
}

/// The paths are those of upstream's internal form, which has no `webhook` level.
fn conversion(errors: &mut Errors, conversion: &Value, path: &Path) {
    required_one_of(errors, conversion, "strategy", path, &["None", "Webhook"]);
    let webhook = field(conversion, "webhook");
    let config = some(webhook, "clientConfig");
    let versions = list(webhook, "conversionReviewVersions");
    let config_path = path.child("webhookClientConfig");
    let versions_path = path.child("conversionReviewVersions");
    if text(conversion, "strategy") != "Webhook" {
        for (is_set, setting_path) in [(config.is_some(), config_path), (!versions.is_empty(), versions_path)] {
            if is_set {
                errors.push(FieldError::forbidden(setting_path, "applies only to the strategy Webhook"));
            }
        }
        return;
    }

    match config {
        None => errors.push(FieldError::required(config_path, "the strategy Webhook needs it")),
        Some(config) => super::webhooks::client(errors, config, &config_path),
    }
    super::webhooks::review_versions(errors, versions, &versions_path);
}

/// Objects may exist in any stored version, so none of those may be removed from the spec.
pub(crate) fn stored_versions(errors: &mut Errors, object: &Value) {
    let path = Path::new("status").child("storedVersions");
    let stored = meta::list_at(object, &["status", "storedVersions"]);
    if stored.is_empty() {
        errors.push(FieldError::invalid(path, Value::Null, "must have at least one stored version"));
        return;
    }

    let versions = meta::list_at(object, &["spec", "versions"]);
    for (i, stored) in stored.iter().enumerate() {
        if !versions.iter().any(|version| version.get("name") == Some(stored)) {
            errors.push(FieldError::invalid(path.index(i), stored.clone(), "must appear in spec.versions"));
        }
    }

    // Each stored version matches only one of several versions with the same name.
    let mut unmatched: HashSet<&str> = stored.iter().filter_map(Value::as_str).collect();
    for version in versions {
        let name = text(version, "name");
        let is_stored = unmatched.remove(name);
        if !is_stored && flag(version, "storage") {
            return errors.push(FieldError::invalid(
                path,
                stored,
                format!("lacks {name}, in which objects are stored"),
            ));
        }
    }
}

/// Group and plural are immutable. Scope and kind become immutable once the CRD is established.
pub(crate) fn change(errors: &mut Errors, new: &Value, old: &Value) {
    let conditions = meta::list_at(old, &["status", "conditions"]);
    let is_established = conditions
        .iter()
        .any(|condition| text(condition, "type") == CONDITION_ESTABLISHED && text(condition, "status") == "True");
    let immutable_paths: &[&[&str]] = if is_established {
        &[&["spec", "scope"], &["spec", "names", "kind"], &["spec", "group"], &["spec", "names", "plural"]]
    } else {
        &[&["spec", "group"], &["spec", "names", "plural"]]
    };

    for path in immutable_paths.iter().filter(|path| meta::at(new, path) != meta::at(old, path)) {
        errors.push(FieldError::invalid(path.join("."), meta::str_at(new, path), IMMUTABLE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds CRDs with one version per rule and checks which schemas get errors.
    #[test]
    fn unchanged_schemas_are_not_revalidated() {
        let version = |rule: &&str| {
            let text = json!({"type": "string", "maxLength": 5, "x-kubernetes-validations": [{"rule": rule}]});
            json!({"schema": {"openAPIV3Schema": {"type": "object", "properties": {"x": text}}}})
        };
        let crd_with_rules =
            |rules: &[&str]| json!({"spec": {"versions": rules.iter().map(version).collect::<Value>()}});

        let check = |new: &[&str], old: &[&str], expected: &[&str]| {
            let mut errors = Vec::new();
            rules(&mut errors, &crd_with_rules(new), (!old.is_empty()).then(|| crd_with_rules(old)).as_ref());
            let paths: Vec<&str> = errors.iter().filter_map(|error| error.field.split(".properties").next()).collect();
            assert_eq!(paths, expected, "{new:?} {old:?}");
        };

        let valid = "self != ''";
        let invalid = "self > 1";
        let other_invalid = "self.x";

        check(&[valid], &[], &[]);
        check(&[invalid], &[], &["spec.validation.openAPIV3Schema"]);
        check(&[invalid, invalid], &[], &["spec.validation.openAPIV3Schema"]);
        check(&[valid, invalid], &[], &["spec.versions[1].schema.openAPIV3Schema"]);
        check(&[valid, invalid], &[invalid], &[]);
        check(&[invalid], &[valid], &["spec.validation.openAPIV3Schema"]);
        check(&[invalid, other_invalid], &[invalid], &["spec.versions[1].schema.openAPIV3Schema"]);
    }
}

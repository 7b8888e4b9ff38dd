//! Validates an object against schema constraints, with upstream's messages and error order.

use super::{Composed, Constraints, Type, Uniqueness, numbers};
use crate::field_error::FieldError;
use crate::schema::{Step, Trail};
use skiff_json::{Map, Value};
use std::collections::HashSet;

/// Maximum nodes visited per object. Nested compositions multiply the work, so a small schema could otherwise run
/// practically forever.
const STEPS_MAX: u32 = 1_000_000;
/// Validation stops after this many errors.
const ERRORS_MAX: usize = 1000;

/// Errors in reporting order: schema, embedded resources, list uniqueness.
#[derive(Default)]
struct Violations {
    schema: Vec<FieldError>,
    embedded: Vec<FieldError>,
    lists: Vec<FieldError>,
}

struct Validator {
    violations: Violations,
    steps: u32,
}

type Location<'t> = Option<&'t Trail<'t>>;

fn path(location: Location<'_>) -> String {
    location.map(ToString::to_string).unwrap_or_default()
}

/// A composition error, which has no field path.
fn composition(detail: String) -> FieldError {
    FieldError::invalid("<nil>", "", detail)
}

impl Constraints {
    /// Appends validation errors for an object. Values that are unchanged from `old` are skipped, so that a stricter
    /// schema does not block unrelated updates.
    ///
    /// Source: Kubernetes documentation, "CustomResourceDefinition validation ratcheting".
    pub fn check(&self, object: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
        let mut validator = Validator { violations: Violations::default(), steps: 0 };
        validator.value(self, object, old, None);
        let Validator { violations, steps } = validator;
        errors.extend(violations.schema.into_iter().chain(violations.embedded).chain(violations.lists));
        self.check_rules(object, old, errors);
        if steps >= STEPS_MAX {
            let detail =
                "the schema requires too many checks for an object of this size; simplify its anyOf, oneOf and allOf";
            errors.push(FieldError::internal("<nil>", detail));
        }
    }
}

impl Validator {
    fn value(&mut self, constraints: &Constraints, value: &Value, old: Option<&Value>, location: Location<'_>) {
        self.steps += 1;
        if self.violations.schema.len() > ERRORS_MAX {
            return;
        }
        let is_allowed_null = value.is_null() && constraints.nullable;
        if self.steps >= STEPS_MAX || is_allowed_null || old == Some(value) {
            return;
        }

        self.kind(constraints, value, location);
        if let Some(composed) = &constraints.composed {
            self.composed(composed, value, location);
        }
        match value {
            Value::String(text) => self.text(constraints, text, location),
            Value::Number(number) => {
                if let Some(numbers) = &constraints.numbers {
                    numbers.check(number, &path(location), &mut self.violations.schema);
                }
            }
            Value::Array(items) => self.items(constraints, items, old, location),
            _ => {}
        }

        if !constraints.enumeration.is_empty() && !constraints.enumeration.contains(value) {
            let allowed: Vec<String> = constraints.enumeration.iter().map(plain_text).collect();
            let supported: Vec<&str> = allowed.iter().map(String::as_str).collect();
            self.violations.schema.push(FieldError::not_supported(path(location), value.clone(), &supported));
        }
        if let Value::Object(members) = value {
            self.members(constraints, members, old, location);
        }
    }

    fn kind(&mut self, constraints: &Constraints, value: &Value, location: Location<'_>) {
        let (is_valid, expected_type) = match constraints.kind {
            _ if constraints.int_or_string => (matches!(type_of(value), "integer" | "string"), "integer,string"),
            None => return,
            Some(Type::Number) => (value.is_number(), "number"),
            Some(kind) => (type_of(value) == kind.name(), kind.name()),
        };
        if !is_valid {
            let path = path(location);
            let actual_type = type_of(value);
            let detail = format!("{path} in body must be of type {expected_type}: \"{actual_type}\"");
            self.violations.schema.push(FieldError::type_invalid(path, actual_type, detail));
        }
    }

    fn text(&mut self, constraints: &Constraints, text: &str, location: Location<'_>) {
        let errors = &mut self.violations.schema;
        let length = || text.chars().count();

        if let Some(max) = constraints.size.max
            && text.len() > max
            && length() > max
        {
            errors.push(FieldError::too_long(path(location), max));
        }
        if let Some(min) = constraints.size.min
            && length() < min
        {
            let path = path(location);
            errors.push(FieldError::invalid(
                &*path,
                text,
                format!("{path} in body should be at least {min} chars long"),
            ));
        }
        if let Some(pattern) = constraints.pattern.as_ref().filter(|pattern| !pattern.is_match(text)) {
            let path = path(location);
            errors.push(FieldError::invalid(&*path, text, format!("{path} in body should match '{}'", pattern.text)));
        }
        if let Some(format) = constraints.format.filter(|format| !format.is_valid(text)) {
            let path = path(location);
            let detail = format!("{path} in body must be of type {}: {}", format.name(), Value::from(text));
            errors.push(FieldError::type_invalid(path, text, detail));
        }
    }

    fn items(&mut self, constraints: &Constraints, items: &[Value], old: Option<&Value>, location: Location<'_>) {
        if let Some(inner) = &constraints.items {
            for (index, item) in items.iter().enumerate() {
                let old_item = old.and_then(|old| constraints.uniqueness.same(item, old));
                self.value(inner, item, old_item, Some(&Trail { parent: location, step: Step::Index(index) }));
            }
        }
        self.size(constraints, items.len(), "items", location);

        let mut seen = HashSet::new();
        let mut reported = HashSet::new();
        for (index, item) in items.iter().enumerate() {
            let Some(identity) = constraints.uniqueness.identity(item) else { return };
            let is_duplicate = !seen.insert(identity.to_string());
            if is_duplicate && reported.insert(identity.to_string()) {
                let trail = Trail { parent: location, step: Step::Index(index) };
                self.violations.lists.push(FieldError::duplicate(trail.to_string(), identity));
            }
        }
    }

    fn members(&mut self, constraints: &Constraints, members: &Map, old: Option<&Value>, location: Location<'_>) {
        let old_member = |key: &str| old.and_then(|old| old.get(key));
        self.size(constraints, members.len(), "properties", location);

        if let Some(inner) = &constraints.additional {
            for (key, member) in members.iter().filter(|(key, _)| constraints.property(key).is_none()) {
                self.value(inner, member, old_member(key), Some(&Trail { parent: location, step: Step::Key(key) }));
            }
        }
        for (key, inner) in &constraints.properties {
            if let Some(member) = members.get(&**key) {
                self.value(inner, member, old_member(key), Some(&Trail { parent: location, step: Step::Key(key) }));
            }
        }

        let required_error = |key: &str| {
            let trail = Trail { parent: location, step: Step::Key(key) };
            FieldError::required(trail.to_string(), "")
        };
        let absent = constraints.required.iter().filter(|key| !members.contains_key(&***key));
        self.violations.schema.extend(absent.map(|key| required_error(key)));
        if constraints.embedded {
            let is_set = |key: &str| members.get(key).and_then(Value::as_str).is_some_and(|text| !text.is_empty());
            self.violations
                .embedded
                .extend(["apiVersion", "kind"].into_iter().filter(|key| !is_set(key)).map(required_error));
        }
    }

    fn size(&mut self, constraints: &Constraints, size: usize, unit: &str, location: Location<'_>) {
        if let Some(max) = constraints.size.max.filter(|max| size > *max) {
            self.violations.schema.push(FieldError::too_many(path(location), size, max));
        }
        if let Some(min) = constraints.size.min.filter(|min| size < *min) {
            let path = path(location);
            let detail = format!("{path} in body should have at least {min} {unit}");
            self.violations.schema.push(FieldError::invalid(path, size, detail));
        }
    }

    fn composed(&mut self, constraints: &Composed, value: &Value, location: Location<'_>) {
        let name = path(location);
        if !constraints.any_of.is_empty() {
            let (valid_count, closest_errors) = self.alternatives(&constraints.any_of, value, location, true);
            if valid_count == 0 {
                self.violations
                    .schema
                    .push(composition(format!("\"{name}\" must validate at least one schema (anyOf)")));
                self.violations.schema.extend(closest_errors);
            }
        }

        if !constraints.one_of.is_empty() {
            let (valid_count, closest_errors) = self.alternatives(&constraints.one_of, value, location, false);
            if valid_count != 1 {
                let summary =
                    if valid_count == 0 { "none valid".into() } else { format!("{valid_count} valid alternatives") };
                let detail = format!("\"{name}\" must validate one and only one schema (oneOf). Found {summary}");
                self.violations.schema.push(composition(detail));
                self.violations.schema.extend(closest_errors.into_iter().filter(|_| valid_count == 0));
            }
        }

        let failed: Vec<_> = constraints
            .all_of
            .iter()
            .map(|schema| self.check_isolated(schema, value, location))
            .filter(|errors| !errors.is_empty())
            .collect();
        if !failed.is_empty() {
            let suffix = if failed.len() == constraints.all_of.len() { ". None validated" } else { "" };
            self.violations.schema.extend(failed.into_iter().flatten());
            self.violations
                .schema
                .push(composition(format!("\"{name}\" must validate all the schemas (allOf){suffix}")));
        }

        if constraints.not.as_ref().is_some_and(|not| self.check_isolated(not, value, location).is_empty()) {
            self.violations.schema.push(composition(format!("\"{name}\" must not validate the schema (not)")));
        }
    }

    /// Returns the number of matching schemas and the errors of the closest one. With `stop_at_first`, stops at the
    /// first match.
    fn alternatives(
        &mut self,
        schemas: &[Constraints],
        value: &Value,
        location: Location<'_>,
        stop_at_first: bool,
    ) -> (usize, Vec<FieldError>) {
        let mut valid_count = 0;
        let mut closest_errors = None::<Vec<FieldError>>;
        for schema in schemas {
            let errors = self.check_isolated(schema, value, location);
            if errors.is_empty() {
                valid_count += 1;
                if stop_at_first {
                    break;
                }
            } else if closest_errors.as_ref().is_none_or(|closest_errors| errors.len() < closest_errors.len()) {
                closest_errors = Some(errors);
            }
        }
        (valid_count, closest_errors.unwrap_or_default())
    }

    /// Validates against a subschema and returns its errors without recording them.
    fn check_isolated(&mut self, constraints: &Constraints, value: &Value, location: Location<'_>) -> Vec<FieldError> {
        let outer_violations = std::mem::take(&mut self.violations);
        self.value(constraints, value, None, location);
        std::mem::replace(&mut self.violations, outer_violations).schema
    }
}

impl Uniqueness {
    /// The part of an item that must be unique, or `None` if duplicates are allowed.
    fn identity(&self, item: &Value) -> Option<Value> {
        match self {
            Uniqueness::None => None,
            Uniqueness::Set => Some(item.clone()),
            Uniqueness::Keys(keys) => {
                let member = |key: &str| item.get(key).map(|value| (key.to_string(), value.clone()));
                Some(Value::Object(keys.iter().filter_map(|key| member(key)).collect()))
            }
        }
    }

    /// The corresponding item in the old list. Only items of a map list can be correlated.
    pub(super) fn same<'v>(&self, item: &Value, old: &'v Value) -> Option<&'v Value> {
        let Uniqueness::Keys(_) = self else { return None };
        let identity = self.identity(item)?;
        old.as_array()?.iter().find(|old| self.identity(old).as_ref() == Some(&identity))
    }
}

impl Constraints {
    pub(super) fn property(&self, name: &str) -> Option<&Constraints> {
        self.properties.iter().find(|(key, _)| &**key == name).map(|(_, inner)| inner)
    }
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if numbers::as_integer(number).is_some() => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Formats a string without quotes, and any other value as JSON.
fn plain_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_string)
}

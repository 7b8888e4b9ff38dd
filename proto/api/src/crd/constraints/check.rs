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

struct Walk {
    found: Violations,
    steps: u32,
}

type Location<'t> = Option<&'t Trail<'t>>;

fn path(at: Location<'_>) -> String {
    at.map(ToString::to_string).unwrap_or_default()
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
    pub fn check(&self, object: &Value, old: Option<&Value>, errs: &mut Vec<FieldError>) {
        let mut walk = Walk { found: Violations::default(), steps: 0 };
        walk.value(self, object, old, None);
        let Walk { found, steps } = walk;
        errs.extend(found.schema.into_iter().chain(found.embedded).chain(found.lists));
        self.check_rules(object, old, errs);
        if steps >= STEPS_MAX {
            let detail =
                "the schema requires too many checks for an object of this size; simplify its anyOf, oneOf and allOf";
            errs.push(FieldError::internal("<nil>", detail));
        }
    }
}

impl Walk {
    fn value(&mut self, want: &Constraints, value: &Value, old: Option<&Value>, at: Location<'_>) {
        self.steps += 1;
        if self.found.schema.len() > ERRORS_MAX {
            return;
        }
        if self.steps >= STEPS_MAX || value.is_null() && want.nullable || old == Some(value) {
            return;
        }

        self.kind(want, value, at);
        if let Some(composed) = &want.composed {
            self.composed(composed, value, at);
        }
        match value {
            Value::String(text) => self.text(want, text, at),
            Value::Number(number) => {
                if let Some(numbers) = &want.numbers {
                    numbers.check(number, &path(at), &mut self.found.schema);
                }
            }
            Value::Array(items) => self.items(want, items, old, at),
            _ => {}
        }

        if !want.enumeration.is_empty() && !want.enumeration.contains(value) {
            let shown: Vec<String> = want.enumeration.iter().map(plain_text).collect();
            let supported: Vec<&str> = shown.iter().map(String::as_str).collect();
            self.found.schema.push(FieldError::not_supported(path(at), value.clone(), &supported));
        }
        if let Value::Object(members) = value {
            self.members(want, members, old, at);
        }
    }

    fn kind(&mut self, want: &Constraints, value: &Value, at: Location<'_>) {
        let (fits, wanted) = match want.kind {
            _ if want.int_or_string => (matches!(type_of(value), "integer" | "string"), "integer,string"),
            None => return,
            Some(Type::Number) => (value.is_number(), "number"),
            Some(kind) => (type_of(value) == kind.name(), kind.name()),
        };
        if !fits {
            let path = path(at);
            let actual_type = type_of(value);
            let detail = format!("{path} in body must be of type {wanted}: \"{actual_type}\"");
            self.found.schema.push(FieldError::type_invalid(path, actual_type, detail));
        }
    }

    fn text(&mut self, want: &Constraints, text: &str, at: Location<'_>) {
        let errs = &mut self.found.schema;
        let length = || text.chars().count();

        if let Some(max) = want.size.max
            && text.len() > max
            && length() > max
        {
            errs.push(FieldError::too_long(path(at), max));
        }
        if let Some(min) = want.size.min
            && length() < min
        {
            let path = path(at);
            errs.push(FieldError::invalid(&*path, text, format!("{path} in body should be at least {min} chars long")));
        }
        if let Some(pattern) = want.pattern.as_ref().filter(|pattern| !pattern.is_match(text)) {
            let path = path(at);
            errs.push(FieldError::invalid(&*path, text, format!("{path} in body should match '{}'", pattern.text)));
        }
        if let Some(format) = want.format.filter(|format| !format.is_valid(text)) {
            let path = path(at);
            let detail = format!("{path} in body must be of type {}: {}", format.name(), Value::from(text));
            errs.push(FieldError::type_invalid(path, text, detail));
        }
    }

    fn items(&mut self, want: &Constraints, items: &[Value], old: Option<&Value>, at: Location<'_>) {
        if let Some(inner) = &want.items {
            for (index, item) in items.iter().enumerate() {
                let before = old.and_then(|old| want.uniqueness.same(item, old));
                self.value(inner, item, before, Some(&Trail { parent: at, step: Step::Index(index) }));
            }
        }
        self.size(want, items.len(), "items", at);
        let mut seen = HashSet::new();
        let mut reported = HashSet::new();
        for (index, item) in items.iter().enumerate() {
            let Some(identity) = want.uniqueness.identity(item) else { return };
            if !seen.insert(identity.to_string()) && reported.insert(identity.to_string()) {
                let here = Trail { parent: at, step: Step::Index(index) };
                self.found.lists.push(FieldError::duplicate(here.to_string(), identity));
            }
        }
    }

    fn members(&mut self, want: &Constraints, members: &Map, old: Option<&Value>, at: Location<'_>) {
        let before = |key: &str| old.and_then(|old| old.get(key));
        self.size(want, members.len(), "properties", at);

        if let Some(inner) = &want.additional {
            for (key, member) in members.iter().filter(|(key, _)| want.property(key).is_none()) {
                self.value(inner, member, before(key), Some(&Trail { parent: at, step: Step::Key(key) }));
            }
        }
        for (key, inner) in &want.properties {
            if let Some(member) = members.get(&**key) {
                self.value(inner, member, before(key), Some(&Trail { parent: at, step: Step::Key(key) }));
            }
        }

        let missing = |key: &str| {
            let here = Trail { parent: at, step: Step::Key(key) };
            FieldError::required(here.to_string(), "")
        };
        let absent = want.required.iter().filter(|key| !members.contains_key(&***key));
        self.found.schema.extend(absent.map(|key| missing(key)));
        if want.embedded {
            let is_set = |key: &str| members.get(key).and_then(Value::as_str).is_some_and(|text| !text.is_empty());
            self.found.embedded.extend(["apiVersion", "kind"].into_iter().filter(|key| !is_set(key)).map(missing));
        }
    }

    fn size(&mut self, want: &Constraints, size: usize, unit: &str, at: Location<'_>) {
        if let Some(max) = want.size.max.filter(|max| size > *max) {
            self.found.schema.push(FieldError::too_many(path(at), size, max));
        }
        if let Some(min) = want.size.min.filter(|min| size < *min) {
            let path = path(at);
            let detail = format!("{path} in body should have at least {min} {unit}");
            self.found.schema.push(FieldError::invalid(path, size, detail));
        }
    }

    fn composed(&mut self, want: &Composed, value: &Value, at: Location<'_>) {
        let name = path(at);
        if !want.any_of.is_empty() {
            let (valid_count, nearest) = self.alternatives(&want.any_of, value, at, true);
            if valid_count == 0 {
                self.found.schema.push(composition(format!("\"{name}\" must validate at least one schema (anyOf)")));
                self.found.schema.extend(nearest);
            }
        }

        if !want.one_of.is_empty() {
            let (valid_count, nearest) = self.alternatives(&want.one_of, value, at, false);
            if valid_count != 1 {
                let found =
                    if valid_count == 0 { "none valid".into() } else { format!("{valid_count} valid alternatives") };
                let detail = format!("\"{name}\" must validate one and only one schema (oneOf). Found {found}");
                self.found.schema.push(composition(detail));
                self.found.schema.extend(nearest.into_iter().filter(|_| valid_count == 0));
            }
        }

        let failed: Vec<_> = want
            .all_of
            .iter()
            .map(|schema| self.check_isolated(schema, value, at))
            .filter(|errors| !errors.is_empty())
            .collect();
        if !failed.is_empty() {
            let suffix = if failed.len() == want.all_of.len() { ". None validated" } else { "" };
            self.found.schema.extend(failed.into_iter().flatten());
            self.found.schema.push(composition(format!("\"{name}\" must validate all the schemas (allOf){suffix}")));
        }

        if want.not.as_ref().is_some_and(|not| self.check_isolated(not, value, at).is_empty()) {
            self.found.schema.push(composition(format!("\"{name}\" must not validate the schema (not)")));
        }
    }

    /// Returns the number of matching schemas and the errors of the closest one. With `first`, stops at the first
    /// match.
    fn alternatives(
        &mut self,
        schemas: &[Constraints],
        value: &Value,
        at: Location<'_>,
        stop_at_first: bool,
    ) -> (usize, Vec<FieldError>) {
        let mut valid_count = 0;
        let mut nearest = None::<Vec<FieldError>>;
        for schema in schemas {
            let errs = self.check_isolated(schema, value, at);
            if errs.is_empty() {
                valid_count += 1;
                if stop_at_first {
                    break;
                }
            } else if nearest.as_ref().is_none_or(|nearest| errs.len() < nearest.len()) {
                nearest = Some(errs);
            }
        }
        (valid_count, nearest.unwrap_or_default())
    }

    /// Validates against a subschema and returns its errors without recording them.
    fn check_isolated(&mut self, want: &Constraints, value: &Value, at: Location<'_>) -> Vec<FieldError> {
        let before = std::mem::take(&mut self.found);
        self.value(want, value, None, at);
        std::mem::replace(&mut self.found, before).schema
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

//! The rules of a schema (`x-kubernetes-validations`) when their definition is written: their form, their types against the schema, and what they cost at most.
//!
//! Source: Kubernetes documentation, "Validation rules"; API reference, `ValidationRule`; the behaviour of the reference server.

mod costs;
mod forms;

use crate::cel::{Declared, Names, REQUEST_BYTES, Room, Type};
use crate::validate::check::{Errors, Path, flag, int, list, some, text};
use crate::validate::error::FieldError;
use costs::{RULE_UNITS_MAX, Total, exceeds};
use serde_json::Value;

const RULES: &str = "x-kubernetes-validations";
const SELF: &str = "self";
const OLD: &str = "oldSelf";

/// The text of all rules of a definition: reading so much takes a third of a second.
const BYTES_MAX: usize = 256 << 10;

/// So much is told at most of the rules of one schema; then no more of them are read.
const PROBLEMS_MAX: usize = 100;

/// Appends what is wrong with the rules of schemas that are right otherwise.
pub(super) fn check(errs: &mut Errors, schemas: &[(&Value, Path)]) {
    if !schemas.iter().any(|(schema, _)| has_rules(schema)) {
        return;
    }
    let size: usize = schemas.iter().map(|(schema, _)| bytes(schema)).sum();
    if let Some((_, path)) = schemas.first().filter(|_| size > BYTES_MAX) {
        return errs.push(FieldError::too_long(path.child(RULES), BYTES_MAX));
    }
    let told =
        Room::enter(|room| schemas.iter().flat_map(|(schema, path)| judged(room, schema, path)).collect::<Errors>());
    match told {
        Ok(told) => errs.extend(told),
        Err(why) => errs.extend(schemas.first().map(|(_, path)| FieldError::internal(path, why))),
    }
}

fn judged(room: &Room, schema: &Value, path: &Path) -> Errors {
    let mut judge = Judge { room, forms: Vec::new(), errs: Vec::new(), total: Total::default() };
    judge.schema(schema, path, Place { declared: None, times_max: Some(1), uncorrelated: None, is_object: true });
    let mut told = [judge.forms, judge.errs].concat();
    told.truncate(PROBLEMS_MAX);
    told.extend(judge.total.told(path));
    told
}

/// The schemas right below one.
fn below(schema: &Value) -> impl Iterator<Item = &Value> {
    let properties = schema.get("properties").and_then(Value::as_object);
    let inner = ["items", "additionalProperties"].iter().filter_map(|key| schema.get(key));
    properties.into_iter().flat_map(|all| all.values()).chain(inner)
}

fn has_rules(schema: &Value) -> bool {
    !list(schema, RULES).is_empty() || below(schema).any(has_rules)
}

/// The text of all rules of a schema.
fn bytes(schema: &Value) -> usize {
    let own = list(schema, RULES).iter().map(|rule| text(rule, "rule").len() + text(rule, "messageExpression").len());
    own.sum::<usize>() + below(schema).map(bytes).sum::<usize>()
}

/// Where a schema stands.
#[derive(Clone, Copy)]
struct Place<'p> {
    /// Its values as expressions see them; None where nothing above it has a rule, or they do not see it.
    declared: Option<&'p Declared>,
    /// How many such values one object can have; None: as many as a request has room for.
    times_max: Option<u64>,
    /// The list above whose items cannot be told from each other, so nobody knows what one of them was.
    uncorrelated: Option<&'p Path>,
    /// It has `apiVersion`, `kind` and `metadata`.
    is_object: bool,
}

struct Judge<'r> {
    room: &'r Room,
    /// What is wrong with the form of rules. Those above are not read then.
    forms: Errors,
    errs: Errors,
    total: Total,
}

impl Judge<'_> {
    fn schema(&mut self, schema: &Value, path: &Path, place: Place<'_>) {
        let (rules, before) = (list(schema, RULES), self.forms.len());
        let is_first = place.declared.is_none() && !rules.is_empty();
        let own = is_first.then(|| Declared::read(schema, place.is_object)).flatten();
        let place = Place { declared: place.declared.or(own.as_ref()), ..place };
        self.parts(schema, path, place);
        let at = path.child(RULES);
        for (i, rule) in rules.iter().enumerate() {
            forms::check(&mut self.forms, schema, rule, &at.index(i));
        }
        if rules.is_empty() || self.forms.len() > before {
            return;
        }
        let Some(declared) = place.declared else {
            let why = "internal error: failed to construct type information for x-kubernetes-validations rules: unable to convert structural schema to CEL declarations";
            return self.errs.push(FieldError::internal(at, why));
        };
        for (i, rule) in rules.iter().enumerate() {
            if self.errs.len() < PROBLEMS_MAX {
                self.rule(rule, &at.index(i), declared, &place);
            }
        }
    }

    fn parts(&mut self, schema: &Value, path: &Path, place: Place<'_>) {
        let times_max = place.times_max.zip(times(schema)).map(|(above, here)| above.saturating_mul(here));
        let below = |schema: &Value, declared| Place {
            declared,
            times_max,
            is_object: flag(schema, "x-kubernetes-embedded-resource"),
            uncorrelated: place.uncorrelated,
        };
        if let Some(values) = some(schema, "additionalProperties").filter(|values| values.is_object()) {
            let declared = place.declared.and_then(Declared::inner);
            self.schema(values, &path.child("additionalProperties"), below(values, declared));
        }
        for (name, property) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
            let declared = place.declared.and_then(|declared| declared.property(name));
            self.schema(property, &path.child("properties").key(name), below(property, declared));
        }
        if let Some(items) = some(schema, "items") {
            let declared = place.declared.and_then(Declared::inner);
            let is_correlated = text(schema, "x-kubernetes-list-type") == "map";
            let uncorrelated = place.uncorrelated.or((!is_correlated).then_some(path));
            self.schema(items, &path.child("items"), Place { uncorrelated, ..below(items, declared) });
        }
    }

    fn rule(&mut self, rule: &Value, at: &Path, declared: &Declared, place: &Place<'_>) {
        let own = declared.kind();
        let old = if flag(rule, "optionalOldSelf") { Type::optional(own.clone()) } else { own.clone() };
        let names: Names<'_> = vec![(SELF.into(), own), (OLD.into(), old)];
        let written = self.room.read(text(rule, "rule"), &names, declared);
        let wrong = match &written {
            Err(why) => Some(format!("compilation failed: {why}")),
            Ok(written) => (!matches!(written.kind, Type::Bool | Type::Dyn))
                .then(|| "cel expression must evaluate to a bool".to_string()),
        };
        let is_transition = match (wrong, written) {
            (None, Ok(written)) => {
                let times = place.times_max.unwrap_or(REQUEST_BYTES / (declared.bytes_min + 1));
                self.costs("estimated rule cost", at.child("rule"), written.cost_max.saturating_mul(times));
                self.message(rule, at, declared, &names);
                written.mentions(OLD)
            }
            (wrong, _) => {
                let wrong = wrong.unwrap_or_default();
                self.errs.push(FieldError::invalid(at.child("rule"), forms::shown(rule), wrong));
                false
            }
        };
        if let (true, Some(within)) = (is_transition, place.uncorrelated) {
            let within = String::from(within);
            let detail = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {within}");
            self.errs.push(FieldError::invalid(at.child("rule"), text(rule, "rule"), detail));
        }
        if let (false, Some(optional)) = (is_transition, some(rule, "optionalOldSelf")) {
            let detail = "may not be set if oldSelf is not used in rule";
            self.errs.push(FieldError::invalid(at.child("optionalOldSelf"), optional.clone(), detail));
        }
    }

    /// The expression that says what is wrong.
    fn message(&mut self, rule: &Value, at: &Path, declared: &Declared, names: &Names<'_>) {
        let (expression, at) = (text(rule, "messageExpression"), at.child("messageExpression"));
        if expression.is_empty() {
            return;
        }
        let wrong = match self.room.read(expression, names, declared) {
            Err(why) => format!("messageExpression compilation failed: {why}"),
            Ok(written) if matches!(written.kind, Type::String | Type::Dyn) => {
                return self.costs("estimated messageExpression cost", at, written.cost_max);
            }
            Ok(_) => "messageExpression must evaluate to a string".to_string(),
        };
        self.errs.push(FieldError::invalid(at, forms::shown(rule), wrong));
    }

    fn costs(&mut self, what: &str, at: Path, cost: u64) {
        self.errs.extend(exceeds(what, cost, RULE_UNITS_MAX).map(|why| FieldError::forbidden(&at, why)));
        self.total.add(at, cost);
    }
}

/// How many values a schema allows in one of its own; None: it sets no limit.
fn times(schema: &Value) -> Option<u64> {
    let limit = |key: &str| int(schema, key).map(|most| u64::try_from(most).unwrap_or(0));
    match text(schema, "type") {
        "object" if some(schema, "additionalProperties").is_some() => limit("maxProperties"),
        "array" => limit("maxItems"),
        _ => Some(1),
    }
}

#[cfg(test)]
mod tests;

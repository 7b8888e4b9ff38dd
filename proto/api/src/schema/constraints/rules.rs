//! Rules that a schema gives as expressions (`x-kubernetes-validations`), and what they say of an object.
//!
//! They are asked last, and only of objects in which nothing else is wrong that would confuse them. A rule about `oldSelf` compares with what was there; it
//! is asked where there was something, or always, where it says so (`optionalOldSelf`).
//!
//! Source: Kubernetes documentation, "Validation rules".

use super::Constraints;
use crate::cel::{Boxed, DEAR, Program, SPENT, Said, Scope, Typed, UNITS, of_json};
use crate::schema::{Step, Trail};
use crate::validate::{FieldError, FieldErrorKind};
use serde_json::Value;
use std::sync::OnceLock;

const SELF: &str = "self";
const OLD: &str = "oldSelf";

/// One rule, read when it is first asked.
#[derive(Debug)]
pub struct Rule {
    text: Box<str>,
    message: Option<Box<str>>,
    message_expression: Option<Box<str>>,
    reason: FieldErrorKind,
    /// Below the place of the rule: `.name`.
    field_path: Box<str>,
    /// `oldSelf` is an optional value, which is none for a new one.
    optional_old: bool,
    programs: OnceLock<Programs>,
}

#[derive(Debug)]
struct Programs {
    rule: Result<Program, String>,
    message: Option<Program>,
}

impl Rule {
    pub fn read_all(schema: &Value) -> Vec<Rule> {
        let rules = super::list(schema, "x-kubernetes-validations");
        let one = |rule: &Value| {
            let text =
                |key: &str| rule.get(key).and_then(Value::as_str).filter(|text| !text.is_empty()).map(Into::into);
            Rule {
                text: text("rule").unwrap_or_default(),
                message: text("message"),
                message_expression: text("messageExpression"),
                reason: match super::text(rule, "reason") {
                    "FieldValueForbidden" => FieldErrorKind::Forbidden,
                    "FieldValueRequired" => FieldErrorKind::Required,
                    "FieldValueDuplicate" => FieldErrorKind::Duplicate,
                    _ => FieldErrorKind::Invalid,
                },
                field_path: text("fieldPath").unwrap_or_default(),
                optional_old: super::flag(rule, "optionalOldSelf"),
                programs: OnceLock::new(),
            }
        };
        rules.map(one).collect()
    }

    /// Whether it compares a value with what it was. Its text may only say so in passing: then it is asked once too often.
    pub fn is_transition(&self) -> bool {
        self.text.contains(OLD)
    }

    fn programs(&self) -> &Programs {
        self.programs.get_or_init(|| Programs {
            rule: Program::compile(&self.text, &[SELF, OLD]),
            message: self.message_expression.as_ref().and_then(|text| Program::compile(text, &[SELF, OLD]).ok()),
        })
    }

    /// What the rule says of a value; None where it holds, or is not asked.
    fn complaint(&self, place: &Place<'_>, scope: &mut Scope<'_>) -> Option<FieldError> {
        let programs = self.programs();
        // A rule that cannot be read was refused with its definition, or is older than this server.
        let program = programs.rule.as_ref().ok()?;
        if program.mentions(OLD) {
            scope.set(OLD, self.old(place)?);
        }
        let at = || format!("{}{}", place.path, self.field_path).trim_start_matches('.').to_string();
        match program.run(scope) {
            Ok(Said::Bool(true)) => None,
            Ok(_) => {
                let own = programs.message.as_ref().and_then(|message| match message.run(scope) {
                    Ok(Said::Text(text)) if !text.trim().is_empty() => Some(text.trim().to_string()),
                    _ => None,
                });
                let default = || match &self.message {
                    Some(message) => message.to_string(),
                    None => format!("failed rule: {}", self.text.trim()),
                };
                Some(FieldError::ruled(self.reason, at(), place.json, own.unwrap_or_else(default)))
            }
            Err(why) => {
                let kind = if place.json.is_object() { Value::from("object") } else { place.json.clone() };
                let told = self.message.as_deref().unwrap_or_else(|| self.text.trim());
                let why = match why.as_str() {
                    SPENT => why,
                    DEAR => {
                        scope.grant(-1);
                        format!(
                            "'{why}': no further validation rules will be run due to call cost exceeds limit for rule: {told}"
                        )
                    }
                    _ => format!("{why} evaluating rule: {told}"),
                };
                Some(FieldError::invalid(&*place.path, kind, why))
            }
        }
    }

    /// `oldSelf`; None where the rule is not asked without one.
    fn old(&self, place: &Place<'_>) -> Option<Boxed> {
        match (&place.old, self.optional_old) {
            (Some(old), false) => Some(old.clone()),
            (old, true) => Some(crate::cel::optional(old.clone())),
            (None, false) => None,
        }
    }
}

/// What rules are asked about.
struct Place<'v> {
    path: String,
    json: &'v Value,
    old: Option<Boxed>,
}

impl Constraints {
    /// Appends what the rules say of an object. Of what is as it was only those are asked that compare it with what it was: a rule may have come later than the value,
    /// but one like "a ship that sank stays as it is" is about every change around it.
    pub(super) fn judge(&self, object: &Value, old: Option<&Value>, errs: &mut Vec<FieldError>) {
        if !self.has_rules {
            return;
        }
        let confuses = |error: &FieldError| {
            use FieldErrorKind::{NotSupported, Required, TooLong, TooMany, TypeInvalid};
            matches!(error.kind, NotSupported | Required | TooLong | TooMany | TypeInvalid)
        };
        if errs.iter().any(confuses) {
            let detail = "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
            errs.push(FieldError::invalid("<nil>", Value::Null, detail));
            return;
        }
        self.judge_at(
            object,
            Before { value: old, is_same: false },
            None,
            &mut Judging { scope: Scope::new(UNITS), errs },
        );
    }

    fn judge_at(&self, value: &Value, before: Before<'_>, at: Option<&Trail<'_>>, judging: &mut Judging<'_>) {
        let is_same = before.is_same || before.value == Some(value);
        let (old, is_asked) = (before.value, if is_same { self.has_transitions } else { self.has_rules });
        if !is_asked || value.is_null() {
            return;
        }
        if !self.rules.is_empty() {
            let place = Place {
                path: at.map(ToString::to_string).unwrap_or_default(),
                json: value,
                old: old.map(|old| of_json(old, self)),
            };
            judging.scope.set(SELF, of_json(value, self));
            for rule in self.rules.iter().filter(|rule| !is_same || rule.is_transition()) {
                // The rule that used up what rules may cost is the last one.
                if judging.scope.budget().is_spent() {
                    return;
                }
                judging.errs.extend(rule.complaint(&place, &mut judging.scope));
            }
        }
        match value {
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    let before = Before { value: old.and_then(|old| self.uniqueness.same(item, old)), is_same };
                    if let Some(inner) = &self.items {
                        inner.judge_at(item, before, Some(&Trail { parent: at, step: Step::Index(index) }), judging);
                    }
                }
            }
            Value::Object(members) => {
                for (key, member) in members {
                    if let Some(inner) = self.property(key).or(self.additional.as_deref()) {
                        let before = Before { value: old.and_then(|old| old.get(key)), is_same };
                        let step = if self.property(key).is_some() { Step::Key(key) } else { Step::Entry(key) };
                        inner.judge_at(member, before, Some(&Trail { parent: at, step }), judging);
                    }
                }
            }
            _ => {}
        }
    }
}

/// What a value was.
#[derive(Clone, Copy)]
struct Before<'v> {
    /// None where there was none, or nobody can tell which it was.
    value: Option<&'v Value>,
    /// It lies in something that is as it was.
    is_same: bool,
}

/// The judging of one object: what all its rules may cost together, and what they said.
struct Judging<'e> {
    scope: Scope<'static>,
    errs: &'e mut Vec<FieldError>,
}

impl Typed for Constraints {
    fn format(&self) -> &str {
        self.format.map_or("", super::format::Format::name)
    }

    fn is_fraction(&self) -> bool {
        self.kind == Some(super::Type::Number)
    }

    fn member(&self, name: &str) -> Option<&dyn Typed> {
        self.property(name).map(|inner| inner as &dyn Typed)
    }

    fn others(&self) -> Option<&dyn Typed> {
        self.additional.as_deref().map(|inner| inner as &dyn Typed)
    }

    fn item(&self) -> Option<&dyn Typed> {
        self.items.as_deref().map(|inner| inner as &dyn Typed)
    }
}

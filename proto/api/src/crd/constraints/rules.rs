//! CEL validation rules of a CRD schema (`x-kubernetes-validations`).
//!
//! Rules run last, and only if no earlier error would invalidate them. A transition rule, which uses `oldSelf`, runs
//! only if there is an old value, unless it sets `optionalOldSelf`.
//!
//! Source: Kubernetes documentation, "Validation rules".

use super::Constraints;
use crate::cel::{
    BUDGET_EXHAUSTED, BoxedVal, COST_LIMIT_EXCEEDED, EvalResult, Program, Scope, UNITS, ValueSchema, from_json,
};
use crate::field_error::{FieldError, FieldErrorKind};
use crate::schema::{Step, Trail};
use skiff_json::Value;
use std::sync::OnceLock;

const SELF: &str = "self";
const OLD_SELF: &str = "oldSelf";

/// A rule, compiled on first use.
#[derive(Debug)]
pub struct Rule {
    text: Box<str>,
    message: Option<Box<str>>,
    message_expression: Option<Box<str>>,
    reason: FieldErrorKind,
    /// Relative to the rule's location: `.name`.
    field_path: Box<str>,
    /// `oldSelf` is an optional, which is none on create.
    is_old_self_optional: bool,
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
        let read_rule = |rule: &Value| {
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
                is_old_self_optional: super::flag(rule, "optionalOldSelf"),
                programs: OnceLock::new(),
            }
        };
        rules.map(read_rule).collect()
    }

    /// Whether the rule uses `oldSelf`. This is a substring test, and a false positive only causes an extra evaluation.
    pub fn is_transition(&self) -> bool {
        self.text.contains(OLD_SELF)
    }

    fn programs(&self) -> &Programs {
        self.programs.get_or_init(|| Programs {
            rule: Program::compile(&self.text, &[SELF, OLD_SELF]),
            message: self.message_expression.as_ref().and_then(|text| Program::compile(text, &[SELF, OLD_SELF]).ok()),
        })
    }

    /// Evaluates the rule. Returns `None` if it passes or does not apply.
    fn evaluate(&self, input: &RuleInput<'_>, scope: &mut Scope<'_>) -> Option<FieldError> {
        let programs = self.programs();
        // A rule that does not compile was rejected with its CRD, or predates this server version.
        let program = programs.rule.as_ref().ok()?;
        if program.mentions(OLD_SELF) {
            scope.set(OLD_SELF, self.old(input)?);
        }

        let path = || format!("{}{}", input.path, self.field_path).trim_start_matches('.').to_string();
        match program.run(scope) {
            Ok(EvalResult::Bool(true)) => None,
            Ok(_) => {
                let computed_message = programs.message.as_ref().and_then(|message| match message.run(scope) {
                    Ok(EvalResult::Text(text)) if !text.trim().is_empty() => Some(text.trim().to_string()),
                    _ => None,
                });
                let default = || match &self.message {
                    Some(message) => message.to_string(),
                    None => format!("failed rule: {}", self.text.trim()),
                };
                Some(FieldError::from_rule(self.reason, path(), input.json, computed_message.unwrap_or_else(default)))
            }
            Err(error_text) => {
                let kind = if input.json.is_object() { Value::from("object") } else { input.json.clone() };
                let rule_text = self.message.as_deref().unwrap_or_else(|| self.text.trim());
                let error_text = match error_text.as_str() {
                    BUDGET_EXHAUSTED => error_text,
                    COST_LIMIT_EXCEEDED => {
                        scope.reset_budget(-1);
                        format!("'{error_text}': the remaining rules were not checked after this one: {rule_text}")
                    }
                    _ => format!("{error_text} evaluating rule: {rule_text}"),
                };
                Some(FieldError::invalid(&*input.path, kind, error_text))
            }
        }
    }

    /// The value of `oldSelf`, or `None` if the rule must be skipped.
    fn old(&self, input: &RuleInput<'_>) -> Option<BoxedVal> {
        match (&input.old, self.is_old_self_optional) {
            (Some(old), false) => Some(old.clone()),
            (old, true) => Some(crate::cel::optional(old.clone())),
            (None, false) => None,
        }
    }
}

/// The value that rules are evaluated on.
struct RuleInput<'v> {
    path: String,
    json: &'v Value,
    old: Option<BoxedVal>,
}

impl Constraints {
    /// Appends CEL rule errors for an object. On unchanged values only transition rules run: a rule may be newer than
    /// the value, but a transition rule also restricts changes to other fields.
    pub(super) fn check_rules(&self, object: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
        if !self.has_rules {
            return;
        }

        let blocks_rules = |error: &FieldError| {
            use FieldErrorKind::{NotSupported, Required, TooLong, TooMany, TypeInvalid};
            matches!(error.kind, NotSupported | Required | TooLong | TooMany | TypeInvalid)
        };
        if errors.iter().any(blocks_rules) {
            let detail = "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
            errors.push(FieldError::invalid("<nil>", Value::Null, detail));
            return;
        }

        let old_value = OldValue { value: old, is_unchanged: false };
        let mut context = RuleContext { scope: Scope::new(UNITS), errors };
        self.check_rules_at(object, old_value, None, &mut context);
    }

    fn check_rules_at(
        &self,
        value: &Value,
        old_value: OldValue<'_>,
        location: Option<&Trail<'_>>,
        context: &mut RuleContext<'_>,
    ) {
        let is_unchanged = old_value.is_unchanged || old_value.value == Some(value);
        let old = old_value.value;
        let applies = if is_unchanged { self.has_transitions } else { self.has_rules };
        if !applies || value.is_null() {
            return;
        }

        if !self.rules.is_empty() {
            let input = RuleInput {
                path: location.map(ToString::to_string).unwrap_or_default(),
                json: value,
                old: old.map(|old| from_json(old, self)),
            };
            context.scope.set(SELF, from_json(value, self));
            for rule in self.rules.iter().filter(|rule| !is_unchanged || rule.is_transition()) {
                // Stop after the rule that exhausted the cost budget.
                if context.scope.budget().is_exhausted() {
                    return;
                }
                context.errors.extend(rule.evaluate(&input, &mut context.scope));
            }
        }

        match value {
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    let old_value =
                        OldValue { value: old.and_then(|old| self.uniqueness.same(item, old)), is_unchanged };
                    if let Some(inner) = &self.items {
                        let trail = Trail { parent: location, step: Step::Index(index) };
                        inner.check_rules_at(item, old_value, Some(&trail), context);
                    }
                }
            }
            Value::Object(members) => {
                for (key, member) in members {
                    if let Some(inner) = self.property(key).or(self.additional.as_deref()) {
                        let old_value = OldValue { value: old.and_then(|old| old.get(key)), is_unchanged };
                        let step = if self.property(key).is_some() { Step::Key(key) } else { Step::Entry(key) };
                        inner.check_rules_at(member, old_value, Some(&Trail { parent: location, step }), context);
                    }
                }
            }
            _ => {}
        }
    }
}

/// The old value at a location.
#[derive(Clone, Copy)]
struct OldValue<'v> {
    /// `None` if there was no old value or it cannot be correlated.
    value: Option<&'v Value>,
    /// Whether an ancestor is unchanged.
    is_unchanged: bool,
}

/// Rule evaluation state for one object: the shared cost budget and the errors.
struct RuleContext<'e> {
    scope: Scope<'static>,
    errors: &'e mut Vec<FieldError>,
}

impl ValueSchema for Constraints {
    fn format(&self) -> &str {
        self.format.map_or("", super::format::Format::name)
    }

    fn is_double(&self) -> bool {
        self.kind == Some(super::Type::Number)
    }

    fn member(&self, name: &str) -> Option<&dyn ValueSchema> {
        self.property(name).map(|inner| inner as &dyn ValueSchema)
    }

    fn additional(&self) -> Option<&dyn ValueSchema> {
        self.additional.as_deref().map(|inner| inner as &dyn ValueSchema)
    }

    fn item(&self) -> Option<&dyn ValueSchema> {
        self.items.as_deref().map(|inner| inner as &dyn ValueSchema)
    }
}

//! Validation of a CRD's CEL rules (`x-kubernetes-validations`) on write: rule fields, type checking and estimated
//! cost.
//!
//! Source: Kubernetes documentation, "Validation rules"; API reference, `ValidationRule`; the behaviour of the
//! reference server.

mod costs;
mod rule_fields;

use crate::cel::{BatchCompiler, Declarations, Declared, REQUEST_BYTES, Type};
use crate::common::check::{Errors, Path, flag, int, list, some, text};
use crate::field_error::FieldError;
use costs::{CostTotal, RULE_UNITS_MAX, exceeds};
use skiff_json::Value;

const RULES: &str = "x-kubernetes-validations";
const SELF: &str = "self";
const OLD: &str = "oldSelf";

/// Maximum total size of a CRD's rules. Parsing this much takes a third of a second.
const BYTES_MAX: usize = 256 << 10;

/// Maximum rule errors per schema. Further rules are not compiled.
const PROBLEMS_MAX: usize = 100;

/// Appends rule errors for schemas that are otherwise valid.
pub(super) fn check(errors: &mut Errors, schemas: &[(&Value, Path)]) {
    if !schemas.iter().any(|(schema, _)| has_rules(schema)) {
        return;
    }

    let size: usize = schemas.iter().map(|(schema, _)| rules_size(schema)).sum();
    if let Some((_, path)) = schemas.first().filter(|_| size > BYTES_MAX) {
        return errors.push(FieldError::too_long(path.child(RULES), BYTES_MAX));
    }

    let validated = BatchCompiler::enter(|compiler| {
        schemas.iter().flat_map(|(schema, path)| validate_schema(compiler, schema, path)).collect::<Errors>()
    });
    match validated {
        Ok(rule_errors) => errors.extend(rule_errors),
        Err(reason) => errors.extend(schemas.first().map(|(_, path)| FieldError::internal(path, reason))),
    }
}

fn validate_schema(compiler: &BatchCompiler, schema: &Value, path: &Path) -> Errors {
    let mut validator =
        RuleValidator { compiler, field_errors: Vec::new(), errors: Vec::new(), total: CostTotal::default() };
    validator.schema(
        schema,
        path,
        NodeContext { declared: None, cardinality: Some(1), uncorrelated: None, is_object: true },
    );
    let mut errors = [validator.field_errors, validator.errors].concat();
    errors.truncate(PROBLEMS_MAX);
    errors.extend(validator.total.errors(path));
    errors
}

/// The direct child schemas.
fn child_schemas(schema: &Value) -> impl Iterator<Item = &Value> {
    let properties = schema.get("properties").and_then(Value::as_object);
    let inner = ["items", "additionalProperties"].iter().filter_map(|key| schema.get(key));
    properties.into_iter().flat_map(|properties| properties.values()).chain(inner)
}

fn has_rules(schema: &Value) -> bool {
    !list(schema, RULES).is_empty() || child_schemas(schema).any(has_rules)
}

/// The total size of a schema's rule expressions.
fn rules_size(schema: &Value) -> usize {
    let lengths =
        list(schema, RULES).iter().map(|rule| text(rule, "rule").len() + text(rule, "messageExpression").len());
    lengths.sum::<usize>() + child_schemas(schema).map(rules_size).sum::<usize>()
}

/// The context of a schema node.
#[derive(Clone, Copy)]
struct NodeContext<'p> {
    /// The node's CEL type. `None` if no ancestor has a rule or the node is not visible to CEL.
    declared: Option<&'p Declared>,
    /// Maximum occurrences of this value in one object. `None` means limited only by request size.
    cardinality: Option<u64>,
    /// The enclosing list whose items cannot be correlated with their old values.
    uncorrelated: Option<&'p Path>,
    /// Whether the node has `apiVersion`, `kind` and `metadata`.
    is_object: bool,
}

struct RuleValidator<'r> {
    compiler: &'r BatchCompiler,
    /// Errors in rule fields. Rules of enclosing schemas are then not compiled.
    field_errors: Errors,
    errors: Errors,
    total: CostTotal,
}

impl RuleValidator<'_> {
    fn schema(&mut self, schema: &Value, path: &Path, context: NodeContext<'_>) {
        let rules = list(schema, RULES);
        let error_count = self.field_errors.len();
        let is_outermost = context.declared.is_none() && !rules.is_empty();
        let root_type = is_outermost.then(|| Declared::read(schema, context.is_object)).flatten();
        let context = NodeContext { declared: context.declared.or(root_type.as_ref()), ..context };
        self.check_children(schema, path, context);

        let rules_path = path.child(RULES);
        for (i, rule) in rules.iter().enumerate() {
            rule_fields::check(&mut self.field_errors, schema, rule, &rules_path.index(i));
        }
        if rules.is_empty() || self.field_errors.len() > error_count {
            return;
        }

        let Some(declared) = context.declared else {
            let reason = "internal error: failed to construct type information for x-kubernetes-validations rules: unable to convert structural schema to CEL declarations";
            return self.errors.push(FieldError::internal(rules_path, reason));
        };
        for (i, rule) in rules.iter().enumerate() {
            if self.errors.len() < PROBLEMS_MAX {
                self.rule(rule, &rules_path.index(i), declared, &context);
            }
        }
    }

    fn check_children(&mut self, schema: &Value, path: &Path, context: NodeContext<'_>) {
        let cardinality = context
            .cardinality
            .zip(max_children(schema))
            .map(|(occurrences, child_count)| occurrences.saturating_mul(child_count));
        let child_context = |schema: &Value, declared| NodeContext {
            declared,
            cardinality,
            is_object: flag(schema, "x-kubernetes-embedded-resource"),
            uncorrelated: context.uncorrelated,
        };

        if let Some(values) = some(schema, "additionalProperties").filter(|values| values.is_object()) {
            let declared = context.declared.and_then(Declared::inner);
            self.schema(values, &path.child("additionalProperties"), child_context(values, declared));
        }
        for (name, property) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
            let declared = context.declared.and_then(|declared| declared.property(name));
            self.schema(property, &path.child("properties").key(name), child_context(property, declared));
        }
        if let Some(items) = some(schema, "items") {
            let declared = context.declared.and_then(Declared::inner);
            let is_correlated = text(schema, "x-kubernetes-list-type") == "map";
            let uncorrelated = context.uncorrelated.or((!is_correlated).then_some(path));
            self.schema(items, &path.child("items"), NodeContext { uncorrelated, ..child_context(items, declared) });
        }
    }

    fn rule(&mut self, rule: &Value, path: &Path, declared: &Declared, context: &NodeContext<'_>) {
        let self_type = declared.kind();
        let old_type =
            if flag(rule, "optionalOldSelf") { Type::optional(self_type.clone()) } else { self_type.clone() };
        let declarations: Declarations<'_> = vec![(SELF.into(), self_type), (OLD.into(), old_type)];

        let analyzed = self.compiler.analyze(text(rule, "rule"), &declarations, declared);
        let error = match &analyzed {
            Err(reason) => Some(format!("compilation failed: {reason}")),
            Ok(analyzed) => (!matches!(analyzed.kind, Type::Bool | Type::Dyn))
                .then(|| "the rule must return true or false".to_string()),
        };
        let is_transition = match (error, analyzed) {
            (None, Ok(analyzed)) => {
                let occurrences = context.cardinality.unwrap_or(REQUEST_BYTES / (declared.bytes_min + 1));
                self.add_cost("estimated rule cost", path.child("rule"), analyzed.cost_max.saturating_mul(occurrences));
                self.message(rule, path, declared, &declarations);
                analyzed.mentions(OLD)
            }
            (error, _) => {
                let error = error.unwrap_or_default();
                self.errors.push(FieldError::invalid(path.child("rule"), rule_fields::shown(rule), error));
                false
            }
        };

        if is_transition && let Some(list_path) = context.uncorrelated {
            let list_path = String::from(list_path);
            let detail = format!(
                "oldSelf is unavailable below {list_path}, whose items have no keys to find their old values by"
            );
            self.errors.push(FieldError::invalid(path.child("rule"), text(rule, "rule"), detail));
        }
        if !is_transition && let Some(optional) = some(rule, "optionalOldSelf") {
            let detail = "applies only to a rule that uses oldSelf";
            self.errors.push(FieldError::invalid(path.child("optionalOldSelf"), optional.clone(), detail));
        }
    }

    /// Validates the rule's `messageExpression`.
    fn message(&mut self, rule: &Value, path: &Path, declared: &Declared, declarations: &Declarations<'_>) {
        let expression = text(rule, "messageExpression");
        let expression_path = path.child("messageExpression");
        if expression.is_empty() {
            return;
        }

        let error = match self.compiler.analyze(expression, declarations, declared) {
            Err(reason) => format!("messageExpression compilation failed: {reason}"),
            Ok(analyzed) if matches!(analyzed.kind, Type::String | Type::Dyn) => {
                return self.add_cost("estimated messageExpression cost", expression_path, analyzed.cost_max);
            }
            Ok(_) => "the expression must return a string".to_string(),
        };
        self.errors.push(FieldError::invalid(expression_path, rule_fields::shown(rule), error));
    }

    fn add_cost(&mut self, subject: &str, path: Path, cost: u64) {
        self.errors.extend(exceeds(subject, cost, RULE_UNITS_MAX).map(|reason| FieldError::forbidden(&path, reason)));
        self.total.add(path, cost);
    }
}

/// Maximum number of children that a schema allows, or `None` if it is unbounded.
fn max_children(schema: &Value) -> Option<u64> {
    let limit = |key: &str| int(schema, key).map(|max| u64::try_from(max).unwrap_or(0));
    match text(schema, "type") {
        "object" if some(schema, "additionalProperties").is_some() => limit("maxProperties"),
        "array" => limit("maxItems"),
        _ => Some(1),
    }
}

#[cfg(test)]
mod tests;

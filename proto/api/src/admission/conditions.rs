//! CEL `matchConditions` for webhooks and policies, compiled once and evaluated for each write.
//!
//! Source: Kubernetes documentation, "Matching requests: matchConditions".

use crate::cel::{
    Declarations, EvalResult, Program, Scope, UNITS, Untyped, authorizer_value, compile_typed, from_json,
    resource_check, webhook_declarations,
};
use skiff_json::Value;
use std::sync::Arc;

pub use crate::cel::{AccessCheck, AuthorizationDecision, Authorizer, Subject};

/// The cost budget for conditions, as upstream (`RuntimeCELCostBudgetMatchConditions`).
const CONDITIONS_UNITS: i64 = UNITS / 4;

/// The inputs of admission expressions for one write.
#[derive(Clone, Debug)]
pub struct AdmissionInput<'a> {
    /// Null for deletions.
    pub object: &'a Value,
    /// Null for creations.
    pub old: &'a Value,
    /// Built by [`super::review::ReviewRequest::variable`].
    pub request: &'a Value,
    pub authorizer: &'a Arc<dyn Authorizer>,
}

/// A reusable CEL scope for one write.
#[derive(Debug)]
pub struct AdmissionScope<'p>(pub(super) Scope<'p>);

impl AdmissionScope<'_> {
    pub fn of(input: &AdmissionInput<'_>) -> Self {
        let mut scope = Scope::new(UNITS);
        scope.set("object", from_json(input.object, &Untyped));
        scope.set("oldObject", from_json(input.old, &Untyped));
        scope.set("request", from_json(input.request, &Untyped));
        scope.set("authorizer", authorizer_value(input.authorizer));

        let text = |name: &str| input.request[name].as_str().unwrap_or_default().to_string();
        let resource = &input.request["requestResource"];
        let check = AccessCheck {
            group: resource["group"].as_str().unwrap_or_default().into(),
            resource: resource["resource"].as_str().unwrap_or_default().into(),
            subresource: text("requestSubResource"),
            namespace: text("namespace"),
            name: text("name"),
            ..AccessCheck::default()
        };
        scope.set("authorizer.requestResource", resource_check(input.authorizer, check));

        AdmissionScope(scope)
    }
}

/// Conditions that must all hold.
#[derive(Debug, Default)]
pub struct Conditions(Vec<Condition>);

#[derive(Debug)]
struct Condition {
    name: String,
    text: String,
    program: Result<Program, String>,
}

/// The result of evaluating match conditions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MatchOutcome {
    Matches,
    /// The named condition is false.
    NoMatch(String),
    /// No condition is false, but some failed, with this upstream-style message. The failure policy decides: `Fail`
    /// rejects the write, and `Ignore` treats it as no match.
    Error(String),
}

impl Conditions {
    /// Reads the `matchConditions` of a webhook.
    pub fn read(conditions: &[Value]) -> Conditions {
        Conditions::compile_with(conditions, &webhook_declarations())
    }

    /// Compiles conditions with a policy's variables.
    pub(super) fn compile_with(conditions: &[Value], declarations: &Declarations<'_>) -> Conditions {
        let text = |condition: &Value, key: &str| condition[key].as_str().unwrap_or_default().to_string();
        let compile = |condition: &Value| {
            let expression = text(condition, "expression");
            let program = compile_typed(&expression, declarations).map(|(program, _)| program);
            Condition { name: text(condition, "name"), program, text: expression }
        };
        Conditions(conditions.iter().map(compile).collect())
    }

    /// Whether there are no conditions.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn evaluate(&self, admission_scope: &mut AdmissionScope<'_>) -> MatchOutcome {
        if self.is_empty() {
            return MatchOutcome::Matches;
        }

        admission_scope.0.reset_budget(CONDITIONS_UNITS);
        let mut failures = Vec::new();
        for condition in &self.0 {
            match evaluate_expression(&condition.program, &condition.text, &admission_scope.0) {
                Ok(EvalResult::Bool(true)) => {}
                Ok(EvalResult::Bool(false)) => return MatchOutcome::NoMatch(condition.name.clone()),
                Ok(_) => failures.push(format!("expression '{}' must evaluate to bool", condition.text)),
                Err(reason) => failures.push(reason),
            }
            if admission_scope.0.budget().is_exhausted() {
                break;
            }
        }

        admission_scope.0.reset_budget(UNITS);
        match crate::status::aggregate(failures.into_iter()) {
            Some(message) => MatchOutcome::Error(message),
            None => MatchOutcome::Matches,
        }
    }
}

/// Evaluates an expression. Errors use upstream's wording.
pub(super) fn evaluate_expression(
    program: &Result<Program, String>,
    text: &str,
    scope: &Scope<'_>,
) -> Result<EvalResult, String> {
    let program = program.as_ref().map_err(|reason| format!("compilation error: compilation failed: {reason}"))?;
    program.run(scope).map_err(|reason| evaluation_error(text, reason))
}

/// Formats an evaluation error with its expression, unless the cost budget was exhausted.
pub(super) fn evaluation_error(text: &str, reason: String) -> String {
    if reason == crate::cel::BUDGET_EXHAUSTED {
        reason
    } else {
        format!("expression '{text}' resulted in error: {reason}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    /// Alice may read pods, the builder may create them, and anyone may call the health endpoint.
    #[derive(Debug)]
    struct Roles;

    impl Authorizer for Roles {
        fn authorize(&self, subject: &Subject, check: &AccessCheck) -> AuthorizationDecision {
            let action = match &check.path {
                Some(path) => format!("{} {path}", check.verb),
                None => format!("{} {}/{}", check.verb, check.resource, check.namespace),
            };
            let requester = match subject {
                Subject::Requester => "alice".to_string(),
                Subject::ServiceAccount { namespace, name } => format!("{namespace}:{name}"),
            };
            let is_allowed = matches!(
                (requester.as_str(), action.as_str()),
                (_, "get /healthz") | ("alice", "get pods/shop") | ("ci:builder", "create pods/shop")
            );
            AuthorizationDecision { is_allowed, reason: format!("{requester} wants to {action}") }
        }
    }

    fn evaluate(expressions: &[&str]) -> MatchOutcome {
        let object = json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": {"replicas": 3}});
        let request = json!({"name": "web", "namespace": "shop", "operation": "CREATE",
            "requestResource": {"group": "", "version": "v1", "resource": "pods"}, "userInfo": {"username": "alice", "groups": ["devs"]}});
        let authorizer: Arc<dyn Authorizer> = Arc::new(Roles);
        let input = AdmissionInput { object: &object, old: &Value::Null, request: &request, authorizer: &authorizer };
        let conditions: Vec<Value> =
            expressions.iter().zip('a'..).map(|(text, name)| json!({"name": name, "expression": text})).collect();
        Conditions::read(&conditions).evaluate(&mut AdmissionScope::of(&input))
    }

    #[test]
    fn all_conditions_must_hold() {
        let check = |expressions: &[&str], expected: MatchOutcome| {
            assert_eq!(evaluate(expressions), expected, "{expressions:?}")
        };

        check(&[], MatchOutcome::Matches);
        check(&["object.spec.replicas == 3", "oldObject == null"], MatchOutcome::Matches);
        check(&["'devs' in request.userInfo.groups && request.namespace == 'shop'"], MatchOutcome::Matches);
        check(&["!has(request.subResource)", "request.operation == 'DELETE'"], MatchOutcome::NoMatch("b".into()));

        // A false condition takes precedence over an error.
        check(&["object.none", "false"], MatchOutcome::NoMatch("b".into()));
        let message = "expression 'object.none == 1' resulted in error: no such key: none";
        check(&["object.none == 1", "true"], MatchOutcome::Error(message.into()));

        let combined_message =
            format!("[{message}, expression 'object.other == 1' resulted in error: no such key: other]");
        check(&["object.none == 1", "object.other == 1"], MatchOutcome::Error(combined_message));

        let undeclared = "compilation error: compilation failed: ERROR: <input>:1:1: undeclared reference to 'params' (in container '')\n | params.x\n | ^";
        check(&["params.x"], MatchOutcome::Error(undeclared.into()));
        assert!(matches!(evaluate(&["namespaceObject == null"]), MatchOutcome::Error(_)));
    }

    #[test]
    fn authorizer_is_available() {
        for expression in [
            "authorizer.group('').resource('pods').namespace('shop').check('get').allowed()",
            "!authorizer.group('').resource('pods').namespace('shop').check('create').allowed()",
            "authorizer.serviceAccount('ci', 'builder').group('').resource('pods').namespace('shop').check('create').allowed()",
            "authorizer.path('/healthz').check('get').allowed() && !authorizer.path('/metrics').check('get').allowed()",
            "authorizer.requestResource.check('get').allowed() && !authorizer.requestResource.check('delete').allowed()",
            "authorizer.requestResource.check('get').reason() == 'alice wants to get pods/shop'",
        ] {
            assert_eq!(evaluate(&[expression]), MatchOutcome::Matches, "{expression}");
        }

        let message =
            "expression 'authorizer.path('').check('get').allowed()' resulted in error: path must not be empty";
        assert_eq!(evaluate(&["authorizer.path('').check('get').allowed()"]), MatchOutcome::Error(message.into()));
    }
}

//! Match conditions: expressions that say whether a webhook or a policy is for a write, beside its rules. Read once, asked for each write.
//!
//! Source: Kubernetes documentation, "Matching requests: matchConditions".

use crate::cel::{Free, Names, Program, Said, Scope, UNITS, asker, of_json, of_webhook, resource_check, typed};
use serde_json::Value;
use std::sync::Arc;

pub use crate::cel::{Authorizer, Check, Ruling, Subject};

/// What the conditions may cost, as upstream (`RuntimeCELCostBudgetMatchConditions`).
const CONDITIONS_UNITS: i64 = UNITS / 4;

/// A write as expressions see it.
#[derive(Clone, Debug)]
pub struct Seen<'a> {
    /// Null for deletions.
    pub object: &'a Value,
    /// Null for creations.
    pub old: &'a Value,
    /// As [`super::request::request`] makes it.
    pub request: &'a Value,
    pub authorizer: &'a Arc<dyn Authorizer>,
}

/// What an expression may look at, of one write. It may be asked again and again.
#[derive(Debug)]
pub struct Sight<'p>(pub(super) Scope<'p>);

impl Sight<'_> {
    pub fn of(seen: &Seen<'_>) -> Self {
        let mut scope = Scope::new(UNITS);
        scope.set("object", of_json(seen.object, &Free));
        scope.set("oldObject", of_json(seen.old, &Free));
        scope.set("request", of_json(seen.request, &Free));
        scope.set("authorizer", asker(seen.authorizer));
        let text = |name: &str| seen.request[name].as_str().unwrap_or_default().to_string();
        let resource = &seen.request["requestResource"];
        let check = Check {
            group: resource["group"].as_str().unwrap_or_default().into(),
            resource: resource["resource"].as_str().unwrap_or_default().into(),
            subresource: text("requestSubResource"),
            namespace: text("namespace"),
            name: text("name"),
            ..Check::default()
        };
        scope.set("authorizer.requestResource", resource_check(seen.authorizer, check));
        Sight(scope)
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

/// What conditions say of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Matches,
    /// One does not hold: its name.
    Differs(String),
    /// None says no, but some could not be asked: why, in upstream's words. What follows is the matter of the failure policy: `Fail` refuses the write, `Ignore` goes
    /// on as if the conditions did not hold.
    Unclear(String),
}

impl Conditions {
    /// Reads the `matchConditions` of a webhook.
    pub fn read(conditions: &[Value]) -> Conditions {
        Conditions::over(conditions, &of_webhook())
    }

    /// The same, over the names that a policy has.
    pub(super) fn over(conditions: &[Value], names: &Names<'_>) -> Conditions {
        let text = |condition: &Value, key: &str| condition[key].as_str().unwrap_or_default().to_string();
        let one = |condition: &Value| {
            let expression = text(condition, "expression");
            let program = typed(&expression, names).map(|(program, _)| program);
            Condition { name: text(condition, "name"), program, text: expression }
        };
        Conditions(conditions.iter().map(one).collect())
    }

    /// Whether there is nothing to ask.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn judge(&self, sight: &mut Sight<'_>) -> Outcome {
        if self.is_empty() {
            return Outcome::Matches;
        }
        sight.0.grant(CONDITIONS_UNITS);
        let mut failures = Vec::new();
        for condition in &self.0 {
            match evaluated(&condition.program, &condition.text, &sight.0) {
                Ok(Said::Bool(true)) => {}
                Ok(Said::Bool(false)) => return Outcome::Differs(condition.name.clone()),
                Ok(_) => failures.push(format!("expression '{}' must evaluate to bool", condition.text)),
                Err(why) => failures.push(why),
            }
            if sight.0.budget().is_spent() {
                break;
            }
        }
        sight.0.grant(UNITS);
        match crate::status::aggregate(failures.into_iter()) {
            Some(all) => Outcome::Unclear(all),
            None => Outcome::Matches,
        }
    }
}

/// What an expression says, or why it says nothing, in upstream's words.
pub(super) fn evaluated(program: &Result<Program, String>, text: &str, scope: &Scope<'_>) -> Result<Said, String> {
    let program = program.as_ref().map_err(|why| format!("compilation error: compilation failed: {why}"))?;
    program.run(scope).map_err(|why| failed(text, why))
}

/// How a failure is told: with the expression, but for one that says that no more is asked.
pub(super) fn failed(text: &str, why: String) -> String {
    if why == crate::cel::SPENT { why } else { format!("expression '{text}' resulted in error: {why}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Alice may read pods, the builder may make them, and anybody may ask for health.
    #[derive(Debug)]
    struct Roles;

    impl Authorizer for Roles {
        fn rule(&self, subject: &Subject, check: &Check) -> Ruling {
            let what = match &check.path {
                Some(path) => format!("{} {path}", check.verb),
                None => format!("{} {}/{}", check.verb, check.resource, check.namespace),
            };
            let who = match subject {
                Subject::Requester => "alice".to_string(),
                Subject::ServiceAccount { namespace, name } => format!("{namespace}:{name}"),
            };
            let is_allowed = matches!(
                (who.as_str(), what.as_str()),
                (_, "get /healthz") | ("alice", "get pods/shop") | ("ci:builder", "create pods/shop")
            );
            Ruling { is_allowed, reason: format!("{who} wants to {what}") }
        }
    }

    fn judge(expressions: &[&str]) -> Outcome {
        let object = json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": {"replicas": 3}});
        let request = json!({"name": "web", "namespace": "shop", "operation": "CREATE",
            "requestResource": {"group": "", "version": "v1", "resource": "pods"}, "userInfo": {"username": "alice", "groups": ["devs"]}});
        let authorizer: Arc<dyn Authorizer> = Arc::new(Roles);
        let seen = Seen { object: &object, old: &Value::Null, request: &request, authorizer: &authorizer };
        let conditions: Vec<Value> =
            expressions.iter().zip('a'..).map(|(text, name)| json!({"name": name, "expression": text})).collect();
        Conditions::read(&conditions).judge(&mut Sight::of(&seen))
    }

    #[test]
    fn all_conditions_must_hold() {
        let check = |expressions: &[&str], expect: Outcome| assert_eq!(judge(expressions), expect, "{expressions:?}");
        check(&[], Outcome::Matches);
        check(&["object.spec.replicas == 3", "oldObject == null"], Outcome::Matches);
        check(&["'devs' in request.userInfo.groups && request.namespace == 'shop'"], Outcome::Matches);
        check(&["!has(request.subResource)", "request.operation == 'DELETE'"], Outcome::Differs("b".into()));
        // A plain no counts more than what could not be asked.
        check(&["object.none", "false"], Outcome::Differs("b".into()));
        let told = "expression 'object.none == 1' resulted in error: no such key: none";
        check(&["object.none == 1", "true"], Outcome::Unclear(told.into()));
        let both = format!("[{told}, expression 'object.other == 1' resulted in error: no such key: other]");
        check(&["object.none == 1", "object.other == 1"], Outcome::Unclear(both));
        let undeclared = "compilation error: compilation failed: ERROR: <input>:1:1: undeclared reference to 'params' (in container '')\n | params.x\n | ^";
        check(&["params.x"], Outcome::Unclear(undeclared.into()));
        assert!(matches!(judge(&["namespaceObject == null"]), Outcome::Unclear(_)));
    }

    #[test]
    fn rights_can_be_asked_for() {
        for expression in [
            "authorizer.group('').resource('pods').namespace('shop').check('get').allowed()",
            "!authorizer.group('').resource('pods').namespace('shop').check('create').allowed()",
            "authorizer.serviceAccount('ci', 'builder').group('').resource('pods').namespace('shop').check('create').allowed()",
            "authorizer.path('/healthz').check('get').allowed() && !authorizer.path('/metrics').check('get').allowed()",
            "authorizer.requestResource.check('get').allowed() && !authorizer.requestResource.check('delete').allowed()",
            "authorizer.requestResource.check('get').reason() == 'alice wants to get pods/shop'",
        ] {
            assert_eq!(judge(&[expression]), Outcome::Matches, "{expression}");
        }
        let told = "expression 'authorizer.path('').check('get').allowed()' resulted in error: path must not be empty";
        assert_eq!(judge(&["authorizer.path('').check('get').allowed()"]), Outcome::Unclear(told.into()));
    }
}

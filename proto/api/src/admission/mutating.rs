//! MutatingAdmissionPolicy evaluation.
//!
//! Source: Kubernetes documentation, "Mutating Admission Policy".

use super::conditions::{AdmissionScope, evaluation_error};
use super::policies::PolicyCommon;
use crate::cel::{Program, Untyped, from_json, to_json};
use crate::registry::Kind;
use crate::{apply, patch};
use skiff_json::Value;
use skiff_types::meta;

/// A compiled mutating policy.
#[derive(Debug)]
pub struct MutatingPolicy {
    pub head: PolicyCommon,
    /// Whether it runs again after later mutations (`reinvocationPolicy`).
    pub is_reinvoked: bool,
    mutations: Vec<Mutation>,
}

#[derive(Debug)]
struct Mutation {
    text: String,
    program: Result<Program, String>,
    is_patch: bool,
}

impl MutatingPolicy {
    pub fn read(policy: &Value) -> MutatingPolicy {
        let head = PolicyCommon::read(policy);
        let read_mutation = |mutation: &Value| {
            let is_patch = meta::str_at(mutation, &["patchType"]) == "JSONPatch";
            let field = if is_patch { "jsonPatch" } else { "applyConfiguration" };
            let text = meta::str_at(mutation, &[field, "expression"]).to_string();
            Mutation { program: head.compile(&text), text, is_patch }
        };

        let mutations = meta::list_at(policy, &["spec", "mutations"]).iter().map(read_mutation).collect();
        let is_reinvoked = meta::str_at(policy, &["spec", "reinvocationPolicy"]) == "IfNeeded";
        MutatingPolicy { head, is_reinvoked, mutations }
    }

    /// Mutates the object, given one parameter and the namespace, each null if absent. `complete` restores types and
    /// defaults after each mutation.
    ///
    /// # Errors
    /// A mutation failed. Earlier mutations remain applied.
    pub fn mutate<'p>(
        &'p self,
        scope: &mut AdmissionScope<'p>,
        (param, namespace): (&Value, &Value),
        kind: &Kind,
        object: &mut Value,
        complete: &dyn Fn(&mut Value) -> Result<(), String>,
    ) -> Result<(), String> {
        self.head.enter(scope, param, namespace);
        if !self.head.applies(scope)? {
            return Ok(());
        }

        let mut first_error = None;
        for mutation in &self.mutations {
            let mutated = mutation.mutated_object(scope, kind, object).and_then(|mut mutated| {
                complete(&mut mutated)?;
                Ok(mutated)
            });
            match mutated {
                Ok(mutated) if mutated == *object => {}
                Ok(mutated) => {
                    *object = mutated;
                    scope.0.set("object", from_json(object, &Untyped));
                    scope.0.invalidate_variables();
                }
                Err(reason) => first_error = first_error.or(Some(reason)),
            }
        }

        first_error.map_or(Ok(()), Err)
    }
}

impl Mutation {
    fn mutated_object(&self, scope: &AdmissionScope<'_>, kind: &Kind, object: &Value) -> Result<Value, String> {
        let program = self.program.as_ref().map_err(|reason| format!("compilation failed: {reason}"))?;
        let result = program.evaluate(&scope.0, |value| {
            let type_name = value.get_type().name().to_string();
            Ok((type_name, mismatches(value), to_json(value)?))
        });
        let (type_name, mismatches, result) = result.map_err(|reason| evaluation_error(&self.text, reason))?;
        if let Some(reason) = crate::status::aggregate(mismatches.into_iter()) {
            return Err(format!("type mismatch: {reason}"));
        }

        if self.is_patch {
            return apply_patch(object, result);
        }

        if type_name != "Object" {
            return Err(format!("must evaluate to Object but got {type_name}"));
        }
        let Some(schema) = kind.schema() else { return Err(format!("{} has no schema to apply by", kind.kind)) };
        apply::merge(schema, object, &result).map_err(|reason| format!("error applying patch: {reason}"))
    }
}

/// Finds nested objects whose type name does not match their path: `Object.spec{selector: Object.spec.wrong{}}`.
fn mismatches(value: &dyn crate::cel::Val) -> Vec<String> {
    let mut errors = Vec::new();
    crate::cel::visit_typed_objects(value, &mut |path, name| {
        if path != name {
            let reason = format!("the type at this place is {path:?}, not {name:?}");
            errors.push(reason);
        }
    });
    errors
}

fn apply_patch(object: &Value, steps: Value) -> Result<Value, String> {
    let Value::Array(steps) = steps else {
        return Err("the expression of a JSON patch must return a list".into());
    };
    let apply = |steps: &[Value]| {
        let bytes = skiff_json::to_vec(steps).map_err(|error| error.to_string())?;
        patch::json_patch(object, &bytes).map_err(|status| format!("JSON Patch: {}", status.message))
    };
    apply(&steps).or_else(|reason| {
        // Find the first failing operation by binary search.
        let mut applied_len = 0;
        let mut failing_len = steps.len();
        while failing_len - applied_len > 1 {
            let middle = usize::midpoint(applied_len, failing_len);
            if apply(&steps[..middle]).is_ok() {
                applied_len = middle;
            } else {
                failing_len = middle;
            }
        }

        // A failed `test` operation makes the patch a no-op.
        if steps.get(applied_len).is_some_and(|step| step["op"] == "test") { Ok(object.clone()) } else { Err(reason) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn json_patch_is_atomic() {
        let object = json!({"data": {"a": "1"}});
        let check = |steps: Value, expected: Result<Value, &str>| match (apply_patch(&object, steps.clone()), expected)
        {
            (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{steps}"),
            (Err(found), Err(expected)) => assert!(found.contains(expected), "{steps}: {found}"),
            (found, _) => panic!("{steps}: {found:?}"),
        };

        let add = json!({"op": "add", "path": "/data/b", "value": "2"});
        let test = |value: &str| json!({"op": "test", "path": "/data/a", "value": value});
        check(json!([]), Ok(object.clone()));
        check(json!([test("1"), add]), Ok(json!({"data": {"a": "1", "b": "2"}})));
        check(json!([add, test("2"), add]), Ok(object.clone()));
        check(json!([add, {"op": "remove", "path": "/none"}, test("1")]), Err("JSON Patch: "));
        check(json!({}), Err("must return a list"));

        let double = |n: usize| json!({"op": "copy", "from": "/data", "path": format!("/data/c{n}")});
        check((0..60).map(double).collect(), Err("the copy operations of a JSON patch"));
    }
}

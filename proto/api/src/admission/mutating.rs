//! A MutatingAdmissionPolicy: what it makes of an object that is written.
//!
//! Source: Kubernetes documentation, "Mutating Admission Policy".

use super::conditions::{Sight, failed};
use super::policies::Head;
use crate::cel::{Free, Program, of_json, to_json};
use crate::kinds::Kind;
use crate::{apply, meta, patch};
use serde_json::Value;

/// A policy whose expressions are read.
#[derive(Debug)]
pub struct Mutating {
    pub head: Head,
    /// Whether it is asked again when others changed the object after it (`reinvocationPolicy`).
    pub is_reinvoked: bool,
    mutations: Vec<Mutation>,
}

#[derive(Debug)]
struct Mutation {
    text: String,
    program: Result<Program, String>,
    is_patch: bool,
}

impl Mutating {
    pub fn read(policy: &Value) -> Mutating {
        let head = Head::read(policy);
        let one = |mutation: &Value| {
            let is_patch = meta::str_at(mutation, &["patchType"]) == "JSONPatch";
            let part = if is_patch { "jsonPatch" } else { "applyConfiguration" };
            let text = meta::str_at(mutation, &[part, "expression"]).to_string();
            Mutation { program: head.compile(&text), text, is_patch }
        };
        let mutations = meta::list_at(policy, &["spec", "mutations"]).iter().map(one).collect();
        let is_reinvoked = meta::str_at(policy, &["spec", "reinvocationPolicy"]) == "IfNeeded";
        Mutating { head, is_reinvoked, mutations }
    }

    /// Changes the object with one parameter, in its namespace; each is null where there is none. `complete` makes what a mutation left whole again: types, defaults.
    ///
    /// # Errors
    /// A mutation could not be made, in upstream's words; those before it stay.
    pub fn mutate<'p>(
        &'p self,
        sight: &mut Sight<'p>,
        (param, namespace): (&Value, &Value),
        kind: &Kind,
        object: &mut Value,
        complete: &dyn Fn(&mut Value) -> Result<(), String>,
    ) -> Result<(), String> {
        self.head.enter(sight, param, namespace);
        if !self.head.applies(sight)? {
            return Ok(());
        }
        let mut first = None;
        for mutation in &self.mutations {
            let changed = mutation.changed(sight, kind, object).and_then(|mut changed| {
                complete(&mut changed)?;
                Ok(changed)
            });
            match changed {
                Ok(changed) if changed == *object => {}
                Ok(changed) => {
                    *object = changed;
                    sight.0.set("object", of_json(object, &Free));
                    sight.0.forget();
                }
                Err(why) => first = first.or(Some(why)),
            }
        }
        first.map_or(Ok(()), Err)
    }
}

impl Mutation {
    fn changed(&self, sight: &Sight<'_>, kind: &Kind, object: &Value) -> Result<Value, String> {
        let program = self.program.as_ref().map_err(|why| format!("compilation failed: {why}"))?;
        let made = program.ask(&sight.0, |value| {
            let names = value.get_type().name().to_string();
            Ok((names, mismatches(value), to_json(value)?))
        });
        let (name, mismatches, made) = made.map_err(|why| failed(&self.text, why))?;
        if let Some(why) = crate::status::aggregate(mismatches.into_iter()) {
            return Err(format!("type mismatch: {why}"));
        }
        if self.is_patch {
            return patched(object, made);
        }
        if name != "Object" {
            return Err(format!("must evaluate to Object but got {name}"));
        }
        let Some(schema) = kind.schema() else { return Err(format!("{} has no schema to apply by", kind.kind)) };
        apply::merge(schema, object, &made).map_err(|why| format!("error applying patch: {why}"))
    }
}

/// Parts of an object that do not stand where their names say: `Object.spec{selector: Object.spec.wrong{}}`.
fn mismatches(value: &dyn crate::cel::Val) -> Vec<String> {
    let mut found = Vec::new();
    crate::cel::named_parts(value, &mut |path, name| {
        if path != name {
            let why = format!(
                "unexpected type name {name:?}, expected {path:?}, which matches field name path from root Object type"
            );
            found.push(why);
        }
    });
    found
}

fn patched(object: &Value, steps: Value) -> Result<Value, String> {
    let Value::Array(steps) = steps else {
        return Err("type mismatch: JSONPatchType.expression should evaluate to array".into());
    };
    let apply = |steps: &[Value]| {
        let bytes = serde_json::to_vec(steps).map_err(|error| error.to_string())?;
        patch::json_patch(object, &bytes).map_err(|status| format!("JSON Patch: {}", status.message))
    };
    apply(&steps).or_else(|why| {
        let (mut good, mut bad) = (0, steps.len());
        while bad - good > 1 {
            let middle = usize::midpoint(good, bad);
            *(if apply(&steps[..middle]).is_ok() { &mut good } else { &mut bad }) = middle;
        }
        // A test that fails means that there is nothing to do.
        if steps.get(good).is_some_and(|step| step["op"] == "test") { Ok(object.clone()) } else { Err(why) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn steps_are_carried_out_together_or_not_at_all() {
        let object = json!({"data": {"a": "1"}});
        let check = |steps: Value, expect: Result<Value, &str>| match (patched(&object, steps.clone()), expect) {
            (Ok(found), Ok(expect)) => assert_eq!(found, expect, "{steps}"),
            (Err(found), Err(expect)) => assert!(found.contains(expect), "{steps}: {found}"),
            (found, _) => panic!("{steps}: {found:?}"),
        };
        let add = json!({"op": "add", "path": "/data/b", "value": "2"});
        let test = |value: &str| json!({"op": "test", "path": "/data/a", "value": value});
        check(json!([]), Ok(object.clone()));
        check(json!([test("1"), add]), Ok(json!({"data": {"a": "1", "b": "2"}})));
        check(json!([add, test("2"), add]), Ok(object.clone()));
        check(json!([add, {"op": "remove", "path": "/none"}, test("1")]), Err("JSON Patch: "));
        check(json!({}), Err("should evaluate to array"));
        let double = |n: usize| json!({"op": "copy", "from": "/data", "path": format!("/data/c{n}")});
        check((0..60).map(double).collect(), Err("the copies of a JSON patch"));
    }
}

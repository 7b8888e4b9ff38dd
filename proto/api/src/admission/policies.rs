//! What both kinds of admission policies share: which writes they are for, their parameters, their variables, and the bindings that put them into force.
//!
//! Source: Kubernetes API reference, `ValidatingAdmissionPolicy`, `MutatingAdmissionPolicy` and their bindings.

use super::conditions::{Conditions, Outcome, Seen, Sight};
use super::matching::{Asked, covered, is_everything, selects};
use crate::cel::{Free, Names, Program, Type, add_variable, of_json, of_write, typed};
use crate::kinds::{Kind, Registry};
use crate::meta;
use serde_json::Value;
use std::sync::Arc;

/// Which writes a policy or a binding is for (`MatchResources`).
#[derive(Debug, Clone, Default)]
pub struct Matches(Value);

impl Matches {
    /// The kind in whose form the write is shown, if it is one of them. `namespace` is the one whose labels count: that of the
    /// object, or the object itself where it is one; null for all else.
    pub fn find(&self, asked: &Asked<'_>, kinds: &Registry, seen: &Seen<'_>, namespace: &Value) -> Option<Arc<Kind>> {
        let Matches(resources) = self;
        if !namespace.is_null() && !selects(&resources["namespaceSelector"], namespace) {
            return None;
        }
        let selector = &resources["objectSelector"];
        let is_selected = |object: &Value| !object.is_null() && selects(selector, object);
        if !is_everything(selector) && !is_selected(seen.object) && !is_selected(seen.old) {
            return None;
        }
        let policy = meta::str_at(resources, &["matchPolicy"]);
        if covered(meta::list_at(resources, &["excludeResourceRules"]), policy, asked, kinds).is_some() {
            return None;
        }
        match meta::list_at(resources, &["resourceRules"]) {
            [] => Some(asked.kind.clone()),
            rules => covered(rules, policy, asked, kinds),
        }
    }
}

/// The kind that parameters are of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParamKind {
    pub api_version: String,
    pub kind: String,
}

/// What is the same in every policy.
#[derive(Debug)]
pub struct Head {
    pub name: String,
    pub matches: Matches,
    pub params: Option<ParamKind>,
    /// Whether what cannot be judged is refused (`failurePolicy`).
    pub fails: bool,
    pub(super) conditions: Conditions,
    variables: Vec<(String, Result<Program, String>)>,
    names: Names<'static>,
}

impl Head {
    pub(super) fn read(policy: &Value) -> Head {
        let spec = &policy["spec"];
        let text = |value: &Value, key: &str| value[key].as_str().unwrap_or_default().to_string();
        let params = spec["paramKind"].is_object().then(|| ParamKind {
            api_version: text(&spec["paramKind"], "apiVersion"),
            kind: text(&spec["paramKind"], "kind"),
        });
        let mut names = of_write();
        names.extend(params.as_ref().map(|_| ("params".to_string(), Type::Dyn)));
        let conditions = Conditions::over(meta::list_at(spec, &["matchConditions"]), &names);
        let mut variables = Vec::new();
        for one in meta::list_at(spec, &["variables"]) {
            let (name, expression) = (text(one, "name"), text(one, "expression"));
            variables.push((name.clone(), typed(&expression, &names).map(|(program, _)| program)));
            add_variable(&mut names, &name, &expression);
        }
        Head {
            name: meta::name(policy).to_string(),
            matches: Matches(spec["matchConstraints"].clone()),
            fails: text(spec, "failurePolicy") != "Ignore",
            conditions,
            variables,
            params,
            names,
        }
    }

    pub(super) fn compile(&self, text: &str) -> Result<Program, String> {
        typed(text, &self.names).map(|(program, _)| program)
    }

    /// Lets the expressions of this policy see a write: with its parameter and namespace, null where there are none.
    pub(super) fn enter<'p>(&'p self, sight: &mut Sight<'p>, param: &Value, namespace: &Value) {
        let scope = &mut sight.0;
        scope.set("params", of_json(param, &Free));
        scope.set("namespaceObject", of_json(namespace, &Free));
        scope.leave();
        self.variables.iter().for_each(|(name, program)| scope.define(name, program));
    }

    /// Whether the conditions hold; an error where that cannot be said and counts.
    pub(super) fn applies(&self, sight: &mut Sight<'_>) -> Result<bool, String> {
        match self.conditions.judge(sight) {
            Outcome::Matches => Ok(true),
            Outcome::Unclear(why) if self.fails => Err(why),
            Outcome::Differs(_) | Outcome::Unclear(_) => Ok(false),
        }
    }
}

/// What puts a policy into force.
#[derive(Debug, Clone)]
pub struct Binding {
    pub name: String,
    pub policy: String,
    pub matches: Matches,
    pub params: Option<ParamRef>,
    /// What follows from a failed validation: `Deny`, `Warn`, `Audit`.
    pub actions: Vec<String>,
}

/// The parameters that a binding names.
#[derive(Debug, Clone)]
pub struct ParamRef {
    /// Empty where they are selected by labels.
    pub name: String,
    /// Empty for the namespace of the object that is judged.
    pub namespace: String,
    selector: Value,
    /// Whether a write is refused where there is none (`parameterNotFoundAction`).
    pub is_needed: bool,
}

impl ParamRef {
    /// Whether an object is one of the parameters that are selected by labels.
    pub fn selects(&self, object: &Value) -> bool {
        selects(&self.selector, object)
    }
}

impl Binding {
    pub fn read(binding: &Value) -> Binding {
        let spec = &binding["spec"];
        let text = |value: &Value, key: &str| value[key].as_str().unwrap_or_default().to_string();
        let param = &spec["paramRef"];
        Binding {
            name: meta::name(binding).to_string(),
            policy: text(spec, "policyName"),
            matches: Matches(spec["matchResources"].clone()),
            params: param.is_object().then(|| ParamRef {
                name: text(param, "name"),
                namespace: text(param, "namespace"),
                selector: param["selector"].clone(),
                is_needed: text(param, "parameterNotFoundAction") == "Deny",
            }),
            actions: meta::list_at(spec, &["validationActions"])
                .iter()
                .filter_map(|a| Some(a.as_str()?.to_string()))
                .collect(),
        }
    }
}

/// A namespace as expressions see it: without who owns which of its fields.
pub fn namespace_object(namespace: &Value) -> Value {
    let mut out = namespace.clone();
    for key in ["managedFields", "ownerReferences", "selfLink"] {
        meta::unset(&mut out, key);
    }
    out
}

//! Parts shared by validating and mutating admission policies: matching, parameters, variables and bindings.
//!
//! Source: Kubernetes API reference, `ValidatingAdmissionPolicy`, `MutatingAdmissionPolicy` and their bindings.

use super::conditions::{AdmissionInput, AdmissionScope, Conditions, MatchOutcome};
use super::matching::{AdmissionAttributes, is_everything, matching_kind, selects};
use crate::cel::{Declarations, Program, Type, Untyped, add_variable, compile_typed, from_json, policy_declarations};
use crate::registry::{Kind, Registry};
use skiff_json::Value;
use skiff_types::meta;
use std::sync::Arc;

/// The `MatchResources` of a policy or binding.
#[derive(Debug, Clone, Default)]
pub struct MatchResources(Value);

impl MatchResources {
    /// The kind in which to present the write, if it matches. `namespace` supplies the labels: the object's namespace,
    /// the object itself for a Namespace, and otherwise null.
    pub fn find(
        &self,
        attributes: &AdmissionAttributes<'_>,
        kinds: &Registry,
        input: &AdmissionInput<'_>,
        namespace: &Value,
    ) -> Option<Arc<Kind>> {
        let MatchResources(resources) = self;
        if !namespace.is_null() && !selects(&resources["namespaceSelector"], namespace) {
            return None;
        }

        let selector = &resources["objectSelector"];
        let is_selected = |object: &Value| object.get("metadata").is_some() && selects(selector, object);
        if !is_everything(selector) && !is_selected(input.object) && !is_selected(input.old) {
            return None;
        }

        let policy = meta::str_at(resources, &["matchPolicy"]);
        if matching_kind(meta::list_at(resources, &["excludeResourceRules"]), policy, attributes, kinds).is_some() {
            return None;
        }

        match meta::list_at(resources, &["resourceRules"]) {
            [] => Some(attributes.kind.clone()),
            rules => matching_kind(rules, policy, attributes, kinds),
        }
    }
}

/// The kind of a policy's parameter objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParamKind {
    pub api_version: String,
    pub kind: String,
}

/// The fields common to all policies.
#[derive(Debug)]
pub struct PolicyCommon {
    pub name: String,
    pub matches: MatchResources,
    pub params: Option<ParamKind>,
    /// Whether evaluation errors reject the request (`failurePolicy`).
    pub fails_closed: bool,
    pub(super) conditions: Conditions,
    variables: Vec<(String, Result<Program, String>)>,
    declarations: Declarations<'static>,
}

impl PolicyCommon {
    pub(super) fn read(policy: &Value) -> PolicyCommon {
        let spec = &policy["spec"];
        let text = |value: &Value, key: &str| value[key].as_str().unwrap_or_default().to_string();
        let params = spec["paramKind"].is_object().then(|| ParamKind {
            api_version: text(&spec["paramKind"], "apiVersion"),
            kind: text(&spec["paramKind"], "kind"),
        });

        let mut declarations = policy_declarations();
        declarations.extend(params.as_ref().map(|_| ("params".to_string(), Type::Dyn)));
        let conditions = Conditions::compile_with(meta::list_at(spec, &["matchConditions"]), &declarations);

        let mut variables = Vec::new();
        for variable in meta::list_at(spec, &["variables"]) {
            let name = text(variable, "name");
            let expression = text(variable, "expression");
            variables.push((name.clone(), compile_typed(&expression, &declarations).map(|(program, _)| program)));
            add_variable(&mut declarations, &name, &expression);
        }

        PolicyCommon {
            name: meta::name(policy).to_string(),
            matches: MatchResources(spec["matchConstraints"].clone()),
            fails_closed: text(spec, "failurePolicy") != "Ignore",
            conditions,
            variables,
            params,
            declarations,
        }
    }

    pub(super) fn compile(&self, text: &str) -> Result<Program, String> {
        compile_typed(text, &self.declarations).map(|(program, _)| program)
    }

    /// Binds this policy's variables, parameter and namespace in the scope. Absent ones are null.
    pub(super) fn enter<'p>(&'p self, admission_scope: &mut AdmissionScope<'p>, param: &Value, namespace: &Value) {
        let scope = &mut admission_scope.0;
        scope.set("params", from_json(param, &Untyped));
        scope.set("namespaceObject", from_json(namespace, &Untyped));
        scope.clear_variables();
        for (name, program) in &self.variables {
            scope.define(name, program);
        }
    }

    /// Whether the match conditions hold. Errors are returned only under `failurePolicy: Fail`.
    pub(super) fn applies(&self, admission_scope: &mut AdmissionScope<'_>) -> Result<bool, String> {
        match self.conditions.evaluate(admission_scope) {
            MatchOutcome::Matches => Ok(true),
            MatchOutcome::Error(reason) if self.fails_closed => Err(reason),
            MatchOutcome::NoMatch(_) | MatchOutcome::Error(_) => Ok(false),
        }
    }
}

/// A policy binding.
#[derive(Debug, Clone)]
pub struct Binding {
    pub name: String,
    pub policy: String,
    pub matches: MatchResources,
    pub params: Option<ParamRef>,
    /// The actions for a failed validation: `Deny`, `Warn`, `Audit`.
    pub actions: Vec<String>,
}

/// The parameters that a binding names.
#[derive(Debug, Clone)]
pub struct ParamRef {
    /// Empty if parameters are selected by labels.
    pub name: String,
    /// Empty means the namespace of the admitted object.
    pub namespace: String,
    selector: Value,
    /// Whether a missing parameter rejects the write (`parameterNotFoundAction`).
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
        let params = param.is_object().then(|| ParamRef {
            name: text(param, "name"),
            namespace: text(param, "namespace"),
            selector: param["selector"].clone(),
            is_needed: text(param, "parameterNotFoundAction") == "Deny",
        });
        let actions = meta::list_at(spec, &["validationActions"]).iter().filter_map(Value::as_str);

        Binding {
            name: meta::name(binding).to_string(),
            policy: text(spec, "policyName"),
            matches: MatchResources(spec["matchResources"].clone()),
            params,
            actions: actions.map(String::from).collect(),
        }
    }
}

/// A namespace as exposed to expressions, without `managedFields`, `ownerReferences` and `selfLink`.
pub fn namespace_object(namespace: &Value) -> Value {
    let mut object = namespace.clone();
    for key in ["managedFields", "ownerReferences", "selfLink"] {
        meta::unset(&mut object, key);
    }
    object
}

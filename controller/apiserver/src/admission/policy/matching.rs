//! Matches a write request against CEL admission policies and their bindings, and resolves the API version and
//! parameters for each.

use super::authorizer::RbacAuthorizer;
use super::cache::BoundPolicy;
use super::params;
use super::params::ParamError;
use super::versioned::VersionedObject;
use crate::admission::AdmissionChain;
use crate::admission::{Admission, Operation};
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::admission::conditions::{AdmissionInput, Authorizer};
use skiff_api::admission::matching::AdmissionAttributes;
use skiff_api::admission::policies::{Binding, PolicyCommon, namespace_object};
use skiff_api::admission::request::{AdmissionRequest, request};
use skiff_api::kinds::Registry;
use skiff_api::status::Status;
use skiff_api::{Kind, meta};
use skiff_json::{Value, json};
use std::sync::Arc;

/// The name of the written object. It may be empty for a new one.
pub(super) fn name_of(admission: &Admission<'_>, object: &Value) -> String {
    match admission.call.name() {
        "" => meta::name(object).to_string(),
        name => name.to_string(),
    }
}

/// The attributes of a write that policies can inspect, other than the object.
pub struct PolicyRequest {
    pub kind: Arc<Kind>,
    pub name: String,
    /// The object's namespace; null for a cluster-scoped object, including a Namespace.
    pub namespace: Value,
    is_namespace: bool,
    operation: &'static str,
    subresource: String,
    in_namespace: String,
    old: Value,
    user: Value,
    is_dry_run: bool,
    options: Value,
    kinds: Arc<Registry>,
    authorizer: Arc<dyn Authorizer>,
}

impl PolicyRequest {
    /// Returns `None` for requests that are exempt from all policies.
    pub async fn of(admission: &Admission<'_>, object: &Value) -> Result<Option<PolicyRequest>, Status> {
        let Admission { chain, call, operation, old } = admission;
        let (operation, options) = match operation {
            Operation::Create => ("CREATE", "CreateOptions"),
            Operation::Update => ("UPDATE", "UpdateOptions"),
            Operation::Delete => ("DELETE", "DeleteOptions"),
            // For a stream, the options are the object.
            Operation::Connect => ("CONNECT", ""),
        };
        let name = super::name_of(admission, object);
        let is_namespace = call.kind.is("", "Namespace");
        let in_namespace = if is_namespace { name.clone() } else { call.key_namespace().to_string() };
        let namespace = match in_namespace.as_str() {
            "" => Value::Null,
            _ if is_namespace => Value::Null,
            name => {
                let key = keys::object_of("", "namespaces", "", name);
                let found = chain.context.read_key(&key, Consistency::Local).await?;
                found.map_or(Value::Null, |found| namespace_object(&found.decode()))
            }
        };
        let roles = RbacAuthorizer { roles: chain.authorizer.policy.clone(), user: call.user.clone() };
        let write = PolicyRequest {
            kind: call.kind.clone(),
            name,
            namespace,
            is_namespace,
            operation,
            subresource: call.info.subresource.clone(),
            in_namespace,
            old: old.cloned().unwrap_or(Value::Null),
            user: call.user.to_value(),
            is_dry_run: call.dry_run(),
            options: match options {
                "" => Value::Null,
                kind => json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"}),
            },
            kinds: call.kinds.clone(),
            authorizer: Arc::new(roles),
        };
        Ok(Some(write).filter(|write| !write.attributes().is_exempt()))
    }

    fn attributes(&self) -> AdmissionAttributes<'_> {
        AdmissionAttributes {
            operation: self.operation,
            kind: &self.kind,
            subresource: &self.subresource,
            namespace: &self.in_namespace,
            name: &self.name,
        }
    }

    /// The CEL `request` variable, for a policy that matched this kind.
    pub fn request(&self, converted: &Kind) -> Value {
        let attributes = self.attributes();
        let (user, options) = (self.user.clone(), self.options.clone());
        request(&AdmissionRequest {
            attributes: &attributes,
            matched_kind: converted,
            subresource_kind: None,
            user,
            is_dry_run: self.is_dry_run,
            options,
        })
    }

    /// The namespace against which `namespaceSelector` is matched.
    fn selected_by<'a>(&'a self, object: &'a Value) -> &'a Value {
        match self.is_namespace {
            false => &self.namespace,
            true if object.is_null() => &self.old,
            true => object,
        }
    }

    pub fn inputs<'a>(&'a self, object: &'a Value, old: &'a Value, request: &'a Value) -> AdmissionInput<'a> {
        AdmissionInput { object, old, request, authorizer: &self.authorizer }
    }
}

/// A policy and binding that match the write.
pub struct PolicyMatch<'p, P> {
    pub policy: &'p P,
    pub binding: &'p Binding,
    /// The kind and version in which the policy sees the object.
    pub converted: Arc<Kind>,
    /// The old object in that version.
    pub old: Value,
    /// A single null if the policy has no parameters.
    pub params: Vec<Value>,
    head: &'p PolicyCommon,
}

impl<P> PolicyMatch<'_, P> {
    pub fn denial(&self, reason: String) -> Denial {
        Denial { policy: self.head.name.clone(), binding: self.binding.name.clone(), reason }
    }
}

/// A policy's denial of a write.
pub struct Denial {
    policy: String,
    binding: String,
    reason: String,
}

impl Denial {
    pub fn message(&self, policy_kind: &str) -> String {
        let Denial { policy, binding, reason } = self;
        format!("{policy_kind} '{policy}' with binding '{binding}' denied request: {reason}")
    }
}

pub struct PolicyMatches<'p, P> {
    pub all: Vec<PolicyMatch<'p, P>>,
    /// Denials from policies that could not be evaluated and fail closed.
    pub denials: Vec<Denial>,
}

/// Finds the policies that match a write, and their parameters.
pub async fn find<'p, P>(
    chain: &AdmissionChain,
    write: &PolicyRequest,
    object: &Value,
    policies: &'p [BoundPolicy<P>],
    head: impl Fn(&P) -> &PolicyCommon,
) -> Result<PolicyMatches<'p, P>, Status> {
    let mut cases = PolicyMatches { all: Vec::new(), denials: Vec::new() };
    let (attributes, kinds) = (write.attributes(), &write.kinds);
    let inputs = write.inputs(object, &write.old, &Value::Null);
    let namespace = write.selected_by(object);
    let mut old_forms = VersionedObject::new(chain, &write.old, &write.kind);
    for (policy, bindings) in policies {
        let head = head(policy);
        let Some(converted) = head.matches.find(&attributes, kinds, &inputs, namespace) else { continue };
        for binding in bindings {
            if binding.matches.find(&attributes, kinds, &inputs, namespace).is_none() {
                continue;
            }
            let params = params::collect(chain, kinds, head.params.as_ref(), binding, &write.in_namespace).await;
            let old = old_forms.in_version(&converted).await;
            let case = PolicyMatch {
                policy: &**policy,
                binding,
                converted: converted.clone(),
                old: Value::Null,
                params: Vec::new(),
                head,
            };
            let old = match old {
                Ok(old) => old,
                Err(reason) => {
                    cases.denials.extend(head.fails_closed.then(|| case.denial(reason)));
                    continue;
                }
            };
            match params {
                Ok(params) => {
                    let case = PolicyMatch { old, params, ..case };
                    cases.all.push(case);
                }
                Err(ParamError::Misconfigured(reason)) if head.fails_closed => {
                    cases.denials.push(case.denial(format!("failed to configure binding: {reason}")));
                }
                Err(ParamError::Misconfigured(_)) => {}
                Err(ParamError::Store(status)) => return Err(*status),
            }
        }
    }
    Ok(cases)
}

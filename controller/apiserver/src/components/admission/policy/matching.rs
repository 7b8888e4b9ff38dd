//! Matches a write request against CEL admission policies and their bindings, and resolves the API version and
//! parameters for each.

use super::params;
use super::params::ParamError;
use super::versioned::VersionedObject;
use crate::components::admission::Admission;
use crate::components::admission::policy_cache::BoundPolicy;
use crate::components::admission::subject::Subject;
use skiff_api::Kind;
use skiff_api::admission::conditions::AdmissionInput;
use skiff_api::admission::policies::{Binding, PolicyCommon, namespace_object};
use skiff_api::status::Status;
use skiff_json::Value;
use std::sync::Arc;

/// What policies can inspect of a request, other than the object.
pub struct PolicyRequest<'a> {
    pub subject: Subject<'a>,
    /// The object's namespace; null for a cluster-scoped object, including a Namespace.
    pub namespace: Value,
}

impl<'a> PolicyRequest<'a> {
    /// Returns `None` for requests that are exempt from all policies.
    pub async fn of(admission: &Admission<'a>, object: &Value) -> Result<Option<PolicyRequest<'a>>, Status> {
        let Some(subject) = Subject::of(admission, object)? else { return Ok(None) };

        let namespace = if subject.namespace.is_empty() || subject.kind.is("", "Namespace") {
            Value::Null
        } else {
            subject.namespace_object(object).await?.map_or(Value::Null, namespace_object)
        };
        Ok(Some(PolicyRequest { subject, namespace }))
    }

    /// The CEL `request` variable, for a policy that matched this kind.
    pub fn request(&self, converted: &Kind) -> Value {
        self.subject.admission_request("", converted, &Value::Null, &Value::Null).variable()
    }

    /// The namespace against which `namespaceSelector` is matched.
    fn selected_by<'s>(&'s self, object: &'s Value) -> &'s Value {
        match self.subject.kind.is("", "Namespace") {
            false => &self.namespace,
            true if object.is_null() => &self.subject.old,
            true => object,
        }
    }

    pub fn inputs<'s>(&'s self, object: &'s Value, old: &'s Value, request: &'s Value) -> AdmissionInput<'s> {
        AdmissionInput { object, old, request, authorizer: &self.subject.authorizer }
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
    pub matches: Vec<PolicyMatch<'p, P>>,
    /// Denials from policies that could not be evaluated and fail closed.
    pub denials: Vec<Denial>,
}

/// Finds the policies that match a write, and their parameters.
pub async fn find<'p, P>(
    request: &PolicyRequest<'_>,
    object: &Value,
    policies: &'p [BoundPolicy<P>],
    head: impl Fn(&P) -> &PolicyCommon,
) -> Result<PolicyMatches<'p, P>, Status> {
    let mut result = PolicyMatches { matches: Vec::new(), denials: Vec::new() };
    let subject = &request.subject;
    let attributes = subject.attributes();
    let kinds = &subject.kinds;
    let inputs = request.inputs(object, &subject.old, &Value::Null);
    let namespace = request.selected_by(object);
    let mut old_versions = VersionedObject::new(subject, &subject.old);

    for (policy, bindings) in policies {
        let head = head(policy);
        let Some(converted) = head.matches.find(&attributes, kinds, &inputs, namespace) else { continue };
        for binding in bindings {
            if binding.matches.find(&attributes, kinds, &inputs, namespace).is_none() {
                continue;
            }

            let params = params::collect(subject.chain, kinds, head.params.as_ref(), binding, &subject.namespace).await;
            let old = old_versions.in_version(&converted).await;
            let matched = PolicyMatch {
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
                    result.denials.extend(head.fails_closed.then(|| matched.denial(reason)));
                    continue;
                }
            };
            match params {
                Ok(params) => {
                    let matched = PolicyMatch { old, params, ..matched };
                    result.matches.push(matched);
                }
                Err(ParamError::Misconfigured(reason)) if head.fails_closed => {
                    result.denials.push(matched.denial(format!("failed to configure binding: {reason}")));
                }
                Err(ParamError::Misconfigured(_)) => {}
                Err(ParamError::Store(status)) => return Err(*status),
            }
        }
    }

    Ok(result)
}

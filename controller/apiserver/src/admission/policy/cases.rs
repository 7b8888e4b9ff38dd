//! Which policies a write concerns, in which form each sees it, and with which parameters.

use super::asked::Roles;
use super::kept::Bound;
use super::params;
use super::params::Missing;
use super::shown::Shown;
use crate::admission::AdmissionChain;
use crate::admission::{Admission, Operation};
use crate::storage::keys;
use crate::storage::read::Fresh;
use serde_json::{Value, json};
use skiff_api::admission::conditions::{Authorizer, Seen};
use skiff_api::admission::matching::Asked;
use skiff_api::admission::policies::{Binding, Head, namespace_object};
use skiff_api::admission::request::{AdmissionRequest, request};
use skiff_api::kinds::Registry;
use skiff_api::status::Status;
use skiff_api::{Kind, meta};
use std::sync::Arc;

/// The name that a write is about: of a new object its own, where it has one yet.
pub(super) fn name_of(admission: &Admission<'_>, object: &Value) -> String {
    match admission.call.name() {
        "" => meta::name(object).to_string(),
        name => name.to_string(),
    }
}

/// A write, with what policies may ask about it beside the object.
pub struct Write {
    pub kind: Arc<Kind>,
    pub name: String,
    /// The namespace that the object is in; null where it has none, and for a namespace itself.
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

impl Write {
    /// None for what no policy is ever asked about.
    pub async fn of(admission: &Admission<'_>, object: &Value) -> Result<Option<Write>, Status> {
        let Admission { chain, call, operation, old } = admission;
        let (operation, options) = match operation {
            Operation::Create => ("CREATE", "CreateOptions"),
            Operation::Update => ("UPDATE", "UpdateOptions"),
            Operation::Delete => ("DELETE", "DeleteOptions"),
            // What is asked of a stream is the object itself.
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
                let found = chain.context.read_key(&key, Fresh::Local).await?;
                found.map_or(Value::Null, |found| namespace_object(&found.decode()))
            }
        };
        let roles = Roles { roles: chain.authorizer.policy.clone(), user: call.user.clone() };
        let write = Write {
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
        Ok(Some(write).filter(|write| !write.asked().is_exempt()))
    }

    fn asked(&self) -> Asked<'_> {
        Asked {
            operation: self.operation,
            kind: &self.kind,
            subresource: &self.subresource,
            namespace: &self.in_namespace,
            name: &self.name,
        }
    }

    /// `request`, for a policy that sees the write in the form of this kind.
    pub fn request(&self, shown: &Kind) -> Value {
        let asked = self.asked();
        let (user, options) = (self.user.clone(), self.options.clone());
        request(&AdmissionRequest { asked: &asked, shown, spoken: None, user, is_dry_run: self.is_dry_run, options })
    }

    /// The namespace by whose labels a policy may select.
    fn selected_by<'a>(&'a self, object: &'a Value) -> &'a Value {
        match self.is_namespace {
            false => &self.namespace,
            true if object.is_null() => &self.old,
            true => object,
        }
    }

    pub fn seen<'a>(&'a self, object: &'a Value, old: &'a Value, request: &'a Value) -> Seen<'a> {
        Seen { object, old, request, authorizer: &self.authorizer }
    }
}

/// One policy by one binding, that is for the write.
pub struct Case<'p, P> {
    pub policy: &'p P,
    pub binding: &'p Binding,
    /// The kind in whose form the policy sees the object.
    pub shown: Arc<Kind>,
    /// The object as it was, in that form.
    pub old: Value,
    /// A null one where there is none.
    pub params: Vec<Value>,
    head: &'p Head,
}

impl<P> Case<'_, P> {
    pub fn refusal(&self, why: String) -> Refusal {
        Refusal { policy: self.head.name.clone(), binding: self.binding.name.clone(), why }
    }
}

/// Why a write may not be.
pub struct Refusal {
    policy: String,
    binding: String,
    why: String,
}

impl Refusal {
    pub fn told(&self, word: &str) -> String {
        let Refusal { policy, binding, why } = self;
        format!("{word} '{policy}' with binding '{binding}' denied request: {why}")
    }
}

pub struct Cases<'p, P> {
    pub all: Vec<Case<'p, P>>,
    /// Of policies that cannot be judged, and refuse then.
    pub refusals: Vec<Refusal>,
}

/// Finds the policies that are for a write, and their parameters.
pub async fn find<'p, P>(
    chain: &AdmissionChain,
    write: &Write,
    object: &Value,
    policies: &'p [Bound<P>],
    head: impl Fn(&P) -> &Head,
) -> Result<Cases<'p, P>, Status> {
    let mut cases = Cases { all: Vec::new(), refusals: Vec::new() };
    let (asked, kinds) = (write.asked(), &write.kinds);
    let seen = write.seen(object, &write.old, &Value::Null);
    let namespace = write.selected_by(object);
    let mut old_forms = Shown::new(chain, &write.old, &write.kind);
    for (policy, bindings) in policies {
        let head = head(policy);
        let Some(shown) = head.matches.find(&asked, kinds, &seen, namespace) else { continue };
        for binding in bindings {
            if binding.matches.find(&asked, kinds, &seen, namespace).is_none() {
                continue;
            }
            let params = params::collect(chain, kinds, head.params.as_ref(), binding, &write.in_namespace).await;
            let old = old_forms.form(&shown).await;
            let case =
                Case { policy: &**policy, binding, shown: shown.clone(), old: Value::Null, params: Vec::new(), head };
            let old = match old {
                Ok(old) => old,
                Err(why) => {
                    cases.refusals.extend(head.fails.then(|| case.refusal(why)));
                    continue;
                }
            };
            match params {
                Ok(params) => {
                    let case = Case { old, params, ..case };
                    cases.all.push(case);
                }
                Err(Missing::Wrong(why)) if head.fails => {
                    cases.refusals.push(case.refusal(format!("failed to configure binding: {why}")));
                }
                Err(Missing::Wrong(_)) => {}
                Err(Missing::Store(status)) => return Err(*status),
            }
        }
    }
    Ok(cases)
}

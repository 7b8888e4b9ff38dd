//! CEL authorizer library: `authorizer.group('').resource('pods').namespace('x').check('get').allowed()`.
//!
//! The caller supplies the [`Authorizer`], because this crate has no access to RBAC state.
//!
//! Source: Kubernetes documentation, "Kubernetes authorizer library".

use super::{function_error, opaque_type, text};
use crate::cel::BoxedVal;
use cel::common::types::{CelBool, CelString};
use cel::{DeclarationError, Env, ExecutionError, add_member_overload};
use skiff_types::meta::names;
use std::fmt::Debug;
use std::sync::Arc;

/// Makes authorization decisions for CEL expressions.
pub trait Authorizer: Debug + Send + Sync {
    fn authorize(&self, subject: &Subject, check: &AccessCheck) -> AuthorizationDecision;
}

/// The identity to authorize.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// The user that sent the request.
    Requester,
    ServiceAccount {
        namespace: String,
        name: String,
    },
}

/// The action to authorize. If `path` is set, all other fields except `verb` are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccessCheck {
    pub verb: String,
    /// A non-resource path, such as `/healthz`.
    pub path: Option<String>,
    pub group: String,
    pub resource: String,
    pub subresource: String,
    /// Empty for cluster scope.
    pub namespace: String,
    /// Empty for any name.
    pub name: String,
    /// In query syntax: `spec.nodeName=a`.
    pub field_selector: String,
    pub label_selector: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthorizationDecision {
    pub is_allowed: bool,
    pub reason: String,
}

/// An authorizer and the subject to authorize.
#[derive(Debug, Clone)]
pub(super) struct AuthorizerContext {
    authorizer: Arc<dyn Authorizer>,
    subject: Subject,
}

impl PartialEq for AuthorizerContext {
    fn eq(&self, other: &AuthorizerContext) -> bool {
        Arc::ptr_eq(&self.authorizer, &other.authorizer) && self.subject == other.subject
    }
}

opaque_type!(AuthorizerValue(AuthorizerContext) = "kubernetes.authorization.Authorizer");
opaque_type!(PathCheck((AuthorizerContext, AccessCheck)) = "kubernetes.authorization.PathCheck");
opaque_type!(GroupCheck((AuthorizerContext, AccessCheck)) = "kubernetes.authorization.GroupCheck");
opaque_type!(ResourceCheck((AuthorizerContext, AccessCheck)) = "kubernetes.authorization.ResourceCheck");
opaque_type!(Decision(AuthorizationDecision) = "kubernetes.authorization.Decision");

fn requester(authorizer: &Arc<dyn Authorizer>) -> AuthorizerContext {
    AuthorizerContext { authorizer: authorizer.clone(), subject: Subject::Requester }
}

/// The value `authorizer`.
pub(crate) fn authorizer_value(authorizer: &Arc<dyn Authorizer>) -> BoxedVal {
    Box::new(AuthorizerValue(requester(authorizer)))
}

/// The value `authorizer.requestResource`.
pub(crate) fn resource_check(authorizer: &Arc<dyn Authorizer>, check: AccessCheck) -> BoxedVal {
    Box::new(ResourceCheck((requester(authorizer), check)))
}

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    fn path(authorizer_value: &AuthorizerValue, path: &CelString<'_>) -> Result<PathCheck, ExecutionError> {
        let path = non_empty("path", path)?;
        Ok(PathCheck((authorizer_value.0.clone(), AccessCheck { path: Some(path), ..AccessCheck::default() })))
    }

    fn group(authorizer_value: &AuthorizerValue, group: &CelString<'_>) -> GroupCheck {
        GroupCheck((authorizer_value.0.clone(), AccessCheck { group: group.inner().into(), ..AccessCheck::default() }))
    }

    fn service_account(
        authorizer_value: &AuthorizerValue,
        namespace: &CelString<'_>,
        name: &CelString<'_>,
    ) -> Result<AuthorizerValue, ExecutionError> {
        if !names::dns1123_subdomain(name.inner()).is_empty() {
            return Err(function_error("serviceAccount", "Invalid service account name"));
        }
        if !names::dns1123_label(namespace.inner()).is_empty() {
            return Err(function_error("serviceAccount", "Invalid service account namespace"));
        }
        let subject = Subject::ServiceAccount { namespace: namespace.inner().into(), name: name.inner().into() };
        Ok(AuthorizerValue(AuthorizerContext { subject, ..authorizer_value.0.clone() }))
    }

    fn resource(group: &GroupCheck, resource: &CelString<'_>) -> Result<ResourceCheck, ExecutionError> {
        let resource = non_empty("resource", resource)?;
        Ok(ResourceCheck((group.0.0.clone(), AccessCheck { resource, ..group.0.1.clone() })))
    }

    add_member_overload!(env, fn path: (AuthorizerValue, CelString) -> Result<PathCheck>)?;
    add_member_overload!(env, fn group: (AuthorizerValue, CelString) -> GroupCheck)?;
    add_member_overload!(env, fn service_account: (AuthorizerValue, CelString, CelString) -> Result<AuthorizerValue>)?;
    add_member_overload!(env, fn resource: (GroupCheck, CelString) -> Result<ResourceCheck>)?;
    declare_check_setters(env)?;
    declare_decisions(env)
}

fn non_empty(field: &str, value: &CelString<'_>) -> Result<String, ExecutionError> {
    if value.inner().trim().is_empty() {
        return Err(function_error(field, format!("{field} must not be empty")));
    }
    Ok(value.inner().into())
}

fn declare_check_setters(env: &mut Env) -> Result<(), DeclarationError> {
    fn modify_check(check: &ResourceCheck, change: impl FnOnce(&mut AccessCheck)) -> ResourceCheck {
        let mut check = check.clone();
        change(&mut check.0.1);
        check
    }

    fn subresource(check: &ResourceCheck, value: &CelString<'_>) -> ResourceCheck {
        modify_check(check, |check| check.subresource = value.inner().into())
    }

    fn namespace(check: &ResourceCheck, value: &CelString<'_>) -> ResourceCheck {
        modify_check(check, |check| check.namespace = value.inner().into())
    }

    fn name(check: &ResourceCheck, value: &CelString<'_>) -> ResourceCheck {
        modify_check(check, |check| check.name = value.inner().into())
    }

    fn field_selector(check: &ResourceCheck, value: &CelString<'_>) -> ResourceCheck {
        modify_check(check, |check| check.field_selector = value.inner().into())
    }

    fn label_selector(check: &ResourceCheck, value: &CelString<'_>) -> ResourceCheck {
        modify_check(check, |check| check.label_selector = value.inner().into())
    }

    add_member_overload!(env, fn subresource: (ResourceCheck, CelString) -> ResourceCheck)?;
    add_member_overload!(env, fn namespace: (ResourceCheck, CelString) -> ResourceCheck)?;
    add_member_overload!(env, fn name: (ResourceCheck, CelString) -> ResourceCheck)?;
    add_member_overload!(env, fn field_selector: (ResourceCheck, CelString) -> ResourceCheck)?;
    add_member_overload!(env, fn label_selector: (ResourceCheck, CelString) -> ResourceCheck)
}

fn declare_decisions(env: &mut Env) -> Result<(), DeclarationError> {
    fn decide((context, check): &(AuthorizerContext, AccessCheck), verb: &CelString<'_>) -> Decision {
        let check = AccessCheck { verb: verb.inner().into(), ..check.clone() };
        Decision(context.authorizer.authorize(&context.subject, &check))
    }

    fn check_path(check: &PathCheck, verb: &CelString<'_>) -> Decision {
        decide(&check.0, verb)
    }

    fn check_resource(check: &ResourceCheck, verb: &CelString<'_>) -> Decision {
        decide(&check.0, verb)
    }

    fn allowed(decision: &Decision) -> CelBool {
        decision.0.is_allowed.into()
    }

    fn reason(decision: &Decision) -> CelString<'static> {
        text(&*decision.0.reason)
    }
    // Authorization against in-memory roles cannot fail.
    fn errored(_: &Decision) -> CelBool {
        false.into()
    }

    fn error(_: &Decision) -> CelString<'static> {
        text("")
    }

    add_member_overload!(env, fn check_path: (PathCheck, CelString) -> Decision, name = "check")?;
    add_member_overload!(env, fn check_resource: (ResourceCheck, CelString) -> Decision, name = "check")?;
    add_member_overload!(env, fn allowed: (Decision) -> CelBool)?;
    add_member_overload!(env, fn reason: (Decision) -> CelString)?;
    add_member_overload!(env, fn errored: (Decision) -> CelBool)?;
    add_member_overload!(env, fn error: (Decision) -> CelString)
}

//! Asking from within an expression who may do what: `authorizer.group('').resource('pods').namespace('x').check('get').allowed()`.
//!
//! Who knows the answer is given along with the question: this crate knows no roles.
//!
//! Source: Kubernetes documentation, "Kubernetes authorizer library".

use super::{refuse, text, thing};
use crate::cel::Boxed;
use crate::meta::names;
use cel::common::types::{CelBool, CelString};
use cel::{DeclarationError, Env, ExecutionError, add_member_overload};
use std::fmt::Debug;
use std::sync::Arc;

/// Whoever knows who may do what.
pub trait Authorizer: Debug + Send + Sync {
    fn rule(&self, subject: &Subject, check: &Check) -> Ruling;
}

/// Whose right is asked about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// Whoever made the request.
    Requester,
    ServiceAccount {
        namespace: String,
        name: String,
    },
}

/// What somebody may want to do. With a path, the rest but the verb is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Check {
    pub verb: String,
    /// A path that is no resource's, such as `/healthz`.
    pub path: Option<String>,
    pub group: String,
    pub resource: String,
    pub subresource: String,
    /// Empty for the cluster's scope.
    pub namespace: String,
    /// Empty for any.
    pub name: String,
    /// As in a query: `spec.nodeName=a`.
    pub field_selector: String,
    pub label_selector: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ruling {
    pub is_allowed: bool,
    pub reason: String,
}

/// Who is asked, about whom.
#[derive(Debug, Clone)]
pub(super) struct Asking {
    authorizer: Arc<dyn Authorizer>,
    subject: Subject,
}

impl PartialEq for Asking {
    fn eq(&self, other: &Asking) -> bool {
        Arc::ptr_eq(&self.authorizer, &other.authorizer) && self.subject == other.subject
    }
}

thing!(Asker(Asking) = "kubernetes.authorization.Authorizer");
thing!(PathCheck((Asking, Check)) = "kubernetes.authorization.PathCheck");
thing!(GroupCheck((Asking, Check)) = "kubernetes.authorization.GroupCheck");
thing!(ResourceCheck((Asking, Check)) = "kubernetes.authorization.ResourceCheck");
thing!(Decision(Ruling) = "kubernetes.authorization.Decision");

fn requester(authorizer: &Arc<dyn Authorizer>) -> Asking {
    Asking { authorizer: authorizer.clone(), subject: Subject::Requester }
}

/// The value `authorizer`.
pub(crate) fn asker(authorizer: &Arc<dyn Authorizer>) -> Boxed {
    Box::new(Asker(requester(authorizer)))
}

/// The value `authorizer.requestResource`.
pub(crate) fn resource_check(authorizer: &Arc<dyn Authorizer>, check: Check) -> Boxed {
    Box::new(ResourceCheck((requester(authorizer), check)))
}

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    fn path(asker: &Asker, path: &CelString<'_>) -> Result<PathCheck, ExecutionError> {
        let path = filled("path", path)?;
        Ok(PathCheck((asker.0.clone(), Check { path: Some(path), ..Check::default() })))
    }
    fn group(asker: &Asker, group: &CelString<'_>) -> GroupCheck {
        GroupCheck((asker.0.clone(), Check { group: group.inner().into(), ..Check::default() }))
    }
    fn service_account(
        asker: &Asker,
        namespace: &CelString<'_>,
        name: &CelString<'_>,
    ) -> Result<Asker, ExecutionError> {
        if !names::dns1123_subdomain(name.inner()).is_empty() {
            return Err(refuse("serviceAccount", "Invalid service account name"));
        }
        if !names::dns1123_label(namespace.inner()).is_empty() {
            return Err(refuse("serviceAccount", "Invalid service account namespace"));
        }
        let subject = Subject::ServiceAccount { namespace: namespace.inner().into(), name: name.inner().into() };
        Ok(Asker(Asking { subject, ..asker.0.clone() }))
    }
    fn resource(group: &GroupCheck, resource: &CelString<'_>) -> Result<ResourceCheck, ExecutionError> {
        let resource = filled("resource", resource)?;
        Ok(ResourceCheck((group.0.0.clone(), Check { resource, ..group.0.1.clone() })))
    }
    add_member_overload!(env, fn path: (Asker, CelString) -> Result<PathCheck>)?;
    add_member_overload!(env, fn group: (Asker, CelString) -> GroupCheck)?;
    add_member_overload!(env, fn service_account: (Asker, CelString, CelString) -> Result<Asker>)?;
    add_member_overload!(env, fn resource: (GroupCheck, CelString) -> Result<ResourceCheck>)?;
    narrowing(env)?;
    decisions(env)
}

fn filled(what: &str, value: &CelString<'_>) -> Result<String, ExecutionError> {
    if value.inner().trim().is_empty() {
        return Err(refuse(what, format!("{what} must not be empty")));
    }
    Ok(value.inner().into())
}

fn narrowing(env: &mut Env) -> Result<(), DeclarationError> {
    fn with(check: &ResourceCheck, change: impl FnOnce(&mut Check)) -> ResourceCheck {
        let mut check = check.clone();
        change(&mut check.0.1);
        check
    }
    fn subresource(check: &ResourceCheck, value: &CelString<'_>) -> ResourceCheck {
        with(check, |check| check.subresource = value.inner().into())
    }
    fn namespace(check: &ResourceCheck, value: &CelString<'_>) -> ResourceCheck {
        with(check, |check| check.namespace = value.inner().into())
    }
    fn name(check: &ResourceCheck, value: &CelString<'_>) -> ResourceCheck {
        with(check, |check| check.name = value.inner().into())
    }
    fn field_selector(check: &ResourceCheck, value: &CelString<'_>) -> ResourceCheck {
        with(check, |check| check.field_selector = value.inner().into())
    }
    fn label_selector(check: &ResourceCheck, value: &CelString<'_>) -> ResourceCheck {
        with(check, |check| check.label_selector = value.inner().into())
    }
    add_member_overload!(env, fn subresource: (ResourceCheck, CelString) -> ResourceCheck)?;
    add_member_overload!(env, fn namespace: (ResourceCheck, CelString) -> ResourceCheck)?;
    add_member_overload!(env, fn name: (ResourceCheck, CelString) -> ResourceCheck)?;
    add_member_overload!(env, fn field_selector: (ResourceCheck, CelString) -> ResourceCheck)?;
    add_member_overload!(env, fn label_selector: (ResourceCheck, CelString) -> ResourceCheck)
}

fn decisions(env: &mut Env) -> Result<(), DeclarationError> {
    fn ruled((asking, check): &(Asking, Check), verb: &CelString<'_>) -> Decision {
        let check = Check { verb: verb.inner().into(), ..check.clone() };
        Decision(asking.authorizer.rule(&asking.subject, &check))
    }
    fn check_path(check: &PathCheck, verb: &CelString<'_>) -> Decision {
        ruled(&check.0, verb)
    }
    fn check_resource(check: &ResourceCheck, verb: &CelString<'_>) -> Decision {
        ruled(&check.0, verb)
    }
    fn allowed(decision: &Decision) -> CelBool {
        decision.0.is_allowed.into()
    }
    fn reason(decision: &Decision) -> CelString<'static> {
        text(&*decision.0.reason)
    }
    // Roles that are in memory can always be asked.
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

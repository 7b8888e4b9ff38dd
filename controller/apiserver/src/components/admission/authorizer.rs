//! The CEL `authorizer` variable, backed by the in-memory RBAC cache.

use crate::components::auth::policy::PolicyCache;
use crate::components::auth::rbac::{Attributes, Decision};
use crate::components::auth::user::{MASTERS, UserInfo};
use skiff_api::admission::conditions::{AccessCheck, AuthorizationDecision, Authorizer, Subject};
use std::fmt;

/// Authorizes checks for the requesting user. Only RBAC is consulted, not the node authorizer.
pub struct RbacAuthorizer {
    pub roles: PolicyCache,
    pub user: UserInfo,
}

impl fmt::Debug for RbacAuthorizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the roles of {}", self.user.name)
    }
}

impl Authorizer for RbacAuthorizer {
    fn authorize(&self, subject: &Subject, check: &AccessCheck) -> AuthorizationDecision {
        let account;
        let user = match subject {
            Subject::Requester => &self.user,
            Subject::ServiceAccount { namespace, name } => {
                account = UserInfo::service_account(namespace, name, "");
                &account
            }
        };
        if user.is_in(MASTERS) {
            return AuthorizationDecision { is_allowed: true, reason: String::new() };
        }

        let attributes = Attributes {
            verb: check.verb.clone(),
            group: check.group.clone(),
            version: if check.path.is_some() { String::new() } else { "*".into() },
            resource: check.resource.clone(),
            subresource: check.subresource.clone(),
            namespace: check.namespace.clone(),
            name: check.name.clone(),
            path: check.path.clone(),
            ..Attributes::default()
        };
        match self.roles.decide(user, &attributes) {
            Decision::Allow(reason) => AuthorizationDecision { is_allowed: true, reason },
            Decision::NoOpinion(reason) | Decision::Deny(reason) => AuthorizationDecision { is_allowed: false, reason },
        }
    }
}

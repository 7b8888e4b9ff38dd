//! Request authorization. `system:masters` is always allowed; other users go through the configured chain of Node, RBAC
//! and webhook authorizers.

use super::impersonation_modes::LastModes;
use super::node_rules;
use super::pod_graph::PodGraphCache;
use super::policy::PolicyCache;
use super::rbac::{Attributes, Decision};
use super::user::{MASTERS, UserInfo};
use super::webhooks::Authorizer;
use super::webhooks::AuthorizerOptions;
use super::webhooks::Authorizers;
use crate::context::Context;
use crate::outbound::dialer::Dialer;
use crate::protocol::http::request::RequestInfo;
use skiff_api::status::Status;
use std::sync::Arc;

/// The configured authorizers, with the caches that the RBAC and node authorizers decide from.
pub struct AuthorizerChain {
    context: Arc<Context>,
    dialer: Dialer,
    pub authorizers: Authorizers,
    pub policy: PolicyCache,
    pub pods: PodGraphCache,
    pub(super) last_modes: LastModes,
}

impl AuthorizerChain {
    /// Loads the configuration and starts the watches that fill the caches.
    pub fn start(
        context: Arc<Context>,
        dialer: Dialer,
        options: &AuthorizerOptions,
    ) -> anyhow::Result<AuthorizerChain> {
        let authorizers = Authorizers::load(options, &context.tasks().with(()))?;
        let policy = PolicyCache::default();
        let pods = PodGraphCache::default();
        context.spawn_cache("rbac-cache", &policy, PolicyCache::follow);
        context.spawn_cache("node-authorizer-cache", &pods, PodGraphCache::follow);
        Ok(AuthorizerChain { context, dialer, authorizers, policy, pods, last_modes: LastModes::default() })
    }
}

impl From<&RequestInfo> for Attributes {
    fn from(info: &RequestInfo) -> Self {
        if !info.is_resource {
            return Attributes { verb: info.verb.clone(), path: Some(info.path.clone()), ..Default::default() };
        }
        Attributes {
            verb: info.verb.clone(),
            group: info.group.clone(),
            version: info.version.clone(),
            resource: info.resource.clone(),
            subresource: info.subresource.clone(),
            namespace: info.namespace.clone(),
            name: info.name.clone(),
            path: None,
            fields: info.fields.clone(),
        }
    }
}

/// Runs the chain against committed state. The first authorizer with an opinion decides.
pub async fn decide(chain: &AuthorizerChain, user: &UserInfo, attributes: &Attributes) -> Result<Decision, Status> {
    if user.is_in(MASTERS) {
        return Ok(Decision::Allow(String::new()));
    }

    let mut reasons = Vec::new();
    for authorizer in chain.authorizers.now().iter() {
        let decision = match (authorizer, user.node()) {
            (Authorizer::Node, None) => continue,
            (Authorizer::Node, Some(node)) => {
                match node_rules::decide(&chain.context, &chain.pods, node, attributes).await? {
                    Ok(()) => Decision::Allow(String::new()),
                    Err(message) => Decision::NoOpinion(message),
                }
            }
            (Authorizer::Rbac, _) => decide_rbac(chain, user, attributes).await?,
            (Authorizer::Webhook(webhook), _) => webhook.decide(&chain.dialer, user, attributes).await,
        };
        match decision {
            Decision::NoOpinion(reason) if reason.is_empty() => {}
            Decision::NoOpinion(reason) => reasons.push(reason),
            decision => return Ok(decision),
        }
    }

    Ok(Decision::NoOpinion(reasons.join(", ")))
}

/// Catches up with the store before denying, so that a stale cache never causes a denial.
async fn decide_rbac(chain: &AuthorizerChain, user: &UserInfo, attributes: &Attributes) -> Result<Decision, Status> {
    let decision = chain.policy.decide(user, attributes);
    if matches!(decision, Decision::Allow(_)) {
        return Ok(decision);
    }
    chain.policy.refresh(&chain.context.store).await?;
    Ok(chain.policy.decide(user, attributes))
}

/// Authorizes a request, or fails with upstream's 403 message.
pub async fn require(chain: &AuthorizerChain, user: &UserInfo, attributes: &Attributes) -> Result<(), Status> {
    enforce(decide(chain, user, attributes).await?, user, attributes)
}

/// Turns any decision other than Allow into a 403 error.
pub fn enforce(decision: Decision, user: &UserInfo, attributes: &Attributes) -> Result<(), Status> {
    match decision {
        Decision::Allow(_) => Ok(()),
        Decision::NoOpinion(reason) | Decision::Deny(reason) => {
            let mut message = attributes.denial(&user.name);
            if !reason.is_empty() {
                message.push_str(": ");
                message.push_str(&reason);
            }
            let mut status = Status::forbidden(&attributes.group, &attributes.resource, &attributes.name, &message);
            if attributes.path.is_some() {
                status.details = Some(Default::default());
            }
            Err(status)
        }
    }
}

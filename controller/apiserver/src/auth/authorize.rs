//! May this user do this? Masters may do anything, nodes what their pods need, everybody what roles grant, and what else the configured authorizers say.

use super::impersonation_modes::LastModes;
use super::node_rules;
use super::pod_graph::PodGraphCache;
use super::policy::PolicyCache;
use super::rbac::{Attributes, Decision};
use super::user::{MASTERS, UserInfo};
use super::webhooks::Authorizer;
use super::webhooks::Authorizers;
use crate::context::Context;
use crate::http::request::RequestInfo;
use crate::reach::Reach;
use skiff_api::status::Status;
use std::sync::Arc;

/// The configured authorizers, with the caches that the RBAC and node authorizers decide from.
pub struct AuthorizerChain {
    context: Arc<Context>,
    reach: Reach,
    pub authorizers: Authorizers,
    pub policy: PolicyCache,
    pub pods: PodGraphCache,
    pub(super) last_modes: LastModes,
}

impl AuthorizerChain {
    /// Loads the configuration and starts the watches that fill the caches.
    pub fn start(context: Arc<Context>, reach: Reach) -> anyhow::Result<AuthorizerChain> {
        let authorizers = Authorizers::load(&context.config.authorizers)?;
        let (policy, pods) = (PolicyCache::default(), PodGraphCache::default());
        tokio::spawn(policy.clone().follow(context.store.clone()));
        tokio::spawn(pods.clone().follow(context.store.clone()));
        Ok(AuthorizerChain { context, reach, authorizers, policy, pods, last_modes: LastModes::default() })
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

/// The decision, on what is committed: the first authorizer that has an opinion has decided.
pub async fn decide(chain: &AuthorizerChain, user: &UserInfo, wanted: &Attributes) -> Result<Decision, Status> {
    if user.is_in(MASTERS) {
        return Ok(Decision::Allow(String::new()));
    }
    let mut reasons = Vec::new();
    for authorizer in chain.authorizers.now().iter() {
        let decision = match (authorizer, user.node()) {
            (Authorizer::Node, None) => continue,
            (Authorizer::Node, Some(node)) => {
                match node_rules::decide(&chain.context, &chain.pods, node, wanted).await? {
                    Ok(()) => Decision::Allow(String::new()),
                    Err(why) => Decision::NoOpinion(why),
                }
            }
            (Authorizer::Rbac, _) => by_roles(chain, user, wanted).await?,
            (Authorizer::Webhook(webhook), _) => webhook.decide(&chain.reach, user, wanted).await,
        };
        match decision {
            Decision::NoOpinion(reason) => reasons.extend(Some(reason).filter(|reason| !reason.is_empty())),
            decided => return Ok(decided),
        }
    }
    Ok(Decision::NoOpinion(reasons.join(", ")))
}

/// A no is only given when all that was committed is known.
async fn by_roles(chain: &AuthorizerChain, user: &UserInfo, wanted: &Attributes) -> Result<Decision, Status> {
    let decision = chain.policy.decide(user, wanted);
    if matches!(decision, Decision::Allow(_)) {
        return Ok(decision);
    }
    chain.policy.refresh(&chain.context.store).await?;
    Ok(chain.policy.decide(user, wanted))
}

/// Lets a request pass, or says no as the reference server does.
pub async fn require(chain: &AuthorizerChain, user: &UserInfo, wanted: &Attributes) -> Result<(), Status> {
    enforce(decide(chain, user, wanted).await?, user, wanted)
}

/// The refusal of what was not allowed.
pub fn enforce(decision: Decision, user: &UserInfo, wanted: &Attributes) -> Result<(), Status> {
    match decision {
        Decision::Allow(_) => Ok(()),
        Decision::NoOpinion(reason) | Decision::Deny(reason) => {
            let mut why = wanted.denial(&user.name);
            if !reason.is_empty() {
                why.push_str(": ");
                why.push_str(&reason);
            }
            let mut status = Status::forbidden(&wanted.group, &wanted.resource, &wanted.name, &why);
            if wanted.path.is_some() {
                status.details = Some(Default::default());
            }
            Err(status)
        }
    }
}

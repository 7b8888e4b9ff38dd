//! State of the admission chain: webhook configurations, admission policies and the optional plugins.

use super::optional::OptionalPlugins;
use super::policy::Policies;
use super::webhook::Webhooks;
use crate::auth::authorize::AuthorizerChain;
use crate::context::Context;
use crate::custom::convert::Converter;
use crate::dialer::Dialer;
use crate::metrics::Metrics;
use std::sync::Arc;

pub struct AdmissionChain {
    pub(super) context: Arc<Context>,
    pub(super) reach: Dialer,
    pub(super) metrics: Arc<Metrics>,
    pub(super) authorizer: Arc<AuthorizerChain>,
    pub(super) converter: Converter,
    pub(super) optional: OptionalPlugins,
    pub webhooks: Webhooks,
    pub policies: Policies,
}

impl AdmissionChain {
    /// Loads the optional plugins and starts the watches of webhook configurations and policies.
    pub fn start(converter: Converter, authorizer: Arc<AuthorizerChain>) -> anyhow::Result<AdmissionChain> {
        let Converter { context, reach, metrics } = converter.clone();
        let optional = OptionalPlugins::load(&context.config.admission)?;
        let (webhooks, policies) = (Webhooks::default(), Policies::default());
        context.spawn_cache("webhook-cache", &webhooks, Webhooks::follow);
        context.spawn_cache("admission-policy-cache", &policies, Policies::follow);
        Ok(AdmissionChain { context, reach, metrics, authorizer, converter, optional, webhooks, policies })
    }
}

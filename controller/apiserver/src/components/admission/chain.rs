//! State of the admission chain: webhook configurations, admission policies and the optional plugins.

use super::allowances::Allowances;
use super::optional::{AdmissionOptions, OptionalPlugins};
use super::policy_cache::Policies;
use super::webhook_cache::Webhooks;
use crate::components::auth::authorize::AuthorizerChain;
use crate::components::custom::convert::Converter;
use crate::components::metrics::Metrics;
use crate::context::Context;
use crate::outbound::dialer::Dialer;
use std::sync::Arc;

pub struct AdmissionChain {
    pub(super) context: Arc<Context>,
    pub(super) dialer: Dialer,
    pub(super) metrics: Arc<Metrics>,
    pub(super) authorizer: Arc<AuthorizerChain>,
    pub(super) converter: Converter,
    pub(super) optional: OptionalPlugins,
    pub(super) allowances: Allowances,
    pub webhooks: Webhooks,
    pub policies: Policies,
}

impl AdmissionChain {
    /// Loads the optional plugins and starts the watches of webhook configurations and policies.
    pub fn start(
        converter: Converter,
        authorizer: Arc<AuthorizerChain>,
        options: &AdmissionOptions,
    ) -> anyhow::Result<AdmissionChain> {
        let Converter { context, dialer, metrics } = converter.clone();
        let optional = OptionalPlugins::load(options)?;
        let webhooks = Webhooks::default();
        let policies = Policies::default();
        context.spawn_cache("webhook-cache", &webhooks, Webhooks::follow);
        context.spawn_cache("admission-policy-cache", &policies, Policies::follow);

        let allowances = Allowances::default();
        Ok(AdmissionChain { context, dialer, metrics, authorizer, converter, optional, allowances, webhooks, policies })
    }
}

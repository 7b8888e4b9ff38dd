//! The components of one API server, as its request handlers see them.
//!
//! Each component owns its state and depends only on [`Context`] and on the components that it names.

use crate::admission::AdmissionChain;
use crate::aggregate::Aggregator;
use crate::audit::Audit;
use crate::auth::authenticate::Authenticator;
use crate::auth::authorize::AuthorizerChain;
use crate::budget::Budget;
use crate::context::Context;
use crate::custom::Definitions;
use crate::custom::convert::Converter;
use crate::endpoints::Hashes;
use crate::fairness::Fairness;
use crate::metrics::Metrics;
use crate::reach::Reach;
use crate::service_ranges::ServiceRanges;
use crate::storage::selected::SelectorCache;
use skiff_api::usage::Usage;
use std::sync::{Arc, PoisonError};

pub struct State {
    pub context: Arc<Context>,
    pub authenticator: Authenticator,
    pub authorizer: Arc<AuthorizerChain>,
    pub admission: AdmissionChain,
    pub aggregator: Arc<Aggregator>,
    pub converter: Converter,
    /// API Priority and Fairness.
    pub fairness: Fairness,
    /// Memory budget for request bodies.
    pub budget: Budget,
    /// The established CRDs.
    pub definitions: Definitions,
    /// Index for label and field selectors.
    pub selected: SelectorCache,
    pub service_ranges: ServiceRanges,
    /// Hashes of the OpenAPI documents.
    pub openapi: Hashes,
    /// Outbound connections to webhooks, extension servers, pods and nodes.
    pub reach: Reach,
    /// `None` if auditing is off.
    pub audit: Option<Audit>,
    pub metrics: Arc<Metrics>,
    /// Set once the default namespaces and roles exist.
    pub ready: std::sync::atomic::AtomicBool,
}

/// Handlers use the context in almost every line.
impl std::ops::Deref for State {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

impl State {
    /// The latest resource usage of nodes and pods, with the custom and external metrics for HPAs.
    pub fn usage(&self) -> Usage {
        let usage = self.config.usage.as_ref().map(|source| source.0()).unwrap_or_default();
        usage.with_answers(self.aggregator.answers.read().unwrap_or_else(PoisonError::into_inner).clone())
    }
}

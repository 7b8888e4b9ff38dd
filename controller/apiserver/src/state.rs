//! Shared state of the API server's request handlers: authentication, admission, caches and the other components.
//!
//! Each component owns its state and depends only on [`Context`] and on the components that it names.

use crate::admission::AdmissionChain;
use crate::aggregate::Aggregator;
use crate::audit::Audit;
use crate::auth::authenticate::Authenticator;
use crate::auth::authorize::AuthorizerChain;
use crate::context::Context;
use crate::custom::CrdCache;
use crate::custom::convert::Converter;
use crate::dialer::Dialer;
use crate::endpoints::OpenApiHashes;
use crate::fairness::Fairness;
use crate::memory_budget::MemoryBudget;
use crate::metrics::Metrics;
use crate::service_ranges::ServiceRanges;
use crate::storage::selector::SelectorCache;
use crate::write_loops::WriteLoops;
use parking_lot::{Mutex, MutexGuard};
use skiff_api::usage::ClusterUsage;
use std::sync::Arc;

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
    pub budget: MemoryBudget,
    /// The established CRDs.
    pub definitions: CrdCache,
    /// Index for label and field selectors.
    pub selector_cache: SelectorCache,
    pub service_ranges: ServiceRanges,
    /// Hashes of the OpenAPI documents.
    pub openapi: OpenApiHashes,
    /// Outbound connections to webhooks, extension servers, pods and nodes.
    pub dialer: Dialer,
    /// `None` if auditing is off.
    pub audit: Option<Audit>,
    pub metrics: Arc<Metrics>,
    pub write_loops: Mutex<WriteLoops>,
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
    pub fn write_loops(&self) -> MutexGuard<'_, WriteLoops> {
        self.write_loops.lock()
    }

    /// The latest resource usage of nodes and pods, with the custom and external metrics for HPAs.
    pub fn usage(&self) -> ClusterUsage {
        let usage = self.config.usage.as_ref().map(|source| source.0()).unwrap_or_default();
        usage.with_query_results(self.aggregator.answers.read().clone())
    }
}

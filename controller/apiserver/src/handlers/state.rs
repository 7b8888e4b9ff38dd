//! Shared state of the API server's request handlers: authentication, admission, caches and the other components.
//!
//! Each component owns its state and depends only on [`Context`] and on the components that it names.

use crate::components::admission::AdmissionChain;
use crate::components::aggregate::Aggregator;
use crate::components::audit::Audit;
use crate::components::auth::authenticate::Authenticator;
use crate::components::auth::authorize::AuthorizerChain;
use crate::components::custom::CrdCache;
use crate::components::custom::convert::Converter;
use crate::components::fairness::Fairness;
use crate::components::metrics::Metrics;
use crate::components::openapi::OpenApiHashes;
use crate::components::service_ranges::ServiceRanges;
use crate::components::write_loops::WriteLoops;
use crate::context::Context;
use crate::outbound::dialer::Dialer;
use crate::protocol::memory_budget::{BodyBudget, MemoryBudget};
use crate::storage::selector::SelectorCache;
use parking_lot::{Mutex, MutexGuard};
use skiff_objects::usage::ClusterUsage;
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
    /// Memory budget for responses and streams.
    pub budget: MemoryBudget,
    pub body_budget: BodyBudget,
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
        usage.with_query_results(self.aggregator.query_results.read().clone())
    }
}

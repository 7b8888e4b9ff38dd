//! State of the aggregation layer, which proxies API groups to extension servers.

use super::{ApiServices, Documents, FrontProxy};
use crate::context::Context;
use crate::outbound::dialer::Dialer;
use parking_lot::RwLock;
use skiff_objects::hpa_queries::QueryResults;
use std::sync::Arc;

pub struct Aggregator {
    pub context: Arc<Context>,
    pub(super) dialer: Dialer,
    pub services: ApiServices,
    /// Discovery and OpenAPI documents of the extension servers.
    pub(super) documents: Documents,
    /// The client certificate for extension servers.
    pub front_proxy: FrontProxy,
    /// Latest custom and external metric values for HPAs.
    pub query_results: RwLock<QueryResults>,
}

impl Aggregator {
    /// Starts the watch of APIServices.
    pub fn start(context: Arc<Context>, dialer: Dialer) -> Aggregator {
        let services = ApiServices::default();
        context.spawn_cache("api-service-cache", &services, ApiServices::follow);
        Aggregator {
            context,
            dialer,
            services,
            documents: Default::default(),
            front_proxy: Default::default(),
            query_results: Default::default(),
        }
    }
}

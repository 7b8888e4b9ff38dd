//! State of the aggregation layer, which proxies API groups to extension servers.

use super::{ApiServices, Documents, FrontProxy};
use crate::context::Context;
use crate::outbound::dialer::Dialer;
use parking_lot::RwLock;
use skiff_objects::hpa_queries::QueryResults;
use std::sync::Arc;

pub struct Aggregator {
    pub context: Arc<Context>,
    pub(super) reach: Dialer,
    pub services: ApiServices,
    /// Discovery and OpenAPI documents of the extension servers.
    pub(super) documents: Documents,
    /// The client certificate for extension servers.
    pub front_proxy: FrontProxy,
    /// Latest custom and external metric values for HPAs.
    pub answers: RwLock<QueryResults>,
}

impl Aggregator {
    /// Starts the watch of APIServices.
    pub fn start(context: Arc<Context>, reach: Dialer) -> Aggregator {
        let services = ApiServices::default();
        context.spawn_cache("api-service-cache", &services, ApiServices::follow);
        let (documents, front_proxy, answers) = Default::default();
        Aggregator { context, reach, services, documents, front_proxy, answers }
    }
}

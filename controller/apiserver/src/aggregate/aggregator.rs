//! State of the aggregation layer, which proxies API groups to extension servers.

use super::{ApiServices, Documents, FrontProxy};
use crate::context::Context;
use crate::reach::Reach;
use skiff_api::asked::Answers;
use std::sync::{Arc, RwLock};

pub struct Aggregator {
    pub(super) context: Arc<Context>,
    pub(super) reach: Reach,
    pub services: ApiServices,
    /// Discovery and OpenAPI documents of the extension servers.
    pub(super) documents: Documents,
    /// The client certificate for extension servers.
    pub front_proxy: FrontProxy,
    /// Latest custom and external metric values for HPAs.
    pub answers: RwLock<Answers>,
}

impl Aggregator {
    /// Starts the watch of APIServices.
    pub fn start(context: Arc<Context>, reach: Reach) -> Aggregator {
        let services = ApiServices::default();
        tokio::spawn(services.clone().follow(context.store.clone()));
        let (documents, front_proxy, answers) = Default::default();
        Aggregator { context, reach, services, documents, front_proxy, answers }
    }
}

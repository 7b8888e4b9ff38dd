//! Collects the routes of all features, and serves those that belong to none.

mod debug;
mod members;

use crate::credentials::token_keys;
use crate::messaging::router::Router;
use crate::{
    ServerState, alerts, backup, builds, claims, dns, encryption, health, history, images, logs, maintenance, settings,
    storage, timeline, virtual_ip, volumes,
};
use skiff_routes::capabilities::{self, Capabilities};
use std::sync::Arc;

pub fn router(server: &Arc<ServerState>) -> Router {
    let mut router = Router::new(server.clone());
    alerts::routes(&mut router);
    backup::routes(&mut router);
    builds::routes(&mut router);
    router.json(&capabilities::GET, async |_| Ok(Capabilities::of_this_binary()));
    claims::routes(&mut router);
    debug::routes(&mut router);
    dns::api::routes(&mut router);
    encryption::admin::routes(&mut router);
    health::routes(&mut router);
    history::routes(&mut router);
    images::copies::routes(&mut router);
    logs::routes(&mut router);
    maintenance::routes(&mut router);
    members::routes(&mut router);
    settings::sync::routes(&mut router);
    storage::routes(&mut router);
    timeline::routes(&mut router);
    token_keys::routes(&mut router);
    virtual_ip::api::routes(&mut router);
    volumes::routes(&mut router);
    router
}

//! The routes that agents serve for `skiff drill`, `skiff usage` and `skiff volume`, through the API's node proxy.

use crate::{Input, Method, Right, Route, Stream};
use serde::{Deserialize, Serialize};
use skiff_health::usage::NodeUsage;

/// Disconnects the node from the servers for a while. The response has no content for the client.
pub static DRILL: Route<Drill, Stream, String> =
    Route::new(Method::Post, "/api/v1/nodes/{node}/proxy/drill", Input::Query).needs(proxy("create"));
pub static STATS: Route<(), Summary, String> =
    Route::get("/api/v1/nodes/{node}/proxy/stats/summary").needs(proxy("get"));
/// The node walks its files for each request.
pub static USAGE: Route<(), NodeUsage, String> = Route::get("/api/v1/nodes/{node}/proxy/usage").needs(proxy("get"));

pub(crate) const fn proxy(verb: &'static str) -> Right {
    Right::Resource { verb, resource: "nodes/proxy" }
}

#[derive(Debug, Serialize)]
pub struct Drill {
    pub seconds: u64,
}

/// The part of the kubelet's Summary API that commands read.
#[derive(Debug, Deserialize)]
pub struct Summary {
    pub pods: Option<Vec<PodStats>>,
}

#[derive(Debug, Deserialize)]
pub struct PodStats {
    pub volume: Option<Vec<VolumeStats>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeStats {
    pub pvc_ref: Option<ClaimReference>,
    pub used_bytes: Option<u64>,
}

#[derive(Debug, Deserialize)]
pub struct ClaimReference {
    pub namespace: String,
    pub name: String,
}

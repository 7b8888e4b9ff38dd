//! Queries nodes for how they are connected to the other machines.

use crate::timeout::within;
use futures_util::{StreamExt as _, stream};
use skiff_client::{Api, Error};
use skiff_routes::checkup::{NETWORK, NodeNetwork};
use std::collections::BTreeMap;
use std::time::Duration;

const NODES_AT_ONCE: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(15);

/// By node. COMPAT(0.4): those agents have the error `NotFound`.
pub type NodeNetworks = BTreeMap<String, Result<NodeNetwork, Error>>;

pub async fn read(api: &Api, nodes: &[&str]) -> NodeNetworks {
    let requests: Vec<_> = nodes.iter().map(|node| read_one(api, node)).collect();
    stream::iter(requests).buffer_unordered(NODES_AT_ONCE).collect().await
}

async fn read_one(api: &Api, node: &str) -> (String, Result<NodeNetwork, Error>) {
    (node.to_owned(), within(TIMEOUT, api.request(&NETWORK.at(node), &())).await)
}

//! The DNS provider at which the cluster keeps the records of its sites and its API.

use crate::{Empty, Method, Route};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// It needs no quorum.
pub static STATUS: Route<(), Status> = Route::get("/skiff/admin/dns");
/// Tests and stores the settings, and returns their revision.
pub static ENABLE: Route<Enable, u64> = Route::post_up_to("/skiff/admin/dns/enable", 256 << 10);
pub static DISABLE: Route<(), Empty> = Route::without_body(Method::Post, "/skiff/admin/dns/disable");

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProviderKind {
    #[default]
    Rfc2136,
    Cloudflare,
}

/// Names are in lower case, without a final dot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Settings {
    pub provider: ProviderKind,
    /// `HOST[:PORT]` of the primary name server, or the base URL of the API.
    pub endpoint: String,
    pub zones: BTreeSet<String>,
    pub ttl_seconds: u32,
    /// The time that a change takes to reach all name servers of a zone.
    pub propagation_seconds: u32,
    pub api_name: Option<String>,
    /// The names whose existing records Skiff may replace.
    pub adopted: BTreeSet<String>,
    /// Records list the machines even if there is a virtual IP.
    pub lists_machines: bool,
    /// New sites get Cloudflare's proxy.
    pub is_proxied: bool,
}

impl Settings {
    /// The innermost zone that contains a name.
    pub fn zone_of(&self, name: &str) -> Option<&str> {
        let parents = name.match_indices('.').map(|(dot, _)| &name[dot + 1..]);
        std::iter::once(name).chain(parents).find_map(|suffix| self.zones.get(suffix)).map(String::as_str)
    }
}

#[derive(Serialize, Deserialize)]
pub struct Enable {
    pub settings: Settings,
    /// An API token, or a TSIG key.
    pub token: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// `None` if the cluster has no provider.
    pub settings: Option<Settings>,
    /// The revision of the settings with which the leader has observed the rest.
    pub revision: u64,
    pub records: BTreeMap<String, NameStatus>,
    pub failure: Option<Failure>,
    /// The machines that were withdrawn for maintenance, each with the time at which no cache has it any longer.
    pub withdrawn: BTreeMap<String, Timestamp>,
    /// Whether a site has the API's name. Its record then lists only the servers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub api_name_is_site: bool,
}

/// One name, as the provider last listed it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NameStatus {
    pub addresses: BTreeSet<IpAddr>,
    pub is_owned: bool,
    /// Why Skiff leaves the name alone.
    pub obstacle: Option<String>,
    /// Why the provider has not made the last change.
    pub rejection: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    pub since: Timestamp,
    pub error: String,
}

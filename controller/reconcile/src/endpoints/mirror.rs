//! Mirrors the manually managed Endpoints of a Service without a selector into EndpointSlices, which proxies read.
//!
//! Source: Kubernetes documentation, "EndpointSlices", "EndpointSlice mirroring".

use super::slices::{Outage, SliceContent, SliceSet};
use super::{MANAGED_BY, SERVICE_LABEL, delete, is_ours};
use crate::action::{Context, Plan};
use crate::owned::owner_reference;
use crate::{Controller, Reads};
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointSubset, Endpoints};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use skiff_view::{Change, Key, View};
use std::net::IpAddr;

const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP_MIRROR_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Marks Endpoints that older programs use for leader election.
const LEADER_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";
/// Maximum addresses mirrored per subset.
const SUBSET_MAX: usize = 1000;

pub(crate) struct Mirrors;

impl Controller for Mirrors {
    fn name(&self) -> &'static str {
        "mirrors"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "services"), ("", "endpoints"), ("discovery.k8s.io", "endpointslices")])
    }

    fn keys(&self, _: &View, change: &Change) -> Vec<Key> {
        if change.resource.plural != "endpointslices" {
            return vec![change.key.clone()];
        }
        let owners = [&change.before, &change.after].into_iter().flatten().flat_map(|identity| identity.owners.iter());
        let endpoints_owners = owners.filter(|owner| owner.kind == "Endpoints");
        let mut keys: Vec<_> = endpoints_owners.map(|owner| Key::new(&change.key.namespace, &owner.name)).collect();
        keys.dedup();
        keys
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.endpoints.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let slices = context.view.slices_of(key).into_iter();
        let managed = slices.filter(|slice| slice.labels.get(MANAGED_BY).is_some_and(|manager| manager == MANAGER));
        let existing: Vec<EndpointSlice> = managed.map(|slice| slice.read()).collect();

        match endpoints_to_mirror(context.view, key) {
            Some(endpoints) => slice_set(&endpoints, key).reconcile(contents(&endpoints), &existing, &mut plan),
            None => {
                for slice in &existing {
                    plan.push(delete(super::slices(), &slice.metadata));
                }
            }
        }

        plan
    }
}

/// The Endpoints to mirror, if any.
fn endpoints_to_mirror(view: &View, key: &Key) -> Option<Endpoints> {
    let spec = view.services.get(key)?.spec.as_ref()?;
    let packed = view.endpoints.get(key).filter(|endpoints| !is_ours(endpoints) && !endpoints.identity.deleting)?;
    if spec.selector.is_some() || packed.labels.get(SKIP_MIRROR_LABEL).is_some_and(|value| value == "true") {
        return None;
    }
    let endpoints = packed.read();
    let is_election_lock =
        endpoints.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(LEADER_ANNOTATION));
    (!is_election_lock).then_some(endpoints)
}

fn slice_set(endpoints: &Endpoints, key: &Key) -> SliceSet {
    let mut labels = endpoints.metadata.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_LABEL.into(), key.name.clone());
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    let owner = owner_reference("v1", "Endpoints", &endpoints.metadata);
    SliceSet {
        owner,
        namespace: endpoints.metadata.namespace.clone(),
        labels,
        trigger: None,
        outage: Outage::default(),
    }
}

fn endpoint(address: &EndpointAddress, is_ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![address.ip.clone()],
        conditions: Some(EndpointConditions { ready: Some(is_ready), ..Default::default() }),
        hostname: address.hostname.clone(),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Default::default()
    }
}

/// One slice per subset and IP family.
fn contents(endpoints: &Endpoints) -> Vec<SliceContent> {
    endpoints.subsets.iter().flatten().flat_map(subset_slices).collect()
}

fn subset_slices(subset: &EndpointSubset) -> Vec<SliceContent> {
    let ready = subset.addresses.iter().flatten().map(|address| (address, true));
    let not_ready = subset.not_ready_addresses.iter().flatten().map(|address| (address, false));

    let mut ipv4 = Vec::new();
    let mut ipv6 = Vec::new();
    for (address, is_ready) in ready.chain(not_ready).take(SUBSET_MAX) {
        match address.ip.parse() {
            Ok(IpAddr::V4(_)) => ipv4.push(endpoint(address, is_ready)),
            Ok(IpAddr::V6(_)) => ipv6.push(endpoint(address, is_ready)),
            Err(_) => {}
        }
    }

    let ports = subset.ports.iter().flatten().map(|port| EndpointPort {
        name: Some(port.name.clone().unwrap_or_default()),
        protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".into())),
        port: Some(port.port),
        app_protocol: port.app_protocol.clone(),
    });
    let ports: Vec<_> = ports.collect();

    let content = |(address_type, endpoints): (&'static str, Vec<Endpoint>)| SliceContent {
        address_type,
        ports: (!ports.is_empty()).then(|| ports.clone()),
        endpoints: Some(endpoints),
    };
    [("IPv4", ipv4), ("IPv6", ipv6)].into_iter().filter(|(_, endpoints)| !endpoints.is_empty()).map(content).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, check, merge, object};
    use skiff_json::{Value, json};

    fn service(patch: Value) -> Value {
        let mut service = object("v1", "Service", "db", json!({"spec": {"ports": [{"port": 5432}]}}));
        merge(&mut service, patch);
        service
    }

    fn endpoints(patch: Value) -> Value {
        let subset = json!({"addresses": [{"ip": "192.0.2.7"}], "notReadyAddresses": [{"ip": "2001:db8::7"}], "ports": [{"port": 5432}]});
        let mut endpoints = object("v1", "Endpoints", "db", json!({"subsets": [subset]}));
        merge(&mut endpoints, patch);
        endpoints
    }

    /// Each written slice: its IP family, port and addresses.
    fn written_slices(world: &World) -> Vec<String> {
        let plan = world.plan(&Mirrors, "d/db");
        let line = |verb: &str, slice: &Value| {
            let describe = |endpoint: &Value| {
                format!("{}:{}", endpoint["addresses"][0].as_str().unwrap(), endpoint["conditions"]["ready"])
            };
            let addresses: Vec<_> = slice["endpoints"].as_array().unwrap().iter().map(describe).collect();
            format!(
                "{verb} {} {} {}",
                slice["addressType"].as_str().unwrap(),
                slice["ports"][0]["port"],
                addresses.join(" ")
            )
        };

        let action = |action: &crate::Action| match action {
            crate::Action::Create { object, .. } => line("create", object),
            crate::Action::Update { object, .. } => line("update", object),
            crate::Action::Delete { key, .. } => format!("delete {}", key.name),
            other => format!("{other:?}"),
        };
        plan.actions.iter().map(action).collect()
    }

    #[test]
    fn mirrors_manually_managed_endpoints() {
        let check_slices = |case: &str, objects: Vec<Value>, expected: &[&str]| {
            assert_eq!(written_slices(&World::of(objects)), expected, "{case}");
        };
        let empty = || json!({});
        let both = ["create IPv4 5432 192.0.2.7:true", "create IPv6 5432 2001:db8::7:false"];

        check_slices("a Service without a selector", vec![service(empty()), endpoints(empty())], &both);
        check_slices("no Service", vec![endpoints(empty())], &[]);

        let with_selector = json!({"spec": {"selector": {"app": "db"}}});
        check_slices("a Service with a selector", vec![service(with_selector), endpoints(empty())], &[]);

        let skipped = json!({"metadata": {"labels": {SKIP_MIRROR_LABEL: "true"}}});
        check_slices("opted out of mirroring", vec![service(empty()), endpoints(skipped)], &[]);

        let leader_election = json!({"metadata": {"annotations": {LEADER_ANNOTATION: "{}"}}});
        check_slices("used only for leader election", vec![service(empty()), endpoints(leader_election)], &[]);

        let slice = |manager: &str| {
            let labels = json!({SERVICE_LABEL: "db", MANAGED_BY: manager});
            let patch = json!({"metadata": {"labels": labels}, "addressType": "IPv4", "endpoints": [], "ports": [{"name": "", "port": 5432, "protocol": "TCP"}]});
            object("discovery.k8s.io/v1", "EndpointSlice", "s", patch)
        };

        let changed = ["update IPv4 5432 192.0.2.7:true", "create IPv6 5432 2001:db8::7:false"];
        check_slices("the Endpoints changed", vec![service(empty()), endpoints(empty()), slice(MANAGER)], &changed);
        check_slices("the Endpoints were deleted", vec![service(empty()), slice(MANAGER)], &["delete s"]);
        check_slices("a slice of another manager", vec![service(empty()), slice("me")], &[]);
        check("no objects", &World::of([]), &Mirrors, "d/db", &[]);
    }
}

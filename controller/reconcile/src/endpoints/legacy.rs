//! Creates and updates a Service's legacy `v1` Endpoints object from its pods.

use super::backends::{Backend, Ports, ResolvedPort, changed_at, created_at, families, hostname, ports_of, reference};
use super::{HEADLESS, LEGACY_MANAGED_BY, legacy, set_trigger};
use crate::action::{Action, Context, Plan, value};
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_view::{Key, Packed};
use std::collections::BTreeMap;

pub(super) fn is_ours(endpoints: &Packed<Endpoints>) -> bool {
    endpoints.labels.contains_key(LEGACY_MANAGED_BY)
}

/// All addresses, grouped by ports.
fn subsets_for(service: &Service, backends: &[Backend]) -> Option<Vec<EndpointSubset>> {
    let mut groups: BTreeMap<Ports, (Vec<EndpointAddress>, Vec<EndpointAddress>)> = BTreeMap::new();
    let primary_family = families(service)[0];
    for backend in backends.iter().filter(|backend| !backend.terminating) {
        let Some(ip) = backend.pod.ip_of(primary_family) else { continue };
        let address = EndpointAddress {
            ip: ip.to_owned(),
            hostname: hostname(service, &backend.pod),
            node_name: backend.pod.node.as_deref().map(str::to_owned),
            target_ref: Some(reference(&backend.pod)),
        };
        let (ready, not_ready) = groups.entry(ports_of(service, &backend.pod)).or_default();
        if backend.ready { ready.push(address) } else { not_ready.push(address) }
    }

    let non_empty = |addresses: Vec<EndpointAddress>| Some(addresses).filter(|addresses| !addresses.is_empty());
    let port = |port: ResolvedPort| EndpointPort {
        name: port.name,
        protocol: Some(port.protocol),
        port: port.number,
        app_protocol: port.app_protocol,
    };
    let subsets = groups.into_iter().map(|(ports, (ready, not_ready))| EndpointSubset {
        addresses: non_empty(ready),
        not_ready_addresses: non_empty(not_ready),
        ports: (!ports.is_empty()).then(|| ports.into_iter().map(port).collect()),
    });
    Some(subsets.collect::<Vec<_>>()).filter(|subsets| !subsets.is_empty())
}

/// Whether the pod is already listed with its current readiness.
fn is_listed(endpoints: &Endpoints, backend: &Backend) -> bool {
    let subsets = endpoints.subsets.iter().flatten();
    let addresses = subsets
        .flat_map(|subset| if backend.ready { &subset.addresses } else { &subset.not_ready_addresses })
        .flatten();
    let uid = Some(backend.pod.identity.uid.as_str());
    addresses.into_iter().any(|address| address.target_ref.as_ref().is_some_and(|target| target.uid.as_deref() == uid))
}

pub(super) fn legacy_for(context: &Context<'_>, key: &Key, service: &Service, backends: &[Backend], plan: &mut Plan) {
    let existing = context.view.endpoints.get(key);
    // The Endpoints are managed manually.
    if existing.is_some_and(|existing| !is_ours(existing)) {
        return;
    }

    let old = existing.map(|existing| existing.read());
    let subsets = subsets_for(service, backends);

    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(LEGACY_MANAGED_BY.into(), "endpoint-controller".into());
    if service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref()) == Some("None") {
        labels.insert(HEADLESS.into(), String::new());
    }

    let was_listed = |backend: &Backend| old.as_ref().is_some_and(|old| is_listed(old, backend));
    let changed_pods = backends.iter().filter(|backend| !backend.terminating && !was_listed(backend));
    let creation = old.is_none().then(|| created_at(service)).flatten();
    let trigger = changed_pods.filter_map(|backend| changed_at(&backend.pod)).chain(creation).min();

    match old {
        Some(old) if old.subsets == subsets && old.metadata.labels.as_ref() == Some(&labels) => {}
        Some(old) => {
            let mut changed = old;
            changed.subsets = subsets;
            changed.metadata.labels = Some(labels);
            set_trigger(&mut changed.metadata, trigger);
            plan.push(Action::Update { resource: legacy(), object: value(&changed), subresource: None });
        }
        None => {
            let mut metadata = ObjectMeta {
                name: Some(key.name.clone()),
                namespace: Some(key.namespace.clone()),
                labels: Some(labels),
                ..Default::default()
            };
            set_trigger(&mut metadata, trigger);
            let object = value(&Endpoints { metadata, subsets });
            plan.push(Action::Create { resource: legacy(), object, announce: None });
        }
    }
}

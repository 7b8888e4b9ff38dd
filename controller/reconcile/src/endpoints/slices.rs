//! Builds EndpointSlices: pods grouped by ports, at most 100 per slice.

use super::backends::{Backend, Ports, changed_at, created_at, families, hostname, ports_of, reference};
use super::{HEADLESS, MANAGED_BY, MANAGER, SERVICE_LABEL, delete, set_trigger, slices};
use crate::action::{Action, Plan, value};
use crate::owned::owner_reference;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use skiff_routing::outage::{LOST, REPLACING_SINCE};
use std::collections::{BTreeMap, BTreeSet};

const SLICE_MAX: usize = 100;

fn endpoint(service: &Service, backend: &Backend, family: &str) -> Endpoint {
    Endpoint {
        addresses: backend.pod.ip_of(family).map(str::to_owned).into_iter().collect(),
        zone: backend.zone.clone(),
        conditions: Some(EndpointConditions {
            ready: Some(backend.ready),
            serving: Some(backend.serving),
            terminating: Some(backend.terminating),
        }),
        hostname: hostname(service, &backend.pod),
        node_name: backend.pod.node.as_deref().map(str::to_owned),
        target_ref: Some(reference(&backend.pod)),
        ..Default::default()
    }
}

/// The content of one slice. The placeholder slice of a Service without pods has no ports or endpoints.
pub(super) struct SliceContent {
    pub address_type: &'static str,
    pub ports: Option<Vec<EndpointPort>>,
    pub endpoints: Option<Vec<Endpoint>>,
}

/// The metadata shared by all slices of one owner.
pub(super) struct SliceSet {
    pub owner: OwnerReference,
    pub namespace: Option<String>,
    pub labels: BTreeMap<String, String>,
    /// The time of the earliest change in this write.
    pub trigger: Option<Timestamp>,
    pub outage: Outage,
}

/// What the slices tell the proxy about missing pods.
#[derive(Default)]
pub(super) struct Outage {
    /// The addresses of the pods on lost nodes.
    lost: BTreeSet<String>,
    replacing_since: Option<Timestamp>,
}

impl Outage {
    /// The annotations for a slice with these endpoints. `None` is an absent one.
    fn annotations(&self, endpoints: Option<&[Endpoint]>) -> [(&'static str, Option<String>); 2] {
        let addresses = endpoints.into_iter().flatten().flat_map(|endpoint| &endpoint.addresses);
        let lost: Vec<_> = addresses.filter(|address| self.lost.contains(*address)).map(String::as_str).collect();
        [
            (LOST, (!lost.is_empty()).then(|| lost.join(","))),
            (REPLACING_SINCE, self.replacing_since.map(skiff_types::meta::format_time)),
        ]
    }

    fn annotate(&self, slice: &mut EndpointSlice) {
        let annotations = slice.metadata.annotations.get_or_insert_default();
        for (key, value) in self.annotations(slice.endpoints.as_deref()) {
            match value {
                Some(value) => annotations.insert(key.into(), value),
                None => annotations.remove(key),
            };
        }
    }

    fn is_recorded_in(&self, slice: &EndpointSlice) -> bool {
        let recorded = |key: &str| slice.metadata.annotations.as_ref()?.get(key);
        self.annotations(slice.endpoints.as_deref()).iter().all(|(key, value)| recorded(key) == value.as_ref())
    }
}

/// The slice contents for one IP family.
fn contents(service: &Service, backends: &[Backend], address_type: &'static str) -> Vec<SliceContent> {
    let mut groups: BTreeMap<Ports, Vec<&Backend>> = BTreeMap::new();
    for backend in backends.iter().filter(|backend| backend.pod.ip_of(address_type).is_some()) {
        groups.entry(ports_of(service, &backend.pod)).or_default().push(backend);
    }

    let mut desired: Vec<SliceContent> = Vec::new();
    for (ports, members) in groups {
        let ports: Vec<_> = ports
            .into_iter()
            .map(|port| EndpointPort {
                name: Some(port.name.unwrap_or_default()),
                protocol: Some(port.protocol),
                port: Some(port.number),
                app_protocol: port.app_protocol,
            })
            .collect();

        // An empty list is not stored, so it would differ from the slice for ever.
        let ports = (!ports.is_empty()).then_some(ports);
        for chunk in members.chunks(SLICE_MAX) {
            let endpoints = Some(chunk.iter().map(|backend| endpoint(service, backend, address_type)).collect());
            desired.push(SliceContent { address_type, ports: ports.clone(), endpoints });
        }
    }

    if desired.is_empty() {
        desired.push(SliceContent { address_type, ports: None, endpoints: None });
    }
    desired
}

pub(super) fn slices_for(
    service: &Service,
    backends: &[Backend],
    replacing_since: Option<Timestamp>,
    existing: &[EndpointSlice],
    plan: &mut Plan,
) {
    let families = families(service);
    let desired = families.iter().flat_map(|family| contents(service, backends, family)).collect();

    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_LABEL.into(), service.metadata.name.clone().unwrap_or_default());
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    if service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref()) == Some("None") {
        labels.insert(HEADLESS.into(), String::new());
    }

    let published: Vec<&Endpoint> = existing.iter().flat_map(|slice| slice.endpoints.iter().flatten()).collect();
    let changed_pods = backends.iter().filter(|backend| !published.contains(&&endpoint(service, backend, families[0])));
    let creation = existing.is_empty().then(|| created_at(service)).flatten();
    let trigger = changed_pods.filter_map(|backend| changed_at(&backend.pod)).chain(creation).min();

    let lost = backends.iter().filter(|backend| backend.is_lost).flat_map(|backend| backend.pod.ips());
    let outage = Outage { lost: lost.map(str::to_owned).collect(), replacing_since };

    let owner = owner_reference("v1", "Service", &service.metadata);
    SliceSet { owner, namespace: service.metadata.namespace.clone(), labels, trigger, outage }
        .reconcile(desired, existing, plan);
}

impl SliceSet {
    /// Reconciles the existing slices to `desired`. A slice with matching ports is updated in place.
    pub fn reconcile(&self, desired: Vec<SliceContent>, existing: &[EndpointSlice], plan: &mut Plan) {
        let mut unused: Vec<_> = existing.iter().collect();
        let mut unmatched = Vec::new();
        for content in desired {
            match unused
                .iter()
                .position(|slice| slice.ports == content.ports && slice.address_type == content.address_type)
            {
                Some(index) => self.update(unused.remove(index), content, plan),
                None => unmatched.push(content),
            }
        }

        for content in unmatched {
            match unused.iter().rposition(|slice| slice.address_type == content.address_type) {
                Some(index) => self.update(unused.remove(index), content, plan),
                None => plan.push(self.create(content)),
            }
        }

        for slice in unused {
            plan.push(delete(slices(), &slice.metadata));
        }
    }

    fn update(&self, slice: &EndpointSlice, content: SliceContent, plan: &mut Plan) {
        let SliceContent { ports, endpoints, .. } = content;
        let has_same_labels = slice.metadata.labels.as_ref() == Some(&self.labels);
        if slice.ports == ports && slice.endpoints == endpoints && has_same_labels && self.outage.is_recorded_in(slice)
        {
            return;
        }

        let mut changed = slice.clone();
        changed.ports = ports;
        changed.endpoints = endpoints;
        changed.metadata.labels = Some(self.labels.clone());
        self.outage.annotate(&mut changed);
        set_trigger(&mut changed.metadata, self.trigger);
        plan.push(Action::Update { resource: slices(), object: value(&changed), subresource: None });
    }

    fn create(&self, content: SliceContent) -> Action {
        let mut slice = EndpointSlice {
            metadata: ObjectMeta {
                generate_name: Some(format!("{}-", self.owner.name)),
                namespace: self.namespace.clone(),
                labels: Some(self.labels.clone()),
                owner_references: Some(vec![self.owner.clone()]),
                ..Default::default()
            },
            address_type: content.address_type.into(),
            endpoints: content.endpoints,
            ports: content.ports,
        };
        self.outage.annotate(&mut slice);
        set_trigger(&mut slice.metadata, self.trigger);
        Action::Create { resource: slices(), object: value(&slice), announce: None }
    }
}

//! Resolves the backends of sites to pods, with what the nodes have observed at each pod's port.

use crate::observations::Observations;
use crate::policies::{Denial, Policies};
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use skiff_reconcile::sites::Site;
use skiff_routing::{Port, Target};
use skiff_view::{Key, Pod};
use std::collections::BTreeMap;
use std::net::SocketAddr;

pub(crate) enum Backend<'o> {
    /// The Service or its port does not exist.
    Missing,
    /// Skiff does not manage the Service's endpoints.
    External,
    Pods {
        service: &'o Service,
        endpoints: Vec<Endpoint<'o>>,
    },
}

impl<'o> Backend<'o> {
    pub fn endpoints(&self) -> &[Endpoint<'o>] {
        match self {
            Backend::Pods { endpoints, .. } => endpoints,
            Backend::Missing | Backend::External => &[],
        }
    }
}

/// The port of a pod that a site sends requests to.
pub(crate) struct Endpoint<'o> {
    pub pod: &'o Pod,
    pub fault: Option<PortFault>,
    pub denial: Option<Denial>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum PortFault {
    Undeclared,
    Closed(u16),
    LoopbackOnly(u16),
    AllRequestsFail,
    /// The pod still counts as serving.
    ManyRequestsFail,
}

impl PortFault {
    pub fn is_total(self) -> bool {
        self != PortFault::ManyRequestsFail
    }

    /// The end of a sentence about the pod.
    pub fn describe(self) -> String {
        match self {
            PortFault::Undeclared => "has no container port with the name of the Service's targetPort".into(),
            PortFault::Closed(port) => format!("does not listen on port {port}"),
            PortFault::LoopbackOnly(port) => format!("listens on port {port} only at its loopback address"),
            PortFault::AllRequestsFail => "fails all requests, with a 5xx status or without a response".into(),
            PortFault::ManyRequestsFail => "fails at least half of its requests".into(),
        }
    }
}

pub(crate) type Backends<'o> = BTreeMap<&'o Target, Backend<'o>>;

pub(crate) fn resolve<'o>(seen: &'o Observations, sites: &[(&Key, &'o Site)], checks: &PortChecks<'_>) -> Backends<'o> {
    let mut backends = Backends::new();
    for target in sites.iter().flat_map(|(_, site)| &site.backends) {
        backends.entry(target).or_insert_with(|| backend(seen, target, checks));
    }
    backends
}

fn backend<'o>(seen: &'o Observations, target: &Target, checks: &PortChecks<'_>) -> Backend<'o> {
    let service = seen.view.services.get(&Key::new(&target.namespace, &target.service));
    let Some((service, spec)) = service.and_then(|service| Some((service, service.spec.as_ref()?))) else {
        return Backend::Missing;
    };
    let Some(selector) = spec.selector.as_ref().filter(|selector| !selector.is_empty()) else {
        return Backend::External;
    };

    let is_udp = matches!(target.port, Port::Udp(_));
    let is_meant = |port: &&ServicePort| match &target.port {
        _ if is_udp != (port.protocol.as_deref() == Some("UDP")) => false,
        Port::Number(number) | Port::Udp(number) => port.port == i32::from(*number),
        Port::Name(name) => port.name.as_ref() == Some(name),
    };
    let Some(port) = spec.ports.iter().flatten().find(is_meant) else { return Backend::Missing };

    let selected = seen.view.pods_labelled(&target.namespace, selector).filter(|(_, pod)| !pod.is_finished());
    let endpoints = selected.map(|(_, pod)| match target_port(pod, port) {
        Some(number) => checks.endpoint(pod, port.protocol.as_deref().unwrap_or("TCP"), number),
        None => Endpoint { pod, fault: Some(PortFault::Undeclared), denial: None },
    });
    Backend::Pods { service, endpoints: endpoints.collect() }
}

fn target_port(pod: &Pod, port: &ServicePort) -> Option<i32> {
    match &port.target_port {
        None => Some(port.port),
        Some(IntOrString::Int(number)) => Some(*number),
        Some(IntOrString::String(name)) => {
            let mut declared =
                pod.spec.containers.iter().chain(&pod.spec.init_containers).flat_map(|container| &container.ports);
            declared.find(|port| port.name.as_ref() == Some(name)).map(|named| named.container_port)
        }
    }
}

/// Everything that is known about the ports of pods.
pub(crate) struct PortChecks<'o> {
    seen: &'o Observations,
    policies: Policies<'o>,
    /// The addresses at which requests fail, and whether all do.
    failing: BTreeMap<SocketAddr, bool>,
}

impl<'o> PortChecks<'o> {
    pub fn new(seen: &'o Observations) -> PortChecks<'o> {
        let mut failing = BTreeMap::<SocketAddr, bool>::new();
        for backend in seen.node_reports().flat_map(|(_, report)| &report.failing_backends) {
            *failing.entry(backend.address).or_default() |= backend.all_fail;
        }

        PortChecks { seen, policies: Policies::new(&seen.view), failing }
    }

    pub fn endpoint<'p>(&self, pod: &'p Pod, protocol: &str, number: i32) -> Endpoint<'p> {
        let number = u16::try_from(number).ok();
        let fault = number.filter(|_| protocol == "TCP").and_then(|number| self.fault(pod, number));
        Endpoint { pod, fault, denial: number.and_then(|number| self.policies.denial(pod, protocol, number)) }
    }

    fn fault(&self, pod: &Pod, number: u16) -> Option<PortFault> {
        let key = &pod.identity.key;
        let report = self.seen.report_of(pod);
        let mut closed = report.iter().flat_map(|report| &report.closed_ports);
        if let Some(closed) =
            closed.find(|entry| entry.port == number && entry.pod == key.name && entry.namespace == key.namespace)
        {
            return Some(if closed.is_loopback_only {
                PortFault::LoopbackOnly(number)
            } else {
                PortFault::Closed(number)
            });
        }

        let all_fail = pod.ips().find_map(|ip| self.failing.get(&SocketAddr::new(ip.parse().ok()?, number)))?;
        Some(if *all_fail { PortFault::AllRequestsFail } else { PortFault::ManyRequestsFail })
    }
}

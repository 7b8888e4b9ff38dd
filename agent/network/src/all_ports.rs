//! Services whose address leads to their pods on every port and protocol. They give a Compose service an address that
//! outlives its pods.
//!
//! Such a Service may also have fixed addresses from a Compose file. Any project can choose the same ones, so they
//! apply only to connections from the pods of its own project.

use imbl::{OrdMap, OrdSet};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_compose_proto::annotations::{ALL_PORTS, FIXED_IPS, PROJECT_LABEL};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// Each pod costs a rule.
const PODS_MAX: usize = 32;
/// Each fixed address costs a map element for each of the project's pods on the node.
const FIXED_IPS_MAX: usize = 8;
const FIXED_SERVICES_MAX: usize = 128;

/// Namespace and name, of a Service or of a project.
pub type Key = (String, String);

/// The addresses of one Service, and the pods that they lead to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Translation {
    pub cluster_ips: Vec<IpAddr>,
    pub fixed_ips: Vec<IpAddr>,
    /// The project whose pods may use `fixed_ips`.
    pub project: Option<Key>,
    pub pods: Vec<IpAddr>,
}

impl Translation {
    /// `None` for an ordinary Service.
    pub(crate) fn of(
        service: &Service,
        slices: &[Arc<EndpointSlice>],
        cluster_ips: Vec<IpAddr>,
    ) -> Option<Translation> {
        let (index, count) = share(service)?;
        let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let ranked =
            endpoints.filter_map(|endpoint| Some((rank(endpoint)?, endpoint.addresses.first()?.parse().ok()?)));
        let (ipv4, ipv6): (BTreeSet<(u8, IpAddr)>, _) = ranked.partition(|(_, ip): &(u8, IpAddr)| ip.is_ipv4());

        Some(Translation {
            cluster_ips,
            fixed_ips: fixed_ips(service).collect(),
            project: project_of(&service.metadata),
            pods: [ipv4, ipv6].iter().flat_map(|ranked| select(ranked, index, count)).collect(),
        })
    }
}

fn annotation<'s>(service: &'s Service, key: &str) -> Option<&'s str> {
    service.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// The index and count of a Service that has all ports.
pub(crate) fn share(service: &Service) -> Option<(usize, usize)> {
    let (index, count) = annotation(service, ALL_PORTS)?.split_once('/')?;
    Some((index.parse().ok()?, count.parse().ok()?)).filter(|(index, count)| index < count)
}

fn fixed_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    annotation(service, FIXED_IPS).unwrap_or_default().split(',').take(FIXED_IPS_MAX).filter_map(|ip| ip.parse().ok())
}

fn project_of(metadata: &ObjectMeta) -> Option<Key> {
    Some((metadata.namespace.clone()?, metadata.labels.as_ref()?.get(PROJECT_LABEL)?.clone()))
}

/// Lower is better. An endpoint that is ready but not serving is an unready pod that the Service publishes anyway.
fn rank(endpoint: &Endpoint) -> Option<u8> {
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    let is_ready = conditions.ready.unwrap_or(true);

    match (is_ready, conditions.serving.unwrap_or(is_ready)) {
        (true, true) => Some(0),
        (false, true) if conditions.terminating == Some(true) => Some(1),
        (true, false) => Some(2),
        (false, _) => None,
    }
}

/// One Service's share of the best pods. Each of those pods is in a share, and no share is empty while there is a pod.
fn select(ranked: &BTreeSet<(u8, IpAddr)>, index: usize, count: usize) -> Vec<IpAddr> {
    let Some((best_rank, _)) = ranked.first() else { return Vec::new() };
    let best: Vec<_> = ranked.iter().filter(|(rank, _)| rank == best_rank).map(|(_, ip)| *ip).collect();

    best.iter().copied().skip(index % best.len()).step_by(count).take(PODS_MAX).collect()
}

/// All such Services, and the projects of this node's pods. Clones share unchanged data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Translations {
    pub(crate) services: OrdMap<Key, Arc<Translation>>,
    /// The Services that have fixed addresses, by project.
    fixed: OrdSet<(Key, Key)>,
    /// By pod UID.
    projects: OrdMap<String, Key>,
}

impl Translations {
    /// `None` removes the Service.
    pub fn set(&mut self, service: &Key, translation: Option<Translation>) {
        if self.services.get(service).map(|current| &**current) == translation.as_ref() {
            return;
        }
        if let Some(project) = self.services.remove(service).and_then(|previous| previous.project.clone()) {
            self.fixed.remove(&(project, service.clone()));
        }

        let Some(translation) = translation else { return };
        if let Some(project) = translation.project.as_ref().filter(|_| !translation.fixed_ips.is_empty()) {
            self.fixed.insert((project.clone(), service.clone()));
        }
        self.services.insert(service.clone(), Arc::new(translation));
    }

    /// Records the project of one of this node's pods. `None` removes the pod.
    pub fn set_pod(&mut self, uid: &str, metadata: Option<&ObjectMeta>) {
        match metadata.and_then(project_of) {
            Some(project) => self.projects.insert(uid.to_owned(), project),
            None => self.projects.remove(uid),
        };
    }

    /// The Services whose fixed addresses a pod may use.
    pub(crate) fn fixed_for<'t>(&'t self, uid: &str) -> impl Iterator<Item = (&'t Key, &'t Translation)> + use<'t> {
        let of_project = move |project: &'t Key| {
            self.fixed.range((project.clone(), Key::default())..).take_while(move |(other, _)| other == project)
        };

        let services = self.projects.get(uid).into_iter().flat_map(of_project).take(FIXED_SERVICES_MAX);
        services.filter_map(move |(_, service)| Some((service, &**self.services.get(service)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    fn service(share: &str) -> Service {
        let annotations = json!({ALL_PORTS: share, FIXED_IPS: "172.22.1.254"});
        let metadata = json!({"namespace": "a", "labels": {PROJECT_LABEL: "mail"}, "annotations": annotations});
        skiff_json::from_value(json!({"metadata": metadata})).unwrap()
    }

    /// Each word is a pod, numbered from 0, that is `r`eady, `s`erving or `t`erminating.
    fn slice(pods: &str) -> Arc<EndpointSlice> {
        let endpoint = |(number, flags): (usize, &str)| {
            let conditions = json!({"ready": flags.contains('r'), "serving": flags.contains('s'), "terminating": flags.contains('t')});
            json!({"addresses": [format!("10.42.0.{number}")], "conditions": conditions})
        };
        let endpoints: Vec<Value> = pods.split_whitespace().enumerate().map(endpoint).collect();
        Arc::new(
            skiff_json::from_value(json!({"metadata": {}, "addressType": "IPv4", "endpoints": endpoints})).unwrap(),
        )
    }

    #[test]
    fn an_address_leads_to_its_share_of_the_best_pods() {
        for (share, pods, expected) in [
            ("0/1", "", Some(vec![])),
            ("0/1", "r", Some(vec![0])),
            ("0/1", "r rs", Some(vec![1])),
            ("0/1", "st rs", Some(vec![1])),
            ("0/1", "r st", Some(vec![1])),
            ("0/1", "t -", Some(vec![])),
            ("0/2", "rs rs rs", Some(vec![0, 2])),
            ("1/2", "rs rs rs", Some(vec![1])),
            ("1/2", "rs r", Some(vec![0])),
            ("1/1", "rs", None),
            ("0/0", "rs", None),
            ("all", "rs", None),
        ] {
            let found =
                Translation::of(&service(share), &[slice(pods)], Vec::new()).map(|translation| translation.pods);
            let expected =
                expected.map(|pods| Vec::from_iter(pods.into_iter().map(|n: u8| IpAddr::from([10, 42, 0, n]))));
            assert_eq!(found, expected, "{share} of {pods}");
        }
    }

    #[test]
    fn a_fixed_address_applies_only_to_its_own_project() {
        let key = ("a".to_owned(), "resolver".to_owned());
        let mut translations = Translations::default();
        translations.set(&key, Translation::of(&service("0/1"), &[], Vec::new()));

        for (namespace, project, expected) in [("a", "blog", 0), ("b", "mail", 0), ("a", "mail", 1)] {
            let metadata = json!({"namespace": namespace, "labels": {PROJECT_LABEL: project}});
            translations.set_pod("uid", Some(&skiff_json::from_value(metadata).unwrap()));
            assert_eq!(translations.fixed_for("uid").count(), expected, "{namespace}/{project}");
        }

        translations.set(&key, None);
        translations.set_pod("uid", None);
        assert_eq!(translations, Translations::default());
    }
}

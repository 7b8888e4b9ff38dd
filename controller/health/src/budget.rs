//! Bounds the work for one namespace's sites. Hosts, ports, pods and NetworkPolicies are each cheap, but they multiply.

use crate::observations::Observations;
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};
use skiff_reconcile::sites::{SITES_MAX, Site};
use skiff_view::{Key, View};
use std::collections::{BTreeMap, BTreeSet};

/// A check is a pod behind a site, or a NetworkPolicy for one port of a pod.
const CHECKS_MAX: usize = 500_000;

#[derive(Default)]
struct Usage {
    policies: usize,
    sites: usize,
    checks: usize,
}

impl Usage {
    fn is_within_limits(&self) -> bool {
        self.sites <= SITES_MAX && self.checks <= CHECKS_MAX
    }
}

pub(crate) struct Budget<'o> {
    seen: &'o Observations,
    by_namespace: BTreeMap<String, Usage>,
}

impl<'o> Budget<'o> {
    pub fn new(seen: &'o Observations) -> Budget<'o> {
        Budget { seen, by_namespace: BTreeMap::new() }
    }

    /// Counts a site, and returns whether to evaluate it. `new_ports` are those of its pods that no earlier site uses.
    pub fn admit(&mut self, namespace: &str, pods: usize, new_ports: usize) -> bool {
        let policies = &self.seen.view.network_policies;
        let unused = || Usage { policies: policies.namespace(namespace).count(), ..Usage::default() };
        let usage = self.by_namespace.entry(namespace.to_owned()).or_insert_with(unused);

        usage.sites += 1;
        usage.checks += pods + new_ports * usage.policies;
        usage.is_within_limits()
    }

    /// The sites of Ingresses, routes and Services that fit.
    pub fn admit_sites(&mut self) -> Vec<(&'o Key, &'o Site)> {
        let seen = self.seen;
        let mut pod_counts = BTreeMap::new();
        let mut known_targets = BTreeSet::new();
        let mut admitted = Vec::new();

        for (key, site) in seen.sites.iter().filter(|(key, _)| !seen.is_terminating(&key.namespace)) {
            let mut pods = 0;
            let mut new_ports = 0;
            for target in &site.backends {
                let count = || pod_count(&seen.view, &Key::new(&target.namespace, &target.service));
                let count = *pod_counts.entry((&target.namespace, &target.service)).or_insert_with(count);

                pods += count.max(1);
                if known_targets.insert(target) {
                    new_ports += count;
                }
            }

            if self.admit(&key.namespace, pods, new_ports) {
                admitted.push((key, site));
            }
        }
        admitted
    }

    /// One for each namespace with sites that were left out.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        let exceeded = self.by_namespace.iter().filter(|(_, usage)| !usage.is_within_limits());
        exceeded.map(|(namespace, _)| {
            let subject = Subject::new(SubjectKind::Site, namespace, "(others)");
            let summary = format!("some sites in namespace {namespace} are not evaluated, because it has too many");
            let next_step = "move some of its hosts or published ports to another namespace";
            let limit = format!("the limit is {SITES_MAX} sites, and {CHECKS_MAX} checks of their pods");

            Problem::new(Kind::NotObserved, subject, Severity::Unknown, self.seen.now, summary, next_step)
                .with_evidence([limit])
        })
    }
}

fn pod_count(view: &View, service: &Key) -> usize {
    let selector = view.services.get(service).and_then(|service| service.spec.as_ref()?.selector.as_ref());
    match selector {
        Some(selector) if !selector.is_empty() => view.pods_labelled(&service.namespace, selector).count(),
        _ => 0,
    }
}

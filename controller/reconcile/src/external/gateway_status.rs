//! Gateway API status controller for GatewayClasses, Gateways, ListenerSets, routes and policies. `Accepted` and
//! `ResolvedRefs` depend only on the objects.

use super::claims::{self, Claim};
use super::gateway::{self, CONTROLLER, GROUP, Gateway, Route, Verdict, hosts, policies, reservations};
use super::gateway_addresses::{self, Shortage};
use super::gateway_conditions::{conditions, status_update, verdict_condition};
use super::{gateway_classes, gateway_programmed};
use crate::action::{Action, Context, EventNote, Plan};
use crate::{Controller, Reads};
use skiff_json::{Value, json};
use skiff_objects::ingress;
use skiff_routing::ownership::wildcards_over;
use skiff_types::meta::list_at;
use skiff_view::{Change, Document, Key, View};
use std::collections::{BTreeMap, BTreeSet};

/// The limit in upstream's CRD.
const ANCESTORS_MAX: usize = 16;

pub(crate) struct Gateways;

impl Controller for Gateways {
    fn name(&self) -> &'static str {
        "gateways"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[
            (GROUP, "gatewayclasses"),
            (GROUP, "gateways"),
            (GROUP, "httproutes"),
            (GROUP, "grpcroutes"),
            (GROUP, "tlsroutes"),
            (GROUP, "tcproutes"),
            (GROUP, "udproutes"),
            (GROUP, "listenersets"),
            (GROUP, "referencegrants"),
            (GROUP, "backendtlspolicies"),
            ("networking.k8s.io", "ingresses"),
            ("networking.k8s.io", "ingressclasses"),
            ("apiextensions.k8s.io", "customresourcedefinitions"),
            ("", "configmaps"),
            ("", "namespaces"),
            ("", "nodes"),
            ("", "secrets"),
            ("", "services"),
        ])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let is_affected = match change.resource.plural.as_str() {
            "gatewayclasses" => return vec![all_classes(), all_gateways()],
            "nodes" => !view.gateways.is_empty(),
            // The objects of a removed CRD disappear without events.
            "customresourcedefinitions" => reservations::all(view).next().is_some(),
            _ => gateway::is_affected_by(view, change),
        };
        is_affected.then(all_gateways).into_iter().collect()
    }

    fn all(&self, view: &View) -> Vec<Key> {
        let is_unused = view.gateway_classes.is_empty() && reservations::all(view).next().is_none();
        if is_unused { Vec::new() } else { vec![all_classes(), all_gateways()] }
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        if key.name == all_classes().name {
            return Plan { actions: gateway_classes::updates(context), again_at: None };
        }

        let (gateways, routes) = gateway::evaluate(context.view);
        let mut reserving = Plan::default();
        let shortages = gateway_addresses::plan(context, &gateways, &mut reserving);

        let mut plan = Plan::default();
        if !gateways.is_empty() && !context.liveness.is_partitioned() {
            let nodes = gateway_programmed::reports(context);
            for gateway in &gateways {
                let refusal = match shortages.get(&*gateway.gateway.identity.key) {
                    // A status would publish the nodes' addresses, which the Gateway is about to leave.
                    Some(Shortage::Awaited) => continue,
                    Some(Shortage::Refused(fault)) => Some(fault),
                    None => None,
                };
                let status = gateway_programmed::status(context, gateway, &gateways, &nodes, refusal);
                plan.actions.extend(status_update(gateway.object, status));
            }
            plan.actions.extend(host_conflict_events(context.view, &gateways, &routes));
            plan.actions.extend(routes.iter().filter_map(|route| foreign_host_event(context.view, route)));
        }

        plan.actions
            .extend(routes.iter().filter_map(|route| status_update(route.object, route_status(context, route)?)));
        let policies = context.view.backend_tls_policies.values();
        plan.actions
            .extend(policies.filter_map(|policy| status_update(policy, policy_status(context, policy, &routes)?)));
        plan.actions.extend(reserving.actions);
        plan
    }
}

fn all_classes() -> Key {
    Key::new("", "classes")
}

/// Ports and hosts are a shared pool, so there is a single key.
fn all_gateways() -> Key {
    Key::new("", "gateways")
}

/// Builds the per-parent or per-ancestor status list `field`. `verdicts` holds each reference with its verdicts. Other
/// controllers' entries are retained. Returns None if ours are unchanged.
fn parent_statuses(
    context: &Context<'_>,
    object: &Document,
    [field, reference]: [&str; 2],
    verdicts: Vec<(Value, [Verdict; 2])>,
) -> Option<Value> {
    let before = list_at(&object.json["status"], &[field]).iter();
    let (previous, others): (Vec<_>, Vec<_>) = before.partition(|entry| entry["controllerName"] == CONTROLLER);

    let entries = verdicts.iter().map(|(parent, [accepted, resolved])| {
        let before = previous.iter().copied().find(|old| old[reference] == *parent).unwrap_or(&Value::Null);
        let updated = vec![verdict_condition("Accepted", accepted), verdict_condition("ResolvedRefs", resolved)];
        let updated = conditions(context, object, before, updated);
        json!({reference: parent, "controllerName": CONTROLLER, "conditions": updated})
    });

    let capacity = if field == "ancestors" { ANCESTORS_MAX.saturating_sub(others.len()) } else { usize::MAX };
    let entries: Vec<_> = entries.take(capacity).collect();
    entries.iter().ne(previous).then(|| json!({field: others.into_iter().chain(&entries).collect::<Vec<_>>()}))
}

fn route_status(context: &Context<'_>, route: &Route<'_>) -> Option<Value> {
    let verdicts =
        route.parents.iter().map(|(parent, accepted)| ((*parent).clone(), [accepted.clone(), route.resolved.clone()]));
    parent_statuses(context, route.object, ["parents", "parentRef"], verdicts.collect())
}

/// A policy has a status entry for each Gateway with a route to one of its Services.
fn policy_status(context: &Context<'_>, policy: &Document, routes: &[Route<'_>]) -> Option<Value> {
    let mut ancestors = BTreeMap::<&Key, Verdict>::new();
    let mut resolved = Ok(());
    let validity = policies::backend_tls(context.view, policy, &mut resolved).map(drop);

    for (service, section) in policies::targets(policy) {
        let effective = policies::check_effective(context.view, policy, &service, section);
        for gateway in routes.iter().filter(|route| route.services.contains(&service)).flat_map(|route| &route.gateways)
        {
            let accepted = ancestors.entry(gateway).or_insert(Ok(()));
            *accepted = accepted.clone().and(effective.clone());
        }
    }

    let verdicts = ancestors.into_iter().map(|(key, effective)| {
        let gateway = json!({"group": GROUP, "kind": "Gateway", "namespace": key.namespace, "name": key.name});
        (gateway, [effective.and(validity.clone()), resolved.clone()])
    });
    parent_statuses(context, policy, ["ancestors", "ancestorRef"], verdicts.collect())
}

/// A route that keeps other hosts is still accepted, so its status does not show the loss.
fn foreign_host_event(view: &View, route: &Route<'_>) -> Option<Action> {
    let host = route.foreign_hosts.keys().next().filter(|_| route.served.is_some())?;
    EventNote::warning(&route.object.identity, route.kind, "HostTaken", hosts::taken_message(host)).once(view)
}

/// Warns the newer of an Ingress and a Gateway that claim the same host on the same port.
fn host_conflict_events(view: &View, gateways: &[Gateway<'_>], routes: &[Route<'_>]) -> Vec<Action> {
    let ports: BTreeSet<_> = view.nodes.values().flat_map(|node| ingress::ports(node)).collect();
    let mut gateway_claims = claims::of_gateways(gateways, routes);
    gateway_claims.retain(|claim| !claim.is_dedicated && claim.port.is_some_and(|port| ports.contains(&port)));
    let ingresses = claims::of_ingresses(view);

    let mut warned = BTreeSet::new();
    let mut actions = Vec::new();
    let pairs = overlapping_claims(&gateway_claims, &ingresses)
        .into_iter()
        .chain(overlapping_claims(&ingresses, &gateway_claims).into_iter().map(|(a, b)| (b, a)));
    for (gateway, ingress) in pairs {
        let (older, younger) = if gateway.since < ingress.since { (gateway, ingress) } else { (ingress, gateway) };
        let is_first_warning = warned.insert(&younger.claimant.uid);
        if is_first_warning {
            let holder = match older.claimant.key.namespace == younger.claimant.key.namespace {
                true => format!("the {} {}", older.kind, older.claimant.key),
                false => "another namespace".into(),
            };
            let host = if older.host.is_empty() { "any host" } else { older.host };
            let message = format!("{holder} claimed {host} first and receives its requests on the shared ports");
            actions.extend(EventNote::warning(younger.claimant, younger.kind, "HostTaken", message).once(view));
        }
    }
    actions
}

/// Pairs each claim with the oldest of `others` for its host, and for each wildcard over it.
fn overlapping_claims<'c, 'v>(claims: &'c [Claim<'v>], others: &'c [Claim<'v>]) -> Vec<(&'c Claim<'v>, &'c Claim<'v>)> {
    let mut oldest = BTreeMap::new();
    for other in others {
        let oldest_claim = oldest.entry(other.host).or_insert(other);
        if other.since < oldest_claim.since {
            *oldest_claim = other;
        }
    }

    let mut pairs = Vec::new();
    for claim in claims {
        let hosts = wildcards_over(claim.host).chain([claim.host.to_owned()]);
        pairs.extend(hosts.filter_map(|host| Some((claim, *oldest.get(host.as_str())?))));
    }

    pairs
}

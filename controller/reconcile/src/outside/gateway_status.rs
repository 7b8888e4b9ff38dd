//! The statuses of classes, Gateways, ListenerSets, routes and policies. What is accepted and resolved follows from the objects alone.

use super::claims::{self, Claim};
use super::gateway::{self, CONTROLLER, GROUP, Gateway, Route, Verdict, policies};
use super::gateway_conditions::{conditions, said, write};
use super::gateway_programmed;
use crate::action::{Action, Context, EventNote, Plan};
use crate::{Controller, Reads};
use serde_json::{Value, json};
use skiff_api::ingress;
use skiff_api::meta::list_at;
use skiff_routing::ownership::wildcards_over;
use skiff_view::{Change, Document, Key, View};
use std::collections::{BTreeMap, BTreeSet};

/// Upstream's definition takes no more.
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
            ("", "configmaps"),
            ("", "namespaces"),
            ("", "nodes"),
            ("", "secrets"),
            ("", "services"),
        ])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let is_near = !view.gateways.is_empty() && matches!(change.resource.plural.as_str(), "nodes" | "ingresses");
        (is_near || gateway::concerns(view, change)).then(all_gateways).into_iter().collect()
    }

    fn all(&self, view: &View) -> Vec<Key> {
        (!view.gateway_classes.is_empty()).then(all_gateways).into_iter().collect()
    }

    fn plan(&self, c: &Context<'_>, _: &Key) -> Plan {
        let mut plan = Plan::default();
        let (gateways, routes) = gateway::judge(c.view);
        for (object, accepted) in gateway::classes(c.view) {
            let conditions = conditions(c, object, &object.json["status"], vec![said("Accepted", &accepted)]);
            plan.actions.extend(write(object, json!({"conditions": conditions})));
        }
        if !gateways.is_empty() && !c.liveness.is_partitioned() {
            let nodes = gateway_programmed::reports(c);
            let status = |one| gateway_programmed::status(c, one, &gateways, &nodes);
            plan.actions.extend(gateways.iter().filter_map(|one| write(one.object, status(one))));
            plan.actions.extend(shared_hosts(c.view, &gateways, &routes));
        }
        plan.actions.extend(routes.iter().filter_map(|route| write(route.object, of_route(c, route)?)));
        let policies = c.view.backend_tls_policies.values();
        plan.actions.extend(policies.filter_map(|policy| write(policy, of_policy(c, policy, &routes)?)));
        plan
    }
}

/// Ports and hosts are one stock.
fn all_gateways() -> Key {
    Key::new("", "gateways")
}

/// What a status says for each of those above its object, in its list `field`: `own` has our reference to each with its verdicts. What other controllers say stays.
/// None where there is nothing to say or to take back.
fn under(
    c: &Context<'_>,
    object: &Document,
    [field, reference]: [&str; 2],
    own: Vec<(Value, [Verdict; 2])>,
) -> Option<Value> {
    let before = list_at(&object.json["status"], &[field]).iter();
    let (had, others): (Vec<_>, Vec<_>) = before.partition(|one| one["controllerName"] == CONTROLLER);
    let has = own.iter().map(|(above, [accepted, resolved])| {
        let before = had.iter().copied().find(|old| old[reference] == *above).unwrap_or(&Value::Null);
        let own = vec![said("Accepted", accepted), said("ResolvedRefs", resolved)];
        json!({reference: above, "controllerName": CONTROLLER, "conditions": conditions(c, object, before, own)})
    });
    let room = if field == "ancestors" { ANCESTORS_MAX.saturating_sub(others.len()) } else { usize::MAX };
    let has: Vec<_> = has.take(room).collect();
    has.iter().ne(had).then(|| json!({field: others.into_iter().chain(&has).collect::<Vec<_>>()}))
}

fn of_route(c: &Context<'_>, route: &Route<'_>) -> Option<Value> {
    let own = route.parents.iter().map(|(parent, is)| ((*parent).clone(), [is.clone(), route.resolved.clone()]));
    under(c, route.object, ["parents", "parentRef"], own.collect())
}

/// A policy has something to say for each Gateway that has a route to one of its Services.
fn of_policy(c: &Context<'_>, policy: &Document, routes: &[Route<'_>]) -> Option<Value> {
    let (mut ancestors, mut resolved) = (BTreeMap::<&Key, Verdict>::new(), Ok(()));
    let is_valid = policies::demands(c.view, policy, &mut resolved).map(drop);
    for (service, section) in policies::targets(policy) {
        let holds = policies::holds(c.view, policy, &service, section);
        for gateway in routes.iter().filter(|route| route.services.contains(&service)).flat_map(|route| &route.gateways)
        {
            let accepted = ancestors.entry(gateway).or_insert(Ok(()));
            *accepted = accepted.clone().and(holds.clone());
        }
    }
    let own = ancestors.into_iter().map(|(key, holds)| {
        let gateway = json!({"group": GROUP, "kind": "Gateway", "namespace": key.namespace, "name": key.name});
        (gateway, [holds.and(is_valid.clone()), resolved.clone()])
    });
    under(c, policy, ["ancestors", "ancestorRef"], own.collect())
}

/// Tells the younger of an Ingress and a Gateway that name the same host on the same port.
fn shared_hosts(view: &View, gateways: &[Gateway<'_>], routes: &[Route<'_>]) -> Vec<Action> {
    let ports: BTreeSet<_> = view.nodes.values().flat_map(|node| ingress::ports(node)).collect();
    let mut named = claims::of_gateways(gateways, routes);
    named.retain(|one| one.port.is_some_and(|port| ports.contains(&port)));
    let (ingresses, mut told, mut actions) = (claims::of_ingresses(view), BTreeSet::new(), Vec::new());
    let pairs =
        covered(&named, &ingresses).into_iter().chain(covered(&ingresses, &named).into_iter().map(|(a, b)| (b, a)));
    for (gateway, ingress) in pairs {
        let (older, younger) = if gateway.since < ingress.since { (gateway, ingress) } else { (ingress, gateway) };
        if told.insert(&younger.by.uid) {
            let message = format!(
                "the {} {} named {} first, and gets its requests on the ports that both have",
                older.kind,
                older.by.key,
                if older.host.is_empty() { "any host" } else { older.host }
            );
            actions.extend(EventNote::warning(younger.by, younger.kind, "HostTaken", message).once(view));
        }
    }
    actions
}

/// Pairs each claim with the oldest of `others` for its host, and for each wildcard over it.
fn covered<'c, 'v>(claims: &'c [Claim<'v>], others: &'c [Claim<'v>]) -> Vec<(&'c Claim<'v>, &'c Claim<'v>)> {
    let mut oldest = BTreeMap::new();
    for other in others {
        let known = oldest.entry(other.host).or_insert(other);
        if other.since < known.since {
            *known = other;
        }
    }
    let mut pairs = Vec::new();
    for claim in claims {
        let hosts = wildcards_over(claim.host).chain([claim.host.to_owned()]);
        pairs.extend(hosts.filter_map(|host| Some((claim, *oldest.get(host.as_str())?))));
    }
    pairs
}

//! Answers deploys and admission from the table of ports and hosts, with the sockets that the nodes have at that
//! moment.

use crate::ServerState;
use crate::messaging::router::{Call, Router};
use crate::messaging::tunnel;
use crate::state::features::PortClaims;
use anyhow::{Context as _, ensure};
use axum::body::to_bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use skiff_api::status::Status;
use skiff_apiserver::{ApiServer, Permission, PermissionCheck, PortCheck, TakenPort};
use skiff_reconcile::new_sites;
use skiff_reconcile::ports::requests::{Occupancy, Requester, Sockets, Verdict};
use skiff_reconcile::ports::{Holder, PortConflict};
use skiff_routes::agent::kubelet::LISTENERS;
use skiff_routes::claims::{CHECK, Claims, Conflict, Conflicts, PortClaim};
use skiff_view::View;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A node that is about to fail must not hold up a deploy for long.
const NODES_TIMEOUT: Duration = Duration::from_secs(5);
const REQUESTS_MAX: usize = 64;
const LISTING_BYTES_MAX: usize = 4 << 20;
/// Each costs an authorization.
const NAMED_NAMESPACES_MAX: usize = 32;

pub(crate) fn routes(router: &mut Router<PortClaims>) {
    router.json(&CHECK, check);
}

async fn check(call: Call<PortClaims, Claims, String>) -> Result<Conflicts, Status> {
    let Call { server, parameters: namespace, request: claims, may, .. } = call;
    if !may(permission("create", "services", &namespace)).await {
        let reason = format!("it requires permission to create Services in the namespace {namespace:?}");
        return Err(Status::forbidden("", "", "", &reason));
    }

    let is_administrator = may(permission("get", "nodes/proxy", "")).await;
    let found = evaluate(&server, namespace, claims, is_administrator).await?;

    let mut naming = Naming { may, is_administrator, readable: BTreeMap::new() };
    let mut conflicts = Conflicts { proxy_ports: found.proxy_ports, ..Conflicts::default() };
    for (index, Verdict { holder, is_rejected }) in found.ports {
        conflicts.ports.push(Conflict { index, holder: naming.of_holder(&holder).await, is_rejected });
    }
    for (index, owner) in found.hosts {
        let holder =
            if naming.may_read(&owner).await { format!("the namespace {owner}") } else { "another namespace".into() };
        conflicts.hosts.push(Conflict { index, holder, is_rejected: true });
    }
    if is_administrator {
        conflicts.silent_nodes = found.silent_nodes;
    }
    Ok(conflicts)
}

fn permission(verb: &str, resource: &str, namespace: &str) -> Permission {
    Permission {
        verb: verb.into(),
        group: String::new(),
        resource: resource.into(),
        namespace: namespace.into(),
        name: String::new(),
    }
}

/// Names holders as far as the requester may know them.
struct Naming {
    may: PermissionCheck,
    is_administrator: bool,
    readable: BTreeMap<String, bool>,
}

impl Naming {
    async fn may_read(&mut self, namespace: &str) -> bool {
        if !self.readable.contains_key(namespace) && self.readable.len() < NAMED_NAMESPACES_MAX {
            let is_readable = (self.may)(permission("list", "services", namespace)).await;
            self.readable.insert(namespace.into(), is_readable);
        }
        self.readable.get(namespace) == Some(&true)
    }

    async fn of_holder(&mut self, holder: &Holder) -> String {
        let is_named = match holder.namespace() {
            Some(namespace) => self.may_read(namespace).await,
            None => self.is_administrator,
        };
        if is_named { holder.to_string() } else { holder.anonymous() }
    }
}

/// The hook of admission.
pub(crate) fn port_check(server: &Arc<PortClaims>) -> PortCheck {
    let server = server.clone();
    PortCheck(Arc::new(move |namespace, service, ports| {
        taken_ports(server.clone(), namespace.to_owned(), service.to_owned(), ports).boxed()
    }))
}

async fn taken_ports(
    server: Arc<PortClaims>,
    namespace: String,
    service: String,
    ports: Vec<(String, u16)>,
) -> Result<Vec<TakenPort>, Status> {
    let claim = |(protocol, number): &(String, u16)| PortClaim {
        protocol: protocol.clone(),
        address: (Ipv4Addr::UNSPECIFIED, *number).into(),
        is_in_range: false,
    };
    let claims = Claims { ports: ports.iter().map(claim).collect(), hosts: Vec::new(), own_services: [service].into() };
    let found = evaluate(&server, namespace.clone(), claims, false).await?;

    // The allocation of node ports follows admission, and has its own errors.
    let taken = found.ports.into_iter().filter(|(_, verdict)| verdict.holder != Holder::NodePorts);
    let describe = |(index, Verdict { holder, .. }): (usize, Verdict)| {
        let (protocol, number) = ports[index].clone();
        let is_of_program = matches!(holder, Holder::Program(_));
        TakenPort {
            message: PortConflict { port: (protocol, number.into()), holder }.shown_in(&namespace),
            is_of_program,
        }
    };
    Ok(taken.map(describe).collect())
}

/// The conflicts, each with the position of its claim.
struct Found {
    ports: Vec<(usize, Verdict)>,
    /// With the namespace that owns the host.
    hosts: Vec<(usize, String)>,
    proxy_ports: Vec<String>,
    silent_nodes: Vec<String>,
}

/// Any editor can ask, so one question is evaluated at a time, and those that have waited share a listing.
async fn evaluate(
    server: &PortClaims,
    namespace: String,
    claims: Claims,
    is_administrator: bool,
) -> Result<Found, Status> {
    let asked_at = Instant::now();
    let mut latest = server.node_sockets.clone().lock_owned().await;

    let is_outdated = latest.as_ref().is_none_or(|(listed_at, _)| *listed_at < asked_at);
    if is_outdated && !claims.ports.is_empty() {
        *latest = Some((Instant::now(), list_sockets(server).await));
    }

    let view = View::clone(&server.view.read());
    let decide = move || {
        let none = Sockets::new();
        let sockets = latest.as_ref().map_or(&none, |(_, sockets)| sockets);
        decide(
            &view,
            sockets,
            &Requester { namespace: &namespace, own_services: &claims.own_services, is_administrator },
            &claims,
        )
    };
    tokio::task::spawn_blocking(decide).await.map_err(|error| Status::internal_error(error.to_string()))
}

fn decide(view: &View, sockets: &Sockets, who: &Requester<'_>, claims: &Claims) -> Found {
    let occupancy = Occupancy::new(view, sockets);
    let ports = claims.ports.iter().enumerate().filter_map(|(index, claim)| {
        Some((index, occupancy.verdict(who, &claim.protocol, claim.address, claim.is_in_range)?))
    });

    let rivals = new_sites::rivals(view, &claims.hosts, who.namespace);
    let hosts = rivals.into_iter().enumerate().filter_map(|(index, rival)| Some((index, rival?)));
    let captured = if claims.hosts.is_empty() { Vec::new() } else { new_sites::captured_ports(view, who.namespace) };

    let is_silent = |name: &String| !claims.ports.is_empty() && !sockets.contains_key(name);
    Found {
        ports: ports.collect(),
        hosts: hosts.collect(),
        proxy_ports: captured.iter().map(|conflict| conflict.shown_in(who.namespace)).collect(),
        silent_nodes: ready_nodes(view).filter(is_silent).collect(),
    }
}

fn ready_nodes(view: &View) -> impl Iterator<Item = String> {
    view.nodes.iter().filter(|(_, node)| skiff_reconcile::is_node_ready(node)).map(|(key, _)| key.name.clone())
}

/// A node that does not respond has no entry.
async fn list_sockets(server: &ServerState) -> Sockets {
    let Some(api) = server.api.get() else { return Sockets::new() };
    let nodes: Vec<_> = ready_nodes(&server.view.read()).collect();

    let list = |node: String| async move {
        let listed = sockets_of(api, &node).await;
        let listed = listed.inspect_err(|error| tracing::debug!(node, "cannot list the node's sockets: {error:#}"));
        Some((node, listed.ok()?))
    };
    let listings = stream::iter(nodes).map(list).buffer_unordered(REQUESTS_MAX);
    listings.take_until(tokio::time::sleep(NODES_TIMEOUT)).filter_map(std::future::ready).collect().await
}

async fn sockets_of(api: &ApiServer, node: &str) -> anyhow::Result<Vec<(String, SocketAddr)>> {
    let request = tunnel::encode(&LISTENERS.endpoint, &())?;
    let response = api.request_node(node, request).await.map_err(|status| anyhow::anyhow!(status.message))?;
    ensure!(response.status().is_success(), "its agent responded with {}", response.status());

    let json = to_bytes(response.into_body(), LISTING_BYTES_MAX).await.context("reading the response")?;
    Ok(skiff_json::from_slice(&json)?)
}

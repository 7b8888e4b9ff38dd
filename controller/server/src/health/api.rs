//! Serves the list of problems, limited to what the requester may read in the API. It needs no quorum.

use crate::messaging::router::Router;
use crate::state::features::Health;
use crate::state::health_inputs::PAUSE_MIN;
use crate::{ServerState, maintenance};
use skiff_api::status::Status;
use skiff_apiserver::{Permission, PermissionCheck};
use skiff_health::{Report, Scope};
use skiff_routes::health::{Filter, REPORT};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A request waits this long for a new evaluation, and then gets the last one.
const REFRESH_WAIT: Duration = Duration::from_secs(2);
const REPORT_AGE_MAX: Duration = Duration::from_secs(30);
/// Each costs an authorization.
const NAMESPACES_TRIED_MAX: usize = 500;

pub(crate) fn routes(router: &mut Router<Health>) {
    router.json(&REPORT, async |call| respond(&call.server, call.request, &call.may).await);
}

async fn respond(server: &Health, filter: Filter, may: &PermissionCheck) -> Result<Report, Status> {
    let scope = scope(server, filter, may).await?;

    let report = fresh_report(server).await;
    let report =
        report.ok_or_else(|| Status::service_unavailable("this server has not evaluated the cluster; try again"))?;

    let mut report = Report::clone(&report).limited_to(&scope);
    if !report.operations.is_empty() && maintenance::may_follow(may).await.is_err() {
        for operation in &mut report.operations {
            operation.started_by.clear();
            operation.waiting.clear();
        }
    }
    Ok(report)
}

async fn fresh_report(server: &Health) -> Option<Arc<Report>> {
    let inputs = &server.health_inputs;
    let requested = Instant::now();
    let is_fresh = |at: &Option<Instant>| at.is_some_and(|at| at + PAUSE_MIN >= requested);

    let mut evaluated = inputs.evaluated.subscribe();
    if !is_fresh(&evaluated.borrow()) {
        inputs.refresh.notify_one();
        // The age of the last report is checked below.
        drop(tokio::time::timeout(REFRESH_WAIT, evaluated.wait_for(is_fresh)).await);
    }

    let is_recent = inputs.evaluated.borrow().is_some_and(|at| at.elapsed() < REPORT_AGE_MAX);
    server.health.borrow().clone().filter(|_| is_recent)
}

fn permission(verb: &str, resource: &str, namespace: &str, name: &str) -> Permission {
    let group = if resource == "*" { "*" } else { "" };
    Permission {
        verb: verb.into(),
        group: group.into(),
        resource: resource.into(),
        namespace: namespace.into(),
        name: name.into(),
    }
}

async fn scope(
    server: &ServerState,
    Filter { namespace, machine }: Filter,
    may: &PermissionCheck,
) -> Result<Scope, Status> {
    let may_list_pods = async |namespace: &str| may(permission("list", "pods", namespace, "")).await;
    let forbidden =
        |action: &str| Status::forbidden("", "", "", &format!("the list of problems requires permission to {action}"));

    if !machine.is_empty() {
        let may_read = may(permission("get", "nodes", "", &machine)).await;
        return if may_read { Ok(Scope::Machine(machine)) } else { Err(forbidden("get that node")) };
    }
    if !namespace.is_empty() {
        if !may_list_pods(&namespace).await {
            return Err(forbidden(&format!("list pods in the namespace {namespace:?}")));
        }
        return Ok(Scope::Namespaces { names: BTreeSet::from([namespace]), with_machines: false });
    }
    if may(permission("*", "*", "", "")).await {
        return Ok(Scope::Everything);
    }

    let namespaces: Vec<_> = server.view.read().namespaces.iter().map(|(key, _)| key.name.clone()).collect();
    let may_list_all = may_list_pods("").await;
    if !may_list_all && namespaces.len() > NAMESPACES_TRIED_MAX {
        return Err(forbidden("list pods in all namespaces; choose one"));
    }

    let mut names = BTreeSet::new();
    for name in namespaces {
        if may_list_all || may_list_pods(&name).await {
            names.insert(name);
        }
    }

    let with_machines = may(permission("list", "nodes", "", "")).await;
    if names.is_empty() && !with_machines {
        return Err(forbidden("list pods in a namespace"));
    }
    Ok(Scope::Namespaces { names, with_machines })
}

//! The APIService controller, which runs on the leader. It maintains the APIServices of local groups, the availability
//! probes, and the ConfigMaps `extension-apiserver-authentication` and `cluster-info`.

use super::availability::{BACKOFF_MAX, BACKOFF_MIN, PROBE_INTERVAL, Probers, kind};
use super::cluster_info;
use crate::client::{Client, PatchType};
use crate::components::aggregate::front_proxy;
use crate::components::auth::remote;
use crate::components::call::delete_options::DeleteOptions;
use crate::context::tasks::report_round;
use skiff_api::aggregation::{self, ApiService};
use skiff_api::kinds;
use skiff_api::registry::Kind;
use skiff_api::status::Status;
use skiff_daemon::tasks::TaskResult;
use skiff_identity::Trust;
use skiff_json::{Value, json};
use skiff_types::meta;

const TRUST_CONFIG_MAP: &str = "extension-apiserver-authentication";

/// Creates missing APIServices for the built-in groups. Runs once at startup, so that a user can later delegate a group
/// to another server.
pub async fn register(client: &Client) -> Result<(), Status> {
    let kind = kind()?;
    for service in aggregation::local_api_services(kinds::builtin()) {
        ensure(client, &kind, service).await?;
    }
    Ok(())
}

async fn ensure(client: &Client, kind: &Kind, service: Value) -> Result<(), Status> {
    if client.find(kind, "", meta::name(&service)).await?.is_some() {
        return Ok(());
    }
    match client.create(kind, "", service).await {
        Err(status) if status.reason == "AlreadyExists" => Ok(()),
        result => result.map(drop),
    }
}

/// Runs the controller while this server is the leader.
pub async fn run(client: Client) -> TaskResult {
    let state = client.state.clone();
    let mut leadership = state.store.store().leadership();
    let mut services = state.aggregator.services.changes();
    let mut definitions = state.definitions.changes();
    let mut virtual_ip = state.config.virtual_ip.clone();
    let mut probers = Probers::default();
    let mut backoff = BACKOFF_MIN;

    loop {
        let leader_state = leadership.borrow_and_update().clone();
        services.mark_unchanged();
        definitions.mark_unchanged();

        let is_ready = state.ready.load(std::sync::atomic::Ordering::Acquire);
        let mut succeeded = is_ready;
        if is_ready && leader_state.is_leader() {
            let client = client.fenced(leader_state.term);
            probers.monitor(&client, leader_state.term, state.aggregator.services.delegated());
            succeeded = reconcile_once(&client).await;
        } else {
            probers = Probers::default();
        }

        let wait = if succeeded { PROBE_INTERVAL } else { backoff };
        backoff = if succeeded { BACKOFF_MIN } else { (backoff * 2).min(BACKOFF_MAX) };
        tokio::select! {
            changed = leadership.changed() => changed?,
            Ok(()) = services.changed() => {}
            Ok(()) = definitions.changed() => {}
            Ok(()) = virtual_ip.changed() => {}
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// Reconciles once and returns whether it succeeded.
async fn reconcile_once(client: &Client) -> bool {
    let round = async {
        // Without TLS there are no CAs to publish.
        if let Some(trust) = &client.state.config.trust {
            publish_trust(client, trust).await?;
        }
        sync_crd_services(client).await?;
        cluster_info::publish(client).await
    };
    report_round("reconciling APIServices and the cluster's ConfigMaps", round.await).is_some()
}

/// Creates and deletes APIServices to match the groups of CRDs.
async fn sync_crd_services(client: &Client) -> Result<(), Status> {
    let state = &client.state;
    let kind = kind()?;
    state.definitions.reach_local(&state.store).await?;
    let is_crd_managed = |service: &Value| meta::label(service, aggregation::MANAGED) == Some("true");
    let desired: Vec<Value> =
        aggregation::local_api_services(&state.kinds()).into_iter().filter(is_crd_managed).collect();
    let existing = state.aggregator.services.all();

    for service in &desired {
        if !existing.iter().any(|cached| cached.name == meta::name(service)) {
            ensure(client, &kind, service.clone()).await?;
        }
    }

    let is_desired = |cached: &ApiService| desired.iter().any(|service| meta::name(service) == cached.name);
    for stale in existing.iter().filter(|cached| cached.is_crd_managed && !is_desired(cached)) {
        match client.delete(&kind, "", &stale.name, &DeleteOptions::default()).await {
            Err(status) if status.code() != 404 => return Err(status),
            _ => {}
        }
    }
    Ok(())
}

/// Publishes the client CA and the front proxy CA to extension servers.
async fn publish_trust(client: &Client, trust: &Trust) -> Result<(), Status> {
    let state = &client.state;
    let credentials = state.aggregator.front_proxy.credentials(&state.store).await?;
    let list = |name: &str| json!([name]).to_string();
    let data = json!({
        "client-ca-file": trust.pem(),
        "requestheader-allowed-names": list(front_proxy::NAME),
        "requestheader-client-ca-file": credentials.authority,
        "requestheader-extra-headers-prefix": list(remote::EXTRA),
        "requestheader-group-headers": list(remote::GROUP),
        "requestheader-uid-headers": list(remote::UID),
        "requestheader-username-headers": list(remote::USER),
    });

    let kind = kinds::by_resource("", "v1", "configmaps").ok_or_else(Status::no_such_resource)?;
    match client.find(&kind, "kube-system", TRUST_CONFIG_MAP).await? {
        Some(existing) if existing["data"] == data => Ok(()),
        Some(_) => {
            let patch = json!({"data": data});
            client.patch(&kind, "kube-system", TRUST_CONFIG_MAP, "", PatchType::Merge, &patch).await.map(drop)
        }
        None => {
            let config_map = json!({"metadata": {"name": TRUST_CONFIG_MAP, "namespace": "kube-system"}, "data": data});
            client.create(&kind, "kube-system", config_map).await.map(drop)
        }
    }
}

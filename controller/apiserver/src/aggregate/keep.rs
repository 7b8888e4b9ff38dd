//! What is written of APIServices, by the server where the store is led: those that nobody else writes, whether each answers (see `judge`), and the ConfigMap by which
//! extension servers know the servers of this cluster.

use super::front_proxy;
use super::judge::{AGAIN_MAX, AGAIN_MIN, EVERY, Judges, kind};
use crate::auth::remote;
use crate::client::{Client, PatchType};
use crate::verbs::deletion::DeleteOptions;
use serde_json::{Value, json};
use skiff_api::aggregation::{self, ApiService};
use skiff_api::kinds::{self, Kind};
use skiff_api::meta;
use skiff_api::status::Status;
use skiff_identity::Trust;

const TRUST_MAP: &str = "extension-apiserver-authentication";

/// Makes the APIServices of this server's own groups where they are missing: once at its start, so that somebody may give a group to another server.
pub async fn register(client: &Client) -> Result<(), Status> {
    let kind = kind()?;
    for service in aggregation::own(kinds::builtin()) {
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
        made => made.map(drop),
    }
}

/// Keeps all that, while this server leads the store.
pub async fn keep(client: Client) {
    let state = client.state.clone();
    let mut leadership = state.store.store().leadership();
    let (mut services, mut definitions) = (state.aggregator.services.changes(), state.definitions.changes());
    let (mut judges, mut again) = (Judges::default(), AGAIN_MIN);
    loop {
        let leading = leadership.borrow_and_update().clone();
        services.mark_unchanged();
        definitions.mark_unchanged();
        let is_ready = state.ready.load(std::sync::atomic::Ordering::Acquire);
        let mut is_well = is_ready;
        if is_ready && leading.is_leader() {
            let client = client.fenced(leading.term);
            judges.attend(&client, leading.term, state.aggregator.services.elsewhere());
            is_well = write(&client).await;
        } else {
            judges = Judges::default();
        }
        let wait = if is_well { EVERY } else { again };
        again = if is_well { AGAIN_MIN } else { (again * 2).min(AGAIN_MAX) };
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            Ok(()) = services.changed() => {}
            Ok(()) = definitions.changed() => {}
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// Whether everything is written as it should be.
async fn write(client: &Client) -> bool {
    let done = async {
        // Whoever knows no certificates has none to show to others.
        if let Some(trust) = &client.state.config.trust {
            publish_trust(client, trust).await?;
        }
        follow_definitions(client).await
    };
    let done: Result<(), Status> = done.await;
    if let Err(status) = &done {
        tracing::debug!(%status, "what extension servers and clients read of this cluster is not written yet");
    }
    done.is_ok()
}

/// The APIServices of defined groups come and go with the definitions.
async fn follow_definitions(client: &Client) -> Result<(), Status> {
    let (state, kind) = (&client.state, kind()?);
    state.definitions.reach_local(&state.store).await?;
    let is_defined = |service: &Value| meta::label(service, aggregation::MANAGED) == Some("true");
    let wanted: Vec<Value> = aggregation::own(&state.kinds()).into_iter().filter(is_defined).collect();
    let there = state.aggregator.services.all();
    for service in &wanted {
        if !there.iter().any(|known| known.name == meta::name(service)) {
            ensure(client, &kind, service.clone()).await?;
        }
    }
    let is_wanted = |known: &ApiService| wanted.iter().any(|service| meta::name(service) == known.name);
    for gone in there.iter().filter(|known| known.follows_definition && !is_wanted(known)) {
        match client.delete(&kind, "", &gone.name, &DeleteOptions::default()).await {
            Err(status) if status.code() != 404 => return Err(status),
            _ => {}
        }
    }
    Ok(())
}

/// Extension servers read here whose certificates are users', and whose are front proxies'.
async fn publish_trust(client: &Client, trust: &Trust) -> Result<(), Status> {
    let state = &client.state;
    let shown = state.aggregator.front_proxy.shown(&state.store).await?;
    let list = |name: &str| json!([name]).to_string();
    let data = json!({
        "client-ca-file": trust.pem(),
        "requestheader-allowed-names": list(front_proxy::NAME),
        "requestheader-client-ca-file": shown.authority,
        "requestheader-extra-headers-prefix": list(remote::EXTRA),
        "requestheader-group-headers": list(remote::GROUP),
        "requestheader-uid-headers": list(remote::UID),
        "requestheader-username-headers": list(remote::USER),
    });
    let kind = kinds::by_resource("", "v1", "configmaps").ok_or_else(Status::no_such_resource)?;
    match client.find(&kind, "kube-system", TRUST_MAP).await? {
        Some(found) if found["data"] == data => Ok(()),
        Some(_) => {
            let patch = json!({"data": data});
            client.patch(&kind, "kube-system", TRUST_MAP, "", PatchType::Merge, &patch).await.map(drop)
        }
        None => {
            let map = json!({"metadata": {"name": TRUST_MAP, "namespace": "kube-system"}, "data": data});
            client.create(&kind, "kube-system", map).await.map(drop)
        }
    }
}

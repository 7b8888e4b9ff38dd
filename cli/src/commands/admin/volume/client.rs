//! The requests that the volume commands share.

use anyhow::{anyhow, ensure};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use skiff_client::{Api, ApiError};
use skiff_json::{Value, json};
use skiff_server::volumes::PATH;
use skiff_types::volume_moves::{Survey, TrashEntry};
use skiff_view::{Key, View};

pub async fn call<T: DeserializeOwned>(api: &Api, action: &str, body: Value) -> anyhow::Result<T> {
    let response = api.post(&format!("{PATH}/{action}"), &body).await.map_err(|error| match error.downcast_ref() {
        Some(ApiError { code: 403, .. }) => anyhow!("this needs the role cluster-admin"),
        Some(ApiError { code: 404, .. }) => anyhow!("the server runs an older release; run `skiff upgrade`"),
        Some(ApiError { code: 409, status }) => anyhow!("{}", status["message"].as_str().unwrap_or_default()),
        _ => error,
    });
    Ok(skiff_json::from_value(response?)?)
}

/// Queries a node's space and trash, and measures these directories.
pub async fn survey(api: &Api, node: &str, directories: &[&str]) -> anyhow::Result<Survey> {
    call(api, &format!("survey/{node}"), json!(directories)).await
}

/// Lists the trash of every node that responds, oldest first, and warns about the other nodes.
pub async fn trash(api: &Api, view: &View) -> Vec<(String, TrashEntry)> {
    let surveys = view.nodes.iter().map(async |(key, _)| (&key.name, survey(api, &key.name, &[]).await));
    let mut entries = Vec::new();

    for (node, survey) in join_all(surveys).await {
        match survey {
            Ok(survey) => entries.extend(survey.trash.into_iter().map(|entry| (node.clone(), entry))),
            Err(error) => eprintln!("warning: cannot read the trash of node {node}: {error:#}"),
        }
    }
    entries.sort_by_key(|(_, entry)| entry.deleted_unix_ms);
    entries
}

/// Parses `NAME` or `NAMESPACE/NAME`.
pub fn claim_key(text: &str, default_namespace: &str) -> anyhow::Result<Key> {
    let (namespace, name) = text.split_once('/').unwrap_or((default_namespace, text));
    let is_name = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c));

    ensure!(is_name(namespace) && is_name(name), "{text:?} is not a claim; write NAME or NAMESPACE/NAME");
    Ok(Key::new(namespace, name))
}

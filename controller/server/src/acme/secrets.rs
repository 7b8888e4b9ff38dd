//! Secrets managed by the ACME controller. Only Secrets with its annotation are overwritten, so that naming a Secret in
//! an Ingress cannot destroy it.

use anyhow::{Context as _, ensure};
use skiff_api::{Kind, kinds};
use skiff_apiserver::{Client, DeleteOptions};
use skiff_json::{Value, json};
use skiff_reconcile::acme::ANNOTATION;
use skiff_types::{base64, meta};
use skiff_view::Key;
use std::sync::Arc;

pub fn kind(plural: &str) -> anyhow::Result<Arc<Kind>> {
    kinds::by_resource("", "v1", plural).with_context(|| format!("there are no {plural}"))
}

pub async fn read(client: &Client, key: &Key) -> anyhow::Result<Option<Value>> {
    let existing = client.find(&*kind("secrets")?, &key.namespace, &key.name).await?;
    let is_own = existing.as_ref().is_none_or(|secret| meta::annotation(secret, ANNOTATION) == Some("true"));
    ensure!(is_own, "the Secret {key} is not managed by ACME; delete it, or annotate it with {ANNOTATION}=true");
    Ok(existing)
}

pub fn entry(secret: &Value, name: &str) -> Option<Vec<u8>> {
    base64::decode(secret["data"][name].as_str()?)
}

/// Sets these entries and returns the resulting revision.
pub async fn write(client: &Client, key: &Key, type_: &str, entries: &[(&str, &str)]) -> anyhow::Result<u64> {
    let kind = kind("secrets")?;
    let existing = read(client, key).await?;
    let is_new = existing.is_none();

    let metadata = json!({"name": key.name, "annotations": {ANNOTATION: "true"}});
    let mut secret =
        existing.unwrap_or(json!({"apiVersion": "v1", "kind": "Secret", "type": type_, "metadata": metadata}));
    for (name, text) in entries {
        secret["data"][*name] = base64::encode(text.as_bytes()).into();
    }

    let written = if is_new {
        client.create(&kind, &key.namespace, secret).await
    } else {
        client.update(&kind, &key.namespace, secret).await
    };
    Ok(meta::resource_version(&written.with_context(|| format!("writing the Secret {key}"))?).parse()?)
}

/// Deletes a Secret, ignoring errors.
pub async fn remove(client: &Client, key: &Key) {
    if let Ok(kind) = kind("secrets") {
        let _ = client.delete(&kind, &key.namespace, &key.name, &DeleteOptions::default()).await;
    }
}

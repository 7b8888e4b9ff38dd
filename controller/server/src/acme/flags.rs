//! Writes `--https` and its related flags to the ConfigMap that specifies the ACME server.

use super::account::{CONFIG, SYSTEM};
use super::secrets;
use crate::state::features::Acme;
use anyhow::Context as _;
use skiff_daemon::tasks::TaskResult;
use skiff_json::json;
use std::sync::Arc;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// An entry without a flag keeps its value.
pub async fn apply(server: Arc<Acme>) -> TaskResult {
    let Some(entries) = &server.options.https else { return Ok(()) };
    let client = server.client()?;
    let kind = secrets::kind("configmaps")?;
    let existing = client.find(&kind, SYSTEM, CONFIG).await?;

    let new = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": CONFIG}});
    let mut config = existing.clone().unwrap_or(new);
    config["data"]["agree-to-terms"] = "true".into();
    for (key, value) in entries {
        config["data"][*key] = value.as_str().into();
    }
    if config["data"]["directory"].is_null() {
        config["data"]["directory"] = LETS_ENCRYPT.into();
    }

    let written = match existing {
        Some(existing) if existing == config => return Ok(()),
        Some(_) => client.update(&kind, SYSTEM, config).await,
        None => client.create(&kind, SYSTEM, config).await,
    };
    written.map(drop).with_context(|| format!("writing --https to the ConfigMap {SYSTEM}/{CONFIG}"))
}

//! Runs a Ceph manager beside the node's monitor, if the clients' image has one.
//!
//! The monitors make one manager active, and the others stand by. A manager has no data and is on no volume's I/O path,
//! so it is not in the spec, and may restart at any time.

use crate::manifests;
use crate::node::NodeStorage;
use crate::{paths, prepare};
use anyhow::{Context as _, Result};
use serde::Deserialize;
use skiff_json::json;
use skiff_runtime::durable;
use skiff_storage::spec::Spec;

/// What the bridge has recorded about its image.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClientImage {
    name: String,
    has_manager: bool,
}

#[derive(Deserialize)]
struct Credentials {
    key: String,
}

impl NodeStorage {
    /// Returns false until the bridge runs the spec's image.
    pub(crate) async fn reconcile_manager(&self, spec: &Spec) -> Result<bool> {
        let image = paths::read_json::<ClientImage>(&self.paths.run.join("client-image.json"))?;
        let Some(image) = image.filter(|image| image.name == spec.client_image) else { return Ok(false) };

        let mut monitors = spec.monitors.iter().map(|monitor| &monitor.daemon);
        let monitor =
            monitors.find(|monitor| monitor.node == self.node && prepare::is_prepared(&self.paths, &monitor.id));
        let manifest = self.manifest_path("manager");
        let Some(monitor) = monitor.filter(|_| image.has_manager) else {
            durable::remove(&manifest)?;
            return Ok(true);
        };

        let keyring = self.paths.daemon(&monitor.id).join(manifests::MANAGER_KEYRING);
        if !keyring.exists() {
            let text = self.register_manager(&monitor.id).await.context("waiting for the monitors")?;
            paths::write(&keyring, &text)?;
        }
        paths::write_json(&manifest, &manifests::manager(&self.paths, monitor, &image.name, self.address).0)?;
        Ok(true)
    }

    /// Returns the manager's keyring.
    async fn register_manager(&self, name: &str) -> Result<String> {
        let all = "allow *";
        self.command(vec![
            // For commands such as `ceph pg repair`.
            json!({"prefix": "auth caps", "entity": "client.admin", "caps": ["mon", all, "osd", all, "mgr", all]}),
            // Ceph counts modules that are absent as an error.
            json!({"prefix": "health mute", "code": "MGR_MODULE_ERROR", "sticky": true}),
        ])
        .await?;

        let entity = format!("mgr.{name}");
        let caps = ["mon", "allow profile mgr", "osd", all];
        let request = json!([{"prefix": "auth get-or-create-key", "entity": entity, "caps": caps}]);
        let Credentials { key } = self.bridge.call("connection.command", request).await?;
        Ok(format!("[{entity}]\nkey = {key}\n"))
    }
}

//! Stores a project's record in a ConfigMap, which `down` keeps.

use super::objects::{Objects, host_paths, service, template};
use anyhow::Context as _;
use skiff_compose::{HOSTNAME, Record, is_system_path};
use skiff_json::{Value, json};
use skiff_types::keys::COPY_UP;
use skiff_types::meta;
use std::path::Path;

pub struct StoredRecord {
    pub record: Record,
    object: Value,
}

impl StoredRecord {
    /// Reads the record, or derives the first one from the project's live objects.
    pub async fn load(objects: &Objects, live: &[Value]) -> anyhow::Result<StoredRecord> {
        // It lacks the project's label, with which earlier releases would delete it.
        let name = Record::name(&objects.project);
        let new = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
        let Some(object) = objects.get(&new).await? else {
            return Ok(StoredRecord { record: adopt(live), object: new });
        };

        let mut record = Record::read(&object)?;
        record.follow_mounts(&Vec::from_iter(live.iter().flat_map(host_paths)));

        Ok(StoredRecord { record, object })
    }

    /// Fails if another command has changed the record since it was read.
    pub async fn save(&mut self, objects: &Objects) -> anyhow::Result<()> {
        let mut object = self.object.clone();
        self.record.write(&mut object)?;
        if object == self.object {
            return Ok(());
        }

        objects.confirm_lock().await?;
        let saved = match meta::resource_version(&object) {
            "" => objects.api.post(&objects.collection("ConfigMap"), &object).await,
            _ => objects.api.put(&objects.path(&object), &object).await,
        };
        self.object =
            saved.context("saving the project's record; if another command was running, run this one again")?;
        Ok(())
    }
}

/// Reads the choices of a release without records from its workloads.
fn adopt(live: &[Value]) -> Record {
    let mut record = Record::default();
    for workload in live {
        let pod = template(workload);
        let mounts = meta::list_at(&pod["spec"]["containers"][0], &["volumeMounts"]);
        for mount in mounts.iter().filter(|mount| mount["readOnly"] != true) {
            let target = meta::str_at(mount, &["mountPath"]).into();
            record.adopted_mounts.entry(service(workload).to_owned()).or_default().push(target);
        }

        let copied_up = meta::annotation(pod, COPY_UP).unwrap_or_default();
        for volume in meta::list_at(pod, &["spec", "volumes"]) {
            if let Some(path) = volume["hostPath"]["path"].as_str().filter(|path| !is_system_path(Path::new(path)))
                && let Some(node) = pod["spec"]["nodeSelector"][HOSTNAME].as_str()
            {
                record.adopted.insert(path.into(), node.to_owned());
            }

            // Bind mounts were never filled from the image.
            if let Some(claim) = volume["persistentVolumeClaim"]["claimName"].as_str()
                && copied_up.split(',').any(|name| volume["name"] == name)
                && let Some(mount) = mounts.iter().find(|mount| mount["name"] == volume["name"])
            {
                let target = meta::str_at(mount, &["mountPath"]).trim_end_matches('/');
                record.anonymous.entry(service(workload).to_owned()).or_default().insert(target.into(), claim.into());
            }
        }
    }
    record
}

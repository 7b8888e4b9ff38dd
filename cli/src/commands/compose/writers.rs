//! Finds the changes after which two programs would write to the same data without the file asking for it.

use super::containers::specs;
use super::objects::template;
use skiff_compose::{HOSTNAME, is_system_path};
use skiff_json::Value;
use skiff_types::meta;
use std::collections::BTreeSet;
use std::path::Path;

/// Describes the PVCs and folders that a workload writes to.
fn written(workload: &Value) -> BTreeSet<String> {
    let pod = template(workload);
    let is_written = |volume: &&Value| {
        let mut mounts = specs(pod).flat_map(|spec| meta::list_at(spec, &["volumeMounts"]));
        mounts.any(|mount| mount["name"] == volume["name"] && mount["readOnly"] != true)
    };
    let describe = |volume: &Value| {
        if let Some(claim) = volume["persistentVolumeClaim"]["claimName"].as_str() {
            return Some(format!("the volume {}/{claim}", meta::namespace(workload)));
        }
        if let Some(server) = volume["nfs"]["server"].as_str() {
            return Some(format!("{server}:{}", meta::str_at(volume, &["nfs", "path"])));
        }
        let path = volume["hostPath"]["path"].as_str().filter(|path| !is_system_path(Path::new(path)))?;
        Some(format!("{path} on {}", pod["spec"]["nodeSelector"][HOSTNAME].as_str().unwrap_or("each node")))
    };

    let is_idle =
        workload["spec"]["replicas"] == 0 || workload["spec"]["suspend"] == true || super::state::is_finished(workload);
    meta::list_at(pod, &["spec", "volumes"])
        .iter()
        .filter(|_| !is_idle)
        .filter(is_written)
        .filter_map(describe)
        .collect()
}

/// The data that `workload` writes to, and `other` does not.
pub fn only_of(workload: &Value, other: Option<&Value>) -> BTreeSet<String> {
    &written(workload) - &other.map(written).unwrap_or_default()
}

/// The first of `data` that a workload writes to.
pub fn shared(workload: &Value, data: &BTreeSet<String>) -> Option<String> {
    written(workload).intersection(data).next().cloned()
}

//! Lists the attached CSI volumes in each Node's `status.volumesAttached`. Skiff reads only VolumeAttachments, but
//! tools that drain machines wait for this list to become empty.

use crate::attach::volume_name;
use crate::job::{Job, Work, Write};
use crate::world::CsiState;
use skiff_json::json;
use skiff_types::meta;
use skiff_view::Resource;
use std::collections::{BTreeMap, BTreeSet};

const FAILED: &str = "FailedReportVolumes";

pub fn jobs(world: &CsiState<'_>) -> Vec<Job> {
    let mut by_node = BTreeMap::<&str, BTreeSet<String>>::new();
    for attachment in world.view.volume_attachments.values() {
        if meta::bool_at(&attachment.json, &["status", "attached"])
            && let Some(volume) = world.volume(volume_name(attachment))
        {
            let node = meta::str_at(&attachment.json, &["spec", "nodeName"]);
            by_node.entry(node).or_default().insert(volume.driven.unique_name());
        }
    }

    let mut jobs = Vec::new();
    for (key, node) in world.view.nodes.iter() {
        let attached = by_node.remove(key.name.as_str()).unwrap_or_default();
        let listed = node.status.iter().flat_map(|status| status.volumes_attached.iter().flatten());
        if listed.map(|volume| &volume.name).eq(&attached) {
            continue;
        }

        let Some(node) = world.view.identity_at(&Resource::new("", "v1", "nodes"), key) else { continue };
        let volumes: Vec<_> = attached.iter().map(|name| json!({"name": name, "devicePath": ""})).collect();
        jobs.push(Work::Write(Write::Status(node.clone(), json!({"volumesAttached": volumes}))).about(node, FAILED));
    }
    jobs
}

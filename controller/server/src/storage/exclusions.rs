//! Stores the exclusion of a faulty storage machine on its Node, where controllers and the next leader read it.

use super::stored;
use crate::state::Leader;
use crate::state::features::ReplicatedStorage;
use anyhow::{Context as _, Result};
use skiff_apiserver::{Client, PatchType};
use skiff_failover::fencing::annotation;
use skiff_json::json;
use skiff_reconcile::EventNote;
use skiff_storage::exclusion::{ANNOTATION, Exclusion, Scope};
use skiff_storage_controller::faults::Decision;
use skiff_view::claims::STORAGE_EXCLUDED;
use skiff_view::{Key, Resource, View};

pub fn current(view: &View) -> Option<Exclusion> {
    view.storage_machines().into_iter().find_map(|name| {
        let node = view.nodes.get(&Key::new("", name.as_str()))?;
        let exclusion: Exclusion = skiff_json::from_str(annotation(node, ANNOTATION)?).ok()?;
        (exclusion.node == name).then_some(exclusion)
    })
}

/// Marks the excluded machine's Node, and no other.
pub async fn store(client: &Client, view: &View, exclusion: Option<&Exclusion>) -> Result<()> {
    for (key, node) in view.nodes.iter() {
        let own = exclusion.filter(|exclusion| exclusion.node == key.name);
        let fault = own.map(skiff_json::to_string).transpose()?;
        let mark = own.filter(|own| own.scope == Scope::Machine).map(|_| "true");
        if annotation(node, ANNOTATION) == fault.as_deref() && annotation(node, STORAGE_EXCLUDED) == mark {
            continue;
        }

        let patch = json!({"metadata": {"annotations": {ANNOTATION: fault, STORAGE_EXCLUDED: mark}}});
        let patched = client.patch(&*stored::kind("", "nodes")?, "", &key.name, "", PatchType::Merge, &patch).await;
        patched.with_context(|| format!("annotating node {}", key.name))?;
    }
    Ok(())
}

/// Logs a decision, and records it as an event of the Node. `before` is the exclusion until then.
pub async fn announce(
    leader: &Leader<ReplicatedStorage>,
    client: &Client,
    decision: &Decision,
    before: Option<&Exclusion>,
) {
    let (node, is_warning, reason, message) = match (decision, before) {
        (Decision::Exclude(exclusion), _) => (&exclusion.node, true, "StorageExcluded", exclusion.summary()),
        (Decision::Readmit(cause), Some(Exclusion { node, .. })) => {
            (node, false, "StorageReadmitted", format!("Skiff no longer keeps node {node} out, because {cause}"))
        }
        (Decision::Readmit(_), None) => return,
    };
    tracing::warn!(node, "replicated storage: {message}");

    let key = Key::new("", node.as_str());
    let uid = leader.leading.view.read().nodes.get(&key).and_then(|node| node.metadata.uid.clone());
    let note = EventNote {
        resource: Resource::new("", "v1", "nodes"),
        kind: "Node".into(),
        key,
        uid: uid.unwrap_or_default(),
        warning: is_warning,
        reason,
        message,
    };
    leader.leading.events.record(client, &note, "skiff-storage").await;
}

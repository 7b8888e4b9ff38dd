//! Finds out whether a project is a restored copy, and what its original claims now.

use super::objects::{Objects, WORKLOADS, if_permitted};
use skiff_client::Api;
use skiff_compose::inert::{Lineage, Occasion, Restraint, claims_in};
use skiff_json::json;
use skiff_operations::connection::encode;
use skiff_operations::errors::is_missing;

fn in_namespace(api: &Api, namespace: &str) -> Objects {
    let mut api = api.clone();
    namespace.clone_into(&mut api.namespace);
    Objects::new(api, String::new())
}

async fn read(objects: &Objects) -> anyhow::Result<Option<Lineage>> {
    let stored = objects.get(&json!({"kind": "ConfigMap", "metadata": {"name": Lineage::NAME}})).await?;
    stored.as_ref().map(Lineage::read).transpose()
}

/// `None` if the namespace is no copy.
pub async fn of_namespace(api: &Api, namespace: &str) -> anyhow::Result<Option<Lineage>> {
    read(&in_namespace(api, namespace)).await
}

/// Whether any original's namespace exists. One that the user may not read counts.
pub async fn has_original(api: &Api, lineage: &Lineage) -> anyhow::Result<bool> {
    for original in &lineage.originals {
        match if_permitted(api.get(&format!("/api/v1/namespaces/{}", encode(original))).await) {
            Err(error) if is_missing(&error) => {}
            found => return found.map(|_| true),
        }
    }
    Ok(false)
}

/// Adds what the originals claim now, as far as the user may see it.
pub async fn add_live_claims(api: &Api, lineage: &mut Lineage) -> anyhow::Result<()> {
    for original in lineage.originals.clone() {
        let objects = in_namespace(api, &original);
        let mut found = Vec::new();
        for kind in WORKLOADS.into_iter().chain(["Ingress", "Service", "ConfigMap"]) {
            found.extend(if_permitted(objects.items(kind, &objects.collection(kind)).await)?.unwrap_or_default());
        }
        lineage.add_claims(claims_in(&found));
    }
    Ok(())
}

/// `None` if the project is no copy. The live claims are not stored, because the copy's editors choose whose they are.
pub async fn restraint(objects: &Objects) -> anyhow::Result<Option<Restraint>> {
    let lineage = read(objects).await?.filter(|lineage| lineage.projects.contains(&objects.project));
    let Some(mut lineage) = lineage else { return Ok(None) };

    let occasion = if has_original(&objects.api, &lineage).await? { Occasion::Deploy } else { Occasion::DeployAlone };
    add_live_claims(&objects.api, &mut lineage).await?;
    Ok(Some(Restraint { namespace: objects.api.namespace.clone(), lineage, occasion }))
}

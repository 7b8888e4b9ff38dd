//! Creates the objects that the cluster has lost, and links them to their owners again.

use super::plan::Plan;
use super::saved::{Saved, release_ports_and_addresses};
use anyhow::{Context as _, ensure};
use skiff_client::{Api, Error, Patch};
use skiff_compose::PROJECT_LABEL;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::BTreeMap;

/// Returns the new object, or the one that a controller has created meanwhile.
pub async fn create(api: &Api, saved: &Saved, mut object: Value) -> anyhow::Result<Value> {
    let collection = saved.collection(api);
    let mut created = collection.create(&object).await;
    if matches!(created, Err(Error::Invalid(_))) && saved.is("", "services") {
        eprintln!("warning: the address or a node port of the {saved} is not available, so it gets new ones");
        release_ports_and_addresses(&mut object);
        created = collection.create(&object).await;
    }

    let result = match created {
        // A new namespace gets a `default` account, without the settings of the old one.
        Err(Error::AlreadyExists(_) | Error::Conflict(_)) if saved.is("", "serviceaccounts") => {
            collection.patch(&saved.key.name, Patch::Merge(&object)).await
        }
        Err(Error::AlreadyExists(_) | Error::Conflict(_)) => collection.get(&saved.key.name).await,
        Err(Error::NotFound(_)) => return created.context(format!("creating the {saved}: its CRD may be missing")),
        _ => created,
    };
    result.with_context(|| format!("creating the {saved}"))
}

/// Gives `skiff compose` the fields of an object, so that its next deployment removes those that the file lacks.
async fn apply_for_compose(api: &Api, saved: &Saved) -> anyhow::Result<Value> {
    let path = saved.collection(api).path(&saved.key.name, &[("fieldManager", "skiff-compose")]);
    let applied = api.patch(&path, "application/apply-patch+yaml", &saved.to_create()).await;
    applied.with_context(|| format!("creating the {saved}"))
}

/// Creates what is still missing after the namespace and the claims. One failure does not stop the others.
pub async fn create_rest(api: &Api, plan: &Plan<'_>) -> anyhow::Result<()> {
    let mut uids = plan.existing.clone();
    let mut failures = Vec::new();

    for saved in &plan.missing {
        let found = if saved.is_claim() || saved.is_namespace_setup() {
            saved.collection(api).get(&saved.key.name).await.map_err(Into::into)
        } else if saved.is_renamed() && meta::label(&saved.object, PROJECT_LABEL).is_some() {
            apply_for_compose(api, saved).await
        } else {
            create(api, saved, saved.to_create()).await
        };
        match found {
            Ok(object) => {
                uids.insert(meta::uid(&saved.object), meta::uid(&object).into());
            }
            Err(error) => failures.push(format!("\n  {error:#}")),
        }
    }

    for saved in plan.missing.iter().filter(|saved| uids.contains_key(meta::uid(&saved.object))) {
        set_owners(api, saved, &uids).await.with_context(|| format!("setting the owners of the {saved}"))?;
    }

    ensure!(failures.is_empty(), "some objects were rejected:{}", failures.concat());
    Ok(())
}

/// A reference to an owner that was not restored is left out, because the object would be collected as garbage.
async fn set_owners(api: &Api, saved: &Saved, uids: &BTreeMap<&str, String>) -> anyhow::Result<()> {
    let renew = |owner: &Value| {
        let mut renewed = owner.clone();
        renewed["uid"] = json!(uids.get(owner["uid"].as_str()?)?);
        Some(renewed)
    };

    let owners: Vec<_> = meta::owner_references(&saved.object).iter().filter_map(renew).collect();
    if !owners.is_empty() {
        saved
            .collection(api)
            .patch(&saved.key.name, Patch::Merge(&json!({"metadata": {"ownerReferences": owners}})))
            .await?;
    }
    Ok(())
}

//! Reads the settings of an image for a deployment, which would otherwise start a pod to learn them.

use super::operations;
use crate::state::features::Images;
use crate::state::images::{blocking, rejected};
use skiff_compose_proto::annotations::IMAGE_FIELDS;
use skiff_fleet::NodeApiError;
use skiff_json::{Value, json};
use skiff_routes::images::Inspected;
use skiff_runtime::ImageStore;
use skiff_runtime::image::{Digest, ImageName, architecture};

/// Bounds a response, because a tenant writes the configuration.
const SETTINGS_BYTES_MAX: usize = 16 << 10;

/// Returns `None` unless the pods of the namespace would get the image from this server.
pub async fn inspect(server: &Images, namespace: &str, reference: &str) -> Result<Option<Inspected>, NodeApiError> {
    let Some(found) = operations::find(server, reference, Some(namespace)).await? else { return Ok(None) };
    let digest = ImageName::parse(reference).map_err(rejected)?.digest.unwrap_or_else(|| found.root.clone());

    let store = server.images.store.clone();
    let settings = blocking(move || settings(&store, &found.root)).await?;
    Ok(settings.map(|settings| Inspected { digest: digest.to_string(), settings }))
}

fn settings(store: &ImageStore, root: &Digest) -> skiff_runtime::Result<Option<Value>> {
    store.check(root)?;
    let manifest = match store.manifest_for(root, architecture())? {
        None => store.content(root)?.manifests.into_iter().next(),
        own => own,
    };
    let Some(manifest) = manifest else { return Ok(None) };
    let Some(id) = store.content(&manifest)?.blobs.into_iter().next() else { return Ok(None) };

    // Another kind of artifact need not have JSON there.
    let document: Value = skiff_json::from_slice(&store.document_text(&id)?).unwrap_or_default();
    let mut settings = json!({"Id": id.as_str()});
    for key in IMAGE_FIELDS {
        settings[key] = document["config"][key].clone();
    }

    let is_valid = document["rootfs"].is_object() && settings.to_string().len() <= SETTINGS_BYTES_MAX;
    Ok(is_valid.then_some(settings))
}

//! COMPAT(0.1): completes the catalog's records of format 1, whose images were unpacked and had no manifest.

use super::catalog;
use crate::state::features::Images;
use skiff_fleet::NodeApiError;
use skiff_proto::fleet as pb;
use std::sync::Arc;

/// Fills in the manifest of each such record, if this server has the image.
pub(super) async fn add_manifests(
    server: &Arc<Images>,
    mut catalogue: Vec<pb::ImageRecord>,
) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    for record in catalogue.iter_mut().filter(|record| record.manifest.is_empty()) {
        let image = server.images.store.resolve(&record.reference);
        if let Some(image) = image.filter(|image| image.id.as_str() == record.digest) {
            record.manifest = image.manifest.to_string();
            catalog::put(&server.store, std::slice::from_ref(record)).await?;
        }
    }
    Ok(catalogue)
}

//! Keeps an image whose tag has moved, for as long as a pod, a pod template or a Compose release names its digest.
//!
//! Such an image gets the name `REPOSITORY@DIGEST` in the catalog, so it is replicated and backed up like any other,
//! also by a server of an earlier version. A second key marks that name as one that no user has chosen.

use super::catalog::{self, unavailable};
use crate::ServerState;
use skiff_fleet::NodeApiError;
use skiff_proto::fleet as pb;
use skiff_runtime::image::{Digest, ImageName};
use skiff_store::{KeyRange, RangeRequest};
use std::collections::BTreeSet;

const CONFIG_MAPS: &str = "/registry/core/configmaps/";
/// The end of the name of the ConfigMap that lists a Compose project's releases.
const RELEASES: &str = ".releases";
/// The objects that can name a digest. A Deployment's templates are in its ReplicaSets.
const USERS: [&str; 9] = [
    "/registry/core/pods/",
    "/registry/core/replicationcontrollers/",
    "/registry/apps/replicasets/",
    "/registry/apps/statefulsets/",
    "/registry/apps/daemonsets/",
    "/registry/apps/controllerrevisions/",
    "/registry/batch/jobs/",
    "/registry/batch/cronjobs/",
    CONFIG_MAPS,
];
const ALGORITHM: &str = "sha256:";
const HEX_LENGTH: usize = 64;

/// The digests in the `REPOSITORY@DIGEST` references of a text.
fn digests_in(text: &str) -> impl Iterator<Item = &str> {
    let starts = text.match_indices('@').map(|(index, _)| index + 1);
    starts
        .filter_map(|start| text.get(start..start + ALGORITHM.len() + HEX_LENGTH))
        .filter(|found| found.starts_with(ALGORITHM))
}

async fn digests_in_use(server: &ServerState) -> Result<BTreeSet<String>, NodeApiError> {
    let mut digests = BTreeSet::new();
    for prefix in USERS {
        let request = RangeRequest { range: KeyRange::prefix(prefix), ..Default::default() };
        let stored = server.store.range(request).await.map_err(unavailable)?;

        for pair in stored.kvs.iter().filter(|pair| prefix != CONFIG_MAPS || pair.key.ends_with(RELEASES.as_bytes())) {
            let value = server.objects.decrypt(pair).map_err(unavailable)?;
            digests.extend(digests_in(&String::from_utf8_lossy(&value)).map(str::to_owned));
        }
    }
    Ok(digests)
}

/// The record under which the image of a moved tag stays. `None` if it has no manifest.
fn by_digest(record: &pb::ImageRecord) -> Option<pb::ImageRecord> {
    let digest = Digest::parse(&record.manifest).ok()?;
    let name = ImageName { tag: None, digest: Some(digest), ..ImageName::parse(&record.reference).ok()? };

    Some(pb::ImageRecord { reference: name.to_string(), ..record.clone() })
}

/// Adds or moves names, and first retains the images that would lose theirs while they are in use.
pub async fn put(server: &ServerState, records: &[pb::ImageRecord]) -> Result<(), NodeApiError> {
    let mut displaced = Vec::new();
    for record in records {
        let previous = catalog::get(&server.store, &record.reference).await?;
        displaced.extend(previous.filter(|previous| previous.manifest != record.manifest).as_ref().and_then(by_digest));
    }

    if !displaced.is_empty() {
        let in_use = digests_in_use(server).await?;
        for record in displaced.iter().filter(|record| in_use.contains(&record.manifest)) {
            catalog::retain(&server.store, record).await?;
        }
    }
    catalog::put(&server.store, records).await
}

/// Removes the retained names that nothing uses any more.
pub async fn release_unused(server: &ServerState) -> Result<(), NodeApiError> {
    let names = catalog::retained(&server.store).await?;
    if names.is_empty() {
        return Ok(());
    }

    let in_use = digests_in_use(server).await?;
    for name in names.iter().filter(|name| !digests_in(name).any(|digest| in_use.contains(digest))) {
        catalog::remove(&server.store, name).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_digest_after_a_name_is_a_reference() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let text = format!(r#"{{"user":"é@é","id":"{digest}","image":"web:1@{digest}","cut":"web@sha256:aa"}}"#);

        assert_eq!(digests_in(&text).collect::<Vec<_>>(), [&digest]);
    }
}

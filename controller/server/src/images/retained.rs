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
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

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
/// A deployment copies its images before it records the release that names them.
const COPY_GRACE: Duration = Duration::from_secs(3600);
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

/// Since when nothing has named the digest of a namespace's copy. A new leader starts again.
#[derive(Default)]
pub struct UnusedCopies(BTreeMap<String, Instant>);

impl UnusedCopies {
    /// Notes which copies are unused now, and returns those that have been so for the whole grace period.
    fn expire(&mut self, unused: Vec<String>, now: Instant) -> Vec<String> {
        let earlier = std::mem::take(&mut self.0);
        for name in unused {
            let since = earlier.get(&name).copied().unwrap_or(now);
            self.0.insert(name, since);
        }

        self.0.extract_if(.., |_, since| now - *since >= COPY_GRACE).map(|(name, _)| name).collect()
    }
}

/// Removes the retained names and the copies that nothing uses any more.
pub async fn release_unused(server: &ServerState, unused_copies: &mut UnusedCopies) -> Result<(), NodeApiError> {
    let mut names = catalog::retained(&server.store).await?;
    let mut copies: Vec<_> = catalog::all(&server.store).await?.into_iter().map(|record| record.reference).collect();
    copies.retain(|name| ImageName::parse(name).is_ok_and(|name| name.is_copy()));
    if names.is_empty() && copies.is_empty() {
        return Ok(());
    }

    let in_use = digests_in_use(server).await?;
    for list in [&mut names, &mut copies] {
        list.retain(|name| !digests_in(name).any(|digest| in_use.contains(digest)));
    }
    names.extend(unused_copies.expire(copies, Instant::now()));

    for name in &names {
        catalog::remove(&server.store, name).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_expires_after_an_hour_without_use() {
        let start = Instant::now();
        let mut copies = UnusedCopies::default();

        for (minutes, unused, expired) in
            [(0, "a b", ""), (30, "a", ""), (60, "a b", "a"), (119, "b", ""), (120, "b", "b")]
        {
            let unused = unused.split(' ').map(String::from).collect();
            let now = start + Duration::from_secs(minutes * 60);
            assert_eq!(copies.expire(unused, now).join(" "), expired, "after {minutes} minutes");
        }
    }

    #[test]
    fn only_a_whole_digest_after_a_name_is_a_reference() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let text = format!(r#"{{"user":"é@é","id":"{digest}","image":"web:1@{digest}","cut":"web@sha256:aa"}}"#);

        assert_eq!(digests_in(&text).collect::<Vec<_>>(), [&digest]);
    }
}

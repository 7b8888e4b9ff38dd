//! Stores the objects of a release, compressed, in as many Secrets as they need.
//!
//! Anyone who may edit the namespace can write these Secrets, so what is read from them is checked like any input.

use super::history::Release;
use super::snapshot::without_state;
use crate::cluster::object::Identity;
use crate::cluster::objects::Objects;
use anyhow::{Context as _, ensure};
use skiff_client::kinds::Secret;
use skiff_compose::archive::{BYTES_MAX, unpack};
use skiff_compose::version;
use skiff_json::{Value, json};
use skiff_operations::failure;
use skiff_types::base64;

const KEY: &str = "objects.json.gz";
/// The size limit of a Secret is 1 MiB.
const PART_BYTES: usize = 900 << 10;

fn secret_name(objects: &Objects, number: u32, part: u8) -> String {
    format!("compose.{}.release-{number}.{part}", objects.project)
}

/// Returns the number of Secrets.
pub async fn write(objects: &Objects, number: u32, packed: &[u8]) -> failure::Result<u8> {
    let count = u8::try_from(packed.len().div_ceil(PART_BYTES)).context("the project's files are too large")?;

    for (part, bytes) in (0..count).zip(packed.chunks(PART_BYTES)) {
        // It lacks the project's label, with which `up` would take it for a part of a service.
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": secret_name(objects, number, part)},
            "type": "skiff.dev/compose-release",
            "data": {KEY: base64::encode(bytes), (version::KEY): base64::encode(version::CURRENT.to_string().as_bytes())},
        });
        objects.apply(&secret, false).await?;
    }
    Ok(count)
}

pub async fn read(objects: &Objects, release: &Release) -> anyhow::Result<Vec<Value>> {
    let unusable = || format!("the stored copy of release {} is damaged; choose another release", release.number);

    let mut packed = Vec::new();
    for part in 0..release.parts {
        let stored = objects.named::<Secret>(&secret_name(objects, release.number, part)).await?;
        let mut data = stored.and_then(|secret| secret.data).unwrap_or_default();
        version::check(&String::from_utf8_lossy(&data.remove(version::KEY).unwrap_or_default().0))
            .with_context(|| format!("reading release {}", release.number))?;

        packed.extend(data.remove(KEY).with_context(unusable)?.0);
        ensure!(packed.len() <= BYTES_MAX, unusable());
    }

    let content = unpack(&packed, &objects.project).with_context(unusable)?;
    Ok(content.iter().map(without_state).collect())
}

pub async fn delete(objects: &Objects, release: &Release) -> anyhow::Result<()> {
    for part in 0..release.parts {
        objects.delete(&Identity::new("Secret", &secret_name(objects, release.number, part))).await?;
    }
    Ok(())
}

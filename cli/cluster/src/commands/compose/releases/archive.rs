//! Stores the objects of a release, compressed, in as many Secrets as they need.
//!
//! Anyone who may edit the namespace can write these Secrets, so what is read from them is checked like any input.

use super::history::Release;
use super::snapshot::without_state;
use crate::commands::compose::objects::Objects;
use anyhow::{Context as _, ensure};
use skiff_compose::archive::{BYTES_MAX, pack, unpack};
use skiff_compose::version;
use skiff_json::{Value, json};
use skiff_types::base64;

const KEY: &str = "objects.json.gz";
/// The size limit of a Secret is 1 MiB.
const PART_BYTES: usize = 900 << 10;

/// It lacks the project's label, with which `up` would take it for a part of a service.
fn secret(objects: &Objects, number: u32, part: u8) -> Value {
    let name = format!("compose.{}.release-{number}.{part}", objects.project);
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "type": "skiff.dev/compose-release"})
}

/// Returns the number of Secrets.
pub async fn write(objects: &Objects, number: u32, content: &[Value]) -> anyhow::Result<u8> {
    let packed = pack(content)?;
    let count = u8::try_from(packed.len().div_ceil(PART_BYTES)).context("the project's files are too large")?;

    for (part, bytes) in (0..count).zip(packed.chunks(PART_BYTES)) {
        let mut secret = secret(objects, number, part);
        secret["data"][KEY] = base64::encode(bytes).into();
        secret["data"][version::KEY] = base64::encode(version::CURRENT.to_string().as_bytes()).into();
        objects.apply(&secret, false).await?;
    }
    Ok(count)
}

pub async fn read(objects: &Objects, release: &Release) -> anyhow::Result<Vec<Value>> {
    let unusable = || format!("the stored copy of release {} is damaged; choose another release", release.number);

    let mut packed = Vec::new();
    for part in 0..release.parts {
        let stored = objects.get(&secret(objects, release.number, part)).await?.unwrap_or_default();
        let version = stored["data"][version::KEY].as_str().and_then(base64::decode).unwrap_or_default();
        version::check(&String::from_utf8_lossy(&version))
            .with_context(|| format!("reading release {}", release.number))?;

        let bytes = stored["data"][KEY].as_str().and_then(base64::decode);
        packed.extend(bytes.with_context(unusable)?);
        ensure!(packed.len() <= BYTES_MAX, unusable());
    }

    let content = unpack(&packed, &objects.project).with_context(unusable)?;
    Ok(content.iter().map(without_state).collect())
}

pub async fn delete(objects: &Objects, release: &Release) -> anyhow::Result<()> {
    for part in 0..release.parts {
        objects.delete(&secret(objects, release.number, part)).await?;
    }
    Ok(())
}

//! Stores the objects of a release, compressed, in as many Secrets as they need.
//!
//! Anyone who may edit the namespace can write these Secrets, so what is read from them is checked like any input.

use super::history::Release;
use super::snapshot::without_state;
use crate::commands::compose::objects::{Objects, PARTS, is_workload, kind};
use anyhow::{Context as _, ensure};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use skiff_compose::PROJECT_LABEL;
use skiff_json::{Value, json};
use skiff_types::{base64, meta};
use std::io::{Read as _, Write as _};

const KEY: &str = "objects.json.gz";
/// The size limit of a Secret is 1 MiB.
const PART_BYTES: usize = 900 << 10;
const UNPACKED_BYTES_MAX: u64 = 256 << 20;

/// It lacks the project's label, with which `up` would take it for a part of a service.
fn secret(objects: &Objects, number: u32, part: u8) -> Value {
    let name = format!("compose.{}.release-{number}.{part}", objects.project);
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "type": "skiff.dev/compose-release"})
}

fn pack(content: &[Value]) -> anyhow::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&skiff_json::to_vec(&content)?)?;
    Ok(encoder.finish()?)
}

fn unpack(packed: &[u8], project: &str) -> anyhow::Result<Vec<Value>> {
    let mut text = Vec::new();
    GzDecoder::new(packed).take(UNPACKED_BYTES_MAX).read_to_end(&mut text)?;
    let content: Vec<Value> = skiff_json::from_slice(&text)?;

    for object in &content {
        let is_known_kind = is_workload(object) || PARTS.contains(&kind(object));
        let is_own = meta::label(object, PROJECT_LABEL) == Some(project);
        let has_maps = ["/spec", "/spec/template", "/spec/template/spec", "/spec/template/metadata"]
            .into_iter()
            .all(|pointer| object.pointer(pointer).map_or(!is_workload(object), Value::is_object));
        ensure!(is_known_kind && is_own && has_maps, "it has an object that is no part of the project");
    }
    Ok(content.iter().map(without_state).collect())
}

/// Returns the number of Secrets.
pub async fn write(objects: &Objects, number: u32, content: &[Value]) -> anyhow::Result<u8> {
    let packed = pack(content)?;
    let count = u8::try_from(packed.len().div_ceil(PART_BYTES)).context("the project's files are too large")?;

    for (part, bytes) in (0..count).zip(packed.chunks(PART_BYTES)) {
        let mut secret = secret(objects, number, part);
        secret["data"][KEY] = base64::encode(bytes).into();
        objects.apply(&secret, false).await?;
    }
    Ok(count)
}

pub async fn read(objects: &Objects, release: &Release) -> anyhow::Result<Vec<Value>> {
    let unusable = || format!("the stored copy of release {} is damaged; choose another release", release.number);

    let mut packed = Vec::new();
    for part in 0..release.parts {
        let stored = objects.get(&secret(objects, release.number, part)).await?.unwrap_or_default();
        let bytes = stored["data"][KEY].as_str().and_then(base64::decode);
        packed.extend(bytes.with_context(unusable)?);
    }
    unpack(&packed, &objects.project).with_context(unusable)
}

pub async fn delete(objects: &Objects, release: &Release) -> anyhow::Result<()> {
    for part in 0..release.parts {
        objects.delete(&secret(objects, release.number, part)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_archive_cannot_reach_beyond_its_project() {
        for (kind, project, is_accepted) in [
            ("Secret", "shop", true),
            ("Secret", "blog", false),
            ("RoleBinding", "shop", false),
            ("Job", "shop", false),
        ] {
            let metadata = json!({"name": "a", "namespace": "kube-system", "labels": {PROJECT_LABEL: project}});
            let content = unpack(&pack(&[json!({"kind": kind, "metadata": metadata})]).unwrap(), "shop");

            assert_eq!(content.is_ok(), is_accepted, "{kind} {project}");
            assert!(content.iter().flatten().all(|object| meta::namespace(object).is_empty()));
        }
        assert!(unpack(b"text", "shop").is_err());
    }
}

//! Pushes an image from this machine to a registry, for `skiff image push` and `skiff build --push=TO`.

use crate::scratch::ScratchDir;
use anyhow::Context as _;
use skiff_client::Api;
use skiff_client::registries::RegistryArgs;
use skiff_console::progress::{ProgressArgs, Step};
use skiff_oci::blobs::{Blobs, OnBytes};
use skiff_oci::registry::hosts::RegistryHosts;
use skiff_oci::{Credentials, Digest, ImageName};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// An image's name in an external registry, and how to reach that.
pub struct Destination {
    name: ImageName,
    hosts: RegistryHosts,
    docker_config: Vec<u8>,
    progress: ProgressArgs,
}

impl Destination {
    /// `build_dir` is the data directory of `skiff build`, which may configure registries.
    pub fn new(
        name: &str,
        flags: &RegistryArgs,
        build_dir: &Path,
        docker_config: Option<PathBuf>,
        progress: ProgressArgs,
    ) -> anyhow::Result<Destination> {
        // Only root may be able to enter the directory.
        let dir = Some(build_dir.join("registries")).filter(|dir| dir.is_dir());
        let mut hosts = RegistryHosts { insecure: flags.insecure.clone(), dir, ca_certs: Vec::new() };
        flags.add_cas(|host, file| Ok(hosts.trust(host, file)?))?;

        Ok(Destination {
            docker_config: read_docker_config(docker_config)?,
            name: ImageName::parse(name)?,
            hosts,
            progress,
        })
    }

    /// Pushes a manifest and its blobs.
    pub async fn push(&self, blobs: &dyn Blobs, manifest: &Digest) -> anyhow::Result<()> {
        let Destination { name, hosts, docker_config, progress } = self;
        let credentials = Credentials::from_user_config(docker_config, name);

        let step = progress.step(format!("pushing {name}"));
        Ok(skiff_oci::registry::push(blobs, manifest, name, hosts, credentials.as_ref(), counter(&step)).await?)
    }

    /// Fetches an image from the cluster, with all of its platforms, and pushes it. Returns its manifest.
    pub async fn push_from_cluster(&self, api: &Api, name: &str) -> anyhow::Result<Digest> {
        let image = api.find_image(name, "").await?.with_context(|| {
            format!("there is no image {name}: it was not built on this machine, and the cluster does not have it")
        })?;

        let scratch = ScratchDir::create()?;
        let step = self.progress.step(format!("fetching {name} from the cluster"));
        let blobs = api.download_image(&image, scratch.path(), &|_| false, counter(&step)).await;
        let blobs = blobs.with_context(|| format!("receiving the image {name}"))?;
        drop(step);

        self.push(&blobs, &image.manifest).await?;
        Ok(image.manifest)
    }
}

/// Returns a callback that adds to the bytes of a step.
pub fn counter(step: &Step) -> OnBytes {
    let bytes = step.bytes().clone();
    Arc::new(move |count| bytes.inc(count))
}

/// Reads the Docker config. An explicit path must exist; the default may be absent, and is skipped with a warning
/// if it is invalid.
pub fn read_docker_config(explicit_path: Option<PathBuf>) -> anyhow::Result<Vec<u8>> {
    let is_explicit = explicit_path.is_some();
    let dir = std::env::var_os("DOCKER_CONFIG").filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let dir = dir.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".docker")));
    let Some(path) = explicit_path.or(dir.map(|dir| dir.join("config.json"))) else { return Ok(Vec::new()) };

    let read = || {
        let text = skiff_base::text::read(&path)?;
        if !text.trim().is_empty() {
            skiff_json::from_str::<serde::de::IgnoredAny>(&text).context("it is not JSON")?;
        }
        anyhow::Ok(text.into_bytes())
    };
    match read().with_context(|| format!("reading the Docker configuration {}", path.display())) {
        Err(error) if !is_explicit => {
            if path.exists() {
                eprintln!("warning: {error:#}; continuing without registry credentials");
            }
            Ok(Vec::new())
        }
        read => read,
    }
}

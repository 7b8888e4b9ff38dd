//! Moves images between this machine's stores and the cluster or a registry.

use skiff_build::ImageSource;
use skiff_client::images::ClusterImage;
use skiff_client::{Api, ConfigSource};
use skiff_console::progress::{ProgressArgs, Step};
use skiff_oci::{Digest, ImageName};
use skiff_operations::connection::KubeconfigArgs;
use skiff_operations::push::{Destination, counter};
use skiff_runtime::ImageStore;
use std::path::Path;
use std::time::Duration;

/// Timeout for looking up an image in the cluster before falling back to its registry.
const CLUSTER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Selects the cluster in which images are looked up. Lookups ignore errors, so one that the flags name is checked
/// here. Any other must not prompt for a login.
pub fn checked_source(cluster: &KubeconfigArgs) -> anyhow::Result<ConfigSource> {
    let source = cluster.source();
    if source.file.is_none() && source.context.is_none() {
        return Ok(ConfigSource { no_plugins: true, ..source });
    }
    Api::load(&source).map(|_| source)
}

/// Provides the cluster's images as base images.
pub struct ClusterImageSource(pub ProgressArgs, pub ConfigSource);

impl ImageSource for ClusterImageSource {
    async fn fetch(&self, store: &ImageStore, name: &str) -> bool {
        let fetch_image = async {
            let api = Api::load(&self.1)?;
            let lookup = tokio::time::timeout(CLUSTER_LOOKUP_TIMEOUT, api.find_image(name, store.architecture()));
            let Some(image) = lookup.await?? else { return anyhow::Ok(false) };

            let step = self.0.step(format!("pulling {name} from the cluster"));
            download(&api, &image, ImageName::parse(name)?, store, &step).await?;
            Ok(true)
        };

        // Without a cluster, or the right to this image, fall back to the registry.
        fetch_image
            .await
            .inspect_err(|error| tracing::debug!("cannot get {name} from the cluster: {error:#}"))
            .unwrap_or(false)
    }
}

async fn download(
    api: &Api,
    image: &ClusterImage,
    mut name: ImageName,
    store: &ImageStore,
    step: &Step,
) -> anyhow::Result<()> {
    // Existing blobs must not be collected while the rest is downloaded.
    let _writing = store.writing();
    let scratch = store.scratch()?;
    store.adopt(
        api.download_image(image, scratch.path(), &|blob| store.blob_bytes(blob).is_some(), counter(step)).await?,
    )?;

    // The tag beside a digest may have moved, so the image must not be stored under it.
    if name.digest.is_some() {
        name.tag = None;
    }

    let store = store.clone();
    let manifest = image.manifest.clone();
    tokio::task::spawn_blocking(move || store.add(&manifest, &[name])).await??;
    Ok(())
}

/// Pushes an image from the data directory of `skiff build`, if that has it, and returns its manifest.
pub async fn push_built(build_dir: &Path, name: &str, to: &Destination) -> anyhow::Result<Option<Digest>> {
    let images_dir = build_dir.join("images");
    if images_dir.exists() {
        skiff_runtime::data_format::check(build_dir)?;
    }
    if !images_dir.join("images.json").exists() {
        return Ok(None);
    }

    let store = ImageStore::open(&images_dir, &[])?;
    let _writing = store.writing();
    let Some(image) = store.resolve(name) else { return Ok(None) };
    to.push(&store, &image.manifest).await?;
    Ok(Some(image.manifest))
}

/// Fetches an image from the cluster of the current kubeconfig. Returns false if it is unavailable.
pub async fn from_cluster(store: &ImageStore, name: &str, progress: ProgressArgs, source: ConfigSource) -> bool {
    ClusterImageSource(progress, source).fetch(store, name).await
}

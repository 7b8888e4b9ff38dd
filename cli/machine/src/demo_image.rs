//! Builds the demo image from the running binary, its dynamic loader and its shared libraries.

use anyhow::Context as _;
use skiff_runtime::{ImageBuilder, ImageConfig, ImageStore};
use std::path::Path;

/// The image's name in the cluster.
pub const NAME: &str = "skiff.local/demo:latest";

/// Writes the image archive to `path`, using `scratch` as a working directory.
pub fn write_archive(path: &Path, scratch: &Path) -> anyhow::Result<()> {
    let binary = skiff_base::process::binary().context("finding this binary")?;
    let store = ImageStore::open(scratch, &[])?;
    let config = ImageConfig { entrypoint: vec!["/skiff".into()], ..Default::default() };

    ImageBuilder::from_host_binaries(&[(&binary, "/skiff")])?
        // The C library needs this file for DNS lookups.
        .file("/etc/nsswitch.conf", "hosts: files dns\n", 0o644)
        .dir("/tmp", 0o1777)
        .config(config)
        .build(&store, NAME)?;

    let file = std::fs::File::create(path).with_context(|| format!("creating {}", path.display()))?;
    store.export(NAME, std::io::BufWriter::new(file))?;
    Ok(())
}

/// Builds the image and uploads it to the cluster.
pub async fn upload(api: &skiff_client::Api) -> anyhow::Result<()> {
    let scratch = std::env::temp_dir().join(format!("skiff-image-{}", std::process::id()));
    std::fs::create_dir_all(&scratch).with_context(|| format!("creating {}", scratch.display()))?;

    let archive = scratch.join("image.tar");
    let archive_path = archive.clone();
    let store_dir = scratch.join("store");
    let written = tokio::task::spawn_blocking(move || write_archive(&archive_path, &store_dir)).await?;
    let uploaded = match written {
        Ok(()) => api.put_image(&archive).await.map(drop),
        Err(error) => Err(error),
    };

    let _ = std::fs::remove_dir_all(&scratch);
    uploaded
}

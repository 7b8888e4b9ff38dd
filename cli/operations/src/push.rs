//! Pushes an image from this machine to a registry, for `skiff image push` and `skiff build --push=TO`.

use crate::connection::ClusterArgs;
use anyhow::Context as _;
use skiff_client::registries::RegistryArgs;
use skiff_client::transfer;
use skiff_console::progress::{ProgressArgs, Step};
use skiff_proto::fleet as pb;
use skiff_runtime::ImageStore;
use skiff_runtime::image::{Credentials, Digest, ImageName, ProgressMeter, PullProgress};
use std::path::{Path, PathBuf};

#[derive(clap::Args, Debug)]
pub struct PushArgs {
    /// Source image
    name: String,
    /// Destination: REGISTRY/NAME:TAG
    to: String,
    /// Docker config file with registry credentials [default: $DOCKER_CONFIG/config.json or ~/.docker/config.json, if
    /// present]
    #[arg(long)]
    docker_config: Option<PathBuf>,
    #[command(flatten)]
    registries: RegistryArgs,
    /// Data directory of `skiff build`
    #[arg(long, default_value = "/var/lib/skiff/build")]
    data_dir: PathBuf,
    #[command(flatten)]
    progress: ProgressArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Pushes the image and returns a one-line summary.
pub async fn run(args: PushArgs) -> anyhow::Result<String> {
    let docker_config = read_docker_config(args.docker_config.clone())?;
    let images_dir = args.data_dir.join("images");
    if images_dir.exists() {
        skiff_runtime::data_format::check(&args.data_dir)?;
    }

    let built_store = images_dir.join("images.json").exists().then(|| open(&images_dir, &args)).transpose()?;
    if let Some((store, image)) = built_store.and_then(|store| store.resolve(&args.name).map(|image| (store, image))) {
        send(&store, &image.manifest, &args.to, &docker_config, args.progress).await?;
        return Ok(format!("pushed {} ({})\n", args.to, image.manifest));
    }

    let scratch = std::env::temp_dir().join(format!("skiff-push-{}", std::process::id()));
    let digest = from_cluster(&scratch, &args, &docker_config).await;
    let _ = std::fs::remove_dir_all(&scratch);
    Ok(format!("pushed {} ({})\n", args.to, digest?))
}

fn open(dir: &Path, args: &PushArgs) -> anyhow::Result<ImageStore> {
    let store = ImageStore::open(dir, &args.registries.insecure)?;
    args.registries.apply(&store)?;
    store.trust(args.data_dir.join("registries"));
    Ok(store)
}

/// Fetches an image from the cluster, with all of its platforms, and pushes it.
async fn from_cluster(scratch: &Path, args: &PushArgs, docker_config: &[u8]) -> anyhow::Result<Digest> {
    let api = args.cluster.api().with_context(|| format!("{} was not built on this machine", args.name))?;
    let channel = api.grpc()?;
    let request = pb::ImageRequest { reference: args.name.clone(), ..Default::default() };
    let response = skiff_client::grpc::client(channel.clone()).images(request).await;
    let response = response.map_err(|status| skiff_client::grpc::status_to_error(api.host(), &status))?;
    let record = response.into_inner().images.into_iter().next().with_context(|| {
        format!("there is no image {}: it was not built on this machine, and the cluster does not have it", args.name)
    })?;

    let store = open(scratch, args)?;
    let step = args.progress.step(format!("fetching {} from the cluster", args.name));
    let on_progress = |progress: PullProgress| step.bytes().set_position(progress.bytes);
    transfer::fetch_packed(&store, channel, &record, Some(&ProgressMeter::new(&on_progress))).await?;
    drop(step);

    let manifest = Digest::parse(&record.manifest)?;
    send(&store, &manifest, &args.to, docker_config, args.progress).await?;
    Ok(manifest)
}

/// Pushes a manifest and its blobs, using credentials from a Docker config.
pub async fn send(
    store: &ImageStore,
    manifest: &Digest,
    to: &str,
    docker_config: &[u8],
    progress: ProgressArgs,
) -> anyhow::Result<()> {
    let to = ImageName::parse(to)?;
    let credentials = Credentials::from_user_config(docker_config, &to);
    let step = progress.step(format!("pushing {to}"));
    Ok(store.push(manifest, &to, credentials.as_ref(), counter(&step)).await?)
}

/// Returns a callback that adds to the bytes of a step.
pub fn counter(step: &Step) -> impl Fn(u64) + Clone + Send + Sync + use<> {
    let bytes = step.bytes().clone();
    move |count| bytes.inc(count)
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

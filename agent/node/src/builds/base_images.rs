//! Fetches a build's base images into its namespace's cache, from where a pod of the namespace would get them.

use crate::context::Agent;
use anyhow::{Context as _, anyhow, ensure};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use skiff_client::grpc;
use skiff_context::messages::BaseImage;
use skiff_images::transfer;
use skiff_oci::destination::on_behalf_of;
use skiff_oci::{Credentials, Digest, ImageName};
use skiff_pods::BuildPod;
use skiff_proto::fleet as pb;
use skiff_runtime::{ImageRecord, ImageStore};
use std::path::Path;
use std::time::Duration;
use tonic::transport::Channel;

/// How long the other servers may take, once one has responded that it lacks an image.
const SLOW_SERVER_WAIT: Duration = Duration::from_millis(500);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Stored {
    pub is_private: bool,
}

/// Returns `None` if the image has to be pulled, and the client has not been asked for its login.
pub async fn provide(
    agent: &Agent,
    namespace: &str,
    pod: &BuildPod,
    cache_dir: &Path,
    image: BaseImage,
) -> anyhow::Result<Option<Stored>> {
    let name = ImageName::parse(&image.name)?;
    let architecture = skiff_build::architecture_of(&image.architecture).map_err(anyhow::Error::msg)?;
    let store =
        agent.runtime.images().open_with_same_registries(&cache_dir.join("images"))?.for_architecture(architecture);
    let cached = store.resolve(&image.name);

    let request = pb::ImageRequest {
        reference: image.name.clone(),
        architecture: image.architecture,
        namespace: namespace.into(),
        ..Default::default()
    };
    if let Some((channel, record)) = find_in_cluster(agent, request).await? {
        if cached.is_none_or(|cached| cached.id.as_str() != record.digest) {
            fetch(store, channel, &record, name).await?;
        }
        return Ok(Some(Stored { is_private: record.is_private }));
    }
    ensure!(name.registry != "skiff.local", "the cluster has no image {name} for this namespace; see `skiff image ls`");

    let record = match (cached.filter(|_| !image.pull), image.login) {
        (Some(record), _) => record,
        (None, None) => return Ok(None),
        (None, Some(login)) => {
            let configs = [&login].into_iter().chain(&pod.pull_configs);
            let logins = Vec::from_iter(configs.flat_map(|config| Credentials::all_from_docker_config(config, &name)));
            on_behalf_of(pod.destinations.clone(), pull(&store, &image.name, logins)).await?
        }
    };
    Ok(Some(Stored { is_private: !record.is_accessible_to(&name, &[]) }))
}

async fn find_in_cluster(
    agent: &Agent,
    request: pb::ImageRequest,
) -> anyhow::Result<Option<(Channel, pb::ImageRecord)>> {
    let mut lookups = FuturesUnordered::new();
    for address in agent.link.servers() {
        let channel = agent.link.shared_channel(&address)?;
        let request = request.clone();
        lookups.push(async move { (address, grpc::client(channel).images(request).await) });
    }

    let mut outcome = Err(anyhow!("no server responds"));
    let mut patience = LOOKUP_TIMEOUT;
    while let Ok(Some((address, response))) = tokio::time::timeout(patience, lookups.next()).await {
        match response.map(|list| list.into_inner().images.pop()) {
            Ok(Some(record)) => return Ok(Some((agent.link.patient_channel(&address)?, record))),
            Ok(None) => {
                outcome = Ok(None);
                patience = SLOW_SERVER_WAIT;
            }
            Err(status) => outcome = outcome.map_err(|_| status.into()),
        }
    }
    outcome.with_context(|| format!("looking for {} in the cluster", request.reference))
}

async fn fetch(
    store: ImageStore,
    channel: Channel,
    record: &pb::ImageRecord,
    mut name: ImageName,
) -> anyhow::Result<()> {
    ensure!(store.has_space(record.size), "the node's disk has no space for {name}; free some");
    transfer::fetch_packed(&store, channel, record, None).await?;

    // The tag beside a digest may have moved.
    name.tag = name.tag.filter(|_| name.digest.is_none());
    let manifest = Digest::parse(&record.manifest)?;
    tokio::task::spawn_blocking(move || store.add(&manifest, &[name])).await??;
    Ok(())
}

/// Tries without a login first, so that a public base image does not make the result private.
async fn pull(store: &ImageStore, image: &str, logins: Vec<Credentials>) -> skiff_runtime::Result<ImageRecord> {
    let mut pulled = store.pull(image, None).await;
    for login in &logins {
        if pulled.is_err() {
            pulled = store.pull(image, Some(login)).await;
        }
    }
    pulled
}

//! Image sources of a node, in order: the local store, the cluster's servers, then a registry. Also reports images in
//! the Node status.

use crate::context::Agent;
use crate::link::Link;
use crate::network::destinations::{Destinations, Purpose};
use anyhow::Context as _;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use skiff_client::grpc;
use skiff_daemon::tasks::TaskResult;
use skiff_images::transfer;
use skiff_json::json;
use skiff_oci::destination::{TenantFilter, on_behalf_of};
use skiff_pods::{EnsuredImage, ImageError, ImageLocks, ImageSource, PullPolicy, RegistryImages};
use skiff_proto::fleet as pb;
use skiff_runtime::image::{ProgressMeter, PullProgress};
use skiff_runtime::{ImageRecord, ImageStore};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::transport::Channel;

/// Name prefix of images that exist only in the cluster.
const CLUSTER_IMAGE_PREFIX: &str = "skiff.local/";

/// How long a container with a cached image waits to check whether the cluster has a newer one.
const REFRESH_WAIT_MAX: Duration = Duration::from_secs(1);

/// The limits for a check of whether an image is still available.
const LOOKUP_WAIT_MAX: Duration = Duration::from_secs(3);
const REGISTRY_WAIT_MAX: Duration = Duration::from_secs(20);

/// Maximum number of images in the Node status, and the refresh interval (both as in the kubelet).
const MAX_REPORTED_IMAGES: usize = 50;
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Periodically reports the largest images in the Node status.
pub async fn report(agent: &'static Agent) -> TaskResult {
    let to_status_entry = |image: ImageRecord| {
        let names = [image.repo_digests, image.names].concat();
        json!({"names": names, "sizeBytes": image.size_bytes})
    };

    loop {
        let mut images = tokio::task::spawn_blocking(|| agent.runtime.images().list()).await?;
        images.sort_by_key(|image| Reverse(image.size_bytes));
        agent.link.change_state(|state| {
            state.images = Some(images.into_iter().take(MAX_REPORTED_IMAGES).map(to_status_entry).collect())
        });

        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}

/// The node's image store, filled from the cluster's servers or a registry.
pub struct ClusterImages {
    store: ImageStore,
    registry: Arc<RegistryImages>,
    link: Link,
    node: String,
    /// Pods of one Deployment request the same image together.
    transfers: ImageLocks,
}

impl ClusterImages {
    pub fn new(store: ImageStore, link: Link, node: String) -> Self {
        let registry = Arc::new(RegistryImages::new(store.clone()));
        ClusterImages { store, registry, link, node, transfers: ImageLocks::default() }
    }

    /// Whether the cluster's registry has an image for this namespace. `None` if no server responds.
    pub async fn is_in_cluster(&self, namespace: &str, image: &str) -> Option<bool> {
        let mut is_stored = None;
        for channel in self.link.servers().iter().filter_map(|address| self.link.shared_channel(address).ok()) {
            match tokio::time::timeout(LOOKUP_WAIT_MAX, lookup(channel, namespace, image)).await {
                Ok(Ok(Some(_))) => return Some(true),
                Ok(Ok(None)) => is_stored = Some(false),
                Ok(Err(status)) => tracing::debug!(image, "a server cannot look up an image: {}", status.message()),
                Err(_) => tracing::debug!(image, "a server did not respond to the lookup of an image"),
            }
        }
        is_stored
    }

    /// Fails unless a node could pull an image that the cluster's registry lacks.
    pub async fn check_pull(&self, namespace: &str, image: &str, pull_configs: &[Vec<u8>]) -> anyhow::Result<()> {
        anyhow::ensure!(!image.starts_with(CLUSTER_IMAGE_PREFIX), "the cluster's registry no longer has it");

        let check = on_behalf_of(self.destination_filter(namespace), self.registry.check_pull(image, pull_configs));
        Ok(tokio::time::timeout(REGISTRY_WAIT_MAX, check).await.context("its registry does not respond")??)
    }
}

impl ImageSource for ClusterImages {
    fn destination_filter(&self, namespace: &str) -> Option<TenantFilter> {
        let tables = self.link.tables();
        let node = self.node.clone();
        let namespace = namespace.to_owned();

        // A registry decides how long a pull lasts, so each request is checked against the current state.
        Some(Arc::new(move |destination| {
            let destinations = Destinations::new(&tables.borrow(), &node);
            destinations.check(&namespace, destination, Purpose::ImagePull)
        }))
    }

    fn ensure(
        &self,
        namespace: String,
        image: String,
        policy: PullPolicy,
        pull_configs: Vec<Vec<u8>>,
        progress: watch::Sender<PullProgress>,
    ) -> BoxFuture<'static, Result<EnsuredImage, ImageError>> {
        let store = self.store.clone();
        let registry = self.registry.clone();
        let link = self.link.clone();
        let transfers = self.transfers.clone();

        Box::pin(async move {
            let resolve_local_id =
                || registry.cached(&namespace, &image, &pull_configs).map(|local| local.id.to_string());
            let should_ask_cluster = match (policy, resolve_local_id()) {
                (PullPolicy::Never, _) => false,
                (PullPolicy::IfNotPresent, Some(id)) => is_replaced(&link, &namespace, &image, &id).await,
                _ => true,
            };
            if !should_ask_cluster {
                return registry.ensure(namespace, image, policy, pull_configs, progress).await;
            }

            let transfer = transfers.lock(&image).await;
            let local_id = resolve_local_id();
            let is_usable = local_id.is_some() && policy == PullPolicy::IfNotPresent;
            let is_missing = local_id.is_none();
            let fetch = from_cluster(&store, &link, &namespace, &image, local_id, &progress).await;
            drop(transfer);

            match fetch {
                // An image imported into the cluster needs no registry, regardless of the pull policy.
                ClusterFetch::UpToDate | ClusterFetch::Fetched => {
                    let ensured =
                        registry.ensure(namespace, image, PullPolicy::IfNotPresent, pull_configs, progress).await?;
                    Ok(EnsuredImage { present: matches!(fetch, ClusterFetch::UpToDate), ..ensured })
                }
                ClusterFetch::NotFound if is_missing && image.starts_with(CLUSTER_IMAGE_PREFIX) => {
                    let reason = "the cluster has no such image; `skiff image ls` lists the available images".into();
                    Err(ImageError::Pull { image, why: reason })
                }
                ClusterFetch::Failed(error @ ImageError::NoSpace { .. }) if !is_usable => Err(error),
                ClusterFetch::Failed(error) if image.starts_with(CLUSTER_IMAGE_PREFIX) && !is_usable => Err(error),
                ClusterFetch::NotFound | ClusterFetch::Failed(_) => {
                    registry.ensure(namespace, image, policy, pull_configs, progress).await
                }
            }
        })
    }
}

/// Whether the name was imported or built again since this node got the image `id`. Without a server's response, the
/// image here is used.
async fn is_replaced(link: &Link, namespace: &str, image: &str, id: &str) -> bool {
    let lookups = link
        .servers()
        .into_iter()
        .filter_map(|addr| link.shared_channel(&addr).ok())
        .map(|channel| lookup(channel, namespace, image));
    let mut lookups: FuturesUnordered<_> = lookups.collect();

    let first_response = async {
        while let Some(response) = lookups.next().await {
            if let Ok(stored) = response {
                return stored.is_some_and(|stored| stored.digest != id);
            }
        }
        false
    };
    tokio::time::timeout(REFRESH_WAIT_MAX, first_response).await.unwrap_or(false)
}

/// Looks up an image on one server, for this architecture.
async fn lookup(channel: Channel, namespace: &str, image: &str) -> Result<Option<pb::ImageRecord>, tonic::Status> {
    let request = pb::ImageRequest {
        reference: image.to_owned(),
        namespace: namespace.to_owned(),
        architecture: skiff_runtime::image::architecture().to_owned(),
        ..Default::default()
    };
    Ok(grpc::client(channel).images(request).await?.into_inner().images.into_iter().next())
}

/// The result of fetching an image from the cluster's servers.
enum ClusterFetch {
    /// The node already had the cluster's version.
    UpToDate,
    /// The image was downloaded.
    Fetched,
    /// The cluster has the image, but the download failed.
    Failed(ImageError),
    NotFound,
}

/// Fetches the image from the first server that has it. `local_id` is the ID of the local image of that name, which a
/// later import may have replaced.
async fn from_cluster(
    store: &ImageStore,
    link: &Link,
    namespace: &str,
    image: &str,
    local_id: Option<String>,
    progress: &watch::Sender<PullProgress>,
) -> ClusterFetch {
    let report = |latest| progress.send_modify(|current| *current = latest);
    let mut outcome = ClusterFetch::NotFound;
    for addr in link.servers() {
        let Ok(channel) = link.channel(&addr) else { continue };
        let Ok(Some(mut stored)) = lookup(channel, namespace, image).await else { continue };
        if local_id.as_ref() == Some(&stored.digest) {
            return ClusterFetch::UpToDate;
        }

        // Another pod has pulled it with credentials, so this namespace needs a grant of its own.
        let is_cached = store.resolve(image).is_some_and(|local| local.id.as_str() == stored.digest);
        stored.is_private |= is_cached && stored.namespace == namespace;

        // An interrupted download starts over, so a busy machine would never finish one on the lookup's channel.
        let Ok(channel) = link.patient_channel(&addr) else { continue };
        let Err(error) = transfer::fetch_unpacked(store, channel, &stored, &ProgressMeter::new(&report)).await else {
            return ClusterFetch::Fetched;
        };

        tracing::warn!(addr, image, "failed to fetch an image from a server: {error:#}");
        let image = image.to_owned();
        if error.downcast_ref().is_some_and(skiff_runtime::Error::is_disk_full) {
            return ClusterFetch::Failed(ImageError::NoSpace { image, why: error.to_string() });
        }
        outcome = ClusterFetch::Failed(ImageError::Pull { image, why: format!("{error:#}") });
    }
    outcome
}

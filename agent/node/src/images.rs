//! Where this node gets images: what it has, what the cluster keeps, and then a registry. And what it says of those that it has.

use super::link::Link;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use serde_json::json;
use skiff_client::grpc;
use skiff_client::transfer;
use skiff_pods::{EnsuredImage, ImageError, ImageLocks, ImageSource, PullPolicy, RegistryImages};
use skiff_proto::fleet as pb;
use skiff_runtime::image::{Meter, Progress};
use skiff_runtime::{ImageRecord, ImageStore};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::transport::Channel;

/// How names begin that no other registry has.
const OWN: &str = "skiff.local/";

/// How long a container whose image is here waits to learn whether the cluster has a newer one under that name.
const REFRESH_WAIT_MAX: Duration = Duration::from_secs(1);

/// How many images a Node lists, and how often they are looked at (both the kubelet's).
const LISTED_MAX: usize = 50;
const LISTED_EVERY: Duration = Duration::from_secs(10);

/// Keeps the Node's list of its largest images true, for as long as the agent runs.
pub async fn tell(store: ImageStore, link: Link) {
    loop {
        let store = store.clone();
        if let Ok(mut images) = tokio::task::spawn_blocking(move || store.list()).await {
            images.sort_by_key(|image| Reverse(image.size_bytes));
            let listed = |image: ImageRecord| json!({"names": ([image.repo_digests, image.names].concat()), "sizeBytes": image.size_bytes});
            link.change_state(|state| state.images = Some(images.into_iter().take(LISTED_MAX).map(listed).collect()));
        }
        tokio::time::sleep(LISTED_EVERY).await;
    }
}

/// The node's own store, filled from the cluster's servers or a registry.
pub struct ClusterImages {
    store: ImageStore,
    registry: Arc<RegistryImages>,
    link: Link,
    /// Pods of one Deployment request the same image together.
    transfers: ImageLocks,
}

impl ClusterImages {
    pub fn new(store: ImageStore, link: Link) -> Self {
        let registry = Arc::new(RegistryImages::new(store.clone()));
        ClusterImages { store, registry, link, transfers: ImageLocks::default() }
    }
}

impl ImageSource for ClusterImages {
    fn ensure(
        &self,
        image: String,
        policy: PullPolicy,
        pull_configs: Vec<Vec<u8>>,
        progress: watch::Sender<Progress>,
    ) -> BoxFuture<'static, Result<EnsuredImage, ImageError>> {
        let (store, registry, link, transfers) =
            (self.store.clone(), self.registry.clone(), self.link.clone(), self.transfers.clone());
        Box::pin(async move {
            let here = || store.resolve(&image).map(|found| found.id.to_string());
            let wants_cluster = match (policy, here()) {
                (PullPolicy::Never, _) => false,
                (PullPolicy::IfNotPresent, Some(id)) => is_replaced(&link, &image, &id).await,
                _ => true,
            };
            if !wants_cluster {
                return registry.ensure(image, policy, pull_configs, progress).await;
            }
            let transfer = transfers.lock(&image).await;
            let here = here();
            let is_usable = here.is_some() && policy == PullPolicy::IfNotPresent;
            let is_missing = here.is_none();
            let kept = from_cluster(&store, &link, &image, here, &progress).await;
            drop(transfer);
            match kept {
                // What was imported into the cluster needs no registry, whatever the policy says.
                Kept::Here | Kept::Fetched => {
                    let found = registry.ensure(image, PullPolicy::IfNotPresent, pull_configs, progress).await?;
                    Ok(EnsuredImage { present: matches!(kept, Kept::Here), ..found })
                }
                Kept::No if is_missing && image.starts_with(OWN) => {
                    let why = "the cluster keeps no such image; `skiff image ls` lists those that it keeps".into();
                    Err(ImageError::Pull { image, why })
                }
                Kept::Failed(error @ ImageError::NoRoom { .. }) if !is_usable => Err(error),
                Kept::Failed(error) if image.starts_with(OWN) && !is_usable => Err(error),
                Kept::No | Kept::Failed(_) => registry.ensure(image, policy, pull_configs, progress).await,
            }
        })
    }
}

/// Whether the name was imported or built again since this node got the image `id`. Without a server's response, the image here is used.
async fn is_replaced(link: &Link, image: &str, id: &str) -> bool {
    let lookups =
        link.servers().into_iter().filter_map(|addr| link.channel(&addr).ok()).map(|channel| lookup(channel, image));
    let mut lookups: FuturesUnordered<_> = lookups.collect();
    let first = async {
        while let Some(response) = lookups.next().await {
            if let Ok(kept) = response {
                return kept.is_some_and(|kept| kept.digest != id);
            }
        }
        false
    };
    tokio::time::timeout(REFRESH_WAIT_MAX, first).await.unwrap_or(false)
}

/// What one server has under a name, for this architecture.
async fn lookup(channel: Channel, image: &str) -> Result<Option<pb::ImageRecord>, tonic::Status> {
    let request = pb::ImageRequest {
        reference: image.to_owned(),
        architecture: skiff_runtime::image::architecture().to_owned(),
        ..Default::default()
    };
    Ok(grpc::client(channel).images(request).await?.into_inner().images.into_iter().next())
}

/// Whether the cluster keeps an image.
enum Kept {
    /// It does, and this node had the same already.
    Here,
    /// It does, and this node has it now.
    Fetched,
    /// It does, and it did not come.
    Failed(ImageError),
    No,
}

/// Brings the image here as the first server that keeps it has it. `here` is the identity of what this node has under that name: an import of
/// the same name may have replaced it.
async fn from_cluster(
    store: &ImageStore,
    link: &Link,
    image: &str,
    here: Option<String>,
    progress: &watch::Sender<Progress>,
) -> Kept {
    let tell = |now| progress.send_modify(|told| *told = now);
    let mut outcome = Kept::No;
    for addr in link.servers() {
        let Ok(channel) = link.channel(&addr) else { continue };
        let Ok(Some(kept)) = lookup(channel.clone(), image).await else { continue };
        if here.as_ref() == Some(&kept.digest) {
            return Kept::Here;
        }
        let Err(error) = transfer::fetch_unpacked(store, channel, &kept, &Meter::new(&tell)).await else {
            return Kept::Fetched;
        };
        tracing::warn!(addr, image, "taking an image from a server failed: {error:#}");
        let image = image.to_owned();
        if error.downcast_ref().is_some_and(skiff_runtime::Error::is_disk_full) {
            return Kept::Failed(ImageError::NoRoom { image, why: error.to_string() });
        }
        outcome = Kept::Failed(ImageError::Pull { image, why: format!("{error:#}") });
    }
    outcome
}

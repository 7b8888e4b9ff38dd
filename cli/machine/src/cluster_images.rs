//! Fetches images from the cluster for builds and standalone containers.

use skiff_build::ImageSource;
use skiff_client::{Api, ConfigSource, grpc, transfer};
use skiff_console::progress::ProgressArgs;
use skiff_operations::connection::KubeconfigArgs;
use skiff_operations::image_progress::PullStep;
use skiff_proto::fleet as pb;
use skiff_runtime::ImageStore;
use skiff_runtime::image::ProgressMeter;
use std::io::Write as _;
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
pub struct ClusterImageSource(ProgressArgs, ConfigSource);

impl ImageSource for ClusterImageSource {
    async fn fetch(&self, store: &ImageStore, name: &str) -> bool {
        let fetch_image = async {
            let channel = Api::load(&self.1)?.grpc()?;
            let architecture = store.architecture().to_owned();
            let request = pb::ImageRequest { reference: name.to_owned(), architecture, ..Default::default() };
            let mut client = grpc::client(channel.clone());
            let stored =
                tokio::time::timeout(CLUSTER_LOOKUP_TIMEOUT, client.images(request)).await??.into_inner().images;
            let Some(stored) = stored.first() else { return anyhow::Ok(false) };

            let pull = PullStep::start(self.0, &format!("{name} from the cluster"));
            transfer::fetch(store, channel, stored, &ProgressMeter::new(&|progress| pull.update(progress))).await?;
            Ok(true)
        };
        // Without a cluster, fall back to the registry.
        fetch_image.await.unwrap_or(false)
    }
}

/// Fetches an image from the cluster of the current kubeconfig. Returns false if it is unavailable.
pub async fn from_cluster(store: &ImageStore, name: &str, progress: ProgressArgs, source: ConfigSource) -> bool {
    ClusterImageSource(progress, source).fetch(store, name).await
}

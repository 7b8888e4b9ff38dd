//! The CSI driver's gRPC services. Publishing a volume attaches it, so there is no separate attach or stage call.

use crate::attachments::Publication;
use crate::decide::space::{NoSpace, rounded};
use crate::images::Content;
use crate::node::NodeStorage;
use crate::paths::PLUGIN;
use futures_util::{Stream, TryFutureExt as _};
use skiff_csi::csi::controller_server::{Controller, ControllerServer};
use skiff_csi::csi::identity_server::{Identity, IdentityServer};
use skiff_csi::csi::node_server::{Node, NodeServer};
use skiff_csi::csi::{self, Capabilities, Nothing};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_storage::replicated::{ATTACHMENT_REVISION, DRIVER};
use skiff_storage::spec::Phase;
use skiff_storage::volume_moves::MovedVolume;
use std::io;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tonic::{Request, Response, Status};

// The numbers are those of the CSI specification.
const CONTROLLER_SERVICE: i32 = 1;
const CREATE_DELETE_VOLUME: i32 = 1;
const CREATE_DELETE_SNAPSHOT: i32 = 5;
const CLONE_VOLUME: i32 = 7;
const EXPAND_VOLUME: i32 = 9;
const GET_VOLUME_STATS: i32 = 2;
const NODE_EXPAND_VOLUME: i32 = 3;
const MULTI_NODE_MODES: std::ops::RangeInclusive<i32> = 3..=5;
const UNIT_BYTES: i32 = 1;
const UNIT_INODES: i32 = 2;

const BRIDGE_POLL_INTERVAL: Duration = Duration::from_millis(200);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

type Reply<T> = Result<Response<T>, Status>;

/// Serves the driver's socket while replicated storage is enabled.
pub async fn serve(storage: Arc<NodeStorage>) -> TaskResult {
    loop {
        storage.wait_until_enabled().await?;
        // The scheduler takes a registered driver as a working one, and a new node may be pulling Ceph's image.
        if !storage.bridge.is_running().await {
            tokio::time::sleep(BRIDGE_POLL_INTERVAL).await;
            continue;
        }

        let dir = storage.kubelet.to_host_path(PLUGIN);
        skiff_runtime::private::dir(&dir)?;

        // The full path may exceed the limit of a socket address.
        let handle = std::fs::File::open(&dir)?;
        skiff_runtime::durable::remove(&dir.join("csi.sock"))?;
        let listener = tokio::net::UnixListener::bind(format!("/proc/self/fd/{}/csi.sock", handle.as_raw_fd()))?;
        let incoming = connections(|| listener.accept().map_ok(|(stream, _)| stream));

        let driver = Driver(storage.clone());
        let server = tonic::transport::Server::builder()
            .add_service(IdentityServer::new(driver.clone()))
            .add_service(ControllerServer::new(driver.clone()))
            .add_service(NodeServer::new(driver));
        tasks::report_success();

        let mut specs = storage.spec.subscribe();
        tokio::select! {
            served = server.serve_with_incoming(incoming) => served?,
            changed = specs.wait_for(|spec| spec.as_ref().is_none_or(|spec| spec.phase != Phase::Running)) => drop(changed?),
        }
        skiff_runtime::durable::remove(&dir.join("csi.sock"))?;
    }
}

/// tonic accepts again at once after an error, which would spin for as long as the agent is out of descriptors.
fn connections<S, F>(accept: impl Fn() -> F) -> impl Stream<Item = io::Result<S>>
where
    F: Future<Output = io::Result<S>>,
{
    futures_util::stream::unfold(accept, |accept| async {
        let accepted = accept().await;
        if let Err(error) = &accepted {
            tasks::report_item_error(&format!("accepting a connection: {error}"));
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
        }
        Some((accepted, accept))
    })
}

#[derive(Clone)]
struct Driver(Arc<NodeStorage>);

fn capabilities(numbers: &[i32]) -> Reply<Capabilities> {
    let capabilities = numbers.iter().map(|&number| csi::Capability { rpc: Some(csi::Numbered { number }) });
    Ok(Response::new(Capabilities { capabilities: capabilities.collect() }))
}

fn failure(error: anyhow::Error) -> Status {
    let message = format!("{error:#}");
    if error.is::<NoSpace>() { Status::resource_exhausted(message) } else { Status::unavailable(message) }
}

fn done(result: anyhow::Result<()>) -> Reply<Nothing> {
    result.map(|()| Response::new(Nothing {})).map_err(failure)
}

fn not_offered<T>() -> Reply<T> {
    Err(Status::unimplemented("the driver does not have this capability"))
}

fn requested_bytes(range: Option<csi::CapacityRange>) -> u64 {
    rounded(range.unwrap_or_default().required_bytes.unsigned_abs())
}

/// The PersistentVolume of a request. CSI has no field for it, so Skiff sends it in a map, under the driver's name.
fn described(text: Option<&String>) -> Result<Option<MovedVolume>, Status> {
    let volume = text.map(|text| skiff_json::from_str(text)).transpose();
    volume.map_err(|error| Status::invalid_argument(format!("decoding the volume's description: {error}")))
}

fn check(capability: &csi::VolumeCapability) -> Result<(), Status> {
    let problem = match &capability.mount {
        _ if MULTI_NODE_MODES.contains(&capability.access_mode.unwrap_or_default().number) => {
            "a replicated volume is used by one node at a time; set accessModes to ReadWriteOnce or ReadWriteOncePod"
        }
        None => "a replicated volume has a file system; set volumeMode to Filesystem",
        Some(mount) if !["", "ext4"].contains(&mount.fs_type.as_str()) => "a replicated volume has ext4; remove fsType",
        Some(_) => return Ok(()),
    };
    Err(Status::invalid_argument(problem))
}

#[tonic::async_trait]
impl Identity for Driver {
    async fn get_plugin_info(&self, _: Request<Nothing>) -> Reply<csi::GetPluginInfoResponse> {
        Ok(Response::new(csi::GetPluginInfoResponse { name: DRIVER.into() }))
    }

    async fn get_plugin_capabilities(&self, _: Request<Nothing>) -> Reply<Capabilities> {
        capabilities(&[CONTROLLER_SERVICE])
    }
}

#[tonic::async_trait]
impl Controller for Driver {
    async fn controller_get_capabilities(&self, _: Request<Nothing>) -> Reply<Capabilities> {
        // The leader then tries another machine.
        if !self.0.bridge.is_running().await {
            return Err(Status::unavailable("its pod ceph-client is not running"));
        }
        capabilities(&[CREATE_DELETE_VOLUME, CREATE_DELETE_SNAPSHOT, CLONE_VOLUME, EXPAND_VOLUME])
    }

    async fn create_volume(&self, request: Request<csi::CreateVolumeRequest>) -> Reply<csi::CreateVolumeResponse> {
        let request = request.into_inner();
        request.volume_capabilities.iter().try_for_each(check)?;
        if let Some(name) = request.parameters.keys().find(|name| !name.starts_with("csi.storage.k8s.io/")) {
            return Err(Status::invalid_argument(format!(
                "the driver has no parameters; remove {name:?} from the class"
            )));
        }

        let content = match request.volume_content_source.clone().unwrap_or_default() {
            csi::VolumeContentSource { snapshot: Some(snapshot), .. } => Content::Snapshot(snapshot.id),
            csi::VolumeContentSource { volume: Some(volume), .. } => Content::Volume(volume.id),
            _ => Content::Empty,
        };
        let bytes = requested_bytes(request.capacity_range);
        self.0.create_with(&request.name, bytes, content).await.map_err(failure)?;

        let volume = csi::Volume {
            capacity_bytes: bytes.cast_signed(),
            volume_id: request.name,
            content_source: request.volume_content_source,
            ..Default::default()
        };
        Ok(Response::new(csi::CreateVolumeResponse { volume: Some(volume) }))
    }

    async fn delete_volume(&self, request: Request<csi::DeleteVolumeRequest>) -> Reply<Nothing> {
        let csi::DeleteVolumeRequest { volume_id, secrets } = request.into_inner();
        done(match described(secrets.get(DRIVER))? {
            Some(volume) => self.0.delete_claimed(&volume_id, volume).await,
            None => self.0.delete(&volume_id).await,
        })
    }

    async fn controller_expand_volume(
        &self,
        request: Request<csi::ControllerExpandVolumeRequest>,
    ) -> Reply<csi::ControllerExpandVolumeResponse> {
        let bytes = requested_bytes(request.get_ref().capacity_range);
        self.0.grow(&request.get_ref().volume_id, bytes).await.map_err(failure)?;

        let capacity_bytes = bytes.cast_signed();
        Ok(Response::new(csi::ControllerExpandVolumeResponse { capacity_bytes, node_expansion_required: true }))
    }

    async fn create_snapshot(
        &self,
        request: Request<csi::CreateSnapshotRequest>,
    ) -> Reply<csi::CreateSnapshotResponse> {
        let csi::CreateSnapshotRequest { source_volume_id, name, .. } = request.into_inner();
        let bytes = self.0.create_snapshot(&source_volume_id, &name).await.map_err(failure)?;

        let seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
        let snapshot = csi::Snapshot {
            size_bytes: bytes.cast_signed(),
            snapshot_id: name,
            source_volume_id,
            creation_time: Some(csi::Timestamp { seconds, nanos: 0 }),
            ready_to_use: true,
        };
        Ok(Response::new(csi::CreateSnapshotResponse { snapshot: Some(snapshot) }))
    }

    async fn delete_snapshot(&self, request: Request<csi::DeleteSnapshotRequest>) -> Reply<Nothing> {
        done(self.0.delete_snapshot(&request.get_ref().snapshot_id).await)
    }

    async fn controller_publish_volume(
        &self,
        _: Request<csi::ControllerPublishVolumeRequest>,
    ) -> Reply<csi::ControllerPublishVolumeResponse> {
        not_offered()
    }

    async fn controller_unpublish_volume(&self, _: Request<csi::ControllerUnpublishVolumeRequest>) -> Reply<Nothing> {
        not_offered()
    }
}

#[tonic::async_trait]
impl Node for Driver {
    async fn node_get_capabilities(&self, _: Request<Nothing>) -> Reply<Capabilities> {
        capabilities(&[GET_VOLUME_STATS, NODE_EXPAND_VOLUME])
    }

    async fn node_get_info(&self, _: Request<Nothing>) -> Reply<csi::NodeGetInfoResponse> {
        Ok(Response::new(csi::NodeGetInfoResponse { node_id: self.0.node.clone(), ..Default::default() }))
    }

    async fn node_publish_volume(&self, request: Request<csi::NodePublishVolumeRequest>) -> Reply<Nothing> {
        let request = request.into_inner();
        let capability = request.volume_capability.unwrap_or_default();
        check(&capability)?;

        let revision = request.publish_context.get(ATTACHMENT_REVISION).and_then(|text| text.parse().ok());
        let wanted = Publication {
            image: request.volume_id,
            volume: described(request.publish_context.get(DRIVER))?,
            revision: revision.ok_or_else(|| Status::invalid_argument("the volume has no VolumeAttachment"))?,
            target: request.target_path,
            options: capability.mount.unwrap_or_default().mount_flags,
            read_only: request.readonly,
        };

        // The caller's timeout must not interrupt the check or the resizing of a file system.
        let storage = self.0.clone();
        let published = tokio::spawn(async move { storage.publish(wanted).await }).await;
        done(published.map_err(anyhow::Error::from).flatten())
    }

    async fn node_unpublish_volume(&self, request: Request<csi::NodeUnpublishVolumeRequest>) -> Reply<Nothing> {
        done(self.0.unpublish(&request.get_ref().volume_id, &request.get_ref().target_path).await)
    }

    async fn node_expand_volume(&self, request: Request<csi::NodeExpandVolumeRequest>) -> Reply<Nothing> {
        done(self.0.expand(&request.get_ref().volume_id).await)
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<csi::NodeGetVolumeStatsRequest>,
    ) -> Reply<csi::NodeGetVolumeStatsResponse> {
        let path = self.0.kubelet.to_host_path(&request.get_ref().volume_path);
        let stats = nix::sys::statvfs::statvfs(&path).map_err(|error| failure(error.into()))?;

        let usage = |unit, scale: u64, counts: [u64; 3]| {
            let [total, free, available] = counts.map(|count| (count * scale).cast_signed());
            csi::VolumeUsage { available, total, used: total - free, unit }
        };
        let usage = vec![
            usage(UNIT_BYTES, stats.fragment_size(), [stats.blocks(), stats.blocks_free(), stats.blocks_available()]),
            usage(UNIT_INODES, 1, [stats.files(), stats.files_free(), stats.files_available()]),
        ];
        Ok(Response::new(csi::NodeGetVolumeStatsResponse { usage }))
    }

    async fn node_stage_volume(&self, _: Request<csi::NodeStageVolumeRequest>) -> Reply<Nothing> {
        not_offered()
    }

    async fn node_unstage_volume(&self, _: Request<csi::NodeUnstageVolumeRequest>) -> Reply<Nothing> {
        not_offered()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::StreamExt as _;
    use skiff_test_support::count_polls;

    #[tokio::test(start_paused = true)]
    async fn a_lasting_accept_error_is_retried_after_a_pause() {
        let failing = connections(|| std::future::ready(Err::<(), _>(io::Error::other("too many open files"))));
        let polled = count_polls(10 * ACCEPT_RETRY_DELAY, failing.take(1000).count()).await;

        assert_eq!((polled.polls, polled.output), (10, None));
    }
}

//! Calls a CSI driver's controller service, adapted to its capabilities. A response that could lose or mix up data is
//! treated as a failure.

use crate::job::{Call, DriverResponse, Request};
use crate::world::LABEL;
use futures_util::future::BoxFuture;
use skiff_csi::calls::{DriverError, call_driver};
use skiff_csi::convert::{CsiVolume, StringMap};
use skiff_csi::csi::controller_client::ControllerClient;
use skiff_csi::csi::identity_client::IdentityClient;
use skiff_csi::csi::{self, Capabilities, Nothing};
use skiff_view::SharedView;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::Channel;

/// Connects to a driver. The arguments are the node and the driver name.
pub type Dial = Arc<dyn Fn(String, String) -> BoxFuture<'static, Result<Channel, String>> + Send + Sync>;

/// Timeout of the capability query, after which the next node is tried.
const CAPABILITIES_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a new volume's stored description. The specification allows far less.
const VOLUME_BYTES_MAX: usize = 64 << 10;

// Plugin capabilities.
const CONTROLLER_SERVICE: i32 = 1;
const VOLUME_ACCESSIBILITY_CONSTRAINTS: i32 = 2;
// Controller service capabilities.
const CREATE_DELETE_VOLUME: i32 = 1;
const PUBLISH_UNPUBLISH_VOLUME: i32 = 2;
const CREATE_DELETE_SNAPSHOT: i32 = 5;
const CLONE_VOLUME: i32 = 7;
const PUBLISH_READONLY: i32 = 8;
const EXPAND_VOLUME: i32 = 9;
const SINGLE_NODE_MULTI_WRITER: i32 = 13;

struct Controller {
    client: ControllerClient<Channel>,
    plugin: Capabilities,
    service: Capabilities,
}

pub async fn call(
    dial: &Dial,
    view: &SharedView,
    call: Call,
    secrets: StringMap,
) -> Result<DriverResponse, DriverError> {
    let Call { driver, nodes, request, .. } = call;
    let mut reason = format!("it is registered on no live node that has a pod labelled {LABEL} and reaches the volume");
    let is_taken = |name: &str, handle: &str| {
        let view = view.read();
        let mut others = view.persistent_volumes.values().filter_map(|volume| CsiVolume::of(volume));
        others.any(|other| other.name != name && other.source.driver == driver && other.source.volume_handle == handle)
    };

    for node in nodes {
        match tokio::time::timeout(CAPABILITIES_TIMEOUT, connect_controller(dial, &node, &driver)).await {
            Ok(Ok(controller)) => {
                log_request(&driver, &node, &request);
                return controller.response(request, secrets, &is_taken).await;
            }
            Ok(Err(error)) => reason = format!("on node {node}: {error}"),
            Err(_) => reason = format!("on node {node}: timed out querying its capabilities"),
        }
    }
    Err(DriverError::uncertain(format!("reaching the driver {driver}: {reason}")))
}

fn log_request(driver: &str, node: &str, request: &Request) {
    match request {
        Request::Delete(request) => tracing::info!(driver, id = request.volume_id, "deleting a released volume"),
        Request::DeleteSnapshot(request) => {
            tracing::info!(driver, id = request.snapshot_id, "deleting a released snapshot")
        }
        Request::Create(_) => tracing::debug!(driver, through = node, "creating a volume for an unbound claim"),
        Request::Attach(request) => tracing::debug!(driver, to = request.node_id, "attaching a volume"),
        Request::Detach(request) => tracing::debug!(driver, from = request.node_id, "detaching a volume"),
        Request::Expand(_) => tracing::debug!(driver, through = node, "expanding a volume to its claim's size"),
        Request::Snapshot(_) => tracing::debug!(driver, through = node, "taking a snapshot"),
    }
}

async fn connect_controller(dial: &Dial, node: &str, driver: &str) -> Result<Controller, String> {
    let channel = dial(node.into(), driver.into()).await?;
    let mut identity = IdentityClient::new(channel.clone());
    let mut client = ControllerClient::new(channel);
    let plugin = call_driver("GetPluginCapabilities", identity.get_plugin_capabilities(Nothing {})).await?;
    let service = if plugin.has(CONTROLLER_SERVICE) {
        call_driver("ControllerGetCapabilities", client.controller_get_capabilities(Nothing {})).await?
    } else {
        Capabilities::default()
    };
    Ok(Controller { client, plugin, service })
}

/// Given a volume name and a handle, returns whether another volume has that handle.
type IsTaken<'a> = &'a (dyn Fn(&str, &str) -> bool + Sync);

fn ensure_driver(is_satisfied: bool, problem: &str) -> Result<(), DriverError> {
    if is_satisfied { Ok(()) } else { Err(DriverError::definite(format!("the driver {problem}"))) }
}

impl Controller {
    async fn response(
        mut self,
        request: Request,
        secrets: StringMap,
        is_taken: IsTaken<'_>,
    ) -> Result<DriverResponse, DriverError> {
        let mut response = DriverResponse::default();
        let supports_multi_writer = self.service.has(SINGLE_NODE_MULTI_WRITER);

        match request {
            Request::Create(mut request) => {
                request.secrets = secrets;
                for capability in &mut request.volume_capabilities {
                    capability.fit(supports_multi_writer);
                }
                response.volume = self.create(request, is_taken).await?;
            }
            Request::Delete(mut request) => {
                request.secrets.extend(secrets);
                call_driver("DeleteVolume", self.client.delete_volume(request)).await?;
            }
            Request::Attach(_) | Request::Detach(_) if !self.service.has(PUBLISH_UNPUBLISH_VOLUME) => {}
            Request::Attach(mut request) => {
                request.secrets = secrets;
                request.readonly &= self.service.has(PUBLISH_READONLY);
                request.volume_capability.get_or_insert_default().fit(supports_multi_writer);
                let attached =
                    call_driver("ControllerPublishVolume", self.client.controller_publish_volume(request)).await?;
                response.publish_context = attached.publish_context;
            }
            Request::Detach(mut request) => {
                request.secrets = secrets;
                call_driver("ControllerUnpublishVolume", self.client.controller_unpublish_volume(request)).await?;
            }
            Request::Expand(mut request) => {
                request.secrets = secrets;
                request.volume_capability.get_or_insert_default().fit(supports_multi_writer);
                let capacity_bytes = request.capacity_range.unwrap_or_default().required_bytes;
                response.expanded = if self.service.has(EXPAND_VOLUME) {
                    call_driver("ControllerExpandVolume", self.client.controller_expand_volume(request)).await?
                } else {
                    csi::ControllerExpandVolumeResponse { capacity_bytes, node_expansion_required: true }
                };
                ensure_driver(
                    response.expanded.capacity_bytes >= capacity_bytes,
                    "expanded the volume to less than the requested size",
                )?;
            }
            Request::Snapshot(mut request) => {
                ensure_driver(self.service.has(CREATE_DELETE_SNAPSHOT), "does not support snapshots")?;
                request.secrets = secrets;
                let created = call_driver("CreateSnapshot", self.client.create_snapshot(request)).await?;
                response.snapshot = created.snapshot.unwrap_or_default();
                ensure_driver(!response.snapshot.snapshot_id.is_empty(), "returned a snapshot without an ID")?;
            }
            Request::DeleteSnapshot(mut request) => {
                request.secrets = secrets;
                call_driver("DeleteSnapshot", self.client.delete_snapshot(request)).await?;
            }
        }

        Ok(response)
    }

    async fn create(
        mut self,
        mut create: csi::CreateVolumeRequest,
        is_taken: IsTaken<'_>,
    ) -> Result<csi::Volume, DriverError> {
        let source = create.volume_content_source.clone().unwrap_or_default();
        ensure_driver(self.service.has(CREATE_DELETE_VOLUME), "does not support creating volumes")?;
        ensure_driver(source.volume.is_none() || self.service.has(CLONE_VOLUME), "does not support cloning")?;
        ensure_driver(
            source.snapshot.is_none() || self.service.has(CREATE_DELETE_SNAPSHOT),
            "does not support restoring snapshots",
        )?;

        create.accessibility_requirements.take_if(|_| !self.plugin.has(VOLUME_ACCESSIBILITY_CONSTRAINTS));
        let created =
            call_driver("CreateVolume", self.client.create_volume(create.clone())).await?.volume.unwrap_or_default();
        ensure_driver(!created.volume_id.is_empty(), "returned a volume without an ID")?;
        ensure_driver(
            !is_taken(&create.name, &created.volume_id),
            "returned a volume that belongs to another PersistentVolume",
        )?;

        if let Err(failure) = check(&create, &created) {
            let request = csi::DeleteVolumeRequest { volume_id: created.volume_id, secrets: create.secrets };
            call_driver("DeleteVolume", self.client.delete_volume(request)).await?;
            return Err(failure);
        }
        Ok(created)
    }
}

fn check(create: &csi::CreateVolumeRequest, created: &csi::Volume) -> Result<(), DriverError> {
    let required_bytes = create.capacity_range.unwrap_or_default().required_bytes;
    ensure_driver(
        created.capacity_bytes == 0 || created.capacity_bytes >= required_bytes,
        "created a volume smaller than requested",
    )?;
    ensure_driver(
        create.volume_content_source.is_none() || created.content_source.is_some(),
        "created an empty volume instead of a copy",
    )?;
    ensure_driver(
        format!("{created:?}").len() <= VOLUME_BYTES_MAX,
        "returned a volume description that is too large to store",
    )
}

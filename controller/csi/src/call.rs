//! One call to a driver's controller service, fitted to what that says it can do. An answer by which data would be lost or mixed up is a failure.

use crate::job::{Answer, Call, Request};
use crate::world::LABEL;
use futures_util::future::BoxFuture;
use skiff_csi::calls::{Failure, ask};
use skiff_csi::csi::controller_client::ControllerClient;
use skiff_csi::csi::identity_client::IdentityClient;
use skiff_csi::csi::{self, Capabilities, Nothing};
use skiff_csi::terms::{Driven, Texts};
use skiff_view::SharedView;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::Channel;

/// Connects to a driver (the second) on a node (the first).
pub type Dial = Arc<dyn Fn(String, String) -> BoxFuture<'static, Result<Channel, String>> + Send + Sync>;

/// Then the next node is tried.
const GREETING_MAX: Duration = Duration::from_secs(10);
/// Of all that is kept of a new volume; the specification allows far less.
const VOLUME_BYTES_MAX: usize = 64 << 10;

// What a driver says that it has,
const CONTROLLER_SERVICE: i32 = 1;
const VOLUME_ACCESSIBILITY_CONSTRAINTS: i32 = 2;
// and its controller service that it can do.
const CREATE_DELETE_VOLUME: i32 = 1;
const PUBLISH_UNPUBLISH_VOLUME: i32 = 2;
const CREATE_DELETE_SNAPSHOT: i32 = 5;
const CLONE_VOLUME: i32 = 7;
const PUBLISH_READONLY: i32 = 8;
const EXPAND_VOLUME: i32 = 9;
const SINGLE_NODE_MULTI_WRITER: i32 = 13;

struct Controller {
    client: ControllerClient<Channel>,
    has: Capabilities,
    can: Capabilities,
}

pub async fn call(dial: &Dial, view: &SharedView, call: Call, secrets: Texts) -> Result<Answer, Failure> {
    let Call { driver, nodes, request, .. } = call;
    let mut why = format!("it is registered on no live node that has a pod labelled {LABEL} and reaches the volume");
    let is_taken = |name: &str, handle: &str| {
        let view = view.read();
        let mut others = view.persistent_volumes.values().filter_map(|volume| Driven::of(volume));
        others.any(|other| other.name != name && other.source.driver == driver && other.source.volume_handle == handle)
    };
    for node in nodes {
        match tokio::time::timeout(GREETING_MAX, greet(dial, &node, &driver)).await {
            Ok(Ok(controller)) => return controller.answer(request, secrets, &is_taken).await,
            Ok(Err(error)) => why = format!("on node {node}: {error}"),
            Err(_) => why = format!("on node {node} it does not say what it can do"),
        }
    }
    Err(Failure::open(format!("reaching the driver {driver}: {why}")))
}

async fn greet(dial: &Dial, node: &str, driver: &str) -> Result<Controller, String> {
    let channel = dial(node.into(), driver.into()).await?;
    let (mut identity, mut client) = (IdentityClient::new(channel.clone()), ControllerClient::new(channel));
    let has = ask("GetPluginCapabilities", identity.get_plugin_capabilities(Nothing {})).await?;
    let can = match has.has(CONTROLLER_SERVICE) {
        true => ask("ControllerGetCapabilities", client.controller_get_capabilities(Nothing {})).await?,
        false => Capabilities::default(),
    };
    Ok(Controller { client, has, can })
}

/// Whether a volume of another name (the first) has a handle (the second).
type IsTaken<'a> = &'a (dyn Fn(&str, &str) -> bool + Sync);

fn demand(holds: bool, otherwise: &str) -> Result<(), Failure> {
    if holds { Ok(()) } else { Err(Failure::refused(format!("the driver {otherwise}"))) }
}

impl Controller {
    async fn answer(mut self, request: Request, secrets: Texts, is_taken: IsTaken<'_>) -> Result<Answer, Failure> {
        let (mut answer, counts_writers) = (Answer::default(), self.can.has(SINGLE_NODE_MULTI_WRITER));
        match request {
            Request::Create(mut request) => {
                request.secrets = secrets;
                request.volume_capabilities.iter_mut().for_each(|one| one.fit(counts_writers));
                answer.volume = self.create(request, is_taken).await?;
            }
            Request::Delete(request) => {
                ask("DeleteVolume", self.client.delete_volume(csi::DeleteVolumeRequest { secrets, ..request })).await?;
            }
            Request::Attach(_) | Request::Detach(_) if !self.can.has(PUBLISH_UNPUBLISH_VOLUME) => {}
            Request::Attach(mut request) => {
                request.secrets = secrets;
                request.readonly &= self.can.has(PUBLISH_READONLY);
                request.volume_capability.get_or_insert_default().fit(counts_writers);
                let attached = ask("ControllerPublishVolume", self.client.controller_publish_volume(request)).await?;
                answer.publish_context = attached.publish_context;
            }
            Request::Detach(mut request) => {
                request.secrets = secrets;
                ask("ControllerUnpublishVolume", self.client.controller_unpublish_volume(request)).await?;
            }
            Request::Expand(mut request) => {
                request.secrets = secrets;
                request.volume_capability.get_or_insert_default().fit(counts_writers);
                let capacity_bytes = request.capacity_range.unwrap_or_default().required_bytes;
                answer.grown = match self.can.has(EXPAND_VOLUME) {
                    true => ask("ControllerExpandVolume", self.client.controller_expand_volume(request)).await?,
                    false => csi::ControllerExpandVolumeResponse { capacity_bytes, node_expansion_required: true },
                };
                demand(answer.grown.capacity_bytes >= capacity_bytes, "left the volume smaller than was asked for")?;
            }
            Request::Snapshot(mut request) => {
                demand(self.can.has(CREATE_DELETE_SNAPSHOT), "takes no snapshots")?;
                request.secrets = secrets;
                let taken = ask("CreateSnapshot", self.client.create_snapshot(request)).await?;
                answer.snapshot = taken.snapshot.unwrap_or_default();
                demand(!answer.snapshot.snapshot_id.is_empty(), "gave the snapshot no id")?;
            }
            Request::DeleteSnapshot(mut request) => {
                request.secrets = secrets;
                ask("DeleteSnapshot", self.client.delete_snapshot(request)).await?;
            }
        }
        Ok(answer)
    }

    async fn create(
        mut self,
        mut asked: csi::CreateVolumeRequest,
        is_taken: IsTaken<'_>,
    ) -> Result<csi::Volume, Failure> {
        let source = asked.volume_content_source.clone().unwrap_or_default();
        demand(self.can.has(CREATE_DELETE_VOLUME), "makes no volumes")?;
        demand(source.volume.is_none() || self.can.has(CLONE_VOLUME), "clones no volumes")?;
        demand(source.snapshot.is_none() || self.can.has(CREATE_DELETE_SNAPSHOT), "has no snapshots")?;
        asked.accessibility_requirements.take_if(|_| !self.has.has(VOLUME_ACCESSIBILITY_CONSTRAINTS));
        let made = ask("CreateVolume", self.client.create_volume(asked.clone())).await?.volume.unwrap_or_default();
        demand(!made.volume_id.is_empty(), "gave the volume no id")?;
        demand(!is_taken(&asked.name, &made.volume_id), "answered with a volume that is another's")?;
        if let Err(failure) = check(&asked, &made) {
            let request = csi::DeleteVolumeRequest { volume_id: made.volume_id, secrets: asked.secrets };
            ask("DeleteVolume", self.client.delete_volume(request)).await?;
            return Err(failure);
        }
        Ok(made)
    }
}

fn check(asked: &csi::CreateVolumeRequest, made: &csi::Volume) -> Result<(), Failure> {
    let required_bytes = asked.capacity_range.unwrap_or_default().required_bytes;
    demand(
        made.capacity_bytes == 0 || made.capacity_bytes >= required_bytes,
        "made a smaller volume than was asked for",
    )?;
    demand(asked.volume_content_source.is_none() || made.content_source.is_some(), "made an empty volume, not a copy")?;
    demand(format!("{made:?}").len() <= VOLUME_BYTES_MAX, "says more about the volume than can be kept")
}

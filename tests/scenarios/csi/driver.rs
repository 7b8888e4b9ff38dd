//! The test CSI driver: this binary in a privileged pod, delegating each call to `driver.sh`. It also runs valid and
//! invalid registrars.

use futures_util::Stream;
use skiff_csi::convert::StringMap;
use skiff_csi::csi::controller_server::{Controller, ControllerServer};
use skiff_csi::csi::identity_server::{Identity, IdentityServer};
use skiff_csi::csi::node_server::{Node, NodeServer};
use skiff_csi::csi::*;
use skiff_csi::registration::registration_server::{Registration, RegistrationServer};
use skiff_csi::registration::{self, PluginInfo, RegistrationStatus};
use tokio::net::{UnixListener, UnixStream};
use tonic::transport::Server;
use tonic::{Request, Response, Status};

const SOCKET: &str = "/var/lib/kubelet/plugins/disks.test/csi.sock";

type RpcResult<T> = Result<Response<T>, Status>;

/// Runs as the driver if the binary was started as one.
pub fn maybe_run() {
    if std::env::args().nth(1).as_deref() == Some("--csi-driver") {
        panic!("the driver ended: {:?}", crate::local::block_on(serve()));
    }
}

async fn serve() -> anyhow::Result<()> {
    let at = |name: &str| listen(format!("/var/lib/kubelet/plugins_registry/{name}.sock"));
    let (_mute, own) = (at("a-mute")?, listen("/csi/csi.sock".into())?);
    for (file, kind, name) in
        [("b", "CSIPlugin", "../up"), ("c", "Other", "other.test"), ("d", "CSIPlugin", "inline.test")]
    {
        let registrar = Server::builder().add_service(RegistrationServer::new(Registrar { kind, name }));
        tokio::spawn(registrar.serve_with_incoming(at(file)?));
    }
    let server = Server::builder().add_service(IdentityServer::new(Disks)).add_service(NodeServer::new(Disks));
    Ok(server.add_service(ControllerServer::new(Disks)).serve_with_incoming(own).await?)
}

fn listen(path: String) -> std::io::Result<impl Stream<Item = std::io::Result<UnixStream>>> {
    let _ = std::fs::remove_file(&path);
    let listener = UnixListener::bind(path)?;
    Ok(futures_util::stream::poll_fn(move |cx| listener.poll_accept(cx).map(|one| Some(one.map(|(stream, _)| stream)))))
}

async fn act(method: &str, id: &str, secrets: StringMap, more: &[(&str, String)]) -> RpcResult<Nothing> {
    let mut shell = tokio::process::Command::new("/usr/bin/bash");
    shell.args(["-c", include_str!("driver.sh"), method]).env("ID", id).envs(secrets).envs(more.to_vec());
    let output = shell.kill_on_drop(true).output().await?;
    match output.status.code() {
        Some(0) => Ok(Response::new(Nothing {})),
        Some(99) => std::process::exit(99),
        _ => Err(Status::internal(String::from_utf8_lossy(&output.stderr))),
    }
}

fn capabilities_response(numbers: &[i32]) -> Response<Capabilities> {
    let capabilities = numbers.iter().map(|&number| Capability { rpc: Some(Numbered { number }) }).collect();
    Response::new(Capabilities { capabilities })
}

struct Registrar {
    kind: &'static str,
    name: &'static str,
}

#[tonic::async_trait]
impl Registration for Registrar {
    async fn get_info(&self, _: Request<registration::Nothing>) -> RpcResult<PluginInfo> {
        let (name, endpoint, supported_versions) = (self.name.into(), SOCKET.into(), vec!["1.0.0".into()]);
        Ok(Response::new(PluginInfo { r#type: self.kind.into(), name, endpoint, supported_versions }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> RpcResult<registration::Nothing> {
        let it = request.into_inner();
        println!("{} registered: {}", self.name, it.plugin_registered);
        Ok(Response::new(registration::Nothing {}))
    }
}

struct Disks;

#[tonic::async_trait]
impl Identity for Disks {
    async fn get_plugin_info(&self, _: Request<Nothing>) -> RpcResult<GetPluginInfoResponse> {
        Ok(Response::new(GetPluginInfoResponse { name: "disks.test".into() }))
    }

    async fn get_plugin_capabilities(&self, _: Request<Nothing>) -> RpcResult<Capabilities> {
        Ok(capabilities_response(&[1, 2]))
    }
}

#[tonic::async_trait]
impl Controller for Disks {
    async fn controller_get_capabilities(&self, _: Request<Nothing>) -> RpcResult<Capabilities> {
        Ok(capabilities_response(&[1, 2, 5, 7, 9]))
    }

    async fn create_volume(&self, request: Request<CreateVolumeRequest>) -> RpcResult<CreateVolumeResponse> {
        let it = request.into_inner();
        let capacity_bytes = it.capacity_range.unwrap_or_default().required_bytes;
        let from = it.volume_content_source.clone().and_then(|from| from.snapshot.or(from.volume)).unwrap_or_default();
        let place = it.accessibility_requirements.filter(|_| it.parameters.contains_key("pinned")).unwrap_or_default();
        let volume = Volume {
            capacity_bytes: if it.parameters.contains_key("mean") { 1 } else { capacity_bytes },
            volume_id: it.name.clone(),
            volume_context: it.parameters,
            content_source: it.volume_content_source,
            accessible_topology: place.preferred,
        };
        act("CreateVolume", &it.name, it.secrets, &[("FROM", from.id), ("SIZE", capacity_bytes.to_string())]).await?;
        Ok(Response::new(CreateVolumeResponse { volume: Some(volume) }))
    }

    async fn delete_volume(&self, request: Request<DeleteVolumeRequest>) -> RpcResult<Nothing> {
        let it = request.into_inner();
        act("DeleteVolume", &it.volume_id, it.secrets, &[]).await
    }

    async fn controller_publish_volume(
        &self,
        request: Request<ControllerPublishVolumeRequest>,
    ) -> RpcResult<ControllerPublishVolumeResponse> {
        let it = request.into_inner();
        act("ControllerPublishVolume", &it.volume_id, it.secrets, &[("AT", it.node_id.clone())]).await?;
        Ok(Response::new(ControllerPublishVolumeResponse { publish_context: [("attached".into(), it.node_id)].into() }))
    }

    async fn controller_unpublish_volume(
        &self,
        request: Request<ControllerUnpublishVolumeRequest>,
    ) -> RpcResult<Nothing> {
        let it = request.into_inner();
        act("ControllerUnpublishVolume", &it.volume_id, it.secrets, &[("AT", it.node_id)]).await
    }

    async fn controller_expand_volume(
        &self,
        request: Request<ControllerExpandVolumeRequest>,
    ) -> RpcResult<ControllerExpandVolumeResponse> {
        let it = request.into_inner();
        let capacity_bytes = it.capacity_range.unwrap_or_default().required_bytes;
        act("ControllerExpandVolume", &it.volume_id, it.secrets, &[("SIZE", capacity_bytes.to_string())]).await?;
        Ok(Response::new(ControllerExpandVolumeResponse { capacity_bytes, node_expansion_required: true }))
    }

    async fn create_snapshot(&self, request: Request<CreateSnapshotRequest>) -> RpcResult<CreateSnapshotResponse> {
        let it = request.into_inner();
        // The snapshot is ready on the second request.
        let ready_to_use = std::path::Path::new(&std::env::var("POOL").unwrap()).join("disks").join(&it.name).exists();
        let creation_time = Some(Timestamp { seconds: 1_800_000_000, nanos: 1 });
        let snapshot = Snapshot { snapshot_id: it.name.clone(), ready_to_use, creation_time, ..Default::default() };
        act("CreateSnapshot", &it.name, it.secrets, &[("FROM", it.source_volume_id), ("SIZE", "0".into())]).await?;
        Ok(Response::new(CreateSnapshotResponse { snapshot: Some(snapshot) }))
    }

    async fn delete_snapshot(&self, request: Request<DeleteSnapshotRequest>) -> RpcResult<Nothing> {
        let it = request.into_inner();
        act("DeleteSnapshot", &it.snapshot_id, it.secrets, &[]).await
    }
}

#[tonic::async_trait]
impl Node for Disks {
    async fn node_get_capabilities(&self, _: Request<Nothing>) -> RpcResult<Capabilities> {
        Ok(capabilities_response(&[1, 2, 3]))
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<NodeGetVolumeStatsRequest>,
    ) -> RpcResult<NodeGetVolumeStatsResponse> {
        let found = nix::sys::statvfs::statvfs(request.get_ref().volume_path.as_str()).map_err(std::io::Error::from)?;
        let [total, available] =
            [found.blocks(), found.blocks_free()].map(|blocks| (blocks * found.fragment_size()) as i64);
        Ok(Response::new(NodeGetVolumeStatsResponse {
            usage: vec![VolumeUsage { available, total, used: total - available, unit: 1 }],
        }))
    }

    async fn node_get_info(&self, _: Request<Nothing>) -> RpcResult<NodeGetInfoResponse> {
        let node = std::env::var("NODE").unwrap();
        let accessible_topology = Some(Topology { segments: [("disks.test/rack".into(), node.clone())].into() });
        Ok(Response::new(NodeGetInfoResponse {
            node_id: format!("id-{node}"),
            accessible_topology,
            ..Default::default()
        }))
    }

    async fn node_stage_volume(&self, request: Request<NodeStageVolumeRequest>) -> RpcResult<Nothing> {
        let it = request.into_inner();
        let mount = it.volume_capability.and_then(|used| used.mount).unwrap_or_default();
        let given = it.secrets.into_iter().chain(it.publish_context).collect();
        act(
            "NodeStageVolume",
            &it.volume_id,
            given,
            &[("STAGING", it.staging_target_path), ("TYPE", mount.fs_type), ("OPTIONS", mount.mount_flags.join(","))],
        )
        .await
    }

    async fn node_unstage_volume(&self, request: Request<NodeUnstageVolumeRequest>) -> RpcResult<Nothing> {
        let it = request.into_inner();
        act("NodeUnstageVolume", &it.volume_id, StringMap::new(), &[("STAGING", it.staging_target_path)]).await
    }

    async fn node_publish_volume(&self, request: Request<NodePublishVolumeRequest>) -> RpcResult<Nothing> {
        let it = request.into_inner();
        act(
            "NodePublishVolume",
            &it.volume_id,
            it.secrets,
            &[
                ("STAGING", it.staging_target_path),
                ("TARGET", it.target_path),
                ("CONTEXT", format!("{:?}", it.volume_context)),
            ],
        )
        .await
    }

    async fn node_unpublish_volume(&self, request: Request<NodeUnpublishVolumeRequest>) -> RpcResult<Nothing> {
        let it = request.into_inner();
        act("NodeUnpublishVolume", &it.volume_id, StringMap::new(), &[("TARGET", it.target_path)]).await
    }

    async fn node_expand_volume(&self, request: Request<NodeExpandVolumeRequest>) -> RpcResult<Nothing> {
        let it = request.into_inner();
        act("NodeExpandVolume", &it.volume_id, it.secrets, &[("TARGET", it.volume_path)]).await
    }
}

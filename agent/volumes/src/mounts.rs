//! Volume manager: mounts and unmounts volumes for pods. Operations are serialized per volume and independent across
//! volumes.
//!
//! Every step is idempotent, so a failed operation restarts from the top. Mounts and unmounts that a driver reports are
//! verified.

use crate::cluster::{Cluster, STORAGE, report_round};
use crate::error::{ApiFailure, VolumeError};
use crate::paths::{KubeletDir, create_dir, is_mounted, run_blocking};
use crate::publish::{self, PublishPlan, RESERVED};
use crate::records::{MountRecord, MountRecords};
use crate::registry::{Driver, DriverKind, DriverRegistry};
use crate::slow::log_if_slow;
use crate::spec::{MountSpec, Ownership, Source};
use crate::stats::{self, VolumeStats};
use crate::{announce, expansion, nfs};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_csi::calls::{call_driver, connect, sanitize, undo};
use skiff_csi::convert::{CsiVolume, size_bytes, string_map};
use skiff_csi::csi::{
    NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest,
};
use skiff_daemon::tasks::{TaskResult, Tasks};
use skiff_json::{Map, Value, json};
use skiff_storage::replicated;
use skiff_storage::volume_moves::MovedVolume;
use skiff_types::meta;
use skiff_types::read::Decode as _;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};
use tokio::time::{Instant, sleep};
use tracing::Instrument as _;

/// How long to wait for an attachment before reporting the delay to the pod.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
const OTHER_OPERATION: &str = "another operation on the same volume";

/// The node's volume manager.
pub struct VolumeManager {
    pub dir: KubeletDir,
    pub cluster: Arc<dyn Cluster>,
    registry: Arc<DriverRegistry>,
    records: MountRecords,
    /// One lock per driver and volume handle.
    volume_locks: parking_lot::Mutex<HashMap<String, Arc<Mutex<()>>>>,
    /// Held while `volumesInUse` is updated.
    report_lock: Mutex<()>,
    freed: Notify,
    /// The tasks of mounted volumes, each of which finishes when its volume is unmounted.
    maintenance: Tasks,
}

/// Calls a driver's method, and logs a call that hangs.
async fn call_and_log<F: Future>(
    driver: &str,
    method: &'static str,
    call: impl FnOnce(&'static str) -> F,
) -> F::Output {
    tracing::debug!(driver, "calling {method}");
    log_if_slow(&format!("{method} of the CSI driver {driver}"), call(method)).await
}

impl VolumeManager {
    /// `records` is a directory that persists across agent restarts.
    pub fn open(
        dir: KubeletDir,
        records: PathBuf,
        cluster: Arc<dyn Cluster>,
    ) -> Result<Arc<VolumeManager>, VolumeError> {
        let registry = Arc::new(DriverRegistry::new(dir.clone(), cluster.clone()));
        let records = MountRecords::open(records)?;
        Ok(Arc::new(VolumeManager {
            dir,
            cluster,
            registry,
            records,
            volume_locks: Default::default(),
            report_lock: Mutex::default(),
            freed: Notify::new(),
            maintenance: Tasks::new(()),
        }))
    }

    /// Starts discovering drivers and maintaining mounted volumes. Call it once.
    pub fn spawn_tasks(self: &Arc<Self>, tasks: &Tasks) {
        let tasks = tasks.with(self.clone());
        tasks.spawn("volumes", |manager| manager.registry.clone().run());
        tasks.spawn("csi-node", |manager| manager.registry.clone().withdraw(DriverKind::Volumes));
        tasks.spawn("resource-slices", |manager| manager.registry.clone().withdraw(DriverKind::Devices));
        tasks.spawn("volumes-in-use", Self::report_released);

        for record in self.records.find(|record| record.published) {
            self.spawn_maintenance(record);
        }
    }

    async fn report_released(self: Arc<Self>) -> TaskResult {
        if self.dir.0.join("plugins").exists() {
            self.freed.notify_one();
        }

        loop {
            self.freed.notified().await;
            while report_round(&*self.cluster, self.report_in_use().await).is_none() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// The UIDs of pods that may have mounts.
    pub fn pods(&self) -> BTreeSet<String> {
        self.records.find(|_| true).into_iter().map(|record| record.pod_uid).collect()
    }

    /// A connection to a driver, for the control plane.
    pub async fn connect(&self, driver: &str) -> Result<UnixStream, VolumeError> {
        Ok(connect(&self.registry.get(driver).await?.socket).await?)
    }

    /// A connection to a DRA driver.
    pub async fn connect_for_devices(&self, driver: &str) -> Result<UnixStream, VolumeError> {
        Ok(connect(&self.registry.find(DriverKind::Devices, driver).await?.socket).await?)
    }

    /// Usage statistics, one entry per PVC.
    pub async fn stats(&self) -> Vec<VolumeStats> {
        let by_claim: BTreeMap<_, _> = self
            .records
            .find(|record| record.published)
            .into_iter()
            .map(|record| (record.claim.clone(), record))
            .collect();
        let queries = by_claim.into_values().map(|record| stats::query(&self.registry, record));
        futures_util::future::join_all(queries).await.into_iter().flatten().collect()
    }

    /// Mounts a volume at its target. After a failure, [`VolumeManager::tear_down`] cleans up.
    pub async fn set_up(
        self: &Arc<Self>,
        pod: &Pod,
        mount_spec: &MountSpec,
        read_only: bool,
    ) -> Result<Ownership, VolumeError> {
        let pod_uid = pod.metadata.uid.clone().unwrap_or_default();
        let mut record =
            MountRecord { target: mount_spec.target(&pod_uid), pod_uid, read_only, ..MountRecord::default() };
        record.driver = match mount_spec.source.clone() {
            Source::Nfs(source, options) => {
                record.handle.clone_from(&record.target);
                self.records.save(&record).await?;
                let target = self.dir.to_host_path(&record.target);
                let operation = format!("the NFS server {:?} to mount {:?}", source.server, source.path);
                log_if_slow(&operation, run_blocking(move || nfs::mount(&source, &options, &target))).await?;
                return Ok(Ownership::Unchanged);
            }
            Source::Inline(source) => source.driver,
            Source::Persistent(_) => mount_spec.csi().map(|volume| volume.source.driver.clone()).unwrap_or_default(),
        };

        let driver = self.registry.get(&record.driver).await?;
        let csi_driver = self.cluster.find(&format!("{STORAGE}/csidrivers/{}", driver.name)).await?;
        let PublishPlan { mut request, secret, applies_fs_group } =
            publish::plan(pod, mount_spec, &csi_driver, &driver.capabilities)?;
        request.secrets = self.cluster.secrets(secret.as_ref()).await?;
        request.readonly = read_only;

        record.handle.clone_from(&request.volume_id);
        record.staging.clone_from(&request.staging_target_path);
        let claim = mount_spec.csi().and_then(|volume| volume.spec.claim_ref.clone());
        record.claim = claim.and_then(|claim| claim.namespace.zip(claim.name));
        let name = pod.metadata.namespace.clone().zip(pod.metadata.name.clone());
        record.republish = name.filter(|_| csi_driver["spec"]["requiresRepublish"] == true);

        let attached = mount_spec.csi().filter(|_| csi_driver["spec"]["attachRequired"] != false);
        if let Some(volume) = attached {
            tracing::debug!(driver = driver.name, "waiting for the attachment, which the driver requires");
            let attachment = self.attachment(volume, ATTACH_TIMEOUT).await?;
            request.publish_context = string_map(&attachment["status"]["attachmentMetadata"]);
            if driver.name == replicated::DRIVER {
                let revision = meta::resource_version(&attachment);
                request.publish_context.insert(replicated::ATTACHMENT_REVISION.into(), revision.into());

                let metadata = ObjectMeta { name: Some(volume.name.into()), ..ObjectMeta::default() };
                let stored = PersistentVolume { metadata, spec: Some(volume.spec.clone()), status: None };
                let described = json!(MovedVolume::of_replicated(&stored));
                request.publish_context.insert(replicated::DRIVER.into(), described.to_string());
            }
            record.attachment = Some((meta::uid(&attachment).into(), volume.unique_name()));
        }

        let _guard = log_if_slow(OTHER_OPERATION, self.lock_volume(&record)).await;
        self.acquire(&mut record, attached).await?;
        if let Some(volume) = mount_spec.csi().filter(|_| !record.staging.is_empty()) {
            self.stage(&driver, volume, &request).await?;
        }
        self.add_tokens(pod, &csi_driver, &mut request).await?;
        self.publish(&driver, mount_spec, request).await?;

        if !record.published {
            record.published = true;
            self.records.save(&record).await?;
            self.spawn_maintenance(record.clone());
        }
        Ok(match self.records.of_volume(&record).len() {
            _ if !applies_fs_group || read_only => Ownership::Unchanged,
            1 => Ownership::Apply,
            _ => Ownership::ApplyOnMismatch,
        })
    }

    /// Unmounts all of a pod's volumes, continuing after errors.
    pub async fn tear_down(&self, pod_uid: &str) -> Result<(), VolumeError> {
        let release = |record: MountRecord| async move {
            let span = tracing::error_span!("unmount", volume = record.handle);
            let _guard = log_if_slow(OTHER_OPERATION, self.lock_volume(&record)).instrument(span.clone()).await;
            let teardown_error =
                |cause| VolumeError::TearDown { handle: record.handle.clone(), cause: Box::new(cause) };
            self.release(&record).instrument(span).await.map_err(teardown_error)
        };
        let releases = self.records.find(|record| record.pod_uid == pod_uid).into_iter().map(release);
        futures_util::future::join_all(releases).await.into_iter().collect()
    }

    async fn lock_volume(&self, record: &MountRecord) -> OwnedMutexGuard<()> {
        let lock = {
            let mut volume_locks = self.volume_locks.lock();
            volume_locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            volume_locks.entry(format!("{}^{}", record.driver, record.handle)).or_default().clone()
        };
        lock.lock_owned().await
    }

    async fn report_in_use(&self) -> Result<(), ApiFailure> {
        let _guard = self.report_lock.lock().await;
        announce::in_use(&*self.cluster, &self.records).await
    }

    /// Waits for the volume's VolumeAttachment to this node to be attached.
    async fn attachment(&self, volume: CsiVolume<'_>, max_wait: Duration) -> Result<Value, VolumeError> {
        let name = volume.attachment(self.cluster.node());
        let started_at = Instant::now();
        loop {
            // The node gets 403 for an attachment that does not exist yet.
            let (_, attachment) =
                self.cluster.request("GET", format!("{STORAGE}/volumeattachments/{name}"), Value::Null).await?;
            if meta::bool_at(&attachment, &["status", "attached"]) && !meta::is_being_deleted(&attachment) {
                return Ok(attachment);
            }
            if started_at.elapsed() >= max_wait {
                let reason = attachment["status"]["attachError"]["message"].as_str();
                let reason = reason.unwrap_or("see `kubectl get volumeattachments`");
                return Err(VolumeError::NotAttached { reason: reason.into() });
            }
            sleep((started_at.elapsed() / 4).clamp(POLL_INTERVAL / 50, POLL_INTERVAL)).await;
        }
    }

    /// Writes the record, reports the volume as in use, then rereads the attachment. Any later detach has therefore
    /// seen it in use.
    async fn acquire(&self, record: &mut MountRecord, attached: Option<CsiVolume<'_>>) -> Result<(), VolumeError> {
        for other in self.records.of_volume(record) {
            match (other.target == record.target, other.attachment == record.attachment) {
                (true, true) => record.published = other.published,
                (true, false) => self.release(&other).await?,
                (false, true) => {}
                // Another node may have written to it since, which makes the file system mounted here stale.
                (false, false) => return Err(VolumeError::StaleMount { pod_uid: other.pod_uid }),
            }
        }

        self.records.save(record).await?;
        let (Some(volume), Some((uid, _))) = (attached, &record.attachment) else { return Ok(()) };

        self.report_in_use().await?;
        let reread = self.attachment(volume, Duration::ZERO).await;
        if reread.as_ref().is_ok_and(|attachment| meta::uid(attachment) == uid) {
            return Ok(());
        }

        // Release it to avoid a deadlock: the pod would wait for an attachment, and the detach for the node.
        self.release(record).await?;
        Err(reread.err().unwrap_or(VolumeError::Reattached))
    }

    async fn stage(
        &self,
        driver: &Driver,
        volume: CsiVolume<'_>,
        publish_request: &NodePublishVolumeRequest,
    ) -> Result<(), VolumeError> {
        let request = NodeStageVolumeRequest {
            volume_id: publish_request.volume_id.clone(),
            publish_context: publish_request.publish_context.clone(),
            staging_target_path: publish_request.staging_target_path.clone(),
            volume_capability: publish_request.volume_capability.clone(),
            secrets: self.cluster.secrets(volume.source.node_stage_secret_ref.as_ref()).await?,
            volume_context: volume.source.volume_attributes.clone().unwrap_or_default(),
        };

        let dir = self.dir.to_host_path(&request.staging_target_path);
        run_blocking(move || if is_mounted(&dir)? { Ok(()) } else { create_dir(&dir) }).await?;
        let mut node = driver.client().await?;
        call_and_log(&driver.name, "NodeStageVolume", |method| call_driver(method, node.node_stage_volume(request)))
            .await?;
        Ok(())
    }

    /// Adds the service account tokens that the CSIDriver requests.
    async fn add_tokens(
        &self,
        pod: &Pod,
        csi_driver: &Value,
        request: &mut NodePublishVolumeRequest,
    ) -> Result<(), VolumeError> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{}/token", publish::account(pod));
        let pod_ref = json!({"apiVersion": "v1", "kind": "Pod", "name": pod.metadata.name, "uid": pod.metadata.uid});

        let mut tokens = Map::new();
        for requested in meta::list_at(csi_driver, &["spec", "tokenRequests"]) {
            let audience = meta::str_at(requested, &["audience"]);
            let audiences = if audience.is_empty() { vec![] } else { vec![audience] };
            let spec = json!({"audiences": audiences, "expirationSeconds": requested["expirationSeconds"], "boundObjectRef": pod_ref});
            let response = self.cluster.post(&path, json!({"spec": spec})).await?;
            tokens.insert(audience.into(), response["status"].clone());
        }

        if !tokens.is_empty() {
            let is_in_secrets = meta::bool_at(csi_driver, &["spec", "serviceAccountTokenInSecrets"]);
            let destination = if is_in_secrets { &mut request.secrets } else { &mut request.volume_context };
            destination.insert(format!("{RESERVED}serviceAccount.tokens"), Value::Object(tokens).to_string());
        }
        Ok(())
    }

    async fn publish(
        &self,
        driver: &Driver,
        mount_spec: &MountSpec,
        request: NodePublishVolumeRequest,
    ) -> Result<(), VolumeError> {
        let target = self.dir.to_host_path(&request.target_path);
        target.parent().map_or(Ok(()), create_dir)?;
        let mut node = driver.client().await?;
        call_and_log(&driver.name, "NodePublishVolume", |method| {
            call_driver(method, node.node_publish_volume(request))
        })
        .await?;

        // A block volume may be a device node that the driver created, and an inline volume a plain directory.
        let may_be_plain = mount_spec.is_block() || mount_spec.csi().is_none();
        let is_plain = || target.symlink_metadata().is_ok_and(|metadata| !metadata.is_symlink());
        if is_mounted(&target)? || may_be_plain && is_plain() {
            return Ok(());
        }
        Err(VolumeError::NotMounted { driver: driver.name.clone() })
    }

    /// Unpublishes and unstages a volume. The caller must hold its lock.
    async fn release(&self, record: &MountRecord) -> Result<(), VolumeError> {
        let clear = |path: &str| {
            if is_mounted(&self.dir.to_host_path(path))? {
                Err(VolumeError::StillMounted { path: path.into() })
            } else {
                self.dir.clear(path);
                Ok(())
            }
        };

        if record.driver.is_empty() {
            let target = self.dir.to_host_path(&record.target);
            log_if_slow("the NFS unmount", run_blocking(move || nfs::unmount(&target))).await?;
            clear(&record.target)?;
        } else {
            let mut node = self.registry.get(&record.driver).await?.client().await?;
            let MountRecord { handle: volume_id, target: target_path, staging: staging_target_path, .. } =
                record.clone();
            let request = NodeUnpublishVolumeRequest { volume_id: volume_id.clone(), target_path };
            call_and_log(&record.driver, "NodeUnpublishVolume", |method| {
                undo(method, node.node_unpublish_volume(request))
            })
            .await?;
            clear(&record.target)?;

            let is_last = self.records.of_volume(record).iter().all(|other| other.target == record.target);
            if is_last && !record.staging.is_empty() {
                let request = NodeUnstageVolumeRequest { volume_id, staging_target_path };
                call_and_log(&record.driver, "NodeUnstageVolume", |method| {
                    undo(method, node.node_unstage_volume(request))
                })
                .await?;
                clear(&record.staging)?;
            }
        }

        self.records.remove(record);
        tracing::debug!("unmounted the volume");
        if record.attachment.is_some() {
            self.freed.notify_one();
        }
        Ok(())
    }

    fn spawn_maintenance(self: &Arc<Self>, record: MountRecord) {
        let subject = format!("{} of pod {}", sanitize(&record.handle), record.pod_uid);
        let tasks = self.maintenance.with((self.clone(), record)).about(subject);
        tasks.spawn("volume-expansion", |(manager, record)| manager.expansion_loop(record));
        tasks.spawn("volume-republish", |(manager, record)| manager.republish_loop(record));
    }

    /// Implements `requiresRepublish`. It starts quickly, in case no agent ran for a while, then backs off to once a
    /// minute. Failures leave the mount in place.
    async fn republish_loop(self: Arc<Self>, record: MountRecord) -> TaskResult {
        let Some((namespace, pod)) = &record.republish else { return Ok(()) };
        let mut delay = POLL_INTERVAL;
        let mut has_failed = false;

        loop {
            delay = RETRY_MAX.min(delay * 2);
            sleep(delay).await;

            let _guard = self.lock_volume(&record).await;
            if self.records.find(|other| *other == record).is_empty() {
                return Ok(());
            }

            let outcome = Box::pin(self.republish(&record, namespace, pod)).await;
            report_round(&*self.cluster, outcome.as_ref());
            if !has_failed && let Err(reason) = &outcome {
                let message =
                    format!("publishing the volume {} of the pod {namespace}/{pod} again: {reason}", record.handle);
                self.cluster.warn("FailedRepublish", message);
            }
            has_failed = outcome.is_err();
        }
    }

    /// Publishes again with current secrets and tokens.
    async fn republish(&self, record: &MountRecord, namespace: &str, pod: &str) -> Result<(), VolumeError> {
        let pod = self.cluster.find(&format!("/api/v1/namespaces/{namespace}/pods/{pod}")).await?;
        // After a reboot nothing is staged, and the driver would publish an empty directory on the node's own disk.
        let is_unstaged = !record.staging.is_empty() && !is_mounted(&self.dir.to_host_path(&record.target))?;
        if meta::uid(&pod) != record.pod_uid || is_unstaged {
            return Ok(());
        }

        let pod: Pod =
            Pod::decode(pod.to_string().as_bytes()).map_err(|error| VolumeError::DecodePod(error.to_string()))?;
        let claimed = record
            .claim
            .as_ref()
            .and_then(|(namespace, claim)| MountSpec::of_claim(&self.cluster.volume(namespace, claim)?));
        let inline: Vec<_> =
            pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(MountSpec::of_pod).collect();
        let mount_spec = claimed
            .into_iter()
            .chain(inline)
            .find(|spec| spec.target(&record.pod_uid) == record.target)
            .ok_or(VolumeError::NoVolume)?;

        let driver = self.registry.get(&record.driver).await?;
        let csi_driver = self.cluster.find(&format!("{STORAGE}/csidrivers/{}", driver.name)).await?;
        let PublishPlan { mut request, secret, .. } =
            publish::plan(&pod, &mount_spec, &csi_driver, &driver.capabilities)?;
        request.secrets = self.cluster.secrets(secret.as_ref()).await?;
        request.readonly = record.read_only;
        if let Some((volume, (uid, _))) = mount_spec.csi().zip(record.attachment.as_ref()) {
            let attachment = self.attachment(volume, Duration::ZERO).await?;
            if meta::uid(&attachment) != uid {
                return Err(VolumeError::Reattached);
            }
            request.publish_context = string_map(&attachment["status"]["attachmentMetadata"]);
        }

        self.add_tokens(&pod, &csi_driver, &mut request).await?;
        self.publish(&driver, &mount_spec, request).await
    }

    /// Expands the volume when its object grows, for as long as the record exists.
    async fn expansion_loop(self: Arc<Self>, record: MountRecord) -> TaskResult {
        let Some((namespace, claim)) = &record.claim else { return Ok(()) };
        let mut seen_bytes = 0;
        let mut delay = POLL_INTERVAL;

        loop {
            let guard = self.lock_volume(&record).await;
            if self.records.find(|other| *other == record).is_empty() {
                return Ok(());
            }

            let persistent_volume = self.cluster.volume(namespace, claim);
            let volume = persistent_volume
                .as_deref()
                .and_then(CsiVolume::of)
                .filter(|volume| volume.source.volume_handle == record.handle);
            if let Some(volume) = volume.filter(|volume| size_bytes(volume.spec) != seen_bytes) {
                let expanded = expansion::reconcile(&*self.cluster, &self.registry, &record, volume).await;
                match report_round(&*self.cluster, expanded) {
                    Some(true) => {
                        seen_bytes = size_bytes(volume.spec);
                        delay = POLL_INTERVAL;
                    }
                    _ => {
                        tracing::debug!(claim, "the volume is not expanded yet");
                        delay = RETRY_MAX.min(delay * 2);
                    }
                }
            }

            drop(guard);
            sleep(delay).await;
        }
    }
}

//! Mounts volumes for pods and takes them away again. One thing happens to a volume at a time; different volumes do not wait for each other.
//!
//! Every step may be taken twice, so whoever fails begins again from the start. A driver is not believed: what it says it has mounted or unmounted is looked for.

use crate::cluster::{Cluster, STORAGE};
use crate::paths::{KubeletDir, aside, is_mounted, make};
use crate::publish::{self, Publication, RESERVED};
use crate::records::{Record, Records, lock};
use crate::registry::{Driver, Registry, Sort};
use crate::stats::{self, VolumeStats};
use crate::wanted::{Ownership, Source, Wanted};
use crate::{announce, growth, nfs};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Map, Value, json};
use skiff_csi::calls::{ask, connect, undo};
use skiff_csi::csi::{
    NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest,
};
use skiff_csi::terms::{Driven, size_bytes, texts};
use skiff_types::meta;
use skiff_types::read::Decode as _;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};
use tokio::time::{Instant, sleep};

skiff_types::message_error! {
    /// A volume could not be mounted or unmounted, or its driver is unreachable.
    VolumeError
}

/// How long an attachment is waited for before the pod is told why it waits.
const ATTACH_MAX: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// The volumes of a node.
pub struct Mounts {
    pub dir: KubeletDir,
    pub cluster: Arc<dyn Cluster>,
    registry: Arc<Registry>,
    records: Records,
    /// By driver and handle.
    turns: std::sync::Mutex<HashMap<String, Arc<Mutex<()>>>>,
    /// Held while the cluster is told what is in use.
    telling: Mutex<()>,
    freed: Notify,
}

impl Mounts {
    /// `records`: a directory that outlives the agent.
    pub fn open(dir: KubeletDir, records: PathBuf, cluster: Arc<dyn Cluster>) -> Result<Arc<Mounts>, VolumeError> {
        let (registry, records) = (Arc::new(Registry::new(dir.clone(), cluster.clone())), Records::open(records)?);
        let (turns, telling, freed) = Default::default();
        Ok(Arc::new(Mounts { dir, cluster, registry, records, turns, telling, freed }))
    }

    /// Finds drivers and tells the cluster of volumes that are free, for ever.
    pub async fn run(self: Arc<Self>) {
        for record in self.records.find(|record| record.published) {
            self.follow(record);
        }
        if self.dir.0.join("plugins").exists() {
            self.freed.notify_one();
        }
        let tell = async {
            loop {
                self.freed.notified().await;
                while let Err(why) = self.tell_in_use().await {
                    tracing::debug!("saying which volumes are in use, trying again: {why}");
                    sleep(LOOK_EVERY).await;
                }
            }
        };
        tokio::select! { () = self.registry.clone().run() => {}, () = tell => {} }
    }

    /// The uids of the pods for which something may be mounted.
    pub fn pods(&self) -> BTreeSet<String> {
        self.records.find(|_| true).into_iter().map(|record| record.pod_uid).collect()
    }

    /// A connection to a driver, for the control plane.
    pub async fn connect(&self, driver: &str) -> Result<UnixStream, VolumeError> {
        Ok(connect(&self.registry.get(driver).await?.socket).await.map_err(String::from)?)
    }

    /// The same to a driver of devices.
    pub async fn connect_for_devices(&self, driver: &str) -> Result<UnixStream, VolumeError> {
        Ok(connect(&self.registry.find(Sort::Devices, driver).await?.socket).await.map_err(String::from)?)
    }

    /// How full the volumes of claims are, each once.
    pub async fn stats(&self) -> Vec<VolumeStats> {
        let by_claim: BTreeMap<_, _> =
            self.records.find(|one| one.published).into_iter().map(|one| (one.claim.clone(), one)).collect();
        let asked = by_claim.into_values().map(|record| stats::ask(&self.registry, record));
        futures_util::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// Mounts a volume at its target. What a failure leaves goes with [`Mounts::tear_down`].
    pub async fn set_up(
        self: &Arc<Self>,
        pod: &Pod,
        wanted: &Wanted,
        read_only: bool,
    ) -> Result<Ownership, VolumeError> {
        let pod_uid = pod.metadata.uid.clone().unwrap_or_default();
        let mut record = Record { target: wanted.target(&pod_uid), pod_uid, read_only, ..Record::default() };
        record.driver = match wanted.source.clone() {
            Source::Nfs(source, options) => {
                record.handle.clone_from(&record.target);
                self.records.keep(&record).await?;
                let target = self.dir.here(&record.target);
                return Ok(aside(move || nfs::mount(&source, &options, &target)).await.map(|()| Ownership::Leave)?);
            }
            Source::Inline(source) => source.driver,
            Source::Persistent(_) => wanted.driven().map(|one| one.source.driver.clone()).unwrap_or_default(),
        };
        let driver = self.registry.get(&record.driver).await?;
        let object = self.cluster.find(&format!("{STORAGE}/csidrivers/{}", driver.name)).await.map_err(String::from)?;
        let Publication { mut request, secret, gives } = publish::plan(pod, wanted, &object, &driver.can)?;
        (request.readonly, request.secrets) = (read_only, self.cluster.secrets(secret.as_ref()).await?);
        (record.handle, record.staging) = (request.volume_id.clone(), request.staging_target_path.clone());
        let claim = wanted.driven().and_then(|volume| volume.spec.claim_ref.clone());
        record.claim = claim.and_then(|claim| claim.namespace.zip(claim.name));
        let name = pod.metadata.namespace.clone().zip(pod.metadata.name.clone());
        record.republish = name.filter(|_| object["spec"]["requiresRepublish"] == true);
        let attached = wanted.driven().filter(|_| object["spec"]["attachRequired"] != false);
        if let Some(volume) = attached {
            let attachment = self.attachment(volume, ATTACH_MAX).await?;
            request.publish_context = texts(&attachment["status"]["attachmentMetadata"]);
            record.attachment = Some((meta::uid(&attachment).into(), volume.unique_name()));
        }
        let _turn = self.turn(&record).await;
        self.take(&mut record, attached).await?;
        if let Some(volume) = wanted.driven().filter(|_| !record.staging.is_empty()) {
            self.stage(&driver, volume, &request).await?;
        }
        self.add_tokens(pod, &object, &mut request).await?;
        self.publish(&driver, wanted, request).await?;
        if !std::mem::replace(&mut record.published, true) {
            self.records.keep(&record).await?;
            self.follow(record.clone());
        }
        Ok(match self.records.of_volume(&record).len() {
            _ if !gives || read_only => Ownership::Leave,
            1 => Ownership::Give,
            _ => Ownership::GiveOnce,
        })
    }

    /// Undoes all that was begun for a pod; each volume also when another cannot be.
    pub async fn tear_down(&self, pod_uid: &str) -> Result<(), VolumeError> {
        let release = |record: Record| async move {
            let _turn = self.turn(&record).await;
            let told = |why| format!("UnmountVolume.TearDown failed for volume {:?} : {why}", record.handle);
            self.release(&record).await.map_err(told)
        };
        let all = self.records.find(|record| record.pod_uid == pod_uid).into_iter().map(release);
        Ok(futures_util::future::join_all(all).await.into_iter().collect::<Result<(), String>>()?)
    }

    async fn turn(&self, record: &Record) -> OwnedMutexGuard<()> {
        let turn = {
            let mut turns = lock(&self.turns);
            turns.retain(|_, turn| Arc::strong_count(turn) > 1);
            turns.entry(format!("{}^{}", record.driver, record.handle)).or_default().clone()
        };
        turn.lock_owned().await
    }

    async fn tell_in_use(&self) -> Result<(), String> {
        let _turn = self.telling.lock().await;
        announce::in_use(&*self.cluster, &self.records).await
    }

    /// The volume's VolumeAttachment to this node, once it is in force.
    async fn attachment(&self, volume: Driven<'_>, patience: Duration) -> Result<Value, String> {
        let (name, begun) = (volume.attachment(self.cluster.node()), Instant::now());
        loop {
            // One that is not there yet is forbidden to the node.
            let (_, found) =
                self.cluster.request("GET", format!("{STORAGE}/volumeattachments/{name}"), Value::Null).await?;
            if meta::bool_at(&found, &["status", "attached"]) && !meta::is_being_deleted(&found) {
                return Ok(found);
            }
            if begun.elapsed() >= patience {
                let why = found["status"]["attachError"]["message"].as_str();
                let why = why.unwrap_or("`kubectl get volumeattachments` says where it is");
                return Err(format!("it is not attached to this node yet: {why}"));
            }
            sleep((begun.elapsed() / 4).clamp(LOOK_EVERY / 50, LOOK_EVERY)).await;
        }
    }

    /// Writes the record. The attachment is read again after the node has said that it uses the volume: who detaches it later has heard that.
    async fn take(&self, record: &mut Record, attached: Option<Driven<'_>>) -> Result<(), String> {
        for other in self.records.of_volume(record) {
            match (other.target == record.target, other.attachment == record.attachment) {
                (true, true) => record.published = other.published,
                (true, false) => self.release(&other).await?,
                (false, true) => {}
                // Another node may have written to it since, of which the file system that is mounted here knows nothing.
                (false, false) => {
                    return Err(format!("it was taken from this node, and pod {} has not let go yet", other.pod_uid));
                }
            }
        }
        self.records.keep(record).await?;
        let (Some(volume), Some((uid, _))) = (attached, &record.attachment) else { return Ok(()) };
        self.tell_in_use().await?;
        let still = self.attachment(volume, Duration::ZERO).await;
        if still.as_ref().is_ok_and(|found| meta::uid(found) == uid) {
            return Ok(());
        }
        // Otherwise each would wait for the other: the pod for an attachment, and its end for the node.
        self.release(record).await?;
        Err(still.err().unwrap_or_else(|| "it was attached anew meanwhile".into()))
    }

    async fn stage(&self, driver: &Driver, volume: Driven<'_>, like: &NodePublishVolumeRequest) -> Result<(), String> {
        let request = NodeStageVolumeRequest {
            volume_id: like.volume_id.clone(),
            publish_context: like.publish_context.clone(),
            staging_target_path: like.staging_target_path.clone(),
            volume_capability: like.volume_capability.clone(),
            secrets: self.cluster.secrets(volume.source.node_stage_secret_ref.as_ref()).await?,
            volume_context: volume.source.volume_attributes.clone().unwrap_or_default(),
        };
        let dir = self.dir.here(&request.staging_target_path);
        aside(move || if is_mounted(&dir)? { Ok(()) } else { make(&dir) }).await?;
        ask("NodeStageVolume", driver.client().await?.node_stage_volume(request)).await?;
        Ok(())
    }

    /// The tokens of the pod's account that the CSIDriver asks for.
    async fn add_tokens(&self, pod: &Pod, object: &Value, to: &mut NodePublishVolumeRequest) -> Result<(), String> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{}/token", publish::account(pod));
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": pod.metadata.name, "uid": pod.metadata.uid});
        let mut tokens = Map::new();
        for asked in meta::list_at(object, &["spec", "tokenRequests"]) {
            let audience = meta::str_at(asked, &["audience"]);
            let audiences = if audience.is_empty() { vec![] } else { vec![audience] };
            let spec = json!({"audiences": audiences, "expirationSeconds": asked["expirationSeconds"], "boundObjectRef": bound});
            tokens.insert(audience.into(), self.cluster.post(&path, json!({"spec": spec})).await?["status"].clone());
        }
        if !tokens.is_empty() {
            let in_secrets = meta::bool_at(object, &["spec", "serviceAccountTokenInSecrets"]);
            let place = if in_secrets { &mut to.secrets } else { &mut to.volume_context };
            place.insert(format!("{RESERVED}serviceAccount.tokens"), Value::Object(tokens).to_string());
        }
        Ok(())
    }

    async fn publish(&self, driver: &Driver, wanted: &Wanted, request: NodePublishVolumeRequest) -> Result<(), String> {
        let target = self.dir.here(&request.target_path);
        target.parent().map_or(Ok(()), make)?;
        ask("NodePublishVolume", driver.client().await?.node_publish_volume(request)).await?;
        // A device may be a node that the driver made, and what ends with its pod a plain directory.
        let may_be_plain = wanted.is_block() || wanted.driven().is_none();
        let is_plain = || target.symlink_metadata().is_ok_and(|found| !found.is_symlink());
        if is_mounted(&target)? || may_be_plain && is_plain() {
            return Ok(());
        }
        Err(format!(
            "the driver {} says that it has mounted it, and nothing is mounted on the node; its pod needs the kubelet's directory with mountPropagation Bidirectional",
            driver.name
        ))
    }

    /// For who has the volume's turn.
    async fn release(&self, record: &Record) -> Result<(), String> {
        let clear = |path: &str| match is_mounted(&self.dir.here(path))? {
            true => Err(format!("{path} is said to be unmounted, and is not")),
            false => {
                self.dir.clear(path);
                Ok(())
            }
        };
        if record.driver.is_empty() {
            let target = self.dir.here(&record.target);
            aside(move || nfs::unmount(&target)).await?;
            clear(&record.target)?;
        } else {
            let mut node = self.registry.get(&record.driver).await?.client().await?;
            let Record { handle: volume_id, target: target_path, staging: staging_target_path, .. } = record.clone();
            let request = NodeUnpublishVolumeRequest { volume_id: volume_id.clone(), target_path };
            undo("NodeUnpublishVolume", node.node_unpublish_volume(request)).await?;
            clear(&record.target)?;
            let is_last = self.records.of_volume(record).iter().all(|other| other.target == record.target);
            if is_last && !record.staging.is_empty() {
                let request = NodeUnstageVolumeRequest { volume_id, staging_target_path };
                undo("NodeUnstageVolume", node.node_unstage_volume(request)).await?;
                clear(&record.staging)?;
            }
        }
        self.records.forget(record);
        if record.attachment.is_some() {
            self.freed.notify_one();
        }
        Ok(())
    }

    fn follow(self: &Arc<Self>, record: Record) {
        tokio::spawn(self.clone().follow_size(record.clone()));
        tokio::spawn(self.clone().keep_published(record));
    }

    /// For a driver that renews what is in a volume: soon at first, for no agent may have done so for long, then once a minute. A failure takes nothing away.
    async fn keep_published(self: Arc<Self>, record: Record) {
        let Some((namespace, pod)) = &record.republish else { return };
        let (mut pause, mut has_failed) = (LOOK_EVERY, false);
        loop {
            pause = RETRY_MAX.min(pause * 2);
            sleep(pause).await;
            let _turn = self.turn(&record).await;
            if self.records.find(|other| *other == record).is_empty() {
                return;
            }
            let done = Box::pin(self.republish(&record, namespace, pod)).await;
            if let (false, Err(why)) = (std::mem::replace(&mut has_failed, done.is_err()), done) {
                self.cluster.warn(
                    "FailedRepublish",
                    format!("publishing the volume {} of the pod {namespace}/{pod} again: {why}", record.handle),
                );
            }
        }
    }

    /// With the secrets and tokens of now.
    async fn republish(&self, record: &Record, namespace: &str, pod: &str) -> Result<(), String> {
        let pod = self.cluster.find(&format!("/api/v1/namespaces/{namespace}/pods/{pod}")).await?;
        // After a reboot nothing is staged: the driver would publish an empty directory of the node's own disk.
        let is_unstaged = !record.staging.is_empty() && !is_mounted(&self.dir.here(&record.target))?;
        if meta::uid(&pod) != record.pod_uid || is_unstaged {
            return Ok(());
        }
        let pod: Pod = Pod::decode(pod.to_string().as_bytes()).map_err(|error| error.to_string())?;
        let claimed = record
            .claim
            .as_ref()
            .and_then(|(namespace, claim)| Wanted::of_claim(&self.cluster.volume(namespace, claim)?));
        let inline: Vec<_> =
            pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(Wanted::of_pod).collect();
        let wanted = claimed
            .into_iter()
            .chain(inline)
            .find(|one| one.target(&record.pod_uid) == record.target)
            .ok_or("its object is gone")?;
        let driver = self.registry.get(&record.driver).await?;
        let object = self.cluster.find(&format!("{STORAGE}/csidrivers/{}", driver.name)).await.map_err(String::from)?;
        let Publication { mut request, secret, .. } = publish::plan(&pod, &wanted, &object, &driver.can)?;
        (request.readonly, request.secrets) = (record.read_only, self.cluster.secrets(secret.as_ref()).await?);
        if let Some((volume, (uid, _))) = wanted.driven().zip(record.attachment.as_ref()) {
            let attachment = self.attachment(volume, Duration::ZERO).await?;
            if meta::uid(&attachment) != uid {
                return Err("it was attached anew meanwhile".into());
            }
            request.publish_context = texts(&attachment["status"]["attachmentMetadata"]);
        }
        self.add_tokens(&pod, &object, &mut request).await?;
        self.publish(&driver, &wanted, request).await
    }

    /// Has a volume grow with its object, for as long as the record is there.
    async fn follow_size(self: Arc<Self>, record: Record) {
        let Some((namespace, claim)) = &record.claim else { return };
        let (mut seen_bytes, mut pause) = (0, LOOK_EVERY);
        loop {
            let turn = self.turn(&record).await;
            if self.records.find(|other| *other == record).is_empty() {
                return;
            }
            let object = self.cluster.volume(namespace, claim);
            let volume = object.as_deref().and_then(Driven::of).filter(|one| one.source.volume_handle == record.handle);
            if let Some(volume) = volume.filter(|volume| size_bytes(volume.spec) != seen_bytes) {
                match growth::follow(&*self.cluster, &self.registry, &record, volume).await {
                    Ok(true) => (seen_bytes, pause) = (size_bytes(volume.spec), LOOK_EVERY),
                    other => {
                        tracing::debug!(claim, "a volume has not grown yet: {other:?}");
                        pause = RETRY_MAX.min(pause * 2);
                    }
                }
            }
            drop(turn);
            sleep(pause).await;
        }
    }
}

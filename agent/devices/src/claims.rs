//! DRA claim lifecycle: prepares a pod's ResourceClaims before its sandbox is created, and unprepares each after its
//! last pod is gone.
//!
//! Every call may be repeated. Calls are serialized per driver, so a slow driver does not block the others.

use crate::error::DeviceError;
use crate::pb::dra::ClaimList;
use crate::pb::dra::dra_plugin_client::DraPluginClient;
use crate::prepared::{self, PreparedClaim};
use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use skiff_csi::calls::{call_driver, channel_over, sanitize};
use skiff_volumes::VolumeManager;
use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tonic::transport::Channel;

/// The ResourceClaims of a node's pods.
pub struct ClaimManager {
    file: PathBuf,
    /// Provides connections to drivers and to the cluster.
    mounts: Arc<VolumeManager>,
    /// Mirrors the state file.
    records: watch::Sender<Vec<PreparedClaim>>,
    write_lock: Mutex<()>,
    /// One lock per driver.
    driver_locks: Mutex<HashMap<String, Arc<Mutex<()>>>>,
}

impl ClaimManager {
    /// `file` stores the prepared claims.
    pub fn open(file: PathBuf, mounts: Arc<VolumeManager>) -> Arc<ClaimManager> {
        let records = prepared::load(&file).unwrap_or_else(|error| {
            let advice = "delete the node's pods that have resourceClaims, and restart their drivers";
            mounts.cluster.warn("LostResourceClaims", format!("reading {}: {error}; {advice}", file.display()));
            Vec::new()
        });
        Arc::new(ClaimManager {
            file,
            mounts,
            records: watch::Sender::new(records),
            write_lock: Mutex::default(),
            driver_locks: Mutex::default(),
        })
    }

    /// The UIDs of pods that may have prepared claims.
    pub fn pods(&self) -> BTreeSet<String> {
        self.records.borrow().iter().map(|record| record.pod.clone()).collect()
    }

    /// The CDI device names for a container that references a claim entry of its pod, and optionally one request in it.
    pub fn cdi_names(&self, pod: &str, entry: &str, request: &str) -> Vec<String> {
        let records = self.records.borrow();
        records
            .iter()
            .filter(|record| record.pod == pod && record.entry == entry)
            .flat_map(|record| record.names(request))
            .cloned()
            .collect()
    }

    /// After a failure, [`ClaimManager::unprepare`] cleans up partial state.
    pub async fn prepare(&self, pod: &Pod) -> Result<(), DeviceError> {
        for entry in pod.spec.as_ref().and_then(|spec| spec.resource_claims.as_deref()).unwrap_or_default() {
            Box::pin(self.prepare_entry(pod, entry))
                .await
                .map_err(|reason| format!("the claim {:?}: {reason}", entry.name))?;
        }
        Ok(())
    }

    /// Unprepares all of a pod's claims, continuing after errors.
    pub async fn unprepare(&self, pod: &str) -> Result<(), DeviceError> {
        let records: Vec<_> = self.records.borrow().iter().filter(|record| record.pod == pod).cloned().collect();
        let mut outcome = Ok(());
        for record in records {
            let released = Box::pin(self.release(&record)).await;
            outcome = outcome.and(released.map_err(|reason| format!("the claim {:?}: {reason}", record.entry)));
        }
        Ok(outcome?)
    }

    async fn prepare_entry(&self, pod: &Pod, entry: &PodResourceClaim) -> Result<(), String> {
        let generated = pod.status.as_ref().and_then(|status| {
            let statuses = status.resource_claim_statuses.as_ref()?;
            statuses.iter().find(|status| status.name == entry.name)?.resource_claim_name.as_ref()
        });
        let name =
            entry.resource_claim_name.as_ref().or(generated).ok_or("it has not been created from its template yet")?;

        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let path = format!("/apis/resource.k8s.io/v1/namespaces/{namespace}/resourceclaims/{name}");
        let claim = self.mounts.cluster.find(&path).await.map_err(|error| error.to_string())?;
        if claim.is_null() {
            return Err(format!("resourceclaim {name:?} not found"));
        }

        for record in PreparedClaim::all(pod.metadata.uid.as_deref().unwrap_or_default(), &entry.name, &claim)? {
            self.prepare_record(record).await?;
        }
        Ok(())
    }

    async fn prepare_record(&self, record: PreparedClaim) -> Result<(), String> {
        // Connect first, so that a pod whose driver was never present does not wait for it to terminate.
        let mut driver = self.dial(&record).await?;
        let _guard = self.lock_driver(&record).await;
        if let Some(other) = self.records.borrow().iter().find(|other| record.waits_for(other)) {
            return Err(format!("pod {} has not released its devices yet", other.pod));
        }

        self.replace(&record, Some(record.clone())).await?;
        let call = driver.node_prepare_resources(ClaimList { claims: vec![record.claim.clone()] });
        let response = call_driver("NodePrepareResources", call).await?.claims.remove(&record.claim.uid);
        check_claim_result("NodePrepareResources", response.as_ref().map(|result| result.error.as_str()))?;

        let prepared = PreparedClaim { devices: response.unwrap_or_default().devices, ..record.clone() };
        self.replace(&record, Some(prepared)).await
    }

    async fn release(&self, record: &PreparedClaim) -> Result<(), String> {
        let _guard = self.lock_driver(record).await;

        let is_last = self.records.borrow().iter().all(|other| other.is(record) || !other.shares(record));
        if is_last {
            let request = ClaimList { claims: vec![record.claim.clone()] };
            let response =
                call_driver("NodeUnprepareResources", self.dial(record).await?.node_unprepare_resources(request))
                    .await?;
            let result = response.claims.get(&record.claim.uid);
            check_claim_result("NodeUnprepareResources", result.map(|result| result.error.as_str()))?;
        }

        self.replace(record, None).await
    }

    async fn dial(&self, record: &PreparedClaim) -> Result<DraPluginClient<Channel>, String> {
        let connection = self.mounts.connect_for_devices(&record.driver).await.map_err(|error| error.to_string())?;
        Ok(DraPluginClient::new(channel_over(connection)))
    }

    async fn lock_driver(&self, record: &PreparedClaim) -> OwnedMutexGuard<()> {
        let lock = self.driver_locks.lock().await.entry(record.driver.clone()).or_default().clone();
        lock.lock_owned().await
    }

    async fn replace(&self, old: &PreparedClaim, new: Option<PreparedClaim>) -> Result<(), String> {
        let _guard = self.write_lock.lock().await;
        let file = self.file.clone();
        let is_removal = new.is_none();
        let records: Vec<_> =
            self.records.borrow().iter().filter(|record| !record.is(old)).cloned().chain(new).collect();
        let saved = tokio::task::spawn_blocking(move || (prepared::save(&file, &records), records)).await;

        match saved.map_err(|error| error.to_string())? {
            // A full disk must not block pod termination. A record that reappears is unprepared again.
            (Err(error), _) if !is_removal => Err(format!("writing {}: {error}", self.file.display())),
            (_, records) => {
                self.records.send_replace(records);
                Ok(())
            }
        }
    }
}

/// `error` is the driver's result for the claim; empty means success.
fn check_claim_result(method: &str, error: Option<&str>) -> Result<(), String> {
    match error {
        Some("") => Ok(()),
        Some(reason) => Err(format!("{method}: {}", sanitize(reason))),
        None => Err(format!("{method}: the claim is missing from the driver's response")),
    }
}

//! Has drivers prepare a pod's ResourceClaims before its sandbox is made, and unprepare each after the last pod that had it. Every call may be made twice; a driver
//! gets one at a time, and holds up no other.

use crate::error::DeviceError;
use crate::pb::dra::ClaimList;
use crate::pb::dra::dra_plugin_client::DraPluginClient;
use crate::prepared::{self, Record};
use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use skiff_csi::calls::{ask, over, short};
use skiff_volumes::Mounts;
use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tonic::transport::Channel;

/// The claims of a node's pods.
pub struct Claims {
    file: PathBuf,
    /// By which drivers and the cluster are reached.
    mounts: Arc<Mounts>,
    /// As the disk has them.
    records: watch::Sender<Vec<Record>>,
    writing: Mutex<()>,
    /// By driver.
    turns: Mutex<HashMap<String, Arc<Mutex<()>>>>,
}

impl Claims {
    /// `file`: where it is kept what is prepared.
    pub fn open(file: PathBuf, mounts: Arc<Mounts>) -> Arc<Claims> {
        let records = prepared::load(&file).unwrap_or_else(|error| {
            let what = "delete the node's pods that have resourceClaims, and restart their drivers";
            mounts.cluster.warn("LostResourceClaims", format!("reading {}: {error}; {what}", file.display()));
            Vec::new()
        });
        Arc::new(Claims {
            file,
            mounts,
            records: watch::Sender::new(records),
            writing: Mutex::default(),
            turns: Mutex::default(),
        })
    }

    /// The uids of the pods for which something may be prepared.
    pub fn pods(&self) -> BTreeSet<String> {
        self.records.borrow().iter().map(|record| record.pod.clone()).collect()
    }

    /// The names in CDI of what a container gets that names an entry of its pod, and perhaps a request of that.
    pub fn names(&self, pod: &str, entry: &str, request: &str) -> Vec<String> {
        let all = self.records.borrow();
        all.iter()
            .filter(|one| one.pod == pod && one.entry == entry)
            .flat_map(|one| one.names(request))
            .cloned()
            .collect()
    }

    /// What a failure leaves goes with [`Claims::unprepare`].
    pub async fn prepare(&self, pod: &Pod) -> Result<(), DeviceError> {
        for entry in pod.spec.as_ref().and_then(|spec| spec.resource_claims.as_deref()).unwrap_or_default() {
            Box::pin(self.prepare_entry(pod, entry))
                .await
                .map_err(|why| format!("the claim {:?}: {why}", entry.name))?;
        }
        Ok(())
    }

    /// Each also when another cannot be.
    pub async fn unprepare(&self, pod: &str) -> Result<(), DeviceError> {
        let own: Vec<_> = self.records.borrow().iter().filter(|one| one.pod == pod).cloned().collect();
        let mut outcome = Ok(());
        for record in own {
            outcome = outcome.and(
                Box::pin(self.release(&record)).await.map_err(|why| format!("the claim {:?}: {why}", record.entry)),
            );
        }
        Ok(outcome?)
    }

    async fn prepare_entry(&self, pod: &Pod, entry: &PodResourceClaim) -> Result<(), String> {
        let made = pod.status.as_ref().and_then(|status| {
            status
                .resource_claim_statuses
                .as_ref()?
                .iter()
                .find(|one| one.name == entry.name)?
                .resource_claim_name
                .as_ref()
        });
        let name = entry.resource_claim_name.as_ref().or(made).ok_or("it is not made from its template yet")?;
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let claim = self
            .mounts
            .cluster
            .find(&format!("/apis/resource.k8s.io/v1/namespaces/{namespace}/resourceclaims/{name}"))
            .await?;
        if claim.is_null() {
            return Err(format!("resourceclaim {name:?} not found"));
        }
        for record in Record::all(pod.metadata.uid.as_deref().unwrap_or_default(), &entry.name, &claim)? {
            self.take(record).await?;
        }
        Ok(())
    }

    async fn take(&self, record: Record) -> Result<(), String> {
        // First: a pod whose driver was never here does not wait for it to end.
        let mut driver = self.dial(&record).await?;
        let _turn = self.turn(&record).await;
        if let Some(other) = self.records.borrow().iter().find(|other| record.waits_for(other)) {
            return Err(format!("pod {} has not let go of its devices yet", other.pod));
        }
        self.replace(&record, Some(record.clone())).await?;
        let call = driver.node_prepare_resources(ClaimList { claims: vec![record.claim.clone()] });
        let answer = ask("NodePrepareResources", call).await?.claims.remove(&record.claim.uid);
        judge("NodePrepareResources", answer.as_ref().map(|one| one.error.as_str()))?;
        self.replace(&record, Some(Record { devices: answer.unwrap_or_default().devices, ..record.clone() })).await
    }

    async fn release(&self, record: &Record) -> Result<(), String> {
        let _turn = self.turn(record).await;
        let is_last = self.records.borrow().iter().all(|other| other.is(record) || !other.shares(record));
        if is_last {
            let request = ClaimList { claims: vec![record.claim.clone()] };
            let answer =
                ask("NodeUnprepareResources", self.dial(record).await?.node_unprepare_resources(request)).await?;
            judge("NodeUnprepareResources", answer.claims.get(&record.claim.uid).map(|one| one.error.as_str()))?;
        }
        self.replace(record, None).await
    }

    async fn dial(&self, record: &Record) -> Result<DraPluginClient<Channel>, String> {
        Ok(DraPluginClient::new(over(self.mounts.connect_for_devices(&record.driver).await?)))
    }

    async fn turn(&self, record: &Record) -> OwnedMutexGuard<()> {
        let turn = self.turns.lock().await.entry(record.driver.clone()).or_default().clone();
        turn.lock_owned().await
    }

    async fn replace(&self, old: &Record, new: Option<Record>) -> Result<(), String> {
        let (_turn, file, goes) = (self.writing.lock().await, self.file.clone(), new.is_none());
        let all: Vec<_> = self.records.borrow().iter().filter(|one| !one.is(old)).cloned().chain(new).collect();
        let saved = tokio::task::spawn_blocking(move || (prepared::save(&file, &all), all)).await;
        match saved.map_err(|error| error.to_string())? {
            // A full disk keeps no pod from ending: a record that comes back is undone once more.
            (Err(error), _) if !goes => Err(format!("writing {}: {error}", self.file.display())),
            (_, all) => {
                self.records.send_replace(all);
                Ok(())
            }
        }
    }
}

/// `error`: what the driver says of the claim, empty where it is done.
fn judge(method: &str, error: Option<&str>) -> Result<(), String> {
    match error {
        Some("") => Ok(()),
        Some(why) => Err(format!("{method}: {}", short(why))),
        None => Err(format!("{method}: the driver has left it out of its answer")),
    }
}

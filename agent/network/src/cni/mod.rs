//! Runs external CNI plugins to set up pod interfaces, in place of Skiff's built-in veth setup.
//!
//! Plugin input is persisted before ADD and retained until every DEL succeeds. Each ADD therefore gets its DEL, even
//! after an agent crash or a configuration change.

mod call;
mod conflist;

use crate::config::PodNetworkOptions;
use crate::network::Network;
use crate::pods;
use anyhow::{Context as _, Result, ensure};
use conflist::{ConfList, Plugin};
use serde::{Deserialize, Serialize};
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_json::{Map, Value};
use skiff_netlink::route::Rt;
use skiff_netlink::{Cidr, netns};
use std::collections::BTreeMap;
use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard};

const CALL_TIMEOUT: Duration = Duration::from_secs(60);

type NamespaceSlot = Arc<Mutex<Option<File>>>;

pub struct CniDirs {
    pub programs: PathBuf,
    /// Read for each new pod, because a pod often installs the configuration.
    pub configurations: PathBuf,
    pub records: PathBuf,
}

/// Attaches and detaches pods through CNI plugins.
pub struct CniPlugins {
    network: Network,
    dirs: CniDirs,
    ranges: Vec<Cidr>,
    /// One lock per pod UID. The namespace is held open so that DEL can use it after the pod's last process exits.
    namespaces: Mutex<BTreeMap<String, NamespaceSlot>>,
}

#[derive(Serialize, Deserialize)]
struct AttachmentRecord {
    uid: String,
    arguments: String,
    list: ConfList,
    offered: Map,
    /// On disk only when all plugins have succeeded.
    result: Option<Value>,
}

impl CniPlugins {
    /// `ranges` are the node's pod CIDRs.
    ///
    /// # Errors
    /// Pods still use built-in links, whose addresses the plugins would reassign.
    pub fn new(network: Network, dirs: CniDirs, ranges: Vec<Cidr>) -> Result<CniPlugins> {
        ensure!(
            network.pods().is_empty(),
            "pods on this node were attached without CNI plugins: drain the node before setting --cni-dir"
        );
        std::fs::create_dir_all(&dirs.records).with_context(|| format!("create {}", dirs.records.display()))?;
        Ok(CniPlugins { network, dirs, ranges, namespaces: Mutex::default() })
    }

    /// Like [`Network::attach`], for the pod with this namespace, name and UID. After an error, [`CniPlugins::detach`]
    /// cleans up.
    pub async fn attach(
        &self,
        [pod_namespace, name, uid]: [&str; 3],
        netns: &Path,
        options: PodNetworkOptions,
    ) -> Result<Vec<IpAddr>> {
        let mut slot = self.lock_pod(uid).await;
        let namespace = netns::open(netns)?;
        let ips = |record: &AttachmentRecord| {
            conflist::addresses(record.result.as_ref().unwrap_or(&Value::Null), &self.ranges)
        };

        let record = match self.load(uid) {
            Some(record) if !ips(&record).is_empty() && pods::is_connected(&namespace, &ips(&record))? => {
                *slot = Some(namespace);
                record
            }
            _ => {
                self.delete(uid, slot.as_ref()).await?;
                let arguments = format!(
                    "IgnoreUnknown=1;K8S_POD_NAMESPACE={pod_namespace};K8S_POD_NAME={name};K8S_POD_INFRA_CONTAINER_ID={uid};K8S_POD_UID={uid}"
                );
                let list = ConfList::first_in(&self.dirs.configurations)?;
                let offered = conflist::offered(&options, &self.ranges);
                self.add(
                    AttachmentRecord { uid: uid.into(), arguments, list, offered, result: None },
                    slot.insert(namespace),
                )
                .await?
            }
        };

        ensure!(
            !ips(&record).is_empty(),
            "the CNI plugins gave eth0 no address in the cluster's IP families: check their ipam configuration"
        );

        let host_ports = if record.list.has_capability("portMappings") { Vec::new() } else { options.host_ports };
        self.network.adopt(uid, ips(&record), host_ports).await?;
        Ok(ips(&record))
    }

    /// Like [`Network::detach`].
    pub async fn detach(&self, uid: &str) -> Result<()> {
        let mut guard = self.lock_pod(uid).await;
        self.delete(uid, guard.as_ref()).await?;
        *guard = None;
        drop(guard);
        self.namespaces.lock().await.retain(|pod_uid, slot| pod_uid != uid || Arc::strong_count(slot) > 1);
        Ok(())
    }

    async fn lock_pod(&self, uid: &str) -> OwnedMutexGuard<Option<File>> {
        let slot = self.namespaces.lock().await.entry(uid.to_owned()).or_default().clone();
        slot.lock_owned().await
    }

    async fn add(&self, mut record: AttachmentRecord, namespace: &File) -> Result<AttachmentRecord> {
        ensure!(
            !record.offered.contains_key("bandwidth") || record.list.has_capability("bandwidth"),
            "the pod has a bandwidth limit, but no CNI plugin has that capability: add the bandwidth plugin to the list"
        );

        netns::inside_file(namespace, || {
            let mut rt = Rt::open()?;
            rt.link("lo")?.map_or(Ok(()), |loopback| rt.set_up(loopback.index))
        })??;

        self.save(&record).await?;
        for plugin in &record.list.plugins {
            let result = self.call("ADD", plugin, &record, Some(namespace)).await?;
            ensure!(result.is_object(), "the CNI plugin {} returned no result for ADD", plugin.program);
            record.result = Some(result);
        }
        self.save(&record).await?;
        Ok(record)
    }

    async fn delete(&self, uid: &str, namespace: Option<&File>) -> Result<()> {
        self.network.detach(uid).await?;
        let Some(record) = self.load(uid) else { return Ok(()) };

        for plugin in record.list.plugins.iter().rev() {
            match self.call("DEL", plugin, &record, namespace).await {
                // If ADD never succeeded, DEL is likely to fail too and must not block pod deletion.
                Err(error) if record.result.is_none() => tracing::warn!(uid, "{error:#}"),
                other => {
                    other?;
                }
            }
        }

        std::fs::remove_file(self.file(uid)).context("remove the record of a pod's link")
    }

    async fn call(
        &self,
        command: &str,
        plugin: &Plugin,
        record: &AttachmentRecord,
        namespace: Option<&File>,
    ) -> Result<Value> {
        let namespace = namespace.map(|file| format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()));
        let programs = self.dirs.programs.to_string_lossy();
        let variables = [
            ("CNI_COMMAND", command),
            ("CNI_CONTAINERID", record.uid.as_str()),
            ("CNI_NETNS", namespace.as_deref().unwrap_or_default()),
            ("CNI_IFNAME", pods::INSIDE),
            ("CNI_ARGS", record.arguments.as_str()),
            ("CNI_PATH", &*programs),
        ];

        let input = record.list.input(plugin, &record.offered, record.result.as_ref());
        let output = call::call(&self.dirs.programs.join(&plugin.program), &variables, &input, CALL_TIMEOUT).await;
        output.with_context(|| format!("{command} of the CNI plugin {}", plugin.program))
    }

    fn file(&self, uid: &str) -> PathBuf {
        self.dirs.records.join(format!("{uid}.json"))
    }

    fn load(&self, uid: &str) -> Option<AttachmentRecord> {
        skiff_json::from_slice(&std::fs::read(self.file(uid)).ok()?).ok()
    }

    /// Synced, because plugin state survives a power failure.
    async fn save(&self, record: &AttachmentRecord) -> Result<()> {
        let file = self.file(&record.uid);
        let bytes = skiff_json::to_vec(record)?;
        let write = move || AtomicFile::new(&file, Durability::OldOrNew).write(&bytes);
        tokio::task::spawn_blocking(write).await?.with_context(|| format!("write to {}", self.dirs.records.display()))
    }
}

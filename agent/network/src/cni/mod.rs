//! Pods' links made by CNI plugins, in place of our own.
//!
//! What plugins are told is on record before they hear it, and until they have all taken it back: whenever the agent ends, and whatever becomes of the configuration, each
//! ADD has its DEL.

mod call;
mod list;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use skiff_netlink::route::Rt;
use skiff_netlink::{Cidr, netns};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::config::Wishes;
use crate::network::Network;
use crate::pods;
use list::{List, Plugin};

const CALL_WITHIN: Duration = Duration::from_secs(60);

type Held = Arc<Mutex<Option<File>>>;

pub struct Dirs {
    pub programs: PathBuf,
    /// Read for each new pod: it is often a pod that puts a configuration there.
    pub configurations: PathBuf,
    pub records: PathBuf,
}

/// See the module.
pub struct Plugins {
    network: Network,
    dirs: Dirs,
    ranges: Vec<Cidr>,
    /// By uid, one thing at a time. A pod's namespace is held so that DEL finds it after the pod's last process.
    namespaces: Mutex<BTreeMap<String, Held>>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    uid: String,
    arguments: String,
    list: List,
    offered: Map<String, Value>,
    /// On disk only when all plugins have succeeded.
    result: Option<Value>,
}

impl Plugins {
    /// `ranges`: the node's share of the pods' addresses.
    ///
    /// # Errors
    /// Pods have links of ours, whose addresses the plugins would give out again.
    pub fn new(network: Network, dirs: Dirs, ranges: Vec<Cidr>) -> Result<Plugins> {
        ensure!(
            network.pods().is_empty(),
            "pods of this node have links that no plugin made: drain it before giving --cni-dir"
        );
        std::fs::create_dir_all(&dirs.records).with_context(|| format!("make {}", dirs.records.display()))?;
        Ok(Plugins { network, dirs, ranges, namespaces: Mutex::default() })
    }

    /// As [`Network::attach`], for a pod of this namespace, name and uid. After an error, [`Plugins::detach`] takes back what was made.
    pub async fn attach(&self, [space, name, uid]: [&str; 3], netns: &Path, wishes: Wishes) -> Result<Vec<IpAddr>> {
        let mut held = self.turn(uid).await;
        let namespace = netns::open(netns)?;
        let ips = |record: &Record| list::addresses(record.result.as_ref().unwrap_or(&Value::Null), &self.ranges);
        let record = match self.load(uid) {
            Some(record) if !ips(&record).is_empty() && pods::is_connected(&namespace, &ips(&record))? => {
                *held = Some(namespace);
                record
            }
            _ => {
                self.delete(uid, held.as_ref()).await?;
                let arguments = format!(
                    "IgnoreUnknown=1;K8S_POD_NAMESPACE={space};K8S_POD_NAME={name};K8S_POD_INFRA_CONTAINER_ID={uid};K8S_POD_UID={uid}"
                );
                let (list, offered) =
                    (List::first_in(&self.dirs.configurations)?, list::offered(&wishes, &self.ranges));
                self.add(Record { uid: uid.into(), arguments, list, offered, result: None }, held.insert(namespace))
                    .await?
            }
        };
        ensure!(
            !ips(&record).is_empty(),
            "the CNI plugins gave eth0 no address of the cluster's families: see their ipam"
        );
        let host_ports = if record.list.can("portMappings") { Vec::new() } else { wishes.host_ports };
        self.network.adopt(uid, ips(&record), host_ports).await?;
        Ok(ips(&record))
    }

    /// As [`Network::detach`].
    pub async fn detach(&self, uid: &str) -> Result<()> {
        let mut held = self.turn(uid).await;
        self.delete(uid, held.as_ref()).await?;
        *held = None;
        drop(held);
        self.namespaces.lock().await.retain(|of, turn| of != uid || Arc::strong_count(turn) > 1);
        Ok(())
    }

    async fn turn(&self, uid: &str) -> OwnedMutexGuard<Option<File>> {
        let turn = self.namespaces.lock().await.entry(uid.to_owned()).or_default().clone();
        turn.lock_owned().await
    }

    async fn add(&self, mut record: Record, namespace: &File) -> Result<Record> {
        ensure!(
            !record.offered.contains_key("bandwidth") || record.list.can("bandwidth"),
            "the pod has a limit of bandwidth, and no CNI plugin has that capability: add the plugin bandwidth to the list"
        );
        netns::inside_file(namespace, || {
            let mut rt = Rt::open()?;
            rt.link("lo")?.map_or(Ok(()), |loopback| rt.set_up(loopback.index))
        })??;
        self.save(&record).await?;
        for plugin in &record.list.plugins {
            let result = self.call("ADD", plugin, &record, Some(namespace)).await?;
            ensure!(result.is_object(), "the CNI plugin {} answered ADD with no result", plugin.program);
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
                // A configuration that never worked will not work backwards either, and must not hold its pod for ever.
                Err(error) if record.result.is_none() => tracing::warn!(uid, "{error:#}"),
                other => drop(other?),
            }
        }
        std::fs::remove_file(self.file(uid)).context("remove the record of a pod's link")
    }

    async fn call(&self, verb: &str, plugin: &Plugin, record: &Record, namespace: Option<&File>) -> Result<Value> {
        let namespace = namespace.map(|held| format!("/proc/{}/fd/{}", std::process::id(), held.as_raw_fd()));
        let programs = self.dirs.programs.to_string_lossy();
        let variables = [
            ("CNI_COMMAND", verb),
            ("CNI_CONTAINERID", record.uid.as_str()),
            ("CNI_NETNS", namespace.as_deref().unwrap_or_default()),
            ("CNI_IFNAME", pods::INSIDE),
            ("CNI_ARGS", record.arguments.as_str()),
            ("CNI_PATH", &*programs),
        ];
        let input = record.list.input(plugin, &record.offered, record.result.as_ref());
        let answer = call::call(&self.dirs.programs.join(&plugin.program), &variables, &input, CALL_WITHIN).await;
        answer.with_context(|| format!("{verb} of the CNI plugin {}", plugin.program))
    }

    fn file(&self, uid: &str) -> PathBuf {
        self.dirs.records.join(format!("{uid}.json"))
    }

    fn load(&self, uid: &str) -> Option<Record> {
        serde_json::from_slice(&std::fs::read(self.file(uid)).ok()?).ok()
    }

    /// Synced, because what plugins keep outlives a power cut.
    async fn save(&self, record: &Record) -> Result<()> {
        let (file, bytes) = (self.file(&record.uid), serde_json::to_vec(record)?);
        let write = move || {
            let mut fresh = File::create(file.with_extension("new"))?;
            fresh.write_all(&bytes)?;
            fresh.sync_all()?;
            std::fs::rename(file.with_extension("new"), &file)
        };
        tokio::task::spawn_blocking(write).await?.with_context(|| format!("write to {}", self.dirs.records.display()))
    }
}

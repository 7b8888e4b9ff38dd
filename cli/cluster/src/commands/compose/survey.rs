//! Reads what a deployment has to know about the cluster and this machine.

use super::lineage;
use super::objects::{CLAIM, Objects, PARTS, WORKLOADS, describe, if_permitted, is_workload};
use super::record::StoredRecord;
use anyhow::ensure;
use skiff_compose::inert::Restraint;
use skiff_compose::{HOSTNAME, Place, Settings, copies, lacks_purpose};
use skiff_json::{Value, json};
use skiff_network::Cidr;
use skiff_types::compose::COMPOSE_NAMES;
use skiff_types::meta;
use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};

pub struct Survey {
    /// The project's workloads and their parts.
    pub live: Vec<Value>,
    /// All PVCs of the namespace.
    pub claims: Vec<Value>,
    /// Empty if the user may not list them.
    pub nodes: Vec<Value>,
    /// The node of each PVC that is bound to one. Empty unless a release without records created any.
    claim_nodes: BTreeMap<String, String>,
    pub stored: StoredRecord,
    /// Set if the project is a restored copy.
    pub restraint: Option<Restraint>,
    lacks_namespace: bool,
    /// Whether Pod Security lets the project use paths and ports of the nodes.
    pub allows_host_access: bool,
}

fn namespace(objects: &Objects) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": objects.api.namespace}})
}

pub fn addresses(node: &Value) -> impl Iterator<Item = IpAddr> {
    meta::list_at(node, &["status", "addresses"]).iter().filter_map(|entry| entry["address"].as_str()?.parse().ok())
}

/// The value with which a pod selects this node.
fn hostname(node: &Value) -> String {
    meta::label(node, HOSTNAME).unwrap_or(meta::name(node)).to_owned()
}

/// The name of a PersistentVolume's claim in a namespace, and the only node that can use it.
fn claim_and_node(volume: &Value, namespace: &str) -> Option<(String, String)> {
    let claim = Some(&volume["spec"]["claimRef"]).filter(|claim| claim["namespace"] == namespace)?;
    let term = &volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchExpressions"][0];
    let node =
        term["values"][0].as_str().filter(|_| term["key"] == HOSTNAME && volume["status"]["phase"] == "Bound")?;

    Some((claim["name"].as_str()?.to_owned(), node.to_owned()))
}

impl Survey {
    pub async fn load(objects: &Objects) -> anyhow::Result<Survey> {
        let kinds = [&WORKLOADS[..], &PARTS].concat();
        let claims_path = objects.collection(CLAIM);
        let (live, claims, nodes, restraint, namespace) = tokio::try_join!(
            objects.list(&kinds),
            objects.items(CLAIM, &claims_path),
            objects.in_cluster("Node", ""),
            lineage::restraint(objects),
            // A user with rights in one namespace may not read the namespace itself.
            async { if_permitted(objects.get(&namespace(objects)).await) },
        )?;

        let level =
            namespace.iter().flatten().find_map(|found| meta::label(found, "pod-security.kubernetes.io/enforce"));
        let has_earlier_claims = claims.iter().any(|claim| objects.owns(claim) && lacks_purpose(claim));
        let volumes = if has_earlier_claims { objects.in_cluster("PersistentVolume", "").await? } else { Vec::new() };

        Ok(Survey {
            claim_nodes: volumes.iter().filter_map(|volume| claim_and_node(volume, &objects.api.namespace)).collect(),
            stored: StoredRecord::load(objects, &live).await?,
            lacks_namespace: matches!(namespace, Some(None)),
            allows_host_access: level.is_none_or(|level| level == "privileged"),
            live,
            claims,
            nodes,
            restraint,
        })
    }

    pub async fn ensure_namespace(&self, objects: &Objects) -> anyhow::Result<()> {
        if self.lacks_namespace {
            objects.apply(&namespace(objects), false).await?;
        }
        Ok(())
    }

    /// Whether the project has services or data.
    pub fn is_in_use(&self, objects: &Objects) -> bool {
        let has_folders = self.stored.record.binds.values().any(|bind| bind.place != Place::Copy);
        !self.live.is_empty() || has_folders || self.claims.iter().any(|claim| objects.owns(claim))
    }

    /// The live object with the kind and name of `object`.
    pub fn find(&self, object: &Value) -> Option<&Value> {
        let name = describe(object);
        self.live.iter().chain(&self.claims).find(|live| describe(live) == name)
    }

    /// Nodes of an earlier version ignore the annotations for names and addresses.
    pub fn warn_of_earlier_nodes(&self) {
        let has_registered = |node: &&Value| !meta::str_at(node, &["status", "nodeInfo", "bootID"]).is_empty();
        let mut nodes = self.nodes.iter().filter(has_registered);

        if let Some(node) = nodes.find(|node| meta::annotation(node, COMPOSE_NAMES).is_none()) {
            eprintln!(
                "warning: the node {} runs an earlier release, so for its pods a service's address changes with each \
                 update, and names with dots, ipv4_address, dns, domainname, host-gateway and the names on another \
                 project's network do not work; upgrade every node",
                meta::name(node)
            );
        }
    }

    /// The node that this machine is. A workstation may have the name of a node, but not its boot ID.
    fn own_node(&self) -> Option<&Value> {
        let boot_id = skiff_runtime::boot_id();
        let name = nix::unistd::gethostname().ok()?.to_string_lossy().to_lowercase();
        let same_kernel = || self.nodes.iter().filter(|node| node["status"]["nodeInfo"]["bootID"] == boot_id.trim());
        let has_address = |node: &&Value| addresses(node).any(|ip| UdpSocket::bind((ip, 0)).is_ok());
        same_kernel().find(|node| meta::name(node) == name).or_else(|| same_kernel().find(has_address))
    }

    /// Whether this machine is the node that pods select by this name.
    pub fn is_on_node(&self, name: &str) -> bool {
        self.own_node().is_some_and(|node| hostname(node) == name)
    }

    /// Adds the record and the state of the cluster to the settings of the flags.
    pub fn complete(&self, settings: &mut Settings) -> anyhow::Result<()> {
        let flags = std::mem::replace(&mut settings.record, self.stored.record.clone());
        settings.record.storage_class = flags.storage_class.or(settings.record.storage_class.take());
        let has_no_choices = settings.record.binds.is_empty() && settings.record.anonymous.is_empty();
        let may_predate_records = flags.may_predate_records.unwrap_or(has_no_choices && !self.lacks_namespace);
        settings.record.may_predate_records.get_or_insert(may_predate_records);
        settings.claim_nodes = self.claim_nodes.clone();
        settings.started_at = Some(std::time::SystemTime::now());
        settings.nonce = Some(rand::random());
        settings.salt_seed = Some(rand::random());
        settings.secrets = self.live.iter().filter(|object| object["kind"] == "Secret").cloned().collect();
        settings.restraint = self.restraint.clone();
        settings.own_node = self.own_node().filter(|_| self.allows_host_access).map(hostname);
        if let Some(name) = settings.node.as_mut().filter(|_| !self.nodes.is_empty()) {
            let node = self.nodes.iter().find(|node| meta::name(node) == name || hostname(node) == *name);
            ensure!(node.is_some(), "--node: there is no node {name}; see `skiff get nodes`");
            settings.node = node.map(hostname);
        }

        settings.claims = self.claims.iter().map(|claim| (meta::name(claim).to_owned(), claim.clone())).collect();
        let live_copies = self.live.iter().filter(|object| copies::is_copy(object));
        settings.copies = live_copies.map(|object| copies::base_name(object).to_owned()).collect();

        settings.deployed = self.live.iter().filter(|object| is_workload(object)).cloned().collect();
        for node in &self.nodes {
            let ranges = meta::list_at(node, &["spec", "podCIDRs"]).iter();
            let inner = ranges.filter_map(|range| range.as_str()?.parse::<Cidr>().ok()?.nth(1));
            settings.node_addresses.extend(addresses(node).chain(inner).map(|ip| (ip, hostname(node))));
        }
        Ok(())
    }
}

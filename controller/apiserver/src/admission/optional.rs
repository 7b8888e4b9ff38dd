//! Rules that hold only where the server's options ask for them, with the names that they have for a kube-apiserver: `AlwaysPullImages`, `ExtendedResourceToleration`,
//! `PodNodeSelector`. Source: Kubernetes documentation, "Admission Controllers Reference".

use crate::settings;
use anyhow::Context as _;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use skiff_api::meta;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Those that are always in force here. Who asks for one of them gets what is wanted.
const ALWAYS: [&str; 21] = [
    "CertificateApproval",
    "CertificateSigning",
    "CertificateSubjectRestriction",
    "DefaultIngressClass",
    "DefaultStorageClass",
    "DefaultTolerationSeconds",
    "LimitRanger",
    "MutatingAdmissionPolicy",
    "MutatingAdmissionWebhook",
    "NamespaceLifecycle",
    "NodeRestriction",
    "PersistentVolumeClaimResize",
    "PodSecurity",
    "Priority",
    "ResourceQuota",
    "RuntimeClass",
    "ServiceAccount",
    "StorageObjectInUseProtection",
    "TaintNodesByCondition",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionWebhook",
];
/// Where a pod has its containers.
pub(super) const CONTAINERS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
pub(super) const NODE_SELECTOR: &str = "scheduler.alpha.kubernetes.io/node-selector";
const VERSIONS: [&str; 1] = ["apiserver.config.k8s.io/v1"];

/// What a server is told of such rules.
#[derive(Clone, Debug, Default)]
pub struct AdmissionOptions {
    /// Their names.
    pub plugins: Vec<String>,
    /// An AdmissionConfiguration, YAML or JSON.
    pub configuration: Option<PathBuf>,
}

/// Labels that a node must have.
type Labels = BTreeMap<String, String>;

/// What is in force.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Optional {
    pub(super) pulls_always: bool,
    tolerates_extended: bool,
    /// By namespace what its pods may ask for, and for `clusterDefaultNodeSelector` what they get where their namespace says nothing.
    pub(super) node_selectors: Option<BTreeMap<String, Labels>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AdmissionConfiguration {
    #[serde(default)]
    plugins: Vec<PluginConfiguration>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PluginConfiguration {
    name: String,
    path: Option<PathBuf>,
    configuration: Option<NodeSelectors>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NodeSelectors {
    pod_node_selector_plugin_config: BTreeMap<String, String>,
}

impl Optional {
    /// # Errors
    /// A name is unknown, or the configuration is wrong.
    pub fn load(options: &AdmissionOptions) -> anyhow::Result<Optional> {
        let mut found = Optional::default();
        for name in &options.plugins {
            match name.as_str() {
                "AlwaysPullImages" => found.pulls_always = true,
                "ExtendedResourceToleration" => found.tolerates_extended = true,
                "PodNodeSelector" => found.node_selectors = Some(BTreeMap::new()),
                name if ALWAYS.contains(&name) => {}
                name => anyhow::bail!(
                    "enable-admission-plugins plugin {name:?} is unknown; AlwaysPullImages, ExtendedResourceToleration and PodNodeSelector can be enabled"
                ),
            }
        }
        if let Some(path) = &options.configuration {
            let config: AdmissionConfiguration =
                settings::load(path, |text| settings::parse(text, "AdmissionConfiguration", &VERSIONS))?;
            for plugin in config.plugins {
                let name = plugin.name.clone();
                let selectors = plugin.selectors(path).with_context(|| format!("plugins: {name}"))?;
                if let Some(all) = &mut found.node_selectors {
                    all.extend(selectors);
                }
            }
        }
        Ok(found)
    }

    /// What holds by itself: no other object is needed. `old` is the pod that changes.
    pub(super) fn complete(&self, pod: &mut Value, old: Option<&Value>) {
        if self.pulls_always && brings_image(pod, old) {
            each_container(pod, |container| drop(container.insert("imagePullPolicy".into(), json!("Always"))));
        }
        if self.tolerates_extended {
            tolerate_extended(pod);
        }
    }
}

impl PluginConfiguration {
    /// `from` is the file that names another one.
    fn selectors(self, from: &Path) -> anyhow::Result<BTreeMap<String, Labels>> {
        anyhow::ensure!(self.name == "PodNodeSelector", "only PodNodeSelector takes a configuration here");
        let config = match (self.configuration, self.path) {
            (Some(config), _) => config,
            (None, Some(path)) => {
                let path = from.parent().unwrap_or(Path::new(".")).join(path);
                settings::load(&path, |text| serde_yaml::from_str(text).map_err(|error| error.to_string()))?
            }
            (None, None) => NodeSelectors::default(),
        };
        let read = |(name, text): (String, String)| {
            let labels = labels(&text).map_err(|why| anyhow::anyhow!("{name}: {why}"))?;
            Ok((name, labels))
        };
        config.pod_node_selector_plugin_config.into_iter().map(read).collect()
    }
}

/// Reads `a=b,c=d`.
pub(super) fn labels(text: &str) -> Result<Labels, String> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let one = |part: &str| match part.split('=').collect::<Vec<_>>()[..] {
        [key, value] => Ok((key.trim().to_owned(), value.trim().to_owned())),
        _ => Err(format!("invalid selector: [{part}]")),
    };
    parts.map(one).collect()
}

/// Whether a write brings an image that the pod did not have. Without one there is nothing to pull, and the policy of a pod that is there cannot change.
pub(super) fn brings_image(pod: &Value, old: Option<&Value>) -> bool {
    let images = |pod| -> BTreeSet<&str> {
        let containers = CONTAINERS.iter().flat_map(|list| meta::list_at(pod, &["spec", list]));
        containers.map(|container| meta::str_at(container, &["image"])).collect()
    };
    old.is_none_or(|old| !images(pod).is_subset(&images(old)))
}

fn each_container(pod: &mut Value, mut act: impl FnMut(&mut Map<String, Value>)) {
    for list in CONTAINERS {
        let containers = pod.get_mut("spec").and_then(|spec| spec.get_mut(list)).and_then(Value::as_array_mut);
        containers.into_iter().flatten().filter_map(Value::as_object_mut).for_each(&mut act);
    }
}

/// Nodes with special devices are kept free by taints called as the device; who asks for one may go there.
fn tolerate_extended(pod: &mut Value) {
    let mut wanted = BTreeSet::new();
    for list in ["containers", "initContainers"] {
        for container in meta::list_at(pod, &["spec", list]) {
            let requests = meta::map_at(container, &["resources", "requests"]).into_iter().flatten();
            let is_extended = |name: &&String| {
                name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.")
            };
            wanted.extend(requests.map(|(name, _)| name).filter(is_extended).cloned());
        }
    }
    let mut all = meta::list_at(pod, &["spec", "tolerations"]).to_vec();
    for name in &wanted {
        let toleration = json!({"key": name, "operator": "Exists", "effect": "NoSchedule"});
        if !all.contains(&toleration) {
            all.push(toleration);
        }
    }
    if !wanted.is_empty() {
        pod["spec"]["tolerations"] = Value::Array(all);
    }
}

/// Joins what the namespace demands of nodes and what the pod does.
pub(super) fn select_nodes(
    pod: &Value,
    demanded: &Labels,
    allowed: &Labels,
) -> Result<Map<String, Value>, &'static str> {
    let mut own = meta::map_at(pod, &["spec", "nodeSelector"]).cloned().unwrap_or_default();
    if demanded.iter().any(|(key, value)| own.get(key).is_some_and(|own| own != value)) {
        return Err("pod node label selector conflicts with its namespace node label selector");
    }
    own.extend(demanded.iter().map(|(key, value)| (key.clone(), json!(value))));
    let is_allowed = |(key, value): (&String, &Value)| allowed.get(key).is_some_and(|allowed| value == allowed);
    match allowed.is_empty() || own.iter().all(is_allowed) {
        true => Ok(own),
        false => Err("pod node label selector labels conflict with its namespace whitelist"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_enabled() {
        let check = |plugins: &[&str], expect: Result<(bool, bool, bool), &str>| {
            let plugins = plugins.iter().map(ToString::to_string).collect();
            let found = Optional::load(&AdmissionOptions { plugins, configuration: None });
            let found = found.map(|all| (all.pulls_always, all.tolerates_extended, all.node_selectors.is_some()));
            match expect {
                Ok(expect) => assert_eq!(found.unwrap(), expect),
                Err(part) => assert!(found.unwrap_err().to_string().contains(part)),
            }
        };
        check(&[], Ok((false, false, false)));
        check(&["NodeRestriction", "AlwaysPullImages"], Ok((true, false, false)));
        check(&["ExtendedResourceToleration", "PodNodeSelector"], Ok((false, true, true)));
        check(&["AlwaysDeny"], Err("plugin \"AlwaysDeny\" is unknown"));
    }

    #[test]
    fn a_pod_is_completed() {
        let rules = Optional { pulls_always: true, tolerates_extended: true, node_selectors: None };
        let requests = json!({"cpu": "1", "example.com/gpu": "1", "requests.example.com/x": "1"});
        let mut pod = json!({"spec": {"containers": [{"image": "a:1", "imagePullPolicy": "Never", "resources": {"requests": requests}}]}});
        rules.complete(&mut pod, None);
        let once = pod.clone();
        rules.complete(&mut pod, None);
        assert_eq!(pod, once, "twice");
        assert_eq!(pod["spec"]["containers"][0]["imagePullPolicy"], "Always");
        let expect = json!([{"key": "example.com/gpu", "operator": "Exists", "effect": "NoSchedule"}]);
        assert_eq!(pod["spec"]["tolerations"], expect);
        Optional::default().complete(&mut pod, None);
        assert_eq!(pod, once);
        rules.complete(&mut json!({"spec": 1}), None);
    }

    #[test]
    fn only_new_images_are_pulled_always() {
        let rules = Optional { pulls_always: true, ..Optional::default() };
        let pod = |image: &str| json!({"spec": {"containers": [{"image": image, "imagePullPolicy": "Never"}]}});
        let check = |old: Option<Value>, expect: &str| {
            let mut pod = pod("a:1");
            rules.complete(&mut pod, old.as_ref());
            assert_eq!(pod["spec"]["containers"][0]["imagePullPolicy"], expect, "{old:?}");
        };
        check(None, "Always");
        check(Some(pod("a:1")), "Never");
        check(Some(pod("a:0")), "Always");
        check(Some(json!({"spec": {"initContainers": [{"image": "a:1"}]}})), "Never");
    }

    #[test]
    fn nodes_are_selected_by_both() {
        let check = |own: Value, demanded: &str, allowed: &str, expect: Result<Value, &str>| {
            let pod = json!({"spec": {"nodeSelector": own}});
            let found = select_nodes(&pod, &labels(demanded).unwrap(), &labels(allowed).unwrap());
            assert_eq!(found.map(Value::Object), expect, "{own} {demanded} {allowed}");
        };
        check(json!({"a": "1"}), "b=2", "", Ok(json!({"a": "1", "b": "2"})));
        check(json!({"a": "1"}), "a=1, b=2", "a=1,b=2", Ok(json!({"a": "1", "b": "2"})));
        let conflict = "pod node label selector conflicts with its namespace node label selector";
        check(json!({"a": "1"}), "a=2", "", Err(conflict));
        let barred = "pod node label selector labels conflict with its namespace whitelist";
        check(json!({"a": "1"}), "b=2", "b=2", Err(barred));
        assert_eq!(labels("a"), Err("invalid selector: [a]".into()));
    }
}

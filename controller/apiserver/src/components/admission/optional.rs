//! Opt-in admission plugins, named as in kube-apiserver: `AlwaysPullImages`, `ExtendedResourceToleration` and
//! `PodNodeSelector`. Source: Kubernetes documentation, "Admission Controllers Reference".

use crate::components::config_file;
use anyhow::Context as _;
use serde::Deserialize;
use skiff_json::{Map, Value, json};
use skiff_types::meta;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Plugins that are always enabled. Naming one in the options is accepted and has no effect.
const ALWAYS_ENABLED: [&str; 21] = [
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
/// The container lists of a pod spec.
pub(super) const CONTAINERS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
pub(super) const NODE_SELECTOR: &str = "scheduler.alpha.kubernetes.io/node-selector";
const VERSIONS: [&str; 1] = ["apiserver.config.k8s.io/v1"];

/// Admission plugin options.
#[derive(Clone, Debug, Default)]
pub struct AdmissionOptions {
    /// Names of the plugins to enable.
    pub plugins: Vec<String>,
    /// An AdmissionConfiguration, YAML or JSON.
    pub configuration: Option<PathBuf>,
}

/// Labels that a node must have.
type Labels = BTreeMap<String, String>;

/// The enabled optional plugins.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OptionalPlugins {
    pub(super) pulls_always: bool,
    tolerates_extended: bool,
    /// The allowed selector per namespace. The key `clusterDefaultNodeSelector` holds the default for namespaces
    /// without the annotation.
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

impl OptionalPlugins {
    /// # Errors
    /// A plugin name is unknown, or the configuration is invalid.
    pub fn load(options: &AdmissionOptions) -> anyhow::Result<OptionalPlugins> {
        let mut plugins = OptionalPlugins::default();
        for name in &options.plugins {
            match name.as_str() {
                "AlwaysPullImages" => plugins.pulls_always = true,
                "ExtendedResourceToleration" => plugins.tolerates_extended = true,
                "PodNodeSelector" => plugins.node_selectors = Some(BTreeMap::new()),
                name if ALWAYS_ENABLED.contains(&name) => {}
                name => anyhow::bail!(
                    "enable-admission-plugins plugin {name:?} is unknown; AlwaysPullImages, ExtendedResourceToleration and PodNodeSelector can be enabled"
                ),
            }
        }

        if let Some(path) = &options.configuration {
            let config: AdmissionConfiguration =
                config_file::load(path, |text| config_file::parse(text, "AdmissionConfiguration", &VERSIONS))?;
            for plugin in config.plugins {
                let name = plugin.name.clone();
                let selectors = plugin.selectors(path).with_context(|| format!("plugins: {name}"))?;
                if let Some(known_selectors) = &mut plugins.node_selectors {
                    known_selectors.extend(selectors);
                }
            }
        }

        Ok(plugins)
    }

    /// Applies the mutations that need no other object. `old` is the pod before an update.
    pub(super) fn mutate(&self, pod: &mut Value, old: Option<&Value>) {
        if self.pulls_always && adds_image(pod, old) {
            each_container(pod, |container| drop(container.insert("imagePullPolicy".into(), json!("Always"))));
        }
        if self.tolerates_extended {
            tolerate_extended(pod);
        }
    }
}

impl PluginConfiguration {
    /// `parent_file` is the parent configuration file, against which relative paths are resolved.
    fn selectors(self, parent_file: &Path) -> anyhow::Result<BTreeMap<String, Labels>> {
        anyhow::ensure!(self.name == "PodNodeSelector", "only PodNodeSelector accepts a configuration");

        let config = match (self.configuration, self.path) {
            (Some(config), _) => config,
            (None, Some(path)) => {
                let path = parent_file.parent().unwrap_or(Path::new(".")).join(path);
                config_file::load(&path, |text| skiff_objects::yaml::from_str(text).map_err(|error| error.to_string()))?
            }
            (None, None) => NodeSelectors::default(),
        };

        let parse_selector = |(name, text): (String, String)| {
            let labels = labels(&text).map_err(|reason| anyhow::anyhow!("{name}: {reason}"))?;
            Ok((name, labels))
        };
        config.pod_node_selector_plugin_config.into_iter().map(parse_selector).collect()
    }
}

/// Reads `a=b,c=d`.
pub(super) fn labels(text: &str) -> Result<Labels, String> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let parse_label = |part: &str| match part.split('=').collect::<Vec<_>>()[..] {
        [key, value] => Ok((key.trim().to_owned(), value.trim().to_owned())),
        _ => Err(format!("invalid selector: [{part}]")),
    };
    parts.map(parse_label).collect()
}

/// Whether a write adds an image to the pod. Otherwise there is nothing to pull, and an existing pod's pull policy is
/// immutable.
pub(super) fn adds_image(pod: &Value, old: Option<&Value>) -> bool {
    let images = |pod| -> BTreeSet<&str> {
        let containers = CONTAINERS.iter().flat_map(|list| meta::list_at(pod, &["spec", list]));
        containers.map(|container| meta::str_at(container, &["image"])).collect()
    };
    old.is_none_or(|old| !images(pod).is_subset(&images(old)))
}

fn each_container(pod: &mut Value, mut visit: impl FnMut(&mut Map)) {
    for list in CONTAINERS {
        let containers = pod.get_mut("spec").and_then(|spec| spec.get_mut(list)).and_then(Value::as_array_mut);
        containers.into_iter().flatten().filter_map(Value::as_object_mut).for_each(&mut visit);
    }
}

/// Adds a toleration for each requested extended resource. Nodes with such devices are tainted with the resource's
/// name.
fn tolerate_extended(pod: &mut Value) {
    let mut extended_resources = BTreeSet::new();
    for list in ["containers", "initContainers"] {
        for container in meta::list_at(pod, &["spec", list]) {
            let requests = meta::map_at(container, &["resources", "requests"]).into_iter().flatten();
            let is_extended = |name: &&String| {
                name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.")
            };
            extended_resources.extend(requests.map(|(name, _)| name).filter(is_extended).cloned());
        }
    }

    let mut tolerations = meta::list_at(pod, &["spec", "tolerations"]).to_vec();
    for name in &extended_resources {
        let toleration = json!({"key": name, "operator": "Exists", "effect": "NoSchedule"});
        if !tolerations.contains(&toleration) {
            tolerations.push(toleration);
        }
    }
    if !extended_resources.is_empty() {
        pod["spec"]["tolerations"] = Value::Array(tolerations);
    }
}

/// Merges the namespace's node selector with the pod's.
pub(super) fn select_nodes(pod: &Value, required: &Labels, allowed: &Labels) -> Result<Map, &'static str> {
    let mut pod_selector = meta::map_at(pod, &["spec", "nodeSelector"]).cloned().unwrap_or_default();
    if required.iter().any(|(key, value)| pod_selector.get(key).is_some_and(|pod_value| pod_value != value)) {
        return Err("the pod's nodeSelector contradicts that of its namespace");
    }
    pod_selector.extend(required.iter().map(|(key, value)| (key.clone(), json!(value))));
    let is_allowed = |(key, value): (&String, &Value)| allowed.get(key).is_some_and(|allowed| value == allowed);
    if allowed.is_empty() || pod_selector.iter().all(is_allowed) {
        Ok(pod_selector)
    } else {
        Err("the pod's nodeSelector has labels that its namespace does not allow")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_enabled_plugins() {
        let check = |plugins: &[&str], expected: Result<(bool, bool, bool), &str>| {
            let plugins = plugins.iter().map(ToString::to_string).collect();
            let found = OptionalPlugins::load(&AdmissionOptions { plugins, configuration: None });
            let found = found
                .map(|enabled| (enabled.pulls_always, enabled.tolerates_extended, enabled.node_selectors.is_some()));
            match expected {
                Ok(expected) => assert_eq!(found.unwrap(), expected),
                Err(part) => assert!(found.unwrap_err().to_string().contains(part)),
            }
        };

        check(&[], Ok((false, false, false)));
        check(&["NodeRestriction", "AlwaysPullImages"], Ok((true, false, false)));
        check(&["ExtendedResourceToleration", "PodNodeSelector"], Ok((false, true, true)));
        check(&["AlwaysDeny"], Err("plugin \"AlwaysDeny\" is unknown"));
    }

    #[test]
    fn mutates_pull_policy_and_tolerations() {
        let rules = OptionalPlugins { pulls_always: true, tolerates_extended: true, node_selectors: None };
        let requests = json!({"cpu": "1", "example.com/gpu": "1", "requests.example.com/x": "1"});
        let mut pod = json!({"spec": {"containers": [{"image": "a:1", "imagePullPolicy": "Never", "resources": {"requests": requests}}]}});

        rules.mutate(&mut pod, None);
        let once = pod.clone();
        rules.mutate(&mut pod, None);

        assert_eq!(pod, once, "the mutation is idempotent");
        assert_eq!(pod["spec"]["containers"][0]["imagePullPolicy"], "Always");

        let expected = json!([{"key": "example.com/gpu", "operator": "Exists", "effect": "NoSchedule"}]);
        assert_eq!(pod["spec"]["tolerations"], expected);

        OptionalPlugins::default().mutate(&mut pod, None);
        assert_eq!(pod, once);
        rules.mutate(&mut json!({"spec": 1}), None);
    }

    #[test]
    fn only_new_images_are_pulled_always() {
        let rules = OptionalPlugins { pulls_always: true, ..OptionalPlugins::default() };
        let pod = |image: &str| json!({"spec": {"containers": [{"image": image, "imagePullPolicy": "Never"}]}});

        for (old, expected) in [
            (None, "Always"),
            (Some(pod("a:1")), "Never"),
            (Some(pod("a:0")), "Always"),
            (Some(json!({"spec": {"initContainers": [{"image": "a:1"}]}})), "Never"),
        ] {
            let mut pod = pod("a:1");
            rules.mutate(&mut pod, old.as_ref());
            assert_eq!(pod["spec"]["containers"][0]["imagePullPolicy"], expected, "{old:?}");
        }
    }

    #[test]
    fn merges_pod_and_namespace_node_selectors() {
        let check = |own: Value, required: &str, allowed: &str, expected: Result<Value, &str>| {
            let pod = json!({"spec": {"nodeSelector": own}});
            let found = select_nodes(&pod, &labels(required).unwrap(), &labels(allowed).unwrap());
            assert_eq!(found.map(Value::Object), expected, "{own} {required} {allowed}");
        };

        check(json!({"a": "1"}), "b=2", "", Ok(json!({"a": "1", "b": "2"})));
        check(json!({"a": "1"}), "a=1, b=2", "a=1,b=2", Ok(json!({"a": "1", "b": "2"})));

        let conflict = "the pod's nodeSelector contradicts that of its namespace";
        check(json!({"a": "1"}), "a=2", "", Err(conflict));

        let not_allowed = "the pod's nodeSelector has labels that its namespace does not allow";
        check(json!({"a": "1"}), "b=2", "b=2", Err(not_allowed));
        assert_eq!(labels("a"), Err("invalid selector: [a]".into()));
    }
}

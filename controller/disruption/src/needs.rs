//! The objects without which a pod does not start, although a running pod outlives their deletion.

use k8s_openapi::api::core::v1::{Container, KeyToPath, PodTemplateSpec, Volume};
use skiff_reconcile::moves::Workload;
use skiff_view::{Key, Pod, Resource, View};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NeedKind {
    Secret,
    ConfigMap,
    ServiceAccount,
    PriorityClass,
    RuntimeClass,
}

impl NeedKind {
    pub fn resource(self) -> Resource {
        let (group, plural) = match self {
            NeedKind::Secret => ("", "secrets"),
            NeedKind::ConfigMap => ("", "configmaps"),
            NeedKind::ServiceAccount => ("", "serviceaccounts"),
            NeedKind::PriorityClass => ("scheduling.k8s.io", "priorityclasses"),
            NeedKind::RuntimeClass => ("node.k8s.io", "runtimeclasses"),
        };
        Resource::new(group, "v1", plural)
    }

    pub(crate) fn is_namespaced(self) -> bool {
        !matches!(self, NeedKind::PriorityClass | NeedKind::RuntimeClass)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    pub kind: NeedKind,
    pub object: Key,
    /// A key that the Secret or ConfigMap must have.
    pub entry: Option<String>,
}

impl Need {
    /// False if the view cannot tell.
    pub(crate) fn is_missing(&self, view: &View) -> bool {
        let Some(entry) = &self.entry else { return view.is_absent(&self.kind.resource(), &self.object) };

        let keys = match self.kind {
            NeedKind::Secret => view.secrets.get(&self.object).map(|secret| &secret.keys),
            _ => view.config_maps.get(&self.object).map(|config_map| &config_map.keys),
        };
        keys.is_some_and(|keys| !keys.contains(entry))
    }
}

impl std::fmt::Display for Need {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(entry) = &self.entry {
            write!(f, "the key {entry} of ")?;
        }
        write!(f, "the {:?} {}", self.kind, self.object.name)
    }
}

/// The template from which the pod's controller would replace it.
pub(crate) fn template_of(view: &View, pod: &Pod) -> Option<PodTemplateSpec> {
    let owner = pod.identity.controller()?;
    let key = Key::new(&pod.identity.key.namespace, &owner.name);

    match &*owner.kind {
        "DaemonSet" => Some(view.daemon_sets.get(&key)?.spec.as_ref()?.template.clone()),
        "Job" => Some(view.jobs.get(&key)?.read().spec?.template),
        _ => Workload::of(view, pod).map(|workload| workload.template),
    }
}

/// The needs of a pod's replacement. A client adds them to its view before it computes a cost.
pub fn needs_of_pod(view: &View, pod: &Pod) -> BTreeSet<Need> {
    let namespace = &pod.identity.key.namespace;
    template_of(view, pod).map(|template| needs_of_template(namespace, &template)).unwrap_or_default()
}

/// Optional references are left out. So are pull secrets, since a pull may succeed without them.
pub fn needs_of_template(namespace: &str, template: &PodTemplateSpec) -> BTreeSet<Need> {
    let mut needs = Needs { namespace, found: BTreeSet::new() };
    let Some(spec) = &template.spec else { return needs.found };

    for (kind, name) in [
        (NeedKind::ServiceAccount, &spec.service_account_name),
        (NeedKind::PriorityClass, &spec.priority_class_name),
        (NeedKind::RuntimeClass, &spec.runtime_class_name),
    ] {
        needs.add(kind, name.as_deref().unwrap_or_default(), None, &[]);
    }

    let mut mounted = BTreeSet::new();
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        needs.add_variables(container);
        mounted.extend(container.volume_mounts.iter().flatten().map(|mount| &mount.name));
    }

    for volume in spec.volumes.iter().flatten().filter(|volume| mounted.contains(&volume.name)) {
        needs.add_volume(volume);
    }
    needs.found
}

struct Needs<'a> {
    namespace: &'a str,
    found: BTreeSet<Need>,
}

impl Needs<'_> {
    fn add(&mut self, kind: NeedKind, name: &str, optional: Option<bool>, entries: &[&str]) {
        if name.is_empty() || optional == Some(true) {
            return;
        }

        let object = Key::new(if kind.is_namespaced() { self.namespace } else { "" }, name);
        for entry in entries {
            self.found.insert(Need { kind, object: object.clone(), entry: Some(entry.to_string()) });
        }
        self.found.insert(Need { kind, object, entry: None });
    }

    fn add_variables(&mut self, container: &Container) {
        for source in container.env_from.iter().flatten() {
            if let Some(secret) = &source.secret_ref {
                self.add(NeedKind::Secret, &secret.name, secret.optional, &[]);
            }
            if let Some(map) = &source.config_map_ref {
                self.add(NeedKind::ConfigMap, &map.name, map.optional, &[]);
            }
        }

        for source in container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()) {
            if let Some(secret) = &source.secret_key_ref {
                self.add(NeedKind::Secret, &secret.name, secret.optional, &[&secret.key]);
            }
            if let Some(map) = &source.config_map_key_ref {
                self.add(NeedKind::ConfigMap, &map.name, map.optional, &[&map.key]);
            }
        }
    }

    fn add_volume(&mut self, volume: &Volume) {
        if let Some(secret) = &volume.secret {
            let name = secret.secret_name.as_deref().unwrap_or_default();
            self.add(NeedKind::Secret, name, secret.optional, &keys(&secret.items));
        }
        if let Some(map) = &volume.config_map {
            self.add(NeedKind::ConfigMap, &map.name, map.optional, &keys(&map.items));
        }

        for source in volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten()) {
            if let Some(secret) = &source.secret {
                self.add(NeedKind::Secret, &secret.name, secret.optional, &keys(&secret.items));
            }
            if let Some(map) = &source.config_map {
                self.add(NeedKind::ConfigMap, &map.name, map.optional, &keys(&map.items));
            }
        }
    }
}

fn keys(items: &Option<Vec<KeyToPath>>) -> Vec<&str> {
    items.iter().flatten().map(|item| item.key.as_str()).collect()
}

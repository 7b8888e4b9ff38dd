//! The settings and the result of a conversion, and the state that its parts share.

use crate::fields::Fields;
use crate::load::Project;
use crate::names::{PROJECT_LABEL, selector};
use anyhow::ensure;
use skiff_json::{Value, json};
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub namespace: String,
    /// The services to convert, with their dependencies. Empty means all of the active profiles.
    pub services: Vec<String>,
    pub profiles: Vec<String>,
    /// The node that has the paths of bind mounts.
    pub node: Option<String>,
    /// The node that this machine is. It stands in for `node` where a copy of the files would not do.
    pub own_node: Option<String>,
    /// The size that each new PVC requests.
    pub volume_size: String,
}

#[derive(Debug, Default)]
pub struct Conversion {
    /// The namespace, PVCs and NetworkPolicies.
    pub shared: Vec<Value>,
    /// Each service follows those that it depends on.
    pub services: Vec<Service>,
    /// The label values of all services in the files, converted or not.
    pub defined: Vec<String>,
    pub warnings: Vec<String>,
    /// What the manifests need but do not have. They can be printed, but would not run correctly.
    pub missing: Vec<String>,
}

#[derive(Debug, Default)]
pub struct Service {
    /// The value of the service label, and the workload's name.
    pub name: String,
    /// The workload is last.
    pub objects: Vec<Value>,
    pub depends_on: Vec<(String, Condition)>,
    pub build: Option<Build>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Condition {
    Started,
    Healthy,
    Completed,
}

#[derive(Debug, PartialEq)]
pub struct Build {
    pub image: String,
    pub context: PathBuf,
    /// Flags for `skiff build`.
    pub flags: Vec<String>,
}

/// The project's top-level definitions, and the result so far.
pub struct Context<'p> {
    pub project: &'p Project,
    pub settings: &'p Settings,
    /// By section (`volumes`, `networks`, `secrets`, `configs`) and name.
    pub definitions: BTreeMap<&'static str, BTreeMap<String, Fields>>,
    pub result: Conversion,
}

/// One service while it is converted.
#[derive(Default)]
pub struct Draft {
    /// The keys that are left.
    pub fields: Fields,
    pub service: Service,
    /// The pod's metadata, its spec, and its only container.
    pub metadata: Value,
    pub pod: Value,
    pub container: Value,
}

/// Appends to a list, which is created if necessary.
pub fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) if items.contains(&item) => {}
        Value::Array(items) => items.push(item),
        _ => *list = json!([item]),
    }
}

impl Context<'_> {
    pub fn warn(&mut self, message: String) {
        if !self.result.warnings.contains(&message) {
            self.result.warnings.push(message);
        }
    }

    /// A copy of the top-level definition that the key at `path` refers to.
    pub fn definition(&self, section: &str, name: &str, path: &str) -> anyhow::Result<Fields> {
        let found = self.definitions[section].get(name).cloned();
        found.ok_or_else(|| anyhow::anyhow!("{path}: {name:?} is not defined; add it to the top-level `{section}:`"))
    }

    /// An object of the project, or of one of its services, with the fields of `content`.
    pub fn object(&self, kind: &str, name: &str, service: Option<&str>, content: Value) -> Value {
        let version = match kind {
            "Deployment" | "DaemonSet" => "apps/v1",
            "Job" => "batch/v1",
            "NetworkPolicy" => "networking.k8s.io/v1",
            _ => "v1",
        };
        let project = &self.project.name;
        let labels = service.map_or_else(|| json!({PROJECT_LABEL: project}), |service| selector(project, service));
        let metadata = json!({"name": name, "namespace": self.settings.namespace, "labels": labels});
        let mut object = json!({"apiVersion": version, "kind": kind, "metadata": metadata});
        for (key, value) in content.as_object().into_iter().flatten() {
            object[key] = value.clone();
        }
        object
    }

    /// Adds an object that several services may use.
    pub fn share(&mut self, object: Value) {
        if !self.result.shared.contains(&object) {
            self.result.shared.push(object);
        }
    }
}

impl Conversion {
    pub fn objects(&self) -> impl Iterator<Item = &Value> {
        self.shared.iter().chain(self.services.iter().flat_map(|service| &service.objects))
    }

    pub(crate) fn check_names(&self) -> anyhow::Result<()> {
        let mut seen = std::collections::BTreeSet::new();
        for object in self.objects() {
            let name = format!("{} {}", object["kind"].as_str().unwrap_or_default(), object["metadata"]["name"]);
            ensure!(seen.insert(name.clone()), "two names in the file both become the {name}; rename one of them");
        }
        Ok(())
    }
}

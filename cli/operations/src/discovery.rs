//! API discovery for the CLI: loads aggregated discovery in two requests and resolves resource names and aliases.

use crate::connection::encode;
use anyhow::{anyhow, bail};
use skiff_client::{Api, Collection};
use skiff_json::Value;

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// A resource from API discovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resource {
    pub group: String,
    pub version: String,
    pub plural: String,
    pub singular: String,
    pub kind: String,
    pub namespaced: bool,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
    pub verbs: Vec<String>,
}

impl Resource {
    pub fn api_version(&self) -> String {
        skiff_objects::api_version::api_version(&self.group, &self.version)
    }

    /// Returns the qualified name used in output, such as `deployment.apps`.
    pub fn qualified(&self) -> String {
        let kind = self.kind.to_lowercase();
        if self.group.is_empty() { kind } else { format!("{kind}.{}", self.group) }
    }

    /// `namespace` is `None` for all namespaces.
    pub fn objects(&self, api: &Api, namespace: Option<&str>) -> Collection<Value> {
        api.collection_at(self.path(namespace, ""))
    }

    /// The path of the collection (`name` empty) or of an object.
    pub fn path(&self, namespace: Option<&str>, name: &str) -> String {
        let namespace = if self.namespaced { namespace.unwrap_or_default() } else { "" };
        let path = skiff_client::path::collection(&self.api_version(), &self.plural, namespace);
        if name.is_empty() { path } else { format!("{path}/{}", encode(name)) }
    }
}

/// All served resources, with the core group first.
#[derive(Clone, Debug, Default)]
pub struct Discovery {
    resources: Vec<Resource>,
}

fn texts(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().filter_map(|item| item.as_str().map(String::from)).collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn read(document: &Value) -> Vec<Resource> {
    let mut resources = Vec::new();
    for group in document["items"].as_array().into_iter().flatten() {
        for version in group["versions"].as_array().into_iter().flatten() {
            for resource in version["resources"].as_array().into_iter().flatten() {
                resources.push(Resource {
                    group: text(&group["metadata"]["name"]),
                    version: text(&version["version"]),
                    plural: text(&resource["resource"]),
                    singular: text(&resource["singularResource"]),
                    kind: text(&resource["responseKind"]["kind"]),
                    namespaced: resource["scope"] == "Namespaced",
                    short_names: texts(&resource["shortNames"]),
                    categories: texts(&resource["categories"]),
                    verbs: texts(&resource["verbs"]),
                });
            }
        }
    }
    resources
}

impl Discovery {
    pub async fn load(api: &Api) -> anyhow::Result<Discovery> {
        let (core, groups) = tokio::join!(api.get_as("/api", AGGREGATED), api.get_as("/apis", AGGREGATED));
        let mut resources = read(&core?);
        resources.extend(read(&groups?));
        Ok(Discovery { resources })
    }

    /// Every version of every resource, with a group's preferred version first.
    pub fn resources(&self) -> &[Resource] {
        &self.resources
    }

    /// Adds the kinds of a CRD that may not exist yet.
    pub fn add_definition(&mut self, definition: &Value) {
        let spec = &definition["spec"];
        let served = spec["versions"].as_array().into_iter().flatten().filter(|version| version["served"] == true);
        self.resources.extend(served.map(|version| Resource {
            group: text(&spec["group"]),
            version: text(&version["name"]),
            plural: text(&spec["names"]["plural"]),
            kind: text(&spec["names"]["kind"]),
            namespaced: spec["scope"] == "Namespaced",
            ..Resource::default()
        }));
    }

    /// Resolves `pods`, `pod`, `po`, `Pod`, `deployments.apps` or `deployments.v1.apps`. The core group takes
    /// precedence.
    pub fn find(&self, input: &str) -> anyhow::Result<&Resource> {
        let lower = input.to_lowercase();
        let (name, qualifier) = lower.split_once('.').unwrap_or((&lower, ""));

        let is_match = |resource: &&Resource| {
            let versioned = if resource.group.is_empty() {
                resource.version.clone()
            } else {
                format!("{}.{}", resource.version, resource.group)
            };
            let has_name = resource.plural == name
                || resource.singular == name
                || resource.kind.to_lowercase() == name
                || resource.short_names.iter().any(|short_name| short_name == name);
            has_name && (qualifier.is_empty() || resource.group == qualifier || versioned == qualifier)
        };

        let resource = self.resources.iter().find(is_match);
        resource.ok_or_else(|| anyhow!("the server doesn't have a resource type {input:?}"))
    }

    /// Resolves an argument to one resource, or to all resources of a category such as `all`.
    pub fn kinds(&self, input: &str) -> anyhow::Result<Vec<&Resource>> {
        let in_category: Vec<&Resource> = self
            .resources
            .iter()
            .filter(|resource| resource.categories.iter().any(|category| category == input))
            .collect();
        if in_category.is_empty() { Ok(vec![self.find(input)?]) } else { Ok(in_category) }
    }

    /// The kind of a document.
    pub fn of_object(&self, object: &Value) -> anyhow::Result<&Resource> {
        let version = text(&object["apiVersion"]);
        let kind = text(&object["kind"]);
        if version.is_empty() || kind.is_empty() {
            let missing = if version.is_empty() { "apiVersion" } else { "kind" };
            bail!("{missing} is not set");
        }

        let exact_match =
            self.resources.iter().find(|resource| resource.kind == kind && resource.api_version() == version);
        exact_match.ok_or_else(|| {
            let similar = self.resources.iter().find(|resource| resource.kind.eq_ignore_ascii_case(&kind));
            let hint = similar.map(|resource| {
                format!(" (did you mean kind {:?} in version {:?}?)", resource.kind, resource.api_version())
            });
            anyhow!("no matches for kind {kind:?} in version {version:?}{}", hint.unwrap_or_default())
        })
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use skiff_json::json;

    pub fn sample() -> Discovery {
        let resource = |plural: &str, kind: &str, short: &str, scope: &str, category: &str| {
            json!({"resource": plural, "singularResource": kind.to_lowercase(), "responseKind": {"kind": kind},
                "scope": scope, "shortNames": [short], "categories": [category], "verbs": ["get", "list"]})
        };
        let core = json!({"items": [{"metadata": {}, "versions": [{"version": "v1", "resources": [
            resource("pods", "Pod", "po", "Namespaced", "all"),
            resource("nodes", "Node", "no", "Cluster", "-")]}]}]});
        let groups = json!({"items": [{"metadata": {"name": "apps"}, "versions": [{"version": "v1", "resources": [
            resource("deployments", "Deployment", "deploy", "Namespaced", "all")]}]}]});
        let mut resources = read(&core);
        resources.extend(read(&groups));
        Discovery { resources }
    }

    #[test]
    fn resolves_names_and_paths() {
        let all = sample();
        let check = |word: &str, expect: Option<&str>| {
            assert_eq!(all.find(word).ok().map(|r| r.path(Some("shop"), "x")).as_deref(), expect, "{word}");
        };
        for word in ["po", "pod", "pods", "Pod", "pods.v1"] {
            check(word, Some("/api/v1/namespaces/shop/pods/x"));
        }
        for word in ["deploy", "deployments.apps", "deployment.v1.apps"] {
            check(word, Some("/apis/apps/v1/namespaces/shop/deployments/x"));
        }
        check("node", Some("/api/v1/nodes/x"));
        check("deployments.batch", None);
        check("ships", None);
        assert_eq!(all.kinds("all").unwrap().len(), 2);
    }

    #[test]
    fn kinds_of_documents() {
        let all = sample();
        let check = |object: Value, expect: &str| {
            let found = all.of_object(&object).map_or_else(|e| e.to_string(), Resource::qualified);
            assert_eq!(found, expect);
        };
        check(json!({"apiVersion": "apps/v1", "kind": "Deployment"}), "deployment.apps");
        check(json!({"kind": "Pod"}), "apiVersion is not set");
        check(
            json!({"apiVersion": "v1", "kind": "deployment"}),
            "no matches for kind \"deployment\" in version \"v1\" (did you mean kind \"Deployment\" in version \"apps/v1\"?)",
        );
        check(json!({"apiVersion": "v1", "kind": "Ship"}), "no matches for kind \"Ship\" in version \"v1\"");
    }
}

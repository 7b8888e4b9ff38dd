//! Summarizes the services of a release, so that two releases can be compared without their Secrets.

use crate::cluster::object::Object as _;
use crate::cluster::pod_spec::{ServiceSpec as _, image_of};
use crate::cluster::workload::Workload;
use serde::{Deserialize, Serialize};
use skiff_compose::pins::without_digest;
use skiff_compose::{HASH_ANNOTATION, addresses, copies, hash, variables_secret};
use skiff_compose_proto::annotations::{IMAGE_IDS, KEEP_FILES};
use skiff_json::{Value, json};
use skiff_types::meta;
use skiff_types::meta::value_of;
use std::collections::{BTreeMap, BTreeSet};

pub type Services = BTreeMap<String, Service>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    /// By container. The servers keep each image whose digest stands here.
    pub images: BTreeMap<String, Image>,
    pub replicas: Option<u64>,
    /// A hash of the containers' `environment`.
    pub variables: String,
    /// A hash of its env files, secrets, configs and copied files.
    pub files: String,
    /// A hash of its workload, which also covers the fields above.
    pub settings: String,
    /// A hash of its Services, Ingresses and NetworkPolicies.
    pub network: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Image {
    /// With the digest, if that is known.
    pub reference: String,
    pub id: Option<String>,
}

impl Image {
    /// `ids` is the pod's annotation with the ID of each container's image.
    pub fn of(ids: Option<&str>, container: &str, reference: &str) -> Image {
        let ids = ids.unwrap_or_default();
        Image { reference: reference.to_owned(), id: value_of(ids, container).map(str::to_owned) }
    }

    /// Whether both are the same build under the same tag, pinned or not.
    pub fn is_same_as(&self, other: &Image) -> bool {
        self.id == other.id && without_digest(&self.reference) == without_digest(&other.reference)
    }
}

/// The hash that the conversion has put on an object, which neither a pin nor the API server's defaults change.
pub fn content_hash(object: &Value) -> &str {
    meta::annotation(object, HASH_ANNOTATION).unwrap_or_default()
}

pub fn summarize(objects: &[Value]) -> Services {
    let workloads = objects.iter().filter_map(Workload::read);
    workloads.map(|workload| (workload.service().to_owned(), summarize_service(&workload, objects))).collect()
}

fn summarize_service(workload: &Workload, objects: &[Value]) -> Service {
    let parts = objects.iter().filter(|object| object.service() == workload.service() && !object.is_workload());
    let (files, mut network): (Vec<_>, Vec<_>) = parts.partition(|part| copies::is_copy(part));
    // This annotation follows the pod's settings.
    network.retain(|part| meta::annotation(part, KEEP_FILES).is_none());
    network.retain(|part| !addresses::is_implied(part));

    let hash_all = |parts: Vec<&Value>| {
        let entries = parts.into_iter().map(|part| (meta::kind(part), copies::base_name(part), content_hash(part)));
        hash(json!(entries.collect::<BTreeSet<_>>()).to_string())
    };

    let holds_variables =
        |part: &&Value| workload.specs().any(|spec| variables_secret(&spec.name) == copies::base_name(part));
    let (stored, files): (Vec<_>, Vec<_>) = files.into_iter().partition(holds_variables);

    let mut images = BTreeMap::new();
    let mut variables: Vec<_> = stored.iter().map(|secret| [copies::base_name(secret), content_hash(secret)]).collect();
    variables.sort_unstable();
    for container in workload.specs() {
        let image = Image::of(workload.pod_annotation(IMAGE_IDS), &container.name, image_of(container));
        images.insert(container.name.clone(), image);

        let entries = container.env.iter().flatten();
        variables.extend(entries.map(|entry| [entry.name.as_str(), entry.value.as_deref().unwrap_or_default()]));
    }

    Service {
        images,
        replicas: workload.replicas,
        variables: hash(json!(variables).to_string()),
        files: hash_all(files),
        settings: content_hash(workload.json()).to_owned(),
        network: hash_all(network),
    }
}

/// One entry for each service that differs, such as `web: image, variables`.
pub fn describe_changes(before: &Services, after: &Services) -> Vec<String> {
    let mut changes = Vec::new();
    for name in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
        let aspects = match (before.get(name), after.get(name)) {
            (Some(old), Some(new)) => changed_aspects(old, new),
            (Some(_), None) => vec!["removed"],
            (None, _) => vec!["added"],
        };
        if !aspects.is_empty() {
            changes.push(format!("{name}: {}", aspects.join(", ")));
        }
    }
    changes
}

fn changed_aspects(old: &Service, new: &Service) -> Vec<&'static str> {
    let has_new_image =
        |(name, image): (&String, &Image)| old.images.get(name).is_none_or(|old| !old.is_same_as(image));
    let pod_aspects = [
        ("image", new.images.iter().any(has_new_image)),
        ("variables", old.variables != new.variables),
        ("files", old.files != new.files),
        // Replicas that were set by hand are no release.
        ("replicas", old.replicas != new.replicas && old.settings != new.settings),
    ];

    let mut aspects: Vec<_> = pod_aspects.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name).collect();
    if aspects.is_empty() && old.settings != new.settings {
        aspects.push("settings");
    }
    if old.network != new.network {
        aspects.push("network");
    }
    aspects
}

#[cfg(test)]
mod tests {
    use super::*;

    fn project(edit: &str) -> Services {
        let version = |aspect: &str| if edit == aspect { "2" } else { "1" };
        let metadata = |hash: &str| json!({"name": "web", "labels": {skiff_compose::SERVICE_LABEL: "web"}, "annotations": {HASH_ANNOTATION: hash}});

        let image = if edit == "pin" { "web:1@sha256:1" } else { "web:1" };
        let container = json!({"name": "web", "image": image, "env": [{"name": "A", "value": version("variable")}]});
        let ids = format!("web={}", version("build"));
        let pod = json!({"metadata": {"annotations": {IMAGE_IDS: ids}}, "spec": {"containers": [container]}});
        let settings = ["build", "variable", "command"].map(version).concat();

        summarize(&[
            json!({"kind": "Secret", "metadata": metadata(version("secret"))}),
            json!({"kind": "Service", "metadata": metadata(version("port"))}),
            json!({"kind": "Deployment", "metadata": metadata(&settings), "spec": {"template": pod}}),
        ])
    }

    #[test]
    fn a_change_names_the_service_and_what_differs() {
        for (edit, expected) in [
            ("pin", ""),
            ("build", "web: image"),
            ("variable", "web: variables"),
            ("secret", "web: files"),
            ("command", "web: settings"),
            ("port", "web: network"),
        ] {
            assert_eq!(describe_changes(&project(""), &project(edit)).concat(), expected, "{edit}");
        }

        assert_eq!(describe_changes(&Services::new(), &project("")), ["web: added"]);
        assert_eq!(describe_changes(&project(""), &Services::new()), ["web: removed"]);
    }
}

//! Reads static pod manifests from a directory. If a file becomes invalid, its previous pod keeps running.
//!
//! Source: Kubernetes documentation, "Create static Pods".

use crate::pods::mirror::static_uid;
use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::core::v1::Pod;
use skiff_api::{defaults, kinds, validate};
use skiff_json::{Value, json};
use skiff_objects::reads;
use skiff_pods::{Key, ObjectMap};
use skiff_types::meta;
use skiff_types::read::Decode as _;
use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Larger than the API would accept.
const BYTES_MAX: u64 = 3 << 20;

#[derive(Default)]
struct ManifestFile {
    text: Option<Vec<u8>>,
    /// The pod from the file's last valid content.
    pod: Option<(Key, Arc<Pod>)>,
    error: Option<String>,
}

#[derive(Default)]
pub struct ManifestFiles(BTreeMap<PathBuf, ManifestFile>);

impl ManifestFiles {
    /// Rescans the directories and returns the current pods and any problems.
    pub fn scan(&mut self, dirs: &[PathBuf], node: &str) -> (ObjectMap<Pod>, Vec<String>) {
        let mut pods = ObjectMap::default();
        let mut problems = Vec::new();
        for dir in dirs {
            match list(dir) {
                Ok(paths) => {
                    self.0.retain(|path, _| path.parent() != Some(dir) || paths.contains(path));
                    for path in paths {
                        self.0.entry(path.clone()).or_default().read(&path, node);
                    }
                }
                Err(error) => problems.push(format!("listing the static pods in {}: {error}", dir.display())),
            }
        }

        for (path, file) in &self.0 {
            let mut add_problem =
                |reason: &str| problems.push(format!("{} is not a valid static pod: {reason}", path.display()));
            if let Some(reason) = &file.error {
                add_problem(reason);
            }
            match &file.pod {
                Some((key, _)) if pods.get(key).is_some() => add_problem("an earlier file defines a pod of that name"),
                Some((key, pod)) => pods.insert(key.clone(), pod.clone()),
                None => {}
            }
        }
        (pods, problems)
    }
}

/// Lists manifests, skipping dotfiles such as editor swap files.
fn list(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => entries?.collect::<Result<_, _>>()?,
    };
    let visible = entries.iter().filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    Ok(visible.map(|entry| entry.path()).filter(|path| path.is_file()).collect())
}

impl ManifestFile {
    fn read(&mut self, path: &Path, node: &str) {
        let mut text = Vec::new();
        if let Err(error) = std::fs::File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut text)) {
            self.text = None;
            self.error = Some(error.to_string());
        } else if self.text.as_ref() != Some(&text) {
            match pod(&text, node) {
                Ok(pod) => {
                    self.pod = Some(pod);
                    self.error = None;
                }
                Err(error) => self.error = Some(format!("{error:#}")),
            }
            self.text = Some(text);
        }
    }
}

/// Parses a manifest, with the API's defaulting and validation.
fn pod(text: &[u8], node: &str) -> anyhow::Result<(Key, Arc<Pod>)> {
    ensure!((text.len() as u64) < BYTES_MAX, "it is too large");

    // The parser's later lines quote the file, which must not leak into events.
    let manifest: Value = skiff_objects::yaml::from_str(str::from_utf8(text)?)
        .map_err(|error| anyhow::anyhow!("{}", error.to_string().lines().next().unwrap_or_default()))?;
    ensure!(
        meta::api_version(&manifest) == "v1" && meta::kind(&manifest) == "Pod" && manifest["spec"].is_object(),
        "it must contain one v1 Pod with a spec"
    );

    let kind = kinds::by_resource("", "v1", "pods").context("the Pod kind is not registered")?;
    let schema = kind.schema().context("pods have no schema")?;
    if let Some(error) = schema.type_error(&manifest) {
        bail!("{error}");
    }
    if let Some(unknown) = schema.unknown_fields(&manifest).first() {
        bail!("{unknown}");
    }

    let namespace = Some(meta::namespace(&manifest)).filter(|name| !name.is_empty()).unwrap_or("default");
    let name = format!("{}-{node}", meta::name(&manifest));
    let uid = static_uid(namespace, &name, &manifest.to_string());
    let declared = &manifest["metadata"];
    let metadata = json!({"namespace": namespace, "name": name, "uid": uid, "labels": declared["labels"], "annotations": declared["annotations"]});
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": manifest["spec"]});

    schema.normalize(&mut pod);
    meta::set_annotation(&mut pod, "kubernetes.io/config.source", "file");
    meta::set_annotation(&mut pod, "kubernetes.io/config.hash", &uid);
    pod["spec"]["nodeName"] = node.into();
    // Evicting the mirror would not stop the pod.
    pod["spec"]["tolerations"] = json!([{"operator": "Exists", "effect": "NoExecute"}]);
    defaults::apply_defaults(&kind, &mut pod);

    if let Some(error) = validate::create(&kind, &pod).first() {
        bail!("{error}");
    }
    if let Some((resource, name)) = reads::of_pod(&pod).first() {
        bail!("it references {resource}/{name}, but static pods cannot use API objects");
    }
    Ok(((namespace.into(), name), Arc::new(Pod::decode_exact(pod.to_string().as_bytes())?)))
}

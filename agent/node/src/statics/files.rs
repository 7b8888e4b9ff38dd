//! From a directory to static pods. A file that cannot be read changes nothing: the pod that it meant before goes on.
//!
//! Source: Kubernetes documentation, "Create static Pods".

use crate::mirror::static_uid;
use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use skiff_api::{defaults, kinds, meta, reads, validate};
use skiff_pods::{Key, Objects};
use skiff_types::read::Decode as _;
use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// More than the API would take.
const BYTES_MAX: u64 = 3 << 20;

#[derive(Default)]
struct File {
    text: Option<Vec<u8>>,
    /// What it meant when it last meant something.
    pod: Option<(Key, Arc<Pod>)>,
    complaint: Option<String>,
}

#[derive(Default)]
pub struct Files(BTreeMap<PathBuf, File>);

impl Files {
    /// The pods that there are now, and what is wrong.
    pub fn look(&mut self, dir: &Path, node: &str) -> (Objects<Pod>, Vec<String>) {
        let (mut pods, mut complaints) = (Objects::default(), Vec::new());
        match list(dir) {
            Ok(paths) => {
                self.0.retain(|path, _| paths.contains(path));
                paths.into_iter().for_each(|path| self.0.entry(path.clone()).or_default().read(&path, node));
            }
            Err(error) => complaints.push(format!("listing the static pods in {}: {error}", dir.display())),
        }
        for (path, file) in &self.0 {
            let mut complain =
                |why: &str| complaints.push(format!("{} is not taken as a static pod: {why}", path.display()));
            file.complaint.iter().for_each(|why| complain(why));
            match &file.pod {
                Some((key, _)) if pods.get(key).is_some() => complain("a file before it has a pod of that name"),
                Some((key, pod)) => pods.insert(key.clone(), pod.clone()),
                None => {}
            }
        }
        (pods, complaints)
    }
}

/// Files whose names begin with a dot are an editor's.
fn list(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => entries?.collect::<Result<_, _>>()?,
    };
    let shown = entries.iter().filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    Ok(shown.map(|entry| entry.path()).filter(|path| path.is_file()).collect())
}

impl File {
    fn read(&mut self, path: &Path, node: &str) {
        let mut text = Vec::new();
        if let Err(error) = std::fs::File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut text)) {
            (self.text, self.complaint) = (None, Some(error.to_string()));
        } else if self.text.as_ref() != Some(&text) {
            match pod(&text, node) {
                Ok(pod) => (self.pod, self.complaint) = (Some(pod), None),
                Err(error) => self.complaint = Some(format!("{error:#}")),
            }
            self.text = Some(text);
        }
    }
}

/// Defaulted and checked as the API would.
fn pod(text: &[u8], node: &str) -> anyhow::Result<(Key, Arc<Pod>)> {
    ensure!((text.len() as u64) < BYTES_MAX, "it is too large");
    // The parser's further lines quote the file, which is not for everybody who reads events.
    let written: Value = serde_yaml::from_str(str::from_utf8(text)?)
        .map_err(|error| anyhow::anyhow!("{}", error.to_string().lines().next().unwrap_or_default()))?;
    ensure!(
        meta::api_version(&written) == "v1" && meta::kind(&written) == "Pod" && written["spec"].is_object(),
        "it must hold one Pod of v1, with a spec"
    );
    let kind = kinds::by_resource("", "v1", "pods").context("pods are not known")?;
    let schema = kind.schema().context("pods have no schema")?;
    if let Some(error) = schema.type_error(&written) {
        bail!("{error}");
    }
    if let Some(unknown) = schema.unknown_fields(&written).first() {
        bail!("{unknown}");
    }
    let namespace = Some(meta::namespace(&written)).filter(|name| !name.is_empty()).unwrap_or("default");
    let name = format!("{}-{node}", meta::name(&written));
    let uid = static_uid(namespace, &name, &written.to_string());
    let own = &written["metadata"];
    let metadata = json!({"namespace": namespace, "name": name, "uid": uid, "labels": own["labels"], "annotations": own["annotations"]});
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": written["spec"]});
    schema.normalize(&mut pod);
    meta::set_annotation(&mut pod, "kubernetes.io/config.source", "file");
    meta::set_annotation(&mut pod, "kubernetes.io/config.hash", &uid);
    pod["spec"]["nodeName"] = node.into();
    // To evict its mirror would end nothing.
    pod["spec"]["tolerations"] = json!([{"operator": "Exists", "effect": "NoExecute"}]);
    defaults::apply_defaults(&kind, &mut pod);
    if let Some(error) = validate::create(&kind, &pod).first() {
        bail!("{error}");
    }
    if let Some((resource, name)) = reads::of_pod(&pod).first() {
        bail!("it names {resource}/{name}, and a static pod gets nothing from the API");
    }
    Ok(((namespace.into(), name), Arc::new(Pod::decode_exact(pod.to_string().as_bytes())?)))
}

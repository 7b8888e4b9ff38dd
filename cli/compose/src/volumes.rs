//! Converts volumes to PVCs, and decides what a bind mount becomes.

use crate::fields::{Fields, scalar};
use crate::names::{PROJECT_LABEL, dns_label, for_path};
use crate::output::{Context, Draft, push};
use crate::{files, unsupported};
use anyhow::{bail, ensure};
use skiff_json::{Value, json};
use skiff_types::keys::COPY_UP;
use std::path::Path;

/// On the pods that must run on one node, because they share volumes.
const GROUP_LABEL: &str = "compose.skiff.dev/volumes";
/// Paths that every node has, and that hold no data of the service.
const SYSTEM_PATHS: &str = "/dev /proc /sys /run /var/run /lib/modules /usr /etc/localtime /etc/timezone /etc/machine-id \
    /etc/os-release /etc/passwd /etc/group /etc/ssl/certs";

pub fn convert(context: &mut Context<'_>, draft: &mut Draft) -> anyhow::Result<()> {
    for entry in draft.fields.mappings("volumes")? {
        mount(context, draft, entry)?;
    }
    for entry in draft.fields.texts("tmpfs")? {
        let (target, options) = entry.split_once(':').unwrap_or((&entry, ""));
        let size = options.split(',').find_map(|option| option.strip_prefix("size="));
        let size = Fields::new(draft.fields.at("tmpfs"), json!({"size": size}))?.bytes("size")?;
        if options.split(',').any(|option| !matches!(option, "" | "rw" | "exec") && !option.starts_with("size=")) {
            context.warn(format!("{}: of the options {options:?}, only size has an effect", draft.fields.at("tmpfs")));
        }
        add(draft, &for_path("", target), memory(size), json!({"mountPath": target}));
    }
    if let Some(size) = draft.fields.bytes("shm_size")? {
        add(draft, "dev-shm", memory(Some(size)), json!({"mountPath": "/dev/shm"}));
    }
    Ok(())
}

fn memory(size: Option<String>) -> Value {
    json!({"emptyDir": size.map_or(json!({"medium": "Memory"}), |size| json!({"medium": "Memory", "sizeLimit": size}))})
}

fn add(draft: &mut Draft, name: &str, source: Value, mount: Value) {
    let named = |rest: Value| {
        Value::from_iter(
            [("name".to_owned(), name.into())].into_iter().chain(rest.as_object().cloned().unwrap_or_default()),
        )
    };
    push(&mut draft.pod["volumes"], named(source));
    push(&mut draft.container["volumeMounts"], named(mount));
}

fn mount(context: &mut Context<'_>, draft: &mut Draft, mut entry: Fields) -> anyhow::Result<()> {
    let (target, is_read_only) = (entry.required("target")?, entry.is_set("read_only")?);
    ensure!(target.starts_with('/'), "{}: the target {target:?} is not an absolute path", entry.path);
    let mut mount = json!({"mountPath": target});
    if is_read_only {
        mount["readOnly"] = true.into();
    }
    let (mut volume, mut tmpfs, mut options) =
        (entry.mapping("volume")?, entry.mapping("tmpfs")?, entry.mapping("bind")?);
    if let Some(path) = volume.text("subpath")? {
        mount["subPath"] = path.into();
    }
    match options.text("propagation")?.as_deref() {
        Some("slave" | "rslave") => mount["mountPropagation"] = "HostToContainer".into(),
        Some("shared" | "rshared") => mount["mountPropagation"] = "Bidirectional".into(),
        _ => {}
    }
    let is_copied_up = !volume.is_set("nocopy")?;
    let mut name = for_path(&draft.service.name, &target);
    let source = match (entry.text("type")?.as_deref().unwrap_or("volume"), entry.text("source")?) {
        ("tmpfs", _) => Some(memory(tmpfs.bytes("size")?)),
        ("bind", Some(source)) => {
            let bind = Bind { path: &entry.path.clone(), source: Path::new(&source), target: &target, is_read_only };
            bind.convert(context, draft, entry.is_set("relative")?)?
        }
        ("volume", source) => {
            let source = match source {
                Some(source) => {
                    name = dns_label(&source);
                    named(context, draft, context.definition("volumes", &source, &entry.path)?, &source)?
                }
                None => claim(context, &name),
            };
            if is_copied_up && source.get("persistentVolumeClaim").is_some() {
                let list = &mut draft.metadata["annotations"][COPY_UP];
                *list = list.as_str().map_or(name.clone(), |others| format!("{others},{name}")).into();
            }
            Some(source)
        }
        (other, _) => bail!("{}: use the type volume, tmpfs, or bind with a source, instead of {other:?}", entry.path),
    };
    if let Some(source) = source {
        add(draft, &name, source, mount);
    }
    // These concern SELinux, macOS, and defaults that already apply.
    for (fields, key) in [(&mut entry, "consistency"), (&mut tmpfs, "mode")] {
        fields.take(key);
    }
    options.rest.retain(|key, _| key != "selinux" && key != "create_host_path");
    [volume, tmpfs, options, entry].into_iter().try_for_each(|rest| unsupported::report(context, rest))
}

fn claim(context: &mut Context<'_>, name: &str) -> Value {
    let spec =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": context.settings.volume_size}}});
    context.share(context.object("PersistentVolumeClaim", name, None, json!({"spec": spec})));
    json!({"persistentVolumeClaim": {"claimName": name}})
}

fn named(context: &mut Context<'_>, draft: &mut Draft, mut volume: Fields, key: &str) -> anyhow::Result<Value> {
    let external = volume.take("external").filter(|external| *external != false && *external != "false");
    let own_name = volume.text("name")?.or_else(|| scalar(external.as_ref()?.get("name")?));
    let name = dns_label(own_name.as_deref().unwrap_or(key));
    let is_alike = |other: &&String| *other != key && dns_label(other) == dns_label(key);
    if let Some(other) = context.definitions["volumes"].keys().find(is_alike) {
        bail!("the volumes {key} and {other} would be the same PVC; rename one");
    }
    if let Some(driver) = volume.text("driver")?.filter(|driver| driver != "local") {
        bail!("{}: {driver:?} is not supported; create a PVC, and mark the volume as external", volume.at("driver"));
    }
    let mut options = volume.mapping("driver_opts")?;
    let (kind, device, flags) =
        (options.text("type")?, options.text("device")?, options.text("o")?.unwrap_or_default());
    let flag = |prefix| flags.split(',').find_map(|flag: &str| flag.strip_prefix(prefix));
    let source = match (kind.as_deref(), device, flag("addr=")) {
        _ if external.is_some() => {
            context.warn(format!("{} is external, so create the PVC {name} in the project's namespace", volume.path));
            json!({"persistentVolumeClaim": {"claimName": name}})
        }
        (None, None, _) if options.rest.is_empty() => claim(context, &name),
        (Some("tmpfs"), ..) => memory(Fields::new(options.path, json!({"size": flag("size=")}))?.bytes("size")?),
        (Some("nfs" | "nfs4"), Some(device), Some(server)) => {
            let path = device.rsplit(':').next();
            json!({"nfs": {"server": server, "path": path, "readOnly": flag("ro") == Some("")}})
        }
        (_, Some(device), _) if flag("bind").is_some() => {
            host_path(context, draft, &volume.path, &crate::merge::absolute(&context.project.dir, &device))
        }
        _ => bail!(
            "{} supports nfs, tmpfs and bind; otherwise create a PVC, and mark the volume as external",
            options.path
        ),
    };
    unsupported::report(context, volume)?;
    Ok(source)
}

/// A path of one node, to which the pod is tied.
fn host_path(context: &mut Context<'_>, draft: &mut Draft, key: &str, path: &Path) -> Value {
    match context.settings.node.as_ref().or(context.settings.own_node.as_ref()) {
        Some(node) => draft.pod["nodeSelector"]["kubernetes.io/hostname"] = node.as_str().into(),
        None => context.result.missing.push(format!(
            "{key}: {} is on one machine; name its node with --node, or use a named volume",
            path.display()
        )),
    }
    json!({"hostPath": if path.is_file() { json!({"path": path}) } else { json!({"path": path, "type": "DirectoryOrCreate"}) }})
}

struct Bind<'b> {
    /// The key in the file.
    path: &'b str,
    source: &'b Path,
    target: &'b str,
    is_read_only: bool,
}

impl Bind<'_> {
    /// Returns the volume's source, unless it has mounted a copy or has nothing to mount.
    fn convert(
        &self,
        context: &mut Context<'_>,
        draft: &mut Draft,
        is_relative: bool,
    ) -> anyhow::Result<Option<Value>> {
        let Bind { path, source, target, is_read_only } = *self;
        let shown = source.display();
        if source.ends_with("docker.sock") {
            context.warn(format!("{path}: {shown} is not mounted, because nodes have no Docker daemon"));
            return Ok(None);
        }
        if !is_relative {
            let is_system =
                SYSTEM_PATHS.split(' ').any(|system| source.starts_with(system)) && !source.starts_with("/usr/local");
            let is_system = is_system || source.parent().is_none();
            return Ok(Some(if is_system {
                json!({"hostPath": {"path": source}})
            } else {
                host_path(context, draft, path, source)
            }));
        }
        let is_file_name = |path: &Path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            path.extension().is_some_and(|end| end != "d") || name.ends_with("file") || name == ".env"
        };
        if !source.exists() && is_file_name(source) && is_file_name(Path::new(target)) {
            let name = files::bind(context, draft, source, target, None);
            context.result.missing.push(format!("{path}: {shown} does not exist; the object {name} needs it"));
            return Ok(None);
        }
        let found = if source.exists() { files::read(source)? } else { Some(Vec::new()) };
        let has_node = context.settings.node.is_some();
        match found {
            Some(found) if found.is_empty() => {
                // Services that mount the same folder share its PVC.
                let below = source.strip_prefix(&context.project.dir).unwrap_or(source).to_string_lossy();
                let name = for_path("", &below);
                context.warn(format!("{path}: {shown} is empty or missing, so its data goes to the PVC {name}"));
                Ok(Some(claim(context, &name)))
            }
            Some(found) if is_read_only || !has_node => {
                if !is_read_only {
                    context.warn(format!(
                        "{shown} is mounted as a read-only copy; add :ro, or pass --node to mount the original"
                    ));
                }
                files::bind(context, draft, source, target, Some(&found));
                Ok(None)
            }
            _ => Ok(Some(host_path(context, draft, path, source))),
        }
    }
}

/// Keeps services that share PVCs on one node. Otherwise two PVCs of one pod could be created on different nodes.
pub fn keep_together(project: &str, drafts: &mut [Draft]) {
    let claims = |draft: &Draft| -> Vec<Value> {
        let volumes = draft.pod["volumes"].as_array().into_iter().flatten();
        volumes.filter_map(|volume| volume.get("persistentVolumeClaim").cloned()).collect()
    };
    let claims: Vec<_> = drafts.iter().map(claims).collect();
    let mut groups: Vec<_> = (0..drafts.len()).collect();
    for (a, b) in (0..drafts.len()).flat_map(|a| (0..a).map(move |b| (a, b))) {
        if claims[a].iter().any(|claim| claims[b].contains(claim)) {
            let (from, to) = (groups[a].max(groups[b]), groups[a].min(groups[b]));
            groups.iter_mut().filter(|group| **group == from).for_each(|group| *group = to);
        }
    }
    for first in 0..drafts.len() {
        let members: Vec<_> = (0..drafts.len()).filter(|at| groups[*at] == first).collect();
        let node = members.iter().find_map(|at| drafts[*at].pod["nodeSelector"].get("kubernetes.io/hostname").cloned());
        let name = drafts[first].service.name.clone();
        let term = json!({"labelSelector": {"matchLabels": {PROJECT_LABEL: project, GROUP_LABEL: name}}, "topologyKey": "kubernetes.io/hostname"});
        for draft in drafts
            .iter_mut()
            .enumerate()
            .filter(|(at, _)| members.len() > 1 && members.contains(at))
            .map(|(_, draft)| draft)
        {
            if let Some(node) = &node {
                draft.pod["nodeSelector"]["kubernetes.io/hostname"] = node.clone();
            } else if members.iter().any(|at| claims[*at].len() > 1) {
                draft.metadata["labels"][GROUP_LABEL] = name.as_str().into();
                draft.pod["affinity"] =
                    json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
            }
        }
    }
}

//! Converts a service's volumes, bind mounts and tmpfs mounts, and those that its image declares.

use crate::binds::Request;
use crate::fields::{Fields, scalar};
use crate::merge::absolute;
use crate::names::{dns_label, for_path};
use crate::output::{Context, Draft, Folder, HOSTNAME};
use crate::record::Place;
use crate::{claims, files, migration, unsupported};
use anyhow::{bail, ensure};
use skiff_compose_proto::annotations::IMAGE_IDS;
use skiff_compose_proto::folders::{NODE_VOLUMES, is_system_path};
use skiff_json::{Value, json};
use skiff_types::keys::COPY_UP;
use skiff_types::meta;
use std::path::{Path, PathBuf};

/// Files that are often mounted without `:ro`, which would keep the pod from moving when its node is lost.
const CLOCK_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

pub fn convert(context: &mut Context<'_>, draft: &mut Draft) -> anyhow::Result<()> {
    for entry in draft.fields.mappings("volumes")? {
        mount(context, draft, entry)?;
    }

    for entry in draft.fields.texts("tmpfs")? {
        let (target, options) = entry.split_once(':').unwrap_or((&entry, ""));
        let size = options.split(',').find_map(|option| option.strip_prefix("size="));
        let size = Fields::new(draft.fields.at("tmpfs"), json!({"size": size}))?.bytes("size")?;
        if options.split(',').any(|option| !matches!(option, "" | "rw" | "exec") && !option.starts_with("size=")) {
            context.warn_of_key(format!(
                "{}: of the options {options:?}, only size has an effect",
                draft.fields.at("tmpfs")
            ));
        }
        draft.mount(&for_path(&draft.service.name, target), memory(size), json!({"mountPath": target}));
    }

    if let Some(size) = draft.fields.bytes("shm_size")? {
        draft.mount(&for_path(&draft.service.name, "/dev/shm"), memory(Some(size)), json!({"mountPath": "/dev/shm"}));
    }
    Ok(())
}

fn memory(size: Option<String>) -> Value {
    json!({"emptyDir": size.map_or(json!({"medium": "Memory"}), |size| json!({"medium": "Memory", "sizeLimit": size}))})
}

/// Gives each `VOLUME` of the image that has no mount an anonymous volume.
pub fn add_image_volumes(context: &mut Context<'_>, draft: &mut Draft) -> anyhow::Result<()> {
    for (path, _) in context.image_of(draft)["Volumes"].as_object().into_iter().flatten() {
        let target = clean(path);
        let mounts = meta::list_at(&draft.container, &["volumeMounts"]);
        let adopted = context.result.record.adopted_mounts.get(&draft.service.name);
        // A record that was rebuilt from the workloads has adopted all their mounts.
        let has_own_mount = deployed_mount(context, draft, &target).is_some();

        let covers_target = |mount: &Value| {
            let point = PathBuf::from(clean(meta::str_at(mount, &["mountPath"])));
            let is_adopted = adopted.is_some_and(|points| points.contains(&point))
                || claims::predates_records(context, meta::str_at(mount, &["name"]));
            point == Path::new(&target) || (is_adopted && !has_own_mount && Path::new(&target).starts_with(point))
        };
        let is_new_claim = |mount: &&Value| {
            let name = meta::str_at(mount, &["name"]);
            let is_whole = clean(meta::str_at(mount, &["mountPath"])) == target && mount["subPath"].is_null();
            let is_claim = |object: &Value| object["kind"] == "PersistentVolumeClaim" && meta::name(object) == name;
            let is_created = context.result.shared.iter().any(is_claim);
            is_whole
                && is_created
                && !context.settings.claims.contains_key(name)
                && !context.result.fills.contains_key(name)
        };

        if let Some(mount) = mounts.iter().find(is_new_claim) {
            draft.service.image_volumes.push((target, meta::str_at(mount, &["name"]).to_owned()));
            continue;
        }
        if mounts.iter().any(covers_target)
            || keep_deployed_mount(context, draft, &target)?
            || migration::folder_holds_volume(context, draft, &target)
        {
            draft.service.mounted_image_volumes.push(target);
            continue;
        }

        let Some(source) = anonymous(context, draft, &target)? else { continue };
        if let Some(claim) = claim_of(&source) {
            draft.service.image_volumes.push((target.clone(), claim.to_owned()));
        }
        add(draft, source, json!({"mountPath": target}), true);
    }
    Ok(())
}

fn clean(target: &str) -> String {
    absolute(Path::new("/"), target).display().to_string()
}

pub fn claim_of(volume: &Value) -> Option<&str> {
    volume["persistentVolumeClaim"]["claimName"].as_str()
}

/// Mounts a volume. All mounts of a PVC share one volume of the pod.
pub fn add(draft: &mut Draft, source: Value, mount: Value, is_copied_up: bool) {
    let claim = claim_of(&source).map(str::to_owned);
    let is_shared = source.get("hostPath").or(source.get("nfs")).is_some();
    draft.has_data |= claim.is_some() || (is_shared && mount["readOnly"] != true);

    let name = claim.unwrap_or_else(|| for_path(&draft.service.name, meta::str_at(&mount, &["mountPath"])));
    if is_copied_up && source.get("persistentVolumeClaim").or(source.get("ephemeral")).is_some() {
        draft.annotate(COPY_UP, &name);
    }
    draft.mount(&name, source, mount);
}

/// The pod spec, mount and volume that the deployed service has at a mount point.
fn deployed_mount<'p>(context: &Context<'p>, draft: &Draft, target: &str) -> Option<(&'p Value, &'p Value, &'p Value)> {
    let (workload, container) = context.deployed(draft)?;
    let pod = &workload["spec"]["template"]["spec"];
    let mount = meta::list_at(container, &["volumeMounts"])
        .iter()
        .find(|mount| clean(meta::str_at(mount, &["mountPath"])) == clean(target))?;
    Some((pod, mount, meta::list_at(pod, &["volumes"]).iter().find(|volume| volume["name"] == mount["name"])?))
}

/// As in Docker, a mount point that loses its source in the file keeps the folder or named volume that it has.
fn keep_deployed_mount(context: &mut Context<'_>, draft: &mut Draft, target: &str) -> anyhow::Result<bool> {
    let settings = context.settings;
    let deployed = deployed_mount(context, draft, target);
    let Some((pod, mount, volume)) = deployed.filter(|_| !is_renewed(context, draft)) else { return Ok(false) };

    let claim = claim_of(volume).and_then(|name| settings.claims.get(name));
    let is_named = claim.is_some_and(claims::is_named_volume);
    let source = match (volume["hostPath"]["path"].as_str(), claim) {
        (Some(path), _) => path,
        (_, Some(claim)) if is_named || claims::holds_bind_mount(&settings.record, claim) => meta::name(claim),
        _ => return Ok(false),
    };
    if let Some(node) = pod["nodeSelector"][HOSTNAME].as_str().filter(|_| claim.is_none()) {
        draft.select_nodes(HOSTNAME, node)?;
    }

    context
        .warn(format!("{} keeps {source} at {target}; --renew-anon-volumes gives it a new volume", draft.fields.path));
    add(draft, volume.clone(), mount.clone(), is_named);
    Ok(true)
}

fn is_renewed(context: &Context<'_>, draft: &Draft) -> bool {
    let selected = &context.settings.services;
    context.settings.renews_anonymous
        && (selected.is_empty() || selected.iter().any(|name| draft.service.includes(&dns_label(name))))
}

/// The volume of a mount point without a source. A transient container needs none, because it never restarts.
fn anonymous(context: &mut Context<'_>, draft: &mut Draft, target: &str) -> anyhow::Result<Option<Value>> {
    let settings = context.settings;
    let service = &draft.service.name;
    if context.is_transient(draft) {
        return Ok(None);
    }

    let base = for_path(service, target);
    let recorded = context.result.record.anonymous.entry(service.clone()).or_default().remove(&clean(target));
    let mounted = deployed_mount(context, draft, target).and_then(|(.., volume)| claim_of(volume)).map(str::to_owned);
    // A service that was deployed without knowledge of its image has not given up the volume.
    let is_dropped = mounted.is_none()
        && context
            .deployed(draft)
            .is_some_and(|(workload, _)| meta::annotation(&workload["spec"]["template"], IMAGE_IDS).is_some());
    if let Some(name) = recorded.as_ref().filter(|name| is_dropped && settings.claims.contains_key(*name)) {
        context
            .warn(format!("{service} gets a new volume at {target}, as in Docker; its earlier one is the PVC {name}"));
    }
    let earlier = mounted
        .or(recorded.filter(|_| !is_dropped))
        .or_else(|| claims::predates_records(context, &base).then(|| base.clone()));
    let earlier = earlier.filter(|name| settings.claims.contains_key(name) && !is_renewed(context, draft));

    // The replica that remains after scaling down keeps its pod.
    let is_ephemeral =
        deployed_mount(context, draft, target).is_some_and(|(.., volume)| volume["ephemeral"].is_object());
    let stays_ephemeral = is_ephemeral && !is_renewed(context, draft) && !settings.settling.contains(service);
    // Replicas that are scaled to zero will return, and could not share a PVC.
    let had_many_pods =
        context.deployed(draft).is_some_and(|(workload, _)| workload["spec"]["replicas"].as_u64() > Some(1))
            || is_ephemeral;
    let has_many_pods = draft.replicas > 1 || draft.is_global || (draft.replicas == 0 && had_many_pods);
    let name = match earlier {
        Some(name) if has_many_pods && !claims::predates_records(context, &name) => bail!(
            "the replicas of {service} would all write to the PVC {name} at {target}; to give each an empty volume and \
             keep that PVC unused, run the command for {service} alone with --renew-anon-volumes"
        ),
        Some(name) => name,
        None if has_many_pods || stays_ephemeral => {
            context.warn(format!(
                "each pod of {service} has its own {target}, which ends with the pod; a named volume would last"
            ));
            let spec =
                json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": settings.volume_size}}});
            return Ok(Some(json!({"ephemeral": {"volumeClaimTemplate": {"spec": spec}}})));
        }
        None => claims::unused_name(context, &base),
    };
    context.result.record.anonymous.entry(service.clone()).or_default().insert(clean(target), name.clone());
    draft.anonymous_claims.push(name.clone());
    Ok(Some(claims::add(context, &name, "anonymous")))
}

fn mount(context: &mut Context<'_>, draft: &mut Draft, mut entry: Fields) -> anyhow::Result<()> {
    let target = entry.required("target")?;
    let is_read_only = entry.is_set("read_only")?;
    ensure!(target.starts_with('/'), "{}: the target {target:?} is not an absolute path", entry.path);
    let mut mount = json!({"mountPath": target});
    if is_read_only {
        mount["readOnly"] = true.into();
    }

    let mut volume = entry.mapping("volume")?;
    let mut tmpfs = entry.mapping("tmpfs")?;
    let mut options = entry.mapping("bind")?;
    if let Some(path) = volume.text("subpath")? {
        mount["subPath"] = path.into();
    }
    match options.text("propagation")?.as_deref() {
        Some("slave" | "rslave") => mount["mountPropagation"] = "HostToContainer".into(),
        Some("shared" | "rshared") => mount["mountPropagation"] = "Bidirectional".into(),
        _ => {}
    }

    let is_copied_up = !volume.is_set("nocopy")?;
    let kind = entry.text("type")?.unwrap_or_else(|| "volume".into());
    let source = match (kind.as_str(), entry.text("source")?) {
        ("tmpfs", _) => Some(memory(tmpfs.bytes("size")?)),
        ("bind", Some(source)) => {
            let request = Request {
                source: Path::new(&source),
                is_relative: entry.is_set("relative")?,
                needs_node: false,
                is_copied: context.settings.copies.contains(&for_path(&draft.service.name, &target)),
            };
            let is_local = context.settings.node.is_none() && request.recorded(context).is_none();
            if options.flag("create_host_path")? == Some(false) && is_local && !request.source.exists() {
                context.result.missing.push(format!("{}: {source} does not exist", entry.path));
            }
            bind(context, draft, &entry.path, request, &mut mount)?
        }
        ("volume", Some(key)) => {
            mount_named_volume(context, draft, context.definition("volumes", &key, &entry.path)?, &key, &mut mount)?
        }
        ("volume", None) if keep_deployed_mount(context, draft, &target)? => None,
        ("volume", None) => anonymous(context, draft, &target)?,
        (other, _) => bail!("{}: use the type volume, tmpfs, or bind with a source, instead of {other:?}", entry.path),
    };
    if let Some(source) = source {
        add(draft, source, mount, is_copied_up && kind == "volume");
    }

    unsupported::ignore(context, &mut tmpfs, &["mode", "size"]);
    unsupported::ignore(context, &mut entry, &["image"]);
    // These concern SELinux, macOS, and defaults that already apply.
    entry.take("consistency");
    options.rest.retain(|key, _| key != "selinux" && key != "create_host_path");
    [volume, tmpfs, options, entry].into_iter().try_for_each(|rest| unsupported::report(context, rest))
}

fn mount_named_volume(
    context: &mut Context<'_>,
    draft: &mut Draft,
    mut volume: Fields,
    key: &str,
    mount: &mut Value,
) -> anyhow::Result<Option<Value>> {
    let external = volume.take("external").filter(|external| *external != false && *external != "false");
    let own_name = volume.text("name")?.or_else(|| scalar(external.as_ref()?.get("name")?));
    let name = claims::restored_name(context, dns_label(own_name.as_deref().unwrap_or(key)));

    let is_alike = |other: &&String| *other != key && dns_label(other) == dns_label(key);
    if let Some(other) = context.definitions["volumes"].keys().find(is_alike) {
        bail!("the volumes {key} and {other} would be the same PVC; rename one");
    }
    if let Some(driver) = volume.text("driver")?.filter(|driver| driver != "local") {
        bail!("{}: {driver:?} is not supported; create a PVC, and mark the volume as external", volume.at("driver"));
    }

    let mut options = volume.mapping("driver_opts")?;
    let kind = options.text("type")?;
    let device = options.text("device")?;
    let flags = options.text("o")?.unwrap_or_default();
    let flag = |prefix| flags.split(',').find_map(|flag: &str| flag.strip_prefix(prefix));

    let size = claims::declared_size(context, key)?;
    let is_on_each_node = draft.is_global && !context.settings.claims.contains_key(&name);
    if size.is_some() && (external.is_some() || kind.is_some() || device.is_some() || is_on_each_node) {
        context.warn_of_key(format!(
            "the size of {} has no effect, because the project creates no PVC for it",
            volume.path
        ));
    }

    let source = match (kind.as_deref(), device, flag("addr=")) {
        _ if external.is_some() => {
            if !context.settings.claims.contains_key(&name) {
                context
                    .result
                    .missing
                    .push(format!("{} is external, so create the PVC {name} in the project's namespace", volume.path));
            }
            json!({"persistentVolumeClaim": {"claimName": name}})
        }
        (None, None, _) if is_on_each_node => {
            let path = format!("{NODE_VOLUMES}/{}/{name}", context.settings.namespace);
            context
                .warn(format!("{} runs on every node, so its volume {key} is each node's {path}", draft.fields.path));
            json!({"hostPath": {"path": path}})
        }
        (None, None, _) if options.rest.is_empty() => {
            context.result.global_claims.extend(own_name.map(|_| name.clone()));
            context.result.sizes.extend(size.map(|size| (name.clone(), size)));
            claims::add(context, &name, "named")
        }
        (Some("tmpfs"), ..) => memory(Fields::new(options.path, json!({"size": flag("size=")}))?.bytes("size")?),
        (Some("nfs" | "nfs4"), Some(device), Some(server)) => {
            let path = device.rsplit(':').next();
            add_folder(draft, mount, None);
            json!({"nfs": {"server": server, "path": path, "readOnly": flag("ro") == Some("")}})
        }
        (_, Some(device), _) if flag("bind").is_some() => {
            let source = absolute(&context.project.dir, &device);
            let request = Request { source: &source, is_relative: false, needs_node: true, is_copied: false };
            unsupported::report(context, volume)?;
            return bind(context, draft, &options.path, request, mount);
        }
        _ => bail!(
            "{} supports nfs, tmpfs and bind; otherwise create a PVC, and mark the volume as external",
            options.path
        ),
    };

    unsupported::report(context, volume)?;
    Ok(Some(source))
}

/// Returns the volume of the bind mount at the key `path`, unless it has mounted a copy or has nothing to mount.
fn bind(
    context: &mut Context<'_>,
    draft: &mut Draft,
    path: &str,
    request: Request<'_>,
    mount: &mut Value,
) -> anyhow::Result<Option<Value>> {
    let source = request.source;
    let shown = source.display();
    let target = meta::str_at(mount, &["mountPath"]).to_owned();
    if source.ends_with("docker.sock") {
        context.warn_of_key(format!("{path}: {shown} is not mounted, because nodes have no Docker daemon"));
        return Ok(None);
    }

    if CLOCK_FILES.iter().any(|file| source == Path::new(file)) {
        mount["readOnly"] = true.into();
    }
    let is_read_only = mount["readOnly"] == true;
    let is_installed = is_read_only && source.starts_with("/usr") && !source.starts_with("/usr/local");
    // A socket or file there belongs to a program of one machine.
    let has_node =
        context.settings.node.is_some() || context.settings.own_node.is_some() || request.recorded(context).is_some();
    let is_local = has_node && ["/run", "/var/run", "/dev/shm"].iter().any(|folder| source.starts_with(folder));
    if !request.is_relative && ((is_system_path(source) && !is_local) || is_installed || draft.is_global) {
        if !is_system_path(source) {
            add_folder(draft, mount, None);
        }
        return Ok(Some(json!({"hostPath": {"path": source}})));
    }

    // Docker would create a folder, which no program expects here.
    let is_missing_file =
        request.is_relative && !source.exists() && is_file_name(source) && is_file_name(Path::new(&target));
    if is_missing_file && request.recorded(context).is_none_or(|bind| bind.place == Place::Copy) {
        let name = files::bind(context, draft, source, &target, None);
        context.result.missing.push(format!("{path}: {shown} does not exist; the object {name} needs it"));
        return Ok(None);
    }

    let request = Request { is_copied: request.is_copied || draft.is_global, ..request };
    let Some(bind) = request.resolve(context)? else {
        context
            .result
            .missing
            .push(format!("{path}: {shown} is on one machine; name its node with --node, or use a named volume"));
        return Ok(Some(json!({"hostPath": {"path": source}})));
    };
    let settings = context.settings;
    let local = match &bind.place {
        Place::Node(node) => (settings.own_node.as_ref() == Some(node) && bind.source == source).then_some(source),
        Place::Volume { .. } | Place::Copy => Some(source),
    };
    add_folder(draft, mount, local);

    match bind.place {
        Place::Node(node) => {
            if context.result.record.storage_class.is_some() {
                context.warn(format!("{path}: {shown} ties the service to the node {node}; a named volume would not"));
            }
            draft.select_nodes(HOSTNAME, &node)?;
            Ok(Some(json!({"hostPath": {"path": bind.source}})))
        }
        Place::Volume { claim, path } => {
            if path.file_name().is_some() {
                mount["subPath"] = json!(path);
            }
            Ok(Some(claims::add(context, &claim, "bind")))
        }
        Place::Copy => {
            match if source.exists() { files::read(source)? } else { Some(Vec::new()) } {
                Some(found) => {
                    files::bind(context, draft, source, &target, Some(&found));
                }
                None => context.result.missing.push(format!(
                    "{path}: {shown} no longer fits into a copy; to mount it from a node, pass --rebind {shown}"
                )),
            }
            Ok(None)
        }
    }
}

fn add_folder(draft: &mut Draft, mount: &Value, local: Option<&Path>) {
    draft.folders.push(Folder {
        target: clean(meta::str_at(mount, &["mountPath"])).into(),
        local: local.map(Path::to_owned),
        is_read_only: mount["readOnly"] == true,
    });
}

fn is_file_name(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.extension().is_some_and(|end| end != "d") || (name.ends_with("file") && name != "profile") || name == ".env"
}

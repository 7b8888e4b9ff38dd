//! Keeps a copy's pod from the ports, folders and devices of its node, and from shared storage.

use super::claims::Claim;
use super::edit::{containers, containers_mut, items, pod_of, remove, retain, set};
use super::lineage::{Occasion, Restraint, can_be_copied};
use super::note::Note;
use crate::devices::VIRTUAL;
use skiff_json::Value;
use skiff_types::meta;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The sources that a namespace has to itself. Any other may lead to the original's data.
const OWN_SOURCES: [&str; 8] =
    ["configMap", "downwardAPI", "emptyDir", "ephemeral", "image", "persistentVolumeClaim", "projected", "secret"];

/// What a copy may do with a volume.
enum Access {
    Unchanged,
    Own(PathBuf),
    ReadOnly,
    Nothing,
}

fn host_path(volume: &Value) -> Option<&Path> {
    volume["hostPath"]["path"].as_str().map(Path::new)
}

fn name(item: &Value) -> &str {
    meta::str_at(item, &["name"])
}

fn written_volumes(pod: &Value) -> BTreeSet<String> {
    let mounts = containers(pod).flat_map(|container| meta::list_at(container, &["volumeMounts"]));
    mounts.filter(|mount| mount["readOnly"] != true).map(|mount| name(mount).to_owned()).collect()
}

/// The paths of nodes that the pods of an object mount for writing, without those of the system.
pub fn written_folders(object: &Value) -> Vec<PathBuf> {
    let pod = pod_of(object);
    let written = written_volumes(pod);

    let volumes = meta::list_at(pod, &["spec", "volumes"]).iter().filter(|volume| written.contains(name(volume)));
    volumes.filter_map(host_path).filter(|path| can_be_copied(path)).map(Path::to_owned).collect()
}

fn access(volume: &Value, is_written: bool, restraint: &Restraint) -> Access {
    let is_alone = restraint.occasion == Occasion::DeployAlone;
    let shared = if is_written && !is_alone { Access::ReadOnly } else { Access::Unchanged };
    let Some(path) = host_path(volume) else {
        let is_own = OWN_SOURCES.iter().any(|source| volume.get(*source).is_some());
        return if is_own { Access::Unchanged } else { shared };
    };

    // A read-only mount would not keep a program from using these.
    let is_special = matches!(meta::str_at(volume, &["hostPath", "type"]), "Socket" | "CharDevice" | "BlockDevice")
        || path.extension().is_some_and(|extension| extension == "sock")
        || path.starts_with("/dev") && !path.starts_with("/dev/shm");
    if is_special {
        let is_shareable = VIRTUAL.iter().chain(&["/dev/dri"]).any(|device| path.starts_with(device));
        return if is_shareable || is_alone { Access::Unchanged } else { Access::Nothing };
    }

    match restraint.own_path(path, is_written) {
        Some(own) if own == path => Access::Unchanged,
        Some(own) => Access::Own(own),
        None => shared,
    }
}

pub(super) fn restrain_volumes(pod: &mut Value, restraint: &Restraint, notes: &mut BTreeSet<Note>) {
    let written = written_volumes(pod);
    let mut read_only = BTreeSet::new();
    let mut removed = BTreeSet::new();

    for volume in items(pod, "/spec/volumes") {
        let name = name(volume).to_owned();
        let original = host_path(volume).map(Path::to_owned).unwrap_or_default();

        match access(volume, written.contains(&name), restraint) {
            Access::Unchanged => {}
            Access::Own(own) => {
                let source = &mut volume["hostPath"];
                set(source, "path", own.display().to_string());
                if let kind @ ("Directory" | "File") = meta::str_at(source, &["type"]) {
                    let kind = format!("{kind}OrCreate");
                    set(source, "type", kind);
                }
                notes.insert(Note::OwnFolder { original, own });
            }
            Access::ReadOnly => {
                notes.insert(Note::ReadOnly(name.clone()));
                read_only.insert(name);
            }
            Access::Nothing => {
                notes.insert(Note::Device(original));
                removed.insert(name);
            }
        }
    }

    retain(pod, "/spec/volumes", |volume| !removed.contains(name(volume)));
    for container in containers_mut(pod) {
        retain(container, "/volumeMounts", |mount| !removed.contains(name(mount)));
        for mount in items(container, "/volumeMounts").filter(|mount| read_only.contains(name(mount))) {
            set(mount, "readOnly", true);
        }
    }
}

pub(super) fn restrain_ports(pod: &mut Value, restraint: &Restraint, notes: &mut BTreeSet<Note>) {
    // A program on the host's network can bind any port.
    if pod["spec"]["hostNetwork"] == true {
        remove(&mut pod["spec"], "hostNetwork");
        notes.insert(Note::HostNetwork);
    }

    for port in containers_mut(pod).flat_map(|container| items(container, "/ports")) {
        let claim = port["hostPort"].as_u64().filter(|number| *number > 0).map(Claim::Port);
        if let Some(claim) = claim.filter(|claim| restraint.withholds(claim)) {
            remove(port, "hostPort");
            remove(port, "hostIP");
            notes.insert(Note::Withheld(claim));
        }
    }
}

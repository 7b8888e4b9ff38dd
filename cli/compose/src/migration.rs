//! COMPAT(0.2): keeps the files that a service saw before records existed, when `down` left only PVCs and namespaces.

use crate::claims;
use crate::names::{dns_label, for_path};
use crate::output::{Context, Draft, Folder};
use skiff_compose_proto::annotations::IMAGE_IDS;
use skiff_json::Value;
use skiff_types::meta;
use std::path::{Path, PathBuf};

/// Whether a folder has files at the path of a `VOLUME`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Content {
    Files,
    Empty,
    Unknown,
}

/// Docker covers that path with a volume. A release without records left the folder's files in view.
fn stays_in_view(content: Content, is_read_only: bool, may_have_run_without_volume: bool) -> bool {
    may_have_run_without_volume && (content == Content::Files || (content == Content::Unknown && !is_read_only))
}

fn local_path(folder: &Folder, target: &Path) -> Option<PathBuf> {
    Some(folder.local.as_ref()?.join(target.strip_prefix(&folder.target).ok()?))
}

fn mounts_of(service: &Value) -> &[Value] {
    meta::list_at(service, &["volumes"])
}

fn content_of(path: &Path) -> Content {
    match path.read_dir().map(|mut entries| entries.next()) {
        Ok(Some(_)) => Content::Files,
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Content::Unknown,
        Ok(None) | Err(_) => Content::Empty,
    }
}

/// Decides whether the folder above a `VOLUME` holds its files, records that, and warns of files that a volume hides.
pub fn folder_holds_volume(context: &mut Context<'_>, draft: &Draft, target: &str) -> bool {
    let service = &draft.service.name;
    let mounts = meta::list_at(&draft.container, &["volumeMounts"]).iter();
    let points = mounts.map(|mount| Path::new(meta::str_at(mount, &["mountPath"])));
    let nearest = points.filter(|point| Path::new(target).starts_with(point)).max();
    let Some(folder) = draft.folders.iter().find(|folder| Some(folder.target.as_path()) == nearest) else {
        return false;
    };

    let local = local_path(folder, Path::new(target));
    let content = local.as_deref().map_or(Content::Unknown, content_of);
    let has_had_volume = context.settings.claims.contains_key(&for_path(service, target))
        || context.result.record.anonymous.get(service).is_some_and(|volumes| volumes.contains_key(target))
        || context
            .deployed(draft)
            .is_some_and(|(workload, _)| meta::annotation(&workload["spec"]["template"], IMAGE_IDS).is_some());
    let may_be_earlier = context.result.record.may_predate_records == Some(true) && !has_had_volume;

    if stays_in_view(content, folder.is_read_only, may_be_earlier) {
        context.result.record.adopted_mounts.entry(service.clone()).or_default().push(folder.target.clone());
        context.warn(format!(
            "{service} keeps {target} in the folder at {}, where an earlier release would have put its data; to \
             cover that with an empty volume, as Docker does, add {target} to its volumes",
            folder.target.display()
        ));
        return true;
    }

    if let Some(local) = local.filter(|_| content == Content::Files) {
        context.warn(format!(
            "as in Docker, the image's volume at {target} of {service} hides the files in {0}; to use those, add \
             {0}:{target} to its volumes",
            local.display()
        ));
    }
    false
}

/// The other node to which the PVCs of a release without records tie a service that mounts `source`.
/// That release never tied the service to this machine for a small folder or a system path.
pub fn other_node_of<'p>(context: &Context<'p>, source: &Path) -> Option<&'p String> {
    let settings = context.settings;
    let is_source = |mount: &Value| mount["type"] == "bind" && Path::new(meta::str_at(mount, &["source"])) == source;

    let services = context.project.document["services"].as_object().into_iter().flatten();
    services
        .filter(|(_, service)| mounts_of(service).iter().any(is_source))
        .flat_map(|(name, service)| mounts_of(service).iter().map(move |mount| claim_name(context, name, mount)))
        .filter(|claim| claims::predates_records(context, claim))
        .filter_map(|claim| settings.claim_nodes.get(&claim))
        .find(|node| settings.own_node.as_ref() != Some(node))
}

/// The name that a release without records gave the PVC of a mount.
fn claim_name(context: &Context<'_>, service: &str, mount: &Value) -> String {
    let project = context.project;
    match mount["source"].as_str() {
        None => for_path(&dns_label(service), meta::str_at(mount, &["target"])),
        Some(source) if mount["type"] == "bind" => {
            let below = Path::new(source).strip_prefix(&project.dir).unwrap_or(Path::new(source));
            for_path("", &below.to_string_lossy())
        }
        Some(key) => {
            let volume = &project.document["volumes"][key];
            dns_label(volume["name"].as_str().or(volume["external"]["name"].as_str()).unwrap_or(key))
        }
    }
}

/// Whether a release without records mounted this path from whichever node ran the pod.
pub fn was_on_any_node(path: &Path) -> bool {
    ["/run", "/var/run", "/dev", "/usr"].iter().any(|folder| path.starts_with(folder))
        && !path.starts_with("/usr/local")
}

#[cfg(test)]
mod tests {
    use super::Content::*;
    use super::*;

    #[test]
    fn only_possible_data_of_an_earlier_release_stays_in_view() {
        for (content, is_read_only, is_earlier, expected) in [
            (Files, false, true, true),
            (Files, true, true, true),
            (Unknown, false, true, true),
            (Unknown, true, true, false),
            (Empty, false, true, false),
            (Files, false, false, false),
            (Unknown, false, false, false),
        ] {
            let case = format!("{content:?} {is_read_only} {is_earlier}");
            assert_eq!(stays_in_view(content, is_read_only, is_earlier), expected, "{case}");
        }
    }
}

//! Container Device Interface (CDI 1.0): resolves a device name `VENDOR/CLASS=NAME` to container edits.
//!
//! Spec files are read at container start, because drivers write them just before. A device that needs unsupported
//! edits is rejected rather than partly applied. Hooks run as root, so they are accepted only from files that no other
//! user can have written.

use crate::error::DeviceError;
use crate::pb::Allocation;
use serde::Deserialize;
use skiff_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

const FILE_BYTES_MAX: u64 = 4 << 20;

/// Additions to a container's configuration.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Edits {
    /// `NAME=VALUE`.
    pub env: Vec<String>,
    pub device_nodes: Vec<DeviceNode>,
    pub mounts: Vec<Mount>,
    pub additional_gids: Vec<u32>,
    #[serde(deserialize_with = "nullable")]
    pub hooks: Vec<Hook>,
    /// `intelRdt`, `netDevices`, and fields from later versions.
    #[serde(flatten)]
    others: BTreeMap<String, Value>,
}

/// A program to run during the container's lifecycle, with the fields of an OCI hook.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Hook {
    /// The stage, such as `createContainer`.
    pub hook_name: String,
    pub path: PathBuf,
    #[serde(deserialize_with = "nullable")]
    pub args: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    pub env: Vec<String>,
    /// In seconds.
    pub timeout: Option<u32>,
}

fn nullable<'de, D: serde::Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<Vec<T>, D::Error> {
    Ok(Option::deserialize(input)?.unwrap_or_default())
}

/// A host device file, with its host owner and mode.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeviceNode {
    pub path: String,
    host_path: Option<String>,
    /// A subset of `rwm`; empty means all.
    pub permissions: String,
    uid: Option<u32>,
    gid: Option<u32>,
    file_mode: Option<u32>,
}

/// A bind mount from the host.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Mount {
    pub host_path: String,
    pub container_path: String,
    pub options: Vec<String>,
    r#type: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    kind: String,
    devices: Vec<Device>,
    /// Applied to every container that uses any of the spec's devices.
    container_edits: Edits,
    /// The file or its directory, if a user other than root can change it.
    #[serde(skip)]
    unprotected: Option<PathBuf>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Device {
    name: String,
    container_edits: Edits,
}

/// The CDI device names in an allocation. Older plugins list them in annotations.
pub fn device_names(allocation: &Allocation) -> impl Iterator<Item = String> {
    let lists = allocation.annotations.iter().filter(|(key, _)| key.starts_with("cdi.k8s.io/"));
    allocation
        .cdi_devices
        .iter()
        .map(|device| device.name.clone())
        .chain(lists.flat_map(|(_, list)| list.split(',').map(String::from)))
}

/// Returns the edits for these devices, in order. Later directories take precedence. An invalid file affects only its
/// own devices.
pub fn resolve(dirs: &[PathBuf], names: &[String]) -> Result<Vec<Edits>, DeviceError> {
    let mut specs = Vec::new();
    let mut read_error = String::new();
    for (rank, dir) in dirs.iter().enumerate() {
        let files = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        for file in
            files.filter(|file| file.extension().is_some_and(|extension| extension == "json" || extension == "yaml"))
        {
            match read(&file) {
                Ok(spec) => specs.push((rank, spec)),
                Err(error) => read_error = format!("; {} cannot be read: {error:.200}", file.display()),
            }
        }
    }

    Ok(choose(&specs, names).map_err(|error| format!("{error} (looked in {dirs:?}{read_error})"))?)
}

fn read(file: &Path) -> Result<Spec, String> {
    if !file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() <= FILE_BYTES_MAX) {
        return Err(format!("not a regular file of at most {FILE_BYTES_MAX} bytes"));
    }

    let handle = File::open(file).map_err(|error| error.to_string())?;
    let text = std::io::read_to_string(&handle).map_err(|error| error.to_string())?;
    let spec: Spec = skiff_json::from_str(&text)
        .or_else(|_| skiff_objects::yaml::from_str(&text))
        .map_err(|error| error.to_string())?;

    let dir = file.parent().unwrap_or(file);
    let is_protected = |metadata: &Metadata| metadata.uid() == 0 && metadata.mode() & 0o022 == 0;
    let unprotected = [(file, handle.metadata()), (dir, dir.metadata())]
        .into_iter()
        .find(|(_, metadata)| !metadata.as_ref().is_ok_and(is_protected));
    Ok(Spec { unprotected: unprotected.map(|(path, _)| path.to_owned()), ..spec })
}

fn choose(specs: &[(usize, Spec)], names: &[String]) -> Result<Vec<Edits>, String> {
    let mut resolved = Vec::new();
    let mut applied_specs = BTreeSet::new();
    let mut seen = BTreeSet::new();

    for name in names {
        if !seen.insert(name) {
            continue;
        }

        let (kind, device_name) = name.split_once('=').unwrap_or((name, ""));
        let specs_of_kind = specs.iter().enumerate().filter(|(_, (_, spec))| spec.kind == kind);
        let mut definitions: Vec<_> = specs_of_kind
            .filter_map(|(spec_index, (rank, spec))| {
                Some((rank, spec_index, spec.devices.iter().find(|device| device.name == device_name)?))
            })
            .collect();
        definitions.sort_by_key(|(rank, ..)| *rank);
        let (rank, spec_index, device) =
            definitions.pop().ok_or_else(|| format!("unresolvable CDI device {name:.200}"))?;
        if definitions.last().is_some_and(|(other_rank, ..)| *other_rank == rank) {
            return Err(format!("CDI device {name} is defined in two files in the same directory; remove one"));
        }

        let (_, spec) = &specs[spec_index];
        let is_first_use = applied_specs.insert(spec_index);
        let spec_edits = is_first_use.then_some(&spec.container_edits);
        for edits in spec_edits.into_iter().chain([&device.container_edits]) {
            if let Some(feature) = edits.unsupported() {
                return Err(format!(
                    "CDI device {name} needs {feature}, which this node does not support; only env, deviceNodes, bind mounts, hooks and additionalGids are supported"
                ));
            }
            for hook in &edits.hooks {
                hook.check(spec).map_err(|reason| format!("CDI device {name} has a hook, but {reason}"))?;
            }
            resolved.push(edits.clone());
        }
    }

    Ok(resolved)
}

impl Hook {
    fn check(&self, spec: &Spec) -> Result<(), String> {
        if let Some(path) = spec.unprotected.as_deref().map(Path::display) {
            return Err(format!(
                "users other than root can change {path}; review it, then run `chown root {path} && chmod go-w {path}`"
            ));
        }

        let problem = if !self.path.is_absolute() {
            "its path is not absolute"
        } else if self.timeout == Some(0) {
            "its timeout is 0"
        } else if self.env.iter().any(|entry| entry.find('=').is_none_or(|position| position == 0)) {
            "an entry of its env is not NAME=VALUE"
        } else {
            return Ok(());
        };
        Err(format!("{problem}; correct the CDI file"))
    }
}

impl DeviceNode {
    /// Returns the host path, or an error if its owner or mode differs from the spec.
    pub fn source(&self) -> Result<PathBuf, DeviceError> {
        let path = self.host_path.as_ref().unwrap_or(&self.path);
        let metadata = std::fs::metadata(path).map_err(|error| format!("the CDI device node {path}: {error}"))?;
        let requested = [
            (self.uid, metadata.uid()),
            (self.gid, metadata.gid()),
            (self.file_mode.map(|mode| mode & 0o777), metadata.mode() & 0o777),
        ];

        if requested.iter().any(|(requested, actual)| requested.is_some_and(|requested| requested != *actual)) {
            return Err(format!(
                "CDI device node {path} specifies a uid, gid or fileMode that differs from the host file; change the host file to match"
            ).into());
        }

        Ok(path.into())
    }
}

impl Edits {
    fn unsupported(&self) -> Option<String> {
        let field = self
            .others
            .iter()
            .find(|(_, value)| !value.is_null() && value.as_array().is_none_or(|list| !list.is_empty()));
        let mount = self.mounts.iter().find(|mount| !matches!(mount.r#type.as_str(), "" | "bind" | "none"));
        field.map(|(name, _)| name.clone()).or_else(|| Some(format!("a mount of type {}", mount?.r#type)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_node_must_match_host_file() {
        for (file_mode, is_accepted) in [(None, true), (Some(0o20666), true), (Some(0o600), false)] {
            assert_eq!(
                DeviceNode { path: "/dev/null".into(), file_mode, ..DeviceNode::default() }.source().is_ok(),
                is_accepted
            );
        }
    }

    #[test]
    fn resolves_device_names_to_edits() {
        let specs = [
            (1, "{kind: x/g, devices: [{name: '2', containerEdits: {env: [newer]}}]}"),
            (0, "{kind: x/g, containerEdits: {env: [all], hooks: []}, devices: [{name: '0', containerEdits: {env: [zero]}}, {name: '1'}, {name: '2'}, {name: '3'}]}"),
            (0, "{kind: x/g, devices: [{name: '3'}, {name: t, containerEdits: {mounts: [{type: tmpfs}]}}]}"),
            (0, "{kind: x/h, containerEdits: {hooks: [{path: bin/true}]}, devices: [{name: '0'}]}"),
        ].map(|(rank, text)| (rank, skiff_objects::yaml::from_str::<Spec>(text).unwrap()));

        for (names, expected) in [
            ("x/g=0 x/g=1 x/g=0", r#"["all", "zero"]"#),
            ("x/g=2", r#"["newer"]"#),
            ("x/g=3", "in two files"),
            ("x/g=t", "type tmpfs"),
            ("x/h=0", "not absolute"),
            ("x/g", "unresolvable"),
        ] {
            let actual = choose(&specs, &names.split(' ').map(String::from).collect::<Vec<_>>());
            let actual =
                format!("{:?}", actual.map(|edits| edits.into_iter().flat_map(|edit| edit.env).collect::<Vec<_>>()));
            assert!(actual.contains(expected), "{names}: {actual}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn hooks_need_a_file_that_only_root_can_change() {
        skiff_test_support::require_root();

        use std::os::unix::fs::{PermissionsExt, chown};

        let temp = skiff_test_support::temp_dir("cdi");
        let dirs = [temp.path().to_owned()];
        let file = temp.path().join("gpu.yaml");
        let spec = "{kind: x/g, devices: [{name: plain}, {name: hook, containerEdits: {hooks: [{path: /bin/true}]}}]}";
        std::fs::write(&file, spec).unwrap();

        for (owner, file_mode, dir_mode, is_accepted) in
            [(0, 0o644, 0o755, true), (7, 0o644, 0o755, false), (0, 0o664, 0o755, false), (0, 0o644, 0o757, false)]
        {
            chown(&file, Some(owner), None).unwrap();
            std::fs::set_permissions(&file, PermissionsExt::from_mode(file_mode)).unwrap();
            std::fs::set_permissions(temp.path(), PermissionsExt::from_mode(dir_mode)).unwrap();

            assert_eq!(resolve(&dirs, &["x/g=hook".into()]).is_ok(), is_accepted, "{owner} {file_mode:o} {dir_mode:o}");
            assert!(resolve(&dirs, &["x/g=plain".into()]).is_ok());
        }
    }
}

//! Converts Kubernetes volumes to CSI messages, and derives the names that nodes and the control plane share.
//!
//! Source: the CSI specification, and the Kubernetes CSI developer documentation.

use crate::csi::{Capabilities, MountVolume, Nothing, Numbered, VolumeCapability};
use k8s_openapi::api::core::v1::{CSIPersistentVolumeSource, PersistentVolume, PersistentVolumeSpec};
use sha2::{Digest as _, Sha256};
use skiff_json::Value;
use skiff_storage::local_volumes;
use skiff_types::base64;
use skiff_types::quantity::Quantity;
use std::collections::BTreeMap;

skiff_types::message_error! {
    /// A Secret whose values cannot be passed to a CSI driver.
    InvalidSecret
}

/// A CSI string map: parameters, contexts, secrets or topology segments.
pub type StringMap = BTreeMap<String, String>;

/// The PVC condition for a volume that still needs node expansion.
pub const RESIZE_PENDING: &str = "FileSystemResizePending";

const SINGLE_NODE_WRITER: i32 = 1;
const MULTI_NODE_READER_ONLY: i32 = 3;
const MULTI_NODE_MULTI_WRITER: i32 = 5;
const SINGLE_NODE_SINGLE_WRITER: i32 = 6;
const SINGLE_NODE_MULTI_WRITER: i32 = 7;

/// A CSI PersistentVolume.
#[derive(Clone, Copy)]
pub struct CsiVolume<'a> {
    pub name: &'a str,
    pub spec: &'a PersistentVolumeSpec,
    pub source: &'a CSIPersistentVolumeSource,
}

impl<'a> CsiVolume<'a> {
    /// `None` for other volumes, including `local-path` ones.
    pub fn of(volume: &'a PersistentVolume) -> Option<CsiVolume<'a>> {
        let spec = volume.spec.as_ref()?;
        let source = spec.csi.as_ref().filter(|source| source.driver != local_volumes::DRIVER)?;
        Some(CsiVolume { name: volume.metadata.name.as_deref()?, spec, source })
    }

    /// The volume's name in a Node's `volumesInUse`.
    pub fn unique_name(self) -> String {
        format!("kubernetes.io/csi/{}^{}", self.source.driver, self.source.volume_handle)
    }

    /// The name of its VolumeAttachment to a node.
    pub fn attachment(self, node: &str) -> String {
        format!("csi-{}", hash(&[&self.source.volume_handle, &self.source.driver, node]))
    }

    /// Whether several nodes may attach it at once.
    pub fn is_multi_node(self) -> bool {
        let has_mode = |mode: &str| self.spec.access_modes.iter().flatten().any(|listed| listed == mode);
        // Consistent with [`capability`]: a single-writer volume is exclusive to one node.
        has_mode("ReadWriteMany") || has_mode("ReadOnlyMany") && !has_mode("ReadWriteOnce")
    }

    pub fn capability(self) -> VolumeCapability {
        capability(self.spec, self.source.fs_type.as_deref())
    }
}

/// A volume's capacity, or 0 if it has none.
pub fn size_bytes(spec: &PersistentVolumeSpec) -> i64 {
    let amount = spec.capacity.as_ref().and_then(|amounts| amounts.get("storage"));
    amount.and_then(|amount| Quantity::parse(&amount.0).ok()).map_or(0, |amount| amount.value())
}

pub fn is_block(spec: &PersistentVolumeSpec) -> bool {
    spec.volume_mode.as_deref() == Some("Block")
}

/// The CSI capability for a volume's most permissive access mode.
pub fn capability(spec: &PersistentVolumeSpec, fs_type: Option<&str>) -> VolumeCapability {
    let has_mode = |mode: &str| spec.access_modes.iter().flatten().any(|listed| listed == mode);
    let modes = [
        ("ReadWriteMany", MULTI_NODE_MULTI_WRITER),
        ("ReadWriteOnce", SINGLE_NODE_MULTI_WRITER),
        ("ReadWriteOncePod", SINGLE_NODE_SINGLE_WRITER),
        ("ReadOnlyMany", MULTI_NODE_READER_ONLY),
    ];
    let number = modes.into_iter().find(|(mode, _)| has_mode(mode)).map_or(SINGLE_NODE_WRITER, |(_, number)| number);

    let mount = MountVolume {
        fs_type: fs_type.unwrap_or_default().into(),
        mount_flags: spec.mount_options.clone().unwrap_or_default(),
        volume_mount_group: String::new(),
    };
    let is_block_mode = is_block(spec);
    VolumeCapability {
        block: is_block_mode.then_some(Nothing {}),
        mount: (!is_block_mode).then_some(mount),
        access_mode: Some(Numbered { number }),
    }
}

impl VolumeCapability {
    /// Downgrades to `SINGLE_NODE_WRITER` for drivers without the single-node multi-writer capability.
    pub fn fit(&mut self, supports_multi_writer: bool) {
        if !supports_multi_writer && self.access_mode.is_some_and(|mode| mode.number >= SINGLE_NODE_SINGLE_WRITER) {
            self.access_mode = Some(Numbered { number: SINGLE_NODE_WRITER });
        }
    }
}

impl Capabilities {
    pub fn has(&self, number: i32) -> bool {
        self.capabilities.iter().any(|capability| capability.rpc == Some(Numbered { number }))
    }
}

/// The string members of a JSON object.
pub fn string_map(object: &Value) -> StringMap {
    let members = object.as_object().into_iter().flatten();
    members.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

/// Decodes a Secret's data.
///
/// # Errors
/// A value is not UTF-8, which CSI cannot carry.
pub fn secrets(secret: &Value) -> Result<StringMap, InvalidSecret> {
    let decode = |(key, value): (String, String)| match String::from_utf8(base64::decode(&value).unwrap_or_default()) {
        Ok(text) => Ok((key, text)),
        Err(_) => Err(format!("the key {key:?} of the Secret {} is not UTF-8", secret["metadata"]["name"])),
    };
    Ok(string_map(&secret["data"]).into_iter().map(decode).collect::<Result<_, String>>()?)
}

/// SHA-256 of the parts together, in hexadecimal.
pub fn hash(parts: &[&str]) -> String {
    hex::encode(Sha256::digest(parts.concat()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;
    use skiff_json::json;

    #[test]
    fn access_modes_are_encoded_as_csi_enum_values() {
        let check = |modes: &[&str], counts_writers: bool, expected: u8| {
            let spec = skiff_json::from_value(json!({"accessModes": modes, "volumeMode": "Block"})).unwrap();
            let mut found = capability(&spec, None);
            found.fit(counts_writers);
            assert_eq!(found.encode_to_vec(), [0x0a, 0, 0x1a, 2, 0x08, expected], "{modes:?}");
        };

        check(&["ReadWriteOnce"], false, 1);
        check(&["ReadWriteOnce"], true, 7);
        check(&["ReadWriteOncePod"], true, 6);
        check(&["ReadOnlyMany"], false, 3);
        check(&["ReadWriteOnce", "ReadWriteMany"], false, 5);
    }
}

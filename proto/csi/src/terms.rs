//! Kubernetes' objects in a driver's terms, and the names by which nodes and the control plane mean the same volume.
//!
//! Source: the CSI specification, and the Kubernetes CSI developer documentation.

use crate::csi::{Capabilities, MountVolume, Nothing, Numbered, VolumeCapability};
use k8s_openapi::api::core::v1::{CSIPersistentVolumeSource, PersistentVolume, PersistentVolumeSpec};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use skiff_types::quantity::Quantity;
use skiff_types::{base64, local_volumes};
use std::collections::BTreeMap;

skiff_types::message_error! {
    /// A Secret whose values cannot be passed to a CSI driver.
    InvalidSecret
}

/// Parameters, contexts, secrets, segments of topology.
pub type Texts = BTreeMap<String, String>;

/// The condition of a claim whose volume has grown, and whose node has not seen to that yet.
pub const RESIZE_PENDING: &str = "FileSystemResizePending";

const SINGLE_NODE_WRITER: i32 = 1;
const MULTI_NODE_READER_ONLY: i32 = 3;
const MULTI_NODE_MULTI_WRITER: i32 = 5;
const SINGLE_NODE_SINGLE_WRITER: i32 = 6;
const SINGLE_NODE_MULTI_WRITER: i32 = 7;

/// A volume of a driver.
#[derive(Clone, Copy)]
pub struct Driven<'a> {
    pub name: &'a str,
    pub spec: &'a PersistentVolumeSpec,
    pub source: &'a CSIPersistentVolumeSource,
}

impl<'a> Driven<'a> {
    /// None for any other, those of `local-path` too.
    pub fn of(volume: &'a PersistentVolume) -> Option<Driven<'a>> {
        let spec = volume.spec.as_ref()?;
        let source = spec.csi.as_ref().filter(|source| source.driver != local_volumes::DRIVER)?;
        Some(Driven { name: volume.metadata.name.as_deref()?, spec, source })
    }

    /// As a Node's `volumesInUse` names it.
    pub fn unique_name(self) -> String {
        format!("kubernetes.io/csi/{}^{}", self.source.driver, self.source.volume_handle)
    }

    /// The name of its VolumeAttachment to a node.
    pub fn attachment(self, node: &str) -> String {
        format!("csi-{}", hash(&[&self.source.volume_handle, &self.source.driver, node]))
    }

    /// Whether several nodes may have it at once.
    pub fn is_for_many(self) -> bool {
        let has = |mode: &str| self.spec.access_modes.iter().flatten().any(|one| one == mode);
        // As [`capability`] asks for it: what one node may write, no other has meanwhile.
        has("ReadWriteMany") || has("ReadOnlyMany") && !has("ReadWriteOnce")
    }

    pub fn capability(self) -> VolumeCapability {
        capability(self.spec, self.source.fs_type.as_deref())
    }
}

/// A volume's capacity; 0 where it names none.
pub fn size_bytes(spec: &PersistentVolumeSpec) -> i64 {
    let amount = spec.capacity.as_ref().and_then(|amounts| amounts.get("storage"));
    amount.and_then(|amount| Quantity::parse(&amount.0).ok()).map_or(0, |amount| amount.value())
}

pub fn is_block(spec: &PersistentVolumeSpec) -> bool {
    spec.volume_mode.as_deref() == Some("Block")
}

/// How a volume is used: by the widest of its modes.
pub fn capability(spec: &PersistentVolumeSpec, fs_type: Option<&str>) -> VolumeCapability {
    let has = |mode: &str| spec.access_modes.iter().flatten().any(|one| one == mode);
    let modes = [
        ("ReadWriteMany", MULTI_NODE_MULTI_WRITER),
        ("ReadWriteOnce", SINGLE_NODE_MULTI_WRITER),
        ("ReadWriteOncePod", SINGLE_NODE_SINGLE_WRITER),
        ("ReadOnlyMany", MULTI_NODE_READER_ONLY),
    ];
    let number = modes.into_iter().find(|(mode, _)| has(mode)).map_or(SINGLE_NODE_WRITER, |(_, number)| number);
    let mount = MountVolume {
        fs_type: fs_type.unwrap_or_default().into(),
        mount_flags: spec.mount_options.clone().unwrap_or_default(),
        volume_mount_group: String::new(),
    };
    let block = is_block(spec);
    VolumeCapability {
        block: block.then_some(Nothing {}),
        mount: (!block).then_some(mount),
        access_mode: Some(Numbered { number }),
    }
}

impl VolumeCapability {
    /// A driver that does not count the writers of one node knows one mode for them.
    pub fn fit(&mut self, counts_writers: bool) {
        if !counts_writers && self.access_mode.is_some_and(|mode| mode.number >= SINGLE_NODE_SINGLE_WRITER) {
            self.access_mode = Some(Numbered { number: SINGLE_NODE_WRITER });
        }
    }
}

impl Capabilities {
    pub fn has(&self, number: i32) -> bool {
        self.capabilities.iter().any(|one| one.rpc == Some(Numbered { number }))
    }
}

/// The members of an object that are texts.
pub fn texts(object: &Value) -> Texts {
    let members = object.as_object().into_iter().flatten();
    members.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

/// What a Secret holds.
///
/// # Errors
/// Bytes that are no text, which no call can carry.
pub fn secrets(secret: &Value) -> Result<Texts, InvalidSecret> {
    let plain = |(key, value): (String, String)| match String::from_utf8(base64::decode(&value).unwrap_or_default()) {
        Ok(text) => Ok((key, text)),
        Err(_) => Err(format!("the key {key:?} of the Secret {} is not UTF-8", secret["metadata"]["name"])),
    };
    Ok(texts(&secret["data"]).into_iter().map(plain).collect::<Result<_, String>>()?)
}

/// SHA-256 of the parts together, in hexadecimal.
pub fn hash(parts: &[&str]) -> String {
    hex::encode(Sha256::digest(parts.concat()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;
    use serde_json::json;

    #[test]
    fn modes_on_the_wire() {
        let check = |modes: &[&str], counts_writers: bool, expect: u8| {
            let spec = serde_json::from_value(json!({"accessModes": modes, "volumeMode": "Block"})).unwrap();
            let mut found = capability(&spec, None);
            found.fit(counts_writers);
            assert_eq!(found.encode_to_vec(), [0x0a, 0, 0x1a, 2, 0x08, expect], "{modes:?}");
        };
        check(&["ReadWriteOnce"], false, 1);
        check(&["ReadWriteOnce"], true, 7);
        check(&["ReadWriteOncePod"], true, 6);
        check(&["ReadOnlyMany"], false, 3);
        check(&["ReadWriteOnce", "ReadWriteMany"], false, 5);
    }
}

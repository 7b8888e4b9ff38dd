//! Persistent records of the ResourceClaims prepared for each pod. A record is written before the driver is called, and
//! removed after the driver has unprepared it.

use crate::pb::dra::{Claim, Device};
use serde::{Deserialize, Serialize};
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_json::Value;
use skiff_objects::devices::{DeviceId, allocated_devices, is_reserved};
use skiff_types::meta;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

/// The part of one pod's claim that belongs to one driver.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PreparedClaim {
    /// The pod's UID, and the claim's name in the pod spec.
    pub pod: String,
    pub entry: String,
    pub driver: String,
    pub claim: Claim,
    pub held: BTreeSet<DeviceId>,
    /// The devices that the driver returned.
    pub devices: Vec<Device>,
}

impl PreparedClaim {
    /// Returns one record per driver with devices in the claim. The reservation is checked because a pod with
    /// `nodeName` bypasses the scheduler.
    pub fn all(pod: &str, entry: &str, claim: &Value) -> Result<Vec<PreparedClaim>, String> {
        if !is_reserved(claim, pod) {
            return Err("it is not reserved for this pod; the scheduler allocates devices, so use a nodeSelector in place of nodeName".into());
        }

        let allocation = &claim["status"]["allocation"];
        let drivers: BTreeSet<_> = meta::list_at(allocation, &["devices", "results"])
            .iter()
            .map(|result| meta::str_at(result, &["driver"]))
            .collect();

        let record = |driver: &str| PreparedClaim {
            pod: pod.into(),
            entry: entry.into(),
            driver: driver.into(),
            claim: Claim {
                namespace: meta::namespace(claim).into(),
                uid: meta::uid(claim).into(),
                name: meta::name(claim).into(),
            },
            held: allocated_devices(allocation).filter(|id| id[0] == driver).collect(),
            devices: Vec::new(),
        };
        Ok(drivers.into_iter().map(record).collect())
    }

    /// Whether both records have the same claim and driver.
    pub fn shares(&self, other: &PreparedClaim) -> bool {
        self.claim.uid == other.claim.uid && self.driver == other.driver
    }

    pub fn is(&self, other: &PreparedClaim) -> bool {
        self.shares(other) && self.pod == other.pod && self.entry == other.entry
    }

    /// Whether `other` must be released first. The cluster considers a force-deleted pod's devices free while the pod
    /// still runs here.
    pub fn waits_for(&self, other: &PreparedClaim) -> bool {
        if self.shares(other) { self.held != other.held } else { !self.held.is_disjoint(&other.held) }
    }

    /// The CDI device names for one request, or for all requests if `request` is empty.
    pub fn names(&self, request: &str) -> impl Iterator<Item = &String> {
        let serves_request = move |device: &&Device| {
            let mut names = device.request_names.iter();
            request.is_empty()
                || device.request_names.is_empty()
                || names.any(|name| name.split('/').next() == Some(request))
        };
        self.devices.iter().filter(serves_request).flat_map(|device| &device.cdi_device_ids)
    }
}

pub fn load(file: &Path) -> io::Result<Vec<PreparedClaim>> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        bytes => Ok(skiff_json::from_slice(&bytes?)?),
    }
}

pub fn save(file: &Path, claims: &[PreparedClaim]) -> io::Result<()> {
    AtomicFile::new(file, Durability::Durable).write(&skiff_json::to_vec(claims)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn device_is_prepared_for_one_claim_at_a_time() {
        let record = |pod: &str, claim: &str, device: &str| {
            let status = json!({"reservedFor": [{"uid": "p"}], "allocation": {"devices": {"results": [{"driver": "d", "device": device}]}}});
            PreparedClaim::all(pod, "e", &json!({"metadata": {"uid": claim}, "status": status}))
        };

        assert!(record("stranger", "c", "a").is_err());
        let prepared = record("p", "c", "a").unwrap();

        for (claim, device, waits) in [("c", "a", false), ("c", "b", true), ("other", "a", true), ("other", "b", false)]
        {
            assert_eq!(record("p", claim, device).unwrap()[0].waits_for(&prepared[0]), waits, "{claim} {device}");
        }
    }
}

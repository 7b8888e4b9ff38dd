//! Which claims may be prepared for which pod. A record is on the disk before a driver hears of it, and goes when the driver has let go.

use crate::pb::dra::{Claim, Device};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skiff_api::devices::{DeviceId, held, is_reserved};
use skiff_types::meta;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

/// One driver's part in one claim of one pod.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// Its uid, and what it calls the claim.
    pub pod: String,
    pub entry: String,
    pub driver: String,
    pub claim: Claim,
    pub held: BTreeSet<DeviceId>,
    /// What the driver answered.
    pub devices: Vec<Device>,
}

impl Record {
    /// One for each driver that has devices in the claim. A pod that names its node has passed no scheduler: the reservation is its right to them.
    pub fn all(pod: &str, entry: &str, claim: &Value) -> Result<Vec<Record>, String> {
        if !is_reserved(claim, pod) {
            return Err("it is not reserved for this pod; the scheduler allocates devices, so use a nodeSelector in place of nodeName".into());
        }
        let allocation = &claim["status"]["allocation"];
        let drivers: BTreeSet<_> = meta::list_at(allocation, &["devices", "results"])
            .iter()
            .map(|one| meta::str_at(one, &["driver"]))
            .collect();
        let record = |driver: &str| Record {
            pod: pod.into(),
            entry: entry.into(),
            driver: driver.into(),
            claim: Claim {
                namespace: meta::namespace(claim).into(),
                uid: meta::uid(claim).into(),
                name: meta::name(claim).into(),
            },
            held: held(allocation).filter(|id| id[0] == driver).collect(),
            devices: Vec::new(),
        };
        Ok(drivers.into_iter().map(record).collect())
    }

    /// To the driver they are one.
    pub fn shares(&self, other: &Record) -> bool {
        self.claim.uid == other.claim.uid && self.driver == other.driver
    }

    pub fn is(&self, other: &Record) -> bool {
        self.shares(other) && self.pod == other.pod && self.entry == other.entry
    }

    /// The devices of a pod that was deleted by force are free for the cluster while it still runs here.
    pub fn waits_for(&self, other: &Record) -> bool {
        if self.shares(other) { self.held != other.held } else { !self.held.is_disjoint(&other.held) }
    }

    /// The names in CDI of its devices for one request; of all, for the empty name.
    pub fn names(&self, request: &str) -> impl Iterator<Item = &String> {
        let is_for = move |device: &&Device| {
            let mut names = device.request_names.iter();
            request.is_empty()
                || device.request_names.is_empty()
                || names.any(|name| name.split('/').next() == Some(request))
        };
        self.devices.iter().filter(is_for).flat_map(|device| &device.cdi_device_ids)
    }
}

pub fn load(file: &Path) -> io::Result<Vec<Record>> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

pub fn save(file: &Path, all: &[Record]) -> io::Result<()> {
    let fresh = file.with_extension("new");
    let mut out = File::create(&fresh)?;
    out.write_all(&serde_json::to_vec(all)?)?;
    out.sync_all()?;
    fs::rename(fresh, file)?;
    File::open(file.parent().unwrap_or(file))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_device_is_prepared_for_one_claim_at_a_time() {
        let record = |pod: &str, claim: &str, device: &str| {
            let status = json!({"reservedFor": [{"uid": "p"}], "allocation": {"devices": {"results": [{"driver": "d", "device": device}]}}});
            Record::all(pod, "e", &json!({"metadata": {"uid": claim}, "status": status}))
        };
        assert!(record("stranger", "c", "a").is_err());
        let there = record("p", "c", "a").unwrap();
        for (claim, device, waits) in [("c", "a", false), ("c", "b", true), ("other", "a", true), ("other", "b", false)]
        {
            assert_eq!(record("p", claim, device).unwrap()[0].waits_for(&there[0]), waits, "{claim} {device}");
        }
    }
}

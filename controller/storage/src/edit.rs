//! Checks machines, and turns an administrator's request into a new spec.

use anyhow::{Context as _, Result, ensure};
use skiff_storage::observed::{CephState, Survey, even_capacity_bytes};
use skiff_storage::request::Machine;
use skiff_storage::spec::{COPIES, Daemon, Keys, Membership, Monitor, Osd, Phase, Spec, new_key, new_uuid};
use skiff_storage::status::size;
use std::collections::BTreeSet;

const GIB: u64 = 1 << 30;
const MEMORY_MIN: u64 = GIB;
const SIZE_MIN: u64 = 2 * GIB;
const DEFAULT_SIZE_MAX: u64 = 100 * GIB;
/// The image, and the database of a monitor.
const OTHER_FILES: u64 = GIB;
/// A quarter of a monitor's lease, whose end is a time of day.
const CLOCK_SKEW_MAX_SECONDS: f64 = 0.25;

/// A machine that is to hold a copy.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub machine: Machine,
    pub survey: Survey,
    /// By how much its clock certainly differs from the server's.
    pub skew_seconds: f64,
}

impl Candidate {
    /// What keeps it from holding a copy, on its disk or in a file of this size.
    fn problems(&self, file_bytes: u64) -> Vec<String> {
        let survey = &self.survey;
        let mut problems = survey.problems.clone();

        if survey.available_memory_bytes < MEMORY_MIN {
            let available = size(survey.available_memory_bytes);
            problems.push(format!("Ceph needs {} of memory, and {available} is available", size(MEMORY_MIN)));
        }
        if self.skew_seconds > CLOCK_SKEW_MAX_SECONDS {
            problems.push(format!("its clock is off by {:.1} s; run NTP on all machines", self.skew_seconds));
        }
        if survey.disk_bytes.unwrap_or(file_bytes) < SIZE_MIN {
            problems.push(format!("a disk or --size must have at least {}", size(SIZE_MIN)));
        }

        let needed = OTHER_FILES.saturating_add(if self.machine.disk.is_some() { 0 } else { file_bytes });
        if survey.spare_bytes < needed {
            problems.push(format!(
                "its data directory needs {}, and can spare {}; free some space, or use --size or --disk",
                size(needed),
                size(survey.spare_bytes)
            ));
        }
        problems.iter().map(|problem| format!("node {}: {problem}", self.machine.node)).collect()
    }

    fn daemon(&self, id: String, image: &str) -> Daemon {
        Daemon { id, node: self.machine.node.clone(), image: image.into(), membership: Membership::Joining }
    }

    fn osd(&self, file_bytes: u64, image: &str) -> Osd {
        let size_bytes = self.survey.disk_bytes.unwrap_or(file_bytes >> 20 << 20);
        Osd { daemon: self.daemon(new_uuid(), image), disk: self.machine.disk.clone(), size_bytes }
    }
}

/// Picks three machines: those that pass the checks and have the most gigabytes to spare.
pub fn choose(mut candidates: Vec<Candidate>) -> Vec<Candidate> {
    candidates.sort_by_key(|candidate| {
        (candidate.problems(SIZE_MIN).len(), std::cmp::Reverse(candidate.survey.spare_bytes / GIB))
    });
    candidates.truncate(COPIES);
    candidates
}

/// The spec of a new cluster. By default, files take half of what the smallest machine can spare.
pub fn create(candidates: &[Candidate], file_bytes: Option<u64>, image: &str) -> Result<Spec> {
    let names: BTreeSet<_> = candidates.iter().map(|candidate| &candidate.machine.node).collect();
    ensure!(names.len() == candidates.len(), "a machine holds one copy, so name each node once, with one disk");
    ensure!(
        names.len() >= COPIES,
        "replicated storage needs three machines, and has {}; join or name more nodes",
        names.len()
    );

    let spare = candidates
        .iter()
        .filter(|candidate| candidate.machine.disk.is_none())
        .map(|candidate| candidate.survey.spare_bytes)
        .min();
    let file_bytes = file_bytes.unwrap_or((spare.unwrap_or(0) / 2 / GIB * GIB).clamp(SIZE_MIN, DEFAULT_SIZE_MAX));
    check(candidates, file_bytes, candidates[0].survey.address.is_ipv6())?;

    let monitor = |(candidate, name): (&Candidate, &str)| Monitor {
        daemon: candidate.daemon(name.into(), image),
        address: candidate.survey.address,
        initial: true,
    };
    Ok(Spec {
        fsid: new_uuid(),
        image: image.into(),
        client_image: image.into(),
        monitors: candidates.iter().zip(["a", "b", "c"]).map(monitor).collect(),
        osds: candidates.iter().map(|candidate| candidate.osd(file_bytes, image)).collect(),
        keys: Keys { node: new_key(), admin: new_key(), monitor: new_key() },
        ..Spec::default()
    })
}

fn check(candidates: &[Candidate], file_bytes: u64, is_ipv6: bool) -> Result<()> {
    let problems: Vec<_> = candidates.iter().flat_map(|candidate| candidate.problems(file_bytes)).collect();
    ensure!(problems.is_empty(), "nothing was changed:\n  {}", problems.join("\n  "));
    ensure!(
        candidates.iter().all(|candidate| candidate.survey.address.is_ipv6() == is_ipv6),
        "Ceph uses one address family; list the same one first in each machine's --node-ip"
    );
    Ok(())
}

/// By default, the new file is as large as the smallest OSD.
pub fn add(spec: &mut Spec, candidate: &Candidate, file_bytes: Option<u64>) -> Result<()> {
    let node = &candidate.machine.node;
    ensure!(
        candidate.survey.spec.as_ref().is_none_or(|surveyed| surveyed.fsid == spec.fsid),
        "node {node} has the data of another Ceph cluster; move agent/storage out of its data directory"
    );

    let file_bytes = file_bytes.or(spec.osds.iter().map(|osd| osd.size_bytes).min()).unwrap_or(SIZE_MIN);
    check(std::slice::from_ref(candidate), file_bytes, spec.monitors.iter().any(|monitor| monitor.address.is_ipv6()))?;
    spec.osds.push(candidate.osd(file_bytes, &spec.image));
    Ok(())
}

pub fn remove(spec: &mut Spec, node: &str) -> Result<()> {
    ensure!(spec.has_daemon_on(node), "node {node} holds no copy; see `skiff storage status`");

    for osd in spec.osds.iter_mut().filter(|osd| osd.daemon.node == node) {
        osd.daemon.membership = Membership::Leaving;
    }
    Ok(())
}

/// Checks that the machines that stay can hold all volumes.
pub fn check_remaining(spec: &Spec, ceph: &CephState) -> Result<()> {
    ensure!(
        spec.staying().count() >= COPIES,
        "three machines must remain; replace this one with `skiff storage add NEW --replace OLD`"
    );

    // An unavailable pool may need this change to become available.
    let in_use = ceph.reserved_bytes().or(ceph.osds.values().map(|osd| osd.used_bytes).max());
    let needed = in_use.context("Ceph has no OSD yet; repeat `skiff storage enable`")?;
    let capacity = even_capacity_bytes(spec);
    ensure!(
        needed <= capacity,
        "the volumes need {}, and the machines would have room for {}; add a machine or a larger disk first",
        size(needed),
        size(capacity)
    );
    Ok(())
}

/// Whether a machine already holds a copy as requested. It is an error if it holds one in another way.
pub fn holds_copy(spec: &Spec, Machine { node, disk }: &Machine, file_bytes: Option<u64>) -> Result<bool> {
    let Some(osd) = spec.staying().find(|osd| osd.daemon.node == *node) else { return Ok(false) };

    ensure!(
        osd.disk == *disk && (disk.is_some() || file_bytes.is_none_or(|bytes| bytes >> 20 == osd.size_bytes >> 20)),
        "node {node} already holds a copy on another disk or of another size; run `skiff storage add {node} --replace {node}`"
    );
    Ok(true)
}

/// The newest spec: the stored one, or one that two machines agree on, so that no single node can bring its own.
pub fn recover(stored: Option<Spec>, candidates: &[Candidate]) -> Result<Option<Spec>> {
    let held: Vec<_> = candidates.iter().filter_map(|candidate| candidate.survey.spec.as_ref()).collect();
    let is_related = |spec: &Spec| stored.as_ref().is_none_or(|stored| stored.fsid == spec.fsid);
    let is_confirmed =
        |spec: &Spec| !spec.keys.admin.is_empty() && held.iter().filter(|other| **other == spec).count() > 1;

    let usable = held.iter().copied().filter(|spec| is_related(spec) && is_confirmed(spec));
    let newest = usable.chain(&stored).max_by_key(|spec| spec.generation).cloned();
    if let (None, Some(holder)) = (&newest, candidates.iter().find(|candidate| candidate.survey.spec.is_some())) {
        anyhow::bail!(
            "node {} has data of a Ceph cluster; start its other machines, or move agent/storage out of its data directory",
            holder.machine.node
        );
    }
    Ok(newest)
}

/// Handles `enable` on an existing cluster. One that has never worked holds no data, so its image changes at once.
pub fn repeat(spec: &mut Spec, named: &[Machine], file_bytes: Option<u64>, image: Option<&str>) -> Result<()> {
    let specs: Vec<_> =
        spec.staying().map(|osd| Machine { node: osd.daemon.node.clone(), disk: osd.disk.clone() }).collect();
    for machine in if named.is_empty() { &specs } else { named } {
        let node = &machine.node;
        ensure!(holds_copy(spec, machine, file_bytes)?, "storage is already enabled; run `skiff storage add {node}`");
    }

    let Some(image) = image.filter(|image| *image != spec.image) else { return Ok(()) };
    ensure!(spec.phase == Phase::Starting, "storage is already enabled; run `skiff storage update --image {image}`");
    spec.image = image.into();
    spec.client_image = image.into();
    for daemon in spec.daemons_mut() {
        daemon.image = image.into();
    }
    Ok(())
}

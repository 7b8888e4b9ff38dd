//! Decides about Ceph's manager and the repair of damaged copies, and describes both.

use crate::world::World;
use skiff_storage::observed::{CephState, PlacementGroup, Repair};
use skiff_storage::spec::{Phase, Spec};

/// A few bad sectors are normal. Ceph's own warning has the same limit.
const READ_ERRORS_MAX: u64 = 10;

#[derive(Debug, PartialEq)]
pub(crate) enum Upkeep<'a> {
    /// The clients have yet to restart with the new image.
    AwaitClients,
    AwaitManager,
    /// Hands over from this manager to a standby.
    MoveManager(&'a str),
    /// Of these placement groups.
    Repair(Vec<&'a str>),
}

pub(crate) fn next<'a>(spec: &Spec, ceph: &'a CephState) -> Option<Upkeep<'a>> {
    let managers = ceph.managers.as_ref().filter(|_| spec.phase == Phase::Running)?;
    let Some(active) = &managers.active else {
        return match &managers.missing_from_image {
            Some(image) if *image == spec.client_image => None,
            Some(_) => Some(Upkeep::AwaitClients),
            None => Some(Upkeep::AwaitManager),
        };
    };

    // Ceph replaces only a manager that is silent, and not one whose machine was taken out.
    let is_well = |name: &String| {
        let mut monitors = spec.monitors.iter().map(|monitor| &monitor.daemon);
        monitors.find(|monitor| monitor.id == *name).is_some_and(|monitor| {
            spec.daemons().filter(|daemon| daemon.node == monitor.node).all(|daemon| ceph.is_up(&daemon.id))
        })
    };
    if !is_well(active) && managers.standbys.iter().any(is_well) {
        return Some(Upkeep::MoveManager(active));
    }

    // A periodic scrub repairs what it finds, but not one that was requested, or that an older OSD ran.
    let is_due = |group: &&PlacementGroup| group.is_inconsistent && group.is_clean && group.repair == Repair::Idle;
    let groups: Vec<_> = ceph.groups.iter().filter(is_due).map(|group| group.name.as_str()).collect();
    (!groups.is_empty()).then_some(Upkeep::Repair(groups))
}

/// The machines that may have a damaged copy, such as `s1 or s3`. `None` if no copy is damaged.
pub(crate) fn damaged_machines(spec: &Spec, ceph: &CephState) -> Option<String> {
    let suspects: Vec<_> = ceph.groups.iter().flat_map(|group| ceph.suspects(group)).collect();
    let is_suspect = |uuid: &str| ceph.osds.get(uuid).is_some_and(|osd| suspects.contains(&osd.id));

    let nodes: Vec<_> =
        spec.daemons().filter(|daemon| is_suspect(&daemon.id)).map(|daemon| daemon.node.as_str()).collect();
    (!nodes.is_empty()).then(|| nodes.join(" or "))
}

/// The nodes whose disks have failed reads, with their number.
fn read_errors<'a>(spec: &'a Spec, ceph: &'a CephState) -> impl Iterator<Item = (&'a str, u64)> {
    let counts =
        spec.staying().filter_map(|osd| Some((osd.daemon.node.as_str(), ceph.osds.get(&osd.daemon.id)?.read_errors)));
    counts.filter(|(_, count)| *count > 0)
}

pub(crate) fn problems(World { spec, .. }: &World, ceph: &CephState) -> Vec<String> {
    let mut problems = Vec::new();
    if next(spec, ceph) == Some(Upkeep::AwaitManager) {
        problems.push("Ceph's manager does not run; see the pods ceph-mgr in kube-system".into());
    }

    if let Some(nodes) = damaged_machines(spec, ceph) {
        let next_step = if ceph.groups.iter().any(|group| group.is_inconsistent && group.repair == Repair::Failed) {
            "Ceph could not repair it, so see \"Damaged copies\" in docs/tasks/replicated-storage.md"
        } else if lacks_manager(spec, ceph) {
            "run `skiff storage update` to have it repaired"
        } else {
            "Ceph repairs it from the other copies"
        };
        problems.push(format!("a copy on node {nodes} is damaged; {next_step}"));
    }

    problems.extend(read_errors(spec, ceph).filter(|(_, count)| *count > READ_ERRORS_MAX).map(|(node, count)| {
        format!(
            "the disk of node {node} keeps losing data, with {count} failed reads; \
             replace it with `skiff storage add {node} --replace {node} --disk DEVICE`"
        )
    }));
    problems
}

pub(crate) fn notes(spec: &Spec, ceph: &CephState) -> Vec<String> {
    let few_errors = read_errors(spec, ceph).filter(|(_, count)| *count <= READ_ERRORS_MAX);
    let mut notes: Vec<_> = few_errors
        .map(|(node, count)| format!("the disk of node {node} has had failed reads ({count}); check its SMART data"))
        .collect();

    if lacks_manager(spec, ceph) {
        notes.push(
            "this image lacks Ceph's manager, which prunes old maps and repairs copies; run `skiff storage update`"
                .into(),
        );
    }
    notes
}

fn lacks_manager(spec: &Spec, ceph: &CephState) -> bool {
    ceph.managers.as_ref().is_some_and(|managers| managers.missing_from_image.as_ref() == Some(&spec.image))
}

//! Describes the state of replicated storage in plain words.

use crate::world::World;
use crate::{blocked, plan, upkeep};
use skiff_storage::observed::CephState;
use skiff_storage::spec::{COPIES, Daemon, Membership, Osd, Phase};
use skiff_storage::status::{Health, MachineState, MachineStatus, Status, size};

/// Ceph's health checks that need an operator, with the next step.
const CHECKS: [(&str, &str); 7] = [
    ("MON_CLOCK_SKEW", "run NTP on all machines"),
    ("MON_DISK_LOW", "free space in the data directory"),
    ("MON_DISK_CRIT", "free space in the data directory"),
    ("OSD_NEARFULL", "delete snapshots, or run `skiff storage add`"),
    ("OSD_BACKFILLFULL", "delete snapshots, or run `skiff storage add`"),
    ("OBJECT_UNFOUND", "start every storage machine, or else restore the volumes from a backup"),
    ("OSD_FULL", "writes have stopped; run `skiff storage add`"),
];

pub fn disabled() -> Status {
    Status {
        summary: "Replicated storage is not enabled; `skiff storage enable` sets it up.".into(),
        ..Status::default()
    }
}

pub fn describe(world: &World) -> Status {
    let spec = &world.spec;
    let activity = plan::next(world).map(|step| step.activity);
    if spec.phase == Phase::Disabling {
        return Status { activity, problems: node_problems(world).collect(), ..disabled() };
    }

    let ceph = world.ceph.clone().unwrap_or_default();
    let rebuilt_percent = rebuilt_percent(&ceph);
    let (health, summary) = with_exclusion(world, health(world, &ceph, rebuilt_percent));
    let mut status = Status {
        health,
        summary,
        is_unobserved: world.ceph.is_err(),
        has_stalled_volumes: !stalled_nodes(world).is_empty(),
        copies: ceph.good_copies().min(COPIES),
        rebuilt_percent,
        capacity_bytes: ceph.capacity_bytes(spec),
        reserved_bytes: ceph.reserved_bytes().unwrap_or(0),
        used_bytes: ceph.osds.values().map(|osd| osd.used_bytes).sum::<u64>() / ceph.copies().max(1) as u64,
        image: spec.image.clone(),
        activity,
        machines: spec.osds.iter().map(|osd| machine(world, &ceph, osd)).collect(),
        problems: Vec::new(),
        notes: upkeep::notes(spec, &ceph),
    };

    status.problems = problems(world, &status).into_iter().chain(node_problems(world)).collect();
    status
}

fn health(world: &World, ceph: &CephState, rebuilt_percent: Option<u64>) -> (Health, String) {
    let copies = ceph.copies();
    let stalled = stalled_nodes(world).join(" and ");
    let is_all_up = world.spec.daemons().all(|daemon| ceph.is_up(&daemon.id));

    match rebuilt_percent {
        _ if world.spec.phase == Phase::Starting => (Health::Starting, "Ceph is starting.".into()),
        _ if world.ceph.is_err() => (Health::Unavailable, "Ceph does not respond, so volumes may be waiting.".into()),
        _ if !ceph.is_active() => {
            (Health::Unavailable, "Volumes are waiting, because some data has fewer than 2 copies online.".into())
        }
        _ if !stalled.is_empty() => {
            (Health::Degraded, format!("Volumes on node {stalled} are waiting, although all data has {copies} copies."))
        }
        _ if let Some(nodes) = upkeep::damaged_machines(&world.spec, ceph) => {
            (Health::Degraded, format!("Volumes work, but a copy on node {nodes} is damaged."))
        }
        Some(percent) if copies >= COPIES => {
            (Health::Rebuilding, format!("All data has 3 copies, and is moving between machines: {percent} % done."))
        }
        Some(percent) => (
            Health::Rebuilding,
            format!("Volumes work. Some data has {copies} of 3 copies, and is being rebuilt: {percent} % done."),
        ),
        None if copies < COPIES => (
            Health::Degraded,
            format!("Volumes work with {copies} of 3 copies. They stop if another storage machine is lost."),
        ),
        None if !is_all_up => (Health::Degraded, "All data has 3 copies, but a machine is not up.".into()),
        None if let Some(path) = blocked::paths(world).first() => {
            (Health::Degraded, format!("All data has 3 copies, but {path}, so an attach or a failover may fail."))
        }
        None if let Some(node) = silent_clients(world).next() => {
            (Health::Degraded, format!("All data has 3 copies, but node {node} cannot attach volumes."))
        }
        None => (Health::Healthy, "All data has 3 copies. Any one machine can be lost.".into()),
    }
}

fn stalled_nodes(world: &World) -> Vec<&str> {
    let nodes = world.nodes.keys().map(String::as_str);
    nodes.filter(|node| world.report(node).is_some_and(|report| report.has_stalled_volumes)).collect()
}

fn silent_clients(world: &World) -> impl Iterator<Item = &String> {
    world.nodes.keys().filter(|node| world.report(node).is_some_and(|report| report.is_client_silent))
}

/// Ceph may not show yet that a machine is out.
fn with_exclusion(world: &World, (health, summary): (Health, String)) -> (Health, String) {
    match &world.excluded {
        None => (health, summary),
        Some(excluded) if health == Health::Healthy => (Health::Degraded, format!("{}.", excluded.summary())),
        Some(excluded) => (health, format!("{summary} {}.", excluded.summary())),
    }
}

/// The share of objects that have all their copies in place. `None` unless data has somewhere to go.
fn rebuilt_percent(ceph: &CephState) -> Option<u64> {
    let objects: u64 = ceph.groups.iter().map(|group| group.objects).sum();
    let pending: u64 = ceph.groups.iter().map(|group| group.pending.min(group.objects)).sum();

    let is_rebuilding = ceph.groups.iter().any(|group| !group.is_clean && group.assigned.len() >= COPIES);
    is_rebuilding.then(|| ((objects - pending) * 100 / objects.max(1)).min(99))
}

fn machine(world: &World, ceph: &CephState, Osd { daemon, disk, size_bytes }: &Osd) -> MachineStatus {
    let monitor = world.spec.monitors.iter().find(|monitor| monitor.daemon.node == daemon.node);
    // Without a quorum, only the agents can tell which machines run.
    let is_up = |daemon: &Daemon| if world.ceph.is_ok() { ceph.is_up(&daemon.id) } else { world.is_live(&daemon.node) };

    MachineStatus {
        node: daemon.node.clone(),
        state: match daemon.membership {
            Membership::Joining => MachineState::Joining,
            Membership::Leaving => MachineState::Leaving,
            Membership::Member if is_up(daemon) => MachineState::Up,
            Membership::Member => MachineState::Down,
        },
        monitor: monitor.map(|monitor| is_up(&monitor.daemon)),
        disk: disk.clone(),
        size_bytes: *size_bytes,
        used_bytes: ceph.osds.get(&daemon.id).map_or(0, |osd| osd.used_bytes),
    }
}

fn problems(world: &World, status: &Status) -> Vec<String> {
    let mut problems = Vec::new();
    if world.is_outdated() {
        problems.push("the machines have newer storage settings than the cluster; run `skiff storage enable`".into());
    }

    let excluded = world.excluded.as_ref();
    problems.extend(excluded.map(|excluded| format!("node {} is faulty; {}", excluded.node, excluded.next_step())));
    problems.extend(silent_clients(world).map(|node| {
        format!(
            "the pod kube-system/ceph-client-{node} does not respond; read its log, and if it hangs, restart it with \
             `pkill -KILL -f ceph/bin/bridge.py` on {node}"
        )
    }));

    let ceph = match &world.ceph {
        _ if status.health == Health::Starting => return problems,
        Ok(ceph) => ceph,
        Err(error) => {
            let monitors = world.spec.monitors.iter().map(|monitor| monitor.daemon.node.as_str());
            let silent: Vec<_> = monitors.filter(|node| !world.is_live(node)).collect();
            problems.push(match silent.len() {
                2.. => format!("two of Ceph's three monitors must run; start {} ({error})", silent.join(" or ")),
                _ => format!(
                    "Ceph did not respond ({error}); `skiff status` shows a hung disk, a cut path or a wrong clock"
                ),
            });
            return problems;
        }
    };

    problems.extend(blocked::paths(world).iter().map(blocked::Path::problem));
    for MachineStatus { node, state, monitor, .. } in &status.machines {
        let description = match state {
            _ if excluded.is_some_and(|excluded| excluded.node == *node) && world.is_live(node) => continue,
            MachineState::Down => "copy",
            MachineState::Up if *monitor == Some(false) => "monitor",
            _ => continue,
        };
        let next_step = if world.is_live(node) {
            "the machine runs, so check its disk, its network and its ceph pods in kube-system".into()
        } else if !world.nodes.contains_key(node) {
            format!("its Node was deleted, so have it join again, or run `skiff storage add NEW --replace {node}`")
        } else {
            format!("start the machine, or if it is gone, run `skiff storage add NEW --replace {node}`")
        };
        problems.push(format!("the {description} on node {node} is offline; {next_step}"));
    }

    problems.extend(CHECKS.iter().filter_map(|(code, fix)| Some(format!("Ceph: {}; {fix}", ceph.checks.get(*code)?))));
    problems.extend(upkeep::problems(world, ceph));
    if status.reserved_bytes > status.capacity_bytes {
        let excess = size(status.reserved_bytes - status.capacity_bytes);
        problems.push(format!("full volumes would exceed the pool by {excess}; run `skiff storage add`"));
    }
    problems
}

fn node_problems(world: &World) -> impl Iterator<Item = String> {
    world.nodes.iter().filter_map(|(node, report)| match report.as_ref()? {
        Ok(report) => Some(format!("node {node}: {}", report.problem.as_ref()?)),
        Err(error) => Some(error.clone()),
    })
}

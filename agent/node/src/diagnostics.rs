//! Node diagnostics for `skiff doctor` (`nodes/NAME/proxy/checkup`): host checks and probes of the paths to other
//! nodes.

mod probe_pods;

use crate::context::Agent;
use crate::network::dns::NodeDns;
use crate::network::placement;
use crate::serve::Serve as _;
use axum::{Json, Router, routing::get};
use skiff_network::Network;
use skiff_routes::agent::kubelet::NETWORK;
use skiff_routes::checkup::{NodeDiagnostics, NodeNetwork, ServerConnection};
use skiff_routing::encryption::Stage;
use std::path::Path;
use std::sync::Arc;

/// Host readings from the kernel. Pairs are (used, total).
#[derive(Default)]
struct HostReadings {
    connections: (u64, u64),
    blocks: (u64, u64),
    files: (u64, u64),
    /// The cgroup v2 controllers and v1 hierarchies.
    controllers: String,
    /// Forwarding sysctls that are off for an IP family that pods use.
    disabled_sysctls: Vec<&'static str>,
}

pub(super) fn route(agent: &'static Agent, dns: &NodeDns) -> Router {
    let network = &agent.network;
    let dir = agent.link.dir();
    let probe_pods = probe_pods::routes(network.clone());
    let node = Arc::new(tokio::sync::Mutex::new((network.clone(), dns.clone(), dir.to_owned())));
    let handler = async move || {
        // Run one check at a time: each uses threads, and peers rate-limit their ICMP errors.
        let (network, dns, dir) = &*node.lock().await;
        let mut faults = faults(&read(dir, &network.pods()));
        faults.extend(data_faults(dir));
        faults.extend(network.diverted_routes());
        faults.extend(network.degraded_warning().map(str::to_owned));
        let dns_problems = dns.server.dns_problems();
        let advise = |message| format!("{message}; check /etc/resolv.conf, or set --dns-upstream");
        faults.extend(dns_problems.iter().map(advise));

        let passages =
            network.probe().await.inspect_err(|error| faults.push(format!("could not probe any path: {error:#}")));
        Json(NodeDiagnostics {
            passages: passages.unwrap_or_default(),
            faults,
            now_ms: jiff::Timestamp::now().as_millisecond(),
            placement: Some(placement::of(agent)),
        })
    };

    Router::new().route("/checkup", get(handler)).serve(&NETWORK, move || describe_network(agent)).merge(probe_pods)
}

async fn describe_network(agent: &'static Agent) -> Json<NodeNetwork> {
    let connections = agent.link.connection_addresses().into_iter();
    let mut described = NodeNetwork {
        placement: placement::of(agent),
        always_encrypts: agent.encryption.is_fixed(),
        subnet: agent.network.open_subnet().map(|subnet| subnet.to_string()),
        servers: connections
            .map(|path| ServerConnection { advertised: path.server, dialed: path.gateway.unwrap_or(path.server) })
            .collect(),
        obstacle: agent.encryption.failure.lock().clone(),
        stage: *agent.encryption.stage.borrow(),
        ..NodeNetwork::default()
    };

    if described.stage == Stage::Prepared
        && let Err(error) = test_tunnels(&agent.network, &mut described).await
    {
        described.obstacle = Some(format!("{error:#}"));
    }
    Json(described)
}

async fn test_tunnels(network: &Network, described: &mut NodeNetwork) -> anyhow::Result<()> {
    described.silent_tunnels = network.silent_tunnels().await?;
    described.unreachable = network.unreachable(described.silent_tunnels.clone()).await?;
    Ok(())
}

/// The faults of the host and of the agent's data, without those of disk space. Blocks.
pub(crate) fn standing_faults(network: &Network, dir: &Path) -> Vec<String> {
    // The problem list evaluates disks from separate measurements, and a missing controller is not an outage.
    let readings = HostReadings { blocks: (0, 0), files: (0, 0), ..read(dir, &network.pods()) };
    let readings = HostReadings { controllers: "cpu memory pids".into(), ..readings };
    faults(&readings).into_iter().chain(data_faults(dir)).chain(network.diverted_routes()).collect()
}

/// Reports the pods that run without the AppArmor profile that they started with. Blocks.
pub(crate) fn unconfined_pods(pods: &skiff_pods::PodDirectory) -> Vec<String> {
    if !skiff_runtime::apparmor::is_enabled() {
        return Vec::new();
    }

    let lost = pods.all().into_iter().filter_map(|(_, pod)| pod.sandbox?.lost_apparmor_profile());
    let mut counts = std::collections::BTreeMap::<String, usize>::new();
    for profile in lost {
        *counts.entry(profile).or_default() += 1;
    }

    let describe = |(profile, count)| {
        format!(
            "the AppArmor profile {profile} was unloaded, which leaves {} unconfined: restart the pods that ask for it",
            skiff_types::plural::count(count, "pod")
        )
    };
    counts.into_iter().map(describe).collect()
}

/// Reports a second cluster, a missing volume disk, and missing data that pods wait for. `dir` is the agent's.
pub fn data_faults(dir: &Path) -> Vec<String> {
    let cluster_conflict = match crate::membership::cluster_pin::ClusterPin::load(dir) {
        Ok(pin) => pin.conflict(),
        Err(error) => Some(format!("cannot read which cluster this node follows: {error}")),
    };

    let volumes = skiff_pods::LocalVolumes::new(&dir.join("volumes")).faults(&dir.join("pods"));
    let folders = skiff_pods::LocalFolders::new(&dir.join("volumes")).faults(&dir.join("pods"));
    let missing = volumes.iter().map(ToString::to_string).chain(folders.iter().map(ToString::to_string));
    cluster_conflict.into_iter().chain(missing).collect()
}

/// Returns host problems that need no agent to detect: a full disk or conntrack table, and missing cgroup controllers.
/// `dir` must exist.
pub fn host_faults(dir: &Path) -> Vec<String> {
    faults(&read(dir, &[]))
}

fn text(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn number(sysctl: &str) -> u64 {
    text(&format!("/proc/sys/net/{sysctl}")).trim().parse().unwrap_or(0)
}

fn connections() -> (u64, u64) {
    (number("netfilter/nf_conntrack_count"), number("netfilter/nf_conntrack_max"))
}

fn nearly_full_percent((used, total): (u64, u64)) -> Option<u64> {
    used.saturating_mul(100).checked_div(total).filter(|percent| *percent >= 90)
}

/// The number of tracked connections, if that is a fault.
pub(crate) fn nearly_full_conntrack() -> Option<u64> {
    let (used, total) = connections();
    nearly_full_percent((used, total)).map(|_| used)
}

fn read(dir: &Path, pods: &[skiff_network::AttachedPod]) -> HostReadings {
    let ips: Vec<_> = pods.iter().flat_map(|pod| &pod.ips).collect();
    let sysctls = [("ipv4/ip_forward", true), ("ipv6/conf/all/forwarding", false)].into_iter();
    let disabled = sysctls.filter(|(name, is_ipv4)| ips.iter().any(|ip| ip.is_ipv4() == *is_ipv4) && number(name) == 0);

    let disk = nix::sys::statvfs::statvfs(dir).ok();
    let hierarchies =
        text("/proc/self/cgroup").lines().filter_map(|line| line.split(':').nth(1)).collect::<Vec<_>>().join(",");

    HostReadings {
        connections: connections(),
        blocks: disk.map_or((0, 0), |disk| {
            let used = disk.blocks().saturating_sub(disk.blocks_free());
            (used, used + disk.blocks_available())
        }),
        files: disk.map_or((0, 0), |disk| (disk.files().saturating_sub(disk.files_free()), disk.files())),
        controllers: text("/sys/fs/cgroup/cgroup.controllers") + &hierarchies,
        disabled_sysctls: disabled.map(|(name, _)| name).collect(),
    }
}

fn faults(readings: &HostReadings) -> Vec<String> {
    let usages = [
        (
            readings.connections,
            "the conntrack table",
            "new connections are dropped when it is full; raise net.netfilter.nf_conntrack_max",
        ),
        (readings.blocks, "the disk of the data directory", "free some space, or pods will be evicted"),
        (readings.files, "the data directory's inode table", "remove small files, or pods will be evicted"),
    ];

    let nearly_full = usages.into_iter().filter_map(|(amounts, resource, advice)| {
        let percent = nearly_full_percent(amounts)?;
        Some(format!("{resource} is {percent} % full: {advice}"))
    });
    let missing_controllers = ["cpu", "memory", "pids"]
        .into_iter()
        .filter(|name| !readings.controllers.split([' ', ',', '\n']).any(|controller| controller == *name));
    let missing_controllers = missing_controllers.map(|name| {
        format!(
            "the {name} cgroup controller is missing, so its limits are not enforced: boot with cgroup_enable={name} \
             (in /boot/firmware/cmdline.txt on Raspberry Pi OS)"
        )
    });
    let disabled_forwarding = readings.disabled_sysctls.iter().map(|name| {
        format!("net/{name} is 0 although the agent keeps setting it, so pods have no connectivity: find the program that resets it")
    });

    nearly_full.chain(missing_controllers).chain(disabled_forwarding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_host_faults() {
        let healthy = || HostReadings {
            controllers: "cpu,cpuacct,memory pids\n".into(),
            blocks: (89, 100),
            ..HostReadings::default()
        };

        let check = |readings: HostReadings, expected: &str| {
            assert!(matches!(&faults(&readings)[..], [fault] if fault.contains(expected)), "{expected}")
        };
        assert!(faults(&healthy()).is_empty());
        check(HostReadings { connections: (950, 1000), ..healthy() }, "conntrack table is 95 % full");
        check(HostReadings { files: (10, 10), ..healthy() }, "inode table is 100 % full");
        check(
            HostReadings { controllers: "cpuset memory pids".into(), ..healthy() },
            "the cpu cgroup controller is missing",
        );
        check(HostReadings { disabled_sysctls: vec!["ipv4/ip_forward"], ..healthy() }, "net/ipv4/ip_forward");
    }
}

//! The node's side of `skiff doctor` (`nodes/NAME/proxy/checkup`): checks of the host and of the paths to other nodes.

pub mod probe_pods;

use super::names::Names;
use axum::{Json, Router, routing::get};
use serde::{Deserialize, Serialize};
use skiff_network::Network;
use skiff_network::probe::Passage;
use std::path::Path;
use std::sync::Arc;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Checkup {
    pub passages: Vec<Passage>,
    /// Of the node itself, each with what to do.
    pub faults: Vec<String>,
    /// Its clock when it answered, since 1970.
    pub now_ms: i64,
}

/// What the kernel says of the machine; pairs are how much is used, of how much.
#[derive(Default)]
struct Readings {
    connections: (u64, u64),
    blocks: (u64, u64),
    files: (u64, u64),
    /// Those of version 2, and the hierarchies of version 1.
    controllers: String,
    /// The families that the node has pods of, and does not forward.
    unforwarded: Vec<&'static str>,
}

/// `dir`: where the agent keeps its data.
pub(super) fn route(network: &Network, names: &Names, dir: &Path) -> Router {
    let probe_pods = probe_pods::routes(network.clone());
    let node = Arc::new(tokio::sync::Mutex::new((network.clone(), names.clone(), dir.to_owned())));
    let answer = async move || {
        // One at a time: each takes threads, and the others' kernels refuse only so often.
        let (network, names, dir) = &*node.lock().await;
        let mut faults = faults(&read(dir, &network.pods()));
        faults.extend(network.shortcoming().map(str::to_owned));
        faults.extend(
            names
                .server
                .complaints()
                .iter()
                .map(|said| format!("{said}; see /etc/resolv.conf, or give --dns-upstream")),
        );
        let passages =
            network.probe().await.inspect_err(|error| faults.push(format!("no way could be tried: {error:#}")));
        Json(Checkup {
            passages: passages.unwrap_or_default(),
            faults,
            now_ms: jiff::Timestamp::now().as_millisecond(),
        })
    };
    Router::new().route("/checkup", get(answer)).merge(probe_pods)
}

/// The faults of this host that need no agent: a full disk or conntrack table, and missing cgroup controllers. `dir` must exist.
pub fn host_faults(dir: &Path) -> Vec<String> {
    faults(&read(dir, &[]))
}

fn read(dir: &Path, pods: &[skiff_network::Pod]) -> Readings {
    let text = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let number = |name: &str| text(&format!("/proc/sys/net/{name}")).trim().parse().unwrap_or(0);
    let ips: Vec<_> = pods.iter().flat_map(|pod| &pod.ips).collect();
    let switches = [("ipv4/ip_forward", true), ("ipv6/conf/all/forwarding", false)].into_iter();
    let off = switches.filter(|(name, four)| ips.iter().any(|ip| ip.is_ipv4() == *four) && number(name) == 0);
    let disk = nix::sys::statvfs::statvfs(dir).ok();
    let hierarchies =
        text("/proc/self/cgroup").lines().filter_map(|line| line.split(':').nth(1)).collect::<Vec<_>>().join(",");
    Readings {
        connections: (number("netfilter/nf_conntrack_count"), number("netfilter/nf_conntrack_max")),
        blocks: disk.map_or((0, 0), |disk| {
            (
                disk.blocks().saturating_sub(disk.blocks_free()),
                disk.blocks().saturating_sub(disk.blocks_free()) + disk.blocks_available(),
            )
        }),
        files: disk.map_or((0, 0), |disk| (disk.files().saturating_sub(disk.files_free()), disk.files())),
        controllers: text("/sys/fs/cgroup/cgroup.controllers") + &hierarchies,
        unforwarded: off.map(|(name, _)| name).collect(),
    }
}

fn faults(readings: &Readings) -> Vec<String> {
    let stocks = [
        (
            readings.connections,
            "the table of tracked connections",
            "new ones are dropped when it is; raise net.netfilter.nf_conntrack_max",
        ),
        (readings.blocks, "the disk of the data directory", "make room, or pods will be evicted"),
        (readings.files, "the data directory's table of inodes", "remove small files, or pods will be evicted"),
    ];
    let full = stocks.into_iter().filter_map(|((used, all), what, advice)| {
        let percent = used.saturating_mul(100).checked_div(all).filter(|percent| *percent >= 90)?;
        Some(format!("{what} is {percent} % full: {advice}"))
    });
    let absent = ["cpu", "memory", "pids"]
        .into_iter()
        .filter(|name| !readings.controllers.split([' ', ',', '\n']).any(|has| has == *name));
    let absent = absent.map(|name| {
        format!("control groups have no controller {name}, so such limits do not hold: boot with cgroup_enable={name}")
    });
    let off = readings.unforwarded.iter().map(|name| {
        format!("net/{name} is 0 although the agent keeps setting it, so pods reach nothing: find the program that resets it")
    });
    full.chain(absent).chain(off).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_say_what_is_wrong() {
        let well =
            || Readings { controllers: "cpu,cpuacct,memory pids\n".into(), blocks: (89, 100), ..Readings::default() };
        let check = |readings: Readings, expect: &str| {
            assert!(matches!(&faults(&readings)[..], [one] if one.contains(expect)), "{expect}")
        };
        assert!(faults(&well()).is_empty());
        check(Readings { connections: (950, 1000), ..well() }, "connections is 95 % full");
        check(Readings { files: (10, 10), ..well() }, "inodes is 100 % full");
        check(Readings { controllers: "cpuset memory pids".into(), ..well() }, "no controller cpu,");
        check(Readings { unforwarded: vec!["ipv4/ip_forward"], ..well() }, "net/ipv4/ip_forward");
    }
}

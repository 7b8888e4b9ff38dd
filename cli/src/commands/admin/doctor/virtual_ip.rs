//! Reports which server holds the virtual IP, and whether another could take it.

use super::report::DoctorReport;
use skiff_client::Api;
use skiff_client::addresses::{ClusterAddresses, VirtualIpStatus};
use std::time::{Duration, Instant};

const MOVE_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the addresses once a move in progress has had time to finish.
pub async fn settled(api: &Api) -> anyhow::Result<ClusterAddresses> {
    let started = Instant::now();
    loop {
        let cluster = api.addresses().await?;
        if cluster.virtual_ip.as_ref().is_none_or(|ip| ip.holders.len() == 1) || started.elapsed() > MOVE_TIME {
            return Ok(cluster);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub fn check(cluster: ClusterAddresses, report: &mut DoctorReport) {
    let Some(VirtualIpStatus { address, holders, mut candidates, problems, .. }) = cluster.virtual_ip else { return };
    let subject = format!("the virtual IP {address}");
    for problem in problems {
        report.faults.push(format!("{subject} on {problem}: correct that, or choose another --virtual-ip"));
    }

    candidates.retain(|name| !holders.contains(name));
    match &holders[..] {
        [] => report.faults.push(format!("no running server holds {subject}: start a server of its subnet")),
        [holder] if !candidates.is_empty() => {
            report.passed.push(format!("{subject} is on {holder}, and can move to {}", candidates.join(", ")));
        }
        [holder] if cluster.servers.len() == 1 => report.passed.push(format!("{subject} is on {holder}")),
        [holder] => {
            report
                .warnings
                .push(format!("{subject} is on {holder} and cannot move: start or upgrade the other servers"));
        }
        _ => report.faults.push(format!(
            "{subject} is on {} at once: check that the servers reach each other's API port",
            holders.join(" and ")
        )),
    }
}

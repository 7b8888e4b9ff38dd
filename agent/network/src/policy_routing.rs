//! Detects a routing rule that diverts the traffic to pods.
//!
//! Skiff's routes are in the main table. A VPN such as Tailscale has the kernel consult its own table first, where even
//! a broader route wins.

use crate::config::Ranges;
use crate::network::{Inner, Network};

impl Network {
    /// Looks up the route to one pod of each IP family, and describes those that another table has taken.
    pub fn diverted_routes(&self) -> Vec<String> {
        let mut inner = self.inner.lock();
        let Inner { config, desired, rt, .. } = &mut *inner;
        // CNI plugins may have tables of their own.
        if config.plugins {
            return Vec::new();
        }

        let mut faults = Vec::new();
        for ranges in &config.ranges {
            let mut ips = desired.pods.values().filter(|pod| pod.is_open).flat_map(|pod| pod.ips.iter().copied());
            let Some(ip) = ips.find(|ip| ranges.pods.contains(*ip)) else { continue };

            match rt.table_towards(ip) {
                Ok(table) => faults.extend(table.and_then(|table| fault(ranges, table))),
                Err(error) => tracing::debug!("cannot check the routing rules: {error}"),
            }
        }
        faults
    }
}

fn fault(Ranges { cluster, services, .. }: &Ranges, table: u32) -> Option<String> {
    if matches!(u8::try_from(table), Ok(libc::RT_TABLE_MAIN | libc::RT_TABLE_LOCAL)) {
        return None;
    }

    let ip = if cluster.base().is_ipv4() { "ip" } else { "ip -6" };
    let commands = [cluster, services].map(|range| format!("{ip} rule add to {range} lookup main priority 100"));
    Some(format!(
        "a routing rule, such as a VPN's, sends the traffic to pods to table {table}: run `{}` now and at every boot",
        commands.join("; ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_table_is_a_fault_with_a_command() {
        for (range, table, expected) in [
            ("10.42.0.0/16", 254, None),
            ("10.42.0.0/16", 255, None),
            ("10.42.0.0/16", 52, Some("table 52: run `ip rule add to 10.42.0.0/16 lookup main")),
            ("fd42::/56", 51820, Some("table 51820: run `ip -6 rule add to fd42::/56 lookup main")),
        ] {
            let range: skiff_netlink::Cidr = range.parse().unwrap();
            let found = fault(&Ranges { pods: range, cluster: range, services: range }, table);

            assert_eq!(found.is_some(), expected.is_some(), "{table}");
            assert!(found.unwrap_or_default().contains(expected.unwrap_or_default()), "{table}");
        }
    }
}

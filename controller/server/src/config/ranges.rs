//! Parses and validates the cluster's pod and Service CIDRs, single-stack or dual-stack.

use anyhow::{Context as _, ensure};
use skiff_reconcile::PodRange;
use skiff_types::cidr::Cidr;
use std::net::IpAddr;

/// One Service CIDR per family, and one or more pod CIDRs. Both lists start with the same family.
#[derive(Debug)]
pub struct ClusterCidrs {
    pub pods: Vec<PodRange>,
    pub services: Vec<skiff_apiserver::ServiceCidr>,
}

impl ClusterCidrs {
    /// `node_prefixes` are the IPv4 and IPv6 prefix lengths of a node's pod CIDR. `advertise` is this server's address.
    pub fn read(pods: &str, services: &str, node_prefixes: [u8; 2], advertise: IpAddr) -> anyhow::Result<ClusterCidrs> {
        let pods = Cidr::list(pods).context("--cluster-cidr")?;
        let services = Cidr::of_each_family(services).context("--service-cidr")?;

        let families = |ranges: &[Cidr]| {
            (ranges[0].base().is_ipv6(), ranges.iter().all(|range| range.is_of_family(ranges[0].base())))
        };
        ensure!(
            families(&pods) == families(&services),
            "--cluster-cidr and --service-cidr must have the same families, in the same order"
        );
        ensure!(
            services[0].is_of_family(advertise),
            "pods reach the API in {}, but this server is at {advertise}: give --advertise an address of that family, or list the other family first",
            services[0]
        );

        for (index, range) in pods.iter().enumerate() {
            if let Some(other) = pods[..index].iter().chain(&services).find(|other| other.overlaps(range)) {
                anyhow::bail!(
                    "the ranges {range} and {other} overlap: use disjoint --cluster-cidr and --service-cidr ranges"
                );
            }
        }

        let pod_range = |range: &Cidr| {
            let node_prefix = node_prefixes[usize::from(range.base().is_ipv6())];
            ensure!(
                range.prefix() <= node_prefix,
                "--cluster-cidr {range} is too small for one node's /{node_prefix}: widen it, or see --node-cidr-mask-size-ipv4 and -ipv6"
            );
            Ok(PodRange { base: range.base(), prefix: range.prefix(), node_prefix })
        };

        let services = services
            .iter()
            .map(|range| range.to_string().parse().map_err(|error| anyhow::anyhow!("--service-cidr: {error}")));
        Ok(ClusterCidrs {
            pods: pods.iter().map(pod_range).collect::<Result<_, _>>()?,
            services: services.collect::<Result<_, _>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_must_fit_each_other() {
        for (pods, services, advertise, expected) in [
            ("10.42.0.0/16,fd42::/56", "10.43.0.0/16,fd43::/112", "192.0.2.1", "2 ranges"),
            ("fd42::/56", "fd43::/112", "fd31::1", "1 ranges"),
            ("fd42::/56", "fd43::/112", "192.0.2.1", "--advertise"),
            ("10.42.0.0/16,fd42::/56", "10.43.0.0/16", "192.0.2.1", "the same families"),
            ("10.42.0.0/16,fd42::/56,10.52.0.0/16", "10.43.0.0/16,fd43::/112", "192.0.2.1", "3 ranges"),
            ("10.42.0.0/16,10.42.128.0/17", "10.43.0.0/16", "192.0.2.1", "overlap"),
            ("fd42::/80", "fd43::/112", "fd31::1", "too small"),
            ("10.42.0.0/16", "10.43.0.0/31", "192.0.2.1", "8 to 30"),
        ] {
            let result = ClusterCidrs::read(pods, services, [24, 64], advertise.parse().unwrap());
            let outcome =
                result.map_or_else(|error| format!("{error:#}"), |ranges| format!("{} ranges", ranges.pods.len()));
            assert!(outcome.contains(expected), "{pods} {services}: {outcome}");
        }
    }
}

//! The nftables table `skiff-encrypted`, which drops pod traffic that would cross host devices without WireGuard
//! encryption. It outlives the agent and depends on no route or peer.

use crate::config::Config;
use crate::pods;
use anyhow::Result;
use skiff_netlink::nft::{Batch, Chain, Expr, Family, Hook, Kind, Load, Nft, Verdict};

pub const DEVICE: &str = "skiff.wg";

pub const TABLE: &str = "skiff-encrypted";

/// Rebuilds the table in the calling thread's namespace, in one transaction per family.
pub fn guard(config: &Config) -> Result<()> {
    let on_device = |device, name: &str| Expr::name_starts_with(device, name);
    let verdict = |verdict| vec![Expr::Verdict(verdict)];
    let mut nft = Nft::open()?;
    for ranges in &config.ranges {
        let mut batch = Batch::new(Family::of(ranges.pods.base()), TABLE);
        batch.add_table();
        batch.delete_table();
        batch.add_table();

        // The filters see packets as they are on the wire: inbound before NAT, outbound after it.
        for (name, kind, number, priority) in
            [("in", Kind::Filter, 0, -300), ("source", Kind::Nat, 4, 99), ("out", Kind::Filter, 4, 300)]
        {
            let hook = Hook { kind, number, priority, device: None, drop: false };
            batch.add_chain(&Chain { name: name.into(), hook: Some(hook) });
        }

        let cluster_ranges = config.cluster(*ranges);
        let outside_cluster =
            |field| cluster_ranges.iter().flat_map(|range| Expr::within(field, *range, false)).collect::<Vec<_>>();
        // Peers accept only pod addresses as sources, so masquerade others. Relayed packets keep theirs for policies,
        // and the receiver drops them unless it has chosen this node as the sender's relay.
        batch.add_rule(
            "source",
            &[on_device(Load::OutputName, DEVICE), outside_cluster(Load::Source), vec![Expr::Masquerade]].concat(),
        );
        batch.add_rule(
            "in",
            &[on_device(Load::InputName, DEVICE), outside_cluster(Load::Destination), verdict(Verdict::Drop)].concat(),
        );

        for (chain, device) in [("in", Load::InputName), ("out", Load::OutputName)] {
            // The overlay device has the same name prefix as pod veths.
            for internal_device in [pods::DEVICES, "lo\0"] {
                batch.add_rule(chain, &[on_device(device, internal_device), verdict(Verdict::Return)].concat());
            }
            for &range in &cluster_ranges {
                for field in [Load::Source, Load::Destination] {
                    batch.add_rule(chain, &[Expr::within(field, range, true), verdict(Verdict::Drop)].concat());
                }
            }
        }

        // Otherwise a host on the local network could enter the tunnel with this node's identity.
        batch
            .add_rule("in", &[Expr::within(Load::Destination, ranges.services, true), verdict(Verdict::Drop)].concat());

        nft.commit("create the nftables table that blocks unencrypted pod traffic", batch)?;
    }
    Ok(())
}

/// Recreates the table if it was deleted, for example by a firewall reload.
pub fn keep(config: &Config) -> Result<()> {
    let mut nft = Nft::open()?;
    for ranges in &config.ranges {
        if !nft.has_table(Family::of(ranges.pods.base()), TABLE)? {
            return guard(config);
        }
    }
    Ok(())
}

/// Removes the table, if the kernel has nftables.
pub fn remove() -> Result<()> {
    let Some(mut nft) = Nft::open_if_supported()? else { return Ok(()) };
    for family in [Family::Ipv4, Family::Ipv6] {
        if nft.has_table(family, TABLE).unwrap_or(false) {
            nft.drop_table(family, TABLE)?;
        }
    }
    Ok(())
}

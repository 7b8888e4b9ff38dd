//! The table `skiff-encrypted`: no packet with a pod's address comes or goes by a device of the machine. It stays when the agent ends, and depends on no route and no peer.

use crate::config::Config;
use crate::pods;
use anyhow::Result;
use skiff_netlink::nft::{Batch, Chain, Expr, Family, Hook, Kind, Load, Nft, Verdict};

pub const DEVICE: &str = "skiff.wg";

pub const TABLE: &str = "skiff-encrypted";

/// Makes it anew in the calling thread's namespace, in one transaction for each family.
pub fn guard(config: &Config) -> Result<()> {
    let named = |device, name: &str| Expr::name_begins(device, name);
    let verdict = |verdict| vec![Expr::Verdict(verdict)];
    let mut nft = Nft::open()?;
    for ranges in &config.ranges {
        let mut batch = Batch::new(Family::of(ranges.pods.base()), TABLE);
        batch.add_table();
        batch.delete_table();
        batch.add_table();
        // The filters see packets as the wire has them: before any translation, and after all.
        for (name, kind, number, priority) in
            [("in", Kind::Filter, 0, -300), ("source", Kind::Nat, 4, 99), ("out", Kind::Filter, 4, 300)]
        {
            let hook = Hook { kind, number, priority, device: None, drop: false };
            batch.add_chain(&Chain { name: name.into(), hook: Some(hook) });
        }
        let foreign = |field| Expr::within(field, ranges.pods, false);
        // The others take nothing from this node but its pods' addresses; so it must not pass on what they send.
        batch.add_rule(
            "source",
            &[named(Load::OutputName, DEVICE), foreign(Load::Source), vec![Expr::Masquerade]].concat(),
        );
        batch.add_rule(
            "in",
            &[named(Load::InputName, DEVICE), foreign(Load::Destination), verdict(Verdict::Drop)].concat(),
        );
        for (chain, device) in [("in", Load::InputName), ("out", Load::OutputName)] {
            // The overlay's name begins as those of pods' links do.
            for inside in [pods::DEVICES, "lo\0"] {
                batch.add_rule(chain, &[named(device, inside), verdict(Verdict::Return)].concat());
            }
            for range in config.cluster(*ranges) {
                for field in [Load::Source, Load::Destination] {
                    batch.add_rule(chain, &[Expr::within(field, range, true), verdict(Verdict::Drop)].concat());
                }
            }
        }
        // Or whoever is on the wire would be led into the tunnel, as this node.
        batch
            .add_rule("in", &[Expr::within(Load::Destination, ranges.services, true), verdict(Verdict::Drop)].concat());
        nft.commit("make the nftables table that keeps pods' packets off the wire", batch)?;
    }
    Ok(())
}

/// Makes it again where somebody has taken it away, as a reload of the machine's firewall does.
pub fn keep(config: &Config) -> Result<()> {
    let mut nft = Nft::open()?;
    for ranges in &config.ranges {
        if !nft.has_table(Family::of(ranges.pods.base()), TABLE)? {
            return guard(config);
        }
    }
    Ok(())
}

/// A kernel without nftables has none.
pub fn remove() -> Result<()> {
    let Some(mut nft) = Nft::open_if_there()? else { return Ok(()) };
    for family in [Family::Ipv4, Family::Ipv6] {
        if nft.has_table(family, TABLE).unwrap_or(false) {
            nft.drop_table(family, TABLE)?;
        }
    }
    Ok(())
}

//! Turns WireGuard on and off while pods run.
//!
//! The tunnels are opened and tested beside the old overlay, so the switch itself only replaces routes. Each step can
//! be repeated after a failure.

use crate::config::Overlay;
use crate::network::{Inner, Network};
use crate::stack::FamilyStack;
use anyhow::{Result, ensure};
use skiff_netlink::netns;
use skiff_netlink::route::Address;
use skiff_routing::encryption::Stage;

impl Network {
    /// Enters a stage. `clear` is the overlay without encryption.
    ///
    /// # Errors
    /// The node cannot use WireGuard, or the kernel rejects a change.
    pub async fn set_encryption(&self, stage: Stage, clear: Overlay) -> Result<()> {
        self.with(move |inner| {
            let namespace = inner.namespace.try_clone()?;
            netns::inside_file(&namespace, || match stage {
                Stage::Clear => decrypt(inner, clear),
                Stage::Prepared => prepare(inner).and_then(|()| reroute(inner)),
                Stage::Encrypted => encrypt(inner),
            })?
        })
        .await
    }
}

fn prepare(Inner { config, routing, rt, stacks, loopback, .. }: &mut Inner) -> Result<()> {
    ensure!(!config.plugins, "WireGuard does not work with --cni-dir; use a plugin that encrypts");
    ensure!(!stacks[0].uses_relay(), "WireGuard needs nftables (modprobe nf_tables)");

    stacks.iter_mut().try_for_each(|stack| stack.add_tunnel_address(rt, *loopback))?;
    routing.prepare_encryption(rt, config)
}

fn encrypt(inner: &mut Inner) -> Result<()> {
    prepare(inner)?;
    inner.config.overlay = Overlay::Wireguard;
    inner.routing.finish_encryption(&mut inner.rt, &inner.config)?;

    reroute(inner)?;
    inner.stacks.iter_mut().try_for_each(FamilyStack::delete_direct_flows)
}

fn decrypt(inner: &mut Inner, clear: Overlay) -> Result<()> {
    // The node's own connections to pods have the device's address, and direct routes have no device to take it over.
    for ranges in &inner.config.ranges {
        inner.rt.add_address(Address::host(inner.loopback, ranges.pods.base(), libc::RT_SCOPE_HOST))?;
    }

    inner.config.overlay = clear;
    inner.routing.end_encryption(&mut inner.rt)?;
    reroute(inner)
}

fn reroute(inner: &mut Inner) -> Result<()> {
    inner.members.invalidate();
    inner.sync_members()?;
    inner.routing.refresh(&mut inner.rt, &inner.config)
}

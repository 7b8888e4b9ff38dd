//! Keeps this node's Ceph clients and daemons away from the monitor of a faulty machine.
//!
//! A monitor whose disk hangs still authenticates clients and acknowledges their keepalives, so they would wait on it
//! for ever. A firewall rule resets their connections instead, and they choose another monitor.

use super::state::ORDER_LIFETIME;
use crate::node::NodeStorage;
use anyhow::Result;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_netlink::nft::{Batch, Chain, Expr, Family, Hook, Kind, Load, Nft, REG_1};
use skiff_storage::replicated::MONITOR_PORT;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::time::timeout;

const TABLE: &str = "skiff-storage";
const OUTPUT_HOOK: u32 = 3;
const TCP: u8 = 6;

impl NodeStorage {
    /// The leader repeats this for as long as the monitor is out.
    pub fn avoid_monitor(&self, address: Option<IpAddr>) {
        self.faults.avoided_monitor.send_replace(address);
    }
}

pub(crate) async fn avoid_monitors(storage: Arc<NodeStorage>) -> TaskResult {
    let mut orders = storage.faults.avoided_monitor.subscribe();

    loop {
        let Some(address) = *orders.wait_for(Option::is_some).await? else { continue };
        let _rule = tasks::report(reject_connections(address));

        loop {
            match timeout(ORDER_LIFETIME, orders.changed()).await {
                Ok(changed) => changed?,
                Err(_) => storage.avoid_monitor(None),
            }
            if *orders.borrow_and_update() != Some(address) {
                break;
            }
        }
        tasks::report_success();
    }
}

/// The kernel deletes the rule when the result is dropped, so it cannot outlive the agent.
fn reject_connections(address: IpAddr) -> Result<Nft> {
    let mut rule = Expr::address_is(Load::Destination, address);
    rule.extend([
        Expr::Load(Load::Protocol, REG_1),
        Expr::Equal(REG_1, vec![TCP]),
        Expr::Load(Load::DestinationPort, REG_1),
        Expr::Equal(REG_1, MONITOR_PORT.to_be_bytes().to_vec()),
        Expr::RejectTcp,
    ]);

    let hook = Hook { kind: Kind::Filter, number: OUTPUT_HOOK, priority: 0, device: None, drop: false };
    let mut batch = Batch::new(Family::of(address), TABLE);
    batch.add_owned_table();
    batch.add_chain(&Chain { name: "output".into(), hook: Some(hook) });
    batch.add_rule("output", &rule);

    let mut nft = Nft::open()?;
    nft.commit("keep Ceph's clients away from a faulty monitor", batch)?;
    Ok(nft)
}

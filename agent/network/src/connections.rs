//! Finds the addresses that fill the conntrack table.

use skiff_netlink::conntrack::{self, FlowFilter};
use skiff_netlink::nft::Family;
use skiff_netlink::socket::Socket;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Counts the tracked connections that each of these addresses has opened or accepted. Blocks.
pub fn count(addresses: impl Iterator<Item = IpAddr>) -> skiff_netlink::Result<BTreeMap<IpAddr, u64>> {
    let counts = RefCell::new(addresses.map(|address| (address, 0)).collect::<BTreeMap<_, _>>());
    let mut socket = Socket::netfilter()?;

    for family in [Family::Ipv4, Family::Ipv6] {
        // The table can have hundreds of thousands of flows, so none is collected.
        conntrack::find(&mut socket, family, FlowFilter::All, |flow| {
            let mut counts = counts.borrow_mut();
            let owner =
                if counts.contains_key(&flow.original.source) { flow.original.source } else { flow.reply.source };
            counts.entry(owner).and_modify(|count| *count += 1);
            false
        })?;
    }
    Ok(counts.into_inner())
}

//! Redirects port 53 of the cluster DNS address to another port, for hosts where another resolver needs port 53 on all
//! addresses.
//!
//! The rules are in a separate table, because the DNS process maintains them even while no agent runs.

use crate::config::Protocol;
use anyhow::Result;
use skiff_netlink::conntrack::{self, Flow, FlowFilter};
use skiff_netlink::nft::{Batch, Chain, Expr, Family, Hook, Kind, Load, Nft, REG_1};
use skiff_netlink::octets;
use skiff_netlink::socket::Socket;
use std::net::{IpAddr, SocketAddr};

pub(crate) const TABLE: &str = "skiff-dns";
const DNS_PORT: u16 = 53;
/// Runs after the table `skiff`, which must drop forged sources before a translation terminates the NAT hook.
const PRIORITY: i32 = -99;

/// The rules stay in the kernel when this is dropped.
pub struct DnsRedirect {
    nft: Nft,
    target: SocketAddr,
}

impl DnsRedirect {
    /// Redirects port 53 on the address of `target` to the port of `target`.
    pub fn install(target: SocketAddr) -> Result<DnsRedirect> {
        let mut redirect = DnsRedirect { nft: Nft::open()?, target };
        redirect.write()?;
        Ok(redirect)
    }

    /// Removes the rules that an earlier process installed, if there are any.
    pub fn remove(ip: IpAddr) -> Result<()> {
        if let Some(mut nft) = Nft::open_if_supported()?
            && nft.has_table(Family::of(ip), TABLE)?
        {
            nft.drop_table(Family::of(ip), TABLE)?;
        }
        Ok(())
    }

    /// Restores the table if it was deleted, and returns whether it was.
    pub fn repair(&mut self) -> Result<bool> {
        let is_missing = !self.nft.has_table(Family::of(self.target.ip()), TABLE)?;
        if is_missing {
            self.write()?;
        }
        Ok(is_missing)
    }

    fn write(&mut self) -> Result<()> {
        let ip = self.target.ip();
        let family = Family::of(ip);
        let mut batch = Batch::new(family, TABLE);
        let port_register = family.register_after(REG_1);
        batch.add_table();
        batch.delete_table();
        batch.add_table();

        for (name, number) in [("prerouting", 0), ("output", 3)] {
            let hook = Hook { kind: Kind::Nat, number, priority: PRIORITY, device: None, drop: false };
            batch.add_chain(&Chain { name: name.to_owned(), hook: Some(hook) });
            for protocol in [Protocol::Udp, Protocol::Tcp] {
                let mut rule = Expr::address_is(Load::Destination, ip);
                rule.extend([
                    Expr::Load(Load::Protocol, REG_1),
                    Expr::Equal(REG_1, vec![protocol.number()]),
                    Expr::Load(Load::DestinationPort, REG_1),
                    Expr::Equal(REG_1, DNS_PORT.to_be_bytes().to_vec()),
                    Expr::Put(REG_1, octets(ip)),
                    Expr::Put(port_register, self.target.port().to_be_bytes().to_vec()),
                    Expr::DestinationNat { address: REG_1, port: port_register },
                ]);
                batch.add_rule(name, &rule);
            }
        }

        self.nft.commit("redirect cluster DNS", batch)?;
        if let Err(error) = delete_direct_flows(ip) {
            tracing::warn!("clients that keep their socket may not reach cluster DNS: {error:#}");
        }
        Ok(())
    }
}

/// NAT is chosen once per flow, so a client that keeps its socket would stay with port 53.
fn delete_direct_flows(ip: IpAddr) -> Result<()> {
    let mut socket = Socket::netfilter()?;
    let is_direct = |flow: &Flow| flow.reply.source == ip && flow.reply.source_port == DNS_PORT;

    let flows = conntrack::find(&mut socket, Family::of(ip), FlowFilter::Udp, is_direct)?;
    Ok(conntrack::delete(&mut socket, Family::of(ip), &flows)?)
}

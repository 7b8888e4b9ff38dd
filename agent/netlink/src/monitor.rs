//! Kernel notifications about changes to links, addresses, routes, neighbours, forwarding sysctls and nftables.
//!
//! The kernel either delivers every notification or reports an overrun, so if there is neither, nothing changed.

use crate::Result;
use crate::nft::{DELSETELEM, NEWGEN, NEWSETELEM, Table};
use crate::socket::Socket;
use crate::wire::{self, Received};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::BTreeSet;
use std::os::fd::AsFd as _;
use std::time::Duration;

/// `enum rtnetlink_groups`: link, neighbour, IPv4 and IPv6 address, route and netconf.
const ROUTE_GROUPS: [u32; 8] = [1, 3, 5, 7, 9, 11, 24, 25];
const NFTABLES_GROUP: u32 = 7;
const GEN_PROCESS_NAME: u16 = 3;

/// A summary of the notifications since the last call.
#[derive(Debug, Default)]
pub struct Changes {
    /// A link, an address or a sysctl changed, or a route of the monitored protocol was deleted or may have been
    /// replaced.
    pub links_or_routes: bool,
    /// The devices whose neighbour or forwarding entries changed.
    pub neighbours: BTreeSet<u32>,
    /// The nftables tables that another program changed.
    pub tables: BTreeSet<Table>,
    /// The subset of those tables with changes other than set elements.
    pub restructured: BTreeSet<Table>,
    /// The name of the last process that changed nftables.
    pub process: Option<String>,
    /// nftables notifications were lost: any table may have changed.
    pub overrun: bool,
}

/// A subscription in the network namespace in which it was opened.
#[derive(Debug)]
pub struct Monitor {
    /// The rtnetlink socket and the route protocol to monitor.
    routes: Option<(Socket, u8)>,
    nftables: Option<Socket>,
}

impl Monitor {
    /// Subscribes to nftables, if the kernel has it. Changes made through [`crate::nft::Nft`] are not reported.
    pub fn nftables() -> Result<Monitor> {
        let nftables = crate::nft::Nft::open_if_supported()?.map(|_| Socket::netfilter()).transpose()?;
        if let Some(socket) = &nftables {
            socket.ignore_tagged_senders()?;
            socket.subscribe(&[NFTABLES_GROUP])?;
        }
        Ok(Monitor { routes: None, nftables })
    }

    /// Also subscribes to rtnetlink, for the routes of one protocol.
    pub fn with_routes(self, protocol: u8) -> Result<Monitor> {
        let socket = Socket::route()?;
        socket.subscribe(&ROUTE_GROUPS)?;
        Ok(Monitor { routes: Some((socket, protocol)), ..self })
    }

    /// Blocks until there is a notification or the timeout expires, then reads all that are pending.
    pub fn wait(&mut self, timeout: Duration) -> Changes {
        let sockets = self.routes.iter().map(|(socket, _)| socket).chain(&self.nftables);
        let mut fds: Vec<_> = sockets.map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN)).collect();
        // An interrupted wait only returns early.
        let _ = poll(&mut fds, PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX));

        let mut changes = Changes::default();
        if let Some((socket, protocol)) = &mut self.routes {
            let is_complete = socket.drain(|message| changes.record_route_change(message, *protocol));
            changes.links_or_routes |= !is_complete;
        }
        if let Some(socket) = &mut self.nftables {
            let is_complete = socket.drain(|message| changes.record_nftables_change(message));
            changes.overrun = !is_complete;
        }

        changes
    }
}

impl Changes {
    fn record_route_change(&mut self, message: Received<'_>, protocol: u8) {
        match message.kind {
            libc::RTM_NEWNEIGH | libc::RTM_DELNEIGH => {
                self.neighbours.extend(message.payload.get(4..).and_then(wire::number));
            }
            libc::RTM_DELROUTE => self.links_or_routes |= message.payload.get(5) == Some(&protocol),
            libc::RTM_NEWROUTE => self.links_or_routes |= message.flags & libc::NLM_F_REPLACE as u16 != 0,
            _ => self.links_or_routes = true,
        }
    }

    fn record_nftables_change(&mut self, message: Received<'_>) {
        let kind = message.kind & 0xff;
        if kind == NEWGEN {
            self.process = message
                .payload
                .get(4..)
                .and_then(|attributes| wire::find(attributes, GEN_PROCESS_NAME))
                .map(wire::text);
        } else if let Some(table) = Table::named_in(message.payload) {
            if kind != NEWSETELEM && kind != DELSETELEM {
                self.restructured.insert(table.clone());
            }
            self.tables.insert(table);
        }
    }
}

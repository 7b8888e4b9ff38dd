//! Published ports of a local cluster: TCP proxies from the host to a port of any node that accepts the connection.

use crate::forward::{accept, dial};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// A port of the host, and the port of the nodes that it leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublishedPort {
    pub listen: SocketAddr,
    pub node_port: u16,
}

impl FromStr for PublishedPort {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.ends_with("/udp") || text.ends_with("/sctp") {
            return Err("only TCP ports can be published; use a node's address for other protocols");
        }
        let parse = || {
            let (host, node_port) = text.trim_end_matches("/tcp").rsplit_once(':')?;
            let listen = host.parse().or_else(|_| host.parse().map(|port| (Ipv4Addr::LOCALHOST, port).into()));
            Some(PublishedPort { listen: listen.ok()?, node_port: node_port.parse().ok()? })
        };
        let port = parse().filter(|port| port.listen.port() != 0 && port.node_port != 0);
        port.ok_or("expected [IP:]HOST_PORT:NODE_PORT with ports from 1 to 65535, such as 8080:80 or [::1]:8443:443")
    }
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.listen, self.node_port)
    }
}

/// The supervisor's listeners.
#[derive(Default)]
pub(crate) struct Publisher {
    /// The addresses of the nodes that run pods and are not partitioned.
    pub nodes: watch::Sender<Vec<Ipv4Addr>>,
    listeners: BTreeMap<PublishedPort, JoinHandle<()>>,
}

impl Publisher {
    /// Replaces the set of published ports. Established connections continue.
    pub async fn set(&mut self, ports: &[PublishedPort], switch: &File) -> Result<()> {
        for (_, task) in self.listeners.extract_if(.., |port, _| !ports.contains(port)).collect::<Vec<_>>() {
            task.abort();
            // Its port is free only when the task has ended.
            let _ = task.await;
        }

        for port in ports {
            if !self.listeners.contains_key(port) {
                let listener = TcpListener::bind(port.listen).await.with_context(|| format!("publish {port}"))?;
                let task = serve(listener, port.node_port, Arc::new(switch.try_clone()?), self.nodes.subscribe());
                self.listeners.insert(*port, tokio::spawn(task));
            }
        }
        Ok(())
    }
}

async fn serve(listener: TcpListener, port: u16, switch: Arc<File>, nodes: watch::Receiver<Vec<Ipv4Addr>>) {
    let last_node = Arc::new(AtomicU32::new(0));
    loop {
        let client = accept(&listener).await;
        tokio::spawn(proxy(client, port, switch.clone(), nodes.borrow().clone(), last_node.clone()));
    }
}

/// Tries each node, starting with the last one that accepted: a hostPort is open on one node only.
async fn proxy(
    mut client: TcpStream,
    port: u16,
    switch: Arc<File>,
    mut nodes: Vec<Ipv4Addr>,
    last_node: Arc<AtomicU32>,
) {
    let preferred = last_node.load(Ordering::Relaxed);
    nodes.sort_by_key(|node| node.to_bits() != preferred);
    for node in nodes {
        let Ok(mut server) = dial(&switch, (node, port).into()).await else { continue };
        last_node.store(node.to_bits(), Ordering::Relaxed);
        let _ = (client.set_nodelay(true), server.set_nodelay(true));
        let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
        return;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_published_ports() {
        let parse = |text: &str| text.parse().map(|port: PublishedPort| port.to_string()).ok();
        assert_eq!(parse("8080:80").as_deref(), Some("127.0.0.1:8080:80"));
        assert_eq!(parse("0.0.0.0:80:30080/tcp").as_deref(), Some("0.0.0.0:80:30080"));
        assert_eq!(parse("[::1]:8443:443").as_deref(), Some("[::1]:8443:443"));

        for bad in ["", "80", "0:80", "80:0", "80:70000", "53:53/udp", "host:80:80"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}

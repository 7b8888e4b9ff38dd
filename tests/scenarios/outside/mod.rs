//! The outside gets in: a client on a machine that is no node asks the nodes' own addresses.

mod acme;
pub mod balancers;
mod extended;
pub mod gateways;
pub mod ingresses;

use crate::kubectl::Kubectl;
use crate::local::{Local, text, wait_until};
use crate::{busybox, pods};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use skiff_netlink::netns;
use std::fs::File;
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;

/// A machine beside the nodes: that of the cluster's server.
pub struct Outside {
    network: File,
    pub address: Ipv4Addr,
    /// The nodes' addresses.
    pub nodes: Vec<Ipv4Addr>,
}

impl Outside {
    pub fn of(local: &Local) -> anyhow::Result<Outside> {
        let status = local.cluster()?.host.status()?;
        let server = status.nodes.iter().find(|node| node.name == "s1").context("the server")?;
        let network = File::open(format!("/proc/{}/fd/{}", status.pid, server.namespace_fd))?;
        let nodes = status.nodes.iter().filter(|node| node.name.starts_with('a')).map(|node| node.address).collect();
        Ok(Outside { network, address: server.address, nodes })
    }

    /// What curl says, and its errors.
    pub fn curl(&self, words: &[&str]) -> anyhow::Result<String> {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--max-time", "20"]).args(words);
        let output = netns::inside_file(&self.network, || curl.output())?.context("running curl")?;
        Ok(text(&output.stdout) + &text(&output.stderr))
    }

    /// The same of a URL whose host is a node.
    pub fn ask(&self, node: Ipv4Addr, url: &str, words: &[&str]) -> anyhow::Result<String> {
        let host = url.split('/').nth(2).context("a host")?;
        let host = host.split(':').next().unwrap_or_default();
        let found = [80, 443].map(|port| format!("{host}:{port}:{node}"));
        self.curl(&[&["--resolve", &found[0], "--resolve", &found[1], url], words].concat())
    }

    /// Looks until every node gives an answer with this in it.
    pub fn will_hear(&self, url: &str, words: &[&str], part: &str) -> anyhow::Result<()> {
        for node in &self.nodes {
            let mut last = String::new();
            let waited = wait_until(&format!("{url} at {node} says {part:?}"), || {
                last = self.ask(*node, url, words)?;
                Ok(last.contains(part))
            });
            waited.with_context(|| format!("it says {last:?}"))?;
        }
        Ok(())
    }

    pub fn connect(&self, node: Ipv4Addr, port: u16) -> anyhow::Result<TcpStream> {
        Ok(netns::inside_file(&self.network, || TcpStream::connect((node, port)))??)
    }
}

/// A namespace with a Deployment `web` of the demo's server, and its Service.
fn begin<'l>(local: &'l Local, namespace: &str) -> anyhow::Result<Kubectl<'l>> {
    busybox::image(local)?;
    let kubectl = Kubectl::newest(local, namespace)?;
    kubectl.run(&format!("create namespace {namespace}"))?;
    let mut deployment = pods::deployment("web", 3);
    deployment["spec"]["strategy"] = json!({"rollingUpdate": {"maxUnavailable": 0}});
    apply(&kubectl, &deployment)?;
    apply(&kubectl, &pods::service("web"))?;
    kubectl.says("rollout status deployment/web --timeout=60s", &["successfully"])?;
    Ok(kubectl)
}

fn apply(kubectl: &Kubectl<'_>, object: &Value) -> anyhow::Result<()> {
    let output = kubectl.output("apply -f -", &object.to_string())?;
    let said = text(&output.stdout) + &text(&output.stderr);
    ensure!(output.status.success() && !said.contains("Warning"), "{said}");
    Ok(())
}

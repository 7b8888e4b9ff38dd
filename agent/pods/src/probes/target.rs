//! The target container of a probe or lifecycle hook, and connections to it.

use crate::probes::netns;
use k8s_openapi::api::core::v1::Container;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use skiff_runtime::Pod as RuntimePod;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use tokio::net::lookup_host;

/// Bytes of command output or response body retained for a message.
pub const OUTPUT_BYTES_MAX: usize = 10 * 1024;

/// A container to probe.
#[derive(Clone)]
pub struct ProbeTarget {
    /// The runtime's pod.
    pub pod: RuntimePod,
    /// The runtime's container.
    pub container_id: String,
    /// The pod's address.
    pub ip: IpAddr,
    /// The pod's network namespace; none for the host's.
    pub netns: Option<PathBuf>,
}

/// Resolves a port number or name.
pub fn port(port: &IntOrString, container: &Container) -> Result<u16, String> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => match name.parse() {
            Ok(number) => number,
            Err(_) => {
                let named_port = container.ports.iter().flatten().find(|port| port.name.as_deref() == Some(name));
                named_port.ok_or_else(|| format!("couldn't find port: {name:?}"))?.container_port
            }
        },
    };
    u16::try_from(number).ok().filter(|port| *port > 0).ok_or_else(|| format!("invalid port number: {number}"))
}

/// Connects to the pod, or to another host from inside it. Host names, usually `localhost`, are resolved by the node.
pub async fn connect(target: &ProbeTarget, host: &str, port: u16) -> Result<tokio::net::TcpStream, String> {
    let addresses: Vec<_> = match host {
        "" => vec![SocketAddr::new(target.ip, port)],
        _ => lookup_host((host, port)).await.map_err(|error| format!("dial tcp: lookup {host}: {error}"))?.collect(),
    };

    let mut last_error = format!("dial tcp: lookup {host}: no such host");
    for address in addresses {
        match netns::connect(target.netns.as_deref(), address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = format!("dial tcp {address}: connect: {}", describe_error(&error)),
        }
    }
    Err(last_error)
}

fn describe_error(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => "connection refused".into(),
        _ => error.to_string(),
    }
}

//! The container that a probe or lifecycle hook is for, and connections to it.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use k8s_openapi::api::core::v1::Container;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use skiff_runtime::Pod as RuntimePod;
use tokio::net::lookup_host;

use crate::probes::netns;

/// Bytes of a command's output or a response's body that are kept for a message.
pub const OUTPUT_BYTES_MAX: usize = 10 * 1024;

/// Where a container can be looked at.
#[derive(Clone)]
pub struct Target {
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
                let found = container.ports.iter().flatten().find(|port| port.name.as_deref() == Some(name));
                found.ok_or_else(|| format!("couldn't find port: {name:?}"))?.container_port
            }
        },
    };
    u16::try_from(number).ok().filter(|port| *port > 0).ok_or_else(|| format!("invalid port number: {number}"))
}

/// A connection to the pod, or to another host from inside it. A name, which mostly is `localhost`, is resolved by the node.
pub async fn connect(target: &Target, host: &str, port: u16) -> Result<tokio::net::TcpStream, String> {
    let addresses: Vec<_> = match host {
        "" => vec![SocketAddr::new(target.ip, port)],
        _ => lookup_host((host, port)).await.map_err(|error| format!("dial tcp: lookup {host}: {error}"))?.collect(),
    };
    let mut why = format!("dial tcp: lookup {host}: no such host");
    for address in addresses {
        match netns::connect(target.netns.as_deref(), address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => why = format!("dial tcp {address}: connect: {}", words(&error)),
        }
    }
    Err(why)
}

fn words(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => "connection refused".into(),
        _ => error.to_string(),
    }
}

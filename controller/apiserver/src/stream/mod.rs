//! Exec, attach and port-forward streams between a client and a container, over WebSocket or SPDY.
//!
//! ```text
//!   WebSocket  v5.channel.k8s.io and older    remote, ports        one message per channel frame (channels)
//!   WebSocket  SPDY/3.1+portforward.k8s.io    tunnel -> spdy       a byte stream inside messages
//!   Upgrade    SPDY/3.1                       spdy                 the byte stream itself
//! ```
//!
//! All three are translated to frames of a [`crate::node::NodeStream`]. Logs and watches can also be sent as WebSocket
//! messages (`body`).

pub mod body;
mod channels;
pub mod container;
mod forward;
mod limits;
mod ports;
mod remote;
mod route;
pub mod spdy;
mod upgrade;

pub use route::parse_final_status;

use crate::call::Call;
use crate::node::NodeRequest;
use crate::state::State;
use axum::response::Response;
use http::request::Parts;
use limits::{CHUNK_BYTES_MAX, PING_INTERVAL};
use skiff_api::status::Status;
use upgrade::Upgrade;

/// Upgrades the request and runs the streams in a separate task.
pub async fn handle(state: &State, call: &Call, parts: &mut Parts) -> Result<Response, Status> {
    let (pod, node) = container::scheduled_pod(state, call).await?;
    if call.info.subresource == "portforward" {
        let target = container::target(&pod, "");
        let ports = forward::ports(call)?;
        let upgrade = Upgrade::take(parts, forward::WEBSOCKET, &[forward::PROTOCOL]).await?;
        return forward::start(upgrade, route::PodRoute { nodes: state.dialer.nodes.clone(), node, target }, ports);
    }
    let container = container::choose_container(call, &pod)?;
    let (stdin, stdout, tty) = (call.query.flag("stdin"), call.query.flag("stdout"), call.query.flag("tty"));
    // A terminal has one output.
    let stderr = call.query.flag("stderr") && !tty;
    if !(stdin || stdout || stderr) {
        return Err(Status::bad_request("you must specify at least 1 of stdin, stdout, stderr"));
    }
    let target = container::target(&pod, &container);
    let request = match call.info.subresource.as_str() {
        "attach" => NodeRequest::Attach { target, tty, stdin, stdout, stderr },
        _ => {
            let command: Vec<String> = call.query.all("command").map(String::from).collect();
            if command.is_empty() {
                return Err(Status::bad_request("you must specify a command to run in the container"));
            }
            NodeRequest::Exec { target, command, tty, stdin, stdout, stderr }
        }
    };
    let upgrade = Upgrade::take(parts, remote::WEBSOCKET, remote::SPDY).await?;
    let stream = state.dialer.nodes.open(&node, request).await?;
    let streams = remote::RequestedStreams { stdin, stdout, stderr, tty };
    Ok(remote::start(upgrade, stream, streams))
}

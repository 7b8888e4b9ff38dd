//! The subresources `exec`, `attach` and `portforward`.

use super::container;
use crate::components::call::Call;
use crate::handlers::state::State;
use crate::protocol::memory_budget::{Account, Connection};
use crate::protocol::node::NodeRequest;
use crate::protocol::stream::upgrade::Upgrade;
use crate::protocol::stream::{forward, remote, route};
use axum::response::Response;
use http::request::Parts;
use skiff_api::status::Status;

/// Upgrades the request and runs the streams in a separate task.
pub async fn handle(state: &State, call: &Call, parts: &mut Parts) -> Result<Response, Status> {
    let (pod, node) = container::scheduled_pod(state, call).await?;
    if call.info.subresource == "portforward" {
        let target = container::target(&pod, "");
        let ports = forward::ports(&call.query)?;
        let upgrade = Upgrade::take(parts, forward::WEBSOCKET, &[forward::PROTOCOL]).await?;
        let account = Account::of(&parts.extensions)?;
        let route = route::PodRoute { nodes: state.dialer.nodes.clone(), node, target, account };
        return forward::start(upgrade, route, ports);
    }

    let container = container::choose_container(call, &pod)?;
    let stdin = call.query.flag("stdin");
    let stdout = call.query.flag("stdout");
    let tty = call.query.flag("tty");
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

    let revoked = parts.extensions.get::<Connection>().map(|connection| connection.revoked.clone()).unwrap_or_default();
    let upgrade = Upgrade::take(parts, remote::WEBSOCKET, remote::SPDY).await?;
    let stream = state.dialer.nodes.open(&node, request).await?;
    let streams = remote::RequestedStreams { stdin, stdout, stderr, tty };
    Ok(remote::start(upgrade, stream, streams, revoked))
}

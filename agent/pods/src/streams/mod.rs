//! Logs, exec, attach and port forwarding as byte channels, independent of any wire protocol.

pub mod built_in;
pub mod directory;
pub mod logs;
pub mod processes;
pub mod relay;

use crate::probes::netns;
use bytes::Bytes;
use directory::{ContainerSnapshot, PodDirectory, PodSnapshot};
use logs::LogRange;
use relay::{ExecStream, Peer};
use skiff_routes::exec::{BuiltIn, StreamError};
use skiff_runtime::ExecSpec;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// A request for container logs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogRequest {
    pub namespace: String,
    pub name: String,
    /// Container; empty when the pod has only one.
    pub container: String,
    /// Read the previous instance's log.
    pub previous: bool,
    pub range: LogRange,
}

/// An exec request, or an attach request if the command is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExecRequest {
    pub namespace: String,
    pub name: String,
    /// Container; empty when the pod has only one.
    pub container: String,
    /// Program and arguments.
    pub command: Vec<String>,
    /// The client will send input.
    pub stdin: bool,
    /// The program gets a terminal.
    pub tty: bool,
    /// The initial terminal size in columns and rows.
    pub window: Option<(u16, u16)>,
}

impl PodDirectory {
    fn find(&self, namespace: &str, name: &str) -> Result<PodSnapshot, StreamError> {
        self.get(namespace, name).ok_or_else(|| StreamError::NoPod { name: format!("{namespace}/{name}") })
    }

    fn container(
        &self,
        namespace: &str,
        name: &str,
        container: &str,
    ) -> Result<(PodSnapshot, String, ContainerSnapshot), StreamError> {
        let pod = self.find(namespace, name)?;
        // As in kubectl, default to the first container.
        let matching =
            pod.containers.iter().find(|(candidate, _)| candidate == container || container.is_empty()).cloned();
        let missing = || StreamError::NoContainer { pod: name.into(), container: container.into() };
        let (container, snapshot) = matching.ok_or_else(missing)?;
        Ok((pod, container, snapshot))
    }

    /// Streams a log.
    pub fn logs(&self, request: &LogRequest) -> Result<mpsc::Receiver<std::io::Result<Bytes>>, StreamError> {
        let (_, container, snapshot) = self.container(&request.namespace, &request.name, &request.container)?;
        let log_path = if request.previous { snapshot.previous } else { snapshot.log };
        let Some(path) = log_path else {
            let pod = request.name.clone();
            return Err(if request.previous {
                StreamError::NoPreviousLog { pod, container }
            } else {
                StreamError::NoLog { pod, container }
            });
        };

        let mut range = request.range.clone();
        range.follow &= !request.previous;
        let directory = self.clone();
        let namespace = request.namespace.clone();
        let name = request.name.clone();
        let followed_path = path.clone();
        let is_live = move || {
            let current = directory.container(&namespace, &name, &container).ok();
            current.is_some_and(|(_, _, snapshot)| {
                snapshot.running.is_some() && snapshot.log.as_deref() == Some(&followed_path)
            })
        };
        Ok(logs::stream(path, range, is_live))
    }

    /// Runs a program in a container.
    pub async fn exec(&self, request: &ExecRequest) -> Result<ExecStream, StreamError> {
        let (pod, container, snapshot) = self.container(&request.namespace, &request.name, &request.container)?;
        let (Some(sandbox), Some(id)) = (pod.sandbox, snapshot.running) else {
            return Err(StreamError::ExecNotRunning { container });
        };

        if let Some(command) = BuiltIn::parse(&request.command) {
            return built_in::run(command, sandbox, id, pod.own_network).await;
        }

        let spec = ExecSpec {
            container: id,
            args: request.command.clone(),
            tty: request.tty,
            window: request.window,
            ..ExecSpec::default()
        };
        let mut session =
            sandbox.exec(spec, request.stdin).await.map_err(|error| StreamError::Exec(error.to_string()))?;

        let (sender, exit) = oneshot::channel();
        let disconnected = CancellationToken::new();
        let stream = relay::connect(session.take_io(), request.stdin, exit, disconnected.clone(), Peer::Exec);
        let tty = request.tty;
        tokio::spawn(async move {
            tokio::select! {
                code = session.wait() => drop(sender.send(code.map_err(|error| StreamError::Wait(error.to_string())))),
                // Dropping the session kills the program.
                () = disconnected.cancelled(), if tty => {}
            }
        });
        Ok(stream)
    }

    /// Attaches to a container's standard streams.
    pub async fn attach(&self, request: &ExecRequest) -> Result<ExecStream, StreamError> {
        let (pod, container, snapshot) = self.container(&request.namespace, &request.name, &request.container)?;
        let (Some(sandbox), Some(id)) = (pod.sandbox, snapshot.running) else {
            return Err(StreamError::AttachNotRunning { pod: request.name.clone(), container });
        };
        let attached = sandbox.attach(&id).await.map_err(|error| StreamError::Attach(error.to_string()))?;

        let (sender, exit) = oneshot::channel();
        // An attach succeeds when its streams close. The pod's status reports the container's exit.
        let _ = sender.send(Ok(0));
        let peer = if snapshot.stdin_once && !snapshot.tty { Peer::AttachOnce } else { Peer::Attach };
        Ok(relay::connect(attached.io, request.stdin, exit, CancellationToken::new(), peer))
    }

    /// A connection to a port on the pod's own loopback address.
    pub async fn port_forward(&self, namespace: &str, name: &str, port: u16) -> Result<TcpStream, StreamError> {
        let pod = self.find(namespace, name)?;
        let sandbox = pod.sandbox.ok_or_else(|| StreamError::NoSandbox { pod: name.into() })?;
        let netns = sandbox.netns_path().map_err(|error| StreamError::FindNetworkNamespace(error.to_string()))?;
        let netns = pod.own_network.then_some(netns);

        let address = std::net::SocketAddr::from(([127, 0, 0, 1], port));
        let stream = netns::connect(netns.as_deref(), address).await;
        stream.map_err(|error| StreamError::Connect {
            namespace: namespace.into(),
            pod: name.into(),
            port,
            cause: error.to_string(),
        })
    }
}

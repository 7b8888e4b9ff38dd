//! Probe handlers: exec, HTTP, TCP and gRPC checks, also used by lifecycle hooks.
//!
//! Network checks connect from inside the pod's network namespace to the pod IP, so they see what clients see and need
//! no route from the node.

use crate::probes::http::HttpGet;
use crate::probes::target::{OUTPUT_BYTES_MAX, ProbeTarget, connect, port};
use crate::spec::budget::Budget;
use k8s_openapi::api::core::v1::{Container, Probe};
use skiff_runtime::ExecSpec;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// Limit on variable expansion in an exec probe, equal to Linux's limit for one argument.
const EXPANDED_BYTES_MAX: usize = 128 << 10;

/// A probe handler. Each variant documents its success criterion.
#[derive(Debug, Clone, PartialEq)]
pub enum ProbeCheck {
    /// Exit code 0.
    Exec(Vec<String>),
    /// A status from 200 to 399.
    Http(HttpGet),
    /// A connection.
    Tcp { host: String, port: u16 },
    /// `SERVING`.
    Grpc { port: u16, service: String },
}

/// Why a probe or a hook failed. It displays as the cause in the pod's event.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CheckFailure {
    /// The command printed nothing.
    #[error("command exited with code {0}")]
    ExitCode(i32),
    /// The command failed with this output.
    #[error("{0}")]
    Output(String),
    #[error("command {command:?} timed out: no response within {timeout:?}")]
    CommandTimeout { command: String, timeout: Duration },
    #[error("{request}: no response within {timeout:?}")]
    RequestTimeout { request: String, timeout: Duration },
    /// The handler is invalid, the command could not run, or the request failed.
    #[error("{0}")]
    Other(String),
}

impl CheckFailure {
    /// The cause for the node's log, without the command line and the output of an exec handler.
    pub fn redacted(&self, is_exec: bool) -> String {
        match self {
            CheckFailure::ExitCode(_) => self.to_string(),
            CheckFailure::CommandTimeout { .. } => "the command timed out".into(),
            _ if is_exec => "the command failed; the pod's events have its output".into(),
            _ => self.to_string(),
        }
    }
}

impl ProbeCheck {
    /// Builds the check for a probe, resolving named ports in the container.
    pub fn from_probe(probe: &Probe, container: &Container) -> Result<ProbeCheck, String> {
        if let Some(exec) = &probe.exec {
            // As with a kubelet, only variables with a literal value are expanded.
            let variables = container.env.iter().flatten();
            let env = variables.map(|variable| (variable.name.as_str(), variable.value.as_deref().unwrap_or_default()));
            let env: BTreeMap<_, _> = env.collect();
            let budget = Budget::new("the command", EXPANDED_BYTES_MAX);
            let args = exec.command.iter().flatten().map(|arg| budget.expand(arg, |name| env.get(name).copied()));
            return args.collect::<Result<_, _>>().map(ProbeCheck::Exec);
        }

        if let Some(get) = &probe.http_get {
            return HttpGet::of(get, container).map(ProbeCheck::Http);
        }

        if let Some(tcp) = &probe.tcp_socket {
            return Ok(ProbeCheck::Tcp {
                host: tcp.host.clone().unwrap_or_default(),
                port: port(&tcp.port, container)?,
            });
        }

        if let Some(grpc) = &probe.grpc {
            let port = u16::try_from(grpc.port).map_err(|_| format!("invalid port number: {}", grpc.port))?;
            return Ok(ProbeCheck::Grpc { port, service: grpc.service.clone().unwrap_or_default() });
        }

        Err("the probe has no handler".into())
    }

    /// Runs the check. A success may come with a warning.
    pub async fn run(&self, target: &ProbeTarget, timeout: Duration) -> Result<Option<String>, CheckFailure> {
        let run = async {
            match self {
                ProbeCheck::Exec(command) => exec(target, command).await.map(|_| None),
                ProbeCheck::Http(get) => get.probe(target).await.map_err(CheckFailure::Other),
                ProbeCheck::Tcp { host, port } => {
                    connect(target, host, *port).await.map(|_| None).map_err(CheckFailure::Other)
                }
                ProbeCheck::Grpc { port, service } => {
                    let stream = connect(target, "", *port).await.map_err(CheckFailure::Other)?;
                    let checked = crate::probes::health::check(stream, target.ip, *port, service).await;
                    checked.map(|_| None).map_err(CheckFailure::Other)
                }
            }
        };
        match tokio::time::timeout(timeout, run).await {
            Ok(result) => result,
            Err(_) => Err(self.timed_out(target, timeout)),
        }
    }

    fn timed_out(&self, target: &ProbeTarget, timeout: Duration) -> CheckFailure {
        let request = match self {
            ProbeCheck::Exec(command) => return CheckFailure::CommandTimeout { command: command.join(" "), timeout },
            ProbeCheck::Http(get) => get.describe(target),
            ProbeCheck::Tcp { port, .. } => format!("dial tcp {}:{port}", target.ip),
            ProbeCheck::Grpc { port, .. } => format!("grpc {}:{port}", target.ip),
        };
        CheckFailure::RequestTimeout { request, timeout }
    }
}

async fn exec(target: &ProbeTarget, command: &[String]) -> Result<String, CheckFailure> {
    let spec = ExecSpec { container: target.container_id.clone(), args: command.to_vec(), ..ExecSpec::default() };
    let mut session = target.pod.exec(spec, false).await.map_err(|error| CheckFailure::Other(error.to_string()))?;
    let stdout = session.io.stdout.take();
    let stderr = session.io.stderr.take();

    let read = |stream: Option<Box<dyn tokio::io::AsyncRead + Send + Unpin>>| async move {
        let mut output = Vec::new();
        let Some(mut stream) = stream else { return output };
        let mut chunk = [0u8; 4096];
        // Drain all output so that the program never blocks, but retain only the start.
        while let Ok(count @ 1..) = stream.read(&mut chunk).await {
            output.extend_from_slice(&chunk[..count.min(OUTPUT_BYTES_MAX.saturating_sub(output.len()))]);
        }
        output
    };

    let (stdout_bytes, stderr_bytes) = tokio::join!(read(stdout), read(stderr));
    let text = String::from_utf8_lossy(&[stdout_bytes, stderr_bytes].concat()).trim_end().to_owned();
    match session.wait().await.map_err(|error| CheckFailure::Other(error.to_string()))? {
        0 => Ok(text),
        code if text.is_empty() => Err(CheckFailure::ExitCode(code)),
        _ => Err(CheckFailure::Output(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn logged_causes_omit_commands_and_output() {
        let timeout = CheckFailure::CommandTimeout { command: "login hunter2".into(), timeout: Duration::from_secs(1) };
        assert_eq!(timeout.to_string(), "command \"login hunter2\" timed out: no response within 1s");

        for (is_exec, failure, expected) in [
            (true, CheckFailure::ExitCode(3), "command exited with code 3"),
            (
                true,
                CheckFailure::Output("command exited with code 3 hunter2".into()),
                "the command failed; the pod's events have its output",
            ),
            (true, timeout, "the command timed out"),
            (false, CheckFailure::Other("refused".into()), "refused"),
        ] {
            assert_eq!(failure.redacted(is_exec), expected);
        }
    }

    #[test]
    fn builds_checks_from_probes() {
        let container: Container = skiff_json::from_value(
            json!({"env": [{"name": "A", "value": "1"}], "ports": [{"name": "web", "containerPort": 8080}]}),
        )
        .unwrap();

        let check = |probe: skiff_json::Value, expected: Result<ProbeCheck, &str>| {
            let probe: Probe = skiff_json::from_value(probe).unwrap();
            let actual = ProbeCheck::from_probe(&probe, &container);
            match expected {
                Ok(run) => assert_eq!(actual, Ok(run)),
                Err(part) => assert!(actual.as_ref().is_err_and(|error| error.contains(part)), "{actual:?}"),
            }
        };

        check(json!({"exec": {"command": ["a$(A)$(B)"]}}), Ok(ProbeCheck::Exec(vec!["a1$(B)".into()])));
        let http = ProbeCheck::Http(HttpGet {
            host: String::new(),
            port: 8080,
            path: "/x".into(),
            tls: false,
            headers: vec![],
        });
        check(json!({"httpGet": {"port": "web", "path": "x"}}), Ok(http));
        check(json!({"tcpSocket": {"port": 5}}), Ok(ProbeCheck::Tcp { host: String::new(), port: 5 }));
        check(json!({"grpc": {"port": 5}}), Ok(ProbeCheck::Grpc { port: 5, service: String::new() }));
        check(json!({"httpGet": {"port": "none"}}), Err("couldn't find port"));
        check(json!({"tcpSocket": {"port": 70000}}), Err("invalid port"));
        check(json!({}), Err("no handler"));
    }
}

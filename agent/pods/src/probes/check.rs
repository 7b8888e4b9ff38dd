//! One look at a container: run a program in it, ask it over HTTP, connect to it, or ask its gRPC health service.
//!
//! Used by probes and by lifecycle hooks. Network looks start inside the pod's network namespace and go to the pod's
//! address, so they see what clients see and work without any route from the node.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Probe};
use skiff_runtime::ExecSpec;
use tokio::io::AsyncReadExt;

use crate::probes::http::Get;
use crate::probes::target::{OUTPUT_BYTES_MAX, Target, connect, port};
use crate::spec::budget::Budget;

/// What references may add to the command of an exec probe: the most that Linux takes for one argument.
const EXPANDED_BYTES_MAX: usize = 128 << 10;

/// What a look is.
#[derive(Debug, Clone, PartialEq)]
pub enum Look {
    /// Exit code 0.
    Exec(Vec<String>),
    /// A status from 200 to 399.
    Http(Get),
    /// A connection.
    Tcp { host: String, port: u16 },
    /// `SERVING`.
    Grpc { port: u16, service: String },
}

impl Look {
    /// What a probe asks for; ports by name are looked up in the container.
    pub fn of_probe(probe: &Probe, container: &Container) -> Result<Look, String> {
        if let Some(exec) = &probe.exec {
            // As with a kubelet, only variables with a literal value are expanded.
            let env =
                container.env.iter().flatten().map(|one| (one.name.as_str(), one.value.as_deref().unwrap_or_default()));
            let (env, budget): (BTreeMap<_, _>, _) = (env.collect(), Budget::new("the command", EXPANDED_BYTES_MAX));
            let words = exec.command.iter().flatten().map(|word| budget.expand(word, |name| env.get(name).copied()));
            return words.collect::<Result<_, _>>().map(Look::Exec);
        }
        if let Some(get) = &probe.http_get {
            return Get::of(get, container).map(Look::Http);
        }
        if let Some(tcp) = &probe.tcp_socket {
            return Ok(Look::Tcp { host: tcp.host.clone().unwrap_or_default(), port: port(&tcp.port, container)? });
        }
        if let Some(grpc) = &probe.grpc {
            let port = u16::try_from(grpc.port).map_err(|_| format!("invalid port number: {}", grpc.port))?;
            return Ok(Look::Grpc { port, service: grpc.service.clone().unwrap_or_default() });
        }
        Err("the probe has no handler".into())
    }

    /// Runs the check. A success may come with a warning; the error is the message of a failure.
    pub async fn look(&self, target: &Target, timeout: Duration) -> Result<Option<String>, String> {
        let look = async {
            match self {
                Look::Exec(command) => exec(target, command).await.map(|_| None),
                Look::Http(get) => get.probe(target).await,
                Look::Tcp { host, port } => connect(target, host, *port).await.map(|_| None),
                Look::Grpc { port, service } => {
                    let stream = connect(target, "", *port).await?;
                    crate::probes::health::check(stream, target.ip, *port, service).await.map(|_| None)
                }
            }
        };
        match tokio::time::timeout(timeout, look).await {
            Ok(result) => result,
            Err(_) => Err(format!("{}: no answer within {timeout:?}", self.name(target))),
        }
    }

    fn name(&self, target: &Target) -> String {
        match self {
            Look::Exec(command) => format!("command {:?} timed out", command.join(" ")),
            Look::Http(get) => get.describe(target),
            Look::Tcp { port, .. } => format!("dial tcp {}:{port}", target.ip),
            Look::Grpc { port, .. } => format!("grpc {}:{port}", target.ip),
        }
    }
}

async fn exec(target: &Target, command: &[String]) -> Result<String, String> {
    let spec = ExecSpec { container: target.container_id.clone(), args: command.to_vec(), ..ExecSpec::default() };
    let mut session = target.pod.exec(spec, false).await.map_err(|error| error.to_string())?;
    let (stdout, stderr) = (session.io.stdout.take(), session.io.stderr.take());
    let read = |stream: Option<Box<dyn tokio::io::AsyncRead + Send + Unpin>>| async move {
        let mut kept = Vec::new();
        let Some(mut stream) = stream else { return kept };
        let mut chunk = [0u8; 4096];
        // All of it is read, so that the program never waits; only the beginning is kept.
        while let Ok(count @ 1..) = stream.read(&mut chunk).await {
            kept.extend_from_slice(&chunk[..count.min(OUTPUT_BYTES_MAX.saturating_sub(kept.len()))]);
        }
        kept
    };
    let (out, err) = tokio::join!(read(stdout), read(stderr));
    let text = String::from_utf8_lossy(&[out, err].concat()).trim_end().to_owned();
    match session.wait().await.map_err(|error| error.to_string())? {
        0 => Ok(text),
        code if text.is_empty() => Err(format!("command exited with code {code}")),
        _ => Err(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn looks() {
        let container: Container = serde_json::from_value(
            json!({"env": [{"name": "A", "value": "1"}], "ports": [{"name": "web", "containerPort": 8080}]}),
        )
        .unwrap();
        let check = |probe: serde_json::Value, expect: Result<Look, &str>| {
            let probe: Probe = serde_json::from_value(probe).unwrap();
            let got = Look::of_probe(&probe, &container);
            match expect {
                Ok(look) => assert_eq!(got, Ok(look)),
                Err(part) => assert!(got.as_ref().is_err_and(|error| error.contains(part)), "{got:?}"),
            }
        };
        check(json!({"exec": {"command": ["a$(A)$(B)"]}}), Ok(Look::Exec(vec!["a1$(B)".into()])));
        let http = Look::Http(Get { host: String::new(), port: 8080, path: "/x".into(), tls: false, headers: vec![] });
        check(json!({"httpGet": {"port": "web", "path": "x"}}), Ok(http));
        check(json!({"tcpSocket": {"port": 5}}), Ok(Look::Tcp { host: String::new(), port: 5 }));
        check(json!({"grpc": {"port": 5}}), Ok(Look::Grpc { port: 5, service: String::new() }));
        check(json!({"httpGet": {"port": "none"}}), Err("couldn't find port"));
        check(json!({"tcpSocket": {"port": 70000}}), Err("invalid port"));
        check(json!({}), Err("no handler"));
    }
}

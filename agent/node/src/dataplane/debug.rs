//! Debug requests to the data plane process: its tasks, its log level and its log.
//!
//! Each request has its own connection, so it never delays an update. COMPAT(0.2): those processes close it.

use super::protocol;
use anyhow::Context as _;
use skiff_daemon::debug;
use skiff_routes::debug::{DebugRequest, ProcessReport};
use std::path::Path;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;

const PROCESS: &str = "data-plane";
/// Shorter than a server's wait for the node, so that a hung process does not hide the agent's report.
const TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT_WITH_LOG: Duration = Duration::from_secs(10);

/// Sends `request` to the process of the agent directory `dir`. A failure is the report's `error`.
pub async fn query(dir: &Path, request: &DebugRequest) -> ProcessReport {
    let limit = if request.with_log { TIMEOUT_WITH_LOG } else { TIMEOUT };
    let response = tokio::time::timeout(limit, exchange(dir, request)).await;

    let error = match response {
        Ok(Ok(report)) => return report,
        Ok(Err(error)) => format!("{error:#}"),
        Err(_) => format!("the data plane process did not respond within {} s", limit.as_secs()),
    };
    ProcessReport { process: PROCESS.into(), error: Some(error), ..Default::default() }
}

async fn exchange(dir: &Path, request: &DebugRequest) -> anyhow::Result<ProcessReport> {
    let mut stream = protocol::connect(dir).await.context("the data plane process is not running")?;
    let request = skiff_json::to_string(request)?;

    let response = async {
        stream.write_u8(protocol::DEBUG).await?;
        protocol::write(&mut stream, &request).await?;
        protocol::read::<String>(&mut stream).await
    };
    let response = response.await.context("the data plane process is restarting, or runs an older version")?;
    Ok(skiff_json::from_str(&response)?)
}

/// Responds to one request, in the data plane process.
pub async fn respond(mut agent: UnixStream) -> anyhow::Result<()> {
    let mut request: DebugRequest = skiff_json::from_str(&protocol::read::<String>(&mut agent).await?)?;
    let with_log = std::mem::take(&mut request.with_log);
    let mut report = debug::handle(PROCESS, &request).await;

    // Stderr is the agent's, so reading it back would repeat the agent's log.
    if with_log {
        report.log = tokio::task::spawn_blocking(|| skiff_base::redact::redact(&skiff_daemon::log::recent())).await?;
    }
    Ok(protocol::write(&mut agent, &skiff_json::to_string(&report)?).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_missing_older_or_hung_process_is_reported() {
        let dir = skiff_test_support::temp_dir("debug");
        let request = DebugRequest::default();
        let error = async || query(dir.path(), &request).await.error.unwrap();
        assert!(error().await.contains("is not running"));

        let mut listener = protocol::Listener::bind(dir.path()).unwrap();
        let (closed, ()) = tokio::join!(error(), async { drop(listener.accept().await) });
        assert!(closed.contains("older version"), "{closed}");

        assert!(error().await.contains("did not respond"));
    }
}

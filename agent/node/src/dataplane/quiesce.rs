//! Prepares a planned move of the virtual IP, which would reset the connections that are open on this machine.
//!
//! New connections are left unanswered, so that their clients retransmit and reach the next holder. Meanwhile the proxy
//! finishes its requests and closes its connections. Both effects end with the calling process.

use super::protocol;
use anyhow::Context as _;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use skiff_network::virtual_ip;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// New clients wait meanwhile, and retransmit after 1 s and again by 3 s.
const REQUESTS_TIMEOUT: Duration = Duration::from_millis(2300);
/// For the connections that bypass the proxy, such as those of the API, on a machine without one.
const PAUSE_WITHOUT_PROXY: Duration = Duration::from_millis(300);

/// Waits until `ip` can move without failing a request, or for a limited time. This machine accepts no connection on it
/// until the result is dropped. A step that fails is logged, because the address must move anyway.
pub fn quiesce(data_dir: PathBuf, ip: IpAddr) -> BoxFuture<'static, Box<dyn Send>> {
    let steps = async move {
        let gate = virtual_ip::ignore_new_connections(ip)
            .inspect_err(|error| tracing::warn!("the move of the virtual IP may reset connections: {error:#}"))
            .ok();

        let proxy = match request_closing(&data_dir.join("agent"), ip).await {
            Ok(proxy) => Some(proxy),
            Err(error) => {
                tracing::debug!("the proxy has not closed its connections to the virtual IP: {error:#}");
                tokio::time::sleep(PAUSE_WITHOUT_PROXY).await;
                None
            }
        };
        Box::new((gate, proxy)) as Box<dyn Send>
    };
    steps.boxed()
}

async fn request_closing(agent_dir: &Path, ip: IpAddr) -> anyhow::Result<UnixStream> {
    let mut process = protocol::connect(agent_dir).await.context("the data plane process is not running")?;
    process.write_u8(protocol::QUIESCE).await?;
    protocol::write(&mut process, &ip.to_string()).await?;

    match tokio::time::timeout(REQUESTS_TIMEOUT, process.read_u8()).await {
        Ok(response) => drop(response.context("the data plane process is restarting, or runs an older version")?),
        Err(_) => tracing::warn!("moving the virtual IP {ip} although requests are in flight; they will be reset"),
    }
    Ok(process)
}

/// Serves one request, in the data plane process.
pub(super) async fn respond(mut server: UnixStream, proxy: &skiff_ingress::Server) -> anyhow::Result<()> {
    let ip = protocol::read::<String>(&mut server).await?.parse()?;
    let departure = proxy.close_connections_to(ip);

    let (mut reader, mut writer) = server.split();
    let report = async {
        departure.closed().await;
        writer.write_u8(protocol::END).await?;
        std::future::pending().await
    };

    // The server sends nothing more, and closes the connection when the address has moved.
    tokio::select! {
        result = report => result,
        _ = reader.read_u8() => Ok(()),
    }
}

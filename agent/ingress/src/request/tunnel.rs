//! Copies bytes between a client and a pod after an HTTP upgrade, until both have closed or neither has sent anything
//! for too long.

use crate::backend::http1::connection::Input;
use crate::listener::activity::Activity;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

/// `pod_input` holds the bytes that arrived with the pod's response.
pub async fn run(
    client: impl AsyncRead + AsyncWrite,
    pod: impl AsyncRead + AsyncWrite,
    pod_input: Input,
    idle_timeout: Duration,
) {
    let (from_client, to_client) = tokio::io::split(client);
    let (from_pod, to_pod) = tokio::io::split(pod);

    let messages = Activity::new();
    let upload = copy(Input::new(), from_client, to_pod, &messages);
    let download = copy(pod_input, from_pod, to_client, &messages);
    tokio::select! {
        biased;
        // On an error, the other side sees its own connection close.
        _ = async { tokio::try_join!(upload, download) } => {}
        () = messages.idle(idle_timeout) => {}
    }
}

async fn copy(
    mut input: Input,
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    messages: &Arc<Activity>,
) -> io::Result<()> {
    loop {
        if input.bytes.is_empty() && poll_fn(|cx| input.poll_fill_or_release(&mut reader, cx)).await? == 0 {
            return writer.shutdown().await;
        }

        drop(messages.begin());
        writer.write_all_buf(&mut input.bytes).await?;
        writer.flush().await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::count_polls;

    #[tokio::test(start_paused = true)]
    async fn a_quiet_tunnel_wakes_only_for_its_timeout() {
        let (_browser, client) = tokio::io::duplex(8);
        let (_application, pod) = tokio::io::duplex(8);
        let hour = Duration::from_secs(3600);

        let polled = count_polls(2 * hour, run(client, pod, Input::new(), hour)).await;

        assert_eq!((polled.polls, polled.output), (2, Some(())));
    }
}

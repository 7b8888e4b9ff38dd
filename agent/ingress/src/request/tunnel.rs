//! Copies bytes between a client and a pod after an HTTP upgrade, until both have closed or neither has sent anything
//! for too long.

use crate::listener::activity::Activity;
use bytes::BytesMut;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const BUFFER_BYTES: usize = 8 << 10;

/// `initial_bytes` holds the bytes that arrived with the pod's response.
pub async fn run(
    client: impl AsyncRead + AsyncWrite,
    pod: impl AsyncRead + AsyncWrite,
    initial_bytes: BytesMut,
    idle_timeout: Duration,
) {
    let (from_client, to_client) = tokio::io::split(client);
    let (from_pod, to_pod) = tokio::io::split(pod);
    // A copy, which releases the read buffer.
    let from_pod = io::Cursor::new(initial_bytes.to_vec()).chain(from_pod);
    drop(initial_bytes);

    let activity = Activity::new();
    let copies = async { tokio::try_join!(copy(from_client, to_pod, &activity), copy(from_pod, to_client, &activity)) };
    tokio::select! {
        // On an error, the other side sees its own connection close.
        _ = copies => {}
        () = activity.idle(idle_timeout) => {}
    }
}

async fn copy(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    activity: &Arc<Activity>,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let length = reader.read(&mut buffer).await?;
        if length == 0 {
            return writer.shutdown().await;
        }
        drop(activity.begin());
        writer.write_all(&buffer[..length]).await?;
        writer.flush().await?;
    }
}

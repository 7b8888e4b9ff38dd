//! Tunnels connections from the leader to CSI driver sockets through the node's agent. No API request can use this
//! tunnel.

use bytes::Bytes;
use skiff_csi_controller::Dial;
use skiff_fleet::{CallStream, Calls};
use skiff_proto::fleet as pb;
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

const PIPE_BYTES: usize = 32 << 10;

pub fn dial(calls: Arc<Calls>) -> Dial {
    Arc::new(move |node, driver| {
        let calls = calls.clone();
        Box::pin(async move {
            let stream = calls.open(&node, pb::call::Kind::Driver(driver)).await.map_err(|error| error.to_string())?;
            let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
            tokio::spawn(relay(stream, theirs));
            Ok(skiff_csi::calls::channel_over(ours))
        })
    })
}

/// Copies in both directions until one side closes.
async fn relay(CallStream { send, mut receive, cancel_handle: over }: CallStream, connection: DuplexStream) {
    let (mut read, mut write) = tokio::io::split(connection);
    let down = async {
        while let Some(frame) = receive.recv().await {
            if frame.channel != 0 || write.write_all(&frame.data).await.is_err() {
                return;
            }
        }
    };
    let up = async {
        let mut buffer = vec![0; PIPE_BYTES];
        while let Ok(count @ 1..) = read.read(&mut buffer).await {
            let frame = pb::Frame { data: Bytes::copy_from_slice(&buffer[..count]), ..Default::default() };
            if send.send(frame).await.is_err() {
                return;
            }
        }
    };
    tokio::select! { () = down => {}, () = up => {} }
    over.cancel().await;
}

//! The way from the leader to a volume driver: its socket is on a node, whose agent carries a connection there. No request of the API leads this way.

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
            tokio::spawn(carry(stream, theirs));
            Ok(skiff_csi::calls::over(ours))
        })
    })
}

/// Copies both ways until one side has ended.
async fn carry(CallStream { send, mut receive, over }: CallStream, connection: DuplexStream) {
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
    over.tell().await;
}

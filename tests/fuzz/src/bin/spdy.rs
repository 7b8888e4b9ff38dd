//! A SPDY session reads a client's bytes. The seed's header block is stored without compression, so that it mutates.

#![no_main]

#[path = "../../../../controller/apiserver/src/protocol/stream/spdy/mod.rs"]
mod spdy;

use libfuzzer_sys::fuzz_target;
use spdy::{Incoming, Session};
use tokio::task::JoinSet;

fuzz_target!(|input: &[u8]| {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let received = runtime.block_on(serve(input.to_vec()));
    assert!(received <= input.len());
});

/// Returns the bytes of data on all streams.
async fn serve(input: Vec<u8>) -> usize {
    let mut session = Session::start(std::io::Cursor::new(input), tokio::io::sink());
    let mut readers = JoinSet::new();
    while let Some(mut stream) = session.accept().await {
        readers.spawn(async move {
            let mut received = 0;
            while let Some(Incoming::Data(data)) = stream.receive.recv().await {
                received += data.len();
            }
            received
        });
    }
    readers.join_all().await.into_iter().sum()
}

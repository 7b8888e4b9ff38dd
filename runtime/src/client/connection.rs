//! Client connection to a pod's helper (its shim process), carrying one request and its replies.

use crate::error::{Error, Result};
use crate::wire::{self, Decoder, Reply, Request};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;
use tokio::io::Interest;
use tokio::net::UnixStream;

/// A connection that carries one request.
pub struct Connection {
    pod: String,
    stream: UnixStream,
    decoder: Decoder,
}

impl Connection {
    /// Connects and sends the request. Descriptors are duplicated to the helper and stay open in the caller.
    pub async fn request(pod: &str, dir: &Path, request: &Request, fds: &[RawFd]) -> Result<Connection> {
        let helper_gone = |cause: io::Error| Error::HelperGone { pod: pod.to_owned(), cause: cause.to_string() };
        let stream = wire::connect(dir).and_then(|stream| {
            stream.set_nonblocking(true)?;
            UnixStream::from_std(stream)
        });
        let stream = stream.map_err(helper_gone)?;

        let frame = wire::encode(request).map_err(|error| Error::Protocol(format!("encode the request: {error}")))?;
        let mut sent = 0;
        while sent < frame.len() {
            let fds = if sent == 0 { fds } else { &[] };
            let sending = stream.async_io(Interest::WRITABLE, || wire::send(stream.as_raw_fd(), &frame[sent..], fds));
            sent += sending.await.map_err(helper_gone)?;
        }

        Ok(Connection { pod: pod.to_owned(), stream, decoder: Decoder::default() })
    }

    /// The next reply and the descriptors passed with it.
    pub async fn reply(&mut self) -> Result<(Reply, Vec<OwnedFd>)> {
        let pod = self.pod.clone();
        let helper_gone = move |cause: io::Error| Error::HelperGone { pod: pod.clone(), cause: cause.to_string() };
        loop {
            if let Some(reply) = self.decoder.take::<Reply>().map_err(&helper_gone)? {
                let fds = std::mem::take(&mut self.decoder.fds);
                return match reply {
                    Reply::Failed(reason) => Err(Error::Helper(reason)),
                    reply => Ok((reply, fds)),
                };
            }

            let stream = &self.stream;
            let decoder = &mut self.decoder;
            let count = stream
                .async_io(Interest::READABLE, || decoder.receive(stream.as_raw_fd()))
                .await
                .map_err(&helper_gone)?;
            if count == 0 {
                return Err(helper_gone(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }
}

//! Client for the Unix control socket of a local cluster's supervisor process.

use crate::frame;
use crate::spec::{Request, Response};
use anyhow::{Context, Result, bail};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

/// The slowest request is the restart of a node that is slow to exit.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a request and waits for the response.
pub fn send_request(socket: &Path, request: &Request) -> Result<Response> {
    let mut stream = UnixStream::connect(socket).with_context(|| {
        format!(
            "connect to the local cluster's supervisor at {}: it is not running (start it with skiff up)",
            socket.display()
        )
    })?;
    let exchange = || -> io::Result<Response> {
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        frame::write(&mut stream, request)?;
        frame::read(&mut stream)
    };
    match { exchange }().with_context(|| format!("send a request to the supervisor at {}", socket.display()))? {
        Response::Failed(reason) => bail!(reason),
        response => Ok(response),
    }
}

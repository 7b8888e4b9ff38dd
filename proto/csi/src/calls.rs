//! gRPC client utilities for calling untrusted CSI drivers: every call has a timeout, and error messages are truncated.

use hyper_util::rt::TokioIo;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Response, Status};

skiff_types::message_error! {
    /// A plugin's socket could not be reached.
    ConnectError
}

/// Matches the kubelet, because a call may format a large disk.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// With its context, a message must fit the 1024-byte limit of an attachment's error.
const MESSAGE_BYTES_MAX: usize = 600;

/// A failed driver call.
#[derive(Clone, Debug, PartialEq)]
pub struct DriverError {
    pub message: String,
    /// The operation did not happen and is not in progress. Otherwise the outcome is unknown.
    pub is_final: bool,
}

impl DriverError {
    /// A failure with an unknown outcome.
    pub fn uncertain(message: String) -> DriverError {
        DriverError { message, is_final: false }
    }

    /// A failure in which the operation did not happen.
    pub fn definite(message: impl Into<String>) -> DriverError {
        DriverError { message: message.into(), is_final: true }
    }

    fn of(method: &str, status: &Status) -> DriverError {
        let code = status.code();
        let is_transport_error = std::error::Error::source(status).is_some();
        let may_continue = matches!(code, Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable | Code::Aborted);
        let message = format!("{method}: rpc error: code = {code:?} desc = {}", sanitize(status.message()));
        DriverError { message, is_final: !is_transport_error && !may_continue }
    }
}

impl From<DriverError> for String {
    fn from(failure: DriverError) -> String {
        failure.message
    }
}

/// Truncates a driver's message and removes control characters.
pub fn sanitize(text: &str) -> String {
    text[..text.floor_char_boundary(MESSAGE_BYTES_MAX)].replace(char::is_control, " ")
}

/// Awaits a call with a timeout.
pub async fn call_driver<T>(
    method: &str,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, DriverError> {
    let timed_out =
        |_| Status::deadline_exceeded(format!("the driver did not respond within {} s", CALL_TIMEOUT.as_secs()));
    let response = tokio::time::timeout(CALL_TIMEOUT, call).await.map_err(timed_out).flatten();
    response.map(Response::into_inner).map_err(|status| DriverError::of(method, &status))
}

/// Like [`call_driver`], for cleanup calls, where `NotFound` counts as success.
pub async fn undo<T>(method: &str, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<(), DriverError> {
    let cleanup = async {
        match call.await {
            Err(status) if status.code() != Code::NotFound => Err(status),
            _ => Ok(Response::new(())),
        }
    };
    call_driver(method, cleanup).await
}

/// A gRPC channel over an existing connection, which does not reconnect.
pub fn channel_over(connection: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Channel {
    let mut connection = Some(TokioIo::new(connection));
    let connector = tower::service_fn(move |_: Uri| {
        std::future::ready(connection.take().ok_or_else(|| std::io::Error::other("the driver closed the connection")))
    });
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(connector)
}

/// Connects to a socket through its directory's descriptor, because the full path may exceed the address limit
/// (unix(7)).
pub async fn connect(socket: &Path) -> Result<UnixStream, ConnectError> {
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::OpenOptionsExt as _;
    let describe_error =
        |error| format!("connecting to {}: {error}; check that the driver's pod is running", socket.display());
    let parent = socket.parent().unwrap_or(socket);
    let dir = std::fs::File::options()
        .read(true)
        .custom_flags(nix::libc::O_DIRECTORY)
        .open(parent)
        .map_err(describe_error)?;
    let dir_alias = Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string());
    Ok(UnixStream::connect(dir_alias.join(socket.file_name().unwrap_or_default())).await.map_err(describe_error)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncertain_errors_are_not_final() {
        let check = |status: Status, expected: bool| {
            let failure = DriverError::of("CreateVolume", &status);
            assert_eq!(failure.is_final, expected, "{}", failure.message);
            assert!(failure.message.len() < 700 && !failure.message.contains('\x1b'));
        };

        check(Status::invalid_argument("\x1b".to_owned() + &"é".repeat(9000)), true);
        check(Status::aborted("at it"), false);
        check(Status::deadline_exceeded(""), false);
        check(Status::from_error(Box::new(std::io::Error::other("broken pipe"))), false);
    }
}

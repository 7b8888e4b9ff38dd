//! Calls to a driver, which is anybody's program: each ends in time, and what it says is cut short before it is passed on.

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

/// As long as a kubelet waits: a large disk may be formatted meanwhile.
const CALL_MAX: Duration = Duration::from_secs(120);
/// With what stands around them they fit the 1024 bytes of an attachment's error.
const WORDS_BYTES_MAX: usize = 600;

/// Why a call gave nothing.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    pub message: String,
    /// The driver has not done it and is not at it any more. Otherwise nobody knows.
    pub is_final: bool,
}

impl Failure {
    /// Nobody knows what the driver did.
    pub fn open(message: String) -> Failure {
        Failure { message, is_final: false }
    }

    /// It was not done.
    pub fn refused(message: impl Into<String>) -> Failure {
        Failure { message: message.into(), is_final: true }
    }

    fn of(method: &str, status: &Status) -> Failure {
        let code = status.code();
        let is_broken = std::error::Error::source(status).is_some();
        let may_go_on = matches!(code, Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable | Code::Aborted);
        let message = format!("{method}: rpc error: code = {code:?} desc = {}", short(status.message()));
        Failure { message, is_final: !is_broken && !may_go_on }
    }
}

impl From<Failure> for String {
    fn from(failure: Failure) -> String {
        failure.message
    }
}

/// A driver's words, fit for an event and a terminal.
pub fn short(words: &str) -> String {
    words[..words.floor_char_boundary(WORDS_BYTES_MAX)].replace(char::is_control, " ")
}

/// The answer to a call.
pub async fn ask<T>(method: &str, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Failure> {
    let late = |_| Status::deadline_exceeded(format!("the driver did not answer within {} s", CALL_MAX.as_secs()));
    let answer = tokio::time::timeout(CALL_MAX, call).await.map_err(late).flatten();
    answer.map(Response::into_inner).map_err(|status| Failure::of(method, &status))
}

/// The same of one that undoes something on the node: of a volume that is no more, nothing is to be undone.
pub async fn undo<T>(method: &str, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<(), Failure> {
    let undone = async {
        match call.await {
            Err(status) if status.code() != Code::NotFound => Err(status),
            _ => Ok(Response::new(())),
        }
    };
    ask(method, undone).await
}

/// gRPC over a connection that is there already, for as long as that lasts.
pub fn over(connection: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Channel {
    let mut connection = Some(TokioIo::new(connection));
    let once = tower::service_fn(move |_: Uri| {
        std::future::ready(connection.take().ok_or_else(|| std::io::Error::other("the driver has hung up")))
    });
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(once)
}

/// A connection to a socket, by way of its directory: the whole path may be longer than an address can be (unix(7)).
pub async fn connect(socket: &Path) -> Result<UnixStream, ConnectError> {
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::OpenOptionsExt as _;
    let fail = |error| format!("connecting to {}: {error}; see that the driver's pod runs", socket.display());
    let parent = socket.parent().unwrap_or(socket);
    let dir = std::fs::File::options().read(true).custom_flags(nix::libc::O_DIRECTORY).open(parent).map_err(fail)?;
    let near = Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string());
    Ok(UnixStream::connect(near.join(socket.file_name().unwrap_or_default())).await.map_err(fail)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_still_happen_is_not_final() {
        let check = |status: Status, expect: bool| {
            let failure = Failure::of("CreateVolume", &status);
            assert_eq!(failure.is_final, expect, "{}", failure.message);
            assert!(failure.message.len() < 700 && !failure.message.contains('\x1b'));
        };
        check(Status::invalid_argument("\x1b".to_owned() + &"é".repeat(9000)), true);
        check(Status::aborted("at it"), false);
        check(Status::deadline_exceeded(""), false);
        check(Status::from_error(Box::new(std::io::Error::other("broken pipe"))), false);
    }
}

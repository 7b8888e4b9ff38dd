//! The errors of logs, exec, attach and port forwarding.

/// The reason that a stream could not be opened, or broke off.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// No such pod on this node.
    #[error("pod {name:?} is not on this node")]
    NoPod {
        /// `namespace/name`.
        name: String,
    },
    #[error("container {container} is not valid for pod {pod}")]
    NoContainer { pod: String, container: String },
    #[error("container {container:?} in pod {pod:?} has no log: it has not been started")]
    NoLog { pod: String, container: String },
    #[error("previous terminated container {container:?} in pod {pod:?} has no log: it has not been started")]
    NoPreviousLog { pod: String, container: String },
    #[error("{0}")]
    InvalidSelector(String),
    #[error("{0:?} is not the name of a namespace")]
    InvalidNamespace(String),
    #[error("reading the log: {0}")]
    ReadLog(String),
    #[error("container not found or not running (\"{container}\")")]
    ExecNotRunning { container: String },
    /// The runtime could not start the program.
    #[error("{0}")]
    Exec(String),
    /// The program's exit code is unknown.
    #[error("{0}")]
    Wait(String),
    #[error("container {container:?} in pod {pod:?} is not running")]
    AttachNotRunning { pod: String, container: String },
    #[error("{0}")]
    Attach(String),
    #[error("pod {pod:?} is not running")]
    NoSandbox { pod: String },
    #[error("{0} is not a port")]
    InvalidPort(u32),
    #[error("{0}")]
    FindNetworkNamespace(String),
    #[error("connect to port {port} in pod {namespace}/{pod}: {cause}")]
    Connect { namespace: String, pod: String, port: u16, cause: String },
    /// A newer server requested a kind of stream that this release lacks.
    #[error("this agent does not support the call; upgrade it")]
    Unsupported,
}

//! The errors of mounting and unmounting. Their messages become pod events, so each includes its cause.

use nix::errno::Errno;
use skiff_csi::calls::{ConnectError, DriverError};
use skiff_csi::convert::InvalidSecret;
use std::io;
use std::path::PathBuf;

/// A request to the API server failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiFailure {
    /// No server handled the request, which may have taken effect.
    #[error("{method} {path}: {cause}")]
    Unreachable { method: &'static str, path: String, cause: String },
    #[error("{method} {path}: {code} {message}")]
    Rejected { method: &'static str, path: String, code: u16, message: String },
    /// Every attempt to patch the object conflicted with another write.
    #[error("{path} keeps changing")]
    Conflict { path: String },
}

/// A volume could not be mounted, expanded or unmounted, or its driver is unusable.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error(transparent)]
    Api(#[from] ApiFailure),
    #[error("the Secret {namespace}/{name}, which the driver needs, does not exist")]
    NoSecret { namespace: String, name: String },
    #[error(transparent)]
    InvalidSecret(#[from] InvalidSecret),
    #[error("{0}")]
    DecodePod(String),
    /// The pod no longer has the volume that is to be published again.
    #[error("its object no longer exists")]
    NoVolume,

    /// `protocol` is `CSI` or `DRA`.
    #[error(
        "driver name {name} not found in the list of registered {protocol} drivers; check that its pod is running on \
         this node"
    )]
    NoDriver { name: String, protocol: &'static str },
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("{}", .0.message)]
    Call(DriverError),
    #[error("{0:?} is not a valid driver name: it must be a domain name of at most 63 characters")]
    InvalidDriverName(String),
    #[error("it does not support version 1 of the {0} protocol")]
    UnsupportedVersion(String),
    #[error("it reports the topology {key}={reported}, but the node has that label with {label:?}")]
    TopologyConflict { key: String, reported: String, label: String },
    #[error("the driver does not support such volumes: it has no CSIDriver with {0} in volumeLifecycleModes")]
    UnsupportedLifecycle(&'static str),
    #[error("the driver {driver} does not support node expansion")]
    UnsupportedExpansion { driver: String },

    #[error("it is not attached to this node yet: {reason}")]
    NotAttached { reason: String },
    #[error("it was reattached in the meantime")]
    Reattached,
    #[error("it was detached from this node, and pod {pod_uid} has not released it yet")]
    StaleMount { pod_uid: String },
    #[error(
        "the driver {driver} reported success, but nothing is mounted on the node; its pod needs the kubelet's \
         directory with mountPropagation Bidirectional"
    )]
    NotMounted { driver: String },
    #[error("{path} is still mounted after it was reported as unmounted")]
    StillMounted { path: String },
    #[error("UnmountVolume.TearDown failed for volume {handle:?} : {cause}")]
    TearDown { handle: String, cause: Box<VolumeError> },

    #[error("cannot resolve the NFS server {0:?}")]
    ResolveNfsServer(String),
    #[error("this node's kernel has no NFS client; install its module nfs")]
    NoNfsClient,
    #[error("{export} is not served in that version of NFS; for version 3, set the mountOptions vers=3 and nolock")]
    UnsupportedNfsVersion { export: String },
    #[error("mounting {export} by NFS with {options}: {}", cause.desc())]
    MountNfs { export: String, options: String, cause: Errno },
    #[error("unmounting {}: {}", target.display(), cause.desc())]
    UnmountNfs { target: PathBuf, cause: Errno },

    #[error("creating {}: {cause}", dir.display())]
    CreateDir { dir: PathBuf, cause: io::Error },
    #[error("making {} a shared mount: {cause}", dir.display())]
    ShareDir { dir: PathBuf, cause: io::Error },
    #[error("looking for a mount at {}: {cause}", path.display())]
    FindMount { path: PathBuf, cause: io::Error },
    #[error("reading {}: {cause}", dir.display())]
    ReadRecords { dir: PathBuf, cause: io::Error },
    #[error("writing the volume's record: {0}")]
    WriteRecord(io::Error),
    /// A blocking step panicked.
    #[error("{0}")]
    Join(tokio::task::JoinError),
}

impl From<DriverError> for VolumeError {
    fn from(error: DriverError) -> VolumeError {
        VolumeError::Call(error)
    }
}

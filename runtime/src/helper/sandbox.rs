//! Pod sandbox: the Linux namespace handles that the per-pod shim process needs to create containers.

use super::user_namespace::UserNamespace;
use std::os::fd::OwnedFd;

/// The namespaces used while setting up a container, besides its own.
pub struct Sandbox {
    /// The host's mount namespace.
    pub host_mounts: OwnedFd,
    /// The helper's mount namespace.
    pub pod_mounts: OwnedFd,
    /// The pod's user namespace; `None` if it uses the host's.
    pub users: Option<UserNamespace>,
}

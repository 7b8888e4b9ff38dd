//! What the helper holds for all containers of its pod, and each needs while it is made.

use std::os::fd::OwnedFd;

use super::users::Users;

/// Namespaces beside the one that a new container is in.
pub struct Sandbox {
    /// The host's mount namespace.
    pub host_mounts: OwnedFd,
    /// The helper's.
    pub pod_mounts: OwnedFd,
    /// None where the pod has the host's.
    pub users: Option<Users>,
}

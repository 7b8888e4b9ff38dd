//! The annotations with which `skiff compose` requests Docker's behaviour from nodes. Older nodes ignore them.

use skiff_types::meta::value_of;

/// Pod annotation with `CONTAINER=no` or `CONTAINER=on-failure[:RETRIES]` pairs. Such a container stays exited while
/// its pod stays Running, so that no controller replaces the pod.
pub const RESTART: &str = "skiff.dev/restart";
/// Pod annotation with `CONTAINER=COUNT:GRACE-SECONDS` pairs. A container restarts if `COUNT` is its next restart.
pub const RESTART_REQUESTS: &str = "skiff.dev/restart-requests";
/// Pod annotation that, if `true`, keeps each container's writable layer and image when it restarts. With a
/// hexadecimal key, they also pass to the node's next pod with that key, while a Service has the same annotation.
pub const KEEP_FILES: &str = "skiff.dev/keep-files";
/// The label with the name of the Compose service that an object belongs to. A Service has that name.
pub const SERVICE_LABEL: &str = "compose.skiff.dev/service";
/// The label with the name of an object's project.
pub const PROJECT_LABEL: &str = "compose.skiff.dev/project";
/// Annotation of that Service with the comma-separated nodes that the scheduler prefers for the service's pods.
pub const PREVIOUS_NODES: &str = "compose.skiff.dev/previous-nodes";
/// Pod annotation with `CONTAINER=IMAGE-ID` pairs. A node that has another image under the tag checks for a newer one.
pub const IMAGE_IDS: &str = "skiff.dev/image-ids";
/// Pod annotation with `CONTAINER=USER[:GROUP]` pairs, which take precedence over [`skiff_types::keys::IMAGE_USER`].
pub const IMAGE_USERS: &str = "skiff.dev/image-users";
/// Pod annotation with `VOLUME=PERMISSIONS` pairs, for the `hostPath` volumes whose devices containers may open.
pub const DEVICES: &str = "skiff.dev/devices";
/// Pod annotation that, if `true`, serves cluster DNS at 127.0.0.11 and allows the sysctls of the pod's network.
pub const DOCKER_NETWORK: &str = "skiff.dev/docker-network";
/// Service annotation with the comma-separated networks on which other namespaces resolve its name.
pub const NETWORKS: &str = "skiff.dev/networks";
/// Service annotation with the project's own networks that it is on, under the names by which other projects join them.
pub const OWN_NETWORKS: &str = "skiff.dev/own-networks";
/// Service annotation `NETWORK/NAMESPACE`: the names that the namespace has on that network resolve in the Service's.
pub const JOINED_WITH: &str = "skiff.dev/joined-with";
/// Service annotation with a further name that no Service can have, such as one with dots.
pub const FULL_NAME: &str = "skiff.dev/full-name";
/// Annotation of a headless Service with the comma-separated Services whose cluster IPs its name resolves to.
pub const ADDRESSES: &str = "skiff.dev/addresses";
/// Annotation of a headless Service with the comma-separated Services that resolve external names for its pods.
pub const RESOLVERS: &str = "skiff.dev/resolvers";
/// Service annotation for pods on the host's network. Cluster DNS leaves port 53 of the nodes to them.
pub const HOST_NETWORK: &str = "skiff.dev/host-network";
/// Service annotation `INDEX/COUNT`: it is one of `COUNT` Services that divide the same pods among them, on all ports.
pub const ALL_PORTS: &str = "skiff.dev/all-ports";
/// Annotation of such a Service with the comma-separated addresses at which its project's pods also reach it.
pub const FIXED_IPS: &str = "skiff.dev/fixed-ips";
/// Service annotation that, if `true`, sends traffic to unready pods while no pod serves.
pub const FALL_BACK_TO_UNREADY: &str = "skiff.dev/fall-back-to-unready";
/// Pod annotation with comma-separated names for its own address, of which the first is canonical.
pub const POD_NAMES: &str = "skiff.dev/pod-names";
/// Annotation of a Deployment that has several replicas, but still the pod template of a single one. Its new pods do
/// not get the service's name as their host name, and get this value for [`POD_NAMES`].
pub const REPLICA_NAMES: &str = "compose.skiff.dev/replica-names";
/// CronJob annotation for a run that is due during the previous one: `forbid` drops it, and with `queue` its starting
/// deadline counts from the end of that one.
pub const CONCURRENCY: &str = "compose.skiff.dev/concurrency";
/// CronJob annotation with the time at which its schedule was last changed or resumed. It has missed no earlier run.
pub const ARMED_AT: &str = "compose.skiff.dev/armed-at";
/// Pod annotation with comma-separated names for its node's address.
pub const NODE_NAMES: &str = "skiff.dev/node-names";
/// Node annotation of an agent that implements these names and addresses.
pub const COMPOSE_NAMES: &str = "skiff.dev/compose-names";
/// The command of a container that does not start, but terminates with its image's settings as the message.
pub const INSPECT_COMMAND: &str = "skiff.dev/inspect-image";
/// The fields of an image's configuration in that message, besides `Id`.
pub const IMAGE_FIELDS: [&str; 5] = ["Volumes", "Healthcheck", "ExposedPorts", "Entrypoint", "Cmd"];

/// A change of a project that has begun, and whose end is not recorded.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Unfinished {
    Deploy,
    /// No earlier release has succeeded, so no rollback can undo it.
    FirstDeploy,
    Rollback,
}

impl Unfinished {
    pub const ALL: [Unfinished; 3] = [Unfinished::Deploy, Unfinished::FirstDeploy, Unfinished::Rollback];

    /// The key that marks it in the ConfigMap of the project's releases. Servers cache keys, but no values.
    pub fn key(self) -> &'static str {
        match self {
            Unfinished::Deploy => "unfinished-deploy",
            Unfinished::FirstDeploy => "unfinished-first-deploy",
            Unfinished::Rollback => "unfinished-rollback",
        }
    }
}

/// The ConfigMap that a command rewrites every few seconds while it changes the project.
pub fn lock_name(project: &str) -> String {
    format!("compose.{project}.lock")
}

/// Whether the value of [`RESTART`] keeps a container from restarting.
pub fn stays_exited(pairs: &str, container: &str, exit_code: i64, restarts: u64) -> bool {
    let policy = value_of(pairs, container).unwrap_or_default();
    match policy.split_once(':').unwrap_or((policy, "")) {
        ("no", _) => true,
        ("on-failure", limit) => exit_code == 0 || limit.parse().is_ok_and(|limit: u64| limit > 0 && restarts >= limit),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_policies_follow_docker() {
        for (pairs, code, restarts, expected) in [
            ("a=no", 1, 0, true),
            ("ab=no", 0, 0, false),
            ("b=no,a=on-failure", 0, 0, true),
            ("a=on-failure", 1, 99, false),
            ("a=on-failure:2", 1, 1, false),
            ("a=on-failure:2", 1, 2, true),
        ] {
            assert_eq!(stays_exited(pairs, "a", code, restarts), expected, "{pairs} {code} {restarts}");
        }
    }
}

//! Ephemeral containers (`kubectl debug`). They start immediately, regardless of other containers, and never restart.

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, PodSpec};

/// Converts an ephemeral container to a regular one, without its target.
pub fn container(one: &EphemeralContainer) -> Container {
    let one = one.clone();
    Container {
        name: one.name,
        image: one.image,
        image_pull_policy: one.image_pull_policy,
        command: one.command,
        args: one.args,
        working_dir: one.working_dir,
        env: one.env,
        env_from: one.env_from,
        security_context: one.security_context,
        stdin: one.stdin,
        stdin_once: one.stdin_once,
        tty: one.tty,
        termination_message_path: one.termination_message_path,
        termination_message_policy: one.termination_message_policy,
        volume_mounts: one.volume_mounts,
        ..Container::default()
    }
}

/// Finds an ephemeral container by name.
pub fn find<'a>(spec: &'a PodSpec, name: &str) -> Option<&'a EphemeralContainer> {
    spec.ephemeral_containers.iter().flatten().find(|one| one.name == name)
}

/// The container whose PID namespace it joins.
pub fn target<'a>(spec: &'a PodSpec, name: &str) -> Option<&'a str> {
    find(spec, name)?.target_container_name.as_deref().filter(|target| !target.is_empty())
}

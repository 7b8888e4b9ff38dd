//! Ephemeral containers (`kubectl debug`). They start immediately, regardless of other containers, and never restart.

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, PodSpec};

/// Converts an ephemeral container to a regular one, without its target.
pub fn container(ephemeral: &EphemeralContainer) -> Container {
    let ephemeral = ephemeral.clone();
    Container {
        name: ephemeral.name,
        image: ephemeral.image,
        image_pull_policy: ephemeral.image_pull_policy,
        command: ephemeral.command,
        args: ephemeral.args,
        working_dir: ephemeral.working_dir,
        env: ephemeral.env,
        env_from: ephemeral.env_from,
        security_context: ephemeral.security_context,
        stdin: ephemeral.stdin,
        stdin_once: ephemeral.stdin_once,
        tty: ephemeral.tty,
        termination_message_path: ephemeral.termination_message_path,
        termination_message_policy: ephemeral.termination_message_policy,
        volume_mounts: ephemeral.volume_mounts,
        ..Container::default()
    }
}

/// Finds an ephemeral container by name.
pub fn find<'a>(spec: &'a PodSpec, name: &str) -> Option<&'a EphemeralContainer> {
    spec.ephemeral_containers.iter().flatten().find(|container| container.name == name)
}

/// The container whose PID namespace it joins.
pub fn target<'a>(spec: &'a PodSpec, name: &str) -> Option<&'a str> {
    find(spec, name)?.target_container_name.as_deref().filter(|target| !target.is_empty())
}

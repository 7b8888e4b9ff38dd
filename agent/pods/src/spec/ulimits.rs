//! Grants the [resource limits](skiff_compose_proto::ulimits) of a container, as far as its privileges and the node
//! allow.

use crate::spec::docker;
use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_compose_proto::ulimits::{CAPABILITY, NAMES, ULIMITS, UNLIMITED, Ulimit};
use skiff_runtime::Rlimit;
use std::{fs, io};

const CAP_SYS_RESOURCE: u64 = 1 << 24;
/// The width of the first column of `/proc/PID/limits`, whose names have spaces.
const NAME_WIDTH: usize = 26;

pub fn of_container(pod: &Pod, container: &Container) -> Result<Vec<Rlimit>, String> {
    let Some(list) = docker::setting(pod, ULIMITS, &container.name) else { return Ok(Vec::new()) };
    let unreadable = |error: io::Error| format!("read the node's own resource limits: {error}");
    let can_raise = can_raise().map_err(unreadable)?;

    let mut limits = Vec::new();
    for (name, node_limit) in NAMES.into_iter().zip(hard_limits().map_err(unreadable)?) {
        let Some(requested) = Ulimit::find(list, name) else { continue };
        let granted = grant(requested, has_capability(container), node_limit, can_raise);
        if granted != requested {
            tracing::warn!(container = %container.name, %requested, %granted, "lowered a ulimit");
        }
        limits.push(Rlimit { name: name.into(), soft: granted.soft, hard: granted.hard });
    }
    Ok(limits)
}

fn has_capability(container: &Container) -> bool {
    let Some(security) = &container.security_context else { return false };
    let mut added = security.capabilities.iter().flat_map(|capabilities| capabilities.add.iter().flatten());
    security.privileged == Some(true) || added.any(|name| name == CAPABILITY || name == "ALL")
}

fn grant(requested: Ulimit, has_capability: bool, node_limit: u64, can_raise: bool) -> Ulimit {
    let limit = requested.at_most(requested.ceiling(has_capability));
    let is_bounded = requested.ceiling(false) < UNLIMITED;
    if can_raise && (has_capability || is_bounded) { limit } else { limit.at_most(node_limit) }
}

/// Those of the agent, in the order of [`NAMES`].
fn hard_limits() -> io::Result<Vec<u64>> {
    let table = fs::read_to_string("/proc/self/limits")?;
    let number = |line: &str| line.get(NAME_WIDTH..)?.split_whitespace().nth(1)?.parse::<u64>().ok();
    Ok(table.lines().skip(1).map(|line| number(line).unwrap_or(UNLIMITED)).collect())
}

/// A node that is itself a container may lack the capability, or have it only in a user namespace.
fn can_raise() -> io::Result<bool> {
    let status = fs::read_to_string("/proc/self/status")?;
    let effective = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());

    // A kernel without user namespaces has no such file.
    let is_nested = fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| !map.contains("4294967295"));
    Ok(effective.is_some_and(|set| set & CAP_SYS_RESOURCE != 0) && !is_nested)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_capability_lifts_a_ceiling() {
        for (list, has_capability, can_raise, expected) in [
            ("nofile:10:20", false, false, "nofile:10:20"),
            ("nofile:30:20", false, true, "nofile:20:20"),
            ("nofile:-1:-1", true, true, "nofile:1048576:1048576"),
            ("memlock:-1:-1", false, true, "memlock:8388608:8388608"),
            ("memlock:-1:-1", true, true, "memlock:-1:-1"),
            ("memlock:-1:-1", true, false, "memlock:100:100"),
            ("rtprio:99:99", false, true, "rtprio:0:0"),
            ("junk;nice:0:40", false, true, "nice:0:0"),
            ("sigpending:5:-1", false, true, "sigpending:5:100"),
        ] {
            let requested = NAMES.into_iter().find_map(|name| Ulimit::find(list, name)).unwrap();
            assert_eq!(grant(requested, has_capability, 100, can_raise).to_string(), expected, "{list}");
        }
    }
}

//! Classifies failed writes. A conflict or a rejected object is routine; only a fault of the cluster fails a task.

use skiff_api::status::{Details, Status};
use skiff_daemon::tasks;
use skiff_objects::messages;
use std::fmt::Display;

/// The reason of a write that panicked.
pub(crate) const PANICKED: &str = "Panicked";

/// Whether the object itself was rejected, as opposed to a conflict, an outage or a terminating namespace.
///
/// An object can cause a 500: with a failed webhook or conversion, a patch that does not apply to it, or an exhausted
/// range of ports. An outage of the store has another code.
pub fn is_rejection(status: &Status) -> bool {
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    if causes.any(|cause| cause["reason"] == "NamespaceTerminating") {
        return false;
    }

    let is_denial = messages::is_from_webhook(&status.message);
    is_denial || (400..=500).contains(&status.code) && !matches!(status.code, 409 | 429) && status.reason != PANICKED
}

/// Whether an authorizer denied the write. Admission plugins use the same code, and their messages quote the object.
pub(crate) fn is_missing_permission(status: &Status) -> bool {
    let Some(Details { group, kind, name, .. }) = status.details.as_ref().filter(|_| status.code == 403) else {
        return false;
    };
    status.message.starts_with(&Status::forbidden(group, kind, name, messages::SYSTEM_USER).message)
}

fn is_fault(status: &Status) -> bool {
    is_missing_permission(status) || status.code >= 500 && !is_rejection(status)
}

/// Reports the outcome of a write for `subject` as that of the current task.
pub fn report_write(subject: &dyn Display, failure: Option<&Status>) {
    match failure {
        None => tasks::report_success(),
        Some(status) if is_fault(status) => tasks::report_item_error(&format_args!("{subject}: {}", status.message)),
        Some(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_faults_of_the_cluster_fail_a_task() {
        let forbidden = |reason| Status::forbidden("", "pods", "web", reason);
        let cases = [
            (Status::service_unavailable("the store has no leader"), true),
            (forbidden("User \"system:kube-scheduler\" cannot delete resource \"pods\""), true),
            (forbidden("exceeded quota: compute"), false),
            (Status::internal_error("failed calling webhook \"a.example\""), false),
            (forbidden("the annotation ` is forbidden: User \"system:` is invalid"), false),
            (Status::failure(503, "", "admission webhook \"a.example\" denied the request"), false),
            (Status::internal_error("add failed, because the object has nothing at /a"), false),
            (Status::internal_error("failed to allocate a nodePort: range 1-2 is full"), false),
            (Status::generic("conversion webhook for a.example/v1, Kind=A failed"), false),
            (Status::too_large("the object has more than 4194304 bytes"), false),
            (Status::timeout("the result of the write is unknown", 1), true),
            (Status::failure(507, "InsufficientStorage", "the disk is full"), true),
            (Status::failure(500, PANICKED, "a bug"), true),
            (Status::conflict("", "pods", "web", Status::MODIFIED), false),
            (Status::not_found("", "pods", "web"), false),
        ];
        for (status, expected) in cases {
            assert_eq!(is_fault(&status), expected, "{status}");
        }
    }
}

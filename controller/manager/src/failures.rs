//! Classifies failed writes. A conflict or a rejected object is routine; only a fault of the cluster fails a task.

use skiff_api::status::Status;
use skiff_daemon::tasks;
use std::fmt::Display;

/// Whether the object itself was rejected, as opposed to a conflict, a server error or a terminating namespace.
pub fn is_rejection(status: &Status) -> bool {
    let causes = status.details.iter().flat_map(|details| &details.causes);
    let ends = causes.into_iter().any(|cause| cause["reason"] == "NamespaceTerminating");
    // A failed webhook call counts as a rejection.
    let is_webhook_failure = status.code == 500 && status.message.contains("failed calling webhook");
    is_webhook_failure || (400..500).contains(&status.code) && !matches!(status.code, 409 | 429) && !ends
}

/// Whether an authorizer denied the write. Admission plugins use the same code, with other messages.
pub(crate) fn is_missing_permission(status: &Status) -> bool {
    status.code == 403 && status.message.contains(" is forbidden: User \"system:")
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
            (Status::conflict("", "pods", "web", Status::MODIFIED), false),
            (Status::not_found("", "pods", "web"), false),
        ];
        for (status, expected) in cases {
            assert_eq!(is_fault(&status), expected, "{status}");
        }
    }
}

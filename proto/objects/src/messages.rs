//! The few messages that another component has to recognize.
//!
//! Kubernetes gives these conditions, events and errors no field that tells them from others, and its own clients match
//! their text. The text is therefore part of the API. Each is written and recognized here, and nowhere else.

/// Why the scheduler cannot place a pod whose volume is still being provisioned.
pub const UNBOUND_CLAIMS: &str = "pod has unbound immediate PersistentVolumeClaims";

/// The start of an authorizer's denial of one of the cluster's own components.
pub const SYSTEM_USER: &str = "User \"system:";

/// Whether the message of a pod's `Unschedulable` condition has [`UNBOUND_CLAIMS`].
pub fn has_unbound_claims(message: &str) -> bool {
    message.contains(UNBOUND_CLAIMS)
}

/// Why a volume cannot be set up without its ConfigMap or Secret.
pub fn missing_source(kind: &str, name: &str) -> String {
    format!("{kind} {name:?} not found")
}

/// Whether the message of a `FailedMount` event ends with a [`missing_source`].
pub fn has_missing_source(message: &str) -> bool {
    message.ends_with("not found")
}

/// An error that an admission webhook is responsible for.
pub fn from_webhook(webhook: &str, problem: &str) -> String {
    format!("admission webhook {webhook:?} {problem}")
}

/// Whether a status message is [`from_webhook`]. The webhook chooses the code and the reason.
pub fn is_from_webhook(message: &str) -> bool {
    message.starts_with("admission webhook \"")
}

/// An authorizer's denial.
pub fn user_cannot(user: &str, action: &str) -> String {
    format!("User {user:?} cannot {action}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_is_recognized_as_itself_and_no_other() {
        let messages = [
            format!("0/3 nodes are available: {UNBOUND_CLAIMS}. preemption: not eligible"),
            format!("MountVolume.SetUp failed: {}", missing_source("secret", "keys")),
            from_webhook("a.example", "denied the request"),
            user_cannot("system:serviceaccount:kube-system:job-controller", "create pods"),
        ];

        for (index, message) in messages.iter().enumerate() {
            let matches = [
                has_unbound_claims(message),
                has_missing_source(message),
                is_from_webhook(message),
                message.starts_with(SYSTEM_USER),
            ];
            assert_eq!(matches, [0, 1, 2, 3].map(|own| own == index), "{message}");
        }
    }
}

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

/// As the kubelet does, a node follows a failed start with an event that has the same reason and only the state.
pub fn state_event(state: &str) -> String {
    format!("Error: {state}")
}

/// Whether the message of an event is a [`state_event`].
pub fn repeats_state(message: &str) -> bool {
    message.starts_with("Error: ")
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

pub const EXCEEDED_QUOTA: &str = "exceeded quota: ";
pub const NO_SERVICE_ACCOUNT: &str = "error looking up service account ";
pub const VIOLATES_POD_SECURITY: &str = "violates PodSecurity";
/// Followed by the policy's name and a `'`.
pub const FROM_POLICY: &str = "ValidatingAdmissionPolicy '";

/// Why the API has rejected a write.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Denial<'a> {
    /// The user's roles do not allow it.
    Unauthorized,
    QuotaExceeded,
    /// The pod's ServiceAccount does not exist, as in a namespace that has just been created.
    NoServiceAccount,
    PodSecurity,
    /// The name of the ValidatingAdmissionPolicy.
    Policy(&'a str),
    Webhook,
}

impl Denial<'_> {
    /// Only the start of the cause counts, because the rest may quote a user's text. A policy or a webhook chooses its
    /// status code.
    pub fn of(code: u16, message: &str) -> Option<Denial<'_>> {
        let cause = message.split_once("forbidden: ").map_or(message, |(_, cause)| cause);
        if is_from_webhook(message) || is_from_webhook(cause) {
            return Some(Denial::Webhook);
        }
        if let Some(quoted) = cause.strip_prefix(FROM_POLICY) {
            return quoted.split_once('\'').map(|(name, _)| Denial::Policy(name));
        }

        let starts = [
            ("User \"", Denial::Unauthorized),
            (EXCEEDED_QUOTA, Denial::QuotaExceeded),
            (NO_SERVICE_ACCOUNT, Denial::NoServiceAccount),
            (VIOLATES_POD_SECURITY, Denial::PodSecurity),
        ];
        starts.into_iter().find(|(start, _)| code == 403 && cause.starts_with(start)).map(|(_, denial)| denial)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_start_of_a_cause_counts() {
        for (code, cause, expected) in [
            (403, user_cannot("ci", "create pods"), Some(Denial::Unauthorized)),
            (403, format!("{EXCEEDED_QUOTA}{FROM_POLICY}a.b'"), Some(Denial::QuotaExceeded)),
            (422, format!("{EXCEEDED_QUOTA}q"), None),
            (403, format!("{NO_SERVICE_ACCOUNT}shop/default: not found"), Some(Denial::NoServiceAccount)),
            (403, format!("{VIOLATES_POD_SECURITY}: the annotation {EXCEEDED_QUOTA:?}"), Some(Denial::PodSecurity)),
            (422, format!("{FROM_POLICY}a.b' with binding 'c' denied request: it's old"), Some(Denial::Policy("a.b"))),
            (403, format!("the label {EXCEEDED_QUOTA:?}"), None),
        ] {
            assert_eq!(Denial::of(code, &format!("pods \"web\" is forbidden: {cause}")), expected, "{cause}");
        }

        let message = from_webhook("a.example", &format!("denied the request: forbidden: {EXCEEDED_QUOTA}"));
        assert_eq!(Denial::of(403, &message), Some(Denial::Webhook));
    }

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

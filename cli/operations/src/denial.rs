//! Tells apart the reasons for which the API forbids a write.
//!
//! Kubernetes gives all of them the code 403 and the reason `Forbidden`. Its messages have fixed forms, which clients
//! rely on and Skiff's server keeps, and only this file reads them.

use skiff_client::{Error, Status};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Denial {
    /// The user's roles do not allow it.
    Unauthorized,
    QuotaExceeded,
    /// The pod's ServiceAccount does not exist, as in a namespace that has just been created.
    NoServiceAccount,
    Other,
}

impl Denial {
    /// `None` for any other error.
    pub fn of(error: &Error) -> Option<Denial> {
        let Error::Forbidden(status) = error else { return None };
        let cause = cause(status);

        Some(match cause {
            _ if cause.starts_with("User \"") => Denial::Unauthorized,
            _ if cause.starts_with("exceeded quota: ") => Denial::QuotaExceeded,
            _ if cause.starts_with("error looking up service account ") => Denial::NoServiceAccount,
            _ => Denial::Other,
        })
    }
}

/// The name of the ValidatingAdmissionPolicy that rejected a write. The policy chooses the status code.
pub fn rejecting_policy(error: &Error) -> Option<&str> {
    let quoted = cause(error.status()?).strip_prefix("ValidatingAdmissionPolicy '")?;
    quoted.split_once('\'').map(|(name, _)| name)
}

/// The message without the object that it is about.
fn cause(status: &Status) -> &str {
    let message = status.message.as_str();
    message.split_once("forbidden: ").map_or(message, |(_, cause)| cause)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_api::status::Status;
    use skiff_json::json;

    #[test]
    fn a_policy_is_named_only_by_its_own_rejection() {
        for (cause, expected) in [
            ("ValidatingAdmissionPolicy 'a.b' with binding 'c' denied request: it's old", Some("a.b")),
            ("exceeded quota: ValidatingAdmissionPolicy 'a.b'", None),
        ] {
            let status = json!({"message": Status::forbidden("apps", "deployments", "web", cause).message});
            let error = Error::from(skiff_client::Status::new(422, &status));
            assert_eq!(rejecting_policy(&error), expected, "{cause}");
        }
    }

    #[test]
    fn only_the_start_of_a_cause_counts() {
        for (name, cause, expected) in [
            ("", "User \"ci\" cannot create resource \"pods\" in API group \"\"", Denial::Unauthorized),
            ("web-", "exceeded quota: q, requested: pods=1, used: pods=1, limited: pods=1", Denial::QuotaExceeded),
            ("web", "error looking up service account shop/default: not found", Denial::NoServiceAccount),
            ("web", "violates PodSecurity: the annotation \"exceeded quota: \"", Denial::Other),
        ] {
            let status = json!({"message": Status::forbidden("", "pods", name, cause).message});
            let error = Error::from(skiff_client::Status::new(403, &status));
            assert_eq!(Denial::of(&error), Some(expected), "{cause}");
            assert_eq!(Denial::of(&skiff_client::Status::new(422, &status).into()), None);
        }
    }
}

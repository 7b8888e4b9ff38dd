//! User impersonation: parses and authorizes the `Impersonate-*` headers.
//!
//! The name, each group, the UID and each extra value are authorized separately, so `resourceNames` can restrict each
//! of them. Source: Kubernetes documentation, "User impersonation".

use super::authorize;
use super::authorize::AuthorizerChain;
use super::impersonation_modes::{ImpersonationTarget, Requirement};
use super::rbac::{Attributes, Decision};
use super::user::UserInfo;
use crate::protocol::http::request::percent_decode;
use http::{HeaderMap, HeaderValue};
use skiff_api::status::Status;
use std::collections::BTreeMap;

/// The identity that a request impersonates.
#[derive(Debug)]
pub struct Impersonation {
    pub user: UserInfo,
    /// The constrained impersonation verb that allowed it. `None` if the `impersonate` verb did.
    pub constraint: Option<String>,
}

impl ImpersonationTarget {
    /// An unreadable header is an error. Ignoring it would run the request as the more privileged sender.
    fn read(headers: &HeaderMap) -> Result<ImpersonationTarget, Status> {
        let decode_value = |name: &str, value: &HeaderValue| {
            let text = std::str::from_utf8(value.as_bytes()).map(String::from);
            text.map_err(|_| Status::bad_request(format!("the header {name} is not valid UTF-8")))
        };
        let all_values = |name: &str| -> Result<Vec<String>, Status> {
            headers.get_all(name).iter().map(|value| decode_value(name, value)).collect()
        };
        let first_value = |name: &str| Ok::<_, Status>(all_values(name)?.into_iter().next().unwrap_or_default());

        let mut extra = BTreeMap::<String, Vec<String>>::new();
        for (key, value) in headers {
            if let Some(field) = key.as_str().strip_prefix("impersonate-extra-") {
                extra.entry(percent_decode(field)).or_default().push(decode_value(key.as_str(), value)?);
            }
        }

        let name = first_value("impersonate-user")?;
        let uid = first_value("impersonate-uid")?;
        Ok(ImpersonationTarget { name, uid, groups: all_values("impersonate-group")?, extra })
    }
}

/// Authorizes the impersonation that the headers request. Returns `None` if they request none.
pub async fn impersonate(
    chain: &AuthorizerChain,
    user: &UserInfo,
    headers: &HeaderMap,
    request: &Attributes,
) -> Result<Option<Impersonation>, Status> {
    let target = ImpersonationTarget::read(headers)?;
    if target.name.is_empty() {
        let ImpersonationTarget { uid, groups, extra, .. } = target;
        if uid.is_empty() && groups.is_empty() && extra.is_empty() {
            return Ok(None);
        }
        let names = groups.iter().map(|group| format!("{group:?}")).collect::<Vec<_>>().join(", ");
        return Err(Status::bad_request(format!(
            "impersonation needs a user, but the request has none (UID {uid:?}, groups [{names}]); \
             add --as or the Impersonate-User header"
        )));
    }

    let mut first_error = None;
    for mode in chain.last_modes.order(&user.name).into_iter().filter(|mode| mode.applies_to(user, &target)) {
        match check_requirements(chain, user, mode.requirements(&target, request)).await {
            Ok(()) => {
                chain.last_modes.record(&user.name, mode);
                return Ok(Some(Impersonation { user: mode.user(target), constraint: mode.constraint() }));
            }
            Err(status) => {
                first_error.get_or_insert(status);
            }
        }
    }

    Err(first_error.unwrap_or_else(|| Status::internal_error("no impersonation mode applies to this request")))
}

/// Checks that the user meets all requirements, and returns the first failure.
async fn check_requirements(
    chain: &AuthorizerChain,
    user: &UserInfo,
    requirements: Vec<Requirement>,
) -> Result<(), Status> {
    for requirement in requirements {
        match requirement {
            Requirement::Permission(attributes) => authorize::require(chain, user, &attributes).await?,
            Requirement::Forbidden(attributes, reason) => {
                authorize::enforce(Decision::Deny(reason), user, &attributes)?
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_read_from_utf8_headers() {
        let check = |lines: &[(&'static str, &[u8])], expected: Option<ImpersonationTarget>| {
            let mut headers = HeaderMap::new();
            for (name, value) in lines {
                headers.append(*name, HeaderValue::from_bytes(value).unwrap());
            }
            assert_eq!(ImpersonationTarget::read(&headers).ok(), expected, "{lines:?}");
        };

        check(&[], Some(ImpersonationTarget::default()));
        check(
            &[("impersonate-user", "jos\u{e9}".as_bytes()), ("impersonate-group", b"a"), ("impersonate-group", b"b")],
            Some(ImpersonationTarget {
                name: "jos\u{e9}".into(),
                groups: vec!["a".into(), "b".into()],
                ..Default::default()
            }),
        );
        check(
            &[("impersonate-user", b"u"), ("impersonate-extra-a%2fb", b"1"), ("impersonate-extra-a%2fb", b"2")],
            Some(ImpersonationTarget {
                name: "u".into(),
                extra: [("a/b".to_string(), vec!["1".to_string(), "2".to_string()])].into(),
                ..Default::default()
            }),
        );
        check(&[("impersonate-user", b"jos\xe9")], None);
        check(&[("impersonate-user", b"u"), ("impersonate-group", b"\xff")], None);
        check(&[("impersonate-user", b"u"), ("impersonate-extra-x", b"\xff")], None);
        check(&[("impersonate-uid", b"\xff")], None);
    }
}

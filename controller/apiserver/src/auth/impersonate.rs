//! Acting as somebody else: what the `Impersonate-*` headers ask for, and whether the user may ask for it.
//!
//! Each part (the name, each group, the UID, each value of an extra field) is a right of its own, so a right that is limited to names of resources is limited to
//! these. Source: Kubernetes documentation, "User impersonation".

use super::authorize;
use super::authorize::AuthorizerChain;
use super::impersonation_modes::{Demand, Wanted};
use super::rbac::{Attributes, Decision};
use super::user::UserInfo;
use crate::http::request::percent_decode;
use http::{HeaderMap, HeaderValue};
use skiff_api::status::Status;
use std::collections::BTreeMap;

/// As whom a request is done.
#[derive(Debug)]
pub struct Other {
    pub user: UserInfo,
    /// The verb of constrained impersonation by which that is allowed; None where it is by `impersonate`.
    pub constraint: Option<String>,
}

impl Wanted {
    /// A header that cannot be read is refused: left out, the request would be done as the one who sent it, who has more rights.
    fn read(headers: &HeaderMap) -> Result<Wanted, Status> {
        let text = |name: &str, value: &HeaderValue| {
            let text = std::str::from_utf8(value.as_bytes()).map(String::from);
            text.map_err(|_| Status::bad_request(format!("the header {name} is not UTF-8: send a name in UTF-8")))
        };
        let texts = |name: &str| -> Result<Vec<String>, Status> {
            headers.get_all(name).iter().map(|value| text(name, value)).collect()
        };
        let first = |name: &str| Ok::<_, Status>(texts(name)?.into_iter().next().unwrap_or_default());
        let mut extra = BTreeMap::<String, Vec<String>>::new();
        for (key, value) in headers {
            if let Some(field) = key.as_str().strip_prefix("impersonate-extra-") {
                extra.entry(percent_decode(field)).or_default().push(text(key.as_str(), value)?);
            }
        }
        let (name, uid) = (first("impersonate-user")?, first("impersonate-uid")?);
        Ok(Wanted { name, uid, groups: texts("impersonate-group")?, extra })
    }
}

/// The other user as whom the headers ask to do `request`, where `user` may; None where they ask for nobody.
pub async fn impersonate(
    chain: &AuthorizerChain,
    user: &UserInfo,
    headers: &HeaderMap,
    request: &Attributes,
) -> Result<Option<Other>, Status> {
    let wanted = Wanted::read(headers)?;
    if wanted.name.is_empty() {
        let Wanted { uid, groups, extra, .. } = wanted;
        if uid.is_empty() && groups.is_empty() && extra.is_empty() {
            return Ok(None);
        }
        let list = groups.iter().map(|g| format!("{g:?}")).collect::<Vec<_>>().join(", ");
        return Err(Status::bad_request(format!(
            "requested &user.DefaultInfo{{Name:\"\", UID:{uid:?}, Groups:[]string{{{list}}}, Extra:map[string][]string(nil)}} without \
             impersonating a user name"
        )));
    }
    let mut refusal = None;
    for mode in chain.last_modes.order(&user.name).into_iter().filter(|mode| mode.fits(user, &wanted)) {
        match allow(chain, user, mode.demands(&wanted, request)).await {
            Ok(()) => {
                chain.last_modes.acted(&user.name, mode);
                return Ok(Some(Other { user: mode.user(wanted), constraint: mode.constraint() }));
            }
            Err(status) => drop(refusal.get_or_insert(status)),
        }
    }
    Err(refusal.unwrap_or_else(|| Status::internal_error("there is no way to act as another user")))
}

/// Whether the user has all that is demanded; the refusal is that of the first that is not there.
async fn allow(chain: &AuthorizerChain, user: &UserInfo, demands: Vec<Demand>) -> Result<(), Status> {
    for demand in demands {
        match demand {
            Demand::Right(right) => authorize::require(chain, user, &right).await?,
            Demand::Never(what, why) => authorize::enforce(Decision::Deny(why), user, &what)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers() {
        let check = |lines: &[(&'static str, &[u8])], expect: Option<Wanted>| {
            let mut headers = HeaderMap::new();
            for (name, value) in lines {
                headers.append(*name, HeaderValue::from_bytes(value).unwrap());
            }
            assert_eq!(Wanted::read(&headers).ok(), expect, "{lines:?}");
        };
        check(&[], Some(Wanted::default()));
        check(
            &[("impersonate-user", "jos\u{e9}".as_bytes()), ("impersonate-group", b"a"), ("impersonate-group", b"b")],
            Some(Wanted { name: "jos\u{e9}".into(), groups: vec!["a".into(), "b".into()], ..Default::default() }),
        );
        check(
            &[("impersonate-user", b"u"), ("impersonate-extra-a%2fb", b"1"), ("impersonate-extra-a%2fb", b"2")],
            Some(Wanted {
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

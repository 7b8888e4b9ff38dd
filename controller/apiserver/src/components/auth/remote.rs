//! Front proxy authentication with `X-Remote-*` headers. This server sets them on requests to extension servers, and
//! trusts them from clients with a front proxy certificate. Source: Kubernetes documentation, "Authenticating proxy",
//! and upstream's header names.

use super::user::{ANONYMOUS, AUTHENTICATED, UserInfo};
use crate::protocol::http::request::percent_decode;
use http::{HeaderMap, HeaderName, HeaderValue};

pub const USER: &str = "X-Remote-User";
pub const UID: &str = "X-Remote-Uid";
pub const GROUP: &str = "X-Remote-Group";
pub const EXTRA: &str = "X-Remote-Extra-";

/// Percent-encodes the characters of a key that are invalid in a header name.
fn escape_key(key: &str) -> String {
    let is_token_char = |byte: &u8| byte.is_ascii_alphanumeric() || b"!#$&'*+-.^_`|~".contains(byte);
    let escape = |byte: u8| {
        if is_token_char(&byte) {
            char::from(byte).to_string()
        } else {
            percent_encoding::percent_encode_byte(byte).to_lowercase()
        }
    };
    key.bytes().map(escape).collect()
}

/// Writes the user's headers. Fails if a value is not a valid header, so that the request cannot proceed under another
/// identity.
pub fn write(headers: &mut HeaderMap, user: &UserInfo) -> Result<(), String> {
    let mut add = |name: &str, value: &str| {
        let invalid = |cause: &dyn std::fmt::Display| format!("cannot send {value:?} in header {name}: {cause}");
        let key = HeaderName::from_bytes(name.as_bytes()).map_err(|error| invalid(&error))?;
        headers.append(key, HeaderValue::from_bytes(value.as_bytes()).map_err(|error| invalid(&error))?);
        Ok::<_, String>(())
    };

    add(USER, &user.name)?;
    if !user.uid.is_empty() {
        add(UID, &user.uid)?;
    }
    user.groups.iter().try_for_each(|group| add(GROUP, group))?;
    for (key, values) in &user.extra {
        let name = format!("{EXTRA}{}", escape_key(key));
        values.iter().try_for_each(|value| add(&name, value))?;
    }

    Ok(())
}

/// The user in the headers. Returns `None` if there is none, or if a value is not UTF-8.
pub fn read(headers: &HeaderMap) -> Option<UserInfo> {
    let text = |value: &HeaderValue| String::from_utf8(value.as_bytes().to_vec()).ok();
    let name = headers.get(USER).and_then(text).filter(|name| !name.is_empty())?;

    let mut user = UserInfo::new(name, []);
    user.uid = headers.get(UID).and_then(text).unwrap_or_default();
    user.groups = headers.get_all(GROUP).iter().map(text).collect::<Option<_>>()?;

    let prefix = EXTRA.to_ascii_lowercase();
    for (key, value) in headers {
        if let Some(field) = key.as_str().strip_prefix(&prefix) {
            user.extra.entry(percent_decode(field)).or_default().push(text(value)?);
        }
    }

    if user.name != ANONYMOUS && !user.is_in(AUTHENTICATED) {
        user.groups.push(AUTHENTICATED.into());
    }

    Some(user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_round_trips_through_headers() {
        let mut user = UserInfo::new("jos\u{e9}", ["devs", "system:authenticated"]);
        user.uid = "7".into();
        user.extra.insert("example.com/scopes%".into(), vec!["a b".into(), "c".into()]);
        let mut headers = HeaderMap::new();
        write(&mut headers, &user).expect("headers");

        assert!(headers.contains_key("x-remote-extra-example.com%2fscopes%25"), "{headers:?}");
        assert_eq!(read(&headers), Some(user));
        assert_eq!(read(&HeaderMap::new()), None);
        assert!(write(&mut headers, &UserInfo::new("a\nb", [])).is_err());

        let robot =
            HeaderMap::from_iter([(HeaderName::from_static("x-remote-user"), HeaderValue::from_static("robot"))]);
        assert_eq!(read(&robot), Some(UserInfo::new("robot", [AUTHENTICATED])));
    }
}

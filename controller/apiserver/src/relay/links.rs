//! Addresses in answers. What is behind a proxy believes to be at the root of its own host, so an absolute path of its leads a browser to the API instead; it is
//! made to lead through the proxy again. Source of the rules: what upstream's proxy does with `Location` and with the links of HTML.

use std::borrow::Cow;

/// How addresses are to be changed for one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Links {
    /// The path that leads to what is behind the proxy, without a slash at its end.
    prefix: String,
    /// The host by which the client asked.
    asked: String,
    /// The host that answers, as it may call itself.
    own: String,
}

/// A path with everything escaped that could end a value in HTML.
fn escaped(path: &str) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/-._~:%@+,;=!$*()".contains(byte);
    let escape = |byte: u8| {
        if is_plain(&byte) {
            char::from(byte).to_string()
        } else {
            percent_encoding::percent_encode_byte(byte).to_owned()
        }
    };
    path.bytes().map(escape).collect()
}

/// The scheme with its colon, the host, and the rest: each empty where the address has none.
fn parts(address: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = match address.find([':', '/', '?', '#']) {
        Some(at) if address.as_bytes()[at] == b':' => address.split_at(at + 1),
        _ => ("", address),
    };
    let Some(rest) = rest.strip_prefix("//") else {
        // `mailto:` and its like are no addresses of pages.
        return scheme.is_empty().then_some(("", "", rest));
    };
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    Some((scheme, &rest[..end], &rest[end..]))
}

impl Links {
    pub fn new(prefix: &str, asked: &str, own: &str) -> Links {
        Links { prefix: escaped(prefix.trim_end_matches('/')), asked: asked.to_owned(), own: own.to_owned() }
    }

    /// The address as the client should have it; the same one where it leads elsewhere, or is relative.
    pub fn through<'a>(&self, address: &'a str) -> Cow<'a, str> {
        let Some((scheme, host, path)) = parts(address) else { return address.into() };
        let is_ours = host.is_empty() || host == self.asked || host == self.own;
        if !is_ours || !path.starts_with('/') {
            return address.into();
        }
        let leads = path
            .strip_prefix(self.prefix.as_str())
            .is_some_and(|rest| matches!(rest.chars().next(), None | Some('/' | '?' | '#')));
        let prefix = if leads { "" } else { &self.prefix };
        match host == self.asked && !host.is_empty() {
            true => format!("{scheme}//{host}{prefix}{path}").into(),
            false => format!("{prefix}{path}").into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_links_lead() {
        let links = Links::new("/api/v1/namespaces/a/services/s/proxy/", "localhost:8001", "10.0.0.1:80");
        let check = |address: &str, expect: &str| assert_eq!(links.through(address), expect, "{address}");
        let proxy = |rest: &str| format!("/api/v1/namespaces/a/services/s/proxy{rest}");
        check("/", &proxy("/"));
        check("/login?next=/a#b", &proxy("/login?next=/a#b"));
        check("http://10.0.0.1:80/x/", &proxy("/x/"));
        check("//10.0.0.1:80/x", &proxy("/x"));
        check("http://localhost:8001/x", &format!("http://localhost:8001{}", proxy("/x")));
        for same in [
            "next",
            "../up",
            "?page=2",
            "#part",
            "",
            "https://example.com/x",
            "//example.com/x",
            "mailto:a@example.com",
            "javascript:go('/x')",
            "http://10.0.0.1:80",
            &proxy("/already"),
            &proxy(""),
        ] {
            check(same, same);
        }
        check(&proxy("ed"), &proxy(&proxy("ed")));
        let odd = Links::new("/api/v1/namespaces/a/services/s\"><b>/proxy", "", "");
        assert_eq!(odd.through("/"), "/api/v1/namespaces/a/services/s%22%3E%3Cb%3E/proxy/");
    }
}

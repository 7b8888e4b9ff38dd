//! Rewrites URLs in proxied responses. A backend assumes that it is at the root of its host, so its absolute paths must
//! be prefixed with the proxy path. Source of the rules: upstream's handling of `Location` and HTML links.

use std::borrow::Cow;

/// The URL rewriter for one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkRewriter {
    /// The proxy path of the backend, without a trailing slash.
    prefix: String,
    /// The host that the client requested.
    client_host: String,
    /// The backend's own host name.
    backend_host: String,
}

/// Percent-encodes every character that could end an HTML attribute value.
fn escape_path(path: &str) -> String {
    let is_safe = |byte: &u8| byte.is_ascii_alphanumeric() || b"/-._~:%@+,;=!$*()".contains(byte);
    let escape = |byte: u8| {
        if is_safe(&byte) {
            char::from(byte).to_string()
        } else {
            percent_encoding::percent_encode_byte(byte).to_owned()
        }
    };
    path.bytes().map(escape).collect()
}

/// The scheme with its colon, the host, and the rest: each empty where the address has none.
fn split_url(address: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = match address.find([':', '/', '?', '#']) {
        Some(index) if address.as_bytes()[index] == b':' => address.split_at(index + 1),
        _ => ("", address),
    };
    let Some(rest) = rest.strip_prefix("//") else {
        // Schemes such as `mailto:` are not rewritten.
        return scheme.is_empty().then_some(("", "", rest));
    };
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    Some((scheme, &rest[..end], &rest[end..]))
}

impl LinkRewriter {
    pub fn new(prefix: &str, client_host: &str, backend_host: &str) -> LinkRewriter {
        LinkRewriter {
            prefix: escape_path(prefix.trim_end_matches('/')),
            client_host: client_host.to_owned(),
            backend_host: backend_host.to_owned(),
        }
    }

    /// Rewrites a URL for the client. Relative URLs and those of other hosts are unchanged.
    pub fn rewrite_url<'a>(&self, address: &'a str) -> Cow<'a, str> {
        let Some((scheme, host, path)) = split_url(address) else { return address.into() };
        let is_same_host = host.is_empty() || host == self.client_host || host == self.backend_host;
        if !is_same_host || !path.starts_with('/') {
            return address.into();
        }

        let has_prefix = path
            .strip_prefix(self.prefix.as_str())
            .is_some_and(|rest| matches!(rest.chars().next(), None | Some('/' | '?' | '#')));
        let prefix = if has_prefix { "" } else { &self.prefix };
        if host == self.client_host && !host.is_empty() {
            format!("{scheme}//{host}{prefix}{path}").into()
        } else {
            format!("{prefix}{path}").into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewrites_only_backend_urls() {
        let links = LinkRewriter::new("/api/v1/namespaces/a/services/s/proxy/", "localhost:8001", "10.0.0.1:80");
        let check = |address: &str, expected: &str| assert_eq!(links.rewrite_url(address), expected, "{address}");
        let proxy = |rest: &str| format!("/api/v1/namespaces/a/services/s/proxy{rest}");

        check("/", &proxy("/"));
        check("/login?next=/a#b", &proxy("/login?next=/a#b"));
        check("http://10.0.0.1:80/x/", &proxy("/x/"));
        check("//10.0.0.1:80/x", &proxy("/x"));
        check("http://localhost:8001/x", &format!("http://localhost:8001{}", proxy("/x")));

        for unchanged in [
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
            check(unchanged, unchanged);
        }

        check(&proxy("ed"), &proxy(&proxy("ed")));
        let with_markup = LinkRewriter::new("/api/v1/namespaces/a/services/s\"><b>/proxy", "", "");
        assert_eq!(with_markup.rewrite_url("/"), "/api/v1/namespaces/a/services/s%22%3E%3Cb%3E/proxy/");
    }
}

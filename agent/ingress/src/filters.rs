//! What a rule makes of a request: whose share it is, its headers, its path, or where the client is sent instead.
//!
//! Source: Gateway API reference, `HTTPHeaderFilter`, `HTTPPathModifier`, `HTTPRequestRedirectFilter`, `BackendRef.weight`.

use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::uri::PathAndQuery;
use skiff_routing::{Edits, NewPath, Pair, Redirect, Share};

/// Draws by weight. None where nobody has any.
pub fn draw(shares: &[Share]) -> Option<&Share> {
    let total: u64 = shares.iter().map(|share| u64::from(share.weight)).sum();
    share_at(shares, if shares.len() > 1 { rand::random_range(0..total.max(1)) } else { 0 })
}

fn share_at(shares: &[Share], lot: u64) -> Option<&Share> {
    let mut end = 0;
    shares.iter().find(|share| {
        end += u64::from(share.weight);
        lot < end
    })
}

pub fn edit(headers: &mut HeaderMap, edits: &Edits) {
    // The servers refuse what cannot be read.
    let read = |pair: &Pair| HeaderName::try_from(&pair.name).ok().zip(HeaderValue::try_from(&pair.value).ok());
    for name in &edits.remove {
        headers.remove(name);
    }
    for (name, value) in edits.set.iter().filter_map(read) {
        headers.insert(name, value);
    }
    for (name, value) in edits.add.iter().filter_map(read) {
        headers.append(name, value);
    }
}

/// With the query as it was. `prefix` is what matched, without a slash at its end.
pub fn path(asked: &PathAndQuery, prefix: &str, new: Option<&NewPath>) -> String {
    let (first, rest) = match new {
        None => ("", asked.path()),
        Some(NewPath::ReplaceFullPath { with }) => (with.as_str(), ""),
        Some(NewPath::ReplacePrefixMatch { with }) => {
            (with.trim_end_matches('/'), asked.path().strip_prefix(prefix).unwrap_or_default())
        }
    };
    let root = if first.is_empty() && rest.is_empty() { "/" } else { "" };
    let query = asked.query().map(|query| format!("?{query}")).unwrap_or_default();
    format!("{root}{first}{rest}{query}")
}

/// Where a client is sent that came by this scheme to this host and port.
pub fn location(to: &Redirect, (scheme, host, port): (&str, &str, u16), path: &str) -> String {
    let (scheme, host) = (to.scheme.as_deref().unwrap_or(scheme), to.hostname.as_deref().unwrap_or(host));
    let usual = if scheme == "https" { 443 } else { 80 };
    match to.port.unwrap_or(if to.scheme.is_some() { usual } else { port }) {
        port if port == usual => format!("{scheme}://{host}{path}"),
        port => format!("{scheme}://{host}:{port}{path}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_has_as_many_lots_as_it_weighs() {
        let shares = [0, 3, 0, 1].map(|weight| Share { weight, ..Share::default() });
        let drawn = [0, 1, 2, 3].map(|lot| share_at(&shares, lot).unwrap().weight);
        assert_eq!((drawn, draw(&shares[..1]), draw(&[])), ([3, 3, 3, 1], None, None));
    }

    #[test]
    fn a_prefix_is_replaced_by_elements() {
        let check = |asked: &str, prefix: &str, with: &str, expect: &str| {
            let new = NewPath::ReplacePrefixMatch { with: with.into() };
            assert_eq!(path(&asked.parse().unwrap(), prefix, Some(&new)), expect, "{asked} {prefix} {with}");
        };
        check("/a/b?q", "/a", "/x/", "/x/b?q");
        check("/a/", "/a", "/x", "/x/");
        check("/a", "/a", "/x", "/x");
        check("/a?q", "/a", "", "/?q");
        check("/a/b", "/a", "/", "/b");
        check("/b", "", "/x", "/x/b");
    }

    #[test]
    fn a_port_is_named_where_it_is_not_the_usual_one() {
        let check = |scheme: Option<&str>, port: Option<u16>, expect: &str| {
            let to = Redirect { scheme: scheme.map(Into::into), port, ..Redirect::default() };
            assert_eq!(location(&to, ("http", "h", 81), "/"), expect);
        };
        check(None, None, "http://h:81/");
        check(None, Some(80), "http://h/");
        check(Some("https"), None, "https://h/");
        check(Some("https"), Some(80), "https://h:80/");
    }
}

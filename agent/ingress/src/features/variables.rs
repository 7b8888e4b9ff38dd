//! Expands the NGINX variables in annotation values for one request, and rewrites paths with them.

use crate::request::request_target::{RequestTarget, bad_request, has_dot_segments};
use crate::request::response::LocalReply;
use crate::routing::annotated::cookie;
use crate::routing::budget::{Budget, Matcher, Overloaded};
use crate::routing::denied::decoded;
use crate::routing::site::RouteRule;
use http::header::{HeaderMap, HeaderValue};
use http::uri::PathAndQuery;
use http::{Method, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};
use skiff_routing::annotations::{Piece, Template};
use std::net::IpAddr;
use std::ops::Range;

const NOT_IN_URL: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`').add(b'\\');
const NOT_IN_PATH: &AsciiSet = &NOT_IN_URL.add(b'#').add(b'%').add(b'?').add(b'{').add(b'}').add(b'|').add(b'^');
const NOT_IN_QUERY_VALUE: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The parts of a request that variables refer to.
#[derive(Clone, Copy)]
pub struct Variables<'r> {
    pub scheme: &'static str,
    pub client: IpAddr,
    pub method: &'r Method,
    pub target: &'r RequestTarget,
    pub headers: &'r HeaderMap,
    /// The result of [`path_groups`].
    pub groups: &'r [Range<usize>],
}

/// The byte ranges in the decoded path of the capture groups of a rule's regular expression.
pub async fn path_groups(
    rule: &RouteRule,
    target: &RequestTarget,
    matcher: &Matcher,
) -> Result<Vec<Range<usize>>, Overloaded> {
    let Some(pattern) = rule.pattern.clone() else { return Ok(Vec::new()) };
    let path = decoded(target.path.path());
    let search = move |budget: &mut Budget| budget.spend(pattern.group_steps(&path)).map(|()| pattern.groups(&path));
    matcher.run(rule.namespace(), search).await
}

impl Variables<'_> {
    /// The value for a header or a hash key.
    pub fn text(&self, template: &Template) -> Vec<u8> {
        self.expand(template, false)
    }

    /// The value as a URL or a part of one. What the request supplies cannot add a query or a parameter.
    pub fn url(&self, template: &Template) -> String {
        percent_encode(&self.expand(template, true), NOT_IN_URL).to_string()
    }

    fn expand(&self, template: &Template, is_url: bool) -> Vec<u8> {
        let target = self.target;
        let mut expanded = Vec::new();
        for piece in &template.0 {
            let escape_set = if expanded.contains(&b'?') { NOT_IN_QUERY_VALUE } else { NOT_IN_PATH };
            let encoded = |value: &[u8], escape_set| percent_encode(value, escape_set).to_string().into_bytes();
            let field = |value: &[u8]| if is_url { encoded(value, escape_set) } else { value.to_vec() };

            expanded.extend(match piece {
                Piece::Text(text) => text.as_bytes().to_vec(),
                Piece::Group(number) => {
                    let path = decoded(target.path.path());
                    encoded(
                        self.groups.get(*number).and_then(|group| path.get(group.clone())).unwrap_or_default(),
                        escape_set,
                    )
                }
                Piece::Scheme => self.scheme.into(),
                Piece::Host => target.host.as_bytes().to_vec(),
                Piece::HostAndPort => target.raw_host.as_bytes().to_vec(),
                Piece::RequestUri => target.path.as_str().into(),
                Piece::EscapedRequestUri => encoded(target.path.as_str().as_bytes(), NOT_IN_QUERY_VALUE),
                Piece::Path => encoded(&decoded(target.path.path()), escape_set),
                Piece::Query => target.path.query().unwrap_or_default().into(),
                Piece::QueryMark => target.path.query().map_or("", |_| "?").into(),
                Piece::Method => self.method.as_str().into(),
                Piece::Client => self.client.to_string().into(),
                Piece::Header(name) => field(self.headers.get(name).map(HeaderValue::as_bytes).unwrap_or_default()),
                Piece::Cookie(name) => field(cookie(self.headers, name).unwrap_or_default()),
            });
        }
        expanded
    }

    /// The new path and query. The request's query is appended unless the target ends with `?`.
    pub fn rewrite(&self, template: &Template) -> Result<PathAndQuery, LocalReply> {
        let mut rewritten = self.url(template);
        if !rewritten.starts_with('/') {
            rewritten.insert(0, '/');
        }
        if rewritten.ends_with('?') {
            rewritten.pop();
        } else if let Some(query) = self.target.path.query() {
            rewritten = format!("{rewritten}{}{query}", if rewritten.contains('?') { '&' } else { '?' });
        }

        // With `/shop(.*)` and `/public/$1`, the request `/shop../x` would leave `/public`.
        let rewritten = rewritten.parse::<PathAndQuery>().ok().filter(|rewritten| !has_dot_segments(rewritten.path()));
        rewritten.ok_or_else(|| bad_request("the path cannot be rewritten"))
    }

    pub fn redirect(&self, code: u16, template: &Template) -> LocalReply {
        let status = StatusCode::from_u16(code).unwrap_or(StatusCode::FOUND);
        LocalReply::redirect(status, self.url(template))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_routing::annotations::Settings;

    #[test]
    fn rewrites_as_nginx_and_keeps_request_text_in_its_place() {
        let shop = "/shop(/|$)(.*)";

        for (path, to, requested, expected) in [
            (shop, "/$2", "/shop", Some("/")),
            (shop, "/$2", "/SHOP//a/b?q=%20", Some("/a/b?q=%20")),
            (shop, "$2", "/shop/a%20b%3Fc%0d%0a%25$1%C3%BC", Some("/a%20b%3Fc%0D%0A%25$1%C3%BC")),
            (shop, "/i.php?p=$2&h=${http_x_a}", "/shop/a&admin=1?q", Some("/i.php?p=a%26admin%3D1&h=1%26b%3D2&q")),
            (shop, "/$2$9?", "/shop/a?q", Some("/a")),
            ("/shop", "/", "/shop/a/b", Some("/")),
            ("/shop(.*)", "/public/$1", "/shop../secret", None),
        ] {
            let settings = Settings::new("d", [("nginx.ingress.kubernetes.io/rewrite-target", to)]);
            let pattern = settings.pattern(path, "Prefix").unwrap().unwrap();
            let request = http::Request::get(requested).header("host", "h").header("x-a", "1&b=2").body(()).unwrap();
            let variables = Variables {
                scheme: "http",
                client: [192, 0, 2, 1].into(),
                method: request.method(),
                target: &RequestTarget::from_request(&request).unwrap(),
                headers: request.headers(),
                groups: &pattern.groups(&decoded(request.uri().path())),
            };
            let found = variables.rewrite(&settings.behavior.rewrite.unwrap()).ok();

            assert_eq!(found.as_ref().map(PathAndQuery::as_str), expected, "{path} {to} {requested}");
        }
    }
}

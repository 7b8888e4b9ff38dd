//! Parses a request's method, path and query into a [`RequestInfo`].
//!
//! Resource paths are `/api/v1/...` and `/apis/GROUP/VERSION/...`, followed by `namespaces/NS/`, the resource, a name,
//! a subresource and, for proxies, a remainder. All other paths, such as `/healthz`, are non-resource paths.

use skiff_api::field_selector::FieldSelector;
use skiff_api::status::Status;

/// The query of a request, in order; keys may repeat.
#[derive(Clone, Debug, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn parse(query: &str) -> Self {
        let pairs = query.split('&').filter(|pair| !pair.is_empty());
        let decode = |text: &str| percent_decode(&text.replace('+', " "));
        Query(
            pairs
                .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
                .map(|(key, value)| (decode(key), decode(value)))
                .collect(),
        )
    }

    pub fn of(pairs: &[(&str, &str)]) -> Self {
        Query(pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// Like [`Query::get`], but returns an empty string for a missing key.
    pub fn text(&self, key: &str) -> &str {
        self.get(key).unwrap_or_default()
    }

    pub fn all<'q>(&'q self, key: &'q str) -> impl Iterator<Item = &'q str> {
        self.0.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    pub fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// Rejects a `timeout` that is not a Go duration, such as `1m30s`.
    pub fn check_timeout(&self) -> Result<(), Status> {
        let timeout_text = self.text("timeout");
        let unsigned = timeout_text.strip_prefix(['+', '-']).unwrap_or(timeout_text);

        let is_digit = |character: char| character.is_ascii_digit() || character == '.';
        let mut units = unsigned.split(is_digit).filter(|unit| !unit.is_empty());
        let mut numbers = unsigned.split(|character| !is_digit(character)).filter(|number| !number.is_empty());
        let is_duration = unsigned.starts_with(is_digit)
            && !unsigned.ends_with(is_digit)
            && units.all(|unit| matches!(unit, "ns" | "us" | "\u{b5}s" | "\u{3bc}s" | "ms" | "s" | "m" | "h"))
            && numbers.all(|number| number.parse::<f64>().is_ok());

        if is_duration || timeout_text.is_empty() || unsigned == "0" {
            return Ok(());
        }
        Err(Status::bad_request(format!(
            "invalid timeout specified in the request URL: {timeout_text:?} is not a duration such as 1m30s"
        )))
    }

    pub fn set(&mut self, key: &str, value: &str) {
        self.0.retain(|(name, _)| name != key);
        self.0.push((key.into(), value.into()));
    }

    /// Replaces all values of a key.
    pub fn set_all(&mut self, key: &str, values: Vec<String>) {
        self.0.retain(|(name, _)| name != key);
        self.0.extend(values.into_iter().map(|value| (key.to_owned(), value)));
    }

    /// A boolean parameter as upstream parses it: present, and neither `false` nor `0`.
    pub fn flag(&self, key: &str) -> bool {
        self.get(key).is_some_and(|value| !matches!(value.to_ascii_lowercase().as_str(), "false" | "0"))
    }

    /// An integer parameter. Errors use the wording of Go's parser, which clients expect.
    pub fn integer(&self, key: &str) -> Result<Option<i64>, Status> {
        match self.get(key) {
            None | Some("") => Ok(None),
            Some(text) => text.parse().map(Some).map_err(|_| {
                let is_numeric =
                    text.strip_prefix(['-', '+']).unwrap_or(text).bytes().all(|byte| byte.is_ascii_digit());
                let problem = if is_numeric { "value out of range" } else { "invalid syntax" };
                Status::bad_request(format!("strconv.ParseInt: parsing {text:?}: {problem}"))
            }),
        }
    }
}

pub fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// The verb and target of a request, in the terms that authorization uses.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RequestInfo {
    /// `get`, `list`, `watch`, `create`, `update`, `patch`, `delete`, `deletecollection`; for other paths the method.
    pub verb: String,
    pub is_resource: bool,
    pub path: String,
    pub group: String,
    pub version: String,
    pub namespace: String,
    pub resource: String,
    pub name: String,
    pub subresource: String,
    /// The remainder of a proxy path.
    pub rest: String,
    /// The field selector of a list or watch. Empty if it is invalid; the handler then rejects it.
    pub fields: FieldSelector,
}

/// Whether a part of a path can be (a part of) a name: Kubernetes documentation, "Path Segment Names".
fn is_segment(part: &str) -> bool {
    !matches!(part, "." | "..") && !part.contains(['/', '%']) && !part.chars().any(char::is_control)
}

/// Splits a resource path into group, version and remainder. Returns `None` for other paths.
fn split_api_path<'p>(parts: &'p [&'p str]) -> Option<(&'p str, &'p str, &'p [&'p str])> {
    match parts {
        ["api", version, rest @ ..] if !rest.is_empty() => Some(("", version, rest)),
        ["apis", group, version, rest @ ..] if !rest.is_empty() => Some((group, version, rest)),
        _ => None,
    }
}

/// Maps an HTTP method to a verb. This is the only source of verbs, so a method named LIST is not a list.
fn verb(method: &str, is_legacy_watch: bool, is_named: bool, wants_watch: bool) -> Option<&'static str> {
    Some(match (method, is_legacy_watch) {
        ("GET" | "HEAD", true) => "watch",
        ("GET" | "HEAD", false) if is_named => "get",
        ("GET" | "HEAD", false) if wants_watch => "watch",
        ("GET" | "HEAD", false) => "list",
        ("POST", false) => "create",
        ("PUT", false) => "update",
        ("PATCH", false) => "patch",
        ("DELETE", false) if is_named => "delete",
        ("DELETE", false) => "deletecollection",
        _ => return None,
    })
}

impl RequestInfo {
    /// Parses a request once, for both authorization and handling.
    ///
    /// The path is decoded before it is split, and empty segments are ignored, so that each path has one meaning.
    /// Invalid names, unsupported methods and unexpected trailing segments are rejected.
    pub fn parse(method: &str, path: &str, query: &Query) -> Result<Self, Status> {
        let decoded = percent_decode(path);
        let parts: Vec<&str> = decoded.split('/').filter(|part| !part.is_empty()).collect();
        let slash = if decoded.ends_with('/') { "/" } else { "" };
        let canonical = if parts.is_empty() { "/".into() } else { format!("/{}{slash}", parts.join("/")) };
        let mut info = RequestInfo { verb: method.to_ascii_lowercase(), path: canonical, ..Default::default() };

        let Some((group, version, rest)) = split_api_path(&parts) else { return Ok(info) };
        info.is_resource = true;
        info.group = group.into();
        info.version = version.into();
        // The old form /api/v1/watch/...
        let (is_legacy_watch, rest) = match rest {
            ["watch", rest @ ..] if !rest.is_empty() => (true, rest),
            rest => (false, rest),
        };
        info.parse_segments(rest, slash);

        let segments = [&info.namespace, &info.resource, &info.name, &info.subresource];
        if segments.into_iter().any(|part| !is_segment(part)) {
            return Err(Status::bad_request(format!("the path {path:?} has a part that cannot be a name")));
        }
        // An aggregated API server defines its own paths below an object.
        let allows_remainder = info.subresource == "proxy" || !info.group.is_empty();
        if is_legacy_watch && !info.subresource.is_empty() || !info.rest.is_empty() && !allows_remainder {
            return Err(Status::no_such_resource());
        }

        let verb = match (method, info.subresource.as_str()) {
            // Upstream has no verb for OPTIONS, so it requires the `*` verb.
            ("OPTIONS", "proxy") => Some(""),
            _ => verb(method, is_legacy_watch, !info.name.is_empty(), query.flag("watch")),
        };
        let unsupported = || Status::method_not_supported(&info.group, &info.resource, &method.to_ascii_lowercase());
        info.verb = verb.ok_or_else(unsupported)?.into();
        info.select(query);
        Ok(info)
    }

    /// Parses the segments after the API version: namespace, resource, name, subresource and proxy path, including
    /// `slash`.
    fn parse_segments(&mut self, mut parts: &[&str], slash: &str) {
        if let ["namespaces", namespace, rest @ ..] = parts {
            self.namespace = namespace.to_string();
            // `status` and `finalize` are parts of the namespace itself, not resources in it.
            if !matches!(rest, [] | ["status" | "finalize", ..]) {
                parts = rest;
            }
        }

        let part = |index: usize| parts.get(index).copied().unwrap_or_default().to_string();
        self.resource = part(0);
        self.name = part(1);
        self.subresource = part(2);

        if let [_, _, _, rest @ ..] = parts
            && !rest.is_empty()
        {
            self.rest = rest.join("/") + slash;
        }
    }

    /// Records the field selector. A list or watch that selects one name is authorized by that name.
    ///
    /// A collection delete never has a name, whatever it selects (Kubernetes documentation, "Referring to resources").
    pub fn select(&mut self, query: &Query) {
        if !self.is_collection_verb() {
            return;
        }
        self.fields = FieldSelector::read(query.text("fieldSelector")).unwrap_or_default();
        if self.name.is_empty()
            && matches!(self.verb.as_str(), "list" | "watch")
            && let Some(name) = self.fields.required("metadata.name").filter(|name| is_segment(name))
        {
            self.name = name.to_string();
        }
    }

    /// The equivalent URI of an in-process resource request.
    pub fn uri(&self) -> String {
        let mut uri = match self.group.as_str() {
            "" => format!("/api/{}", self.version),
            group => format!("/apis/{group}/{}", self.version),
        };

        if !self.namespace.is_empty() {
            uri = format!("{uri}/namespaces/{}", self.namespace);
        }
        for part in [self.resource.as_str(), self.path_name(), &self.subresource] {
            if !part.is_empty() {
                uri = format!("{uri}/{part}");
            }
        }

        uri
    }

    fn is_collection_verb(&self) -> bool {
        matches!(self.verb.as_str(), "list" | "watch" | "deletecollection")
    }

    /// The name in the path itself, excluding a name taken from a field selector.
    pub fn path_name(&self) -> &str {
        if self.is_collection_verb() { "" } else { &self.name }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_become_requests() {
        for (request, expected) in [
            ("GET /api/v1/pods", "list |v1||pods|||"),
            ("GET /api/v1/namespaces/a/pods?watch=1", "watch |v1|a|pods|||"),
            ("GET /api/v1/namespaces/a/pods?watch=false", "list |v1|a|pods|||"),
            ("GET /api/v1/namespaces/a", "get |v1|a|namespaces|a||"),
            ("PUT /api/v1/namespaces/a/finalize", "update |v1|a|namespaces|a|finalize|"),
            ("GET /api/v1/namespaces", "list |v1||namespaces|||"),
            ("POST /apis/apps/v1/namespaces/a/deployments", "create apps|v1|a|deployments|||"),
            ("PATCH /apis/apps/v1/namespaces/a/deployments/d/scale", "patch apps|v1|a|deployments|d|scale|"),
            ("DELETE /api/v1/namespaces/a/pods", "deletecollection |v1|a|pods|||"),
            ("GET /api/v1/namespaces/a/services/s/proxy/x/y/", "get |v1|a|services|s|proxy|x/y/"),
            ("OPTIONS /api/v1/namespaces/a/pods/p/proxy/", " |v1|a|pods|p|proxy|"),
            ("POST /api/v1/namespaces/a/pods/https:p:1/proxy/x", "create |v1|a|pods|https:p:1|proxy|x"),
            ("GET /apis/x.example.com/v1/namespaces/a/vms/v/console/1", "get x.example.com|v1|a|vms|v|console|1"),
            ("GET /api/v1/nodes?fieldSelector=metadata.name%3Dn", "list |v1||nodes|n||"),
            ("GET /api/v1/nodes?fieldSelector=spec.unschedulable!%3Dtrue,metadata.name%3D%3Dn", "list |v1||nodes|n||"),
            ("DELETE /api/v1/namespaces/a/pods?fieldSelector=metadata.name%3Dp", "deletecollection |v1|a|pods|||"),
            ("GET /api/v1/watch/namespaces/a/secrets/x", "watch |v1|a|secrets|x||"),
            ("GET /api/v1/namespaces/a/secrets/x?watch=1", "get |v1|a|secrets|x||"),
            ("POST /api/v1/namespaces/a/secrets?watch=1", "create |v1|a|secrets|||"),
            ("HEAD //api/v1//namespaces/a/secrets/x/", "get |v1|a|secrets|x||"),
            ("GET /api/v1/namespaces/a%2Fsecrets%2Fx", "get |v1|a|secrets|x||"),
            ("GET /healthz", "get ||||||"),
            ("GET /apis/apps/v1", "get ||||||"),
        ] {
            let (method, url) = request.split_once(' ').unwrap();
            let (path, query) = url.split_once('?').unwrap_or((url, ""));
            let info = RequestInfo::parse(method, path, &Query::parse(query)).unwrap();
            let found = format!(
                "{} {}|{}|{}|{}|{}|{}|{}",
                info.verb,
                info.group,
                info.version,
                info.namespace,
                info.resource,
                info.name,
                info.subresource,
                info.rest
            );

            assert_eq!(found, expected, "{request}");
        }
    }

    #[test]
    fn rejects_ambiguous_requests() {
        for (request, code) in [
            ("LIST /api/v1/namespaces/a/secrets/x", 405),
            ("WATCH /api/v1/namespaces/a/secrets/x", 405),
            ("get /api/v1/namespaces/a/secrets/x", 405),
            ("POST /api/v1/watch/namespaces/a/secrets", 405),
            ("DELETE /api/v1/watch/namespaces/a/secrets/x", 405),
            ("GET /api/v1/namespaces/a/secrets/..", 400),
            ("GET /api/v1/namespaces/%2E%2E/secrets", 400),
            ("GET /api/v1/namespaces/a/secrets/x%00", 400),
            ("GET /api/v1/namespaces/a/secrets/%2525", 400),
            ("GET /api/v1/namespaces/a/pods/x/log/more", 404),
            ("OPTIONS /api/v1/namespaces/a/pods/x", 405),
            ("GET /api/v1/watch/namespaces/a/pods/x/log", 404),
        ] {
            let (method, path) = request.split_once(' ').unwrap();
            let found = RequestInfo::parse(method, path, &Query::default()).map_err(|s| s.code());
            assert_eq!(found.err(), Some(code), "{request}");
        }

        let paths =
            [("//metrics", "/metrics"), ("/%6Detrics", "/metrics"), ("/", "/"), ("/openapi//v3/", "/openapi/v3/")];

        for (path, expected) in paths {
            assert_eq!(RequestInfo::parse("GET", path, &Query::default()).unwrap().path, expected);
        }
    }
}

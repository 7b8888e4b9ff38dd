//! The span and the debug line of each request. Neither has the query, the body or an error's message, because those
//! can contain credentials.

use crate::components::auth::user::UserInfo;
use crate::components::call::Call;
use crate::protocol::http::request::RequestInfo;
use futures_util::future::BoxFuture;
use skiff_json::Value;
use skiff_types::meta;
use tracing::field::{Empty, display};
use tracing::{Instrument as _, Level, Span};

/// The kinds whose deletion takes volumes or other objects with it.
const HOLD_DATA: [(&str, &str); 5] = [
    ("", "Namespace"),
    ("", "Node"),
    ("", "PersistentVolume"),
    ("", "PersistentVolumeClaim"),
    ("apiextensions.k8s.io", "CustomResourceDefinition"),
];

pub fn http_span<B>(request: &http::Request<B>) -> Span {
    tracing::debug_span!("request", method = %request.method(), path = %without_proxied_path(request.uri().path()), user = Empty)
}

/// The span of a request from the control plane itself, or from a node over its agent's stream.
pub fn in_process_span(info: &RequestInfo, user: &UserInfo) -> Span {
    tracing::debug_span!("request", path = %info.uri(), user = user.name)
}

/// Adds nothing to a request while its span is disabled.
pub fn in_span<'a, T: 'a>(span: Span, request: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
    if span.is_disabled() { request } else { Box::pin(request.instrument(span)) }
}

/// The rest of a proxy's path belongs to an application, which may put a token there.
fn without_proxied_path(path: &str) -> &str {
    const PROXY: &str = "/proxy/";
    path.find(PROXY).map_or(path, |start| &path[..start + PROXY.len()])
}

pub fn set_user(user: &UserInfo) {
    if is_enabled() {
        Span::current().record("user", user.name.as_str());
    }
}

pub fn is_enabled() -> bool {
    tracing::enabled!(Level::DEBUG)
}

pub fn finished(info: &RequestInfo, code: u16) {
    let pod = || {
        let is_pod = info.group.is_empty() && info.resource == "pods" && !info.name.is_empty();
        is_pod.then(|| display(format!("{}/{}", info.namespace.escape_debug(), info.name.escape_debug())))
    };
    tracing::debug!(verb = %info.verb, pod = pod(), code, "request finished");
}

/// Records, at the default level, who started a deletion that can lose data.
pub fn deletion(call: &Call, object: &Value) {
    let holds_data = HOLD_DATA.iter().any(|(group, kind)| call.kind.is(group, kind));
    if holds_data && object["metadata"]["deletionTimestamp"].is_null() {
        let namespace = Some(meta::namespace(object)).filter(|namespace| !namespace.is_empty());
        tracing::info!(namespace, name = meta::name(object), user = call.user.name, "deleting a {}", call.kind.kind);
    }
}

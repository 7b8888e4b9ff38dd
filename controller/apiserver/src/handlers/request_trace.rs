//! Per-request reporting: warning and priority headers for the client, and events for the audit log.

use super::reply::Reply;
use super::state::State;
use crate::components::audit::{AuditRecord, Origin};
use crate::components::auth::impersonate::Impersonation;
use crate::components::auth::rbac::Decision;
use crate::components::auth::user::UserInfo;
use crate::components::call::metadata::new_uid;
use crate::components::call::{Body as CallBody, Call};
use crate::components::fairness::FlowClass;
use crate::protocol::connection_limiter::PeerSource;
use crate::protocol::http::request::RequestInfo;
use crate::protocol::http::respond;
use axum::body::Body;
use axum::response::Response;
use http::header::{HeaderName, HeaderValue, USER_AGENT};
use http::{HeaderMap, Request};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use skiff_api::status::Status;
use skiff_types::meta;

const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
const SCHEMA: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const LEVEL: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");
/// Maximum length of a client-supplied audit ID.
const ID_BYTES_MAX: usize = 64;
/// Maximum length of the user agent in audit events, as upstream.
const AGENT_BYTES_MAX: usize = 1024;

#[derive(Debug)]
pub struct RequestTrace {
    id: String,
    warnings: Vec<String>,
    class: Option<FlowClass>,
    record: Option<AuditRecord>,
}

fn header_text(headers: &HeaderMap, name: impl http::header::AsHeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// The source IPs of a request, nearest last. All but the last come from client-supplied headers.
fn sources(headers: &HeaderMap, peer: Option<&PeerSource>) -> Vec<String> {
    let parse_ip = |text: &str| text.trim().parse::<std::net::IpAddr>().ok().map(|ip| ip.to_string());
    let mut addresses: Vec<String> = header_text(headers, "x-forwarded-for").split(',').filter_map(parse_ip).collect();
    let real_ip = parse_ip(header_text(headers, "x-real-ip")).filter(|ip| !addresses.contains(ip));
    addresses.extend(real_ip);
    let peer = peer.map(|peer| peer.address.to_canonical().to_string());
    addresses.extend(peer.filter(|peer| addresses.last() != Some(peer)));
    addresses
}

fn agent(headers: &HeaderMap) -> String {
    let agent = header_text(headers, USER_AGENT);
    match agent.get(..AGENT_BYTES_MAX) {
        Some(prefix) if agent.len() > AGENT_BYTES_MAX => format!("{prefix}...TRUNCATED"),
        _ => agent.to_owned(),
    }
}

impl RequestTrace {
    /// Starts the trace of an HTTP request.
    pub fn of(state: &State, request: &Request<Body>, info: &RequestInfo) -> RequestTrace {
        let headers = request.headers();
        let client_id = Some(header_text(headers, &AUDIT_ID)).filter(|id| !id.is_empty() && id.len() <= ID_BYTES_MAX);
        let id = client_id.map_or_else(|| new_uid(&state.config.outside), String::from);
        let record = state.audit.as_ref().map(|audit| {
            let uri = request.uri().path_and_query().map_or("/", |uri| uri.as_str()).to_owned();
            let sources = sources(headers, request.extensions().get());
            let origin = Origin { id: id.clone(), uri, sources, agent: agent(headers) };
            AuditRecord::new(audit, &state.config.outside, origin, info)
        });
        RequestTrace { id, warnings: Vec::new(), class: None, record }
    }

    /// Starts the trace of an in-process request, from the control plane or from a node over its agent's stream.
    pub async fn in_process(state: &State, info: &RequestInfo, user: &UserInfo, agent: &str) -> RequestTrace {
        let mut trace = RequestTrace { id: String::new(), warnings: Vec::new(), class: None, record: None };
        if let Some(audit) = &state.audit {
            let origin = Origin {
                id: new_uid(&state.config.outside),
                uri: info.uri(),
                sources: vec!["127.0.0.1".into()],
                agent: agent.to_owned(),
            };
            trace.record = AuditRecord::new(audit, &state.config.outside, origin, info).for_user(user).await;
        }
        trace
    }

    /// Records the authenticated user.
    pub async fn set_user(&mut self, user: &UserInfo) {
        if let Some(record) = self.record.take() {
            self.record = record.for_user(user).await;
        }
    }

    pub fn set_impersonated(&mut self, impersonation: &Impersonation) {
        if let Some(record) = &mut self.record {
            record.set_impersonated(&impersonation.user, impersonation.constraint.as_deref());
        }
    }

    pub fn set_flow_class(&mut self, class: Option<FlowClass>) {
        self.class = class;
    }

    pub fn set_decision(&mut self, decision: &Decision) {
        if let Some(record) = &mut self.record {
            record.set_decision(decision);
        }
    }

    /// Makes the call capture as much of its body as the audit policy requires.
    pub fn capture_request(&self, call: &mut Call) {
        let Some(record) = &self.record else { return };
        call.audit_body = record.body_capture();
        if let (CallBody::Raw { bytes, media }, "patch" | "delete" | "deletecollection") =
            (&call.body, call.info.verb.as_str())
        {
            call.audit_body.body(bytes, media);
        }
    }

    /// Collects the call's warnings and audit data.
    pub fn collect_from(&mut self, call: &mut Call) {
        self.warnings.append(&mut call.warnings);
        if let Some(record) = &mut self.record {
            record.captured(std::mem::take(&mut call.audit_body));
            for (key, value) in call.annotations.drain(..) {
                record.annotate(key, value);
            }
        }
    }

    /// Records the result's Status, if it has one.
    pub fn outcome(&mut self, reply: &Result<Reply, Status>) {
        let Some(record) = &mut self.record else { return };
        match reply {
            Ok(Reply::Value { value, .. }) if meta::kind(value) == "Status" => record.status(value),
            Ok(_) => {}
            Err(status) => record.status(&status.to_value()),
        }
    }

    /// Records an error and returns it.
    pub fn record_error(&mut self, status: Status) -> Status {
        if let Some(record) = &mut self.record {
            record.status(&status.to_value());
        }
        status
    }

    /// Whether the audit policy requires the response body.
    pub fn wants_response_body(&self) -> bool {
        self.record.as_ref().is_some_and(AuditRecord::wants_response)
    }

    /// Captures a buffered response body, if the audit policy requires it.
    pub async fn capture_response(&mut self, response: Response) -> Response {
        let Some(record) = self.record.as_mut().filter(|record| record.wants_response()) else { return response };
        if response.body().size_hint().exact().is_none() {
            return response;
        }
        let (head, body) = response.into_parts();
        let bytes = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        record.set_response(&bytes);
        Response::from_parts(head, Body::from(bytes))
    }

    /// Captures the bytes of a large response, if the audit policy requires them.
    pub fn capture_response_bytes(&mut self, json: &[u8]) {
        if let Some(record) = &mut self.record
            && record.wants_response()
        {
            record.set_response(json);
        }
    }

    /// Adds the warning and audit ID headers. The audit record completes when the response does.
    pub fn finish(self, mut response: Response) -> Response {
        respond::add_warnings(&mut response, &self.warnings);
        if let Ok(id) = HeaderValue::from_str(&self.id) {
            response.headers_mut().insert(AUDIT_ID, id);
        }
        if let Some(FlowClass { schema, level }) = self.class {
            response.headers_mut().insert(SCHEMA, schema);
            response.headers_mut().insert(LEVEL, level);
        }

        match self.record {
            Some(record) => record.attach_to(response),
            None => response,
        }
    }

    /// Completes the trace of an in-process request, which has no HTTP response.
    pub fn finish_in_process(mut self, reply: &Result<Reply, Status>) {
        self.outcome(reply);
        let Some(mut record) = self.record else { return };

        let code = match reply {
            Ok(Reply::Object { code, object, .. }) => {
                if record.wants_response() {
                    record.set_response(&object.to_json());
                }
                *code
            }
            Ok(Reply::Value { code, value }) => {
                if record.wants_response() {
                    record.set_response(value.to_string().as_bytes());
                }
                *code
            }
            Ok(_) => 200,
            Err(status) => status.code(),
        };
        record.response_started(code);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_ips_include_forwarded_headers() {
        let check = |lines: &[(&'static str, &'static str)], expected: &[&str]| {
            let headers =
                lines.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
            let address = "::ffff:192.0.2.7".parse().unwrap();
            let peer = PeerSource { network: address, address };
            assert_eq!(sources(&headers.collect(), Some(&peer)), expected, "{lines:?}");
        };

        check(&[], &["192.0.2.7"]);
        check(&[("x-forwarded-for", "10.0.0.1, x, 10.0.0.2")], &["10.0.0.1", "10.0.0.2", "192.0.2.7"]);
        check(&[("x-forwarded-for", "192.0.2.7")], &["192.0.2.7"]);
        check(&[("x-forwarded-for", "10.0.0.1"), ("x-real-ip", "10.0.0.3")], &["10.0.0.1", "10.0.0.3", "192.0.2.7"]);
    }

    #[test]
    fn truncates_long_user_agent() {
        let headers = |name: &str| HeaderMap::from_iter([(USER_AGENT, HeaderValue::from_str(name).unwrap())]);
        assert_eq!(agent(&headers("kubectl/v1.36")), "kubectl/v1.36");
        assert_eq!(agent(&headers(&"x".repeat(1025))), format!("{}...TRUNCATED", "x".repeat(1024)));
    }
}

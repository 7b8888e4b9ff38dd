//! The audit record of one request. Its event is filled in as the request proceeds, and is emitted at each stage that
//! the policy requires.
//!
//! Dropping the record emits the final stage, whether the response completed, the client disconnected or the handler
//! panicked.

use super::capture::CapturedBody;
use super::event::{Event, ObjectReference};
use super::policy::{AuditSettings, Level, Stage};
use super::sink::{Audit, EVENT_BYTES_MAX, TRUNCATED};
use crate::components::auth::rbac::Decision;
use crate::components::auth::user::UserInfo;
use crate::config::environment::Environment;
use crate::protocol::document;
use crate::protocol::http::protobuf;
use crate::protocol::http::request::RequestInfo;
use crate::protocol::in_flight;
use axum::response::Response;
use skiff_json::RawValue;
use skiff_json::{Map, Value, json};
use skiff_types::meta;
use std::collections::BTreeMap;

/// Subresources that upstream treats as long-running.
const LONG_RUNNING: [&str; 5] = ["attach", "exec", "proxy", "log", "portforward"];

/// A request's audit ID, URI and source.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    pub id: String,
    /// Path and query as they were sent.
    pub uri: String,
    pub sources: Vec<String>,
    pub agent: String,
}

#[derive(Debug)]
pub struct AuditRecord {
    audit: Audit,
    environment: Environment,
    info: RequestInfo,
    settings: AuditSettings,
    event: Event,
    /// Whether a response was started.
    has_response: bool,
}

impl AuditRecord {
    /// Creates the record of a new request, without emitting anything.
    pub fn new(audit: &Audit, environment: &Environment, origin: Origin, info: &RequestInfo) -> AuditRecord {
        let now = meta::format_micro_time(environment.now());
        let object_ref = info.is_resource.then(|| ObjectReference {
            resource: info.resource.clone(),
            namespace: info.namespace.clone(),
            name: info.name.clone(),
            api_group: info.group.clone(),
            api_version: info.version.clone(),
            subresource: info.subresource.clone(),
            ..Default::default()
        });
        let event = Event {
            kind: "Event",
            api_version: "audit.k8s.io/v1",
            level: Level::None,
            audit_id: origin.id,
            stage: Stage::RequestReceived,
            request_uri: origin.uri,
            verb: info.verb.clone(),
            user: json!({}),
            impersonated_user: None,
            authentication_metadata: None,
            source_ips: origin.sources,
            user_agent: origin.agent,
            object_ref,
            response_status: None,
            request_object: None,
            response_object: None,
            stage_timestamp: now.clone(),
            request_received_timestamp: now,
            annotations: BTreeMap::new(),
        };

        let audit = audit.clone();
        let environment = environment.clone();
        AuditRecord {
            audit,
            environment,
            info: info.clone(),
            settings: AuditSettings::default(),
            event,
            has_response: false,
        }
    }

    /// Sets the authenticated user. Returns `None` if the policy does not audit the request.
    pub async fn for_user(mut self, user: &UserInfo) -> Option<AuditRecord> {
        self.apply_policy(user);
        if !self.is_audited() {
            return None;
        }
        self.event.user = user.to_value();
        self.audit.wait().await;
        self.emit(Stage::RequestReceived);
        Some(self)
    }

    fn apply_policy(&mut self, user: &UserInfo) {
        self.settings = self.audit.evaluate(user, &self.info);
        self.event.level = self.settings.level;
    }

    fn is_audited(&self) -> bool {
        self.settings.level > Level::None
    }

    fn emit(&mut self, stage: Stage) {
        if self.settings.omitted.contains(&stage) {
            return;
        }
        self.event.stage = stage;
        if stage != Stage::RequestReceived {
            self.event.stage_timestamp = meta::format_micro_time(self.environment.now());
        }
        self.audit.emit(&mut self.event);
    }

    /// `constraint`: the verb of constrained impersonation that allows it.
    pub fn set_impersonated(&mut self, user: &UserInfo, constraint: Option<&str>) {
        self.event.impersonated_user = Some(user.to_value());
        self.event.authentication_metadata = constraint.map(|verb| json!({"impersonationConstraint": verb}));
    }

    pub fn set_decision(&mut self, decision: &Decision) {
        let (verdict, reason) = match decision {
            Decision::Allow(reason) => ("allow", reason),
            Decision::NoOpinion(reason) | Decision::Deny(reason) => ("forbid", reason),
        };
        self.annotate("authorization.k8s.io/decision".into(), verdict.into());
        self.annotate("authorization.k8s.io/reason".into(), reason.clone());
    }

    /// The first value of a key stays, as upstream.
    pub fn annotate(&mut self, key: String, value: String) {
        self.event.annotations.entry(key).or_insert(value);
    }

    /// An empty body capture at this request's level.
    pub fn body_capture(&self) -> CapturedBody {
        CapturedBody::at(self.settings.level)
    }

    pub fn captured(&mut self, captured: CapturedBody) {
        if let Some(reference) = &mut self.event.object_ref {
            let fill = |field: &mut String, key: &str| {
                if field.is_empty() {
                    *field = meta::str_at(&captured.metadata, &[key]).to_owned();
                }
            };
            fill(&mut reference.namespace, "namespace");
            fill(&mut reference.name, "name");
            fill(&mut reference.uid, "uid");
            fill(&mut reference.resource_version, "resourceVersion");
        }
        self.event.request_object = captured.object;
        if self.settings.omits_managed_fields
            && let Some(object) = &mut self.event.request_object
        {
            remove_managed_fields(object);
        }
    }

    /// Whether the audit level includes the response object.
    pub fn wants_response(&self) -> bool {
        self.settings.level == Level::RequestResponse && self.info.is_resource
    }

    /// Records the response object from any encoding. One that exceeds the event size limit is not retained.
    pub fn set_response(&mut self, body: &[u8]) {
        if body.len() > EVENT_BYTES_MAX {
            return self.annotate(TRUNCATED.into(), "true".into());
        }

        let omits_managed_fields = self.settings.omits_managed_fields;
        let verbatim = std::str::from_utf8(body).ok().filter(|_| !omits_managed_fields);
        let verbatim = verbatim.and_then(|text| RawValue::from_string(text.trim_end().to_owned()).ok());
        self.event.response_object = verbatim.or_else(|| {
            let mut object = match protobuf::decode(body) {
                Err(protobuf::DecodeError::Magic) => {
                    skiff_json::from_slice(body).ok().or_else(|| Some(document::yaml(body).ok()?.value))
                }
                result => result.ok(),
            }?;
            if omits_managed_fields {
                remove_managed_fields(&mut object);
            }
            RawValue::from_string(object.to_string()).ok()
        });
    }

    /// Records a response that is a Status: an error or a successful deletion.
    pub fn status(&mut self, status: &Value) {
        let fields = ["status", "message", "reason", "details", "code"];
        let entries = fields.iter().filter_map(|key| Some((key.to_string(), status.get(*key)?.clone())));
        let fields: Map = std::iter::once(("metadata".to_string(), json!({}))).chain(entries).collect();
        self.event.response_status = Some(Value::Object(fields));
        if self.wants_response() {
            self.set_response(status.to_string().as_bytes());
        }
    }

    /// Records the start of the response, with its status code.
    pub fn response_started(&mut self, code: u16) {
        self.has_response = true;
        self.event.response_status.get_or_insert_with(|| json!({"metadata": {}}))["code"] = json!(code);
        if self.event.level == Level::None {
            // Authentication failed. Upstream emits a single event, at this stage.
            if code == 401 {
                self.apply_policy(&UserInfo::default());
                if self.is_audited() {
                    self.emit(Stage::ResponseStarted);
                }
            }
            self.settings = AuditSettings::default();
        } else if self.info.verb == "watch" || LONG_RUNNING.contains(&self.info.subresource.as_str()) {
            self.emit(Stage::ResponseStarted);
        }
    }

    /// Attaches the record to the response, so that it completes when the response does.
    pub fn attach_to(mut self, response: Response) -> Response {
        self.response_started(response.status().as_u16());
        in_flight::hold_while_streaming(response, self)
    }
}

impl Drop for AuditRecord {
    fn drop(&mut self) {
        if self.settings.level == Level::None {
            return;
        }
        if self.has_response {
            return self.emit(Stage::ResponseComplete);
        }

        let (stage, status) = if std::thread::panicking() {
            (
                Stage::Panic,
                json!({"metadata": {}, "status": "Failure", "message": "APIServer panic'd", "reason": "InternalError", "code": 500}),
            )
        } else {
            let status =
                json!({"metadata": {}, "status": "Success", "message": "Connection closed early", "code": 200});
            (Stage::ResponseComplete, status)
        };
        self.event.response_status = Some(status);
        self.emit(stage);
    }
}

/// Removes managedFields from an object, a list's items or a table's rows.
fn remove_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.shift_remove("managedFields");
    }
    for key in ["items", "rows"] {
        for item in object.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten() {
            match key {
                "items" => remove_managed_fields(item),
                _ => {
                    if let Some(object) = item.get_mut("object") {
                        remove_managed_fields(object);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_managed_fields_from_lists_and_tables() {
        let item = |spec: Value| json!({"metadata": {"name": "a", "managedFields": [1]}, "spec": spec});
        let check = |mut object: Value| {
            remove_managed_fields(&mut object);
            assert!(!object.to_string().contains("managedFields"), "{object}");
            assert!(object.to_string().contains("\"name\":\"a\""), "{object}");
        };

        check(item(json!({})));
        check(json!({"items": [item(json!(1)), item(json!(2))]}));
        check(json!({"rows": [{"cells": [], "object": item(json!(1))}]}));
    }
}

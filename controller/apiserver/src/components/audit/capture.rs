//! Captures a request body for the audit log: nothing at level `None`, the object's identity at `Metadata`, and the
//! full object from `Request` on.

use super::policy::Level;
use crate::protocol::document::yaml;
use skiff_api::{Kind, defaults};
use skiff_json::{Map, Value, json};
use skiff_types::meta;

#[derive(Debug, Default)]
pub struct CapturedBody {
    level: Level,
    /// The metadata of the object that was sent.
    pub metadata: Value,
    pub object: Option<Value>,
}

impl CapturedBody {
    pub fn at(level: Level) -> CapturedBody {
        CapturedBody { level, ..CapturedBody::default() }
    }

    /// Whether the audit level includes request objects and webhook patches.
    pub fn wants_objects(&self) -> bool {
        self.level >= Level::Request
    }

    /// Captures a submitted object, with defaults applied, as upstream does.
    pub fn object(&mut self, kind: &Kind, object: &Value) {
        if self.level == Level::None {
            return;
        }

        let text = |key: &str| meta::str_at(object, &["metadata", key]).to_owned();
        self.metadata = json!({
            "namespace": text("namespace"), "name": text("name"), "uid": text("uid"), "resourceVersion": text("resourceVersion"),
        });

        if self.wants_objects() {
            let mut defaulted = object.clone();
            defaults::apply_defaults(kind, &mut defaulted);
            let mut logged = Map::new();
            logged.insert("kind".into(), json!(kind.kind));
            logged.insert("apiVersion".into(), json!(kind.api_version()));
            if let Value::Object(fields) = defaulted {
                logged.extend(fields.into_iter().filter(|(key, _)| key != "kind" && key != "apiVersion"));
            }
            self.object = Some(Value::Object(logged));
        }
    }

    /// Captures a patch or DeleteOptions as sent.
    pub fn body(&mut self, bytes: &[u8], media: &str) {
        if self.wants_objects() && !bytes.is_empty() {
            self.object = if media.ends_with("yaml") {
                yaml(bytes).ok().map(|document| document.value)
            } else {
                skiff_json::from_slice(bytes).ok()
            };
        }
    }
}

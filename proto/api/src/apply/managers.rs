//! `metadata.managedFields` entries: manager, operation, time and fields.

use super::set::FieldSet;
use jiff::Timestamp;
use skiff_json::{Map, Value};
use skiff_types::meta;
use std::collections::BTreeMap;

/// The `operation` of a managed fields entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Apply,
    Update,
}

/// Maximum separate update entries. The oldest beyond this are merged.
const UPDATE_MANAGERS_MAX: usize = 10;
const OLD_UPDATES: &str = "ancient-changes";

/// One entry.
#[derive(Debug, Clone)]
pub(super) struct Manager {
    pub name: String,
    pub operation: Operation,
    pub api_version: String,
    pub subresource: String,
    pub time: Option<String>,
    pub owned: FieldSet,
}

impl Manager {
    /// Whether two entries belong to the same manager. For appliers, the API version is ignored.
    pub fn is_same(&self, other: &Manager) -> bool {
        self.name == other.name
            && self.operation == other.operation
            && self.subresource == other.subresource
            && (self.operation == Operation::Apply || self.api_version == other.api_version)
    }

    /// The manager as named in conflict messages.
    pub fn display_name(&self) -> String {
        let mut text = skiff_objects::quote::go_quote(&self.name);
        if !self.subresource.is_empty() {
            text.push_str(&format!(" with subresource \"{}\"", self.subresource));
        }
        if self.operation == Operation::Update {
            text.push_str(&format!(" using {}", self.api_version));
        }
        text
    }

    /// The sort key: appliers first, then by time.
    fn sort_key(&self) -> impl Ord {
        (self.operation == Operation::Update, &self.time, &self.name, &self.api_version, &self.subresource)
    }

    fn decode(entry: &Value) -> Option<Self> {
        let operation = match meta::str_at(entry, &["operation"]) {
            "Apply" => Operation::Apply,
            "Update" => Operation::Update,
            _ => return None,
        };
        let owned = match entry.get("fieldsV1") {
            Some(fields) => FieldSet::from_fields_v1(fields)?,
            None => FieldSet::default(),
        };

        let text = |key: &str| meta::str_at(entry, &[key]).to_string();
        let time = entry.get("time").and_then(Value::as_str).map(str::to_string);
        Some(Manager {
            name: text("manager"),
            operation,
            api_version: text("apiVersion"),
            subresource: text("subresource"),
            time,
            owned,
        })
    }

    fn encode(self) -> Value {
        let mut entry = Map::with_capacity(7);
        let operation = match self.operation {
            Operation::Apply => "Apply",
            Operation::Update => "Update",
        };

        if !self.name.is_empty() {
            entry.insert("manager".into(), self.name.into());
        }
        entry.insert("operation".into(), operation.into());
        entry.insert("apiVersion".into(), self.api_version.into());
        if let Some(time) = self.time {
            entry.insert("time".into(), time.into());
        }
        entry.insert("fieldsType".into(), "FieldsV1".into());
        entry.insert("fieldsV1".into(), self.owned.to_fields_v1());
        if !self.subresource.is_empty() {
            entry.insert("subresource".into(), self.subresource.into());
        }
        Value::Object(entry)
    }
}

/// All entries of an object.
#[derive(Debug, Default)]
pub(super) struct Managers(pub Vec<Manager>);

impl Managers {
    /// The entries of `object`, or none if they are invalid.
    pub fn of(object: &Value) -> Managers {
        Managers::read(meta::list_at(object, &["metadata", "managedFields"]))
    }

    /// Removes and returns the entries of `object`.
    pub fn take(object: &mut Value) -> Managers {
        let metadata = object.get_mut("metadata").and_then(Value::as_object_mut);
        match metadata.and_then(|metadata| metadata.shift_remove("managedFields")) {
            Some(Value::Array(entries)) => Managers::read(&entries),
            _ => Managers::default(),
        }
    }

    fn read(entries: &[Value]) -> Managers {
        Managers(entries.iter().map(Manager::decode).collect::<Option<Vec<_>>>().unwrap_or_default())
    }

    pub fn position(&self, manager: &Manager) -> Option<usize> {
        self.0.iter().position(|entry| entry.is_same(manager))
    }

    pub fn drop_empty(&mut self) {
        self.0.retain(|manager| !manager.owned.is_empty());
    }

    /// Merges the oldest update entries per API version if there are too many.
    pub fn cap(&mut self) {
        let is_update = |manager: &Manager| manager.operation == Operation::Update;
        let mut surplus =
            self.0.iter().filter(|manager| is_update(manager)).count().saturating_sub(UPDATE_MANAGERS_MAX);
        if surplus == 0 {
            return;
        }

        let mut updaters: Vec<Manager> = self.0.extract_if(.., |manager| is_update(manager)).collect();
        updaters
            .sort_by_cached_key(|manager| (manager.name != OLD_UPDATES, manager.time.clone(), manager.name.clone()));

        let mut oldest_by_version: BTreeMap<String, Vec<Manager>> = BTreeMap::new();
        for updater in updaters {
            if surplus == 0 {
                self.0.push(updater);
                continue;
            }
            let same_version = oldest_by_version.entry(updater.api_version.clone()).or_default();
            surplus -= usize::from(!same_version.is_empty());
            same_version.push(updater);
        }

        for mut older in oldest_by_version.into_values() {
            let Some(mut newest) = older.pop() else { continue };
            if !older.is_empty() {
                newest.owned.add(older.into_iter().map(|manager| manager.owned).collect());
                newest.name = OLD_UPDATES.into();
                newest.subresource = String::new();
            }
            self.0.push(newest);
        }
    }

    /// Writes the entries into `object`, in API order.
    pub fn write(mut self, object: &mut Value) {
        if self.0.is_empty() {
            meta::unset(object, "managedFields");
            return;
        }
        self.0.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
        meta::set(object, "managedFields", Value::Array(self.0.into_iter().map(Manager::encode).collect()));
    }
}

/// A request that empties `managedFields` on purpose: `[]` or one empty entry.
pub(super) fn is_reset(object: &Value) -> bool {
    match meta::at(object, &["metadata", "managedFields"]) {
        Some(Value::Array(entries)) => match entries.as_slice() {
            [] => true,
            [entry] => entry
                .as_object()
                .is_some_and(|members| members.values().all(|value| value.as_str() == Some("") || value.is_null())),
            _ => false,
        },
        _ => false,
    }
}

pub(super) fn stamp(now: Timestamp) -> Option<String> {
    Some(meta::format_time(now))
}

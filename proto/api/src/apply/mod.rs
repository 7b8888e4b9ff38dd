//! Server-side apply and field ownership tracking.
//!
//! The rules follow the Kubernetes documentation on server-side apply. An applied configuration is merged into the live
//! object. Changing a field that another manager owns is a conflict. Fields that the manager applied before and now
//! omits are removed, unless another manager also owns them. Ordinary writes own the fields that they change.

mod compare;
mod managers;
mod outline;
mod path;
mod set;
mod typed;
mod unowned;

use crate::registry::Kind;
use crate::schema::TypeDef;
use crate::status::{Details, Status};
use compare::{Comparison, compare};
use jiff::Timestamp;
use managers::{Manager, Managers};
use path::SchemaRef;
use set::FieldSet;
use skiff_json::{Map, Value, json};
use skiff_types::meta;
use std::borrow::Cow;
use std::sync::LazyLock;

pub use managers::Operation;
pub use unowned::merge;

/// The manager of fields that existed before the first apply.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The last-applied annotation is not updated if all annotations would exceed this many bytes.
const ANNOTATIONS_MAX: usize = 256 * 1024;
/// A conflict error counts all fields and lists this many.
const CONFLICTS_SHOWN_MAX: usize = 500;

/// Applies `applied` to `live` as `manager`, and updates `managedFields`. The result is not yet defaulted or validated.
///
/// Errors: 400 for a configuration with `managedFields` or a different version, 500 (as upstream) for one that does not
/// match the schema, and 409 with one cause per conflict.
#[allow(clippy::too_many_arguments, reason = "each is a part of the request")]
pub fn apply(
    kind: &Kind,
    schema: &TypeDef,
    live: Option<&Value>,
    applied: &Value,
    manager: &str,
    force: bool,
    subresource: &str,
    now: Timestamp,
) -> Result<Value, Status> {
    if meta::api_version(applied) != kind.api_version() {
        let text = format!(
            "the applied object has the apiVersion {}, but the path has {}",
            meta::api_version(applied),
            kind.api_version()
        );
        return Err(Status::bad_request(text));
    }
    if meta::at(applied, &["metadata", "managedFields"]).is_some_and(|value| !value.is_null()) {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    let problems = typed::check(SchemaRef::Type(schema), applied);
    if !problems.is_empty() {
        return Err(schema_mismatch(kind, applied, &problems));
    }

    let applier = Manager {
        name: manager.into(),
        operation: Operation::Apply,
        api_version: kind.api_version(),
        subresource: subresource.into(),
        time: managers::stamp(now),
        owned: FieldSet::default(),
    };
    let ignored = reset_fields(kind, subresource);
    let empty_object = || Cow::Owned(json!({"apiVersion": kind.api_version(), "kind": kind.kind}));
    let base = live.map_or_else(empty_object, Cow::Borrowed);
    let request = Request { schema, ignored: &ignored, live: &base, applied, applier: &applier };

    let outcome = match request.run(force) {
        // kubectl may take over fields written by its own client-side apply.
        Err(conflicts) if manager == "kubectl" && request.allowed_by_last_applied(&conflicts) => request.run(true),
        other => other,
    };
    outcome
        .map(|merged| update_last_applied(merged, &base, applied, manager))
        .map_err(|conflicts| conflict_status(&conflicts))
}

struct Request<'a> {
    schema: &'a TypeDef,
    ignored: &'a FieldSet,
    live: &'a Value,
    applied: &'a Value,
    applier: &'a Manager,
}

/// A manager and its fields that the configuration would change.
type Conflict = (Manager, FieldSet);

impl Request<'_> {
    fn run(&self, force: bool) -> Result<Value, Vec<Conflict>> {
        let schema_ref = SchemaRef::Type(self.schema);
        let mut live = self.live.clone();
        let mut managers = Managers::take(&mut live);
        if managers.0.is_empty() {
            let all_fields = compare(schema_ref, &new_object(self.schema, "", ""), &live, self.ignored).written;
            managers.0.push(Manager {
                name: BEFORE_FIRST_APPLY.into(),
                operation: Operation::Update,
                subresource: String::new(),
                owned: all_fields.difference(&UNOWNED_FIELDS),
                ..self.applier.clone()
            });
        }

        let mut merged = typed::merge(schema_ref, Some(&live), Some(self.applied)).unwrap_or_else(|| live.clone());
        let applied_fields = typed::field_set(schema_ref, self.applied).without_below(self.ignored);
        let previous = managers.position(self.applier).map(|index| managers.0.remove(index));
        if let Some(previous) = &previous {
            merged = prune(schema_ref, merged, &managers, &previous.owned, &applied_fields);
        }

        let changed = compare(schema_ref, &live, &merged, self.ignored);
        transfer_ownership(&mut managers, self.applier, &changed, force)?;
        for entry in &mut managers.0 {
            entry.owned.remove_all(&UNOWNED_FIELDS);
        }

        let applied_fields = applied_fields.difference(&UNOWNED_FIELDS);
        managers.0.push(match previous.filter(|previous| previous.owned == applied_fields && merged == live) {
            Some(unchanged) => Manager { api_version: self.applier.api_version.clone(), ..unchanged },
            None => Manager { owned: applied_fields, ..self.applier.clone() },
        });

        managers.drop_empty();
        managers.cap();
        managers.write(&mut merged);
        Ok(merged)
    }

    /// Whether all conflicts are unchanged fields that client-side apply set.
    fn allowed_by_last_applied(&self, conflicts: &[Conflict]) -> bool {
        let Some(text) = meta::annotation(self.live, LAST_APPLIED) else { return false };
        let Ok(last_applied) = skiff_json::from_str::<Value>(text) else { return false };
        let schema_ref = SchemaRef::Type(self.schema);
        if !typed::check(schema_ref, &last_applied).is_empty() {
            return false;
        }
        let Comparison { written, removed } = compare(schema_ref, &last_applied, self.live, &FieldSet::default());
        let allowed = typed::field_set(schema_ref, &last_applied).difference(&written).difference(&removed);
        conflicts.iter().all(|(_, set)| set.intersection(&allowed) == *set)
    }
}

/// Transfers the changed fields from other managers to `applier`. Without `force`, that is a conflict.
fn transfer_ownership(
    managers: &mut Managers,
    applier: &Manager,
    changed: &Comparison,
    force: bool,
) -> Result<(), Vec<Conflict>> {
    let mut conflicts: Vec<Conflict> = Vec::new();
    for entry in managers.0.iter().filter(|manager| !manager.is_same(applier)) {
        let conflicting = entry.owned.intersection(&changed.written);
        if !conflicting.is_empty() {
            conflicts.push((entry.clone(), conflicting));
        }
    }
    if !force && !conflicts.is_empty() {
        conflicts.sort_by(|a, b| a.0.name.cmp(&b.0.name).then_with(|| a.0.display_name().cmp(&b.0.display_name())));
        return Err(conflicts);
    }

    for entry in managers.0.iter_mut().filter(|manager| !manager.is_same(applier)) {
        entry.owned.remove_all(&changed.written);
        entry.owned.remove_all(&changed.removed);
    }
    Ok(())
}

/// Removes fields that the manager applied before and now omits, unless one of the `others` owns them.
fn prune(
    schema_ref: SchemaRef,
    merged: Value,
    others: &Managers,
    previous_fields: &FieldSet,
    applied_fields: &FieldSet,
) -> Value {
    if previous_fields.intersection(applied_fields) == *previous_fields {
        return merged;
    }

    let without =
        |removed: &FieldSet| typed::remove(schema_ref, &merged, removed).unwrap_or_else(|| Value::Object(Map::new()));
    let paths = |value: &Value| typed::field_set(schema_ref, value).with_named_fields(schema_ref);

    let previous_fields = previous_fields.clone().with_named_fields(schema_ref);
    let merged_paths = paths(&merged);
    let owned: FieldSet = others.0.iter().map(|manager| &manager.owned).chain([applied_fields]).cloned().collect();
    let unowned = merged_paths
        .clone()
        .difference(&paths(&without(&previous_fields)))
        .difference(&owned.with_named_fields(schema_ref));

    without(&merged_paths.difference(&paths(&without(&unowned))).intersection(&previous_fields))
}

/// Records an ordinary write's changes in `new.metadata.managedFields`.
///
/// `old` is `None` for a create. Call it on the defaulted object, before admission and allocation, whose changes have
/// no owner. Fields that the endpoint cannot write (`status` on the main resource, the rest on the status subresource)
/// are ignored. Kinds without a schema are not tracked.
pub fn track_update(
    kind: &Kind,
    old: Option<&Value>,
    new: &mut Value,
    manager: &str,
    operation: Operation,
    subresource: &str,
    now: Timestamp,
) {
    let Some(schema) = kind.schema() else { return };
    let schema_ref = SchemaRef::Type(schema);
    let mut managers = managers_before(old, new, subresource);
    // An update does not start tracking an untracked object.
    if managers.0.is_empty() && old.is_some() {
        return;
    }

    let ignored = || reset_fields(kind, subresource).union(FieldSet::of(&["metadata", "managedFields"]));
    let before = match old {
        Some(old) => Cow::Borrowed(old),
        None => Cow::Owned(new_object(schema, meta::api_version(new), meta::kind(new))),
    };
    let changes = || compare(schema_ref, &before, new, &ignored());
    let changed = if managers.0.is_empty() && kind.is_builtin() && subresource.is_empty() {
        let owned = || changes().written.difference(&UNOWNED_FIELDS);
        Comparison { written: outline::cached(&schema.name, schema_ref, [&before, new], owned), ..Default::default() }
    } else {
        changes()
    };

    let mut applier = Manager {
        name: manager.into(),
        operation,
        api_version: meta::api_version(new).into(),
        subresource: subresource.into(),
        time: managers::stamp(now),
        owned: FieldSet::default(),
    };
    let applier_index = managers.position(&applier);
    for (index, entry) in managers.0.iter_mut().enumerate() {
        entry.owned.remove_all(&changed.removed);
        if Some(index) != applier_index {
            entry.owned.remove_all(&changed.written);
        }
    }

    applier.owned = changed.written.difference(&UNOWNED_FIELDS);
    match applier_index.map(|index| &mut managers.0[index]) {
        _ if applier.owned.is_empty() => {}
        Some(entry) => {
            entry.owned.add(applier.owned);
            entry.time = applier.time;
            entry.api_version = applier.api_version;
        }
        None => managers.0.push(applier),
    }

    managers.drop_empty();
    managers.cap();
    managers.write(new);
}

/// The initial entries for a write: those in the request (main resource only), or else the stored ones. They are
/// removed from `new`.
fn managers_before(old: Option<&Value>, new: &mut Value, subresource: &str) -> Managers {
    let is_reset = subresource.is_empty() && managers::is_reset(new);
    let path = ["metadata", "managedFields"];
    let values = old.and_then(|old| meta::at(old, &path)).zip(meta::at(new, &path));
    if !subresource.is_empty() && values.is_none_or(|(old, new)| old != new) {
        meta::unset(new, "managedFields");
    }
    match (Managers::take(new), old) {
        (requested, Some(old)) if requested.0.is_empty() && !is_reset => Managers::of(old),
        (requested, _) => requested,
    }
}

/// Restores the old object if only `managedFields` timestamps changed, so that the write is a no-op.
pub fn restore_times_if_unchanged(old: &Value, new: &mut Value) {
    let old_metadata = &old["metadata"];
    let new_metadata = &new["metadata"];
    if !meta::equal_except(old_metadata, new_metadata, &["managedFields", "resourceVersion"])
        || !meta::equal_except(old, new, &["metadata"])
    {
        return;
    }

    let before = entries_by_identity(old_metadata);
    let after = entries_by_identity(new_metadata);
    if before.len() == after.len()
        && before.iter().zip(after).all(|(old_entry, new_entry)| meta::equal_except(old_entry, new_entry, &["time"]))
    {
        *new = old.clone();
    }
}

/// The stored order is by time, so a new timestamp alone can change it.
fn entries_by_identity(metadata: &Value) -> Vec<&Value> {
    let mut entries = Vec::from_iter(meta::list_at(metadata, &["managedFields"]));
    entries.sort_by_key(|entry| ["manager", "operation", "apiVersion", "subresource"].map(|key| entry[key].as_str()));
    entries
}

/// An empty object with its type's always-present fields, so that writers own only the values that they add.
fn new_object(schema: &TypeDef, api_version: &str, kind: &str) -> Value {
    let mut object = json!({"apiVersion": api_version, "kind": kind});
    schema.normalize(&mut object);
    object
}

/// Identity and server-set fields, which have no owner.
static UNOWNED_FIELDS: LazyLock<FieldSet> = LazyLock::new(|| {
    const METADATA: [&str; 9] = [
        "name",
        "namespace",
        "creationTimestamp",
        "selfLink",
        "uid",
        "clusterName",
        "generation",
        "managedFields",
        "resourceVersion",
    ];
    let top_level = ["apiVersion", "kind", "metadata"].map(|name| FieldSet::of(&[name]));
    top_level.into_iter().chain(METADATA.map(|name| FieldSet::of(&["metadata", name]))).collect()
});

/// The fields that an endpoint cannot write.
fn reset_fields(kind: &Kind, subresource: &str) -> FieldSet {
    match subresource {
        "" | "scale" | "ephemeralcontainers" | "resize" if kind.has_status() => FieldSet::of(&["status"]),
        "status" => {
            let reset_fields = kind.rules.status_resets().iter().map(|name| FieldSet::of(&["metadata", name]));
            let all_metadata = (!kind.is_builtin()).then(|| FieldSet::of(&["metadata"]));
            reset_fields.chain(all_metadata).chain([FieldSet::of(&["spec"])]).collect()
        }
        "approval" => FieldSet::of(&["spec"]).union(FieldSet::of(&["status", "certificate"])),
        _ => FieldSet::default(),
    }
}

/// Updates the client-side apply annotation on objects that have it.
fn update_last_applied(mut merged: Value, live: &Value, applied: &Value, manager: &str) -> Value {
    if manager != "kubectl" || meta::annotation(live, LAST_APPLIED).is_none() {
        return merged;
    }

    let mut last_applied = applied.clone();
    if let Some(annotations) = last_applied.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.shift_remove(LAST_APPLIED);
    }
    let text = format!("{}\n", sort_members(&last_applied));

    let others = meta::annotations(&merged).into_iter().flatten().filter(|(key, _)| *key != LAST_APPLIED);
    let size: usize = others.map(|(key, value)| key.len() + value.as_str().map_or(0, str::len)).sum();
    if size + LAST_APPLIED.len() + text.len() <= ANNOTATIONS_MAX {
        meta::set_annotation(&mut merged, LAST_APPLIED, &text);
    }
    merged
}

/// The document with sorted keys, as the annotation stores it.
fn sort_members(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let mut members: Vec<(String, Value)> =
                map.iter().map(|(key, value)| (key.clone(), sort_members(value))).collect();
            members.sort_by(|a, b| a.0.cmp(&b.0));
            Value::Object(members.into_iter().collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(sort_members).collect()),
        other => other.clone(),
    }
}

fn schema_mismatch(kind: &Kind, applied: &Value, problems: &[String]) -> Status {
    let text = match problems {
        [problem] => problem.clone(),
        many => {
            format!("errors:\n{}", many.iter().map(|problem| format!("  {problem}")).collect::<Vec<_>>().join("\n"))
        }
    };
    Status::generic(format!(
        "failed to create typed patch object ({}/{}; {}/{}, Kind={}): {text}",
        meta::namespace(applied),
        meta::name(applied),
        kind.group,
        kind.version,
        kind.kind
    ))
}

fn conflict_status(conflicts: &[Conflict]) -> Status {
    let mut causes = Vec::new();
    let mut lines: Vec<String> = Vec::new();
    let mut count = 0;
    for (manager, set) in conflicts {
        let manager_name = manager.display_name();
        lines.push(format!("conflicts with {manager_name}:"));
        count += set.count();
        for path in set.paths(CONFLICTS_SHOWN_MAX - causes.len()) {
            lines.push(format!("- {path}"));
            causes.push(json!({
                "reason": "FieldManagerConflict",
                "message": format!("conflict with {manager_name}"),
                "field": path,
            }));
        }
    }

    let message = match (count, conflicts, causes.first()) {
        (1, [(manager, _)], Some(cause)) => {
            let path = meta::str_at(cause, &["field"]);
            format!("Apply failed with 1 conflict: conflict with {}: {path}", manager.display_name())
        }
        _ => format!("Apply failed with {count} conflicts: {}", lines.join("\n")),
    };
    Status::failure(409, "Conflict", message).with_details(Details { causes, ..Details::default() })
}

#[cfg(test)]
mod tests;

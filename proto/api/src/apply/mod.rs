//! Server-side apply: who owns which field, and what an applied configuration changes.
//!
//! The rules are those of the Kubernetes documentation on server-side apply. An applied configuration is merged into
//! the live object; a field that another manager owns with another value is a conflict; what the same manager applied
//! before and leaves out now goes, unless somebody else owns it too. Ordinary writes own what they change.

mod compare;
mod managers;
mod path;
mod set;
mod typed;
mod unowned;

use crate::kinds::Kind;
use crate::meta;
use crate::schema::TypeDef;
use crate::status::{Details, Status};
use compare::{Comparison, compare};
use jiff::Timestamp;
use managers::{Manager, Managers, Owned};
use path::Known;
use serde_json::{Map, Value, json};
use set::FieldSet;
use std::borrow::Cow;
use std::sync::LazyLock;

pub use managers::Operation;
pub use unowned::merge;

/// Who owns what was there before the first apply.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// An annotation larger than this is dropped rather than stored (bytes, of all annotations).
const ANNOTATIONS_MAX: usize = 256 * 1024;
/// A conflict error counts all fields and lists this many.
const CONFLICTS_SHOWN_MAX: usize = 500;

/// The object after `manager` applied `applied` to `live`, `managedFields` included. It is neither defaulted nor
/// validated yet.
///
/// Errors: 400 for a configuration that carries `managedFields` or another version, 500 (as upstream) for one that does
/// not fit the schema, 409 with a cause for each conflict.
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
            "Incorrect version specified in apply patch. Specified patch version: {}, expected: {}",
            meta::api_version(applied),
            kind.api_version()
        );
        return Err(Status::bad_request(text));
    }
    if meta::at(applied, &["metadata", "managedFields"]).is_some_and(|v| !v.is_null()) {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    let problems = typed::check(Known::Type(schema), applied);
    if !problems.is_empty() {
        return Err(does_not_fit(kind, applied, &problems));
    }
    let who = Manager {
        name: manager.into(),
        operation: Operation::Apply,
        api_version: kind.api_version(),
        subresource: subresource.into(),
        time: managers::stamp(now),
        owned: Owned::default(),
    };
    let ignored = reset_fields(kind, subresource);
    let nothing = || Cow::Owned(json!({"apiVersion": kind.api_version(), "kind": kind.kind}));
    let base = live.map_or_else(nothing, Cow::Borrowed);
    let request = Request { schema, ignored: &ignored, live: &base, applied, who: &who };
    match request.carry_out(force) {
        // kubectl may take over what its own client-side apply wrote.
        Err(conflicts) if manager == "kubectl" && request.allowed_by_last_applied(&conflicts) => {
            request.carry_out(true)
        }
        other => other,
    }
    .map(|merged| update_last_applied(merged, &base, applied, manager))
    .map_err(|conflicts| conflict_status(&conflicts))
}

struct Request<'a> {
    schema: &'a TypeDef,
    ignored: &'a FieldSet,
    live: &'a Value,
    applied: &'a Value,
    who: &'a Manager,
}

/// A manager and the fields of it that the configuration would change.
type Conflict = (Manager, FieldSet);

impl Request<'_> {
    fn carry_out(&self, force: bool) -> Result<Value, Vec<Conflict>> {
        let known = Known::Type(self.schema);
        let mut live = self.live.clone();
        let mut managers = Managers::take(&mut live);
        if managers.0.is_empty() {
            let all = compare(known, &new_object(self.schema, "", ""), &live, self.ignored).written;
            managers.0.push(Manager {
                name: BEFORE_FIRST_APPLY.into(),
                operation: Operation::Update,
                subresource: String::new(),
                owned: all.difference(&NOBODYS).into(),
                ..self.who.clone()
            });
        }
        let mut merged = typed::merge(known, Some(&live), Some(self.applied)).unwrap_or_else(|| live.clone());
        let set = typed::field_set(known, self.applied).without_below(self.ignored);
        let last = managers.position(self.who).map(|at| managers.0.remove(at));
        if let Some(last) = &last {
            merged = prune(known, merged, &managers, last.owned.set(), &set);
        }
        give_way(&mut managers, self.who, &compare(known, &live, &merged, self.ignored), force)?;
        managers.0.iter_mut().for_each(|entry| entry.owned.take_out(&NOBODYS));
        let set = set.difference(&NOBODYS);
        managers.0.push(match last.filter(|last| *last.owned.set() == set && meta::equal(&merged, &live)) {
            Some(unchanged) => Manager { api_version: self.who.api_version.clone(), ..unchanged },
            None => Manager { owned: set.into(), ..self.who.clone() },
        });
        managers.drop_empty();
        managers.cap();
        managers.write(&mut merged);
        Ok(merged)
    }

    /// Whether all conflicts are fields that client-side apply set, and that are still as it set them.
    fn allowed_by_last_applied(&self, conflicts: &[Conflict]) -> bool {
        let Some(text) = meta::annotation(self.live, LAST_APPLIED) else { return false };
        let Ok(last) = serde_json::from_str::<Value>(text) else { return false };
        let known = Known::Type(self.schema);
        if !typed::check(known, &last).is_empty() {
            return false;
        }
        let Comparison { written, removed } = compare(known, &last, self.live, &FieldSet::default());
        let allowed = typed::field_set(known, &last).difference(&written).difference(&removed);
        conflicts.iter().all(|(_, set)| set.intersection(&allowed) == *set)
    }
}

/// Takes what `who` changes away from the others; without `force`, taking is a conflict.
fn give_way(managers: &mut Managers, who: &Manager, changed: &Comparison, force: bool) -> Result<(), Vec<Conflict>> {
    let mut conflicts: Vec<Conflict> = Vec::new();
    for entry in managers.0.iter().filter(|m| !m.is_same(who)) {
        let both = entry.owned.set().intersection(&changed.written);
        if !both.is_empty() {
            conflicts.push((entry.clone(), both));
        }
    }
    if !force && !conflicts.is_empty() {
        conflicts.sort_by(|a, b| a.0.name.cmp(&b.0.name).then_with(|| a.0.shown().cmp(&b.0.shown())));
        return Err(conflicts);
    }
    for entry in managers.0.iter_mut().filter(|m| !m.is_same(who)) {
        entry.owned.take_out(&changed.written);
        entry.owned.take_out(&changed.removed);
    }
    Ok(())
}

/// Removes what the manager applied `last` time and does not apply `now`, unless one of the `others` owns it.
fn prune(known: Known, merged: Value, others: &Managers, last: &FieldSet, now: &FieldSet) -> Value {
    if last.intersection(now) == *last {
        return merged;
    }
    let without = |gone: &FieldSet| typed::remove(known, &merged, gone).unwrap_or_else(|| Value::Object(Map::new()));
    let paths = |value: &Value| typed::field_set(known, value).with_named_fields(known);
    let (last, all) = (last.clone().with_named_fields(known), paths(&merged));
    let owned: FieldSet = others.0.iter().map(|m| m.owned.set()).chain([now]).cloned().collect();
    let unowned = all.clone().difference(&paths(&without(&last))).difference(&owned.with_named_fields(known));
    without(&all.difference(&paths(&without(&unowned))).intersection(&last))
}

/// Records in `new.metadata.managedFields` what an ordinary write changed.
///
/// `old` is None for a create. Call it on the defaulted object, before admission and before the server sets what it
/// allocates: those are nobody's. Fields that the path cannot write (`status` on the object's own path, the rest on the
/// status path) are not counted. A kind without a schema is not tracked.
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
    let known = Known::Type(schema);
    let mut managers = managers_before(old, new, subresource);
    // An object that nobody tracks is not tracked by an update either.
    if managers.0.is_empty() && old.is_some() {
        return;
    }
    let ignored = reset_fields(kind, subresource).union(FieldSet::of(&["metadata", "managedFields"]));
    let before = match old {
        Some(old) => Cow::Borrowed(old),
        None => Cow::Owned(new_object(schema, meta::api_version(new), meta::kind(new))),
    };
    let changed = compare(known, &before, new, &ignored);
    let mut who = Manager {
        name: manager.into(),
        operation,
        api_version: meta::api_version(new).into(),
        subresource: subresource.into(),
        time: managers::stamp(now),
        owned: Owned::default(),
    };
    let own = managers.position(&who);
    for (at, entry) in managers.0.iter_mut().enumerate() {
        entry.owned.take_out(&changed.removed);
        if Some(at) != own {
            entry.owned.take_out(&changed.written);
        }
    }
    who.owned = changed.written.difference(&NOBODYS).into();
    match own.map(|at| &mut managers.0[at]) {
        _ if who.owned.set().is_empty() => {}
        Some(entry) => {
            entry.owned.add(who.owned);
            (entry.time, entry.api_version) = (who.time, who.api_version);
        }
        None => managers.0.push(who),
    }
    managers.drop_empty();
    managers.cap();
    managers.write(new);
}

/// The entries that a write begins with: what it says itself, which it may on the object's own path; else the old ones. `new` is left without any.
fn managers_before(old: Option<&Value>, new: &mut Value, subresource: &str) -> Managers {
    let is_reset = subresource.is_empty() && managers::is_reset(new);
    let path = ["metadata", "managedFields"];
    let both = old.and_then(|old| meta::at(old, &path)).zip(meta::at(new, &path));
    if !subresource.is_empty() && !both.is_some_and(|(old, new)| meta::equal(old, new)) {
        meta::unset(new, "managedFields");
    }
    match (Managers::take(new), old) {
        (given, Some(old)) if given.0.is_empty() && !is_reset => Managers::of(old),
        (given, _) => given,
    }
}

/// Puts the old times back when nothing but times in `managedFields` changed, so that a write without effect is none.
pub fn restore_times_if_unchanged(old: &Value, new: &mut Value) {
    let (was, is) = (&old["metadata"], &new["metadata"]);
    if !meta::equal_but(was, is, &["managedFields", "resourceVersion"]) || !meta::equal_but(old, new, &["metadata"]) {
        return;
    }
    let (before, after) = (meta::list_at(was, &["managedFields"]), meta::list_at(is, &["managedFields"]));
    if before.len() == after.len() && before.iter().zip(after).all(|(a, b)| meta::equal_but(a, b, &["time"])) {
        *new = old.clone();
    }
}

/// An object of a type before anybody wrote to it: what its type always carries is there already, so that a writer owns
/// what it puts in and not the place itself.
fn new_object(schema: &TypeDef, api_version: &str, kind: &str) -> Value {
    let mut obj = json!({"apiVersion": api_version, "kind": kind});
    schema.normalize(&mut obj);
    obj
}

/// Fields that are the server's, or that name the object: nobody owns them.
static NOBODYS: LazyLock<FieldSet> = LazyLock::new(|| {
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
    let outer = ["apiVersion", "kind", "metadata"].map(|name| FieldSet::of(&[name]));
    outer.into_iter().chain(METADATA.map(|name| FieldSet::of(&["metadata", name]))).collect()
});

/// Fields that a path cannot write.
fn reset_fields(kind: &Kind, subresource: &str) -> FieldSet {
    match subresource {
        "" | "scale" | "ephemeralcontainers" | "resize" if kind.has_status() => FieldSet::of(&["status"]),
        "status" => {
            let some = kind.rules.status_resets().iter().map(|name| FieldSet::of(&["metadata", name]));
            let all = (!kind.is_of_kubernetes()).then(|| FieldSet::of(&["metadata"]));
            some.chain(all).chain([FieldSet::of(&["spec"])]).collect()
        }
        "approval" => FieldSet::of(&["spec"]).union(FieldSet::of(&["status", "certificate"])),
        _ => FieldSet::default(),
    }
}

/// Keeps the annotation of client-side apply in step, for objects that have it.
fn update_last_applied(mut merged: Value, live: &Value, applied: &Value, manager: &str) -> Value {
    if manager != "kubectl" || meta::annotation(live, LAST_APPLIED).is_none() {
        return merged;
    }
    let mut last = applied.clone();
    if let Some(annotations) = last.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.shift_remove(LAST_APPLIED);
    }
    let text = format!("{}\n", sorted(&last));
    let others = meta::annotations(&merged).into_iter().flatten().filter(|(k, _)| *k != LAST_APPLIED);
    let size: usize = others.map(|(k, v)| k.len() + v.as_str().map_or(0, str::len)).sum();
    if size + LAST_APPLIED.len() + text.len() <= ANNOTATIONS_MAX {
        meta::set_annotation(&mut merged, LAST_APPLIED, &text);
    }
    merged
}

/// The same document with all members in order: the annotation's form.
fn sorted(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let mut members: Vec<(String, Value)> = map.iter().map(|(k, v)| (k.clone(), sorted(v))).collect();
            members.sort_by(|a, b| a.0.cmp(&b.0));
            Value::Object(members.into_iter().collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(sorted).collect()),
        other => other.clone(),
    }
}

fn does_not_fit(kind: &Kind, applied: &Value, problems: &[String]) -> Status {
    let text = match problems {
        [one] => one.clone(),
        many => format!("errors:\n{}", many.iter().map(|p| format!("  {p}")).collect::<Vec<_>>().join("\n")),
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
        let shown = manager.shown();
        lines.push(format!("conflicts with {shown}:"));
        count += set.count();
        for path in set.paths(CONFLICTS_SHOWN_MAX - causes.len()) {
            lines.push(format!("- {path}"));
            causes.push(json!({
                "reason": "FieldManagerConflict",
                "message": format!("conflict with {shown}"),
                "field": path,
            }));
        }
    }
    let message = match (count, conflicts, causes.first()) {
        (1, [(manager, _)], Some(cause)) => {
            let path = meta::str_at(cause, &["field"]);
            format!("Apply failed with 1 conflict: conflict with {}: {path}", manager.shown())
        }
        _ => format!("Apply failed with {count} conflicts: {}", lines.join("\n")),
    };
    Status::failure(409, "Conflict", message).with_details(Details { causes, ..Details::default() })
}

#[cfg(test)]
mod tests;

//! Table test support for this crate: given objects, a controller and a key, it renders the plan as lines of text.
//!
//! | line | meaning |
//! |---|---|
//! | `create pods d/web-*` | a creation; `*` is the generated suffix |
//! | `update pods d/a spec.x=1 metadata.y-` | the difference from the existing object; `-` marks a removal |
//! | `update pods d/a/status ...` | the same for a subresource |
//! | `update pods d/a/status status.conditions.Ready=False` | conditions, by type and status |
//! | `patch pods d/a spec.x=1` | a merge patch, without its UID and version preconditions |
//! | `delete pods d/a Background 0s` | with propagation policy and grace period, if set |
//! | `sign secrets d/a`, `finalize d` | a ServiceAccount token, a namespace finalization |
//! | `event Pod d/a Reason: message` | `warning` replaces `event` for a warning |
//! | `again +5s` | requeued after this long |
//!
//! Objects are JSON as users write it, with these defaults: namespace `d`, the name as UID, and resourceVersion 7.

use crate::action::{Action, Context, EndpointProgrammed, EventNote, Liveness, Plan, Settings};
use crate::controller::Controller;
use crate::liveness::{NodeLiveness, Stage};
use jiff::Timestamp;
use skiff_api::kinds;
use skiff_json::{Value, json};
use skiff_objects::api_version::split_api_version;
use skiff_objects::usage::ClusterUsage;
use skiff_view::{Change, Key, Resource, View};
use std::collections::BTreeMap;

mod rbac;

/// The cluster state for a plan. The time is 1970-01-01T00:16:40Z, second 1000.
pub struct World {
    pub view: View,
    pub liveness: Liveness,
    pub settings: Settings,
    pub usage: ClusterUsage,
    pub reached: Box<EndpointProgrammed>,
    objects: BTreeMap<(String, Key), Value>,
}

/// The current time in every test.
pub fn now() -> Timestamp {
    Timestamp::from_second(1000).unwrap()
}

/// Builds an object from only the relevant fields. `name` is `NAME` or `NAMESPACE/NAME`.
pub fn object(api_version: &str, kind: &str, name: &str, rest: Value) -> Value {
    let (group, version) = split_api_version(api_version);
    let namespaced = kinds::by_kind(group, version, kind).unwrap().namespaced;
    let (namespace, name) = name.split_once('/').unwrap_or((if namespaced { "d" } else { "" }, name));
    let mut object = json!({"apiVersion": api_version, "kind": kind,
        "metadata": {"name": name, "uid": name, "resourceVersion": "7", "creationTimestamp": "1970-01-01T00:00:00Z"}});
    if !namespace.is_empty() {
        object["metadata"]["namespace"] = namespace.into();
    }
    merge(&mut object, rest);
    object
}

/// Deep-merges `from` into `into`.
pub fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            from.into_iter().for_each(|(field, value)| merge(into.entry(field).or_insert(Value::Null), value));
        }
        (into, from) => *into = from,
    }
}

/// A controller owner reference. The name is also the UID.
pub fn owned_by(api_version: &str, kind: &str, name: &str) -> Value {
    json!([{"apiVersion": api_version, "blockOwnerDeletion": true, "controller": true, "kind": kind, "name": name, "uid": name}])
}

fn resource_and_key(object: &Value) -> (Resource, Key) {
    let word = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
    let (group, version) = split_api_version(object["apiVersion"].as_str().unwrap());
    let kind = kinds::by_kind(group, version, object["kind"].as_str().unwrap()).unwrap();
    (Resource::new(group, version, &kind.plural), Key::new(word("namespace"), word("name")))
}

impl World {
    pub fn of(objects: impl IntoIterator<Item = Value>) -> World {
        let settings = Settings {
            ca: "authority".into(),
            eviction_grace_ms: 1500,
            stateful_failover: Default::default(),
            event_ttl_seconds: 3600,
            balancer_pool: Vec::new(),
            virtual_ip: None,
            pod_ranges: vec![crate::PodRange::of([10, 42, 0, 0], 16)],
        };

        let mut world = World {
            view: empty_view(),
            liveness: Liveness::default(),
            settings,
            usage: ClusterUsage::default(),
            reached: Box::new(|_| true),
            objects: BTreeMap::new(),
        };
        objects.into_iter().for_each(|object| drop(world.put(object)));
        world
    }

    /// Marks these nodes as lost for five seconds, and all others as live.
    pub fn with_lost_nodes(mut self, nodes: &[&str]) -> World {
        let since = Timestamp::from_second(995).unwrap();
        let state = |name: &String| match nodes.contains(&name.as_str()) {
            true => NodeLiveness::Silent { stage: Stage::Unreachable, since, lapsed: false },
            false => NodeLiveness::Live,
        };
        let names = self.view.nodes.iter().map(|(key, _)| key.name.clone());
        self.liveness = Liveness(names.map(|name| (name.clone(), state(&name))).collect());
        self
    }

    /// Puts the lost nodes in an earlier stage.
    pub fn at_stage(mut self, wanted: Stage) -> World {
        for state in self.liveness.0.values_mut() {
            if let NodeLiveness::Silent { stage, .. } = state {
                *stage = wanted;
            }
        }
        self
    }

    /// Marks the fencing leases of lost nodes as expired.
    pub fn lapsed(mut self) -> World {
        for state in self.liveness.0.values_mut() {
            if let NodeLiveness::Silent { lapsed, .. } = state {
                *lapsed = true;
            }
        }
        self
    }

    pub fn put(&mut self, object: Value) -> Change {
        let (resource, key) = resource_and_key(&object);
        let change = self.view.apply(&resource, &key, Some(object.to_string().as_bytes())).unwrap();
        self.objects.insert((resource.plural, key), object);
        change
    }

    pub fn remove(&mut self, object: &Value) -> Change {
        let (resource, key) = resource_and_key(object);
        self.objects.remove(&(resource.plural.clone(), key.clone()));
        self.view.apply(&resource, &key, None).unwrap()
    }

    pub fn context(&self) -> Context<'_> {
        Context {
            view: &self.view,
            now: now(),
            settings: &self.settings,
            liveness: &self.liveness,
            reached: &*self.reached,
            usage: &self.usage,
        }
    }

    pub fn plan(&self, controller: &dyn Controller, name: &str) -> Plan {
        let (namespace, name) = name.split_once('/').unwrap_or(("", name));
        let plan = controller.plan(&self.context(), &Key::new(namespace, name));
        plan.actions.iter().for_each(|action| rbac::require(controller.name(), action));
        plan
    }

    pub fn lines(&self, plan: &Plan) -> Vec<String> {
        let mut lines: Vec<_> = plan.actions.iter().map(|action| self.line(action)).collect();
        lines.extend(plan.again_at.map(|at| format!("again +{}s", at.duration_since(now()).as_secs_f64())));
        lines
    }

    /// The keys affected by a change, separated by spaces.
    pub fn affected_keys(&self, controller: &dyn Controller, change: &Change) -> String {
        if !controller.reads().matches(&change.resource) {
            return "(it does not read that)".into();
        }
        let keys = controller.keys(&self.view, change);
        keys.iter().map(Key::to_string).collect::<Vec<_>>().join(" ")
    }

    fn line(&self, action: &Action) -> String {
        let name_of = |object: &Value| {
            let meta = &object["metadata"];
            let generated = meta["generateName"].as_str().map(|name| format!("{name}*"));
            let name = meta["name"].as_str().map(str::to_owned).or(generated).unwrap_or_default();
            Key::new(meta["namespace"].as_str().unwrap_or_default(), name)
        };
        let word = |object: &Value, field: &str| object[field].as_str().unwrap_or_default().to_owned();
        match action {
            Action::Create { resource, object, .. } => format!("create {} {}", resource.plural, name_of(object)),
            Action::Update { resource, object, subresource } => {
                let key = name_of(object);
                let sub = subresource.map(|sub| format!("/{sub}")).unwrap_or_default();

                let known = self.objects.get(&(resource.plural.clone(), key.clone())).unwrap_or(&Value::Null);
                assert_eq!(
                    object["metadata"]["resourceVersion"], "7",
                    "an update is conditional on the version read: {object}"
                );
                format!("update {} {key}{sub} {}", resource.plural, differences(known, object).join(" "))
            }
            Action::Patch { resource, key, subresource, patch } => {
                let sub = subresource.map(|sub| format!("/{sub}")).unwrap_or_default();
                let mut patch = patch.clone();
                if let Some(meta) = patch.get_mut("metadata").and_then(Value::as_object_mut) {
                    meta.retain(|field, _| field != "uid" && field != "resourceVersion");
                }
                format!("patch {} {key}{sub} {}", resource.plural, fields(&patch).join(" "))
            }
            Action::Change { object, patch } => {
                format!("update {} {} {}", object.resource.plural, object.key, fields(patch).join(" "))
            }
            Action::Conditions { object, conditions } => {
                let conditions =
                    conditions.iter().map(|c| format!("status.conditions.{}={}", word(c, "type"), word(c, "status")));
                let conditions = conditions.collect::<Vec<_>>().join(" ");
                format!("update {} {}/status {conditions}", object.resource.plural, object.key)
            }
            Action::Delete { resource, key, propagation, grace_seconds, .. } => {
                let how = propagation.map(|how| format!(" {how}")).unwrap_or_default();
                let grace = grace_seconds.map(|seconds| format!(" {seconds}s")).unwrap_or_default();
                format!("delete {} {key}{how}{grace}", resource.plural)
            }
            Action::Sign { object, .. } => format!("sign secrets {}", object.key),
            Action::Finalize { object } => format!("finalize {}", name_of(object)),
            Action::Event(note) | Action::UniqueEvent(note) => {
                let EventNote { kind, key, warning, reason, message, .. } = note;
                let word = if *warning { "warning" } else { "event" };
                format!("{word} {kind} {key} {reason}: {message}")
            }
        }
    }
}

/// `path=value` for added or changed fields and `path-` for removed ones, sorted by path. Empty values count as absent.
fn differences(before: &Value, after: &Value) -> Vec<String> {
    fn is_empty(value: &Value) -> bool {
        match value {
            Value::Null => true,
            Value::Object(map) => map.values().all(is_empty),
            Value::Array(list) => list.is_empty(),
            _ => false,
        }
    }
    fn walk(path: &str, before: &Value, after: &Value, out: &mut Vec<String>) {
        if before == after || is_empty(before) && is_empty(after) {
            return;
        }
        match (before, after) {
            (_, after) if is_empty(after) && !matches!(after, Value::Array(_)) => out.push(format!("{path}-")),
            (before, Value::Object(new)) => {
                let none = skiff_json::Map::new();
                let old = before.as_object().unwrap_or(&none);
                let gone = old.keys().filter(|field| !new.contains_key(*field));
                for field in new.keys().chain(gone) {
                    let path = if path.is_empty() { field.clone() } else { format!("{path}.{field}") };
                    let field_of = |map: &skiff_json::Map| map.get(field).cloned().unwrap_or_default();
                    walk(&path, &field_of(old), &field_of(new), out);
                }
            }
            (_, Value::String(text)) => out.push(format!("{path}={text}")),
            (_, after) => out.push(format!("{path}={after}")),
        }
    }

    let mut out = Vec::new();
    walk("", before, after, &mut out);
    out.sort();
    out
}

/// The fields that a merge patch sets or removes.
fn fields(patch: &Value) -> Vec<String> {
    fn walk(path: &str, patch: &Value, out: &mut Vec<String>) {
        match patch {
            Value::Object(fields) => fields.iter().for_each(|(field, value)| {
                walk(&if path.is_empty() { field.clone() } else { format!("{path}.{field}") }, value, out);
            }),
            Value::Null => out.push(format!("{path}-")),
            Value::String(text) => out.push(format!("{path}={text}")),
            other => out.push(format!("{path}={other}")),
        }
    }
    let mut out = Vec::new();
    walk("", patch, &mut out);
    out
}

/// Asserts the plan for `key` in `world`.
pub fn check(what: &str, world: &World, controller: &dyn Controller, key: &str, expected: &[&str]) {
    assert_eq!(world.lines(&world.plan(controller, key)), expected, "{what}");
}

/// A view of a cluster that serves the built-in kinds, and has no objects yet.
pub fn empty_view() -> View {
    let mut view = View::default();
    view.set_kinds(kinds::builtin().summary());
    view
}

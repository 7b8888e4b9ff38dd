//! A model of the API: objects with versions, graceful deletion, and evictions within budgets.

use jiff::Timestamp;
use skiff_api::kinds;
use skiff_api::patch::merge_patch;
use skiff_failover::pod_moves::{Cause, MOVE, Move, Stage};
use skiff_json::{Value, json};
use skiff_objects::api_version::split_api_version;
use skiff_reconcile::Action;
use skiff_types::meta::{self, format_time};
use skiff_view::{Change, Key, Pod, Resource, View};
use std::collections::BTreeMap;

pub const NAMESPACE: &str = "d";
const EPOCH: i64 = 1_800_000_000;

pub fn core(plural: &str) -> Resource {
    Resource::new("", "v1", plural)
}

pub fn time(second: i64) -> Timestamp {
    Timestamp::from_second(EPOCH + second).unwrap()
}

#[derive(Default)]
pub struct Api {
    pub view: View,
    /// Those that the controllers have not seen.
    pub changes: Vec<Change>,
    pub second: i64,
    objects: BTreeMap<(String, Key), Value>,
    is_traced: bool,
}

impl Api {
    pub fn new() -> Api {
        let mut api = Api { is_traced: std::env::var_os("SKIFF_SIM_SEED").is_some(), ..Api::default() };
        api.view.set_kinds(kinds::builtin().summary());
        api
    }

    pub fn now(&self) -> Timestamp {
        time(self.second)
    }

    pub fn trace(&self, line: std::fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{:>5} s  {line}", self.second);
        }
    }

    fn store(&mut self, resource: &Resource, key: &Key, mut object: Option<Value>) {
        self.view.revision += 1;
        if let Some(object) = &mut object {
            object["metadata"]["resourceVersion"] = self.view.revision.to_string().into();
        }

        let json = object.as_ref().map(|object| skiff_json::to_vec(object).unwrap());
        self.changes.push(self.view.apply(resource, key, json.as_deref()).unwrap());

        let location = (resource.plural.clone(), key.clone());
        match object {
            Some(object) => self.objects.insert(location, object),
            None => self.objects.remove(&location),
        };
    }

    /// Returns a controller reference to the object.
    pub fn create(&mut self, api_version: &str, kind: &str, object: Value) -> Value {
        let (group, version) = split_api_version(api_version);
        let served = kinds::by_kind(group, version, kind).unwrap();
        let namespace = if served.namespaced { NAMESPACE } else { "" };
        let name = meta::name(&object).to_owned();

        let uid = self.insert(&Resource::new(group, version, &served.plural), namespace, object);
        json!([{"apiVersion": api_version, "kind": kind, "name": name, "uid": uid, "controller": true}])
    }

    fn insert(&mut self, resource: &Resource, namespace: &str, object: Value) -> String {
        let uid = format!("u{}", self.view.revision);
        let name = match meta::name(&object) {
            "" => format!("{}{uid}", meta::generate_name(&object)),
            name => name.into(),
        };
        let created = format_time(self.now());
        let metadata =
            json!({"name": name, "namespace": namespace, "uid": uid, "generation": 1, "creationTimestamp": created});

        let key = Key::new(namespace, name);
        if self.view.identity_at(resource, &key).is_none() {
            self.store(resource, &key, Some(merge_patch(&object, &json!({"metadata": metadata})).unwrap()));
        }
        uid
    }

    /// Does nothing if the object is gone, or has another version than the patch names.
    pub fn patch(&mut self, resource: &Resource, key: &Key, patch: &Value) {
        let Some(old) = self.objects.get(&(resource.plural.clone(), key.clone())) else { return };
        let new = merge_patch(old, patch).unwrap();

        if new != *old && new["metadata"]["resourceVersion"] == old["metadata"]["resourceVersion"] {
            self.store(resource, key, Some(new));
        }
    }

    pub fn remove(&mut self, resource: &Resource, key: &Key) {
        self.store(resource, key, None);
    }

    pub fn cordon(&mut self, node: &str, is_cordoned: bool) {
        self.patch(&core("nodes"), &Key::new("", node), &json!({"spec": {"unschedulable": is_cordoned}}));
    }

    pub fn delete_pod(&mut self, key: &Key, uid: &str) {
        let Some(pod) = self.view.pods.get(key).filter(|pod| pod.identity.uid == uid && !pod.is_deleting()) else {
            return;
        };
        if pod.node.is_none() || pod.is_finished() {
            return self.remove(&core("pods"), key);
        }

        let metadata =
            json!({"deletionTimestamp": format_time(time(self.second + 30)), "deletionGracePeriodSeconds": 30});
        self.patch(&core("pods"), key, &json!({"metadata": metadata}));
    }

    /// Returns whether the pod's budget allows it. Unlike the real API, this waits for no replacement.
    pub fn evict(&mut self, pod: &Pod, is_dry_run: bool) -> bool {
        let key = Key::new(NAMESPACE, pod.labels.get("app").cloned().unwrap_or_default());
        let budget = self.view.disruption_budgets.get(&key).filter(|_| pod.is_ready());
        let allowed = budget.and_then(|budget| budget.status.as_ref()?.disruptions_allowed);
        if allowed == Some(0) || is_dry_run {
            return allowed != Some(0);
        }

        if let Some(allowed) = allowed {
            let patch = json!({"status": {"disruptionsAllowed": allowed - 1}});
            self.patch(&Resource::new("policy", "v1", "poddisruptionbudgets"), &key, &patch);
        }
        if pod.moving.is_none() && pod.is_ready() {
            let request = Move::new(Cause::Drain, Stage::Released, self.now()).annotation();
            self.patch(&core("pods"), &pod.identity.key, &json!({"metadata": {"annotations": {MOVE: request}}}));
        }
        self.delete_pod(&pod.identity.key, &pod.identity.uid);
        true
    }

    pub fn execute(&mut self, action: Action) {
        match action {
            Action::Create { resource, object, .. } => drop(self.insert(&resource, NAMESPACE, object)),
            Action::Update { resource, object, subresource } => {
                let key = Key::new(NAMESPACE, meta::name(&object));
                let mut stored = self.objects[&(resource.plural.clone(), key.clone())].clone();
                stored["status"] = object["status"].clone();
                self.store(&resource, &key, Some(if subresource.is_some() { stored } else { object }));
            }
            Action::Patch { resource, key, patch, .. } => self.patch(&resource, &key, &patch),
            Action::Change { object, patch } => self.patch(&object.resource, &object.key, &patch),
            Action::Delete { resource, key, uid, .. } if resource.plural == "pods" => self.delete_pod(&key, &uid),
            Action::Event(_) | Action::UniqueEvent(_) => {}
            other => panic!("the model has no {other:?}"),
        }
    }
}

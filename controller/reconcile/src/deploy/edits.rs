//! Makes server-side apply accept the edits that kubectl's client-side apply accepts.
//!
//! Server-side apply removes only fields that the applier alone owns. A default such as `rollingUpdate` has no owner,
//! so it stays and contradicts `type: Recreate`. The applier therefore first takes ownership of the fields that its
//! document rules out. That changes no content, and the apply then makes the whole edit in one write.

use super::ownership;
use skiff_json::{Value, json};
use skiff_types::meta;

const HANDLERS: [&str; 4] = ["exec", "httpGet", "tcpSocket", "grpc"];
const CONTAINER_LISTS: [&str; 2] = ["initContainers", "containers"];

/// A path in a field set.
type Path = Vec<String>;

fn is_secret(object: &Value) -> bool {
    object["apiVersion"] == "v1" && object["kind"] == "Secret"
}

fn pod_spec_pointer(object: &Value) -> Option<&'static str> {
    match (meta::api_version(object), meta::kind(object)) {
        ("v1", "Pod") => Some("/spec"),
        ("batch/v1", "CronJob") => Some("/spec/jobTemplate/spec/template/spec"),
        _ => super::rollout::is_workload(object).then_some("/spec/template/spec"),
    }
}

/// Whether [`adopt`] can apply to this document.
pub fn needs_live_object(document: &Value) -> bool {
    is_secret(document) || pod_spec_pointer(document).is_some()
}

/// Turns `stringData` into `data`, so that the applier owns the stored keys, and merges repeated variables.
pub fn normalize(mut document: Value) -> Value {
    let is_text = |field: &Value| field.as_object().is_some_and(|map| map.values().all(|text| text.as_str().is_some()));
    if is_secret(&document)
        && is_text(&document["stringData"])
        && (document["data"].is_null() || document["data"].is_object())
        && let Some(fields) = document.as_object_mut()
    {
        skiff_objects::secret::merge_string_data(fields);
    }

    if let Some(spec) = pod_spec_pointer(&document).and_then(|pointer| document.pointer_mut(pointer)) {
        for list in CONTAINER_LISTS {
            let containers = spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
            for env in containers.filter_map(|container| container.get_mut("env")?.as_array_mut()) {
                drop_overridden(env);
            }
        }
    }
    document
}

/// The last definition of a variable counts. An earlier one stays if a value up to the next one refers to it.
fn drop_overridden(variables: &mut Vec<Value>) {
    for index in (0..variables.len()).rev() {
        let name = meta::str_at(&variables[index], &["name"]);
        let later = &variables[index + 1..];
        let Some(next) = later.iter().position(|other| other["name"] == name) else { continue };

        if !later[..=next].iter().any(|other| meta::str_at(other, &["value"]).contains(&format!("$({name})"))) {
            variables.remove(index);
        }
    }
}

/// The same part of the document and of the live object.
struct Pair<'a> {
    wanted: &'a Value,
    live: &'a Value,
    path: Path,
}

impl<'a> Pair<'a> {
    fn child(&self, wanted: &'a Value, live: &'a Value, step: String) -> Pair<'a> {
        Pair { wanted, live, path: [self.path.clone(), vec![step]].concat() }
    }

    fn field(&self, name: &str) -> Pair<'a> {
        self.child(&self.wanted[name], &self.live[name], format!("f:{name}"))
    }

    /// The items of a list that both have, by name.
    fn items(&self, list: &str) -> Vec<Pair<'a>> {
        let pair = |wanted: &'a Value| {
            let live = meta::list_at(self.live, &[list]).iter().find(|live| live["name"] == wanted["name"])?;
            Some(self.field(list).child(wanted, live, format!("k:{}", json!({"name": wanted["name"]}))))
        };
        meta::list_at(self.wanted, &[list]).iter().filter_map(pair).collect()
    }

    fn is_omitted(&self) -> bool {
        self.wanted.is_null() && !self.live.is_null()
    }

    /// The live members of a union of which the document has chosen another.
    fn displaced(&self, is_member: impl Fn(&str) -> bool) -> Vec<Path> {
        let members = |object: &Value| -> Vec<Pair<'a>> {
            let keys = object.as_object().into_iter().flatten().map(|(key, _)| key.as_str());
            keys.filter(|key| is_member(key)).map(|key| self.field(key)).collect()
        };
        if members(self.wanted).is_empty() {
            return Vec::new();
        }
        members(self.live).into_iter().filter(Pair::is_omitted).map(|member| member.path).collect()
    }
}

fn obsolete_in_workload(root: Pair<'_>, pointer: &str) -> Vec<Path> {
    let mut paths = Vec::new();
    for (name, other_type) in [("strategy", "Recreate"), ("updateStrategy", "OnDelete")] {
        let strategy = root.field("spec").field(name);
        let rolling = strategy.field("rollingUpdate");
        if strategy.wanted["type"] == other_type && rolling.is_omitted() {
            paths.push(rolling.path);
        }
    }

    let spec = pointer.split('/').skip(1).fold(root, |pair, name| pair.field(name));
    paths.extend(spec.items("volumes").iter().flat_map(|volume| volume.displaced(|key| key != "name")));
    for container in CONTAINER_LISTS.into_iter().flat_map(|list| spec.items(list)) {
        paths.extend(container.items("env").iter().flat_map(|variable| variable.displaced(|key| key != "name")));
        for probe in ["startupProbe", "readinessProbe", "livenessProbe"] {
            paths.extend(container.field(probe).displaced(|key| HANDLERS.contains(&key)));
        }
    }
    paths
}

/// The live object in which `manager` alone owns the fields that the normalized document rules out, if there are any.
pub fn adopt(document: &Value, live: &Value, manager: &str) -> Option<Value> {
    let is_own =
        |entry: &Value| entry["manager"] == manager && entry["operation"] == "Apply" && entry["subresource"].is_null();
    let mut entries = meta::list_at(live, &["metadata", "managedFields"]).to_vec();
    let root = Pair { wanted: document, live, path: Path::new() };

    let paths: Vec<Path> = if is_secret(document) {
        // COMPAT(0.2): those releases applied `stringData` as it was.
        let applied = entries.iter().find(|entry| is_own(entry))?["fieldsV1"]["f:stringData"].as_object()?;
        let keys = applied.keys().filter_map(|key| key.as_str().strip_prefix("f:"));
        keys.map(|key| root.field("data").field(key)).filter(Pair::is_omitted).map(|key| key.path).collect()
    } else {
        obsolete_in_workload(root, pod_spec_pointer(document)?)
    };
    if paths.is_empty() {
        return None;
    }

    if !entries.iter().any(is_own) {
        let version = meta::api_version(document);
        entries
            .push(json!({"manager": manager, "operation": "Apply", "apiVersion": version, "fieldsType": "FieldsV1"}));
    }

    for entry in &mut entries {
        for path in &paths {
            ownership::remove(&mut entry["fieldsV1"], path);
            if is_own(entry) {
                let field = path.iter().fold(&mut entry["fieldsV1"], |set, key| &mut set[key.as_str()]);
                *field = json!({});
            }
        }
    }

    let mut adopted = live.clone();
    meta::set(&mut adopted, "managedFields", entries);
    Some(adopted)
}

/// The merge patch that gives an object the field owners of `source`.
pub fn owners_patch(source: &Value) -> Value {
    json!({"metadata": {"managedFields": source["metadata"]["managedFields"]}})
}

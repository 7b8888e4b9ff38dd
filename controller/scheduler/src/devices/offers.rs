//! The devices that drivers publish in ResourceSlices, by node. Only a pool's newest generation counts, and only once
//! all its slices exist.

use skiff_json::Value;
use skiff_objects::devices::{DeviceId, matches_node};
use skiff_objects::requirement::Labels;
use skiff_types::meta::{i64_at, list_at, str_at};
use skiff_view::Document;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Offers {
    slices: HashMap<String, Arc<Document>>,
    /// Names of slices by driver and pool.
    by_pool: HashMap<String, BTreeSet<String>>,
    /// Names of slices by node. Slices that name no node are under the empty name.
    by_node: HashMap<String, BTreeSet<String>>,
}

/// One device.
pub struct Offer<'a> {
    pub id: DeviceId,
    pub device: &'a Value,
    /// The object with its node selection: the slice's spec or the device itself.
    pub place: &'a Value,
}

fn pool(spec: &Value) -> String {
    format!("{}/{}", str_at(spec, &["driver"]), str_at(spec, &["pool", "name"]))
}

impl Offers {
    /// Adds, updates or (with None) removes a slice.
    pub fn set(&mut self, name: &str, new: Option<&Arc<Document>>) {
        let old = self.slices.remove(name);
        self.slices.extend(new.map(|slice| (name.to_owned(), slice.clone())));

        for (slice, is_added) in [(old.as_ref(), false), (new, true)] {
            let Some(spec) = slice.map(|slice| &slice.json["spec"]) else { continue };
            let indexes = [(&mut self.by_pool, pool(spec)), (&mut self.by_node, str_at(spec, &["nodeName"]).into())];
            for (index, key) in indexes {
                let names = index.entry(key.clone()).or_default();
                if is_added {
                    names.insert(name.into());
                    continue;
                }

                let was_listed = names.remove(name);
                if was_listed && names.is_empty() {
                    index.remove(&key);
                }
            }
        }
    }

    fn specs<'a>(&'a self, names: Option<&'a BTreeSet<String>>) -> impl Iterator<Item = &'a Value> + Clone {
        names.into_iter().flatten().map(|name| &self.slices[name].json["spec"])
    }

    /// The devices available to a node, sorted and deduplicated, and whether the list is complete. It is not while a
    /// pool is being updated.
    pub fn on(&self, node: &str, labels: &Labels) -> (Vec<Offer<'_>>, bool) {
        let is_on_node = |node_selection: &Value| {
            ["", node].contains(&str_at(node_selection, &["nodeName"])) && matches_node(node_selection, node, labels)
        };
        let generation = |spec: &Value| i64_at(spec, &["pool", "generation"]).unwrap_or(0);
        let candidates = self.specs(self.by_node.get(node)).chain(self.specs(self.by_node.get("")));

        let mut offers = BTreeMap::new();
        let mut is_complete = true;
        for spec in candidates.filter(|spec| is_on_node(spec)) {
            let generations = self.specs(self.by_pool.get(&pool(spec))).map(generation);
            if generations.clone().any(|other| other > generation(spec)) {
                continue;
            }

            if spec["pool"]["resourceSliceCount"] != generations.filter(|other| *other == generation(spec)).count() {
                is_complete = false;
                continue;
            }

            for device in list_at(spec, &["devices"]).iter().filter(|device| is_on_node(device)) {
                let id = [str_at(spec, &["driver"]), str_at(spec, &["pool", "name"]), str_at(device, &["name"])];
                let node_selection = if spec["perDeviceNodeSelection"] == true { device } else { spec };
                offers.insert(id, Offer { id: id.map(String::from), device, place: node_selection });
            }
        }
        (offers.into_values().collect(), is_complete)
    }
}

impl Offer<'_> {
    /// Looks up an attribute by its qualified name. A driver may omit its own domain.
    pub fn attribute(&self, name: &str) -> Option<&Value> {
        let attributes = &self.device["attributes"];
        attributes.get(name).or_else(|| attributes.get(name.strip_prefix(&self.id[0])?.strip_prefix('/')?))
    }

    /// An unsupported field that excludes the device. Ignoring it could overcommit the device or allocate it before it
    /// is ready.
    pub fn unsupported(&self) -> Option<&'static str> {
        let fields =
            ["consumesCounters", "allowMultipleAllocations", "bindingConditions", "nodeAllocatableResourceMappings"];
        fields.into_iter().find(|field| match &self.device[field] {
            Value::Array(items) => !items.is_empty(),
            Value::Object(members) => !members.is_empty(),
            other => other == true,
        })
    }

    /// Whether a request tolerates the device's taints.
    pub fn is_tolerated(&self, request: &Value) -> bool {
        let tolerates = |toleration: &Value, taint: &Value| {
            let matches_field = |field: &str| ["", str_at(taint, &[field])].contains(&str_at(toleration, &[field]));
            let is_equal = str_at(toleration, &["value"]) == str_at(taint, &["value"]);
            matches_field("key") && matches_field("effect") && (toleration["operator"] == "Exists" || is_equal)
        };
        let mut blocking = list_at(self.device, &["taints"])
            .iter()
            .filter(|taint| taint["effect"] == "NoSchedule" || taint["effect"] == "NoExecute");
        blocking.all(|taint| list_at(request, &["tolerations"]).iter().any(|toleration| tolerates(toleration, taint)))
    }
}

//! A ResourceClaim's device requests, and the allocation result for its status.

use super::offers::Offer;
use skiff_json::{Value, json};
use skiff_types::meta::{list_at, str_at};
use skiff_view::{Document, Key, Table};

/// Maximum length of the lists that each search step iterates.
const LIST_MAX: usize = 32;

/// One alternative for a request: its `exactly`, or one of its `firstAvailable`.
pub struct Alternative<'a> {
    pub claim: &'a Document,
    /// `REQUEST`, or `REQUEST/SUBREQUEST`.
    pub name: String,
    pub spec: &'a Value,
    /// The spec of its DeviceClass.
    pub class: &'a Value,
}

impl<'a> Alternative<'a> {
    /// The alternatives of a request, in order of preference.
    pub fn all(
        claim: &'a Document,
        request: &'a Value,
        classes: &'a Table<Document>,
    ) -> Result<Vec<Alternative<'a>>, String> {
        let name = str_at(request, &["name"]);
        let exact = request.get("exactly").map(|spec| (name.to_owned(), spec));
        let subrequests = list_at(request, &["firstAvailable"])
            .iter()
            .map(|spec| (format!("{name}/{}", str_at(spec, &["name"])), spec));

        let alternative =
            |(name, spec): (String, &'a Value)| {
                let alternative = Alternative { claim, name, spec, class: &Value::Null };
                let class = str_at(spec, &["deviceClassName"]);
                match classes.get(&Key::new("", class)) {
                    None => Err(alternative.fault(&format!("device class {class} does not exist"))),
                    _ if spec["adminAccess"] == true => Err(alternative.fault("adminAccess is not supported")),
                    _ if !spec["capacity"]["requests"].is_null() => Err(alternative
                        .fault("capacity requests are not supported; request entire devices with a selector")),
                    _ if alternative.is_too_long() => Err(alternative.fault(&format!(
                        "its constraints, their requests or its tolerations have more than {LIST_MAX} items"
                    ))),
                    Some(class) => Ok(Alternative { class: &class.json["spec"], ..alternative }),
                }
            };
        exact.into_iter().chain(subrequests).map(alternative).collect()
    }

    /// All constraints of its claim, including those for other requests.
    pub fn constraints(&self) -> &'a [Value] {
        list_at(&self.claim.json, &["spec", "devices", "constraints"])
    }

    fn is_too_long(&self) -> bool {
        let names = self.constraints().iter().map(|constraint| list_at(constraint, &["requests"]));
        [self.constraints(), list_at(self.spec, &["tolerations"])]
            .into_iter()
            .chain(names)
            .any(|list| list.len() > LIST_MAX)
    }

    pub fn fault(&self, cause: &str) -> String {
        format!("resourceclaim {:?}, request {}: {cause:.500}", self.claim.identity.key.name, self.name)
    }

    /// Whether a constraint or configuration of its claim applies to it.
    pub fn is_target_of(&self, reference: &Value) -> bool {
        let names = list_at(reference, &["requests"]);
        names.is_empty() || names.iter().any(|name| *name == self.name || name.as_str() == self.name.split('/').next())
    }
}

/// Builds the allocation of these devices on a node.
pub fn allocation(claim: &Document, chosen: &[(&Alternative<'_>, &Offer<'_>)], node: &str) -> Value {
    let mut results = Vec::new();
    let mut config = Vec::new();
    for (index, (alternative, Offer { id: [driver, pool, device], .. })) in chosen.iter().enumerate() {
        let mut result = json!({"request": alternative.name, "driver": driver, "pool": pool, "device": device});
        if let Some(tolerations) = alternative.spec.get("tolerations") {
            result["tolerations"] = tolerations.clone();
        }
        results.push(result);

        let is_first_of_request = index == 0 || chosen[index - 1].0.name != alternative.name;
        if is_first_of_request {
            let name = &alternative.name;
            let from_class =
                |entry: &Value| json!({"source": "FromClass", "requests": [name], "opaque": entry["opaque"]});
            config.extend(list_at(alternative.class, &["config"]).iter().map(from_class));
        }
    }

    for entry in list_at(&claim.json, &["spec", "devices", "config"]) {
        let Some(fields) = entry.as_object() else { continue };
        if chosen.iter().any(|(alternative, _)| alternative.is_target_of(entry)) {
            let mut fields = fields.clone();
            fields.insert("source".into(), "FromClaim".into());
            config.push(fields.into());
        }
    }

    let mut allocation = json!({"devices": {}});
    for (field, list) in [("results", results), ("config", config)].into_iter().filter(|(_, list)| !list.is_empty()) {
        allocation["devices"][field] = list.into();
    }
    if let Some(selector) = node_selector(chosen, node) {
        allocation["nodeSelector"] = selector;
    }
    allocation
}

/// The node selector for the allocation, or None for all nodes. If the devices' selectors differ, it selects only this
/// node.
fn node_selector(chosen: &[(&Alternative<'_>, &Offer<'_>)], node: &str) -> Option<Value> {
    let is_local =
        |offer: &Offer<'_>| !str_at(offer.place, &["nodeName"]).is_empty() || offer.device["bindsToNode"] == true;
    let mut selectors: Vec<_> = chosen.iter().filter_map(|(_, offer)| offer.place.get("nodeSelector")).collect();
    selectors.dedup();

    if selectors.len() > 1 || chosen.iter().any(|(_, offer)| is_local(offer)) {
        return Some(
            json!({"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]}),
        );
    }
    selectors.pop().cloned()
}
